package door

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
)

// SessionID identifies a session in the cluster. It is 128 random bits or the hash of a client key. If users sign in, only the
// first half is random; see ownedBy.
type SessionID [16]byte

// String returns the ID as 32 hex digits.
func (id SessionID) String() string { return hex.EncodeToString(id[:]) }

// Short returns the first half of the ID, for engines and logs. It distinguishes sessions but gives no access to them.
func (id SessionID) Short() string { return hex.EncodeToString(id[:8]) }

// mark returns the short ID as a number, which tags the session's engine connections.
func (id SessionID) mark() uint64 { return binary.BigEndian.Uint64(id[:8]) }

// ParseSessionID reads what String wrote.
func ParseSessionID(s string) (SessionID, error) {
	var id SessionID
	if len(s) != 2*len(id) {
		return id, fmt.Errorf("session id has %d characters, want %d", len(s), 2*len(id))
	}
	if _, err := hex.Decode(id[:], []byte(s)); err != nil {
		return SessionID{}, fmt.Errorf("session id: %w", err)
	}
	return id, nil
}

// ownedBy binds the ID to a signed-in user by replacing its second half with a hash of the first half and the name. An owner that
// has lost its table in a restart can then adopt the session for that user only.
func (id SessionID) ownedBy(user string) SessionID {
	sum := sha256.Sum256(append(id[:8:8], user...))
	copy(id[8:], sum[:8])
	return id
}

func newSessionID(random io.Reader) (SessionID, error) {
	var id SessionID
	if _, err := io.ReadFull(random, id[:]); err != nil {
		return id, fmt.Errorf("generate session id: %w", err)
	}
	return id, nil
}
