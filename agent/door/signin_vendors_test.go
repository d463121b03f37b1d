package door

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

const (
	oktaSignOut     = "https://corp.example/oauth2/v1/logout"
	providerSignOut = "/usher/signed-out?provider"
)

// oktaBubble runs f with a browser that has signed in through a provider like Okta, and then signed out of the door.
func oktaBubble(t *testing.T, f func(s *signInCluster, b *browser, signedOut answer)) {
	t.Helper()
	signInBubble(t, 1, func(s *signInCluster) {
		s.provider.About = func(d map[string]any) { d["end_session_endpoint"] = oktaSignOut }
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "ada")
		a, err := b.do(s.nodes[0], http.MethodPost, "/usher/sign-out", "")
		testkit.OK(t, err)
		f(s, b, b.get(s.nodes[0], a.header.Get("Location")))
	})
}

// beginProviderSignOut follows the link of the signed-out page, and returns the path to which the provider sends the browser back.
func (s *signInCluster) beginProviderSignOut(b *browser) string {
	s.t.Helper()
	to := b.get(s.nodes[0], providerSignOut, "Sec-Fetch-Site", "same-origin").header.Get("Location")
	if !strings.Contains(to, "prompt=none") {
		s.t.Fatalf("the link leads to %q, want a login without a prompt", to)
	}
	return strings.TrimPrefix(s.visitProvider(to), signInURL)
}

func TestSignOutOfOktaSendsAnIDTokenAndSignsNoUserIn(t *testing.T) {
	oktaBubble(t, func(s *signInCluster, b *browser, signedOut answer) {
		link := `href="` + signInURL + providerSignOut + `"`
		if !strings.Contains(signedOut.body, link) {
			t.Errorf("the signed-out page is %s, want the link %s", signedOut.body, link)
		}
		if a := b.get(s.nodes[0], providerSignOut, "Sec-Fetch-Site", "cross-site"); a.status != http.StatusOK ||
			!strings.Contains(a.body, "Sign out of corp?") || !strings.Contains(a.body, link) {
			t.Errorf("a link on another site gives %d %s, want a confirmation", a.status, a.body)
		}
		callback := s.beginProviderSignOut(b)
		other := s.browser()
		defer other.closeConnections()
		if a := other.get(s.nodes[0], callback); a.status != http.StatusBadRequest {
			t.Errorf("the callback in another browser gives %d %v, want 400", a.status, a.header)
		}
		to := b.get(s.nodes[0], callback).header.Get("Location")
		u, err := url.Parse(to)
		if err != nil || !strings.HasPrefix(to, oktaSignOut) || strings.Count(u.Query().Get("id_token_hint"), ".") != 2 {
			t.Errorf("the callback leads to %q, want the provider's sign-out page with an ID token", to)
		}
		if b.cookies[passCookie] != "" {
			t.Error("the browser has a sign-in cookie again, want none")
		}
	})
}

func TestFailedSignOutOfOktaIsExplained(t *testing.T) {
	oktaBubble(t, func(s *signInCluster, b *browser, _ answer) {
		s.provider.User = nil // the provider responds with an error
		if a := b.get(s.nodes[0], s.beginProviderSignOut(b)); !strings.Contains(a.body, "Cannot sign you out of corp") {
			t.Errorf("the callback gives %d %s, want an explanation", a.status, a.body)
		}
	})
}
