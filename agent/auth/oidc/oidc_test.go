package oidc_test

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/base/testkit"
)

const redirect = "https://bi.example/usher/sign-in/callback"

// client is usher's side of a provider, with a browser that reaches the same provider.
type client struct {
	*oidc.Provider
	browser *http.Client
}

// open makes a provider and its client. Requests are plain function calls, which no timeout interrupts.
func open(t *testing.T, change func(*oidc.Config)) (*oidctest.Provider, client) {
	t.Helper()
	p := oidctest.New("https://login.corp.example", "usher", "secret", redirect)
	direct := roundTrip(func(r *http.Request) (*http.Response, error) {
		w := httptest.NewRecorder()
		p.ServeHTTP(w, r)
		return w.Result(), nil
	})
	browser := &http.Client{Transport: direct, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	cfg := oidc.Config{
		Issuer: p.Issuer, ClientID: "usher", Secret: "secret", Scopes: []string{"profile"},
		NameClaim: "preferred_username", GroupsClaim: "groups",
		Allow: []string{oidc.Everybody}, Client: &http.Client{Transport: direct}, Now: time.Now,
	}
	if change != nil {
		change(&cfg)
	}
	return p, client{oidc.New(cfg), browser}
}

var begun = oidc.Login{State: "state", Nonce: "nonce", Verifier: strings.Repeat("v", 43)}

// signIn goes to the provider and back as a browser does.
func signIn(t *testing.T, p client, back oidc.Login) (*oidc.User, error) {
	t.Helper()
	to, err := p.Address(t.Context(), redirect, begun)
	if err != nil {
		return nil, err
	}
	resp, err := p.browser.Get(to)
	testkit.OK(t, err)
	_ = resp.Body.Close()
	at, err := resp.Location()
	if err != nil {
		t.Fatalf("the provider responded with %s (%v), want a redirect", resp.Status, err)
	}
	if !strings.HasPrefix(at.String(), redirect) || at.Query().Get("state") != begun.State {
		t.Fatalf("the provider redirected to %s, want %s with the same state", at, redirect)
	}
	return p.Finish(t.Context(), redirect, at.Query(), back)
}

func TestSignInReturnsTheUserFromTheToken(t *testing.T) {
	_, p := open(t, nil)
	u, err := signIn(t, p, begun)
	testkit.OK(t, err)
	want := &oidc.User{
		Subject: "u1", Name: "ada", Groups: []string{"finance"}, By: oidc.Everybody,
		Claims: map[string]string{"email": "ada@corp.example", "preferred_username": "ada"},
	}
	if diff := cmp.Diff(want, u); diff != "" {
		t.Errorf("user (-want +got):\n%s", diff)
	}
	if err := p.Try(t.Context(), redirect); err != nil {
		t.Errorf("Try = %v, want no error", err)
	}
	if got := p.SignOutAddress(t.Context()); !strings.HasSuffix(got, "/end?client_id=usher") {
		t.Errorf("SignOutAddress = %q, want the provider's /end?client_id=usher", got)
	}
}

func TestAllowListAdmitsByGroupOrVerifiedDomain(t *testing.T) {
	for _, c := range []struct {
		name  string
		allow string
		user  map[string]any
		ok    bool
	}{
		{"everybody", "everybody", nil, true},
		{"the group", "group:finance", nil, true},
		{"another group", "group:Finance", nil, false},
		{"the domain", "domain:Corp.example", nil, true},
		{"another domain", "domain:example", nil, false},
		{"an unverified address", "domain:corp.example", map[string]any{"email_verified": false}, false},
		{"an address without email_verified", "domain:corp.example", map[string]any{"email_verified": nil}, false},
		{"a provider that writes true as text", "domain:corp.example", map[string]any{"email_verified": "true"}, true},
		{"an address with two names", "domain:corp.example", map[string]any{"email": "x@corp.example@evil.example"}, false},
		{"Google's hd claim", "domain:corp.example", map[string]any{"email": "", "hd": "corp.example"}, true},
		{"no name", "everybody", map[string]any{"preferred_username": ""}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			at, p := open(t, func(cfg *oidc.Config) { cfg.Allow = []string{c.allow} })
			maps.Copy(at.User, c.user)
			_, err := signIn(t, p, begun)
			var e *oidc.Error
			if (err == nil) != c.ok || err != nil && (!errors.As(err, &e) || e.Kind != oidc.NotAllowed) {
				t.Errorf("signIn = %v, want success (or else NotAllowed): %t", err, c.ok)
			}
		})
	}
}

// TestMissingClaimsComeFromUserInfo covers providers whose ID tokens contain only the subject.
func TestMissingClaimsComeFromUserInfo(t *testing.T) {
	at, p := open(t, nil)
	at.User, at.Info = map[string]any{"sub": "u1"}, map[string]any{"preferred_username": "ada", "groups": "finance"}
	if u, err := signIn(t, p, begun); err != nil || u.Name != "ada" || len(u.Groups) != 1 {
		t.Errorf("signIn = %+v, %v, want ada with one group", u, err)
	}
	at.Info["sub"] = "u2"
	if u, err := signIn(t, p, begun); err == nil {
		t.Errorf("signIn with the userinfo of another subject = %+v, want an error", u)
	}
}

