package upstream

import (
	"net/http"
	"strings"
)

// RemoveHopByHop removes the hop-by-hop headers (RFC 9110 7.6.1) from h, which must have canonical names: Connection and the
// headers that it lists, Keep-Alive, Proxy-Connection, Transfer-Encoding, Upgrade, TE (except "trailers"), and the proxy
// authentication headers, which a reverse proxy neither uses nor forwards. It modifies h in place.
//
// Call it on a client's headers before adding your own, or the client could have yours removed by listing them in Connection.
// Response.Header has already been cleaned.
func RemoveHopByHop(h http.Header) {
	// Senders list TE in Connection, so read it first. "TE: trailers" is kept because trailers are forwarded.
	trailers := acceptsTrailers(h["Te"])
	if names, ok := h["Connection"]; ok {
		eachElement(names, func(name string) bool {
			delete(h, http.CanonicalHeaderKey(name))
			return true
		})
		delete(h, "Connection")
	}
	delete(h, "Keep-Alive")
	delete(h, "Proxy-Connection")
	delete(h, "Transfer-Encoding")
	delete(h, "Upgrade")
	delete(h, "Proxy-Authenticate")
	delete(h, "Proxy-Authorization")
	delete(h, "Proxy-Authentication-Info")
	delete(h, "Te")
	if trailers {
		h["Te"] = []string{"trailers"}
	}
}

func acceptsTrailers(te []string) bool {
	found := false
	eachElement(te, func(e string) bool {
		name, _, _ := strings.Cut(e, ";")
		found = strings.EqualFold(trimOWS(name), "trailers")
		return !found
	})
	return found
}

// framingField reports whether this package controls the named header, so that a caller's value must be ignored. It ignores case.
func framingField(name string) bool {
	switch len(name) {
	case 2:
		return strings.EqualFold(name, "Te")
	case 4:
		return strings.EqualFold(name, "Host")
	case 7:
		return strings.EqualFold(name, "Upgrade")
	case 10:
		return strings.EqualFold(name, "Connection") || strings.EqualFold(name, "Keep-Alive")
	case 14:
		return strings.EqualFold(name, "Content-Length")
	case 16:
		return strings.EqualFold(name, "Proxy-Connection")
	case 17:
		return strings.EqualFold(name, "Transfer-Encoding")
	}
	return false
}

// forbiddenTrailer reports whether a trailer field of this name would change how
// a message is framed or routed (RFC 9110 6.5.1).
func forbiddenTrailer(name string) bool {
	return framingField(name) || strings.EqualFold(name, "Trailer")
}
