package session

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"math"
	"net/netip"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/fsm/peer"
)

// ID identifies a session in the cluster. It is 128 random bits or the hash of a client key. If users sign in, only the
// first half is random; see OwnedBy.
type ID [16]byte

// String returns the ID as 32 hex digits.
func (id ID) String() string { return hex.EncodeToString(id[:]) }

// Short returns the first half of the ID, for engines and logs. It distinguishes sessions but gives no access to them.
func (id ID) Short() string { return hex.EncodeToString(id[:8]) }

// Tag returns the short ID as a number, which tags the session's engine connections.
func (id ID) Tag() uint64 { return binary.BigEndian.Uint64(id[:8]) }

// ParseID reads what String wrote.
func ParseID(s string) (ID, error) {
	var id ID
	if len(s) != 2*len(id) {
		return id, fmt.Errorf("session id has %d characters, want %d", len(s), 2*len(id))
	}
	if _, err := hex.Decode(id[:], []byte(s)); err != nil {
		return ID{}, fmt.Errorf("session id: %w", err)
	}
	return id, nil
}

// OwnedBy binds the ID to a signed-in user by replacing its second half with a hash of the first half and the name. An owner that
// has lost its table in a restart can then adopt the session for that user only.
func (id ID) OwnedBy(user string) ID {
	sum := sha256.Sum256(append(id[:8:8], user...))
	copy(id[8:], sum[:8])
	return id
}

// Guest returns the ID of the session for anonymous requests that carry the cookie of the session id.
func (id ID) Guest() ID {
	sum := sha256.Sum256(id[:])
	return ID(sum[:16]).OwnedBy(guestName)
}

// IsGuest reports whether the ID belongs to a guest session; see Guest.
func (id ID) IsGuest() bool { return id == id.OwnedBy(guestName) }

// guestName marks the IDs that Guest returns. No user has this name.
const guestName = "\x00guest"

// NewID returns a random ID.
func NewID(random io.Reader) (ID, error) {
	var id ID
	if _, err := io.ReadFull(random, id[:]); err != nil {
		return id, fmt.Errorf("generate session id: %w", err)
	}
	return id, nil
}

// OpenMode says why a request opens a session. "" means that the session should already be open.
type OpenMode string

// The reasons for which a door asks an owner to open a session.
const (
	OpenNew  OpenMode = "new"
	OpenMove OpenMode = "move" // its engine or owner was lost
	OpenKey  OpenMode = "key"  // derived from a client key: open it unless it exists
)

// Need is the kind of session that a request without one needs. Sessions and seats are meant for users. Monitors and similar
// clients keep no cookies and would otherwise leave a session behind with every request.
type Need uint8

// The values of Need, from the most to the least costly.
const (
	Persistent      Need = iota // a normal session
	Transient                   // a session that ends with the response
	TransientNoSeat             // the same without a seat, because the response has no content
)

// Stamp is the time at which a door placed a session, in Unix nanoseconds of that door's clock. It is unique per door. 0 means
// none.
type Stamp int64

// StampAt is the stamp of a decision made at t; 0 for times before 1970.
func StampAt(t time.Time) Stamp { return Stamp(max(0, t.UnixNano())) }

// Claim is the description of a session that a door sends to the owner with each request.
type Claim struct {
	Session   ID
	Engine    string // name of the owner's engine
	Open      OpenMode
	Trace     TraceState
	Age       time.Duration
	Document  string
	User      string // "" for an anonymous user
	SignIn    SignIn
	Client    netip.Addr
	Door      string // node name of the door where the user arrived
	MovedFrom string // node name
	Left      Move
	Moves     uint16      // with OpenMove: the number of moves, including this one
	Attempt   MoveAttempt // set if an operator is moving the session here
	Decided   Stamp       // when the door chose the engine; 0 if it was not chosen for this request
	Siblings  string      // IDs of the browser's other sessions, separated by spaces
	SeenHung  bool        // another route has found the engine hung
	WasClosed bool        // the engine has closed a connection on this request, and may be about to close the other idle ones
	IsLastTry bool        // with WasClosed: if this attempt fails too, the user gets an error
	From      peer.ID     // the agent that sent the claim; not transmitted
	Need      Need        // derived from the request; not transmitted
	PlainGET  bool        // the request is a plain GET; not transmitted

	History    *History // set if the door adopts the session from another route; not transmitted
	CookieNode peer.ID  // with recovery: the node that the cookie names, if the session has left it
	AtHome     bool     // set by the owner if it is the document's home, which accepts sessions even while it drains
}

// Transient reports whether the session ends with the response. A session derived from a client key never does, because other requests
// may share it.
func (c *Claim) Transient() bool { return c.Open == OpenNew && c.Need != Persistent }

