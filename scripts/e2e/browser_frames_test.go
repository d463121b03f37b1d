package e2e

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"html"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/scripts/kit/browser"
	"github.com/ushercluster/usher/scripts/kit/devtools"
)

// framingBrowser is a browser tab whose page has one frame. The script methods return their result as JSON, or "" if there is no
// page to run in yet.
type framingBrowser interface {
	visit(address string)
	inPage(script string) string
	inFrame(script string) string
	pressButton() // clicks the button in the frame
	hasWindow(title string) bool
}

// The test's host names. The last one is same-site with the dashboard, so browsers send the top-level sign-in cookie in its frames.
const (
	boardHost    = "bi.example"
	intranetHost = "intranet.example"
	strangerHost = "stranger.example"
	neighborHost = "neighbour.bi.example"
)

// framedBoard is a dashboard behind a door, together with the sites that try to embed it.
type framedBoard struct {
	t        *testing.T
	url      string
	named    string // the host that may frame it
	sitePort string
	provider *oidctest.Provider
	forged   atomic.Int32 // requests that the dashboard should never get
}

func (f *framedBoard) engine() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("X-Frame-Options", "deny") // as Grafana does
		// The inner frame lets any embedding page detect whether this page was displayed.
		fmt.Fprintf(w, `<!doctype html><title>board</title><p>Board of %s<p id=session>%s</p><iframe></iframe>
			<form method=post action=/upload enctype=multipart/form-data><input type=file name=file></form><a href=/usher/sign-out>out</a>`,
			r.Header.Get("X-Forwarded-User"), r.Header.Get("X-Usher-Session"))
	})
	mux.HandleFunc("POST /upload", func(w http.ResponseWriter, r *http.Request) {
		file, _, err := r.FormFile("file")
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		n, _ := io.Copy(io.Discard, file) // an error shows up as a wrong count
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprintf(w, "%d bytes of %s in %s", n, r.Header.Get("X-Forwarded-User"), r.Header.Get("X-Usher-Session"))
	})
	mux.HandleFunc("GET /socket", func(w http.ResponseWriter, r *http.Request) {
		if c, err := websocket.Accept(w, r, &websocket.AcceptOptions{InsecureSkipVerify: true}); err == nil {
			<-c.CloseRead(r.Context()).Done()
		}
	})
	mux.HandleFunc("/forged", func(http.ResponseWriter, *http.Request) { f.forged.Add(1) })
	return mux
}

// newFramedBoard starts the dashboard, its door, an identity provider and the embedding sites. named is the host that is allowed to embed
// the dashboard. trust is the flag that makes Chromium accept the certificates of the door and the sites.
func newFramedBoard(t *testing.T, named string) (f *framedBoard, trust string) {
	f = &framedBoard{t: t, named: named}
	engine := httptest.NewServer(f.engine())
	t.Cleanup(engine.Close)
	sites := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprintf(w, `<!doctype html><title>site</title><iframe width=600 height=400 src="%s" %s></iframe>`,
			html.EscapeString(f.url+r.FormValue("path")), r.FormValue("with"))
	}))
	t.Cleanup(sites.Close)
	cert, key, door := newSitesCertificate(t, boardHost)
	b := startAgent(t, func(cfg *config.Config) {
		cfg.Door.TLSCerts, cfg.Door.TLSKeys, cfg.Engines = []string{cert}, []string{key}, []string{"board=" + engine.URL}
	})
	_, port, _ := net.SplitHostPort(b.Addrs().Door)
	_, f.sitePort, _ = net.SplitHostPort(sites.Listener.Addr().String())
	f.url = "https://" + net.JoinHostPort(boardHost, port)
	server := httptest.NewUnstartedServer(nil)
	f.provider = oidctest.New("http://"+server.Listener.Addr().String(), "usher", "secret", f.url+"/usher/sign-in/callback")
	server.Config.Handler = f.provider
	server.Start()
	t.Cleanup(server.Close)
	b.set(t, [][2]string{{"sign_in.frames", "https://" + net.JoinHostPort(named, f.sitePort)}})
	board := &site{host: boardHost, page: "/", url: f.url}
	b.untilOpen(t)
	b.signUsersIn(t, f.provider, []*site{board})
	b.untilClosed(t, board)
	_, other, _ := strings.Cut(devtools.Trust(sites.Certificate()), "=")
	return f, door + "," + other
}

