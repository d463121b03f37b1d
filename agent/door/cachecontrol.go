package door

import (
	"bytes"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// keepFromSharedCaches marks a response as private. That is needed if only signed-in users may see it, or if it sets a session
// cookie, which a shared cache would give to other users (RFC 9111 7.3). The browser may still cache it for as long as the engine
// allows.
func keepFromSharedCaches(h http.Header) {
	for name := range h {
		if name != "Cache-Control" && isForCaches([]byte(name)) {
			delete(h, name)
		}
	}
	h["Cache-Control"] = []string{string(appendKept(nil, []byte(strings.Join(h["Cache-Control"], ", "))))}
}

// isForCaches reports whether a header controls caching. A cache that finds a header meant specifically for it ignores
// Cache-Control (RFC 9213; nginx uses X-Accel-Expires).
func isForCaches(name []byte) bool {
	n := len(name)
	// The cheap tests of length and last letter exclude most names.
	return n >= len("edge-control") && (name[n-1]|0x20 == 'l' || name[n-1]|0x20 == 's') && endsForCaches(name)
}

func endsForCaches(name []byte) bool {
	return len(name) >= len(cacheControl) && http1.EqualFold(name[len(name)-len(cacheControl):], cacheControl) ||
		http1.EqualFold(name, "surrogate-control") || http1.EqualFold(name, "edge-control") || http1.EqualFold(name, "x-accel-expires")
}

const cacheControl = "cache-control"

// joinDirectives joins two Cache-Control values. It allocates only if the engine sent several headers.
func joinDirectives(said, more []byte) []byte {
	if said == nil {
		return more
	}
	return slices.Concat(said, []byte(", "), more)
}

// appendPrivate is keepFromSharedCaches for the fast path. said is the engine's Cache-Control value.
func appendPrivate(dst, said []byte) []byte {
	switch string(said) { // shortcuts for the most common values
	case "":
		return append(dst, "Cache-Control: private\r\n"...)
	case "no-store":
		return append(dst, "Cache-Control: no-store\r\n"...)
	}
	return append(appendKept(append(dst, "Cache-Control: "...), said), '\r', '\n')
}

// appendKept appends the private version of said, the engine's Cache-Control value.
func appendKept(dst, said []byte) []byte {
	begin := len(dst)
	dst = append(dst, "private"...)
	for d, rest := cutDirective(said); len(d) > 0 || len(rest) > 0; d, rest = cutDirective(rest) {
		name, _, _ := bytes.Cut(d, []byte("="))
		switch name = bytes.TrimSpace(name); {
		case http1.EqualFold(name, "no-store"): // no cache stores it anyway
			return append(dst[:begin], said...)
		// Drop these. Even private may list only some headers and leave the rest public.
		case len(d) == 0, http1.EqualFold(name, "public"), http1.EqualFold(name, "private"), http1.EqualFold(name, "s-maxage"):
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
