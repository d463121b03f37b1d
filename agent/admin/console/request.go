package console

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm/peer"
)

// request is one browser request. Its methods are the handlers of pages and actions. It is not safe for concurrent use.
type request struct{ view }

// view holds a request's caller, and the data that every page shows. Templates call its methods. Pages embed it instead of the request,
// because the compiler copies every embedded method for each type of page.
type view struct {
	locale.Locale
	console *console
	r       *http.Request
	calls   *apiTransport
	api     *api.Client

	Me      api.Whoami
	Cluster api.Status    // empty for callers with a scoped token
	Alarms  []api.Warning // neither acknowledged nor silenced; empty for callers with a scoped token

	cautions []api.Caution // what the API has said about this request's changes and previews
	consent  api.Consent   // the kinds of cautions that the user has accepted

	Live   bool               // whether the page updates live
	nodes  map[peer.ID]string // cache of node names
	tokens map[string]string  // cache of token names, by ID
}

// begin creates the state for a request without authenticating the caller.
func (c *console) begin(w http.ResponseWriter, r *http.Request) *request {
	v := &request{Locale: locale.InLanguageOf(r, c.cfg.Now()), console: c, r: r}
	v.calls = &apiTransport{api: c.cfg.API, browser: r, cookies: func(line string) { w.Header().Add("Set-Cookie", line) }}
	// The address is valid, so NewClient cannot fail.
	v.api, _ = api.NewClient(api.ClientConfig{Address: "http://localhost", Transport: v.calls, UserAgent: r.UserAgent(), Warn: v.noteCaution})
	return v
}

// enter authenticates the caller and loads the cluster's status.
func (c *console) enter(w http.ResponseWriter, r *http.Request) (*request, error) {
	v := c.begin(w, r)
	if err := v.authenticate(); err != nil {
		return v, err
	}
	return v, v.loadStatus()
}

func (v *request) authenticate(opts ...api.Option) (err error) {
	v.Me, err = v.api.Whoami(v.ctx(), opts...)
	return err
}

// loadStatus fetches the cluster's status. If there is a quorum, this read is confirmed by it, so later reads need no confirmation.
func (v *request) loadStatus() error {
	if v.Scoped() {
		return nil
	}
	v.calls.confirmed, v.Now = false, v.console.cfg.Now()
	var err error
	if v.Cluster, err = v.api.Status(v.ctx()); err != nil {
		return err
	}
	v.calls.confirmed, v.Now = true, v.console.cfg.Now()
	v.Alarms = slices.DeleteFunc(slices.Clone(v.Cluster.Alarms),
		func(w api.Warning) bool { return w.Acknowledged != nil || w.Silenced != nil })
	slices.SortStableFunc(v.Alarms, func(a, b api.Warning) int { return b2i(isBad(b)) - b2i(isBad(a)) })
	return nil
}

func (v *view) ctx() context.Context { return api.WithConsent(v.r.Context(), v.consent) }

// Scoped reports whether the caller has a scoped token and can therefore see only part of the cluster.
func (v *view) Scoped() bool { return len(v.Me.Documents)+len(v.Me.Tags)+len(v.Me.Tasks) > 0 }

// NoQuorum reports whether the cluster is known to have no quorum, which makes it read-only.
func (v *view) NoQuorum() bool { return !v.Scoped() && !v.Cluster.Quorum }

// May reports whether the caller has the permissions of role. An empty role requires no permissions.
func (v *view) May(role string) bool {
	switch has := v.Me.Role; {
	case role == "" || role == has || has == "admin":
		return true
	case role == "viewer":
		return has != ""
	case role == "runner":
		return has == "operator" || has == "scheduler"
	}
	return false
}

// Query returns a query parameter of the page's URL.
func (v *view) Query(name string) string { return v.r.URL.Query().Get(name) }

// With returns the page's URL with one query parameter replaced. An empty value removes the parameter.
func (v *view) With(name, value string) string {
	q := v.r.URL.Query()
	q.Del("done")
	q.Set(name, value)
	if value == "" {
		q.Del(name)
	}
	if len(q) == 0 {
		return v.r.URL.EscapedPath()
	}
	return v.r.URL.EscapedPath() + "?" + q.Encode()
}

