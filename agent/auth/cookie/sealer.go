package cookie

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
)

// Key is one key of the ring that all doors of a cluster share.
type Key struct {
	ID  uint64
	Key [32]byte
}

const (
	headLen  = 1 + 8 // version and key ID
	nonceLen = 12
	tagLen   = 16
	maxText  = 512 // maximum length of a cookie value, with headroom for future versions
)

// Errors of Seal and Open. They are not shown to users.
var (
	errForm   = errors.New("token is malformed")
	errKey    = errors.New("token is sealed with an unknown key")
	errSeal   = errors.New("token failed authentication")
	errNoKeys = errors.New("no key to seal tokens with")
)

// Sealer seals and opens tokens. It is safe for concurrent use; make one with New.
type Sealer struct {
	keys   func() []Key
	random io.Reader

	mu   sync.Mutex
	ring []Key         // the keys from which aead was built
	aead []cipher.AEAD // one per key
}

// New returns a Sealer. The first of keys is used for sealing, and all are accepted for opening. keys is called on every use,
// and must be cheap.
func New(keys func() []Key, random io.Reader) *Sealer {
	return &Sealer{keys: keys, random: random}
}

// Ready reports whether there is a key.
func (s *Sealer) Ready() bool { return len(s.keys()) > 0 }

func (s *Sealer) current() ([]Key, []cipher.AEAD, error) {
	ring := s.keys()
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Equal(ring, s.ring) {
		return s.ring, s.aead, nil
	}
	aeads := make([]cipher.AEAD, len(ring))
	for i := range ring {
		block, err := aes.NewCipher(ring[i].Key[:])
		if err != nil {
			return nil, nil, fmt.Errorf("create cipher for key %d: %w", ring[i].ID, err)
		}
		if aeads[i], err = cipher.NewGCM(block); err != nil {
			return nil, nil, fmt.Errorf("create cipher for key %d: %w", ring[i].ID, err)
		}
	}
	s.ring, s.aead = slices.Clone(ring), aeads
	return s.ring, s.aead, nil
}

// Seal encrypts t and returns the value for the cookie with the given name.
func (s *Sealer) Seal(name string, t Token) (string, error) {
	ring, aeads, err := s.current()
	if err != nil {
		return "", err
	}
	if len(ring) == 0 {
		return "", errNoKeys
	}
	b := make([]byte, headLen+nonceLen, maxText)
	b[0] = version
	binary.BigEndian.PutUint64(b[1:], ring[0].ID)
	if _, err := io.ReadFull(s.random, b[headLen:]); err != nil {
		return "", fmt.Errorf("generate nonce: %w", err)
	}
	b = aeads[0].Seal(b, b[headLen:], encode(t), additionalData(name))
	return base64.RawURLEncoding.EncodeToString(b), nil
}

// Open decrypts the value of the cookie with the given name. Any door may have sealed it.
func (s *Sealer) Open(name, text string) (Token, error) {
	if len(text) > maxText {
		return Token{}, errForm
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if err != nil || len(b) < headLen+nonceLen+tagLen || b[0] != version {
		return Token{}, errForm
	}
	ring, aeads, err := s.current()
	if err != nil {
		return Token{}, err
	}
	id := binary.BigEndian.Uint64(b[1:])
	at := slices.IndexFunc(ring, func(k Key) bool { return k.ID == id })
	if at < 0 {
		return Token{}, errKey
	}
	nonce, sealed := b[headLen:headLen+nonceLen], b[headLen+nonceLen:]
	plain, err := aeads[at].Open(sealed[:0], nonce, sealed, additionalData(name))
	if err != nil {
		return Token{}, errSeal
	}
	t, ok := decode(plain)
	if !ok {
		return Token{}, errForm
	}
	return t, nil
}
