package pass

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
)

// Kind is the purpose of a sealed value. Its text is part of the key derivation and must never change.
type Kind string

// The purposes for which values are sealed.
const (
	SignedIn Kind = "pass"  // a Pass, in a cookie
	Begun    Kind = "login" // the secret of a sign-in in progress, in a cookie
	State    Kind = "state" // identifies the browser's sign-in in progress, in the provider's URL

	Posted Kind = "posted answer" // a provider's response that arrived as a form, in a URL

	Asked    Kind = "question" // an Ask, in a URL
	Answered Kind = "answer"   // an Answer, in a URL

	FrameAnswered Kind = "answer to a frame" // an Answer, in a page
	Framed        Kind = "pass of a frame"   // a Pass and when the frame got it, in a cookie

	Console  Kind = "console"  // a Pass at the admin API, for package admin
	Terminal Kind = "terminal" // like Console, for the command line
)

const (
	version  = 1
	headLen  = 1 + 8 + 4
	nonceLen = 12
	tagLen   = 16

	// MaxText is the maximum length of a sealed cookie value. Browsers allow 4 KiB, including the name and attributes.
	MaxText = 3800
	// maxAnswer is the maximum length of a sealed Answer or Posted value, which holds a Pass and a path. Proxies accept URLs of
	// nearly 8 KiB.
	maxAnswer = 6 << 10
)

func (k Kind) maxText() int {
	if k == Answered || k == FrameAnswered || k == Posted {
		return maxAnswer
	}
	return MaxText
}

// keyPropagation is how long a new key may take to reach all doors.
const keyPropagation = time.Minute

var (
	errForm   = errors.New("it is malformed")
	errSeal   = errors.New("it failed the integrity check")
	errKey    = errors.New("it is sealed with a key that is no longer valid")
	errNoKeys = errors.New("this node has no key for sign-ins yet")

	// ErrTooLong means that the sealed value would be too long for browsers.
	ErrTooLong = errors.New("it is too long for browsers")

	// ErrNewKey means that another door has just sealed the value with a key that has not reached this node yet.
	ErrNewKey = errors.New("it is sealed with a key that this node does not have yet")
)

// Sealer encrypts and authenticates values. It is safe for concurrent use. Create one with NewSealer.
type Sealer struct {
	keys   func() []cookie.Key
	now    func() time.Time
	random io.Reader

	mu   sync.Mutex
	ring []cookie.Key // the keys from which aead was built
	aead map[aeadID]cipher.AEAD
}

type aeadID struct {
	key  uint64
	kind Kind
}

// NewSealer returns a Sealer. The first of keys is used for sealing, and all are accepted for opening. keys is called on every use
// and must be cheap. It must not return the keys used for session cookies.
func NewSealer(keys func() []cookie.Key, now func() time.Time, random io.Reader) *Sealer {
	return &Sealer{keys: keys, now: now, random: random}
}

// Ready reports whether there is a key.
func (s *Sealer) Ready() bool { return len(s.keys()) > 0 }

// cipher returns the cipher for a key ID and kind, or nil if the key is unknown.
func (s *Sealer) cipher(key uint64, kind Kind) (cipher.AEAD, error) {
	ring := s.keys()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.aead == nil || !slices.Equal(ring, s.ring) {
		s.ring, s.aead = slices.Clone(ring), map[aeadID]cipher.AEAD{}
	}
	id := aeadID{key, kind}
	if a := s.aead[id]; a != nil {
		return a, nil
	}
	at := slices.IndexFunc(ring, func(k cookie.Key) bool { return k.ID == key })
	if at < 0 {
		return nil, nil
	}
	derived, err := hkdf.Key(sha256.New, ring[at].Key[:], nil, "usher sign-in: "+string(kind), 32)
	if err != nil {
		return nil, fmt.Errorf("derive the key for kind %s: %w", kind, err)
	}
	block, err := aes.NewCipher(derived)
	if err != nil {
		return nil, fmt.Errorf("derive the key for kind %s: %w", kind, err)
	}
	a, err := cipher.NewGCM(block)
	if err != nil {
		return nil, fmt.Errorf("derive the key for kind %s: %w", kind, err)
	}
	s.aead[id] = a
	return a, nil
}

// Seal encrypts plain as a value of the given kind.
func (s *Sealer) Seal(kind Kind, plain []byte) (string, error) {
	ring := s.keys()
	if len(ring) == 0 {
		return "", errNoKeys
	}
	a, err := s.cipher(ring[0].ID, kind)
	if err != nil {
		return "", err
	}
	if a == nil { // The keys were rotated after ring was read, and its first key is gone.
		return "", errNoKeys
	}
	b := make([]byte, headLen+nonceLen, headLen+nonceLen+len(plain)+tagLen)
	b[0] = version
	binary.BigEndian.PutUint64(b[1:], ring[0].ID)
	binary.BigEndian.PutUint32(b[9:], uint32(s.now().Unix())) //nolint:gosec // good until 2106
	if _, err := io.ReadFull(s.random, b[headLen:]); err != nil {
		return "", fmt.Errorf("generate nonce: %w", err)
	}
	b = a.Seal(b, b[headLen:], plain, b[:headLen])
	if text := base64.RawURLEncoding.EncodeToString(b); len(text) <= kind.maxText() {
		return text, nil
	}
	return "", ErrTooLong
}

// Open decrypts a value of the given kind, or returns an error that says why it is invalid.
func (s *Sealer) Open(kind Kind, text string) ([]byte, error) {
	// The base64 decoder skips line breaks, but each value must have only one encoding.
	if len(text) > kind.maxText() || strings.ContainsAny(text, "\r\n") {
		return nil, errForm
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if err != nil || len(b) < headLen+nonceLen+tagLen || b[0] != version {
		return nil, errForm
	}
	key := binary.BigEndian.Uint64(b[1:])
	a, err := s.cipher(key, kind)
	switch {
	case err != nil:
		return nil, err
	case a == nil:
		return nil, s.unknown(key, time.Unix(int64(binary.BigEndian.Uint32(b[9:])), 0))
	}
	plain, err := a.Open(nil, b[headLen:headLen+nonceLen], b[headLen+nonceLen:], b[:headLen])
	if err != nil {
		return nil, errSeal
	}
	return plain, nil
}

// unknown returns the error for an unknown key ID. The ID is not authenticated, but forging it only earns a response that says to
// retry. ErrNewKey is limited to values sealed within a minute, so that a cookie from before the cluster was reinstalled does not
// cause retries forever.
func (s *Sealer) unknown(key uint64, sealed time.Time) error {
	for _, k := range s.keys() {
		if k.ID >= key {
			return errKey
		}
	}
	if age := s.now().Sub(sealed); age > keyPropagation || age < -keyPropagation {
		return errKey
	}
	return ErrNewKey
}