// fail responds with an error page, or redirects to the sign-in page if the caller is not authenticated.
func (v *request) fail(w http.ResponseWriter, err error) {
	var p *api.Problem
	if !errors.As(err, &p) {
		p = &api.Problem{Status: http.StatusBadGateway, Detail: err.Error()}
	}
	if p.Code == api.CodeUnauthenticated {
		address := at("enter")
		if v.r.URL.RequestURI() != root { // return to this page or form after signing in
			address += "?" + url.Values{"to": {v.r.URL.RequestURI()}}.Encode()
		}
		http.Redirect(w, v.r, address, http.StatusSeeOther)
		return
	}
	title := v.T("This page is unavailable")
	switch p.Code {
	case api.CodeNotFound, api.CodeRemoved:
		title = v.T("Not found")
	case api.CodeDenied:
		title = v.T("Access denied")
	case api.CodeNoQuorum:
		title = v.T("The cluster has no quorum")
	}
	s := &pageModel{Code: p.Status, Title: title, Lead: sentence(p.Detail), Parts: []string{"problem"}, Data: &problemPage{&v.view, p}}
	if v.Me.ID == "" {
		v.write(w, p.Status, "bare", &frame{view: &v.view, pageModel: s})
		return
	}
	v.show(w, s)
}

type problemPage struct {
	*view
	Problem *api.Problem
}

// Sentence makes the sentence function available to templates.
func (v *view) Sentence(text string) string { return sentence(text) }

// AsOf returns the time at which a quorum last confirmed the displayed state.
func (v *view) AsOf() time.Time { return v.Now.Add(-v.Cluster.Age.D()) }

// Theme returns the theme selected in this browser, or "" for the system's theme.
func (v *view) Theme() string {
	if k, err := v.r.Cookie("usher_theme"); err == nil && (k.Value == "light" || k.Value == "dark") {
		return k.Value
	}
	return ""
}

// Style and Script return the URLs of the style sheet and the script.
func (v *view) Style() string  { return v.console.style }
func (v *view) Script() string { return v.console.script }

// sentence turns an API message into a sentence by capitalizing it and adding a period. It leaves commands unchanged and does not
// capitalize setting names.
func sentence(text string) string {
	if strings.HasPrefix(text, "usher ") {
		return text
	}
	if word, _, _ := strings.Cut(text, " "); !strings.Contains(strings.TrimRight(word, "."), ".") {
		text = capital(text)
	}
	if text == "" || locale.EndsSentence(text) {
		return text
	}
	return text + "."
}

// capital capitalizes the first letter of text.
func capital(text string) string {
	first, size := utf8.DecodeRuneInString(text)
	if size == 0 {
		return ""
	}
	return string(unicode.ToUpper(first)) + text[size:]
}

// serveNotFound responds with the "Not found" page.
func (c *console) serveNotFound(w http.ResponseWriter, r *http.Request) {
	c.begin(w, r).fail(w, &api.Problem{Status: http.StatusNotFound, Code: api.CodeNotFound, Detail: "there is no page at this address"})
}

// apiTransport is an http.RoundTripper that passes an api.Client's requests to the API handlers in this process, using the browser's
// credentials. Each browser request has its own.
type apiTransport struct {
	api     http.Handler
	browser *http.Request
	cookies func(string) // forwards a Set-Cookie header from the API to the browser

	// confirmed is true once a quorum has confirmed this node's state during this request. Later reads are at least as fresh, so
	// they need not contact other nodes.
	confirmed bool
	gathered  bool       // whether a call waited for responses from other nodes
	kept      cachedList // the last cached list that the page read, if any; its expiry paces live updates
	key       string     // idempotency key for the next change
}

// cachedList identifies a list that the API collects from all nodes and caches. The first request after the cache expires triggers a
// refresh.
type cachedList struct {
	address *url.URL
	left    time.Duration // time until the cache expires
}

// renew requests a list to make the API refresh it. It ignores errors, because the next rendering of the page will report them.
func (c *apiTransport) renew(ctx context.Context, l cachedList) {
	address := *l.address
	// The response is discarded, so no quorum needs to confirm it. The query is never empty, because it has ?soon.
	address.RawQuery += "&stale"
	c.serve((&http.Request{Method: http.MethodGet, URL: &address, Header: http.Header{}}).WithContext(ctx))
}

