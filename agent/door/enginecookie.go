package door

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/door/session"
)

// In document scope, one browser has sessions on several engines behind one host. Engines of the same kind use the same cookie name
// with Path=/, so they would overwrite each other's cookies whenever the user switches tabs. The door therefore tags cookie names
// with the session in responses and removes the tag in requests:
//
//	engine                        door   browser
//	Set-Cookie: sid=1; HttpOnly   ──►    Set-Cookie: sid~5f0c...=1; HttpOnly
//	Cookie: sid=1                 ◄──    Cookie: sid~5f0c...=1; sid~77ab...=2
//
// An engine sees only the cookies of its own session. Path, Secure, Max-Age and the prefixes __Host- and __Secure- keep their
// meaning. Narrowing Path would not work: requests outside the document's path would lose the cookie, documents named in the query
// have no path, and __Host- forbids it.
//
// Cookies that scripts can read keep their names, because scripts look them up by name (Jupyter and Streamlit send _xsrf back in a
// header). For these, the last engine to set one wins, as it would without a door. Cookies with a Domain also keep their names,
// because they are meant for other servers too.

// tagMark separates the engine's cookie name from the session.
const tagMark = '~'

const (
	tagLen         = 1 + 16 // tagMark and 16 hexadecimal digits
	maxCookieBytes = 4096   // browsers drop cookies whose name and value are longer (RFC 6265bis 5.6)
	maxCleared     = 8      // maximum number of stale cookies that one response deletes
)

// cookieTag returns the suffix that is added to the names of a session's engine cookies.
func cookieTag(id session.ID) string { return string(tagMark) + id.Short() }

// cutTag takes the tag off a cookie's name; ok is false when there is none.
func cutTag(name string) (base, tag string, ok bool) {
	at := len(name) - tagLen
	if at < 1 || name[at] != tagMark {
		return name, "", false
	}
	for _, c := range []byte(name[at+1:]) {
		if (c < '0' || c > '9') && (c < 'a' || c > 'f') {
			return name, "", false
		}
	}
	return name[:at], name[at:], true
}

// engineCookies holds the engine cookies of one request in document scope.
type engineCookies struct {
	tag   string
	lines []string // Cookie headers for the engine
	own   []string // untagged names of this session's cookies
	plain []string // names of the cookies without a tag
	other []string // tagged names of other sessions' cookies
}

// readCookies sorts the cookies of a request by their tag. A cookie with this session's tag gets its original name back and hides
// an untagged cookie of that name, so that a script cannot override an HttpOnly cookie. Other untagged cookies keep their order.
func readCookies(lines []string, tag string) *engineCookies {
	e := &engineCookies{tag: tag}
	for _, line := range lines {
		for pair := range strings.SplitSeq(line, ";") {
			switch name, base, t := pairName(pair); t {
			case "":
				e.plain = append(e.plain, name)
			case tag:
				e.own = append(e.own, base)
			default:
				e.other = append(e.other, name)
			}
		}
	}
	for _, line := range lines {
		var kept []string
		for pair := range strings.SplitSeq(line, ";") {
			name, base, t := pairName(pair)
			switch {
			case t == tag:
				_, value, _ := strings.Cut(pair, "=")
				kept = append(kept, base+"="+value)
			case t == "" && !slices.Contains(e.own, name):
				kept = append(kept, strings.TrimLeft(pair, " \t"))
			}
		}
		if len(kept) > 0 {
			e.lines = append(e.lines, strings.Join(kept, "; "))
		}
	}
	return e
}

// pairName returns the name of a name=value pair, and that name split into base and tag.
func pairName(pair string) (name, base, tag string) {
	name, _, _ = strings.Cut(pair, "=")
	name = strings.Trim(name, " \t")
	if b, t, ok := cutTag(name); ok {
		return name, b, t
	}
	return name, name, ""
}

