package door

import (
	"bytes"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// keepFromSharedCaches makes an answer one for this user: it sets a session cookie, and a cache that handed it to others
// would hand them the session (RFC 9111 7.3); or only signed-in users may see it. The browser may keep it for as long as the engine says.
func keepFromSharedCaches(h http.Header) {
	for name := range h {
		if name != "Cache-Control" && isForCaches([]byte(name)) {
			delete(h, name)
		}
	}
	h["Cache-Control"] = []string{string(appendKept(nil, []byte(strings.Join(h["Cache-Control"], ", "))))}
}

// isForCaches reports whether a field says who may keep an answer. Caches that find one written for them alone do not look at
// Cache-Control (RFC 9213; X-Accel-Expires is nginx's).
func isForCaches(name []byte) bool {
	n := len(name)
	return n >= len("edge-control") && (name[n-1]|0x20 == 'l' || name[n-1]|0x20 == 's') && endsForCaches(name) // few do
}

func endsForCaches(name []byte) bool {
	return len(name) >= len(cacheControl) && http1.EqualFold(name[len(name)-len(cacheControl):], cacheControl) ||
		http1.EqualFold(name, "surrogate-control") || http1.EqualFold(name, "edge-control") || http1.EqualFold(name, "x-accel-expires")
}

const cacheControl = "cache-control"

// joinDirectives adds those of another field. It takes memory only where the engine has several.
func joinDirectives(said, more []byte) []byte {
	if said == nil {
		return more
	}
	return slices.Concat(said, []byte(", "), more)
}

// appendPrivate is keepFromSharedCaches for the fast path, where the engine has said that.
func appendPrivate(dst, said []byte) []byte {
	switch string(said) { // as most engines write it
	case "":
		return append(dst, "Cache-Control: private\r\n"...)
	case "no-store":
		return append(dst, "Cache-Control: no-store\r\n"...)
	}
	return append(appendKept(append(dst, "Cache-Control: "...), said), '\r', '\n')
}

// appendKept appends what Cache-Control says in place of an engine's, which has said that.
func appendKept(dst, said []byte) []byte {
	begin := len(dst)
	dst = append(dst, "private"...)
	for d, rest := cutDirective(said); len(d) > 0 || len(rest) > 0; d, rest = cutDirective(rest) {
		name, _, _ := bytes.Cut(d, []byte("="))
		switch name = bytes.TrimSpace(name); {
		case http1.EqualFold(name, "no-store"): // nobody keeps it
			return append(dst[:begin], said...)
		case len(d) == 0, http1.EqualFold(name, "public"), http1.EqualFold(name, "private"), http1.EqualFold(name, "s-maxage"): // private may name some fields, and leave the rest to all
		default:
			dst = append(append(dst, ", "...), d...)
		}
	}
	return dst
}

// cutDirective splits off the first element of a list that may hold quoted strings.
func cutDirective(list []byte) (d, rest []byte) {
	quoted, escaped := false, false
	for i, c := range list {
		switch {
		case escaped:
			escaped = false
		case c == '\\' && quoted:
			escaped = true
		case c == '"':
			quoted = !quoted
		case c == ',' && !quoted:
			return bytes.TrimSpace(list[:i]), list[i+1:]
		}
	}
	return bytes.TrimSpace(list), nil
}
