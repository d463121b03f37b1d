package backup

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

const (
	magic     = "USHERSNP"
	version   = 1
	maxHeader = 64 << 10
	maxKey    = 1 << 10
	chunkSize = 64 << 10
	fileKey   = 32
)

// Errors returned when reading a file. Test for them with errors.Is.
var (
	// ErrNoSnapshot means that the file is not a snapshot.
	ErrNoSnapshot = errors.New("this file is not an usher snapshot")
	// ErrNewer means that a later version of usher wrote the file.
	ErrNewer = errors.New("the snapshot was written by a newer version of usher: upgrade this one")
	// ErrDamaged means that the file is truncated or was modified.
	ErrDamaged = errors.New("the snapshot is damaged")
)

// Header is a file's unencrypted metadata. It is authenticated: the content cannot be decrypted if the header was modified.
type Header struct {
	ClusterID   string    `json:"cluster_id"`
	ClusterName string    `json:"cluster_name"`
	Revision    uint64    `json:"revision"` // revision of the saved state
	AsOf        time.Time `json:"as_of"`    // time of the last command in the saved state
	Taken       time.Time `json:"taken"`
	Node        string    `json:"node"` // name of the node that took the snapshot
	Version     string    `json:"version"`
	// FeatureLevel is the cluster's feature level. A version that supports only a lower level cannot restore the file.
	FeatureLevel uint32 `json:"feature_level"`
	// Unconfirmed means that no quorum confirmed that the state was current.
	Unconfirmed bool           `json:"unconfirmed,omitempty"`
	Rows        map[string]int `json:"rows"` // number of rows in each table
}

// prelude encodes everything that precedes the chunks.
func prelude(h Header, sealedKey []byte) ([]byte, error) {
	text, err := json.Marshal(h)
	if err != nil {
		return nil, fmt.Errorf("encode header: %w", err)
	}
	if len(text) > maxHeader || len(sealedKey) > maxKey {
		return nil, fmt.Errorf("encode header: the header (%d bytes) or the key (%d bytes) is too large", len(text), len(sealedKey))
	}
	b := append([]byte(magic), version)
	b = binary.BigEndian.AppendUint32(b, uint32(len(text)))
	b = append(b, text...)
	b = binary.BigEndian.AppendUint16(b, uint16(len(sealedKey)))
	return append(b, sealedKey...), nil
}

// sealer encrypts or decrypts chunks in order.
type sealer struct {
	aead cipher.AEAD
	bind [sha256.Size]byte // hash of the prelude
	n    uint64
}

func newSealer(key, prelude []byte) (*sealer, error) {
	if len(key) != fileKey {
		return nil, fmt.Errorf("a snapshot's key must have %d bytes, not %d", fileKey, len(key))
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		return nil, err
	}
	return &sealer{aead: aead, bind: sha256.Sum256(prelude)}, nil
}

// nonce returns the nonce of the next chunk.
func (s *sealer) nonce(last bool) []byte {
	b := make([]byte, 3, 12)
	b = binary.BigEndian.AppendUint64(b, s.n)
	s.n++
	if last {
		return append(b, 1)
	}
	return append(b, 0)
}