// defersSeat reports whether the session takes its seat only after the engine has responded. That applies if a plain GET for a document
// opens the session: the document may not exist, and a seat that was taken for it would be permanent.
func (c *Claim) defersSeat() bool {
	return c.begins() && c.PlainGET && c.Document != ""
}

// HasCookie reports whether the client has sent the cookie of this session.
func (c *Claim) HasCookie() bool { return c.Open == "" || c.Open == OpenMove }

// adopts reports whether the claim says that the session is open already.
func (c *Claim) adopts() bool { return c.Open == "" || c.Trace == TraceOpen }

// begins reports whether the session that the claim would open has not existed before.
func (c *Claim) begins() bool { return !c.adopts() && c.Open != OpenMove }

// leavesTrace reports whether the session gets its trace as soon as it opens. Any other gets it once it is used again.
func (c *Claim) leavesTrace() bool {
	return c.Trace != "" || !c.Transient() && !c.isGuest()
}

// onTrial reports whether the session may belong to a client that keeps no cookies; see Session.abandoned.
func (c *Claim) onTrial() bool {
	return c.Open == OpenNew && c.PlainGET && c.User == "" && c.Trace == ""
}

func (c *Claim) isGuest() bool { return c.Open == OpenKey && c.Session.IsGuest() }

// byOperator reports whether an operator is moving the session here.
func (c *Claim) byOperator() bool { return c.Attempt != 0 }

// siblingIDs parses the IDs of the browser's other sessions.
func (c *Claim) siblingIDs() []ID {
	var ids []ID
	for text := range strings.FieldsSeq(c.Siblings) {
		if id, err := ParseID(text); err == nil {
			ids = append(ids, id)
		}
	}
	return ids
}

// SignIn identifies a user's sign-in cookie, so that the owner can act when it expires or is signed out.
type SignIn struct {
	ID       uint64 // 0 if the user is not signed in
	Revision uint64
	Until    int64 // Unix seconds
	Origin   pass.Origin
}

// SignInLen is the length of an encoded SignIn.
const SignInLen = 40

// SignedOut reports whether this sign-in of the user has been ended by a sign-out or a provider logout.
func (m *SignIn) SignedOut(outs *pass.SignOuts, user string) bool {
	return outs.Ended(m.ID, user, m.Revision) || outs.LoggedOut(m.Origin, m.Revision)
}

// WhySignedOut returns the reason for which a sign-in has ended, if SignedOut reports that it has.
func (m *SignIn) WhySignedOut(outs *pass.SignOuts) ending.Reason {
	if m.Revision < outs.All {
		return ending.ProviderChanged
	}
	return ending.SignedOut
}

// ProgramRevision is the SignIn.Revision of a program's token. It is the highest, so that a user's sign-outs do not end the sessions of
// the user's programs.
const ProgramRevision = math.MaxUint64

// Bytes returns the encoding that agents exchange.
func (m SignIn) Bytes() (b [SignInLen]byte) {
	binary.BigEndian.PutUint64(b[:], m.ID)
	binary.BigEndian.PutUint64(b[8:], m.Revision)
	binary.BigEndian.PutUint64(b[16:], uint64(m.Until)) //nolint:gosec // the conversion round-trips
	binary.BigEndian.PutUint64(b[24:], m.Origin.Subject)
	binary.BigEndian.PutUint64(b[32:], m.Origin.Session)
	return b
}

// DecodeSignIn decodes the output of SignIn.Bytes.
func DecodeSignIn(b [SignInLen]byte) SignIn {
	at := func(i int) uint64 { return binary.BigEndian.Uint64(b[8*i:]) }
	return SignIn{at(0), at(1), int64(at(2)), pass.Origin{Subject: at(3), Session: at(4)}} //nolint:gosec // the conversion round-trips
}

// SignInRef is the sign-in that comes with a request.
type SignInRef struct {
	SignIn   *SignIn // nil if there is none
	Borrowed bool    // the memory will be reused, so it must be copied; otherwise it is immutable and unique to this user
}

func (p SignInRef) value() SignIn {
	if p.SignIn == nil {
		return SignIn{}
	}
	return *p.SignIn
}

// ClientAddr is an IP address in text and parsed form. An address from another agent has only the text, because parsing allocates.
type ClientAddr struct {
	Text []byte
	IP   netip.Addr
}

// Parse returns the address, or the zero Addr if the text is invalid.
func (a ClientAddr) Parse() netip.Addr {
	if a.IP.IsValid() {
		return a.IP
	}
	addr, err := netip.ParseAddr(string(a.Text))
	if err != nil {
		return netip.Addr{}
	}
	return addr
}

// is reports whether a equals other.
func (a ClientAddr) is(other netip.Addr) bool {
	if a.IP.IsValid() {
		return a.IP == other
	}
	var text [64]byte
	return bytes.Equal(other.AppendTo(text[:0]), a.Text)
}
