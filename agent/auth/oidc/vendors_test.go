package oidc_test

import (
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/base/testkit"
)

type object = map[string]any

// respond makes one endpoint of the provider send a fixed response.
func respond(path string, status int, body string) func(http.ResponseWriter, *http.Request) bool {
	return func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path != path {
			return false
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body) // a recorder never fails
		return true
	}
}

// ada returns the claims of a user with a name and the given further claims.
func ada(more object) object {
	c := object{"sub": "u1", "preferred_username": "ada"}
	maps.Copy(c, more)
	return c
}

// wantError checks that err is nil if text is empty, and otherwise that it has the kind and contains the text.
func wantError(t *testing.T, name string, err error, kind oidc.Kind, text string) {
	t.Helper()
	var e *oidc.Error
	if text == "" && err != nil || text != "" && (!errors.As(err, &e) || e.Kind != kind || !strings.Contains(e.Text, text)) {
		t.Errorf("%s: got %v, want kind %d and %q", name, err, kind, text)
	}
}

func TestDomainCheckUsesGoogleAndMicrosoftClaims(t *testing.T) {
	const google, entra, email = "https://accounts.google.com", "https://login.corp.example", "ada@corp.example"
	for _, c := range []struct {
		name, issuer string
		token, info  object
		want         string
	}{
		{"a Workspace account", google, object{"email": email, "email_verified": true, "hd": "Corp.example"}, nil, ""},
		{"a private account with a company address", google, object{"email": email, "email_verified": true}, nil, "hd"},
		{"an account of another organization", google, object{"email": email, "email_verified": true, "hd": "other.example"}, nil, "hd"},
		{"a verified domain", entra, object{"email": email, "xms_edov": true}, object{"email": email}, ""},
		{"the same as text", entra, object{"email": email, "xms_edov": "1"}, nil, ""},
		{"an unverified domain", entra, object{"email": email, "xms_edov": false}, nil, "xms_edov"},
		{"the optional claim is missing", entra, object{"email": email}, object{"email": email}, "xms_edov"},
		{"email_verified takes precedence", entra, object{"email": email, "xms_edov": true, "email_verified": false}, nil, "verified"},
		{"userinfo verifies another address", entra, object{"email": email, "xms_edov": false}, object{"email": "a@b.example", "email_verified": true}, "verified"},
		{"the token verifies no address", entra, object{"xms_edov": true}, object{"email": email}, "verified"},
	} {
		at, p := open(t, func(cfg *oidc.Config) { cfg.Issuer, cfg.Allow = c.issuer, []string{"domain:corp.example"} })
		at.Issuer, at.User, at.Info = c.issuer, ada(c.token), c.info
		_, err := signIn(t, p, begun)
		wantError(t, c.name, err, oidc.NotAllowed, c.want)
	}
}

func TestGroupOverageIsExplainedIfGroupsAreNeeded(t *testing.T) {
	for name, claims := range map[string]object{
		"_claim_names": {"_claim_names": object{"groups": "src1"}, "_claim_sources": object{"src1": object{"endpoint": "https://graph.example/x"}}},
		"hasgroups":    {"hasgroups": true},
	} {
		for allow, want := range map[string]string{"group:finance": "Groups assigned to the application", oidc.Everybody: ""} {
			at, p := open(t, func(cfg *oidc.Config) { cfg.Allow = []string{allow} })
			at.User = ada(claims)
			_, err := signIn(t, p, begun)
			if wantError(t, name, err, oidc.NotAllowed, want); err != nil && strings.Contains(err.Error(), "0 groups") {
				t.Errorf("%s: signIn = %v, want no claim that the user has 0 groups", name, err)
			}
		}
	}
}

func TestMultiTenantIssuerIsRejectedWithAHint(t *testing.T) {
	at, p := open(t, nil)
	at.About = func(d object) { d["issuer"] = "https://login.corp.example/{tenantid}/v2.0" }
	_, err := p.Address(t.Context(), redirect, begun)
	wantError(t, "discovered", err, oidc.Unreachable, "https://login.corp.example/TENANT-ID/v2.0")
	if oidc.CheckIssuer("https://login.corp.example/{tenantid}/v2.0") == nil {
		t.Error("CheckIssuer accepted the {tenantid} placeholder, want an error")
	}
}

