package e2e

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/auth/saml/samltest"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/scripts/kit/browser"
	"github.com/ushercluster/usher/scripts/kit/devtools"
)

// site is an application under its own host name, and the browser tab that shows it.
type site struct {
	name string // the application's name; "" for the default application
	host string
	page string
	live string // script that opens the page's long-lived connections
	url  string // the host's URL, with the door's port
	tab  *browser.Tab
}

// ended is a JavaScript condition that is true once all of the page's long-lived connections have closed.
const ended = "live.socketEnded && (!live.events || live.eventsEnded)"

// open visits the site, signing in if necessary, and makes the page keep a WebSocket and an event stream open.
func (s *site) open(c *browser.Browser) {
	c.T.Helper()
	s.tab = c.Open("about:blank")
	// Reload until the page shows the user, because doors and engines need a moment to become ready.
	for s.tab.Eval("document.body.textContent.includes('ada')") != "true" {
		s.tab.Visit(s.url + s.page)
	}
	s.tab.Eval("window.live = {}; " + s.live)
	s.tab.Until("live.socket.readyState === 1 && (!live.events || live.events.readyState === 1)")
}

// signOut signs the user out and returns the time at which that happened, by the browser's clock.
func (s *site) signOut(c *browser.Browser) string {
	c.T.Helper()
	p := c.Open("about:blank")
	at := p.Eval("Date.now()")
	p.Do("Page.navigate", map[string]any{"url": s.url + "/usher/sign-out"}, nil)
	p.Until("document.body && document.body.textContent.includes('You are signed out')")
	return at
}

const (
	keepSocket = `live.socket = new WebSocket(%q); live.socket.onclose = () => live.socketEnded = Date.now();`
	keepEvents = `live.events = new EventSource('/events'); live.events.onerror = () => live.eventsEnded ??= Date.now();`
)

func signInSites() []*site {
	return []*site{
		{host: "bi.example", page: "/doc/sales", live: fmt.Sprintf(keepSocket, "/doc/sales/ws")},
		{name: "notes", host: "notes.example", page: "/", live: fmt.Sprintf(keepSocket, "/socket") + keepEvents},
		{name: "charts", host: "charts.example", page: "/", live: fmt.Sprintf(keepSocket, "/socket") + keepEvents},
	}
}

// newLiveEngine is an application whose page can keep a WebSocket and an event stream open.
func newLiveEngine(t *testing.T, name string) string {
	t.Helper()
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprintf(w, "<!doctype html><title>%s</title><p>%s", name, r.Header.Get("X-Forwarded-User"))
	})
	mux.HandleFunc("GET /events", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, "data: hello\n\n")
		_ = http.NewResponseController(w).Flush() // the browser may have gone
		<-r.Context().Done()
	})
	mux.HandleFunc("GET /socket", func(w http.ResponseWriter, r *http.Request) {
		c, err := websocket.Accept(w, r, &websocket.AcceptOptions{InsecureSkipVerify: true}) // the door has checked the origin
		if err != nil {
			return
		}
		<-c.CloseRead(r.Context()).Done()
	})
	s := httptest.NewServer(mux)
	t.Cleanup(s.Close)
	return s.URL
}

// newSitesCertificate writes a certificate for the hosts and its key to files. trust is the flag that makes Chromium accept it.
func newSitesCertificate(t *testing.T, hosts ...string) (cert, key, trust string) {
	t.Helper()
	made, _ := testkit.Certificate(t, time.Now().Add(time.Hour), hosts...)
	secret, err := x509.MarshalPKCS8PrivateKey(made.PrivateKey)
	testkit.OK(t, err)
	dir := t.TempDir()
	cert, key = filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	testkit.OK(t, os.WriteFile(cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: made.Leaf.Raw}), 0o600))
	testkit.OK(t, os.WriteFile(key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}), 0o600))
	return cert, key, devtools.Trust(made.Leaf)
}

