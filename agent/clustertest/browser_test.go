package clustertest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"
)

// browser is one user's browser. It sends its requests to one door, follows no redirects, and has the same cookies at all doors,
// as it would behind a load balancer.
//
// At, With, OnHost and IgnoringNewCookies return copies that share the cookie jar.
type browser struct {
	t       *testing.T
	cluster *Cluster
	door    *Node
	console bool         // requests go to the node's admin API instead of its door
	client  *http.Client // without a jar; see httpClient
	jar     siteJar
	header  []string // pairs of names and values, for every request
	session string   // short ID; set by openOwnSessions
}

// NewBrowser returns a browser without cookies. If door is nil, call At before each request.
func (c *Cluster) NewBrowser(door *Node) browser {
	jar, _ := cookiejar.New(nil) // never fails
	return browser{t: c.T, cluster: c, door: door, client: c.Browser(), jar: siteJar{cookies: jar}}
}

// namedUser returns a new browser whose user is named by the header X-Forwarded-User.
func (c *Cluster) namedUser(name string) browser {
	return c.NewBrowser(nil).With("X-Forwarded-User", name)
}

// At returns the same browser at another door.
func (b browser) At(door *Node) browser {
	b.door = door
	return b
}

// With returns the same browser with more headers, which are given as pairs of names and values.
func (b browser) With(header ...string) browser {
	b.header = slices.Concat(b.header, header)
	return b
}

// OnHost returns the same browser on a site, whose name it sends in the Host header. Each host name has its own cookies.
func (b browser) OnHost(host string) browser {
	b.jar.host = host
	return b
}

// IgnoringNewCookies returns the same browser, which now sends its cookies but stores none.
func (b browser) IgnoringNewCookies() browser {
	b.jar.readOnly = true
	return b
}

// httpClient returns a client with the browser's cookies.
func (b browser) httpClient() *http.Client {
	client := *b.client
	client.Jar = b.jar
	return &client
}

func (b browser) baseURL() string {
	if b.console {
		return "http://" + b.door.Config.API.Listen
	}
	return b.door.Door()
}

func (b browser) headers(more ...string) http.Header {
	h := http.Header{}
	for pair := range slices.Chunk(slices.Concat(b.header, more), 2) {
		h.Set(pair[0], pair[1])
	}
	return h
}

// Do sends one request. header holds pairs of names and values. It may be called from any goroutine.
func (b browser) Do(method, path, body string, header ...string) response {
	req, err := http.NewRequestWithContext(b.t.Context(), method, b.baseURL()+path, strings.NewReader(body))
	if err != nil {
		b.t.Error(err)
		return response{err: err}
	}
	req.Host, req.Header = b.jar.host, b.headers(header...)
	resp, err := b.httpClient().Do(req)
	if err != nil {
		return response{err: err}
	}
	defer resp.Body.Close()
	r := response{status: resp.StatusCode, header: resp.Header, cookies: resp.Cookies()}
	if r.status == http.StatusSwitchingProtocols { // do not read the body, which is now the upgraded connection
		return r
	}
	text, err := io.ReadAll(resp.Body)
	r.text, r.err = string(text), err
	_ = json.Unmarshal(text, &r.echo) // only a fakeEngine responds with an echo
	return r
}

// Get sends a GET request as a script does.
func (b browser) Get(path string, header ...string) response {
	return b.Do(http.MethodGet, path, "", header...)
}

// Navigate sends a GET request as a click on a link does. Only such a request is redirected to the sign-in.
func (b browser) Navigate(path string, header ...string) response {
	return b.With("Accept", "text/html").Get(path, header...)
}

// Post sends a POST request.
func (b browser) Post(path, body string, header ...string) response {
	return b.Do(http.MethodPost, path, body, header...)
}

// mustGet ends the test unless a request for the document sales at a door gets a complete response with the wanted status.
func (b browser) mustGet(want int, door *Node) response {
	b.t.Helper()
	r := b.At(door).Get("/doc/sales")
	if r.err != nil || r.status != want {
		b.t.Fatalf("GET /doc/sales at %s with the headers %q: %v, want %d: %s", door.Name, b.header, r, want, r.text)
	}
	return r
}

// Dial opens a WebSocket, and counts the pings that it receives.
func (b browser) Dial(path string) (*websocket.Conn, *atomic.Int64, error) {
	pings := new(atomic.Int64)
	ws, _, err := websocket.Dial(b.t.Context(), b.door.Door()+path, &websocket.DialOptions{
		HTTPClient: b.httpClient(), Host: b.jar.host, HTTPHeader: b.headers(),
		OnPingReceived: func(context.Context, []byte) bool { pings.Add(1); return true },
	})
	return ws, pings, err
}

