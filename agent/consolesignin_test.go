package agent

import (
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/browser"
)

// TestAdministratorsBrowser signs in to the console through a door on a different site (localhost versus 127.0.0.1), which checks
// that a real browser sends the necessary cookies. It then authorizes a terminal as that user.
func TestAdministratorsBrowser(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	b := startAgent(t)
	_, port, err := net.SplitHostPort(b.Addrs().Door)
	if err != nil {
		t.Fatal(err)
	}
	door := "http://localhost:" + port
	provider := oidctest.New("", "usher", "secret", door+"/usher/sign-in/callback")
	s := httptest.NewServer(provider)
	defer s.Close()
	provider.Lock()
	provider.Issuer = s.URL
	provider.Unlock()
	spec := api.ProviderChange{ProviderSpec: api.ProviderSpec{Issuer: s.URL, ClientID: "usher", Allow: []string{oidc.Everybody}}, Secret: "secret"}
	if _, err := b.api.PutProvider(t.Context(), "corp", spec); err != nil {
		t.Fatal(err)
	}
	for key, value := range map[string]string{"sign_in.url": door, "sign_in.provider": "corp", "sign_in.consoles": b.url, "sign_in.roles": "group:finance=admin"} {
		if _, err := b.api.SetSetting(t.Context(), key, value); err != nil {
			t.Fatal(err)
		}
	}
	// wait for the door's settings and the sign-in cookie key
	for !doorSignsIn(t, "http://"+b.Addrs().Door+"/usher/sign-in", "localhost:"+port) {
		time.Sleep(20 * time.Millisecond)
	}
	p := browser.Start(t).Open("about:blank")
	p.Do("Page.navigate", map[string]any{"url": b.url + "/console/?login=47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU,bi-1,2030-01-02T03:04:05Z"}, nil)
	p.Until("document.querySelector('a[href^=\"/console/sign-in\"]')")
	p.Eval("setTimeout(() => document.querySelector('a[href^=\"/console/sign-in\"]').click()), 0")
	p.Until("document.querySelector('.who')?.textContent.includes('ada, admin by group:finance=admin')")
	p.Until("document.querySelector('.question')?.textContent.includes('the terminal on bi-1')")
	p.Eval("document.querySelector('.question .danger').click()")
	p.Until("document.querySelector('.cmd code')?.textContent.length > 100")
	p.Eval("document.querySelector('form[action$=\"/sign-out\"] button').click()")
	p.Until("document.getElementById('token')")
}

// doorSignsIn reports whether the door redirects a sign-in request to the identity provider.
func doorSignsIn(t *testing.T, address, host string) bool {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, address, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	r.Host = host
	r.Header.Set("Accept", "text/html")
	resp, err := http.DefaultTransport.RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	return resp.StatusCode == http.StatusSeeOther
}