// untilOpen waits until the door has an engine for users.
func (b *testAgent) untilOpen(t *testing.T) {
	t.Helper()
	// Only the browser needs to check the certificate.
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	defer client.CloseIdleConnections()
	waitUntil(t, "the door is open", func() bool {
		resp, err := client.Get("https://" + b.Addrs().Door + "/")
		if err != nil {
			return false
		}
		_ = resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	})
}

// waitUntil polls until a condition holds.
func waitUntil(t *testing.T, what string, holds func() bool) {
	t.Helper()
	tick, over := time.NewTicker(20*time.Millisecond), time.After(2*time.Minute)
	defer tick.Stop()
	for !holds() {
		select {
		case <-tick.C:
		case <-over:
			t.Fatalf("timed out waiting for: %s", what)
		}
	}
}

// show opens a page on host that embeds the dashboard's path in a frame with the given attributes.
func (f *framedBoard) show(b framingBrowser, host, path, with string) {
	f.t.Helper()
	address := "https://" + net.JoinHostPort(host, f.sitePort) + "/?" + url.Values{"path": {path}, "with": {with}}.Encode()
	b.visit(address)
	waitUntil(f.t, address, func() bool {
		return b.inPage(fmt.Sprintf("location.href === %q && document.readyState === 'complete'", address)) == "true"
	})
}

// reads waits until the frame contains text.
func (f *framedBoard) reads(b framingBrowser, text string) {
	f.t.Helper()
	says := ""
	defer func() {
		if f.t.Failed() {
			f.t.Logf("the frame says %s", says)
		}
	}()
	waitUntil(f.t, "the frame says "+text, func() bool {
		says = b.inFrame("document.readyState === 'complete' && !document.body.hidden && document.body.innerText")
		return strings.Contains(says, text)
	})
}

const (
	// The script creates the file, because there is no user to choose one.
	uploadFile = `{ const files = new DataTransfer(); files.items.add(new File([new Uint8Array(3 << 20)], "sales.csv"));
		document.forms[0].file.files = files.files; document.forms[0].submit() }`
	// This script sends every kind of cross-site request that a page can cause, and waits for the responses.
	forgeRequests = `(to => Promise.all([
		fetch(to, {method: "POST", mode: "no-cors", credentials: "include", body: "x"}).catch(() => {}),
		new Promise(done => { const e = new Image(); e.onload = e.onerror = done; e.src = to }),
		new Promise(done => { const s = new WebSocket(to.replace("https", "wss")); s.onopen = s.onclose = done }),
		new Promise(done => {
			const frame = document.createElement("iframe"), form = document.createElement("form");
			frame.name = form.target = "aside"; form.method = "post"; form.action = to;
			document.body.append(frame, form);
			frame.onload = () => { if (!frame.contentDocument) done() };
			form.submit();
		}),
	]).then(() => true))(%q)`
)