func TestOneSignInAndSignOutCoverAllApplications(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	sites := signInSites()
	cert, key, trust := newSitesCertificate(t, sites[0].host, sites[1].host, sites[2].host)
	c := browser.Start(t, trust)
	b := startAgent(t, func(cfg *config.Config) {
		cfg.Door.TLSCerts, cfg.Door.TLSKeys = []string{cert}, []string{key}
		for _, s := range sites[1:] {
			cfg.Engines = append(cfg.Engines, s.name+"="+newLiveEngine(t, s.name))
		}
	})
	_, port, err := net.SplitHostPort(b.Addrs().Door)
	testkit.OK(t, err)
	server := httptest.NewUnstartedServer(nil)
	for _, s := range sites {
		s.url = "https://" + net.JoinHostPort(s.host, port)
	}
	provider := oidctest.New("http://"+server.Listener.Addr().String(), "usher", "secret", sites[0].url+"/usher/sign-in/callback")
	server.Config.Handler = provider
	server.Start()
	defer server.Close()
	b.signUsersIn(t, provider, sites)

	// One sign-in opens all three hosts.
	for _, s := range sites {
		s.open(c)
	}
	provider.Lock()
	if provider.Logins != 1 {
		t.Errorf("the provider saw %d sign-ins for three hosts, want 1", provider.Logins)
	}
	provider.Unlock()

	// Signing out at one host closes the connections at all of them.
	at := sites[1].signOut(c)
	for _, s := range sites {
		s.tab.Until(ended)
		if s.tab.Eval("Math.max(live.socketEnded, live.eventsEnded ?? 0) - "+at+" > 2000") != "false" {
			t.Errorf("%s: the WebSocket and the event stream closed %s and %s ms after the sign-out, want at most 2000",
				s.host, s.tab.Eval("live.socketEnded - "+at), s.tab.Eval("live.eventsEnded - "+at))
		}
		if got := s.tab.Eval("fetch('/').then(a => a.status)"); got != "401" {
			t.Errorf("%s: fetch after the sign-out = %s, want 401", s.host, got)
		}
	}

	// The next user is in the wrong group, and is refused everywhere.
	provider.Lock()
	provider.User = map[string]any{"sub": "u2", "preferred_username": "ben", "groups": []string{"sales"}}
	provider.Unlock()
	for _, s := range sites {
		s.tab.Do("Page.navigate", map[string]any{"url": s.url + s.page}, nil)
		s.tab.Until("document.body && document.body.textContent.includes('Your account is not allowed to use this site')")
	}
}

// signUsersIn configures sign-in and creates the applications, with access for the group finance.
func (b *testAgent) signUsersIn(t *testing.T, p *oidctest.Provider, sites []*site) {
	t.Helper()
	ctx := t.Context()
	spec := api.ProviderSpec{Issuer: p.Issuer, ClientID: p.ClientID, Allow: []string{"group:finance"}}
	_, err := b.api.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: spec, Secret: p.Secret})
	testkit.OK(t, err)
	for _, s := range sites[1:] {
		app := api.ApplicationSpec{Hosts: []string{s.host}, Engines: []string{s.name}}
		_, err := b.api.PutApplication(ctx, s.name, app)
		testkit.OK(t, err)
	}
	b.set(t, [][2]string{
		{"sign_in.url", sites[0].url}, {"sign_in.provider", "corp"},
		{"engine.identity_headers", "X-Forwarded-User"}, {"engine.identity", "headers"},
		{"user.source", "sign-in"},
	})
}

func (b *testAgent) set(t *testing.T, settings [][2]string) {
	t.Helper()
	for _, s := range settings {
		_, err := b.api.SetSetting(t.Context(), s[0], s[1])
		testkit.OK(t, err)
	}
}

// untilClosed waits until the door redirects browsers to the identity provider.
func (b *testAgent) untilClosed(t *testing.T, s *site) {
	t.Helper()
	client := &http.Client{
		// Only the browser needs to check the certificate.
		Transport:     &http.Transport{TLSClientConfig: &tls.Config{ServerName: s.host, InsecureSkipVerify: true}},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	defer client.CloseIdleConnections()
	for status := 0; status != http.StatusSeeOther; {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+b.Addrs().Door+s.page, nil)
		testkit.OK(t, err)
		r.Host = s.host
		r.Header.Set("Accept", "text/html")
		resp, err := client.Do(r)
		testkit.OK(t, err)
		_ = resp.Body.Close()
		status = resp.StatusCode
	}
}

// A user signs in through a SAML provider in Chromium. The provider's page posts the response to the door from another site, so sign-in
// must work although the browser sends no cookies with that request.
func TestBrowserSignsInBySAML(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	s := signInSites()[0]
	cert, key, trust := newSitesCertificate(t, s.host)
	c := browser.Start(t, trust)
	b := startAgent(t, func(cfg *config.Config) { cfg.Door.TLSCerts, cfg.Door.TLSKeys = []string{cert}, []string{key} })
	_, port, err := net.SplitHostPort(b.Addrs().Door)
	testkit.OK(t, err)
	s.url = "https://" + net.JoinHostPort(s.host, port)
	server := httptest.NewUnstartedServer(nil)
	provider := samltest.New("http://" + server.Listener.Addr().String())
	server.Config.Handler = provider
	server.Start()
	defer server.Close()
	spec := api.ProviderSpec{Kind: "saml", MetadataXML: provider.Metadata(), Allow: []string{"group:finance"}}
	_, err = b.api.PutProvider(t.Context(), "corp", api.ProviderChange{ProviderSpec: spec})
	testkit.OK(t, err)
	b.set(t, [][2]string{{"sign_in.url", s.url}, {"sign_in.provider", "corp"}, {"user.source", "sign-in"}})
	b.untilClosed(t, s)
	s.tab = c.Open("about:blank")
	s.tab.Do("Page.navigate", map[string]any{"url": s.url + s.page}, nil)
	s.tab.Until("location.href === " + strconv.Quote(s.url+s.page) + " && document.title")
	provider.Lock()
	defer provider.Unlock()
	if provider.Logins != 1 {
		t.Errorf("the provider saw %d sign-ins, want 1", provider.Logins)
	}
}

