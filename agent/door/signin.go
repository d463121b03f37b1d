package door

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net/http"
	"time"
	"unique"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
)

// passMark is what the owner of a session has to know of its user's pass.
type passMark struct {
	id       uint64 // 0: the user has none
	revision uint64
	until    int64 // Unix seconds
	origin   pass.Origin
}

const markLen = 40

// signedOut reports whether the pass, which is that user's, has ended before its time.
func (m *passMark) signedOut(outs *pass.SignOuts, user string) bool {
	return outs.Ended(m.id, user, m.revision) || outs.LoggedOut(m.origin, m.revision)
}

func (m passMark) bytes() (b [markLen]byte) {
	binary.BigEndian.PutUint64(b[:], m.id)
	binary.BigEndian.PutUint64(b[8:], m.revision)
	binary.BigEndian.PutUint64(b[16:], uint64(m.until)) //nolint:gosec // read back as it was
	binary.BigEndian.PutUint64(b[24:], m.origin.Subject)
	binary.BigEndian.PutUint64(b[32:], m.origin.Session)
	return b
}

func readMark(b [markLen]byte) passMark {
	at := func(i int) uint64 { return binary.BigEndian.Uint64(b[8*i:]) }
	return passMark{at(0), at(1), int64(at(2)), pass.Origin{Subject: at(3), Session: at(4)}} //nolint:gosec // as bytes wrote it
}

// knownPass is a pass that was opened on a connection, to be compared from then on. It never changes. What each request looks at
// comes first: see grant.Holder.
type knownPass struct {
	by    *SignInSettings // under which it counts
	set   *Settings       // likewise: its grants, and what its engines are told
	outs  *pass.SignOuts
	keys  *Key                  // the first of those that there were: a removed server's open nothing any more
	asked unique.Handle[string] // the host that was asked, as the browser wrote it; all connections have the same few

	mark    *passMark // for the session's owner, who may keep it
	until   time.Time // by the door's clock
	recheck time.Time
	name    []byte
	may     grant.Holder // where there are grants

	groups   string // that engines are told of: see AssertionSettings
	asserted []byte // what engines are told, where that is lasting
	framed   bool   // it is that of a frame, and counts for some requests alone: see framePassOf

	value  string
	lapses time.Time  // before until where the application is strict
	pass   *pass.Pass // nil for a program's token
	next   *knownPass // that the connection has shown

	verified time.Time // when a program's token was checked
}

// maxKnownPasses bounds those of a connection: browsers use one for several hosts.
const maxKnownPasses = 4

// signOuts are those of the cluster.
func (d *Door) signOuts() *pass.SignOuts {
	if d.cfg.SignOuts == nil {
		return nil
	}
	return d.cfg.SignOuts()
}

// passKeys stands for the keys of passes: another pointer, other keys.
func (d *Door) passKeys() *Key {
	if keys := d.cfg.PassKeys(); len(keys) > 0 {
		return &keys[0]
	}
	return nil
}

// passOf is the pass of whoever asks; nil when there is none that counts. An error says that it may count in a moment.
func (d *Door) passOf(r *request) (*knownPass, error) {
	if k := r.cookieLine; k != nil && k.pass != nil && k.pass.counts(r, d.signOuts(), d.passKeys()) {
		return k.pass, nil // recallCookies has seen that it has not run out
	}
	kind := r.signIn.cookieKind()
	for i := range r.cookies {
		if c := &r.cookies[i]; c.is(cookie.Pass, kind) {
			return r.conn.pass(d, r, c)
		}
	}
	return d.framePassOf(r)
}

// counts reports whether nothing has changed for a request that comes with the same pass.
func (k *knownPass) counts(r *request, outs *pass.SignOuts, keys *Key) bool {
	return k.by == r.signIn && k.set == r.set && k.outs == outs && k.keys == keys && k.asked.Value() == string(r.client.host)
}

// pass opens a pass, or remembers that it did: only what the connection has not shown before costs an allocation.
func (c *clientConn) pass(d *Door, r *request, in *sessionCookie) (*knownPass, error) {
	c = c.memory()
	outs, keys := d.signOuts(), d.passKeys()
	c.mu.Lock()
	defer c.mu.Unlock()
	known := 0
	for k := c.passes; k != nil; k = k.next {
		known++
		if k.counts(r, outs, keys) && k.value == string(in.value) && k.framed == (in.as == crossCookie) {
			if r.began.Before(k.until) {
				return k, nil
			}
			return nil, nil
		}
	}
	k, err := d.openPass(r, in, outs)
	if k == nil {
		return nil, err
	}
	if k.keys = keys; known < maxKnownPasses {
		k.next = c.passes
	}
	c.passes = k
	return k, nil
}