// TestFailingUserInfoMattersOnlyIfClaimsAreNeeded covers AD FS, whose userinfo endpoint refuses the access tokens of most applications.
func TestFailingUserInfoMattersOnlyIfClaimsAreNeeded(t *testing.T) {
	for _, c := range []struct {
		name, allow string
		token       object
		want        string
	}{
		{"everybody is allowed", oidc.Everybody, ada(nil), ""},
		{"the domain is in the token", "domain:corp.example", ada(object{"email": "ada@corp.example", "email_verified": true}), ""},
		{"the groups are needed", "group:finance", ada(nil), "userinfo"},
		{"the name is needed", oidc.Everybody, object{"sub": "u1"}, "userinfo"},
	} {
		at, p := open(t, func(cfg *oidc.Config) { cfg.Allow = []string{c.allow} })
		at.User, at.Serve = c.token, respond("/userinfo", http.StatusUnauthorized, "")
		_, err := signIn(t, p, begun)
		wantError(t, c.name, err, oidc.Unreachable, c.want)
	}

	at, p := open(t, nil)
	at.User, at.Info = ada(nil), object{"groups": []string{"finance"}}
	_, err := signIn(t, p, begun)
	wantError(t, "groups from userinfo", err, 0, "")
	at.Serve = respond("/userinfo", http.StatusBadGateway, "")
	_, err = signIn(t, p, begun)
	wantError(t, "an outage must not take the groups away", err, oidc.Unreachable, "userinfo")
}

func TestExpiredSecretIsReportedWithoutRevealingIt(t *testing.T) {
	const body = `{"error": "invalid_client", "error_description": "AADSTS7000222: the key hunter2 has expired"}`
	for _, path := range []string{"/token", "/revoke"} {
		at, p := open(t, func(cfg *oidc.Config) { cfg.Secret = "hunter2" })
		at.Secret, at.Serve = "hunter2", respond(path, http.StatusUnauthorized, body)
		wantError(t, path, p.Try(t.Context(), redirect), oidc.Unreachable, "AADSTS7000222: the key [secret] has expired")
	}
}

func TestGroupsAreReadFromNestedAndMixedClaims(t *testing.T) {
	want := []string{"finance"}
	for _, c := range []struct {
		claim       string
		token, info object
		want        []string
	}{
		{"realm_access.roles", object{"realm_access": object{"roles": want}}, nil, want},
		{"realm_access.roles", nil, object{"realm_access": object{"roles": want}}, want},
		{"resource_access.bi.example.roles", object{"resource_access": object{"bi.example": object{"roles": want}, "bi": object{}}}, nil, want},
		{"https://corp.example/groups", object{"https://corp.example/groups": want}, nil, want},
		{"a.b", object{"a.b": want, "a": object{"b": "other"}}, nil, want},
		{"realm_access.roles", object{"realm_access": "roles"}, nil, nil},
		{"groups", object{"groups": "finance"}, nil, want},
		{"groups", object{"groups": nil}, object{"groups": want}, want},
		{"groups", object{"groups": []any{object{"id": "7", "name": "finance"}, 12345678901, "sales", nil}}, nil, []string{"finance", "12345678901", "sales"}},
	} {
		at, p := open(t, func(cfg *oidc.Config) { cfg.GroupsClaim = c.claim })
		at.User, at.Info = ada(c.token), c.info
		if u, err := signIn(t, p, begun); err != nil || !slices.Equal(u.Groups, c.want) {
			t.Errorf("claim %s in %v and %v: signIn = %+v, %v, want the groups %q", c.claim, c.token, c.info, u, err, c.want)
		}
	}
}

