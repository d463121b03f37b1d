package door

import (
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/fsm/peer"
)

// write encodes the claim in the headers that agents send each other.
func (c claim) write(h http.Header) {
	set := func(name, value string) {
		if value != "" {
			h[name] = []string{value}
		}
	}
	set(fieldSession, c.session.String())
	set(fieldEngine, c.engine)
	set(fieldOpen, string(c.open))
	set(fieldDocument, url.QueryEscape(c.document))
	set(fieldDoor, c.door)
	set(fieldMovedFrom, c.movedFrom)
	set(fieldLeft, c.left.String())
	if c.moves > 0 {
		set(fieldMoves, strconv.Itoa(int(c.moves)))
	}
	if c.decided != 0 {
		set(fieldDecided, strconv.FormatInt(int64(c.decided), 10))
	}
	if c.age > 0 {
		set(fieldAge, strconv.FormatInt(int64(c.age/time.Second), 10))
	}
	set(fieldSiblings, c.siblings)
	set(fieldUser, url.QueryEscape(c.user))
	if c.pass.id != 0 {
		mark := c.pass.bytes()
		set(fieldPass, hex.EncodeToString(mark[:]))
	}
	if c.client.IsValid() {
		set(fieldClient, c.client.String())
	}
}

// agentClaim holds the unparsed claim headers of another agent's request, and the node to relay it to.
type agentClaim struct {
	session, engine, open, age, decided, client, door, movedFrom, left, moves, via, siblings []byte

	document, user []byte // decoded
	pass           passMark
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
		}
	}
}

func (c *agentClaim) readPass(v []byte) passMark {
	var b [markLen]byte
	if len(v) == 2*markLen {
		if _, err := hex.Decode(b[:], v); err == nil {
			return readMark(b)
		}
	}
	c.err = errors.New("malformed sign-in in claim")
	return passMark{}
}

func (c *agentClaim) decoded(r *request, v []byte) []byte {
	if !wellEscaped(v) {
		c.err = fmt.Errorf("malformed escape in claim: %q", v)
		return nil
	}
	begin := len(r.scratch)
	r.scratch = appendUnescaped(r.scratch, v, true)
	return r.scratchSince(begin)
}

// bound returns the session ID and reports whether the other agent expects the session to be already open on this node.
func (c *agentClaim) bound() (SessionID, bool) {
	var id SessionID
	if c.err != nil || len(c.session) != 2*len(id) || len(c.open)+len(c.movedFrom)+len(c.via) > 0 {
		return id, false
	}
	_, err := hex.Decode(id[:], c.session)
	return id, err == nil
}

// claim parses and validates the headers.
func (c *agentClaim) claim(from peer.ID) (claim, error) {
	out := claim{
		engine: string(c.engine), open: opening(c.open), document: string(c.document), user: string(c.user), pass: c.pass,
		door: string(c.door), movedFrom: string(c.movedFrom), left: parseDeparture(string(c.left)), from: from, siblings: string(c.siblings),
	}
	switch out.open {
	case "", openNew, openMove, openKey:
	default:
		return out, fmt.Errorf("unknown open mode %q in claim", out.open)
	}
	if c.err != nil {
		return out, c.err
	}
	if !peer.ValidName(out.engine) {
		return out, errors.New("claim names no engine")
	}
	var err error
	if out.session, err = ParseSessionID(string(c.session)); err != nil {
		return out, err
	}
	if len(c.age) > 0 {
		if out.age, err = readAge(string(c.age)); err != nil {
			return out, err
		}
	}
	if len(c.decided) > 0 {
		n, err := strconv.ParseInt(string(c.decided), 10, 64)
		if err != nil {
			return out, fmt.Errorf("decision time in claim: %w", err)
		}
		out.decided = stamp(n)
	}
	if len(c.moves) > 0 {
		n, err := strconv.ParseUint(string(c.moves), 10, 16)
		if err != nil {
			return out, fmt.Errorf("move count in claim: %w", err)
		}
		out.moves = uint16(n)
	}
	if len(c.client) > 0 {
		if out.client, err = netip.ParseAddr(string(c.client)); err != nil {
			return out, fmt.Errorf("client address in claim: %w", err)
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
		return 0, fmt.Errorf("age %q in claim is not a valid number of seconds", s)
	}
	return time.Duration(seconds) * time.Second, nil
}

// tell replaces the X-Usher-* headers with those that describe the session to the engine.
func (c claim) tell(h http.Header) {
	dropUsher(h)
	h[fieldSession] = []string{c.session.Short()}
	if c.door != "" {
		h[fieldDoor] = []string{c.door}
	}
	if c.movedFrom != "" {
		h[fieldMovedFrom] = []string{c.movedFrom}
	}
}
