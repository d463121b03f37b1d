package e2e

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/scripts/kit/browser"
)

// testAgent is an agent that listens on loopback, so that real browsers can reach it.
type testAgent struct {
	*agent.Agent
	api   *api.Client
	url   string
	token string // an administrator's token
}

// evil is an XSS payload that changes the page's title if it is not escaped.
const evil = `<img src=x onerror="document.title='owned'"><script>document.title='owned'</script>`

func startAgent(t *testing.T, change ...func(*config.Config)) *testAgent {
	t.Helper()
	dir := t.TempDir()
	cfg := config.Config{
		DataDir: filepath.Join(dir, "data"), Node: config.Node{Name: "n1"},
		Cluster: config.Cluster{Bind: "127.0.0.1:0", ElectionTimeout: 500 * time.Millisecond},
		Door:    config.Door{Listen: "127.0.0.1:0"}, API: config.API{Listen: "127.0.0.1:0"},
		Engines: []string{"builtin"}, Engine: config.Engine{Documents: filepath.Join(dir, "documents")},
		Stop: config.Stop{Timeout: time.Second},
	}
	for _, f := range change {
		f(&cfg)
	}
	testkit.OK(t, builtin.WriteDemoDocuments(cfg.Engine.Documents, 1))
	first, err := setup.Init(t.Context(), cfg, "test", time.Now)
	testkit.OK(t, err)
	a, err := agent.New(cfg, agent.Options{Log: zerolog.Nop(), Version: "test", Machine: func() agent.Machine { return agent.Machine{} }})
	testkit.OK(t, err)
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	ended := make(chan error, 1)
	go func() { ended <- a.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	select {
	case <-a.Ready():
	case <-time.After(time.Minute):
		t.Fatal("the agent is not ready after a minute")
	}
	b := &testAgent{Agent: a, url: "http://" + a.Addrs().API}
	b.api, err = api.NewClient(api.ClientConfig{Address: b.url, Token: first.AdminToken})
	testkit.OK(t, err)
	t.Cleanup(b.api.Close)
	made, err := b.api.CreateToken(t.Context(), api.TokenSpec{Name: "browser", Role: "admin"})
	testkit.OK(t, err)
	b.token = made.Secret
	return b
}

// signIn signs in to the console with the keyboard, as a user would.
func (b *testAgent) signIn(c *browser.Browser) *browser.Tab {
	p := c.Open(b.url + "/")
	p.Until(`location.pathname === '/console/enter' && document.activeElement.id === 'token'`)
	p.Write(b.token)
	p.Press("Enter")
	p.Until(`document.querySelector('.frame h1')`)
	return p
}

// checkPage opens a console page, first wide and dark and then narrow and light, and reports any problems with it.
func checkPage(t *testing.T, p *browser.Tab, url string) {
	t.Helper()
	p.Visit(url)
	p.Until("document.querySelector('h1')")
	if wrong := p.Faults(); wrong != "" {
		t.Errorf("%s has accessibility or policy problems, want none: %s", url, wrong)
	}
	const injected = "document.querySelectorAll('main img, main script, main iframe').length + " +
		"(document.title.includes('owned') ? ' owned' : '')"
	if got := p.Eval(injected); got != `"0"` {
		t.Errorf("%s has %s injected elements, want 0", url, got)
	}
}

// checkCSP reports violations of the console's content security policy since the page was opened.
func checkCSP(t *testing.T, p *browser.Tab) {
	t.Helper()
	for _, wrong := range p.Violations() {
		t.Errorf("content security policy: %s; want no violation", wrong)
	}
}

// hostile stores the XSS payload in every user-supplied field that the console displays, and returns the views that show it.
func (b *testAgent) hostile(t *testing.T) []string {
	t.Helper()
	ctx := t.Context()
	for key, value := range map[string]string{
		"user.source": "header", "door.trusted_networks": "127.0.0.0/8", "door.document_patterns": "?doc={document}",
	} {
		_, err := b.api.SetSetting(ctx, key, value)
		testkit.OK(t, err)
	}
	_, err := b.api.PutTask(ctx, "reload", api.TaskSpec{Document: evil, Every: api.Duration(time.Hour)})
	testkit.OK(t, err)
	_, err = b.api.PauseTask(ctx, "reload", evil)
	testkit.OK(t, err)
	_, err = b.api.PutRule(ctx, "rule", api.RuleSpec{Resource: "*", Condition: "true", Comment: evil})
	testkit.OK(t, err)
	for !b.visit(t, evil) { // the door receives settings shortly after the API has acknowledged them
		runtime.Gosched()
	}
	_, err = b.api.Drain(ctx, "n1", api.StateChange{Reason: evil})
	testkit.OK(t, err)
	return []string{"nodes", "nodes/n1", "sessions", "documents", "tasks", "tasks/reload", "audit"}
}

// visit opens a session at the door, and reports whether the session belongs to user.
func (b *testAgent) visit(t *testing.T, user string) bool {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+b.Addrs().Door+"/", http.NoBody)
	testkit.OK(t, err)
	req.Header.Set("X-Forwarded-User", user)
	resp, err := http.DefaultClient.Do(req)
	testkit.OK(t, err)
	resp.Body.Close()
	known, err := b.api.Sessions(t.Context(), api.SessionFilter{User: user})
	testkit.OK(t, err)
	return len(known.Items) > 0
}

