package door

import (
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door/portal"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// request is what the door understands of a request. It is read once, from the head that http1
// has parsed, and both ways go by it:
//
//	HTTP/1.x ────────────────────► head ─► request ─► fast path ─────► engine, or its owner
//	HTTP/2 ─► written as HTTP/1.1 ──┘         │           │ it failed
//	                                          └───────────┴► exchange ─► engine, or its owner
//	                                       not simple
//
// To change how a field, a cookie, a path or an address is understood, change the one function
// that reads it; both ways follow.
//
// A request points into the buffer of its connection, and is used again for others: it holds until
// it was answered. Copy what shall live longer.
type request struct {
	*http1.Request // the head

	conn    *clientConn
	set     *Settings       // in force when it came
	signIn  *SignInSettings // of its application, or for the door's own pages those of the host
	began   time.Time
	sampled bool // for the access log

	actions       []fieldAction // of the fields, in their order
	needsSlowPath bool          // a field asks for more than to be passed on
	withheld      int           // the number of a field by which a trusted network names a user, and which is dropped; 0 for none
	lastHop       bool          // an OPTIONS that is not to go on
	target        target        // of the path
	plainPath     bool          // isPlain was found to hold for it
	prefix        []byte        // what was before Path, which engines do not get: see Settings.Application.StripPrefix
	page          portal.Page   // with toPortal
	formerPortal  bool          // it asks for the portal of another product, which an engine may have
	id            []byte
	client        client
	cookies       []sessionCookie
	cookieFields  int
	cookieLine    *cookieLine // what the connection remembers of the only Cookie field
	userCookie    userCookie
	tokenField    int // the number of a field that may hold a program's token; 0 for none

	document []byte     // its key; empty when none is named
	otherKey []byte     // its key where the case of names counts, if that is another one
	user     []byte     // who asks; empty for nobody that is known
	groups   string     // of a user without a pass, as engines are told: see AssertionSettings.WithGroups
	signedIn *knownPass // by which pass
	refused  *problem   // why it may not go on to an engine; nil when it may

	may    *grant.Holder // what the user was granted; nil where there are no grants, or nobody has looked
	asked  grant.Request // what the request asks for; likewise
	denied *problem      // why it may not go on once the provider was asked who the user is

	claim agentClaim // where another agent brings it

	scratch []byte // for what is needed in another form than the head has it
}

// requests have the room that most need right behind them: each further page of memory is waited for.
var requests = sync.Pool{New: func() any {
	r := new(struct {
		request
		documents [1][]byte
		actions   [32]fieldAction
		cookies   [4]sessionCookie
		scratch   [512]byte
	})
	r.request = request{asked: grant.Request{Documents: r.documents[:0]}, actions: r.actions[:0], cookies: r.cookies[:0], scratch: r.scratch[:0]}
	return &r.request
}}

// maxScratch is what a buffer may have grown to for being kept.
const maxScratch = 128 << 10

func (d *Door) newRequest(c *clientConn, q *http1.Request) *request {
	r := requests.Get().(*request)
	r.Request, r.conn, r.set, r.began = q, c, d.settings(), d.cfg.Now()
	return r
}

// free ends the use of a request.
func (r *request) free() {
	if cap(r.scratch) > maxScratch {
		return
	}
	clear(r.cookies)
	*r = request{scratch: r.scratch[:0], actions: r.actions[:0], cookies: r.cookies[:0], asked: grant.Request{Documents: r.asked.Documents[:0]}}
	requests.Put(r)
}

// scratchSince is what was appended to scratch since it had that length.
func (r *request) scratchSince(since int) []byte {
	return r.scratch[since:len(r.scratch):len(r.scratch)]
}

// readUser reads a request of a user. Free it.
func (d *Door) readUser(c *clientConn, q *http1.Request) *request {
	r := d.newRequest(c, q)
	r.sampled = d.sample(r.set)
	if q.Host == nil { // HTTP/1.0: the name of this server is the address it was found by
		q.Host = []byte(c.LocalAddr().String())
	}
	r.client = client{peer: c.addr(), addr: c.addr(), host: q.Host, secure: c.overTLS(), trusted: c.trusts(r.set)}
	r.chooseApplication()
	r.signIn = r.set.SignIn
	var by proxyFields
	for i := range q.Len() {
		r.actions = append(r.actions, r.readField(i, &by))
	}
	if r.client.trusted {
		r.applyProxyFields(&by)
		d.tellWithheld(r)
	}
	d.nameRequest(r)
	switch r.target = d.targetOf(r); {
	case r.isFromElsewhere():
		r.refused = problemNetwork
	case r.target != toEngine && r.target != toPortal:
	case c.by != nil && !r.set.HTTP2: // browsers use one connection for several hosts (RFC 9113 9.1.2)
		r.refused = problemMisdirected
	case r.set.Application.closed != nil:
		r.refused = r.set.Application.closed
	case d.cfg.Directory() == nil || !d.sealer.Ready():
		r.refused = problemNotReady
	case r.target == toPortal:
		r.refused = d.identifyUser(r)
		r.readGranted()
	default:
		if r.refused = d.identifyUser(r); r.refused == nil || len(r.user) > 0 {
			r.readDocument()
		}
		if r.set.Grants != nil {
			d.judge(r)
		}
	}
	if r.set.Guard != nil {
		d.guard(r)
	}
	return r
}

// readAgent reads a request that another agent brings. What the door made of it where the user
// arrived is believed. Free it.
func (d *Door) readAgent(c *clientConn, q *http1.Request) *request {
	r := d.newRequest(c, q)
	for i := range q.Len() {
		r.actions = append(r.actions, r.readAgentField(i))
	}
	r.claim.read(r)
	if r.set.applications != nil {
		if e := d.owner.engines[string(r.claim.engine)]; e != nil {
			r.set = r.set.OfEngine(e.Name())
		} else if r.claim.via != nil { // to be passed on to the agent beside it
			r.set = r.set.OfEngine(string(r.claim.engine))
		}
	}
	d.nameRequest(r)
	if d.isPrivate(q.Path) {
		r.target = toNotFound
	}
	return r
}

// nameRequest gives it an ID unless a proxy has.
func (d *Door) nameRequest(r *request) {
	if r.id == nil {
		begin := len(r.scratch)
		r.scratch = d.ids.append(r.scratch)
		r.id = r.scratchSince(begin)
	}
}

// mark is that of the pass by which the user is signed in.
func (r *request) mark() passMark {
	if r.signedIn == nil {
		return passMark{}
	}
	return *r.signedIn.mark
}

// plain reports whether the fast path can take the request: nothing is asked for but to pass it on,
// and its body can be kept in memory.
func (r *request) plain() bool {
	return !r.needsSlowPath && !r.WebSocket && !r.ExpectContinue && !r.Chunked && r.ContentLength <= maxReplay && !r.conn.pinned()
}
