package door

import (
	"bytes"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// Engines that do not know where their users are name their own address in redirects, and set cookies for their own host. The agent
// beside the engine knows that address. It cuts scheme and host off, so that what remains leads to where the user is, behind any
// proxy. How cookies are to be kept by browsers is a matter of the door at which users arrive, which sees whether they come by TLS.

// RewriteSettings say what becomes of the answers of engines.
type RewriteSettings struct {
	Redirects bool // those to the engine's own address lead to the door, and cookies for its own host are kept for the door's
	Cookies   CookieForm
}

// CookieForm says what attributes the cookies of engines get.
type CookieForm string

// The forms. All but the first add Secure to cookies that are set over TLS; those for frames need it.
const (
	CookiesKept        CookieForm = "kept"        // as engines write them
	CookiesSecure      CookieForm = "secure"      // with nothing more
	CookiesLax         CookieForm = "lax"         // SameSite=Lax
	CookiesStrict      CookieForm = "strict"      // SameSite=Strict
	CookiesNone        CookieForm = "none"        // SameSite=None: for frames in pages of other sites
	CookiesPartitioned CookieForm = "partitioned" // likewise, where browsers keep such cookies for each of these sites alone
)

// ownAddress is where an engine may believe that its users are.
type ownAddress struct {
	engine string // host:port at which the agent beside it reaches it
	told   string // what it gets as Host in place of the user's; "" for nothing
	asked  []byte // the host that the user asked for, with its port
	secure bool   // over TLS
}

// ownAddressOf reads the user's side of it from a request, also from one that another agent brings.
func (r *request) ownAddressOf(e Engine) ownAddress {
	o := ownAddress{engine: e.Host(), told: e.HostHeader(), asked: r.client.host, secure: r.client.secure}
	if r.conn.agent != "" {
		proto, _ := r.Get("x-forwarded-proto")
		o.asked, _ = r.Get("x-forwarded-host")
		o.secure = string(proto) == "https"
	}
	return o
}

// cut takes scheme and host off an address that leads users to the engine and not to the door; false for others. What remains
// begins with one slash.
func (o *ownAddress) cut(dst, address []byte) ([]byte, bool) {
	rest, secure, ok := cutScheme(address, o.secure)
	if !ok || bytes.ContainsFunc(address, func(c rune) bool { return c <= ' ' || c == 0x7f }) { // browsers leave some of these out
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
	case isSlash(1): // which would be another host
		dst = append(dst, "/."...)
	}
	return append(dst, rest...), true
}

// cutScheme reads what is before the host. Without a scheme it is that of the page.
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

// is reports whether a host with its port is the engine's own, or the user's with http in place of https.
func (o *ownAddress) is(authority string, secure bool) bool {
	if authority == "" {
		return false
	}
	host, port := splitHost(authority, secure)
	if at, own := splitHost(o.engine, secure); port == own && (host == at || isLoopbackName(host) && isLoopbackName(at)) {
		return true
	}
	if asked := string(o.asked); hostName(asked) == host { // not to another port, nor from http to https
		return o.secure && !secure && strings.EqualFold(asked, authority)
	}
	at, own := splitHost(o.told, secure)
	return at != "" && host == at && port == own
}

// splitHost divides a host, in lower case, from its port.
func splitHost(authority string, secure bool) (host, port string) {
	if _, port, _ = net.SplitHostPort(authority); port != "" {
		return hostName(authority), port
	}
	if secure {
		return hostName(authority), "443"
	}
	return hostName(authority), "80"
}

// isDomain reports whether the Domain of a cookie is the engine's own host, for which browsers do not take it at the user's.
func (o *ownAddress) isDomain(domain []byte) bool {
	name := strings.ToLower(string(bytes.TrimPrefix(domain, []byte("."))))
	asked := hostName(string(o.asked))
	if name == "" || asked == name || strings.HasSuffix(asked, "."+name) {
		return false
	}
	return name == hostName(o.engine) || name == hostName(o.told) || isLoopbackName(name)
}

// namesAddress reports whether a field may name the engine's address.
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

// rewrite appends what a field of an engine's answer is to say; false when it stays as it is.
func (o *ownAddress) rewrite(dst, name, value []byte) ([]byte, bool) {
	switch {
	case !namesAddress(name):
		return dst, false
	case len(name) == len("set-cookie"):
		out, n := cutAttributes(dst, value, func(attribute, v []byte) bool { return http1.EqualFold(attribute, "domain") && o.isDomain(v) })
		return out, n > 0
	case len(name) != len("refresh"):
		return o.cut(dst, value)
	}
	at := indexFolded(value, "url=")
	if at < 0 {
		return dst, false
	}
	if at += len("url="); at < len(value) && (value[at] == '\'' || value[at] == '"') {
		at++
	}
	return o.cut(append(dst, value[:at]...), value[at:])
}

func indexFolded(b []byte, lower string) int {
	for i := 0; i+len(lower) <= len(b); i++ {
		if foldedPrefix(b[i:], lower) {
			return i
		}
	}
	return -1
}

// cutAttributes appends a Set-Cookie field without some of its attributes, and counts these.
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

// appendSetCookie appends a Set-Cookie field of an engine with the attributes of that form. Without TLS browsers take no cookie with
// Secure, and without Secure none for frames.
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
		return secure && http1.EqualFold(name, "secure") || sameSite != "" && http1.EqualFold(name, "samesite") || sameSite != "" && http1.EqualFold(name, "partitioned")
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

// changes reports whether there is something to do.
func (f CookieForm) changes() bool { return f != "" && f != CookiesKept }

// rewriteOwn does what the agent beside an engine does with its answer, on the slow path.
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

// rewriteCookies does what the door does with it at which the user arrived.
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

// appendRewritten does all this with a field on the fast path; false when it stays as it is.
func (x *fastPath) appendRewritten(dst, name, value []byte, setsCookie bool) ([]byte, bool) {
	s, begin, changed := x.r.set.Rewrite, len(dst), false
	dst = append(append(dst, name...), ": "...)
	at := len(dst)
	// next takes a step, and makes what it has written the value for the following one.
	next := func(out []byte, ok bool) {
		if dst = out[:at]; ok {
			value, changed = bytes.Clone(out[at:]), true
		}
	}
	if s != nil && s.Redirects && x.row != nil && namesAddress(name) {
		o := x.r.ownAddressOf(x.engine)
		next(o.rewrite(dst, name, value))
	}
	if x.r.prefix != nil {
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