// The door and the console are different sites (localhost and 127.0.0.1), which checks that a real browser sends the necessary cookies.
// The administrator then authorizes a terminal.
func TestAdministratorSignsInToConsoleAcrossSites(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	b := startAgent(t)
	_, port, err := net.SplitHostPort(b.Addrs().Door)
	testkit.OK(t, err)
	door := "http://localhost:" + port
	provider := oidctest.New("", "usher", "secret", door+"/usher/sign-in/callback")
	s := httptest.NewServer(provider)
	defer s.Close()
	provider.Lock()
	provider.Issuer = s.URL
	provider.Unlock()
	spec := api.ProviderChange{
		ProviderSpec: api.ProviderSpec{Issuer: s.URL, ClientID: "usher", Allow: []string{oidc.Everybody}}, Secret: "secret",
	}
	_, err = b.api.PutProvider(t.Context(), "corp", spec)
	testkit.OK(t, err)
	for key, value := range map[string]string{
		"sign_in.url": door, "sign_in.provider": "corp", "sign_in.consoles": b.url, "sign_in.roles": "group:finance=admin",
	} {
		_, err := b.api.SetSetting(t.Context(), key, value)
		testkit.OK(t, err)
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
	testkit.OK(t, err)
	r.Host = host
	r.Header.Set("Accept", "text/html")
	resp, err := http.DefaultTransport.RoundTrip(r)
	testkit.OK(t, err)
	_ = resp.Body.Close()
	return resp.StatusCode == http.StatusSeeOther
}

// Eight tabs open at once, as when the browser restores them, both at the sign-in host and at another one.
func TestRestoredTabsNeedOnePassword(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	hosts := []string{"bi.example", "notes.example"}
	cert, key, trust := newSitesCertificate(t, hosts...)
	b := startAgent(t, func(cfg *config.Config) {
		cfg.Door.TLSCerts, cfg.Door.TLSKeys = []string{cert}, []string{key}
		cfg.Engines = []string{"bi=" + newLiveEngine(t, "opened"), "notes=" + newLiveEngine(t, "opened")}
	})
	_, port, err := net.SplitHostPort(b.Addrs().Door)
	testkit.OK(t, err)

	_, err = b.api.PutApplication(t.Context(), "notes", api.ApplicationSpec{Hosts: hosts[1:], Engines: []string{"notes"}})
	testkit.OK(t, err)
	_, err = b.api.PutProvider(t.Context(), "local", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}})
	testkit.OK(t, err)
	_, err = b.api.PutUser(t.Context(), "ada", api.UserChange{Password: "a password"})
	testkit.OK(t, err)
	b.set(t, [][2]string{{"sign_in.url", "https://" + hosts[0] + ":" + port}, {"sign_in.provider", "local"}, {"user.source", "sign-in"}})

	for _, host := range hosts {
		t.Run(host, func(t *testing.T) {
			b.untilClosed(t, &site{host: host, page: "/"})
			page := func(i int) string { return fmt.Sprintf("https://%s:%s/?tab=%d", host, port, i) }
			tabs := restoreTabs(browser.Start(t, trust), 8, page)
			for i, tab := range tabs {
				tab.Until("location.protocol === 'https:' && document.readyState === 'complete'")
				if got := tab.Eval("!!document.querySelector('[type=password]') && !/expired/.test(document.body.textContent)"); got != "true" {
					t.Fatalf("tab %d shows %s, want the form without a complaint", i, tab.Eval("document.body.textContent"))
				}
			}

			tabs[0].Eval(`{ const f = document.forms[0]; f.username.value = 'ada'; f.password.value = 'a password'; setTimeout(() => f.submit()) }`)
			tabs[0].Until("document.title === 'opened'")
			for _, tab := range tabs[1:] {
				tab.Eval("setTimeout(() => location.reload()), 0")
			}
			for i, tab := range tabs {
				tab.Until("document.title === 'opened' && location.href === " + strconv.Quote(page(i)))
			}
		})
	}
}

// restoreTabs opens n tabs, and sends them all to their pages at the same moment.
func restoreTabs(c *browser.Browser, n int, page func(int) string) (tabs []*browser.Tab) {
	for range n {
		tabs = append(tabs, c.Open("about:blank"))
	}
	moment := tabs[0].Eval("Date.now() + 1000")
	for i, tab := range tabs {
		tab.Eval(fmt.Sprintf("setTimeout(() => location.assign(%q), %s - Date.now()), 0", page(i), moment))
	}
	return tabs
}
