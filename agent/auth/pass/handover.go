package pass

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"time"
)

// Users sign in at a single host, to which the provider redirects them. Every other host, and the console, gets the user's identity
// from that host through browser redirects:
//
//	requesting host                                 sign-in host
//
//	stores a secret in a cookie for 10 minutes
//	Ask: hash of the secret, address, path    ────► signs the user in, if necessary
//	accepts the Answer only with the secret   ◄──── Answer: the Ask and a Pass, valid for 60 seconds
//
// An Answer is therefore useless to an attacker who intercepts it or tricks another browser into requesting it.

// Paths to which the browser is redirected with an Ask or Answer. They are relative to door.own_path, or to the console's address.
const (
	AskPath           = "sign-in?ask="
	AnswerPath        = "sign-in/finish?answer="
	ConsoleAnswerPath = "/console/sign-in/finish?answer="
)

// MaxPath limits the length of the path in an Ask, because it travels through the provider and some providers reject long URLs.
const MaxPath = 1 << 10

// answerLife is how long an Answer is valid, and also the allowed clock skew between nodes.
const answerLife = time.Minute

// Ask is a host's request for the identity of a browser's user.
type Ask struct {
	Secret  [32]byte // hash of the secret in the browser's cookie: see HashSecret
	Address string   // origin of the requesting host, such as https://wiki.example or https://bi1.example:14748
	Path    string   // path and query that the user wants to open there
	Tries   byte     // number of unsuccessful attempts, as counted by the requesting host

	pass, user uint64 // the ID and the user hash of the browser's current Pass: see Remember
	name       string
}

// Remember records the browser's current Pass at the requesting host, so that its successor gets the same ID and one sign-out ends
// both.
func (a *Ask) Remember(p *Pass) { a.pass, a.user, a.name = p.ID, p.userHash(p.ID), p.Name }

// Remembered returns the ID and user name that Remember recorded. The ID is 0 if there is none.
func (a *Ask) Remembered() (id uint64, name string) { return a.pass, a.name }

// Former returns the ID of the remembered Pass if it belongs to the same user as p, and otherwise 0.
func (a *Ask) Former(p *Pass) uint64 {
	if a.pass == 0 || a.user != p.userHash(a.pass) {
		return 0
	}
	return a.pass
}

// userHash returns an 8-byte hash of the user's identity, salted with id.
func (p *Pass) userHash(id uint64) uint64 {
	return (&Pass{ID: id}).mark(p.Provider + "\x00" + p.Subject + "\x00" + p.Name)
}

// Answer is the sign-in host's response to an Ask.
type Answer struct {
	Ask  Ask
	At   time.Time // in whole seconds
	Pass *Pass     // for the requesting host
}

// HashSecret returns the value of Ask.Secret for a secret.
func HashSecret(secret []byte) [32]byte {
	return sha256.Sum256(append([]byte("usher sign-in: "), secret...))
}

// For reports whether the Answer is still valid and was issued for this address and for the browser that holds secret.
func (a *Answer) For(secret []byte, address string, now time.Time) bool {
	hash, age := HashSecret(secret), now.Sub(a.At)
	return hmac.Equal(hash[:], a.Ask.Secret[:]) && a.Ask.Address == address && age <= answerLife && age >= -answerLife
}

// handoverForm is the version byte of an encoded Ask or Answer. See the package documentation.
const handoverForm = 1

var errHandover = errors.New("it is not a valid sign-in request or response from another host")

// SealAsk seals an Ask for the sign-in host.
func (s *Sealer) SealAsk(a *Ask) (string, error) {
	b, err := a.Encode()
	if err != nil {
		return "", err
	}
	return s.Seal(Asked, b)
}

// OpenAsk opens the result of SealAsk.
func (s *Sealer) OpenAsk(text string) (*Ask, error) {
	b, err := s.Open(Asked, text)
	if err != nil {
		return nil, err
	}
	return DecodeAsk(b)
}

// SealAnswer seals an Answer for the requesting host. ErrTooLong means that the caller must shrink the Pass.
func (s *Sealer) SealAnswer(a *Answer) (string, error) { return s.sealAnswer(Answered, a) }

func (s *Sealer) sealAnswer(kind Kind, a *Answer) (string, error) {
	b, err := a.Ask.Encode()
	if err != nil {
		return "", err
	}
	p, err := a.Pass.Encode()
	if err != nil {
		return "", err
	}
	return s.Seal(kind, append(binary.BigEndian.AppendUint64(b, uint64(a.At.Unix())), p...)) //nolint:gosec // decoding reverses it
}