// TestOnlyAVerifiedEmailAddressIsUsed checks that email_verified may come from the userinfo endpoint, and then applies only to the
// address given there.
func TestOnlyAVerifiedEmailAddressIsUsed(t *testing.T) {
	type all = map[string]any
	for _, c := range []struct {
		name        string
		token, info all
		want        string // the verified address
	}{
		{"verified by userinfo", all{"email": "ada@corp.example"}, all{"email": "ada@corp.example", "email_verified": true}, "ada@corp.example"},
		{"both in userinfo", all{}, all{"email": "ada@corp.example", "email_verified": true}, "ada@corp.example"},
		{"not checked", all{"email": "ada@corp.example"}, all{"email": "ada@corp.example", "email_verified": false}, ""},
		{"another one is checked", all{"email": "ada@corp.example"}, all{"email": "ada@evil.example", "email_verified": true}, "ada@evil.example"},
		{"a verification without an address", all{"email_verified": true}, all{"email": "ada@corp.example"}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.token["sub"], c.token["preferred_username"], c.token["groups"] = "u1", "ada", "finance"
			at, p := open(t, func(cfg *oidc.Config) { cfg.NameClaim = "email" })
			at.User, at.Info = c.token, c.info
			if u, err := signIn(t, p, begun); (err == nil) != (c.want != "") || err == nil && u.Name != c.want {
				t.Errorf("signIn named by email = %+v, %v, want the name %q", u, err, c.want)
			}
			at, p = open(t, func(cfg *oidc.Config) { cfg.Allow = []string{"domain:corp.example"} })
			at.User, at.Info = c.token, c.info
			if u, err := signIn(t, p, begun); (err == nil) != strings.HasSuffix(c.want, "@corp.example") {
				t.Errorf("signIn allowed by domain = %+v, %v, want success only if %q is in corp.example", u, err, c.want)
			}
		})
	}
}

// TestInvalidResponsesAndTokensAreRejected sends invalid responses, each of which would be accepted if one check were missing.
func TestInvalidResponsesAndTokensAreRejected(t *testing.T) {
	token := func(header, claim string, value any) func(*oidctest.Provider) {
		return func(p *oidctest.Provider) {
			p.Change = func(h, c map[string]any) {
				if header != "" {
					h[header] = value
				} else {
					c[claim] = value
				}
			}
		}
	}
	answer := func(name, value string) func(*oidctest.Provider) {
		return func(p *oidctest.Provider) { p.Answer = func(q url.Values) { q.Set(name, value) } }
	}
	other := begun
	other.Verifier = strings.Repeat("w", 43)
	for _, c := range []struct {
		name   string
		change func(*oidctest.Provider)
		back   oidc.Login
		kind   oidc.Kind
	}{
		{"another audience", token("", "aud", "wiki"), begun, oidc.Unbelieved},
		{"made for another client", token("", "azp", "wiki"), begun, oidc.Unbelieved},
		{"several audiences without azp", token("", "aud", []string{"usher", "wiki"}), begun, oidc.Unbelieved},
		{"another issuer", token("", "iss", "https://evil.example"), begun, oidc.Unbelieved},
		{"another nonce", token("", "nonce", "other"), begun, oidc.Unbelieved},
		{"no nonce", token("", "nonce", ""), begun, oidc.Unbelieved},
		{"no signature", token("alg", "", "none"), begun, oidc.Unbelieved},
		{"another algorithm", token("alg", "", "HS256"), begun, oidc.Unbelieved},
		{"expired", token("", "exp", 1), begun, oidc.Unbelieved},
		{"no subject", token("", "sub", ""), begun, oidc.Unbelieved},
		{"answered by another provider", answer("iss", "https://evil.example"), begun, oidc.Unbelieved},
		{"a response without the promised issuer", func(p *oidctest.Provider) {
			p.About = func(d map[string]any) { d["authorization_response_iss_parameter_supported"] = true }
		}, begun, oidc.Unbelieved},
		{"a code of another login", answer("code", "other"), begun, oidc.Unbelieved},
		{"begun by another browser", func(*oidctest.Provider) {}, other, oidc.Unbelieved},
		{"cancelled", func(p *oidctest.Provider) { p.User = nil }, begun, oidc.Refused},
		{"another secret", func(p *oidctest.Provider) { p.Secret = "other" }, begun, oidc.Unreachable},
		{"no keys to check it with", func(p *oidctest.Provider) {
			p.Serve = func(w http.ResponseWriter, r *http.Request) bool {
				if r.URL.Path == "/keys" {
					w.WriteHeader(http.StatusBadGateway)
				}
				return r.URL.Path == "/keys"
			}
		}, begun, oidc.Unreachable},
	} {
		t.Run(c.name, func(t *testing.T) {
			at, p := open(t, nil)
			c.change(at)
			u, err := signIn(t, p, c.back)
			if e, ok := errors.AsType[*oidc.Error](err); !ok || e.Kind != c.kind {
				t.Fatalf("signIn = %+v, %v, want an error of kind %d", u, err, c.kind)
			}
			t.Log(err)
		})
	}
}