// RoundTrip implements http.RoundTripper.
func (c *apiTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	ofNodes := strings.HasPrefix(r.URL.Path, "/v1/sessions") || strings.HasPrefix(r.URL.Path, "/v1/documents/")
	c.gathered = c.gathered || ofNodes && !r.URL.Query().Has("soon")
	w := c.serve(r)
	if left, err := time.ParseDuration(w.header.Get(api.HeaderKept)); err == nil {
		c.kept = cachedList{r.URL, left}
	}
	return &http.Response{
		Status: http.StatusText(w.status), StatusCode: w.status, Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: w.header, Body: io.NopCloser(&w.body), ContentLength: int64(w.body.Len()), Request: r,
	}, nil
}

func (c *apiTransport) serve(r *http.Request) *responseRecorder {
	in := r.Clone(r.Context())
	in.URL = &url.URL{Path: r.URL.Path, RawPath: r.URL.RawPath, RawQuery: r.URL.RawQuery}
	in.Host, in.RemoteAddr, in.TLS = c.browser.Host, c.browser.RemoteAddr, c.browser.TLS
	if in.Body == nil {
		in.Body = http.NoBody
	}
	in.Header.Set("Sec-Fetch-Site", "same-origin")
	// These headers tell the API whether its cookies must be Secure.
	in.Header["Origin"], in.Header["X-Forwarded-Proto"] = c.browser.Header["Origin"], c.browser.Header["X-Forwarded-Proto"]
	if mayUseCookie(c.browser) {
		in.Header["Cookie"] = c.browser.Header["Cookie"]
	}
	in.Header["Accept-Language"] = c.browser.Header["Accept-Language"]
	if r.Method == http.MethodGet {
		if q := in.URL.Query(); c.confirmed && !q.Has("index") && !q.Has("stale") {
			q.Set("stale", "")
			in.URL.RawQuery = q.Encode()
		}
	} else {
		in.Header.Set("Content-Type", "application/json")
		if c.key != "" {
			in.Header.Set("Idempotency-Key", c.key)
		}
	}
	in.RequestURI = in.URL.RequestURI()
	w := &responseRecorder{header: http.Header{}, status: http.StatusOK}
	c.api.ServeHTTP(w, in)
	if c.cookies != nil {
		for _, line := range w.header["Set-Cookie"] {
			c.cookies(line)
		}
	}
	return w
}

// mayUseCookie reports whether the request's sign-in cookie may be used. Other sites may navigate to a page, for example from a
// link in an alert, because that changes nothing. All other requests must come from the console itself.
func mayUseCookie(r *http.Request) bool {
	switch r.Header.Get("Sec-Fetch-Site") {
	case "", "same-origin", "none":
		return true
	}
	return r.Method == http.MethodGet && r.Header.Get("Sec-Fetch-Mode") == "navigate" && r.Header.Get("Sec-Fetch-Dest") == "document"
}

// responseRecorder is an http.ResponseWriter that records the response in memory.
type responseRecorder struct {
	header http.Header
	status int
	body   bytes.Buffer
}

// Header implements http.ResponseWriter.
func (a *responseRecorder) Header() http.Header { return a.header }

// WriteHeader implements http.ResponseWriter.
func (a *responseRecorder) WriteHeader(status int) { a.status = status }

// Write implements http.ResponseWriter.
func (a *responseRecorder) Write(b []byte) (int, error) { return a.body.Write(b) }

// word translates an enumeration value from the API: the state of a run, an engine or an audit log copy, a seat type, or an actor
// type.
func (v *view) word(word string) string {
	switch word {
	case "succeeded":
		return v.T("succeeded")
	case "failed":
		return v.T("failed")
	case "lost":
		return v.T("lost")
	case "missed":
		return v.T("missed")
	case "skipped":
		return v.T("skipped")
	case "cancelled":
		return v.T("canceled")
	case "healthy":
		return v.T("healthy")
	case "unhealthy":
		return v.T("unhealthy")
	case "busy":
		return v.T("busy")
	case "dead":
		return v.T("dead")
	case "same":
		return v.T("same")
	case "different":
		return v.T("different")
	case "missing":
		return v.T("missing")
	case "named":
		return v.T("named")
	case "document":
		return v.T("document")
	case "session":
		return v.T("session")
	case "usage":
		return v.T("usage")
	case "nodes":
		return v.T("nodes")
	case "token":
		return v.T("token")
	case "user":
		return v.T("user")
	case "node":
		return v.T("node")
	}
	return word
}
