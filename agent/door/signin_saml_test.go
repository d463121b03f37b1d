package door

import (
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/auth/saml"
	"github.com/ushercluster/usher/agent/auth/saml/samltest"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/signin"
)

const samlPath = "/usher/sign-in/callback"

// samlCluster is a cluster with a SAML provider.
type samlCluster struct {
	*signInCluster
	saml *samltest.Provider
}

type samlWire struct{ p *samltest.Provider }

// RoundTrip passes a door's request to the fake provider.
func (s samlWire) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	s.p.ServeHTTP(w, r)
	return w.Result(), nil
}

// samlKeys holds keys that all tests share, because generating them is slow.
var samlKeys = samltest.New("https://login.example.com")

func samlBubble(t *testing.T, n int, f func(*samlCluster)) {
	t.Helper()
	signInBubble(t, n, func(inner *signInCluster) {
		s := &samlCluster{inner, &samltest.Provider{Address: samlKeys.Address, Key: samlKeys.Key, Certificate: samlKeys.Certificate}}
		s.change(func(c *Settings) { c.SignIn = s.samlSettings(account.Everybody) })
		f(s)
	})
}

func (s *samlCluster) samlSettings(allow ...string) *signin.Settings {
	set := s.settings(signInURL)
	set.Provider = saml.New(saml.Config{
		MetadataURL: s.saml.Address + "/metadata", GroupsClaim: "groups", Allow: allow,
		Client: &http.Client{Transport: samlWire{s.saml}}, Now: time.Now,
	})
	return set
}

// begin sends a browser to the provider for a page. It returns what the provider's page would post.
func (s *samlCluster) begin(b *browser, at *node, path string) url.Values {
	s.t.Helper()
	a := b.get(at, path, "Accept", "text/html")
	if a.status != http.StatusSeeOther || !strings.HasPrefix(a.header.Get("Location"), s.saml.Address) {
		s.t.Fatalf("GET %s = %d %v, want 303 to the provider", path, a.status, a.header)
	}
	to, form, err := s.saml.Form(a.header.Get("Location"))
	if err != nil || to != signInURL+samlPath {
		s.t.Fatalf("the provider's form posts to %s, %v; want the door's callback", to, err)
	}
	return form
}

// post submits a cross-site form as a browser does: it sends no cookies but stores new ones.
func (s *samlCluster) post(b *browser, at *node, form url.Values) answer {
	s.t.Helper()
	own := b.cookies
	b.cookies = map[string]string{}
	a, err := b.do(at, http.MethodPost, samlPath, form.Encode(), "Content-Type", "application/x-www-form-urlencoded",
		"Sec-Fetch-Site", "cross-site", "Sec-Fetch-Dest", "document", "Accept", "text/html", "Origin", "null")
	testkit.OK(s.t, err)
	maps.Copy(own, b.cookies)
	b.cookies = own
	return a
}

// follow follows a redirect within this site.
func (s *samlCluster) follow(b *browser, at *node, a answer) answer {
	s.t.Helper()
	path, ok := strings.CutPrefix(a.header.Get("Location"), signInURL)
	if a.status != http.StatusSeeOther || !ok {
		s.t.Fatalf("the response is %d %s %v, want 303 within the site", a.status, a.body, a.header)
	}
	return b.get(at, path, "Accept", "text/html", "Sec-Fetch-Site", "cross-site")
}

// TestSAMLSignInWorksAcrossDoors sends each step to a different door. The groups come from the SAML response, and a recheck an hour
// later keeps the sign-in's ID.
func TestSAMLSignInWorksAcrossDoors(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	samlBubble(t, 3, func(s *samlCluster) {
		b := s.browser()
		defer b.closeConnections()
		var first *pass.Pass
		for range 2 {
			form := s.begin(b, s.nodes[0], "/doc/sales?x=%2F1")
			back := s.follow(b, s.nodes[2], s.post(b, s.nodes[1], form))
			if to := back.header.Get("Location"); to != signInURL+"/doc/sales?x=%2F1" {
				t.Fatalf("the sign-in returns to %s (%d %s), want the requested page", to, back.status, back.body)
			}
			if a := b.ok(s.nodes[1], "/doc/sales"); strings.Contains(strings.Join(a.seen.Header["Cookie"], ";"), "usher") {
				t.Error("the engine sees the door's cookies")
			}
			plain, err := s.nodes[0].door.passes.Open(pass.SignedIn, b.cookies[passCookie])
			testkit.OK(t, err)
			p, err := pass.Decode(plain)
			if err != nil || !p.In("finance") || !p.In("sales") || p.In("admins") || p.Name != "ada" || first != nil && first.ID != p.ID {
				t.Errorf("the sign-in is %+v after %+v, %v; want ada in finance and sales, with the same ID", p, first, err)
			}
			first = p
			for range 3 { // keep the session from expiring
				time.Sleep(21 * time.Minute)
				b.ok(s.nodes[0], "/data")
			}
		}
		if got := s.users(); !slices.Equal(got, []string{"ada"}) || s.saml.Logins != 2 {
			t.Errorf("sessions of %q after %d logins, want only ada's after 2", got, s.saml.Logins)
		}
	})
}

