package pass

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"time"
)

// Users sign in at one host, to which the provider sends them back. Every other one, and the administrators' console, asks it by
// way of the browser who that is:
//
//	the host that was asked for             the host where users sign in
//
//	a secret in a cookie, 10 minutes
//	Ask: its hash, address, path     ────►  asks the provider, unless it knows
//	takes it with the secret alone   ◄────  Answer: the same, and the pass; 60 seconds
//
// So an answer is of no use to whoever finds it, or has made somebody else ask for it.

// Where the browser goes with it: below door.own_path, and at consoles below their address.
const (
	AskPath           = "sign-in?ask="
	AnswerPath        = "sign-in/finish?answer="
	ConsoleAnswerPath = "/console/sign-in/finish?answer="
)

// MaxPath bounds the path in an Ask: some providers refuse long addresses, and it passes by them.
const MaxPath = 1 << 10

// answerLife is how long an Answer holds, and how far the clocks of two servers may be apart.
const answerLife = time.Minute

// Ask is the question of a host who its browser's user is.
type Ask struct {
	Secret  [32]byte // the hash of what the browser keeps for that host: see HashSecret
	Address string   // of the host that asks, as https://wiki.example or https://bi1.example:14748
	Path    string   // with the query, where the user wants to go there
	Tries   byte     // how often it was asked for nothing: for the host that asks

	pass, user uint64 // see Remember
	name       string
}

// Remember notes the pass that the browser has at the host that asks, so that the next one has its ID: whoever signs out ends all.
func (a *Ask) Remember(p *Pass) { a.pass, a.user, a.name = p.ID, p.whose(p.ID), p.Name }

// Remembered is the ID of that pass, and its user's name; 0 when there is none.
func (a *Ask) Remembered() (id uint64, name string) { return a.pass, a.name }

// Former is the ID of the pass that was remembered, if its user is that of p; else 0.
func (a *Ask) Former(p *Pass) uint64 {
	if a.pass == 0 || a.user != p.whose(a.pass) {
		return 0
	}
	return a.pass
}

// whose stands for the user in 8 bytes, in a pass with that ID.
func (p *Pass) whose(id uint64) uint64 {
	return (&Pass{ID: id}).mark(p.Provider + "\x00" + p.Subject + "\x00" + p.Name)
}

// Answer says who it is.
type Answer struct {
	Ask  Ask
	At   time.Time // in whole seconds
	Pass *Pass     // for the host that has asked
}

// HashSecret is what an Ask says of a secret.
func HashSecret(secret []byte) [32]byte {
	return sha256.Sum256(append([]byte("usher sign-in: "), secret...))
}

// For reports whether an answer is for a browser that holds this secret, at this address, and still holds.
func (a *Answer) For(secret []byte, address string, now time.Time) bool {
	hash, age := HashSecret(secret), now.Sub(a.At)
	return hmac.Equal(hash[:], a.Ask.Secret[:]) && a.Ask.Address == address && age <= answerLife && age >= -answerLife
}

// handoverForm is the first byte of both: see the package's comment.
const handoverForm = 1

var errHandover = errors.New("it holds no question or answer of another host")

// SealAsk seals a question for the host where users sign in.
func (s *Sealer) SealAsk(a *Ask) (string, error) {
	b, err := a.Encode()
	if err != nil {
		return "", err
	}
	return s.Seal(Asked, b)
}

// OpenAsk reads one.
func (s *Sealer) OpenAsk(text string) (*Ask, error) {
	b, err := s.Open(Asked, text)
	if err != nil {
		return nil, err
	}
	return DecodeAsk(b)
}

// SealAnswer seals an answer for the host that has asked. ErrTooLong means that the pass has to become shorter.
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
	return s.Seal(kind, append(binary.BigEndian.AppendUint64(b, uint64(a.At.Unix())), p...)) //nolint:gosec // read back as it was
}

// OpenAnswer reads one. Whether it is for who brings it, For says.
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

// Encode is the question as it is sealed. It does not begin with a slash, as paths do.
func (a *Ask) Encode() ([]byte, error) {
	if len(a.Address) > MaxField || len(a.Path) > MaxPath || len(a.Path) == 0 || a.Path[0] != '/' {
		return nil, errors.New("the address or path of a host that asks who its user is has another form, or is too long")
	}
	b := append([]byte{handoverForm}, a.Secret[:]...)
	b = binary.BigEndian.AppendUint64(append(b, a.Tries), a.pass)
	b = binary.BigEndian.AppendUint64(b, a.user)
	for _, s := range []string{a.Address, a.Path, a.name} {
		b = append(binary.BigEndian.AppendUint16(b, uint16(len(s))), s...) //nolint:gosec // at most MaxPath
	}
	return b, nil
}

// DecodeAsk reads what Encode wrote.
func DecodeAsk(b []byte) (*Ask, error) {
	a, rest, ok := readAsk(b)
	if !ok || len(rest) > 0 {
		return nil, errHandover
	}
	return a, nil
}

// readAsk returns what follows, too.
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
