package door

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"sync/atomic"
)

// maxRequestID limits the length of an ID from a trusted proxy.
const maxRequestID = 128

// requestIDs generates request IDs from a counter and a random prefix that is chosen when the door opens.
type requestIDs struct {
	prefix string
	n      atomic.Uint32
}

func (ids *requestIDs) drawPrefix(random io.Reader) error {
	var b [6]byte
	if _, err := io.ReadFull(random, b[:]); err != nil {
		return fmt.Errorf("generate request ID prefix: %w", err)
	}
	ids.prefix = hex.EncodeToString(b[:]) + "-"
	return nil
}

// append appends the next ID. All IDs have the same length. The counter wraps after four billion.
func (ids *requestIDs) append(dst []byte) []byte {
	var n [4]byte
	binary.BigEndian.PutUint32(n[:], ids.n.Add(1))
	return hex.AppendEncode(append(dst, ids.prefix...), n[:])
}

func (ids *requestIDs) next() string { return string(ids.append(nil)) }

// validRequestID reports whether s is safe for logs and pages: visible ASCII without quotes, angle brackets, ampersands or
// backslashes.
func validRequestID(s []byte) bool {
	if len(s) == 0 || len(s) > maxRequestID {
		return false
	}
	for i := range len(s) {
		switch c := s[i]; {
		case c <= ' ', c >= 0x7f, c == '"', c == '\'', c == '<', c == '>', c == '&', c == '\\':
			return false
		}
	}
	return true
}