func TestConsoleIsUsableAndSafeInChromium(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	c := browser.Start(t)
	b := startAgent(t)
	elsewhere := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprint(w, "<!doctype html><title>elsewhere</title>")
	}))
	defer elsewhere.Close()
	p := b.signIn(c)
	step := func(name string, f func(*testing.T)) {
		t.Run(name, func(t *testing.T) { c.T = t; f(t) })
	}

	step("pages are accessible and escape user input", func(t *testing.T) {
		with := b.hostile(t)
		for _, page := range []string{
			"", "nodes", "nodes/n1", "nodes/n1/activate", "sessions", "documents", "tasks", "tasks/reload", "tasks/reload/run",
			"tasks/reload/edit", "import-tasks", "settings?open=log.level", "audit", "alarms", "license", "people", "applications",
			"libraries", "rules", "route", "access", "safety", "new-task", "new-rule", "enter",
		} {
			checkPage(t, p, b.url+"/console/"+page)
			if slices.Contains(with, page) && p.Eval("document.body.textContent.includes('onerror=')") != "true" {
				t.Errorf("%s does not show the XSS payload, want it as text", page)
			}
		}
	})

	step("a confirmation dialog works with the keyboard", func(t *testing.T) {
		p.Visit(b.url + "/console/nodes/n1")
		p.Eval("document.querySelector('main a[href$=\"/activate\"]').focus()")
		p.Press("Enter")
		p.Until("document.querySelector('dialog[open] .main') && document.activeElement.closest('dialog')")
		p.Press("Escape")
		p.Until("!document.querySelector('dialog') && document.activeElement.matches('a[href$=\"/activate\"]')")
		p.Press("Enter")
		p.Until("document.querySelector('dialog[open] .main')")
		p.Eval("document.querySelector('dialog .main').click()")
		p.Until("document.querySelector('.said') && document.querySelector('main a[href$=\"/drain\"]')")
	})

	step("a task runs, and its page follows it", func(t *testing.T) {
		_, err := b.api.PutTask(t.Context(), "sales", api.TaskSpec{Document: "sales", Every: api.Duration(time.Hour)})
		testkit.OK(t, err)
		p.Visit(b.url + "/console/tasks/sales")
		p.Eval("document.querySelector('main a[href$=\"/run\"]').click()")
		p.Until("document.querySelector('dialog[open] .main')")
		p.Eval("document.querySelector('dialog .main').click()")
		p.Until("document.querySelector('.steps')?.textContent.includes('Succeeded')")
		checkCSP(t, p)
	})

	step("a refresh keeps focus and input", func(t *testing.T) {
		p.Visit(b.url + "/console/settings?open=log.level&rows=500")
		p.Eval("document.getElementById('val').focus(); window.field = document.getElementById('val')")
		p.Press("ArrowUp")
		chosen := p.Eval("field.value")
		_, err := b.api.SetSetting(t.Context(), "placement.slow_start", "41s")
		testkit.OK(t, err)
		p.Until("document.querySelector('main').textContent.includes('41s')")
		if got := p.Eval("document.activeElement === field ? field.value : 'lost'"); got != chosen {
			t.Errorf("focused field after the refresh = %s, want %s", got, chosen)
		}
	})

	step("old URLs are redirected", func(t *testing.T) {
		p.Eval("location.assign('/console/#tasks')")
		p.Until("location.pathname === '/console/tasks'")
	})

	step("a link from another site opens the page", func(t *testing.T) { // for example, a link in an alert
		q := c.Open(strings.Replace(elsewhere.URL, "127.0.0.1", "evil.example", 1) + "/")
		q.Eval(fmt.Sprintf("{ const a = document.createElement('a'); a.href = %q; document.body.append(a); a.click() }", b.url+"/console/nodes"))
		q.Until("document.querySelector('h1')?.textContent === 'Nodes'")
	})

	origins := map[string]string{
		"another port": elsewhere.URL, "another site": strings.Replace(elsewhere.URL, "127.0.0.1", "evil.example", 1),
	}
	for name, origin := range origins {
		step(name+" cannot use the console", func(t *testing.T) {
			q := c.Open(origin + "/")
			drain := b.url + "/v1/nodes/n1/drain"
			q.Eval(fmt.Sprintf(`Promise.allSettled([
				fetch(%[1]q, {method: 'POST', mode: 'no-cors', credentials: 'include', body: '{}'}),
				fetch(%[1]q, {method: 'POST', credentials: 'include', body: '{}', headers: {'Content-Type': 'application/json'}}),
			]).then(() => 0)`, drain))
			read := fmt.Sprintf(`fetch(%q, {credentials: 'include'}).then(() => 'read', () => 'not read')`, b.url+"/v1/status")
			if got := q.Eval(read); got != `"not read"` {
				t.Errorf("cross-origin fetch of the status = %s, want not read", got)
			}
			q.Eval(fmt.Sprintf(`new Promise(done => { const f = document.createElement('iframe'); f.src = %q; f.onload = done; document.body.append(f) }).then(() => 0)`,
				b.url+"/console/"))
			var tree struct {
				FrameTree struct {
					ChildFrames []struct {
						Frame struct{ URL, UnreachableURL string }
					}
				}
			}
			q.Do("Page.getFrameTree", nil, &tree)
			if f := tree.FrameTree.ChildFrames; len(f) != 1 || !strings.HasPrefix(f[0].Frame.UnreachableURL, b.url+"/console/") {
				t.Errorf("frames = %+v, want one in which the console was blocked", f)
			}
			q.Eval(fmt.Sprintf(`{ const f = document.createElement('form'); f.method = 'POST'; f.enctype = 'text/plain'; f.action = %q; document.body.append(f); f.submit() }`, drain))
			q.Until("document.body && document.body.textContent.includes('cross_origin')")
			q.Visit(origin + "/")
			q.Eval(fmt.Sprintf(`{ const f = document.createElement('form'); f.method = 'POST'; f.action = %q; document.body.append(f); f.submit() }`,
				b.url+"/console/nodes/n1/drain"))
			q.Until("document.body && document.body.textContent.includes('requests from pages of other sites are not allowed')")
			if n, err := b.api.Node(t.Context(), "n1"); err != nil || n.State != peer.StateActive {
				t.Errorf("state after cross-origin drains = %s, %v, want active", n.State, err)
			}
		})
	}

	step("DNS rebinding is refused", func(t *testing.T) {
		q := c.Open(strings.Replace(b.url, "127.0.0.1", "rebound.example", 1) + "/v1/health")
		if got := q.Eval("document.body.textContent"); !strings.Contains(got, "wrong_host") {
			t.Errorf("GET /v1/health under another host name = %s, want wrong_host", got)
		}
	})

	step("sign out", func(t *testing.T) {
		p.Eval("document.querySelector('form[action$=\"/sign-out\"] button').click()")
		p.Until("location.pathname === '/console/enter'")
		if got := p.Eval("fetch('/v1/whoami').then(a => a.status)"); got != "401" {
			t.Errorf("GET /v1/whoami after the sign-out = %s, want 401", got)
		}
	})

	step("the console works without JavaScript", func(t *testing.T) {
		q := c.Open("about:blank")
		q.Do("Emulation.setScriptExecutionDisabled", map[string]any{"value": true}, nil)
		q.Do("Page.navigate", map[string]any{"url": b.url + "/console/nodes/n1"}, nil)
		q.Until("document.getElementById('token')")
		q.Eval(fmt.Sprintf("document.getElementById('token').value = %q; document.querySelector('form button').click(); 0", b.token))
		q.Until("document.querySelector('h1')?.textContent === 'n1'")
		q.Eval("document.querySelector('main a[href$=\"/drain\"]').click()")
		q.Until("document.querySelector('.question')")
		q.Eval("document.querySelector('.question button:not([type])').click()")
		q.Until("document.querySelector('main a[href$=\"/activate\"]')")
		q.Eval("document.querySelector('form[action$=\"/sign-out\"] button').click()")
		q.Until("document.getElementById('token')")
	})

	step("a scoped token sees only its pages", func(t *testing.T) {
		made, err := b.api.CreateToken(t.Context(), api.TokenSpec{Name: "part", Role: "runner", Documents: []string{"sales"}})
		testkit.OK(t, err)
		_, err = b.api.PutTask(t.Context(), "early", api.TaskSpec{Document: "sales", Every: api.Duration(time.Hour)})
		testkit.OK(t, err)
		b.token = made.Secret
		p := b.signIn(c)
		p.Until("document.querySelector('h1').textContent === 'Tasks' && document.querySelector('main').textContent.includes('early')")
		const want = `"Sessions,Apps,Documents,Tasks,Nodes"`
		if got := p.Eval("[...document.querySelectorAll('.menu li')].map(a => a.textContent).join()"); got != want {
			t.Errorf("menu = %s, want %s", got, want)
		}
		_, err = b.api.PutTask(t.Context(), "late", api.TaskSpec{Document: "sales", Every: api.Duration(time.Hour)})
		testkit.OK(t, err)
		p.Until("document.querySelector('main').textContent.includes('late')")
		p.Visit(b.url + "/console/sessions")
		p.Until("document.querySelector('main').textContent.includes('No sessions. They appear here')")
		checkCSP(t, p)
	})
}

