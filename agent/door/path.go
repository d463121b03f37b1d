package door

import (
	"bytes"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/signin"
)

// The door's own paths. Paths under peers.PathPrefix are for agents and engines and are never accepted from users.
const (
	ownPath     = "/usher/" // default of Settings.OwnPath
	statusWord  = "status"
	leaveWord   = "leave"
	leftWord    = "left"
	statusAlias = "/QvAjaxZfc/QvsStatus.aspx"
	keysWord    = "keys"
)

// target identifies what serves a request.
type target uint8

const (
	toEngine target = iota
	toStatus
	toLeave
	toLeft
	toKeys
	toServer // an OPTIONS request for the door itself
	toSignIn // a page of package signin
	toWorker // a service worker script, which the door replaces
	toPortal
	toPortalPath // a redirect to the portal
	toPrefix     // a redirect that adds a trailing slash
	toNotFound   // a private path, or an unknown page under the door's own path
)

// targetOf routes a user's request by its path. The door's own paths match in any case and percent-encoding, so engines that
// normalize paths cannot serve them.
func (d *Door) targetOf(r *request) target {
	if r.Path[0] == '*' || r.lastHop {
		return toServer
	}
	if r.asksForKeysAtPrefix() {
		return toKeys
	}
	if r.prefix != nil {
		if len(r.Path) == len(r.prefix) {
			return toPrefix
		}
		r.Path = r.Path[len(r.prefix):] // from here on, use the path that engines see
	}
	r.plainPath = isPlain(r.Path)
	if (!r.plainPath || beginsWith(r.Path, d.private)) && d.isPrivate(r.Path) { // peers.PathPrefix never satisfies isPlain
		return toNotFound
	}
	if r.prefix != nil {
		return toEngine // the door has no pages under a prefix
	}
	p := r.Path
	if !r.plainPath && bytes.IndexByte(p, '%') >= 0 {
		begin := len(r.scratch)
		r.scratch = appendUnescaped(r.scratch, p, false)
		p = r.scratchSince(begin)
	}
	if !foldedPrefix(p, r.set.OwnPath) {
		if bytes.EqualFold(p, []byte(statusAlias)) {
			return toStatus
		}
		if r.asksForWorker() {
			return toWorker
		}
		if r.set.Portal != nil {
			return r.portalTarget(p)
		}
		return toEngine
	}
	switch word := p[len(r.set.OwnPath):]; {
	case bytes.EqualFold(word, []byte(statusWord)):
		return toStatus
	case bytes.EqualFold(word, []byte(leaveWord)):
		return toLeave
	case bytes.EqualFold(word, []byte(leftWord)):
		return toLeft
	case bytes.EqualFold(word, []byte(keysWord)):
		return toKeys
	case r.set.Portal != nil && r.readPortalPage(word):
		return toPortal
	}
	r.signIn = r.pagesSignIn()
	if r.signIn != nil {
		if r.signInPage = signin.Route(p[len(r.set.OwnPath):]); r.signInPage != "" {
			return toSignIn
		}
	}
	return toNotFound
}

// isPrivate reports whether an engine might interpret a raw path as being under /.well-known/usher/ or another private prefix. It
// allocates only for ambiguous paths.
func (d *Door) isPrivate(raw []byte) bool { return isPrivate(raw, d.private) }

func isPrivate(raw []byte, private []string) bool {
	if readsOneWay(raw) && (len(private) == 0 || bytes.IndexByte(raw, '%') < 0 && !beginsWith(raw, private)) {
		return false
	}
	p, err := url.PathUnescape(string(raw))
	for range 2 { // some engines decode twice
		if err != nil {
			return false
		}
		folded := foldPath(p)
		if below(folded, peers.PathPrefix) || slices.ContainsFunc(private, func(prefix string) bool { return below(folded, prefix) }) {
			return true
		}
		p, err = url.PathUnescape(p)
	}
	return false
}

func beginsWith(p []byte, prefixes []string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return foldedPrefix(p, prefix) })
}

// readsOneWay reports whether no engine can interpret p as being under peers.PathPrefix. Such a path has no dot segments, double slashes,
// backslashes or path parameters, and escapes only characters that do not occur in the door's paths.
func readsOneWay(p []byte) bool {
	for i := 1; i < len(p); i++ {
		switch c := p[i]; {
		case c == '\\' || c == ';':
			return false
		case (c == '/' || c == '.') && p[i-1] == '/':
			return false
		case c == '%':
			if e := unhexPair(p[i+1:]); e < 0x80 && e != ' ' && e != '(' && e != ')' && e != '&' && e != ',' {
				return false
			}
		}
	}
	return true
}

func below(p, prefix string) bool {
	rest, ok := strings.CutPrefix(p, prefix)
	return ok && (rest == "" || rest[0] == '/')
}

func foldPath(p string) string {
	p = strings.ReplaceAll(p, `\`, "/")
	if strings.Contains(p, ";") {
		segments := strings.Split(p, "/")
		for i, s := range segments {
			segments[i], _, _ = strings.Cut(s, ";")
		}
		p = strings.Join(segments, "/")
	}
	return strings.ToLower(path.Clean("/" + p))
}

// foldedPrefix reports whether p begins with prefix, ignoring case. prefix must be lowercase.
func foldedPrefix(p []byte, prefix string) bool {
	if len(p) < len(prefix) {
		return false
	}
	for i := range len(prefix) {
		c := p[i]
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		if c != prefix[i] {
			return false
		}
	}
	return true
}
