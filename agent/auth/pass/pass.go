package pass

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"slices"
	"time"
)

// Limits that keep the sign-in cookie small enough for browsers.
const (
	MaxGroups = 300
	MaxField  = 256 // bytes per string
	maxClaims = 8
)

// Pass is the content of a sign-in cookie, which identifies a signed-in user.
type Pass struct {
	ID       uint64    // the same for as long as the browser stays signed in
	Host     string    // the host for which it is valid, in lowercase and without a port
	Provider string    // name of the provider that authenticated the user
	Subject  string    // the provider's ID for the user, which unlike the name never changes
	Name     string    // the name used in sessions, rules and logs
	At       time.Time // when the provider last confirmed the user, in whole seconds
	Revision uint64    // state revision at that time; only later sign-outs apply
	Groups   []uint64  // hashes of the user's groups: see In
	Claims   []Claim   // claims that may be passed to engines, sorted by name
	Salt     uint64    // salt of the group hashes if they were computed before ID was known; otherwise 0
	Session  uint64    // SessionMark of the browser's session at the provider; 0 if unknown
	Password time.Time // when the user entered the password, if At is a later recheck; otherwise zero
	Until    time.Time // when the provider wants the sign-in to end, in whole seconds; zero if it sets no limit
}

// End returns when the sign-in expires, given the configured lifetime of sign-ins.
func (p *Pass) End(life time.Duration) time.Time {
	end := p.Began().Add(life)
	if !p.Until.IsZero() && p.Until.Before(end) {
		return p.Until
	}
	return end
}

// Began returns when the user actually signed in, ignoring later rechecks without a password.
func (p *Pass) Began() time.Time {
	if p.Password.IsZero() {
		return p.At
	}
	return p.Password
}

// Origin holds the hashes of the user and of the provider's session. A provider's sign-out notification names one of them.
type Origin struct{ Subject, Session uint64 }

// Origin returns the hashes by which the provider can end this sign-in.
func (p *Pass) Origin() Origin {
	return Origin{SubjectMark(p.Subject), cmp.Or(p.Session, UnknownSessionMark(p.Subject))}
}

// UnknownSessionMark returns the session hash shared by all sign-ins of a user for which the provider sent no session ID.
func UnknownSessionMark(subject string) uint64 { return originMark("unknown session\x00", subject) }

// SubjectMark returns an 8-byte hash of a provider's user ID.
func SubjectMark(subject string) uint64 { return originMark("subject\x00", subject) }

// SessionMark returns an 8-byte hash of a provider's session ID, or 0 if that is empty.
func SessionMark(session string) uint64 { return originMark("session\x00", session) }

func originMark(kind, name string) uint64 {
	if name == "" {
		return 0
	}
	sum := sha256.Sum256([]byte(kind + name))
	return binary.BigEndian.Uint64(sum[:])
}

// Claim is an additional attribute of the user, supplied by the provider.
type Claim struct{ Name, Value string }

// NameGroups stores the first MaxGroups of the user's groups, and returns how many it left out.
func (p *Pass) NameGroups(groups []string) (left int) {
	p.Groups = nil
	for _, g := range groups[:min(len(groups), MaxGroups)] {
		p.Groups = append(p.Groups, p.mark(g))
	}
	return len(groups) - len(p.Groups)
}

// In reports whether the user is in a group.
func (p *Pass) In(group string) bool { return slices.Contains(p.Groups, p.mark(group)) }

// mark returns an 8-byte hash of a group name. The hash need not hide the name, because the cookie is encrypted. It is salted with
// the ID or Salt, so that an attacker cannot search for a group name that collides with another.
func (p *Pass) mark(group string) uint64 {
	sum := sha256.Sum256(append(binary.BigEndian.AppendUint64(nil, cmp.Or(p.Salt, p.ID)), group...))
	return binary.BigEndian.Uint64(sum[:])
}

// Tag bytes of an encoded Pass (see the package documentation). The optional fields come first, each with its own tag.
const (
	form         = 1
	formPassword = 2
	formSalt     = 3
	formSession  = 4
	formUntil    = 5 // from feature level 10 on
)