func TestUserCanSearchStarAndOpenDocumentsInChromium(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	c, b := browser.Start(t), startAgent(t)
	for document, spec := range map[string]api.CatalogueSpec{
		"sales":  {Title: "Sales today", Text: "What was sold since midnight", Category: "Business"},
		"people": {Category: "Business"},
		"evil":   {Title: evil, Text: evil, Category: evil},
	} {
		_, err := b.api.PutCatalogueEntry(t.Context(), document, api.CatalogueChange{CatalogueSpec: spec})
		testkit.OK(t, err)
	}
	_, err := b.api.PutTask(t.Context(), "sales", api.TaskSpec{Document: "sales", Every: api.Duration(1e12)})
	testkit.OK(t, err)
	for key, value := range map[string]string{
		"portal.enabled": "true", "site.title": "Corp BI", "site.notice": "Call 4711 if something is missing.", "site.colour": "#ffee00",
	} {
		_, err := b.api.SetSetting(t.Context(), key, value)
		testkit.OK(t, err)
	}
	url := "http://" + b.Addrs().Door + "/usher/"
	p := c.Open("about:blank")
	for p.Eval("document.querySelectorAll('.cards li').length") != "3" { // the door receives its settings asynchronously
		p.Visit(url)
	}
	// The user searches, bookmarks a document, opens it and ends the session.
	checkPage(t, p, url)
	checkPage(t, p, url+"?search=sales")
	if got := p.Eval("document.querySelector('html').dataset.zone === Intl.DateTimeFormat().resolvedOptions().timeZone"); got != "true" {
		t.Errorf("the page uses the browser's time zone: %s, want true", got)
	}
	p.Eval("document.querySelector('.star').click()")
	p.Until("document.querySelector('.star')?.getAttribute('aria-pressed') === 'true' && document.querySelector('#search').value === 'sales'")
	p.Eval("document.querySelector('h3 a').click()")
	p.Until("location.pathname === '/doc/sales'")
	checkPage(t, p, url)
	p.Until("document.querySelector('#favourites') && document.querySelector('#recents')")
	checkPage(t, p, url+"sessions")
	p.Eval("document.querySelector('.rows button').click()")
	p.Until("document.querySelector('main')?.textContent.includes('You have no open sessions.')")

	// The same works on a phone without JavaScript.
	p.Do("Emulation.setScriptExecutionDisabled", map[string]any{"value": true}, nil) // disables only the page's own scripts
	p.Show(390, 800, "light")
	p.Visit(url + "?all=1")
	p.Click("#search", 1)
	p.Write("people")
	p.Press("Enter")
	p.Until("location.search === '?search=people'")
	p.Click(".star", 1)
	p.Until("document.querySelector('.star')?.getAttribute('aria-pressed') === 'true'")
	p.Click("h3 a", 1)
	p.Until("location.pathname === '/doc/people'")
}