// restore replaces the Cookie headers with those for the engine.
func (e *engineCookies) restore(h http.Header) {
	if len(e.lines) == 0 {
		delete(h, "Cookie")
		return
	}
	h["Cookie"] = e.lines
}

// rename adds the tag to the names of the cookies that the engine sets.
func (e *engineCookies) rename(h http.Header, now time.Time) {
	fields := h["Set-Cookie"]
	if len(fields) == 0 {
		return
	}
	out := make([]string, 0, len(fields)+1)
	for _, f := range fields {
		name, rest, ok := strings.Cut(f, "=")
		name = strings.Trim(name, " \t")
		c := readAttributes(rest)
		if !ok || name == "" || strings.Contains(name, ";") || !e.renames(name, c) {
			out = append(out, f)
			continue
		}
		out = append(out, name+e.tag+"="+rest)
		if c.isDeletion(now) && slices.Contains(e.plain, name) {
			out = append(out, f) // also delete the untagged cookie, which predates document scope
		}
	}
	h["Set-Cookie"] = out
}

// renames reports whether an engine's cookie gets the tag. It does if it is HttpOnly, if the browser sent it with the tag (engines
// omit HttpOnly when they delete a cookie), or if its name could be mistaken for another session's.
func (e *engineCookies) renames(name string, c setCookie) bool {
	if _, _, tagged := cutTag(name); tagged {
		return true
	}
	return c.domain == "" && (c.httpOnly || slices.Contains(e.own, name)) &&
		len(name)+tagLen+c.valueLen <= maxCookieBytes
}

// setCookie holds the parts of a Set-Cookie header that the door needs. The parser in net/http rejects values that browsers accept.
type setCookie struct {
	valueLen int
	httpOnly bool
	domain   string
	maxAge   string
	expires  string
}

// readAttributes parses the part of a Set-Cookie header after "name=".
func readAttributes(rest string) setCookie {
	value, attributes, _ := strings.Cut(rest, ";")
	c := setCookie{valueLen: len(strings.Trim(value, " \t"))}
	for a := range strings.SplitSeq(attributes, ";") {
		key, v, _ := strings.Cut(a, "=")
		v = strings.Trim(v, " \t")
		switch strings.ToLower(strings.Trim(key, " \t")) {
		case "httponly":
			c.httpOnly = true
		case "domain":
			c.domain = strings.TrimPrefix(v, ".")
		case "max-age":
			c.maxAge = v
		case "expires":
			c.expires = v
		}
	}
	return c
}

// isDeletion reports whether the header deletes the cookie. Max-Age takes precedence over Expires.
func (c setCookie) isDeletion(now time.Time) bool {
	if n, err := strconv.ParseInt(c.maxAge, 10, 64); err == nil {
		return n <= 0
	}
	for _, layout := range []string{time.RFC1123, "Mon, 02-Jan-2006 15:04:05 MST", "Mon, 02-Jan-06 15:04:05 MST"} {
		if t, err := time.Parse(layout, c.expires); err == nil {
			return !t.After(now)
		}
	}
	return false
}

// clearStale deletes a limited number of engine cookies whose session the browser no longer has, so that they do not pile up. live
// reports whether the browser has a tag's session. A cookie's path is unknown, so clearStale assumes the usual one: the engine's
// root under prefix.
func (e *engineCookies) clearStale(h http.Header, live func(tag string) bool, prefix string, secure bool, most int) {
	var done []string
	for _, name := range e.other {
		_, tag, _ := cutTag(name)
		if len(done) == most || live(tag) || slices.Contains(done, name) {
			continue
		}
		done = append(done, name)
		c := http.Cookie{Name: name, Path: "/", MaxAge: -1, HttpOnly: true, Secure: secure}
		if !strings.HasPrefix(name, hostPrefix) { // see addPrefixToCookie
			c.Path = prefix + "/"
		}
		h.Add("Set-Cookie", c.String())
	}
}
