package apps

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/wire/resume"
)

const (
	headerSession     = "X-Usher-Session"
	headerDocument    = "X-Usher-Document"
	headerPrefix      = "X-Forwarded-Prefix"
	headerCredentials = "Shiny-Server-Credentials" //nolint:gosec // a name, not a secret

	pageWait = time.Second // how long a page load waits for a process before it gets the waiting page
	// requestWait applies to other requests. It is below the default of door.head_timeout, so that users learn the reason.
	requestWait = 4 * time.Minute
)

// visit is one request to an app.
type visit struct {
	*http.Request
	name   string
	prefix string // the app's public path, escaped and without a trailing slash
	rest   string // the escaped path inside the app
	page   bool   // a browser is loading a page
	form   bool   // a browser is submitting a form

	title   string
	saves   bool // the app has data
	step    gradioStep
	session *session
	process *process
	awaited *process   // the process that it waited for at the last attempt
	since   time.Time  // when it began to wait for that process
	earlier []*process // see session.earlier
	body    *os.File   // the request's body, if it may have to be repeated
}

// readVisit returns false if the path must not reach an app. Frameworks clean paths in different ways, so it rejects anything that
// might name a process's engine API. It also rejects "..", with which the door might have checked the grants of another app.
func readVisit(r *http.Request) (*visit, bool) {
	escaped := strings.TrimPrefix(r.URL.EscapedPath(), "/")
	first, _, _ := strings.Cut(escaped, "/")
	v := &visit{Request: r, rest: escaped[len(first):]}
	v.name, _ = url.PathUnescape(first) // EscapedPath is valid
	v.title, v.prefix = v.name, strings.TrimSuffix(r.Header.Get(headerPrefix), "/")+"/"+first
	mode := r.Header.Get("Sec-Fetch-Mode") // Browsers send this header only to secure origins, so Accept is the fallback.
	navigates := mode == "navigate" || mode == "" && strings.Contains(r.Header.Get("Accept"), "text/html")
	v.page = navigates && r.Method == http.MethodGet && !v.socket()
	v.form = navigates && r.Method == http.MethodPost

	twice, _ := url.PathUnescape(r.URL.Path)
	path := strings.ReplaceAll(strings.ToLower(r.URL.Path+"/"+twice+"/"), `\`, "/")
	return v, v.name != "" && !strings.Contains(path, ".well-known") && !strings.Contains(path, "/../")
}

// useOwnHost drops the prefix of a visit to the app's own host, where the door has added the app's name to the path. For another
// host, it returns the address to redirect to, because the app's links would not work there, and other apps' scripts could call it.
// host is empty if the app has none.
func (v *visit) useOwnHost(host string) (redirect string) {
	asked := url.URL{Host: cmp.Or(v.Header.Get("X-Forwarded-Host"), v.Host)}
	if host != "" && strings.EqualFold(strings.TrimSuffix(asked.Hostname(), "."), host) {
		v.prefix = ""
	} else if host != "" { // All hosts lead to the same doors, so the scheme and the port stay.
		return "//" + strings.TrimSuffix(host+":"+asked.Port(), ":") + cmp.Or(v.rest, "/") + strings.TrimSuffix("?"+v.URL.RawQuery, "?")
	}
	return ""
}

// hasPrefixedProcess reports whether a visit comes from a page or a job that began before its app got a host of its own.
func (s *Server) hasPrefixedProcess(v *visit) (has bool) {
	s.locked(func() {
		if a := s.apps[v.name]; a != nil {
			u := a.sessions[v.Header.Get(headerSession)]
			isPrefixed := u != nil && u.process != nil && !u.process.atRoot
			has = isPrefixed && (u.hasPage || u.stays(time.Now()))
		}
	})
	return has
}

func (v *visit) socket() bool { return strings.EqualFold(v.Header.Get("Upgrade"), "websocket") }

// reload reports whether a browser is reloading a page.
func (v *visit) reload() bool {
	return v.Header.Get("Cache-Control") == "max-age=0" || v.Header.Get("Cache-Control") == "no-cache"
}

// inside reports whether the request comes from one of the app's pages.
func (v *visit) inside() bool {
	from, err := url.Parse(v.Referer())
	return err == nil && strings.HasPrefix(from.EscapedPath(), v.prefix+"/")
}

// showsPage reports whether the request loads a page, or comes from one.
func (v *visit) showsPage() bool {
	isBrowser := strings.HasPrefix(v.UserAgent(), "Mozilla/") // Programs also send a Referer when they follow a redirect.
	isFromPage := isBrowser && v.inside()
	return v.page || v.socket() || isFromPage
}

func (s *Server) serveApp(w http.ResponseWriter, r *http.Request) {
	if s.fromStranger(r) {
		http.Error(w, "This engine isolates its apps, so only the agent may call them.", http.StatusForbidden)
		return
	}
	v, ok := readVisit(r)
	asked, mayResume := resume.Parse(r.URL)
	if asked.ID != "" { // A resume never chooses or starts a process.
		s.pages.Resume(w, r, v.owner(), asked)
		return
	}
	var ownHost string
	// Before the first scan, the apps are not known yet, so the request waits in acquire.
	s.locked(func() { ok, ownHost = ok && (s.apps[v.name] != nil || s.scanned.IsZero()), s.secrets.Hosts[v.name] })
	if !ok {
		writePage(w, v, errNoApp)
		return
	}
	if to := v.useOwnHost(ownHost); to != "" && (v.page || !s.hasPrefixedProcess(v)) {
		w.Header().Set("Location", to)
		w.WriteHeader(http.StatusTemporaryRedirect)
		return
	}
	if v.rest == "" { // Redirect to the path with a trailing slash, because the apps' relative links need it.
		w.Header().Set("Location", strings.TrimSuffix("./"+url.PathEscape(v.name)+"/?"+r.URL.RawQuery, "?"))
		w.WriteHeader(http.StatusTemporaryRedirect)
		return
	}
	wait := requestWait
	if v.page {
		wait = pageWait
	}
	s.prepareLeaving(v)
	err := s.acquire(v, wait)
	if v.page && errors.Is(err, errProbing) { // The user is about to get another process, so the waiting page would come too early.
		err = s.acquire(v, wait)
	}
	if err != nil {
		writePage(w, v, err)
		return
	}
	defer s.release(v)
	assets := newAssetWriter(&s.assets, w, r)
	defer assets.close()
	if v.process.version.static {
		serveStatic(assets, v)
		return
	}
	s.restore(v)
	if mayResume && v.socket() && v.process.version.resumes() {
		s.holdPage(w, v)
	} else {
		s.forward(w, assets, v)
	}
}

// forward passes a visit on to its process, and the response to assets, which wraps w.
func (s *Server) forward(w http.ResponseWriter, assets *assetWriter, v *visit) {
	var transport http.RoundTripper = repeater{s, v}
	if v.saves && !v.socket() && len(v.earlier) == 0 { // A repeated request needs the visit, which ends with its client.
		transport = finisher{s, v.process}
	}

	endBody := func() {}
	defer func() { endBody() }()

	// ReverseProxy is safe here, because the door has already rejected or removed the unsafe parts of a request that ReverseProxy would
	// forward.
	(&httputil.ReverseProxy{
		Transport: transport, ErrorLog: logs.Std(s.o.Log, zerolog.DebugLevel),
		ModifyResponse: func(resp *http.Response) error {
			s.rewriteLocation(resp, v)
			v.limitCaching(resp)
			if v.page || v.form {
				redirects := resp.Header.Get("Location") != ""
				s.locked(func() { v.session.submits = redirects && (v.form || v.session.submits) })
			}

			endBody = s.countBody(v, resp)
			if conn, ok := resp.Body.(io.ReadWriteCloser); ok && resp.StatusCode == http.StatusSwitchingProtocols {
				resp.Body = watchedSocket{conn, v.process}
			} else if v.getsResumeScript() {
				return resume.AppendScript(resp, v.Request)
			}
			return nil
		},
		Rewrite:      func(p *httputil.ProxyRequest) { s.address(p.Out, v) },
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, err error) { writePage(w, v, s.whyFailed(v, err)) },
	}).ServeHTTP(assets, v.Request)
}

// address turns a copy of the visit's request into the request for its process.
func (s *Server) address(out *http.Request, v *visit) {
	v.rewrite(out)
	s.identify(out.Header, v)
	s.authenticate(out.Header, v.process)
	if v.getsResumeScript() {
		resume.RequestWhole(out.Header)
	}
}

// acquire waits until the visit's process can respond. If it succeeds, the caller must call release.
func (s *Server) acquire(v *visit, wait time.Duration) error {
	ctx, cancel := context.WithTimeout(v.Context(), wait)
	defer cancel()
	err := errStarting
	s.await(ctx, func() bool {
		if !s.scanned.IsZero() {
			err = s.admit(v, time.Now())
		}
		return !errors.Is(err, errStarting) && !errors.Is(err, errBusy)
	})
	return err
}

// admit is one attempt of acquire. The caller holds the lock.
func (s *Server) admit(v *visit, now time.Time) error {
	a := s.apps[v.name]
	if a == nil {
		return errNoApp
	}
	if next := a.candidate(); next != nil {
		v.title = cmp.Or(next.Title, v.name)
	}
	u := a.session(v.Header.Get(headerSession), now)
	u.hasPage = u.hasPage || v.showsPage()
	if v.leaves(u, now) {
		if u.isOutdatedClient() {
			u.process.leftBy = append(u.process.leftBy, u)
		}
		u.process = nil
		u.gradio = gradioCalls{}
	}
	// After a crash, the next page load shows the error, once. Other requests get a new process, so that open pages can reconnect.
	failure, waited := u.failure, v.session != nil
	if !waited {
		u.requests, u.single = min(u.requests+1, 2), false
	}
	v.session, u.failure, u.used, a.used = u, nil, now, now
	if failure != nil && (v.page || waited) {
		return failure
	}
	if !s.enter(a) {
		return errStarting
	}
	if err := s.assign(a, u, now); err != nil {
		return err
	}

	// While the only process of an app with data finishes its work, it also serves those who would get the next one.
	outgoing := a.outgoing()
	isHeld := outgoing != nil && !a.servesOn(now)
	if outgoing != nil && !isHeld && !u.process.ready {
		u.process = outgoing
	}

	p := u.process
	if p != v.awaited {
		v.awaited, v.since = p, now
	}
	switch p.used = now; {
	case !p.ready || isHeld || u.restoring:
		return errStarting
	case p.silent(now, blockedAfter) && (u.open == 0 || !v.page):
		// The process is busy. A navigation from an open page is exempt and is forwarded anyway, because it may be a download, and the
		// waiting page would replace the open page.
		p.awaited = now
		return errBusy
	case !u.served && u.state == nil && p.unconfirmed(v.since): // The agent does not wait when it hands over a state.
		p.requestProbe(now)
		return errProbing
	}
	p.received.Store(true)
	v.saves = p.version.single || a.hasFolder
	v.step = gradioStepOf(p.version.Kind, v.Method, v.rest)
	if v.step.opensCall() {
		u.gradio = u.gradio.after(v.step)
	}
	v.process, u.served, u.socket = p, true, u.socket || v.socket()
	if v.earlier = u.earlier(a, now); v.socket() {
		u.sockets[p]++
	}
	u.open++
	p.open++
	return nil
}

// leaves reports whether a visit takes its session away from its process.
func (v *visit) leaves(u *session, now time.Time) bool {
	// A report's process has no state to lose, and a page that polls its data wants the newest. But a file that only the earlier output has,
	// such as a figure with a new name in each run, must not vanish from under an open page.
	if p := u.process; p != nil && p.outdated && p.version.isReport() {
		name, _ := url.PathUnescape(strings.TrimPrefix(v.rest, "/"))
		lacksIt := func(q *process) bool { return q.ready && !q.outdated && !q.public[name] }
		return !p.public[name] || !slices.ContainsFunc(p.app.processes, lacksIt)
	}

	if !u.isOutdatedClient() {
		// Chromium marks the page that follows a form's redirect like a reload.
		return v.page && u.leaves(v.reload() && !u.submits, v.inside(), now)
	}
	return !u.stays(now) && !gradioStepOf(u.process.version.Kind, v.Method, v.rest).continuesCall()
}

// assign gives a session a process if it has none, or a better one if it has not been served yet. The caller holds the lock.
func (s *Server) assign(a *app, u *session, now time.Time) error {
	if u.process == nil {
		u.placed, u.served = now, false
	} else if !a.reconsiders(u, now) {
		return nil
	}
	u.process = nil // The session must not count as a user of the process that it may keep.
	switch p, start := a.place(now, s.room, now.Sub(u.placed)); {
	case p != nil:
		u.process = p
	case start != nil:
		u.process = s.start(a, start)
	case a.removed:
		return errNoApp
	case a.updating:
		return errStarting
	case a.awaiting != nil && len(a.versions) == 0:
		return errNoOutput
	default:
		return errNoStart
	}
	u.detour = !u.process.ready && a.hasPlace(u.process.version, now)
	return nil
}

func (s *Server) release(v *visit) {
	if v.body != nil {
		_ = errors.Join(v.body.Close(), os.Remove(v.body.Name())) // The next start of the engine removes what is left.
	}
	s.locked(func() {
		u, p, now := v.session, v.process, time.Now()
		u.open--
		p.open--
		u.used, p.used, p.app.used = now, now, now
		if v.step.continuesCall() && p == u.process {
			u.gradio = u.gradio.after(v.step)
		}
		u.single = u.requests == 1 && !u.socket && u.state == nil
		if v.socket() {
			if u.sockets[p]--; u.sockets[p] == 0 {
				delete(u.sockets, p)
			}
		}
	})
}

// whyFailed returns why a request to a process failed: the reason why the process ended, or err if it is still running. It waits up to
// pageWait, because a crash is noticed only a moment after the process's connections close.
func (s *Server) whyFailed(v *visit, err error) error {
	ctx, cancel := context.WithTimeout(v.Context(), pageWait)
	defer cancel()
	if !s.await(ctx, func() bool { return v.process.ended != nil }) {
		if v.Context().Err() == nil {
			v.process.app.log.add("usher: a request failed: " + oneLine(err.Error(), maxLine))
		}
		return err
	}
	if v.page {
		s.locked(func() { v.session.failure = nil })
	}
	return v.process.ended
}

// rewrite addresses a request to the process. Host stays unchanged, because Streamlit compares it with a WebSocket's origin.
func (v *visit) rewrite(out *http.Request) {
	path, _ := url.PathUnescape(v.rest)
	out.URL = &url.URL{Scheme: "http", Host: v.process.addr, Path: path, RawPath: v.rest, RawQuery: v.URL.RawQuery}
	for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", headerSession} {
		out.Header[name] = v.Header[name]
	}
	out.Header.Del(headerPrefix)
	if v.prefix != "" {
		out.Header.Set(headerPrefix, v.prefix)
	}
	// A file's time goes back in a rollback, so the browser's copy of a file from another version can be both newer and wrong.
	if since, err := http.ParseTime(out.Header.Get("If-Modified-Since")); err == nil && !v.process.hasFileOf(since) {
		out.Header.Del("If-Modified-Since")
	}
	if !v.socket() { // Allow only WebSocket upgrades. After an upgrade to another protocol, a user could request any path.
		out.Header.Del("Upgrade")
		out.Header.Del("Connection")
	}
}

// identify sets the header from which the app's framework reads the user's name. It removes the client's copy of that header, because
// the door protects only Shiny's header from forgery.
func (s *Server) identify(h http.Header, v *visit) {
	name := cmp.Or(s.o.Config.Kinds[v.process.version.Kind].UserHeader, "X-User")
	// Remove every spelling of the header that a client may have sent, because WSGI and R treat "_" like "-".
	maps.DeleteFunc(h, func(key string, _ []string) bool {
		return strings.EqualFold(strings.ReplaceAll(key, "_", "-"), strings.ReplaceAll(name, "_", "-"))
	})
	if user := v.user(); user != "" {
		h.Set(name, user)
	}
}

// user returns the name that the door has sent, or "".
func (v *visit) user() string {
	var credentials struct{ User string }
	_ = json.Unmarshal([]byte(v.Header.Get(headerCredentials)), &credentials) // An anonymous user has no such header.
	return credentials.User
}

// rewriteLocation keeps redirects inside the app's path, because the app does not know its prefix.
func (s *Server) rewriteLocation(resp *http.Response, v *visit) {
	to, err := url.Parse(resp.Header.Get("Location"))
	if err != nil || to.Host != "" && to.Host != v.Host && to.Host != resp.Request.URL.Host || !strings.HasPrefix(to.Path, "/") ||
		strings.HasPrefix(to.EscapedPath(), v.prefix+"/") && (v.prefix != "" || to.Host != resp.Request.URL.Host) {
		return
	}
	// A complete URL of another app or of the door is meant as it is. Frameworks also send complete URLs to add a slash to the path.
	if to.Host == v.Host && to.EscapedPath() != v.rest+"/" {
		rest, below := strings.CutPrefix(to.EscapedPath(), strings.TrimSuffix(v.Header.Get(headerPrefix), "/")+"/")
		first, _, _ := strings.Cut(rest, "/")
		name, _ := url.PathUnescape(first)
		var known bool
		s.locked(func() { known = below && s.apps[name] != nil })
		if known || strings.HasPrefix(to.Path, "/usher/") {
			return
		}
	}
	to.Scheme, to.Host, to.User = "", "", nil
	resp.Header.Set("Location", v.prefix+to.String())
}

// limitCaching makes browsers check the app's own files before they reuse them. Otherwise they would keep an old file for a tenth of
// its age, and miss deployments.
func (v *visit) limitCaching(resp *http.Response) {
	h := resp.Header
	modified := h.Get("Last-Modified")

	// Shiny's 304 has no time. Without a header from here, the door's would replace the one that the browser has stored.
	if resp.StatusCode == http.StatusNotModified {
		modified = cmp.Or(modified, v.Header.Get("If-Modified-Since"))
	}

	if at, err := http.ParseTime(modified); err == nil && v.process.hasFileOf(at) && h.Get("Cache-Control") == "" {
		h.Set("Cache-Control", "no-cache")
	}
}