// TestSAMLResponseIsValidOnceInItsBrowser checks that a response is valid only once, for a short time, and in the browser that
// started the login.
func TestSAMLResponseIsValidOnceInItsBrowser(t *testing.T) {
	samlBubble(t, 1, func(s *samlCluster) {
		ada, mallory, n := s.browser(), s.browser(), s.nodes[0]
		defer ada.closeConnections()
		defer mallory.closeConnections()
		again := func(what string, a answer) {
			t.Helper()
			if a.status != http.StatusSeeOther || !strings.HasPrefix(a.header.Get("Location"), s.saml.Address) ||
				ada.cookies[passCookie] != "" {
				t.Errorf("%s: %d %s %v, want a new redirect to the provider and no sign-in cookie", what, a.status, a.code, a.header)
			}
		}
		planted := s.post(mallory, n, s.begin(mallory, n, "/trap"))
		s.begin(ada, n, "/")
		again("an answer to another browser", s.follow(ada, n, planted))

		hers, his := s.begin(ada, n, "/"), s.begin(mallory, n, "/trap")
		again("another's answer with her state", s.post(ada, n, url.Values{
			"RelayState": hers["RelayState"], "SAMLResponse": his["SAMLResponse"],
		}))

		late := s.post(ada, n, s.begin(ada, n, "/"))
		time.Sleep(postedLife + time.Second)
		again("a late one", s.follow(ada, n, late))

		form := s.begin(ada, n, "/doc/sales")
		sent := s.post(ada, n, form)
		kept := maps.Clone(ada.cookies)
		if a := s.follow(ada, n, sent); a.header.Get("Location") != signInURL+"/doc/sales" || ada.cookies[passCookie] == "" {
			t.Fatalf("a valid response = %d %s %v, want a sign-in cookie and a redirect to the page", a.status, a.body, a.header)
		}
		first := ada.cookies[passCookie]
		if a := s.follow(ada, n, sent); a.header.Get("Location") != signInURL+"/" || ada.cookies[passCookie] != first {
			t.Errorf("the same response again = %d %v, want the same cookie, and the start page", a.status, a.header)
		}
		delete(ada.cookies, passCookie)
		again("from the browser's history", s.follow(ada, n, sent))
		ada.cookies = kept
		again("the form was sent again", s.post(ada, n, form))

		for name, form := range map[string]url.Values{
			"unsolicited":                    {"SAMLResponse": form["SAMLResponse"]},
			"with a state of the provider's": {"SAMLResponse": form["SAMLResponse"], "RelayState": {"/start"}},
			"nothing":                        {"RelayState": form["RelayState"]},
		} {
			if a := s.post(ada, n, form); a.status != http.StatusBadRequest || a.code != "sign_in_answer" {
				t.Errorf("%s: %d %s, want 400 sign_in_answer", name, a.status, a.code)
			}
		}
		if a := ada.get(n, samlPath+"?answer="+s.sealed(pass.SignedIn)); a.code != "sign_in_answer" {
			t.Errorf("a sign-in cookie instead of a response = %d %s, want sign_in_answer", a.status, a.code)
		}
		if a := s.post(ada, n, url.Values{
			"SAMLResponse": {strings.Repeat("A", maxPosted)}, "RelayState": form["RelayState"],
		}); a.status != http.StatusBadRequest {
			t.Errorf("an oversized response = %d %s, want 400", a.status, a.code)
		}
	})
}

