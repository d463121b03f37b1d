package pass

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"slices"
	"time"
)

// Bounds of a pass, so that its cookie is one that browsers keep.
const (
	MaxGroups = 300
	MaxField  = 256 // bytes of a text
	maxClaims = 8
)

// Pass says who is signed in.
type Pass struct {
	ID       uint64    // the same for as long as the browser stays signed in
	Host     string    // where it counts, in lower case, without a port
	Provider string    // name of the one that said so
	Subject  string    // whom the provider means: names may change, this does not
	Name     string    // by which sessions, rules and logs know the user
	At       time.Time // when the provider said so, in whole seconds
	Revision uint64    // of the state by then: later sign-outs end it
	Groups   []uint64  // marks of the groups: see In
	Claims   []Claim   // that engines may be told, sorted by name
	Salt     uint64    // of the groups' marks, if they were made before the ID; else 0
	Session  uint64    // SessionMark of the provider's own session with this browser; 0: it has named none
	Password time.Time // when the user has typed it, if the provider has looked again since without one; else zero
	Until    time.Time // when the provider wants the sign-in to end, in whole seconds; zero if it sets no limit
}

// End returns when the pass ends if sign-ins last for life.
func (p *Pass) End(life time.Duration) time.Time {
	end := p.Began().Add(life)
	if !p.Until.IsZero() && p.Until.Before(end) {
		return p.Until
	}
	return end
}

// Began is when the user has signed in, as opposed to when the provider was asked last without them.
func (p *Pass) Began() time.Time {
	if p.Password.IsZero() {
		return p.At
	}
	return p.Password
}

// Origin is what a provider names when it signs somebody out: the user, or its session with one browser.
type Origin struct{ Subject, Session uint64 }

// Origin is that of the pass.
func (p *Pass) Origin() Origin {
	return Origin{SubjectMark(p.Subject), cmp.Or(p.Session, UnknownSessionMark(p.Subject))}
}

// UnknownSessionMark stands for all sign-ins of a user for which the provider has named no session.
func UnknownSessionMark(subject string) uint64 { return originMark("unknown session\x00", subject) }

// SubjectMark stands for a provider's name of a user in 8 bytes.
func SubjectMark(subject string) uint64 { return originMark("subject\x00", subject) }

// SessionMark is the same for its name of a session; 0 for none.
func SessionMark(session string) uint64 { return originMark("session\x00", session) }

func originMark(kind, name string) uint64 {
	if name == "" {
		return 0
	}
	sum := sha256.Sum256([]byte(kind + name))
	return binary.BigEndian.Uint64(sum[:])
}

// Claim is something else that the provider says of the user.
type Claim struct{ Name, Value string }

// NameGroups notes the groups that the user is in, the first MaxGroups of them. It returns how many were left out.
func (p *Pass) NameGroups(groups []string) (left int) {
	p.Groups = nil
	for _, g := range groups[:min(len(groups), MaxGroups)] {
		p.Groups = append(p.Groups, p.mark(g))
	}
	return len(groups) - len(p.Groups)
}

// In reports whether the user is in a group.
func (p *Pass) In(group string) bool { return slices.Contains(p.Groups, p.mark(group)) }

// mark stands for a group in 8 bytes. The pass is sealed, so it need not hide the name; with the pass's ID or salt in it, nobody
// can look for a group of their own that has the same.
func (p *Pass) mark(group string) uint64 {
	sum := sha256.Sum256(append(binary.BigEndian.AppendUint64(nil, cmp.Or(p.Salt, p.ID)), group...))
	return binary.BigEndian.Uint64(sum[:])
}

// The first byte of a pass: see the package's comment. One with Password, Salt or Session has them before the rest.
const (
	form         = 1
	formPassword = 2
	formSalt     = 3
	formSession  = 4
	formUntil    = 5 // from feature level 10 on
)

var errPass = errors.New("it holds no pass")