// try uses the embedded dashboard as a user would.
func (f *framedBoard) try(b framingBrowser) {
	t := f.t
	// A sandbox that forbids pop-ups gets an explanation.
	f.show(b, f.named, "/", `sandbox="allow-scripts allow-same-origin"`)
	f.reads(b, "Please sign in")
	b.pressButton()
	f.reads(b, "Allow pop-ups")

	// The user signs in through a pop-up, and the frame keeps its address.
	f.show(b, f.named, "/#totals", "")
	f.reads(b, "Please sign in")
	b.pressButton()
	f.reads(b, "Board of ada")
	var session string
	if err := json.Unmarshal([]byte(b.inFrame("document.getElementById('session').textContent")), &session); err != nil || session == "" {
		t.Fatalf("session in the frame = %q, %v, want an ID", session, err)
	}
	if got := b.inFrame("location.hash"); got != `"#totals"` {
		t.Errorf("location.hash after the sign-in = %s, want #totals", got)
	}
	// The session survives reloads and an upload.
	for _, with := range []string{"", "referrerpolicy=no-referrer"} {
		f.show(b, f.named, "/", with)
		f.reads(b, session)
	}
	b.inFrame(uploadFile)
	f.reads(b, "3145728 bytes of ada in "+session)

	// Other sites can neither send requests as the user nor embed the dashboard.
	if got := b.inPage(fmt.Sprintf(forgeRequests, f.url+"/forged")); got != "true" {
		t.Errorf("the script that forges requests returned %s, want true", got)
	}
	f.show(b, strangerHost, "/forged", "")
	if n := f.forged.Load(); n != 0 {
		t.Errorf("the engine received %d requests from other sites' pages, want none", n)
	}
	for _, host := range []string{intranetHost, strangerHost, neighborHost} {
		f.show(b, host, "/", "")
		if shown := b.inPage("frames[0].length") == "1"; shown != (host == f.named) {
			t.Errorf("%s shows the dashboard: %t, want %t", host, shown, host == f.named)
		}
	}

	// The frame can open a WebSocket and sign out.
	f.show(b, f.named, "/", "")
	f.reads(b, session)
	socket := "new Promise(done => { const s = new WebSocket('wss://' + location.host + '/socket'); s.onopen = s.onclose = e => done(e.type) })"
	if got := b.inFrame(socket); got != `"open"` {
		t.Errorf("first event of the frame's WebSocket = %s, want open", got)
	}
	b.inFrame("document.querySelector('a').click()")
	f.reads(b, "You are signed out")
	f.signInCutOff(b)
}

// signInCutOff signs in when the provider's Cross-Origin-Opener-Policy disconnects the popup from the frame. The user follows the
// frame's instructions.
func (f *framedBoard) signInCutOff(b framingBrowser) {
	f.provider.Lock()
	if f.provider.Logins != 1 {
		f.t.Errorf("the provider saw %d sign-ins, want 1", f.provider.Logins)
	}
	f.provider.User = map[string]any{"sub": "u2", "preferred_username": "ben", "groups": []string{"finance"}}
	f.provider.Serve = func(w http.ResponseWriter, _ *http.Request) bool {
		w.Header().Set("Cross-Origin-Opener-Policy", "same-origin")
		return false
	}
	f.provider.Unlock()
	f.show(b, f.named, "/", "")
	f.reads(b, "Please sign in")
	b.pressButton()
	f.reads(b, "click the button again")
	waitUntil(f.t, "the window is signed in", func() bool { return b.hasWindow("You are signed in") })
	b.pressButton()
	f.reads(b, "Board of ben")
}

// chromiumTab is a framingBrowser. Frames run in the same process as their page; see devtools.Start.
type chromiumTab struct {
	c   *browser.Browser
	tab *browser.Tab
}

func (c chromiumTab) visit(address string) {
	c.tab.Do("Page.navigate", map[string]any{"url": address}, nil)
}
func (c chromiumTab) inPage(script string) string  { return c.tab.Eval(script) }
func (c chromiumTab) inFrame(script string) string { return c.tab.EvalInFrame(script) }

func (c chromiumTab) pressButton() { c.inFrame("document.querySelector('button').click()") }

func (c chromiumTab) hasWindow(title string) bool {
	var all struct{ TargetInfos []struct{ Title string } }
	if err := c.c.Do("Target.getTargets", nil, &all); err != nil {
		c.c.T.Fatalf("list the windows: %v", err)
	}
	return slices.ContainsFunc(all.TargetInfos, func(t struct{ Title string }) bool { return t.Title == title })
}

// While the browser blocks third-party cookies, a dashboard embedded in another site can sign in, keep its session and upload files.
// Unauthorized sites can neither embed it nor send requests as its user.
func TestFramedAppWorksWithoutThirdPartyCookies(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	for _, named := range []string{intranetHost, neighborHost} {
		t.Run(named, func(t *testing.T) {
			f, trust := newFramedBoard(t, named)
			c := browser.Start(t, trust, "--test-third-party-cookie-phaseout")
			f.try(chromiumTab{c, c.Open("about:blank")})
		})
	}
}