func TestUnknownCurvesInTheKeySetAreIgnored(t *testing.T) {
	at, p := open(t, nil)
	w := httptest.NewRecorder()
	at.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/keys", nil))
	var set struct {
		Keys []object `json:"keys"`
	}
	testkit.OK(t, json.Unmarshal(w.Body.Bytes(), &set))
	zero := strings.Repeat("A", 43)
	set.Keys = append([]object{{"kty": "EC", "crv": "secp256k1", "x": zero, "y": zero}, {"kty": "OKP", "crv": "Ed448", "x": zero}},
		set.Keys...)
	body, err := json.Marshal(set)
	testkit.OK(t, err)
	at.Serve = respond("/keys", http.StatusOK, string(body))
	if _, err := signIn(t, p, begun); err != nil {
		t.Error(err)
	}
}

// TestNewSigningKeyIsAcceptedAtOnce covers providers that sign with a new key as soon as they publish it.
func TestNewSigningKeyIsAcceptedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at, p := open(t, nil)
		for range 2 {
			_, err := signIn(t, p, begun)
			testkit.OK(t, err)
			synctest.Wait() // the library stores the keys in the background
			next := oidctest.New(at.Issuer, at.ClientID, at.Secret, redirect)
			at.Serve = func(w http.ResponseWriter, r *http.Request) bool { next.ServeHTTP(w, r); return true }
		}
	})
}

func FuzzClaims(f *testing.F) {
	f.Add("realm_access.roles", []byte(`{"sub":"u1","preferred_username":"ada","realm_access":{"roles":["a",1,{"name":"b"}]},"_claim_names":{}}`))
	f.Fuzz(func(t *testing.T, claim string, claims []byte) {
		at, p := open(t, func(cfg *oidc.Config) { cfg.GroupsClaim, cfg.Allow = claim, []string{"group:finance"} })
		if at.User = (object{}); json.Unmarshal(claims, &at.User) != nil {
			return
		}
		if u, err := signIn(t, p, begun); err == nil && (u.Name == "" || !slices.Contains(u.Groups, "finance")) {
			t.Errorf("signIn admitted %+v, want only named users in finance", u)
		}
	})
}

// TestFailuresAreClassifiedAsProblemsOrFaults checks which failures the operator has to fix, and which of them the cluster's status
// reports.
func TestFailuresAreClassifiedAsProblemsOrFaults(t *testing.T) {
	answer := func(name, value string) func(*oidctest.Provider) {
		return func(p *oidctest.Provider) { p.Answer = func(q url.Values) { q.Set(name, value) } }
	}
	for _, c := range []struct {
		name, problem string
		fault         bool
		change        func(*oidctest.Provider)
	}{
		{"signed in", "", false, func(*oidctest.Provider) {}},
		{"canceled", "", false, func(p *oidctest.Provider) { p.User = nil }},
		{"not allowed", "", false, func(p *oidctest.Provider) { p.User["groups"] = "sales" }},
		{"no name", "preferred_username", false, func(p *oidctest.Provider) { p.User["preferred_username"] = "" }},
		{"overage", "overage", false, func(p *oidctest.Provider) { p.User = ada(object{"hasgroups": true}) }},
		{"a made-up code", "code", false, answer("code", "x")},
		{"a made-up issuer", "other.example", false, answer("iss", "https://other.example")},
		{"an unknown scope", "invalid_scope", false, answer("error", "invalid_scope")},
		{"expired", "has expired", true, func(p *oidctest.Provider) { p.Change = func(_, c object) { c["exp"] = 1 } }},
		{"early", "not valid yet", true, func(p *oidctest.Provider) { p.Change = func(_, c object) { c["nbf"] = 1 << 32 } }},
		{"no tokens", "503", true, func(p *oidctest.Provider) { p.Serve = respond("/token", http.StatusServiceUnavailable, "") }},
		{"no userinfo for one user", "401", false, func(p *oidctest.Provider) {
			p.User, p.Serve = ada(nil), respond("/userinfo", http.StatusUnauthorized, "")
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			at, p := open(t, func(cfg *oidc.Config) { cfg.Allow = []string{"group:finance"} })
			c.change(at)
			_, err := signIn(t, p, begun)
			last := p.LastAttempt()
			if (last.Problem == "") != (c.problem == "") || !strings.Contains(last.Problem, c.problem) || (p.Fault() != "") != c.fault {
				t.Errorf("%s: LastAttempt = %+v and Fault = %q after %v, want the problem %q and a fault: %t",
					c.name, last, p.Fault(), err, c.problem, c.fault)
			}
			if time.Sleep(5 * time.Minute); p.Fault() != "" {
				t.Errorf("%s: the fault is still reported after five minutes", c.name)
			}
		})
	}
}

func TestFaultIsReportedWhileProviderIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at, p := open(t, nil)
		for _, serve := range []func(http.ResponseWriter, *http.Request) bool{
			respond("/.well-known/openid-configuration", http.StatusBadGateway, ""), nil,
		} {
			at.Serve = serve
			if _, err := p.Address(t.Context(), redirect, begun); (p.Fault() != "") != (serve != nil) {
				t.Errorf("Fault = %q after Address returned %v, want a fault: %t", p.Fault(), err, serve != nil)
			}
			time.Sleep(10 * time.Second)
		}
	})
}

// A fault is a failure of the provider that the cluster's status reports. A visitor who sends a made-up code must neither raise nor
// clear one. Failed sign-ins raise a fault only when a second account is affected, and a successful sign-in clears it.
func TestVisitorsCannotRaiseOrClearAFault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at, p := open(t, func(cfg *oidc.Config) { cfg.Allow = []string{"group:finance"} })
		check := func(want bool, when string) {
			t.Helper()
			if (p.Fault() != "") != want {
				t.Errorf("%s: Fault = %q, want a fault: %t", when, p.Fault(), want)
			}
		}
		visit := func() { _, _ = p.Finish(t.Context(), redirect, url.Values{"code": {"odd"}}, begun) }
		for status, body := range map[int]string{http.StatusBadGateway: "", http.StatusUnauthorized: `{"error": "invalid_grant"}`} {
			at.Serve = func(w http.ResponseWriter, r *http.Request) bool {
				return r.FormValue("code") == "odd" && respond("/token", status, body)(w, r)
			}
			visit()
			check(false, "after a code that is answered with "+http.StatusText(status))
		}
		at.Serve = respond("/userinfo", http.StatusForbidden, "")
		for i, subject := range []string{"a", "a", "b"} {
			at.User = object{"sub": subject}
			_, _ = signIn(t, p, begun)
			check(i == 2, "without userinfo for "+subject)
		}
		visit()
		check(true, "after a made-up code")
		at.Serve, at.User = nil, ada(object{"groups": "finance"})
		_, _ = signIn(t, p, begun)
		check(false, "after a sign-in")
	})
}

func TestGoogleOffersAChoiceOfAccountsExceptInARecheck(t *testing.T) {
	for issuer, want := range map[string]bool{"https://accounts.google.com": true, "https://login.corp.example": false} {
		at, p := open(t, func(cfg *oidc.Config) { cfg.Issuer = issuer })
		at.Issuer = issuer
		to, err := p.Address(t.Context(), redirect, begun)
		if err != nil || strings.Contains(to, "prompt=select_account") != want {
			t.Errorf("Address = %s, %v; want a choice of accounts: %t", to, err, want)
		}
		if to, err = p.AddressSoon(t.Context(), redirect, begun); err != nil || strings.Contains(to, "prompt=") {
			t.Errorf("AddressSoon = %s, %v; want no prompt", to, err)
		}
	}
}

func TestOktaIsRecognizedByItsSignOutPage(t *testing.T) {
	for path, want := range map[string]bool{"/oauth2/v1/logout": true, "/oauth2/default/v1/logout": true, "/t/oauth2/v2.0/logout": false} {
		at, p := open(t, nil)
		at.About = func(d object) { d["end_session_endpoint"] = at.Issuer + path }
		if got := p.SignOutNeedsToken(t.Context()); got != want {
			t.Errorf("SignOutNeedsToken with the page %s = %t, want %t", path, got, want)
		}
	}
}