func TestInvalidDiscoveryDocumentsAreExplained(t *testing.T) {
	for _, c := range []struct {
		name  string
		about func(map[string]any)
		want  string
	}{
		{"another name", func(d map[string]any) { d["issuer"] = "https://corp.example/" }, `calls itself "https://corp.example/"`},
		{"tokens in the clear", func(d map[string]any) { d["token_endpoint"] = "http://corp.example/token" }, "token_endpoint"},
		{"groups in the clear", func(d map[string]any) { d["userinfo_endpoint"] = "http://corp.example/userinfo" }, "userinfo_endpoint"},
		{"sent to a script", func(d map[string]any) { d["authorization_endpoint"] = "javascript:alert(1)" }, "authorization_endpoint"},
		{"far too much", func(d map[string]any) { d["x"] = strings.Repeat("x", 2<<20) }, "cannot load the configuration"},
	} {
		t.Run(c.name, func(t *testing.T) {
			at, p := open(t, nil)
			at.About = c.about
			if _, err := p.Address(t.Context(), redirect, begun); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("Address = %.300v, want an error with %q", err, c.want)
			}
		})
	}
}

// roundTrip is a function that answers requests.
type roundTrip func(*http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// TestHangingProviderBarelyDelaysSignedInUsers checks that callers wait no longer than their deadline, and signed-in users hardly at all.
func TestHangingProviderBarelyDelaysSignedInUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at := oidctest.New("https://corp.example", "usher", "secret", redirect)
		var answers atomic.Bool
		var asked atomic.Int64
		hanging := roundTrip(func(r *http.Request) (*http.Response, error) {
			asked.Add(1)
			if !answers.Load() {
				<-r.Context().Done()
				return nil, r.Context().Err()
			}
			w := httptest.NewRecorder()
			at.ServeHTTP(w, r)
			return w.Result(), nil
		})
		p := oidc.New(oidc.Config{Issuer: at.Issuer, ClientID: "usher", Now: time.Now, Client: &http.Client{Transport: hanging}})
		check := func(who string, address func(context.Context, string, oidc.Login) (string, error), wait time.Duration, ok bool) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
			defer cancel()
			began := time.Now()
			if _, err := address(ctx, redirect, begun); (err == nil) != ok || time.Since(began) != wait {
				t.Errorf("%s: waited %s and got %v, want %s and success: %t", who, time.Since(began), err, wait, ok)
			}
		}
		check("a new user", p.Address, 4*time.Second, false)
		check("a user who is signed in", p.AddressSoon, time.Second, false)
		check("the next one", p.AddressSoon, 0, false)
		time.Sleep(30 * time.Second)
		if check("one after half a minute", p.AddressSoon, 0, false); asked.Load() != 1 {
			t.Errorf("the provider got %d requests, want 1", asked.Load())
		}
		answers.Store(true)
		check("a new user once it responds", p.Address, 0, true)
		time.Sleep(30 * time.Second)
		check("a user after a minute", p.AddressSoon, 0, true)
	})
}

// TestTryDetectsAWrongClientSecret checks that a wrong secret is detected, even at providers that check the code before the client.
func TestTryDetectsAWrongClientSecret(t *testing.T) {
	codeFirst := func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path != "/token" {
			return false
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusBadRequest)
		_, _ = io.WriteString(w, `{"error": "invalid_grant"}`) // A disconnected client is not a test failure.
		return true
	}
	for _, c := range []struct {
		secret string
		serve  func(http.ResponseWriter, *http.Request) bool
		ok     bool
	}{{"secret", nil, true}, {"other", nil, false}, {"secret", codeFirst, true}, {"other", codeFirst, false}} {
		at, p := open(t, func(cfg *oidc.Config) { cfg.Secret = c.secret })
		at.Serve = c.serve
		if err := p.Try(t.Context(), redirect); (err == nil) != c.ok {
			t.Errorf("secret %s, code first %v: Try = %v, want success: %t", c.secret, c.serve != nil, err, c.ok)
		}
	}
}

func TestCheckIssuerRequiresHTTPSExceptOnLoopback(t *testing.T) {
	for issuer, ok := range map[string]bool{
		"https://login.example.com": true, "https://login.example.com/realms/corp": true,
		"http://127.0.0.1:5556/dex": true, "http://localhost:8080": true,
		"http://login.example.com": false, "login.example.com": false, "": false,
		"https://a:b@login.example.com": false, "https://login.example.com?x": false,
		"http://localhost.example.com": false,
	} {
		if err := oidc.CheckIssuer(issuer); (err == nil) != ok {
			t.Errorf("CheckIssuer(%q) = %v, want valid: %t", issuer, err, ok)
		}
	}
}