func (d *Door) openPass(r *request, in *sessionCookie, outs *pass.SignOuts) (*knownPass, error) {
	plain, handed, err := d.unsealPass(in)
	if errors.Is(err, pass.ErrNewKey) {
		return nil, err
	}
	if err != nil {
		return nil, nil
	}
	p, err := pass.Decode(plain)
	s, lenient := r.signIn, *r.signIn
	lenient.Strict = false // see identifyByPass
	if err != nil || !lenient.counts(p, s.passHost(string(r.client.host)), outs, d.wall()) {
		return nil, nil
	}
	now, wall, end := d.cfg.Now(), d.wall(), s.end(p)
	k := &knownPass{
		by: s, set: r.set, asked: unique.Make(string(r.client.host)), outs: outs, value: string(in.value), pass: p, name: []byte(p.Name), mark: &passMark{p.ID, p.Revision, end.Unix(), p.Origin()},
		until: now.Add(lenient.end(p).Sub(wall)), lapses: now.Add(end.Sub(wall)), recheck: now.Add(s.Recheck - wall.Sub(p.At)),
	}
	if in.as == crossCookie {
		k.forFrame(now, wall.Sub(handed))
	}
	k.noteGroups(r, p.In)
	return k, nil
}

// noteGroups finds out what follows from the groups that the user is in.
func (k *knownPass) noteGroups(r *request, in func(group string) bool) {
	if r.set.Grants != nil {
		k.may = *r.set.Grants.Holder(string(k.name), in)
	}
	a := &r.set.Assertion
	if k.groups = a.groupsOf(in); a.lasting {
		k.asserted = a.value(k.name, k.groups)
	}
}

// identifyByPass finds out who is signed in. The slow path deals with problemSignIn: see exchange.signIn.
func (d *Door) identifyByPass(r *request) *problem {
	k, err := d.passOf(r)
	// Here alone: the pass goes on at other applications, so who signs out here, or in again, must still be known by it.
	if r.signIn.Strict && k != nil && !r.began.Before(k.lapses) {
		k = nil
	}
	if k != nil && !k.framed && r.set.frames() != nil && !r.speaksForUser() {
		k = nil
	}
	if r.tokenField != 0 {
		var pr *problem
		if k, pr = d.programOf(r, k); pr != nil {
			return pr
		}
	}
	switch {
	case k == nil && err != nil:
		return problemPassKey
	case k != nil:
		if r.user, r.signedIn = k.name, k; r.set.Grants != nil {
			r.may = &k.may
		}
		if !r.began.Before(k.recheck) && r.startsRecheck() {
			return problemSignIn
		}
		return nil
	case r.hidesItsSite():
	case r.signIn.Open, r.set.Grants != nil: // which may let anyone in
		return nil
	}
	return problemSignIn
}

// startsRecheck reports whether the request of a user who is due for a recheck waits for it: it loads a page or a frame. If no site
// may frame the application and the provider has a page of its own, a frame could only ask the user to leave. The frames that the
// application's own pages load are spared that.
func (r *request) startsRecheck() bool {
	if r.loadsFrame() {
		return r.signIn.Frames != nil || r.signIn.Accounts != nil || !r.fromOwnPage()
	}
	return r.wants() == aPage
}

// wanted is what a browser does with the answer.
type wanted uint8

const (
	data       wanted = iota // it is for a script, or no browser asks
	aPage                    // it shows in the window
	aFrame                   // it shows within another page
	afterAForm               // it shows in the window, and the request has a body that would be lost
)

// wants finds out what the answer is for. Browsers say so (Fetch Metadata), but not in cleartext.
func (r *request) wants() wanted {
	get := string(r.Method) == http.MethodGet
	dest, told := r.Get("sec-fetch-dest")
	switch string(dest) {
	case "document":
		told = false
	case "iframe", "frame", "embed", "object", "fencedframe":
		return aFrame
	}
	accept, _ := r.Get("accept")
	switch {
	case told, r.WebSocket, len(dest) == 0 && !bytes.Contains(accept, []byte("text/html")):
		return data
	case get:
		return aPage
	case string(r.Method) == http.MethodPost:
		return afterAForm
	}
	return data
}
