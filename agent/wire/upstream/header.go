package upstream

import (
	"encoding/base64"
	"errors"
	"fmt"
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
	// Read TE before the headers that Connection lists are removed, because TE is one of them. "TE: trailers" is kept because trailers
	// are forwarded.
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
	switch len(name) { // comparing lengths first rules out most names cheaply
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

// The characters of a token (RFC 9110 5.6.2) as two 64-bit sets.
const (
	tokenLow  = 0x03ff6cfa00000000 // !#$%&'*+-. and digits
	tokenHigh = 0x57ffffffc7fffffe // letters, ^_`|~
)

func isTokenByte(c byte) bool {
	if c < 64 {
		return tokenLow>>c&1 == 1
	}
	return c < 128 && uint64(tokenHigh)>>(c-64)&1 == 1
}

func isToken(s string) bool {
	for i := range len(s) {
		if !isTokenByte(s[i]) {
			return false
		}
	}
	return s != ""
}

// isFieldValue reports whether s holds only what RFC 9110 5.5 allows: visible
// characters, obs-text, space and tab.
func isFieldValue(s string) bool {
	for i := range len(s) {
		if c := s[i]; c < ' ' && c != '\t' || c == 0x7f {
			return false
		}
	}
	return true
}

// trimOWS removes optional white space, which is space and tab and nothing else.
func trimOWS(s string) string {
	for s != "" && (s[0] == ' ' || s[0] == '\t') {
		s = s[1:]
	}
	for s != "" && (s[len(s)-1] == ' ' || s[len(s)-1] == '\t') {
		s = s[:len(s)-1]
	}
	return s
}

// eachElement calls f with every non-empty element of comma-separated lists that
// hold no quoted strings (RFC 9110 5.6.1), until f returns false.
func eachElement(lists []string, f func(string) bool) {
	for _, list := range lists {
		for e := range strings.SplitSeq(list, ",") {
			if e = trimOWS(e); e != "" && !f(e) {
				return
			}
		}
	}
}

// hasElement reports whether the lists contain token, ignoring case.
func hasElement(lists []string, token string) bool {
	found := false
	eachElement(lists, func(e string) bool {
		found = strings.EqualFold(e, token)
		return !found
	})
	return found
}

// Errors of ValidHandshake, told apart with errors.Is.
var (
	ErrHandshake = errors.New("not a websocket handshake")
	// ErrHandshakeVersion calls for a 426 response with "Sec-WebSocket-Version: 13" (RFC 6455 4.4).
	ErrHandshakeVersion = errors.New("websocket version is not 13")
)

// ValidHandshake returns an error unless a client's request is a valid WebSocket handshake (RFC 6455 4.2.1): GET, "Connection:
// Upgrade", a single "Upgrade: websocket", version 13, and one 16-byte key in base64. h must have canonical names and still contain
// its hop-by-hop headers.
func ValidHandshake(method string, h http.Header) error {
	upgrade, version, key := h["Upgrade"], h["Sec-Websocket-Version"], h["Sec-Websocket-Key"]
	switch {
	case method != http.MethodGet:
		return fmt.Errorf("%w: the method is not GET", ErrHandshake)
	case !hasElement(h["Connection"], "upgrade"):
		return fmt.Errorf("%w: the Connection header lacks upgrade", ErrHandshake)
	case len(upgrade) != 1 || !hasElement(upgrade, "websocket"):
		return fmt.Errorf("%w: the Upgrade header is not websocket", ErrHandshake)
	case len(version) != 1 || version[0] != "13":
		return ErrHandshakeVersion
	case len(key) != 1 || !isKey(key[0]):
		return fmt.Errorf("%w: invalid Sec-WebSocket-Key", ErrHandshake)
	}
	return nil
}

func isKey(s string) bool {
	const encoded, decoded = 24, 16
	var b [18]byte
	if len(s) != encoded {
		return false
	}
	n, err := base64.StdEncoding.Strict().Decode(b[:], []byte(s))
	return err == nil && n == decoded
}
