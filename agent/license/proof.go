package license

import (
	"crypto/sha256"
	"encoding/binary"

	"golang.org/x/crypto/scrypt"
)

// ProofKeyBytes is the length of what ProofKey returns.
const ProofKeyBytes = 32

// ProofKey is a secret that two clusters share if they have the same license. It is derived from
// its serial, control number and text with scrypt (RFC 7914, 32 MiB and some 0.1 s), because a
// serial and a control number alone could be guessed.
func ProofKey(serial, control, text string) ([]byte, error) {
	sum := sha256.Sum256([]byte(text))
	var secret []byte
	for _, part := range []string{serial, control, string(sum[:])} { // length-prefixed, so that different licenses give different bytes
		secret = binary.BigEndian.AppendUint32(secret, uint32(len(part)))
		secret = append(secret, part...)
	}
	return scrypt.Key(secret, []byte("usher license 1"), 1<<15, 8, 1, ProofKeyBytes)
}

// Sealed is the secret part of an applied license: JSON, encrypted with a data key.
type Sealed struct {
	Control string `json:"control"` // the control number
	Key     []byte `json:"key"`     // ProofKey
}