// dialEcho opens the WebSocket of a fakeEngine. If that fails, it marks the test as failed and returns nil.
func (b browser) dialEcho() (*websocket.Conn, *atomic.Int64) {
	ws, pings, err := b.Dial("/ws")
	if err != nil {
		b.t.Errorf("open a WebSocket at %s: %v", b.door.Name, err)
	}
	return ws, pings
}

// mayDialFrom reports whether the door forwards a WebSocket that a page of the given origin opens.
func (b browser) mayDialFrom(origin string) bool {
	opts := &websocket.DialOptions{HTTPClient: b.httpClient(), HTTPHeader: b.headers("Origin", origin)}
	ws, resp, err := websocket.Dial(b.t.Context(), b.door.Door()+"/ws", opts)
	if err == nil {
		_ = ws.CloseNow()
	}
	// Only an error from the door counts as a refusal. The engine may reject the origin for reasons of its own.
	return err == nil || resp != nil && resp.Header.Get("X-Usher-Error") == ""
}

// SignIn opens path, signs in at the provider, and expects a redirect back to path. It begins at n1 and ends at n2.
func (b browser) SignIn(provider http.Handler, path string) {
	b.t.Helper()
	start := b.At(b.cluster.Node(1)).Navigate(path)
	authorized := visitProvider(provider, start.location())
	callback, ok := strings.CutPrefix(authorized.Header().Get("Location"), signInURL)
	if !ok {
		b.t.Fatalf("GET %s: %v, then %d %s from the provider; want a redirect to %s",
			path, start, authorized.Code, authorized.Body, signInURL)
	}
	if r := b.At(b.cluster.Node(2)).Navigate(callback); r.location() != signInURL+path {
		b.t.Fatalf("the sign-in callback: %v with the headers %v, want a redirect to %s", r, r.header, signInURL+path)
	}
}

// passwordForm begins a sign-in with a password, and returns the path of the form.
func (b browser) passwordForm() string {
	b.t.Helper()
	r := b.Navigate("/doc/sales")
	form, ok := strings.CutPrefix(r.location(), signInURL)
	if !ok || !strings.HasPrefix(form, "/usher/sign-in/password?") {
		b.t.Fatalf("GET /doc/sales at %s: %v with the headers %v, want a redirect to the password form", b.door.Name, r, r.header)
	}
	return form
}

// submitPassword submits a form that passwordForm has returned.
func (b browser) submitPassword(form, name, password string) response {
	body := url.Values{"username": {name}, "password": {password}}.Encode()
	return b.Post(form, body, "Content-Type", "application/x-www-form-urlencoded")
}

// response is what a browser received.
type response struct {
	status  int // 0 if there was no response
	header  http.Header
	cookies []*http.Cookie
	text    string
	err     error // set if the response is missing or incomplete
	echo          // the request as the engine received it, if a fakeEngine has responded
}

// session returns the short session ID that the engine received.
func (r response) session() string { return r.echo.Header.Get("X-Usher-Session") }

// servedBy returns the engine's node, if door.show_node is set.
func (r response) servedBy() string { return r.header.Get("X-Usher-Node") }

// errorCode returns the reason why the door refused the request, or "".
func (r response) errorCode() string { return r.header.Get("X-Usher-Error") }

func (r response) location() string { return r.header.Get("Location") }

// redirect returns where the browser would go next, by a Location or a Refresh header, or "".
func (r response) redirect() string {
	if to := r.location(); to != "" {
		return to
	}
	return strings.TrimPrefix(r.header.Get("Refresh"), "0; url=")
}

func (r response) String() string {
	s := strings.TrimSpace(fmt.Sprintf("status %d %s", r.status, r.errorCode()))
	if r.err != nil {
		s += fmt.Sprintf(" (%v)", r.err)
	}
	return s
}

// siteJar files cookies under a site's host name instead of a door's address.
type siteJar struct {
	cookies  *cookiejar.Jar
	host     string // empty for the site that requests without a host name share
	readOnly bool
}

func (j siteJar) url(path string) *url.URL {
	u := &url.URL{Scheme: "https", Host: j.host, Path: path} // with https, the jar returns Secure cookies too
	if u.Host == "" {
		u.Host = "doors.test"
	}
	return u
}

// Cookies implements http.CookieJar.
func (j siteJar) Cookies(u *url.URL) []*http.Cookie { return j.cookies.Cookies(j.url(u.Path)) }

// SetCookies implements http.CookieJar. A cookie stays until the server deletes it, so tests see whether the server itself
// rejects an expired one.
func (j siteJar) SetCookies(u *url.URL, cookies []*http.Cookie) {
	if j.readOnly {
		return
	}
	for _, c := range cookies {
		lasting := *c
		lasting.MaxAge, lasting.Expires = min(c.MaxAge, 0), time.Time{}
		j.cookies.SetCookies(j.url(u.Path), []*http.Cookie{&lasting})
	}
}

// all returns the cookies that are sent to every path of the site.
func (j siteJar) all() []*http.Cookie { return j.cookies.Cookies(j.url("/")) }