// OpenAnswer opens the result of SealAnswer. The caller must then check it with Answer.For.
func (s *Sealer) OpenAnswer(text string) (*Answer, error) { return s.openAnswer(Answered, text) }

func (s *Sealer) openAnswer(kind Kind, text string) (*Answer, error) {
	b, err := s.Open(kind, text)
	if err != nil {
		return nil, err
	}
	ask, rest, ok := readAsk(b)
	if !ok || len(rest) < 8 {
		return nil, errHandover
	}
	a := &Answer{Ask: *ask, At: time.Unix(int64(binary.BigEndian.Uint64(rest)), 0)} //nolint:gosec // as SealAnswer wrote it
	a.Pass, err = Decode(rest[8:])
	return a, err
}

// Encode serializes the Ask. The result never starts with a slash, so it can be distinguished from a path.
func (a *Ask) Encode() ([]byte, error) {
	if len(a.Address) > MaxField || len(a.Path) > MaxPath || len(a.Path) == 0 || a.Path[0] != '/' {
		return nil, errors.New("the address or path in another host's sign-in request is malformed or too long")
	}
	b := append([]byte{handoverForm}, a.Secret[:]...)
	b = binary.BigEndian.AppendUint64(append(b, a.Tries), a.pass)
	b = binary.BigEndian.AppendUint64(b, a.user)
	for _, s := range []string{a.Address, a.Path, a.name} {
		b = append(binary.BigEndian.AppendUint16(b, uint16(len(s))), s...) //nolint:gosec // at most MaxPath
	}
	return b, nil
}

// DecodeAsk parses the output of Ask.Encode.
func DecodeAsk(b []byte) (*Ask, error) {
	a, rest, ok := readAsk(b)
	if !ok || len(rest) > 0 {
		return nil, errHandover
	}
	return a, nil
}

// readAsk parses an Ask at the start of b, and also returns the remaining bytes.
func readAsk(b []byte) (a *Ask, rest []byte, ok bool) {
	b, ok = bytes.CutPrefix(b, []byte{handoverForm})
	a = &Ask{}
	if !ok || len(b) < len(a.Secret)+1+2*8 {
		return nil, nil, false
	}
	b = b[copy(a.Secret[:], b):]
	a.Tries, a.pass, a.user, b = b[0], binary.BigEndian.Uint64(b[1:]), binary.BigEndian.Uint64(b[9:]), b[17:]
	for _, to := range []*string{&a.Address, &a.Path, &a.name} {
		if len(b) < 2 {
			return nil, nil, false
		}
		n := int(binary.BigEndian.Uint16(b))
		if b = b[2:]; n > len(b) {
			return nil, nil, false
		}
		*to, b = string(b[:n]), b[n:]
	}
	return a, b, len(a.Path) > 0 && a.Path[0] == '/'
}

// A frame embedded in another site's page gets its sign-in cookie from a top-level window, through scripts. Its Answer and its
// cookie therefore have their own kinds. An attacker who obtains them does not have a top-level sign-in cookie, from which the
// cookies for other hosts and for consoles are derived.

// SealFrameAnswer is like SealAnswer, for an application that is shown in a frame. The result is passed in a page instead of a URL.
func (s *Sealer) SealFrameAnswer(a *Answer) (string, error) { return s.sealAnswer(FrameAnswered, a) }

// OpenFrameAnswer opens the result of SealFrameAnswer. The caller must then check it with Answer.For.
func (s *Sealer) OpenFrameAnswer(text string) (*Answer, error) {
	return s.openAnswer(FrameAnswered, text)
}

// EncodeFramed serializes the Pass for a frame, together with the time at which the frame receives it.
func (p *Pass) EncodeFramed(handed time.Time) ([]byte, error) {
	b, err := p.Encode()
	return append(binary.BigEndian.AppendUint64(nil, uint64(handed.Unix())), b...), err //nolint:gosec // decoding reverses it
}

// OpenFramed opens a frame's sign-in cookie. It returns the encoded Pass, for Decode, and the time at which the frame received it.
func (s *Sealer) OpenFramed(text string) (plain []byte, handed time.Time, err error) {
	b, err := s.Open(Framed, text)
	if err != nil {
		return nil, handed, err
	}
	if len(b) < 8 {
		return nil, handed, errPass
	}
	return b[8:], time.Unix(int64(binary.BigEndian.Uint64(b)), 0), nil //nolint:gosec // as EncodeFramed wrote it
}