var errPass = errors.New("it is not a valid sign-in cookie")

// Encode serializes the Pass for sealing. It fails if a field exceeds its limit.
func (p *Pass) Encode() ([]byte, error) {
	if len(p.Groups) > MaxGroups || len(p.Claims) > maxClaims {
		return nil, errors.New("too many groups or claims for a sign-in cookie")
	}
	var b []byte
	if !p.Password.IsZero() {
		b = binary.BigEndian.AppendUint64([]byte{formPassword}, uint64(p.Password.Unix())) //nolint:gosec // decoding reverses it
	}
	if p.Salt != 0 {
		b = binary.BigEndian.AppendUint64(append(b, formSalt), p.Salt)
	}
	if p.Session != 0 {
		b = binary.BigEndian.AppendUint64(append(b, formSession), p.Session)
	}
	if !p.Until.IsZero() {
		b = binary.BigEndian.AppendUint64(append(b, formUntil), uint64(p.Until.Unix())) //nolint:gosec // decoding reverses it
	}
	b = append(b, form)
	b = binary.BigEndian.AppendUint64(b, p.ID)
	b = binary.BigEndian.AppendUint64(b, uint64(p.At.Unix())) //nolint:gosec // decoding reverses it
	b = binary.BigEndian.AppendUint64(b, p.Revision)
	texts := []string{p.Host, p.Provider, p.Subject, p.Name}
	for _, c := range p.Claims {
		texts = append(texts, c.Name, c.Value)
	}
	b = append(b, byte(len(p.Claims)))
	for _, s := range texts {
		if len(s) > MaxField {
			return nil, errors.New("a name or claim of more than 256 bytes is too long for a sign-in cookie")
		}
		b = binary.BigEndian.AppendUint16(b, uint16(len(s))) //nolint:gosec // at most MaxField
		b = append(b, s...)
	}
	for _, g := range p.Groups {
		b = binary.BigEndian.AppendUint64(b, g)
	}
	return b, nil
}

// Decode parses the output of Pass.Encode.
func Decode(b []byte) (*Pass, error) {
	const fixed = 1 + 3*8 + 1
	// optional reads a field that Encode omits if it equals none. If such a field is present anyway, it stays in b and decoding
	// fails.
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

// SignOuts holds what overrules sign-in cookies: the cluster's sign-outs, and the current groups of local users. It is immutable.
type SignOuts struct {
	All    uint64            // all sign-ins from before this revision have ended
	Passes map[uint64]bool   // ended sign-ins, by Pass.ID
	Users  map[string]uint64 // like All, by user name

	Logouts map[uint64]uint64 // like All, for sign-outs by the provider, by a hash in Origin

	Local map[string]func(group string) bool // replaces Pass.In, by Pass.Subject

	Tokens map[uint64]func(group string) bool // the current groups of user tokens, by their number in Passes
}

// TokenKeeps reports whether a program's token still has one of the groups that it had when it was checked. s may be nil.
func (s *SignOuts) TokenKeeps(id uint64, group string) bool {
	return s == nil || s.Tokens[id] == nil || s.Tokens[id](group)
}

// InGroup reports whether the user of a sign-in is in a group now. s may be nil.
func (s *SignOuts) InGroup(p *Pass, group string) bool {
	if s != nil && s.Local[p.Subject] != nil {
		return s.Local[p.Subject](group)
	}
	return p.In(group)
}

// Ended reports whether a sign-in has been signed out. It returns false if s is nil.
func (s *SignOuts) Ended(id uint64, user string, revision uint64) bool {
	return s != nil && (revision < s.All || s.Passes[id] || revision < s.Users[user])
}

// LoggedOut reports whether the provider has signed out the user or session in o after the given revision.
func (s *SignOuts) LoggedOut(o Origin, revision uint64) bool {
	return s != nil && (revision < s.Logouts[o.Subject] || revision < s.Logouts[o.Session])
}
