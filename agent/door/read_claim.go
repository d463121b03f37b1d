package door

import (
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// writeClaim encodes the claim in the headers that agents send each other.
func writeClaim(h http.Header, c session.Claim) {
	set := func(name, value string) {
		if value != "" {
			h[name] = []string{value}
		}
	}
	set(fieldSession, c.Session.String())
	set(fieldEngine, c.Engine)
	set(fieldOpen, string(c.Open))
	set(fieldTrace, string(c.Trace))
	set(fieldDocument, url.QueryEscape(c.Document))
	set(fieldDoor, c.Door)
	set(fieldMovedFrom, c.MovedFrom)
	set(fieldLeft, c.Left.String())
	set(fieldCookieOf, string(c.CookieNode))
	if c.Moves > 0 {
		set(fieldMoves, strconv.Itoa(int(c.Moves)))
	}
	if c.Decided != 0 {
		set(fieldDecided, strconv.FormatInt(int64(c.Decided), 10))
	}
	if c.Age > 0 {
		set(fieldAge, strconv.FormatInt(int64(c.Age/time.Second), 10))
	}
	if c.SeenHung {
		set(fieldHung, "1")
	}
	if c.WasClosed {
		set(fieldClosed, "1")
	}
	if c.IsLastTry {
		set(fieldLastTry, "1")
	}
	set(fieldSiblings, c.Siblings)
	set(fieldUser, url.QueryEscape(c.User))
	if c.SignIn.ID != 0 {
		mark := c.SignIn.Bytes()
		set(fieldPass, hex.EncodeToString(mark[:]))
	}
	if c.Client.IsValid() {
		set(fieldClient, c.Client.String())
	}
}

// agentClaim holds the unparsed claim headers of another agent's request, and the node to relay it to.
type agentClaim struct {
	session, engine, open, trace, age, decided, client, door, movedFrom, left, moves, via, siblings, hung, closed, lastTry []byte

	document, user []byte // decoded
	pass           session.SignIn
	err            error // why the headers are not a valid claim
}

// read collects the claim headers of a request. It ignores unknown ones, which later versions may send.
func (c *agentClaim) read(r *request) {
	for i, u := range r.actions {
		if u != claimField {
			continue
		}
		v := r.Value(i)
		switch name := r.Name(i)[len(usherPrefix):]; {
		case http1.EqualFold(name, "session"):
			c.session = v
		case http1.EqualFold(name, "engine"):
			c.engine = v
		case http1.EqualFold(name, "client"):
			c.client = v
		case http1.EqualFold(name, "door"):
			c.door = v
		case http1.EqualFold(name, "age"):
			c.age = v
		case http1.EqualFold(name, "document"):
			c.document = c.decoded(r, v)
		case http1.EqualFold(name, "user"):
			c.user = c.decoded(r, v)
		case http1.EqualFold(name, "pass"):
			c.pass = c.readPass(v)
		case http1.EqualFold(name, "open"):
			c.open = v
		case http1.EqualFold(name, "trace"):
			c.trace = v
		case http1.EqualFold(name, "decided"):
			c.decided = v
		case http1.EqualFold(name, "moved-from"):
			c.movedFrom = v
		case http1.EqualFold(name, "left"):
			c.left = v
		case http1.EqualFold(name, "moves"):
			c.moves = v
		case http1.EqualFold(name, "via"):
			c.via = v
		case http1.EqualFold(name, "siblings"):
			c.siblings = v
		case http1.EqualFold(name, "hung"):
			c.hung = v
		case http1.EqualFold(name, "closed"):
			c.closed = v
		case http1.EqualFold(name, "last-try"):
			c.lastTry = v
		}
	}
}

func (c *agentClaim) readPass(v []byte) session.SignIn {
	var b [session.SignInLen]byte
	if len(v) == 2*session.SignInLen {
		if _, err := hex.Decode(b[:], v); err == nil {
			return session.DecodeSignIn(b)
		}
	}
	c.err = errors.New("the sign-in from another door is malformed")
	return session.SignIn{}
}

func (c *agentClaim) decoded(r *request, v []byte) []byte {
	if !wellEscaped(v) {
		c.err = fmt.Errorf("session field %q from another door has a malformed escape", v)
		return nil
	}
	begin := len(r.scratch)
	r.scratch = appendUnescaped(r.scratch, v, true)
	return r.scratchSince(begin)
}

// bound returns the session ID and reports whether the other agent expects the session to be already open on this node.
func (c *agentClaim) bound() (session.ID, bool) {
	var id session.ID
	// Opening, moving and relaying a session all need the slow path.
	if c.err != nil || len(c.session) != 2*len(id) || len(c.open)+len(c.movedFrom)+len(c.via)+len(c.hung)+len(c.closed) > 0 {
		return id, false
	}
	_, err := hex.Decode(id[:], c.session)
	return id, err == nil
}

// claim parses and validates the headers.
func (c *agentClaim) claim(from peer.ID) (session.Claim, error) {
	out := session.Claim{
		Engine: string(c.engine), Open: session.OpenMode(c.open), Document: string(c.document), User: string(c.user), SignIn: c.pass,
		Door: string(c.door), MovedFrom: string(c.movedFrom), Left: session.ParseMove(string(c.left)), From: from,
		Siblings: string(c.siblings), Trace: session.TraceState(c.trace), SeenHung: len(c.hung) > 0, WasClosed: len(c.closed) > 0,
		IsLastTry: len(c.lastTry) > 0,
	}
	switch out.Open {
	case "", session.OpenNew, session.OpenMove, session.OpenKey:
	default:
		return out, fmt.Errorf("session open mode %q from another door is unknown", out.Open)
	}
	if c.err != nil {
		return out, c.err
	}
	if !peer.ValidName(out.Engine) {
		return out, errors.New("the session claim from another door names no engine")
	}
	var err error
	if out.Session, err = session.ParseID(string(c.session)); err != nil {
		return out, err
	}
	if len(c.age) > 0 {
		if out.Age, err = readAge(string(c.age)); err != nil {
			return out, err
		}
	}
	if len(c.decided) > 0 {
		n, err := strconv.ParseInt(string(c.decided), 10, 64)
		if err != nil {
			return out, fmt.Errorf("session placement time from another door: %w", err)
		}
		out.Decided = session.Stamp(n)
	}
	if len(c.moves) > 0 {
		n, err := strconv.ParseUint(string(c.moves), 10, 16)
		if err != nil {
			return out, fmt.Errorf("session move count from another door: %w", err)
		}
		out.Moves = uint16(n)
	}
	if len(c.client) > 0 {
		if out.Client, err = netip.ParseAddr(string(c.client)); err != nil {
			return out, fmt.Errorf("client address from another door: %w", err)
		}
	}
	return out, nil
}

// maxAge exceeds any valid session age, because session.max_life is at most a month.
const maxAge = 10 * 365 * 24 * time.Hour

// readAge parses a session age in seconds.
func readAge(s string) (time.Duration, error) {
	seconds, err := strconv.ParseInt(s, 10, 64)
	if err != nil || seconds < 0 || seconds > int64(maxAge/time.Second) {
		return 0, fmt.Errorf("session age %q from another door is not a valid number of seconds", s)
	}
	return time.Duration(seconds) * time.Second, nil
}

// describeSession replaces the X-Usher-* headers with those that describe the session to the engine.
func describeSession(h http.Header, c session.Claim) {
	dropUsher(h)
	h[fieldSession] = []string{c.Session.Short()}
	if c.Door != "" {
		h[fieldDoor] = []string{c.Door}
	}
	if c.MovedFrom != "" {
		h[fieldMovedFrom] = []string{c.MovedFrom}
	}
}

// maxSeatText limits the length of NoSeat.Text between agents.
const maxSeatText = 1 << 10

// fieldSiblings is the header that lists the browser's other sessions between agents.
const fieldSiblings = "X-Usher-Siblings"

// noteSiblings lists the other sessions of a browser that opens one. They prove that it is the machine which already uses its
// user's seat, even if its address has changed. For a guest, they include the session whose seat it shares.
func (x *exchange) noteSiblings(c *session.Claim) {
	if guest := c.Open == session.OpenKey && c.Session.IsGuest(); !guest && (c.Open != session.OpenNew || c.User == "") {
		return
	}
	var ids []string
	for _, t := range x.cookies.tokens() {
		ids = append(ids, session.ID(t.Session).String())
	}
	c.Siblings = strings.Join(ids, " ")
}

// writeSeat tells another door why there is no seat.
func writeSeat(h http.Header, e *session.NoSeat) {
	if e == nil {
		return
	}
	h.Set(fieldSeat, url.QueryEscape(strings.ToValidUTF8(e.Text[:min(len(e.Text), maxSeatText)], "")))
	h.Set(fieldSeatCause, string(e.Cause))
	if e.Free > 0 {
		h.Set(fieldSeatFree, strconv.FormatInt(max(e.Free.Milliseconds(), 1), 10))
	}
	if e.Away {
		h.Set(fieldSeatAway, "1")
	}
}

// readSeat parses the headers of writeSeat. It returns nil if there is no valid text.
func readSeat(get func(string) string) *session.NoSeat {
	text, err := url.QueryUnescape(get(fieldSeat))
	if err != nil || text == "" || len(text) > maxSeatText {
		return nil
	}
	cause := fsm.SeatCause(get(fieldSeatCause))
	return &session.NoSeat{Text: text, Free: millis(get(fieldSeatFree)), Away: get(fieldSeatAway) != "", Cause: cause}
}
