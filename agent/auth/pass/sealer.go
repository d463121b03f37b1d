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

// Kind is what a sealed text is for.
type Kind string

// The kinds.
const (
	SignedIn Kind = "pass"  // a Pass, in a cookie
	Begun    Kind = "login" // the secret of a login, in a cookie
	State    Kind = "state" // a login's place in the browser, in the address of the provider

	Posted Kind = "posted answer" // a provider's that came in a form, in an address

	Asked    Kind = "question" // an Ask, in an address
	Answered Kind = "answer"   // an Answer, in an address

	FrameAnswered Kind = "answer to a frame" // an Answer, in a page
	Framed        Kind = "pass of a frame"   // a Pass and when the frame got it, in a cookie

	Console  Kind = "console"  // a Pass at the admin API, for package admin
	Terminal Kind = "terminal" // likewise, for who works at one
)

const (
	version  = 1
	headLen  = 1 + 8 + 4
	nonceLen = 12
	tagLen   = 16

	// MaxText is the longest that is sealed: browsers keep cookies of 4 KiB, with name and attributes.
	MaxText = 3800
	// maxAnswer is the longest Answer, or Posted: a pass, and a path beside it. Proxies take addresses of nearly 8 KiB.
	maxAnswer = 6 << 10
)

func (k Kind) maxText() int {
	if k == Answered || k == FrameAnswered || k == Posted {
		return maxAnswer
	}
	return MaxText
}

// keyTravels is how long a new key may take to all doors.
const keyTravels = time.Minute

var (
	errForm   = errors.New("it is malformed")
	errSeal   = errors.New("its seal is broken")
	errKey    = errors.New("it is sealed with a key that is no longer valid")
	errNoKeys = errors.New("this node has no key for sign-ins yet")

	// ErrTooLong means that browsers would not keep it.
	ErrTooLong = errors.New("it is too long for browsers")

	// ErrNewKey means that another door has sealed it a moment ago, with a key that has not arrived here.
	ErrNewKey = errors.New("it is sealed with a key that this node does not have yet")
)

// Sealer seals and opens. It is safe for concurrent use; make one with NewSealer.
type Sealer struct {
	keys   func() []cookie.Key
	now    func() time.Time
	random io.Reader

	mu   sync.Mutex
	ring []cookie.Key // what aead was made from
	aead map[aeadID]cipher.AEAD
}

type aeadID struct {
	key  uint64
	kind Kind
}

// NewSealer returns a Sealer. Of keys the first seals, and all open; they are asked each time and must be cheap. They must
// not be those of session cookies.
func NewSealer(keys func() []cookie.Key, now func() time.Time, random io.Reader) *Sealer {
	return &Sealer{keys: keys, now: now, random: random}
}

// Ready reports whether there is a key.
func (s *Sealer) Ready() bool { return len(s.keys()) > 0 }

// cipher is that of a key and kind; nil when there is no such key.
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
		return nil, fmt.Errorf("derive key of a %s: %w", kind, err)
	}
	block, err := aes.NewCipher(derived)
	if err != nil {
		return nil, fmt.Errorf("derive key of a %s: %w", kind, err)
	}
	a, err := cipher.NewGCM(block)
	if err != nil {
		return nil, fmt.Errorf("derive key of a %s: %w", kind, err)
	}
	s.aead[id] = a
	return a, nil
}

// Seal seals what a kind says.
func (s *Sealer) Seal(kind Kind, plain []byte) (string, error) {
	ring := s.keys()
	if len(ring) == 0 {
		return "", errNoKeys
	}
	a, err := s.cipher(ring[0].ID, kind)
	if err != nil {
		return "", err
	}
	if a == nil { // the ring has changed just now
		return "", errNoKeys
	}
	b := make([]byte, headLen+nonceLen, headLen+nonceLen+len(plain)+tagLen)
	b[0] = version
	binary.BigEndian.PutUint64(b[1:], ring[0].ID)
	binary.BigEndian.PutUint32(b[9:], uint32(s.now().Unix())) //nolint:gosec // good until 2106
	if _, err := io.ReadFull(s.random, b[headLen:]); err != nil {
		return "", fmt.Errorf("draw a nonce: %w", err)
	}
	b = a.Seal(b, b[headLen:], plain, b[:headLen])
	if text := base64.RawURLEncoding.EncodeToString(b); len(text) <= kind.maxText() {
		return text, nil
	}
	return "", ErrTooLong
}

// Open returns what was sealed as that kind, or an error that says why it does not count.
func (s *Sealer) Open(kind Kind, text string) ([]byte, error) {
	if len(text) > kind.maxText() || strings.ContainsAny(text, "\r\n") { // base64 passes over line ends: a text has one spelling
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

// unknown is the error for a key that is not here. Anybody can write such a number; it gets them an answer that asks for
// patience, and for a minute only, because a cookie of a cluster that was set up anew must not do so for ever.
func (s *Sealer) unknown(key uint64, sealed time.Time) error {
	for _, k := range s.keys() {
		if k.ID >= key {
			return errKey
		}
	}
	if age := s.now().Sub(sealed); age > keyTravels || age < -keyTravels {
		return errKey
	}
	return ErrNewKey
}