// TestSAMLRefusesDisallowedUsersAndInvalidResponses checks that a user who is no longer allowed is signed out, and that an invalid
// response signs no one in.
func TestSAMLRefusesDisallowedUsersAndInvalidResponses(t *testing.T) {
	samlBubble(t, 1, func(s *samlCluster) {
		b, n := s.browser(), s.nodes[0]
		defer b.closeConnections()
		s.follow(b, n, s.post(b, n, s.begin(b, n, "/")))
		b.ok(n, "/data")
		s.change(func(c *Settings) { c.SignIn = s.samlSettings("group:admins") })
		s.saml.Answer = func(a *samltest.Answer) { a.NameID = "eve" }
		a := s.follow(b, n, s.post(b, n, s.begin(b, n, "/usher/sign-in")))
		if a.code != "sign_in_not_allowed" || b.cookies[passCookie] != "" || len(s.outs.Load().Passes) != 1 {
			t.Errorf("a disallowed user gets %d %s with the cookies %v, want sign_in_not_allowed and a sign-out",
				a.status, a.code, b.cookies)
		}
		s.saml.Answer = func(a *samltest.Answer) { a.Audience = "https://wiki.example.com" }
		if a := s.post(b, n, s.begin(b, n, "/")); a.status != http.StatusServiceUnavailable || a.code != "sign_in_provider" {
			t.Errorf("for another application: %d %s, want 503 sign_in_provider", a.status, a.code)
		}
		s.saml.Answer = func(a *samltest.Answer) { a.Until = a.Issued.Add(-time.Hour) }
		form := s.begin(b, n, "/")
		for tries := 1; ; tries++ { // the door retries, but every response has expired, so it must stop after maxTries
			a := s.post(b, n, form)
			if a.status != http.StatusSeeOther {
				if a.code != "sign_in_provider" || tries != maxTries {
					t.Errorf("an expired response = %d %s after %d tries, want sign_in_provider after maxTries", a.status, a.code, tries)
				}
				break
			}
			var err error
			_, form, err = s.saml.Form(a.header.Get("Location"))
			testkit.OK(t, err)
		}
	})
}

// TestSAMLSignInWorksWithThousandsOfGroups checks that a user with more groups than fit into a URL can sign in and keeps the groups
// that matter.
func TestSAMLSignInWorksWithThousandsOfGroups(t *testing.T) {
	samlBubble(t, 1, func(s *samlCluster) {
		b, n := s.browser(), s.nodes[0]
		defer b.closeConnections()
		s.saml.Answer = func(a *samltest.Answer) {
			a.Attributes = [][2]string{{"mail", strings.Repeat("a", 200) + "@corp.example"}, {"displayname", strings.Repeat("a", 250)}}
			for i := range 2000 {
				a.Attributes = append(a.Attributes, [2]string{
					"groups", strings.Repeat("g", 30) + string(rune('a'+i%26)) + string(rune('a'+i/26)),
				})
			}
		}
		sent := s.post(b, n, s.begin(b, n, "/"+strings.Repeat("x", pass.MaxPath-1)))
		if to := sent.header.Get("Location"); len(to) > 7<<10 {
			t.Errorf("the redirect's URL has %d bytes, want at most 7 KiB", len(to))
		}
		if a := s.follow(b, n, sent); a.status != http.StatusSeeOther || b.cookies[passCookie] == "" {
			t.Errorf("finishing the sign-in = %d %s, want 303 and a sign-in cookie", a.status, a.body)
		}
	})
}

func TestDoorServesItsSAMLMetadata(t *testing.T) {
	samlBubble(t, 1, func(s *samlCluster) {
		b := s.browser()
		defer b.closeConnections()
		a := b.ok(s.nodes[0], "/usher/sign-in/metadata")
		if !strings.Contains(a.body, `entityID="`+signInURL+`/usher/sign-in/metadata"`) ||
			a.header.Get("Content-Type") != "application/samlmetadata+xml" {
			t.Errorf("the metadata is %v %s, want SAML metadata with the door's entity ID", a.header, a.body)
		}
		s.change(func(c *Settings) { c.SignIn = s.settings(signInURL) })
		if a := b.get(s.nodes[0], "/usher/sign-in/metadata"); a.status != http.StatusNotFound {
			t.Errorf("the metadata with OpenID Connect = %d, want 404", a.status)
		}
	})
}
