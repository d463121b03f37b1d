package door

import (
	"bytes"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// Engines that are unaware of the proxy put their own address in redirects and cookies. The owner knows that address and removes
// the scheme and host, so that the URL works behind any proxy. Cookie attributes are rewritten by the entry door, which knows
// whether the user has TLS.

// RewriteSettings control how the response headers of engines are rewritten.
type RewriteSettings struct {
	Redirects bool // remove the engine's own address from redirects and cookie domains
	Cookies   CookieForm
}

// CookieForm says what attributes the cookies of engines get.
type CookieForm string

// The cookie forms. All except CookiesKept add Secure to cookies that are set over TLS, which cookies for frames require.
const (
	CookiesKept        CookieForm = "kept"        // unchanged
	CookiesSecure      CookieForm = "secure"      // only Secure
	CookiesLax         CookieForm = "lax"         // SameSite=Lax
	CookiesStrict      CookieForm = "strict"      // SameSite=Strict
	CookiesNone        CookieForm = "none"        // SameSite=None: for frames in pages of other sites
	CookiesPartitioned CookieForm = "partitioned" // SameSite=None, and stored separately for each embedding site
)

// ownAddress holds the addresses that an engine may mistake for its public address.
type ownAddress struct {
	engine     string // the host:port that the agent connects to
	hostHeader string // the Host header sent instead of the user's, or ""
	public     []byte // the host that the user asked for, with its port
	secure     bool   // the user connected with TLS
}

// ownAddressOf returns the addresses for a request to e from a user or from another agent.
func (r *request) ownAddressOf(e session.Engine) ownAddress {
	o := ownAddress{engine: e.Host(), hostHeader: e.HostHeader(), public: r.client.host, secure: r.client.secure}
	if r.conn.agent != "" {
		proto, _ := r.Get("x-forwarded-proto")
		o.public, _ = r.Get("x-forwarded-host")
		o.secure = string(proto) == "https"
	}
	return o
}

// cut appends a URL that points at the engine without its scheme and host, so that it begins with a single slash. It returns false
// for other URLs.
func (o *ownAddress) cut(dst, address []byte) ([]byte, bool) {
	rest, secure, ok := cutScheme(address, o.secure)
	// Leave a URL with spaces or control characters alone. Browsers ignore some of them, so they might read it differently than the door
	// does.
	if !ok || bytes.ContainsFunc(address, func(c rune) bool { return c <= ' ' || c == 0x7f }) {
		return dst, false
	}
	end := bytes.IndexAny(rest, `/\?#'"`)
	if end < 0 {
		end = len(rest)
	}
	if !o.is(string(rest[:end]), secure) {
		return dst, false
	}
	isSlash := func(at int) bool { return at < len(rest) && (rest[at] == '/' || rest[at] == '\\') }
	switch rest = rest[end:]; {
	case !isSlash(0):
		dst = append(dst, '/')
	case isSlash(1): // insert "/.", because browsers would read the text after two leading slashes as a host
		dst = append(dst, "/."...)
	}
	return append(dst, rest...), true
}

// cutScheme removes "http://", "https://" or "//" from the start of a URL, and returns false in ok if the URL begins with none of them.
// secure reports whether the URL uses HTTPS. A URL that begins with "//" does so if page is true, which means that the current page does.
func cutScheme(address []byte, page bool) (rest []byte, secure, ok bool) {
	switch {
	case foldedPrefix(address, "http://"):
		return address[len("http://"):], false, true
	case foldedPrefix(address, "https://"):
		return address[len("https://"):], true, true
	case bytes.HasPrefix(address, []byte("//")):
		return address[len("//"):], page, true
	}
	return nil, false, false
}

// is reports whether authority is the engine's own address, or the public address with http instead of https.
func (o *ownAddress) is(authority string, secure bool) bool {
	if authority == "" {
		return false
	}
	host, port := hostname.Split(authority, secure)
	if at, own := hostname.Split(o.engine, secure); port == own && (host == at || hostname.IsLoopback(host) && hostname.IsLoopback(at)) {
		return true
	}
	// On the public host, rewrite only a redirect from https down to http. Redirects to another port or up to https are intended.
	if asked := string(o.public); hostname.Normalize(asked) == host {
		return o.secure && !secure && strings.EqualFold(asked, authority)
	}
	at, own := hostname.Split(o.hostHeader, secure)
	return at != "" && host == at && port == own
}

// isDomain reports whether a cookie's Domain is the engine's own host. Browsers would reject such a cookie on the public host.
func (o *ownAddress) isDomain(domain []byte) bool {
	name := strings.ToLower(string(bytes.TrimPrefix(domain, []byte("."))))
	asked := hostname.Normalize(string(o.public))
	if name == "" || asked == name || strings.HasSuffix(asked, "."+name) {
		return false
	}
	return name == hostname.Normalize(o.engine) || name == hostname.Normalize(o.hostHeader) || hostname.IsLoopback(name)
}

// namesAddress reports whether a response header may contain the engine's address.
func namesAddress(name []byte) bool {
	switch len(name) {
	case len("refresh"):
		return http1.EqualFold(name, "refresh")
	case len("location"):
		return http1.EqualFold(name, "location")
	case len("set-cookie"):
		return http1.EqualFold(name, "set-cookie")
	case len("content-location"):
		return http1.EqualFold(name, "content-location")
	}
	return false
}

// rewrite appends the value of a response header without the engine's address. It returns false if the value needs no change.
func (o *ownAddress) rewrite(dst, name, value []byte) ([]byte, bool) {
	switch {
	case !namesAddress(name):
		return dst, false
	// The length identifies Set-Cookie, because the four names that namesAddress accepts differ in length.
	case len(name) == len("set-cookie"):
		out, n := cutAttributes(dst, value, func(attribute, v []byte) bool { return http1.EqualFold(attribute, "domain") && o.isDomain(v) })
		return out, n > 0
	case len(name) != len("refresh"):
		return o.cut(dst, value)
	}
	at := http1.IndexFold(value, "url=")
	if at < 0 {
		return dst, false
	}
	if at += len("url="); at < len(value) && (value[at] == '\'' || value[at] == '"') {
		at++
	}
	return o.cut(append(dst, value[:at]...), value[at:])
}

// cutAttributes appends a Set-Cookie value without the attributes that drops selects, and returns how many it removed.
func cutAttributes(dst, field []byte, drops func(name, value []byte) bool) (out []byte, n int) {
	pair, rest, more := bytes.Cut(field, []byte(";"))
	dst = append(dst, pair...)
	for more {
		var a []byte
		a, rest, more = bytes.Cut(rest, []byte(";"))
		name, value, _ := bytes.Cut(a, []byte("="))
		if drops(trimBlank(name), trimBlank(value)) {
			n++
			continue
		}
		dst = append(append(dst, ';'), a...)
	}
	return dst, n
}

// appendSetCookie appends an engine's Set-Cookie value with the attributes of form f. Browsers accept Secure only over TLS, and
// SameSite=None only with Secure.
func (f CookieForm) appendSetCookie(dst, field []byte, secure bool) []byte {
	sameSite, partitioned := "", f == CookiesPartitioned
	switch {
	case f == CookiesLax:
		sameSite = "Lax"
	case f == CookiesStrict:
		sameSite = "Strict"
	case (f == CookiesNone || partitioned) && secure:
		sameSite = "None"
	}
	dst, _ = cutAttributes(dst, field, func(name, _ []byte) bool {
		return secure && http1.EqualFold(name, "secure") || sameSite != "" && http1.EqualFold(name, "samesite") ||
			sameSite != "" && http1.EqualFold(name, "partitioned")
	})
	if secure {
		dst = append(dst, "; Secure"...)
	}
	if sameSite != "" {
		dst = append(append(dst, "; SameSite="...), sameSite...)
	}
	if partitioned && secure {
		dst = append(dst, "; Partitioned"...)
	}
	return dst
}

// changes reports whether f modifies cookies.
func (f CookieForm) changes() bool { return f != "" && f != CookiesKept }

// rewriteOwn removes the engine's address from the response headers. The owner calls it on the slow path.
func (s *RewriteSettings) rewriteOwn(h http.Header, o ownAddress) {
	if s == nil || !s.Redirects {
		return
	}
	for _, name := range [...]string{"Location", "Refresh", "Set-Cookie", "Content-Location"} {
		for i, value := range h[name] {
			if to, ok := o.rewrite(nil, []byte(name), []byte(value)); ok {
				h[name] = slices.Clone(h[name])
				h[name][i] = string(to)
			}
		}
	}
}

// rewriteCookies sets the attributes of the engine's cookies. The entry door calls it on the slow path.
func (s *RewriteSettings) rewriteCookies(h http.Header, secure bool) {
	if s == nil || !s.Cookies.changes() || len(h["Set-Cookie"]) == 0 {
		return
	}
	out := make([]string, 0, len(h["Set-Cookie"])+2)
	for _, field := range h["Set-Cookie"] {
		out = append(out, string(s.Cookies.appendSetCookie(nil, []byte(field), secure)))
	}
	h["Set-Cookie"] = out
}

// appendRewritten appends a response header with all rewrites applied, on the fast path. It returns false if the header needs no
// change.
func (x *fastPath) appendRewritten(dst, name, value []byte, setsCookie bool) ([]byte, bool) {
	s, begin, changed := x.r.set.Rewrite, len(dst), false
	dst = append(append(dst, name...), ": "...)
	at := len(dst)
	// next makes the output of one rewrite the input of the following one.
	next := func(out []byte, ok bool) {
		if dst = out[:at]; ok {
			value, changed = bytes.Clone(out[at:]), true
		}
	}
	if s != nil && s.Redirects && x.row != nil && namesAddress(name) {
		o := x.r.ownAddressOf(x.engine)
		next(o.rewrite(dst, name, value))
	}
	if x.r.translatesPaths() {
		next(x.r.addPrefix(dst, name, value, setsCookie))
	}
	if x.r.conn.agent == "" && s != nil && s.Cookies.changes() && http1.EqualFold(name, "set-cookie") {
		next(s.Cookies.appendSetCookie(dst, value, x.r.client.secure), true)
	}
	if !changed {
		return dst[:begin], false
	}
	return append(append(dst, value...), '\r', '\n'), true
}

// An application can be served under a path, such as /wiki/. Most engines can be configured for that path and receive it unchanged.
// For other engines the door strips the prefix from requests and adds it to redirects and cookies in responses. It does not rewrite
// bodies.

const fieldPrefix = "X-Forwarded-Prefix"

// redirectToPrefix redirects to the application's path, with the trailing slash. Without that, relative links would be wrong.
func (x *exchange) redirectToPrefix(status int) {
	to := []byte(x.req.mount + "/")
	if x.req.Query != nil {
		to = append(append(to, '?'), x.req.Query...)
	}
	h := x.reply.w.Header()
	h.Set("Location", string(to))
	h.Set("Cache-Control", "no-store")
	x.reply.send(status, "text/plain; charset=utf-8", nil)
}

// sendsPrefix reports whether the engine gets the prefix from the door. An application can remove or replace the header.
func (r *request) sendsPrefix() bool {
	return r.prefix != nil && (len(r.set.Application.Request) == 0 || !changes(r.set.Application.Request, []byte(fieldPrefix)))
}

// addPrefix appends the value of a response header with its path as the user sees it. It returns false if the value needs no
// change. setsCookie says whether the response has a Set-Cookie header.
func (r *request) addPrefix(dst, name, value []byte, setsCookie bool) ([]byte, bool) {
	at := 0
	switch {
	case isLink(name):
		return r.addPrefixToLinks(dst, value)
	case !namesAddress(name):
		return dst, false
	case http1.EqualFold(name, "set-cookie"):
		return r.addPrefixToCookie(dst, value)
	case http1.EqualFold(name, "refresh"):
		at = http1.IndexFold(value, "url=")
		if at < 0 {
			return dst, false
		}
		if at += len("url="); at < len(value) && (value[at] == '\'' || value[at] == '"') {
			at++
		}
	}
	origin, path, ok := r.splitOwnAddress(value[at:])
	if !ok {
		return dst, false
	}

	// A path may already have the prefix, unless following it would only lead back to the same redirect.
	mayKnowPrefix := r.hasPrefix(path) && (!http1.EqualFold(name, "location") || !r.wouldLoop(path, setsCookie))
	path, ok = r.usersPath(path, mayKnowPrefix)
	if !ok {
		return dst, false
	}
	return append(append(dst, value[:at+len(origin)]...), path...), true
}

// splitOwnAddress splits an address before its path. It returns false if the address is relative or leads to another site.
func (r *request) splitOwnAddress(address []byte) (origin, path []byte, ok bool) {
	path = address
	if rest, secure, ok := cutScheme(address, r.client.secure); ok && secure == r.client.secure {
		end := bytes.IndexAny(rest, `/?#'"`)
		if end < 0 {
			end = len(rest)
		}
		port := []byte(":80")
		if secure {
			port = []byte(":443")
		}
		if !bytes.EqualFold(bytes.TrimSuffix(rest[:end], port), bytes.TrimSuffix(r.client.host, port)) {
			return nil, nil, false
		}
		origin, path = address[:len(address)-len(rest)+end], rest[end:]
		if len(path) == 0 || path[0] != '/' { // the address has no path, which means the root
			path = slices.Concat([]byte("/"), path)
		}
	}
	return origin, path, isFromRoot(path)
}

func isFromRoot(path []byte) bool {
	return len(path) > 0 && path[0] == '/' && (len(path) == 1 || path[1] != '/' && path[1] != '\\')
}

// hasPrefix reports whether the engine may have put the prefix before a path itself, because it knows X-Forwarded-Prefix.
func (r *request) hasPrefix(path []byte) bool {
	rest, ok := bytes.CutPrefix(path, r.prefix)
	return ok && (len(rest) == 0 || rest[0] == '/' || rest[0] == '?' || rest[0] == '#') && !r.withholdsPrefix()
}

// withholdsPrefix reports whether the application removes X-Forwarded-Prefix, so that its engines cannot know the prefix.
func (r *request) withholdsPrefix() bool {
	return slices.Contains(r.set.Application.Request, HeaderChange{name: fieldPrefix, folded: "x-forwarded-prefix"})
}

// wouldLoop reports whether a redirect to a path that begins with the prefix would lead back to the same redirect if it were left
// unchanged. The path must then be the engine's own and still needs the prefix. For example, JupyterLab served under /lab/
// redirects its / to its /lab.
func (r *request) wouldLoop(to []byte, setsCookie bool) bool {
	if string(r.Method) != http.MethodGet && string(r.Method) != http.MethodHead {
		return false
	}
	to, _, _ = bytes.Cut(to, []byte("#"))
	to, query, _ := bytes.Cut(to, []byte("?"))
	switch rest := to[len(r.prefix):]; {
	case bytes.Equal(bytes.TrimSuffix(to, []byte("/")), bytes.TrimSuffix(r.Path, []byte("/"))):
		// The engine redirects to the very path that it was asked for, apart from the query or a trailing slash. The target is therefore a
		// path as the engine sees it, which only happens to begin like the prefix, so it still needs the prefix.
		return true
	case !bytes.Equal(query, r.Query):
		return false
	case len(rest) == 0:
		// The target is the bare prefix, which the door redirects to the prefix plus a slash. That is a loop if this request is for the
		// engine's root.
		return string(r.Path) == "/"
	default:
		// The browser would repeat this request, which is a loop unless a new cookie can change the response.
		return bytes.Equal(rest, r.Path) && !setsCookie
	}
}

func isLink(name []byte) bool { return http1.EqualFold(name, "link") }

// addPrefixToLinks is addPrefix for the targets in a Link header (RFC 8288 3).
func (r *request) addPrefixToLinks(dst, links []byte) ([]byte, bool) {
	copied, quoted := 0, false
	for i := 0; i < len(links); i++ {
		switch c := links[i]; {
		case c == '"':
			quoted = !quoted
		case c == '\\' && quoted:
			i++
		case c == '<' && !quoted:
			target, _, _ := bytes.Cut(links[i+1:], []byte(">"))
			origin, path, ok := r.splitOwnAddress(target)
			if ok {
				path, ok = r.usersPath(path, r.hasPrefix(path))
			}
			if ok {
				dst = append(append(dst, links[copied:i+1+len(origin)]...), path...)
				copied = i + 1 + len(target)
			}
			i += len(target)
		}
	}
	if copied == 0 {
		return dst, false
	}
	return append(dst, links[copied:]...), true
}

// addPrefixToCookie is addPrefix for the Path of a cookie.
func (r *request) addPrefixToCookie(dst, field []byte) ([]byte, bool) {
	if bytes.HasPrefix(trimBlank(field), []byte(hostPrefix)) { // browsers accept __Host- cookies only with Path=/
		return dst, false
	}
	var path []byte
	begin := len(dst)
	dst, _ = cutAttributes(dst, field, func(name, value []byte) bool {
		if http1.EqualFold(name, "path") {
			path = value // the last Path wins (RFC 6265 5.2.4)
			return true
		}
		return false
	})
	if !isFromRoot(path) {
		return dst[:begin], false
	}

	if r.coversEnginePrefix(path) {
		path = []byte(r.set.EnginePrefix)
	}
	path, ok := r.usersPath(path, r.hasPrefix(path))
	if !ok {
		return dst[:begin], false
	}
	return append(append(dst, "; Path="...), path...), true
}

// addPrefixes is addPrefix for the slow path.
func (r *request) addPrefixes(h http.Header) {
	if !r.translatesPaths() {
		return
	}
	for _, name := range [...]string{"Location", "Refresh", "Set-Cookie", "Content-Location", "Link"} {
		for i, value := range h[name] {
			if to, ok := r.addPrefix(nil, []byte(name), []byte(value), h["Set-Cookie"] != nil); ok {
				h[name] = slices.Clone(h[name])
				h[name][i] = string(to)
			}
		}
	}
}

// signInAtHost returns the sign-in settings for the door's own pages on a normalized host. That is own, the settings of the host's
// application, unless only an application under a path of the host uses sign-in there. The door's pages are outside that path.
func (s *Settings) signInAtHost(host string, own *signin.Settings) *signin.Settings {
	serves := func(s *signin.Settings) bool { return s != nil && (s.Host() == host || s.IsSecondary(host)) }
	if s.applications == nil || serves(own) {
		return own
	}
	for _, p := range s.applications.paths {
		if p.matchesHost([]byte(host)) && serves(p.set.SignIn) {
			return p.set.SignIn
		}
	}
	return own
}

// isSessionCookie reports whether name is the main session cookie of any application. Several applications may share a host.
func (s *Settings) isSessionCookie(name string) bool {
	return slices.ContainsFunc(s.all(), func(own *Settings) bool { return name == own.sessionCookie() })
}
