package upstream

import (
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
)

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