// Encode is the pass as it is sealed. Texts that are too long are an error.
func (p *Pass) Encode() ([]byte, error) {
	if len(p.Groups) > MaxGroups || len(p.Claims) > maxClaims {
		return nil, errors.New("too many groups or claims for a pass")
	}
	var b []byte
	if !p.Password.IsZero() {
		b = binary.BigEndian.AppendUint64([]byte{formPassword}, uint64(p.Password.Unix())) //nolint:gosec // read back as it was
	}
	if p.Salt != 0 {
		b = binary.BigEndian.AppendUint64(append(b, formSalt), p.Salt)
	}
	if p.Session != 0 {
		b = binary.BigEndian.AppendUint64(append(b, formSession), p.Session)
	}
	if !p.Until.IsZero() {
		b = binary.BigEndian.AppendUint64(append(b, formUntil), uint64(p.Until.Unix())) //nolint:gosec // read back as it was
	}
	b = append(b, form)
	b = binary.BigEndian.AppendUint64(b, p.ID)
	b = binary.BigEndian.AppendUint64(b, uint64(p.At.Unix())) //nolint:gosec // read back as it was
	b = binary.BigEndian.AppendUint64(b, p.Revision)
	texts := []string{p.Host, p.Provider, p.Subject, p.Name}
	for _, c := range p.Claims {
		texts = append(texts, c.Name, c.Value)
	}
	b = append(b, byte(len(p.Claims)))
	for _, s := range texts {
		if len(s) > MaxField {
			return nil, errors.New("a name or claim of more than 256 bytes is too long for a pass")
		}
		b = binary.BigEndian.AppendUint16(b, uint16(len(s))) //nolint:gosec // at most MaxField
		b = append(b, s...)
	}
	for _, g := range p.Groups {
		b = binary.BigEndian.AppendUint64(b, g)
	}
	return b, nil
}

// Decode reads what Encode wrote.
func Decode(b []byte) (*Pass, error) {
	const fixed = 1 + 3*8 + 1
	// optional reads a field that Encode omits if it has the value none. Such a field is left in b, which makes the pass invalid.
	optional := func(form byte, none uint64) uint64 {
		value := none
		if len(b) > 9 && b[0] == form && binary.BigEndian.Uint64(b[1:]) != none {
			value, b = binary.BigEndian.Uint64(b[1:]), b[9:]
		}
		return value
	}
	optionalTime := func(form byte) (t time.Time) {
		if at := int64(optional(form, uint64(t.Unix()))); at != t.Unix() { //nolint:gosec // as Encode wrote it
			t = time.Unix(at, 0)
		}
		return t
	}
	password, salt, session, until := optionalTime(formPassword), optional(formSalt, 0), optional(formSession, 0), optionalTime(formUntil)
	if len(b) < fixed || b[0] != form || b[fixed-1] > maxClaims {
		return nil, errPass
	}
	p := &Pass{
		ID: binary.BigEndian.Uint64(b[1:]), Revision: binary.BigEndian.Uint64(b[17:]), Until: until,
		At: time.Unix(int64(binary.BigEndian.Uint64(b[9:])), 0), Password: password, Salt: salt, Session: session, //nolint:gosec // as Encode wrote it
	}
	texts := make([]string, 4+2*int(b[fixed-1]))
	b = b[fixed:]
	for i := range texts {
		if len(b) < 2 {
			return nil, errPass
		}
		n := int(binary.BigEndian.Uint16(b))
		if b = b[2:]; n > MaxField || n > len(b) {
			return nil, errPass
		}
		texts[i], b = string(b[:n]), b[n:]
	}
	p.Host, p.Provider, p.Subject, p.Name = texts[0], texts[1], texts[2], texts[3]
	for i := 4; i < len(texts); i += 2 {
		p.Claims = append(p.Claims, Claim{texts[i], texts[i+1]})
	}
	if len(b)%8 != 0 || len(b) > 8*MaxGroups {
		return nil, errPass
	}
	for ; len(b) > 0; b = b[8:] {
		p.Groups = append(p.Groups, binary.BigEndian.Uint64(b))
	}
	return p, nil
}

// SignOuts are the sign-outs of the cluster. They are immutable.
type SignOuts struct {
	All    uint64            // passes from before this revision have ended
	Passes map[uint64]bool   // by ID
	Users  map[string]uint64 // likewise for users, by name

	Logouts map[uint64]uint64 // likewise for those whom the provider has signed out, by a mark of their Origin
}

// Ended reports whether a pass was signed out. A nil SignOuts has ended none.
func (s *SignOuts) Ended(id uint64, user string, revision uint64) bool {
	return s != nil && (revision < s.All || s.Passes[id] || revision < s.Users[user])
}

// LoggedOut reports whether the provider has signed out whom a pass of that revision is from.
func (s *SignOuts) LoggedOut(o Origin, revision uint64) bool {
	return s != nil && (revision < s.Logouts[o.Subject] || revision < s.Logouts[o.Session])
}
