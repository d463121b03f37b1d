package door

import (
	"bytes"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/portal"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// request is the door's interpretation of a request. It is built once from the headers that http1 has parsed, and both paths use
// it:
//
//	HTTP/1.x ─────────────────────► headers ─► request ─► fast path ─────► engine, or its owner
//	HTTP/2 ─► written as HTTP/1.1 ──┘             │           │ failed
//	                                              └───────────┴► exchange ─► engine, or its owner
//	                                           not simple
//
// Each header, cookie, path and address is interpreted by one function, so a change there applies to both paths.
//
// A request points into its connection's buffer and is reused. It is valid only until the response has been sent, so copy anything
// that must live longer.
type request struct {
	*http1.Request // the request line and headers

	conn    *clientConn
	set     *Settings        // the settings when the request arrived
	signIn  *signin.Settings // the application's settings, or the host's for the door's own pages
	began   time.Time
	sampled bool // selected for the access log

	actions       []fieldAction // one for each header
	needsSlowPath bool          // a header needs more than forwarding
	hasMarkedTag  bool          // If-None-Match has the ETag of a compressed response
	withheld      int           // 1 + the index of a dropped identity header from a trusted network; 0 for none
	lastHop       bool          // an OPTIONS request with Max-Forwards: 0
	preflight     bool          // a CORS preflight that passes without a user
	target        target
	plainPath     bool        // the path satisfies isPlain
	prefix        []byte      // the prefix stripped from Path; see ApplicationSettings.StripPrefix
	mount         string      // the application's path prefix, whether or not it is stripped
	sharesItsHost bool        // the host is divided among applications by paths
	hasTwoHosts   bool        // X-Forwarded-Host differs from a Host that names an application
	leavesHost    bool        // X-Forwarded-Host selects another application than the one that Host names
	hostPath      string      // the path of the document that has the requested host to itself
	publicPath    []byte      // Path before hostPath was added
	page          portal.Page // with toPortal
	signInPage    string      // with toSignIn: the result of signin.Route
	formerPortal  bool        // the path is that of another product's portal, which an engine may serve
	url           []byte      // the URL that the user requested; nil unless it goes into Settings.URLHeader
	id            []byte
	client        client
	cookies       []sessionCookie
	cookieFields  int
	cookieLine    *cookieLine // the connection's cache entry for the only Cookie header
	userCookie    userCookie
	tokenField    int // 1 + the index of a header that may hold a program's token; 0 for none

	document []byte        // the document key; empty if the request names none
	otherKey []byte        // the case-sensitive document key, if it differs
	user     []byte        // empty for an anonymous user
	groups   string        // the groups of a user without a sign-in cookie; see AssertionSettings.WithGroups
	signedIn *knownPass    // the user's sign-in cookie or token
	refused  *page.Problem // why the request must not be forwarded, or nil

	tokenEnds time.Time               // see streamEnd, for the user's JWT; zero for other sources of users
	inGroup   func(group string) bool // the user's groups according to a forward authentication service, or nil

	grants *grant.Holder // the user's grants; nil if there are none or they were not looked up
	access grant.Request // the requested path and documents, for the grant check

	loose     bool // set only during readLoosely
	ambiguous bool // access is one of several readings; see readLoosely

	denied *page.Problem // the denial to send if the request continues without a recheck

	claim agentClaim // set for requests from other agents

	scratch    []byte   // buffer for decoded or converted values
	meanings   [][]byte // buffer for meaningsOf
	rewritings int      // how many of them precede those for index files, apart from the path itself
}

var requests = sync.Pool{New: func() any { return &request{scratch: make([]byte, 0, 512)} }}

// maxScratch is the largest buffer that is returned to a pool.
const maxScratch = 128 << 10

func (d *Door) newRequest(c *clientConn, q *http1.Request) *request {
	r := requests.Get().(*request)
	r.Request, r.conn, r.set, r.began = q, c, d.settings(), d.cfg.Now()
	return r
}

// free returns the request to the pool.
func (r *request) free() {
	if cap(r.scratch) > maxScratch {
		return
	}
	clear(r.cookies)
	clear(r.meanings)
	*r = request{
		scratch: r.scratch[:0], actions: r.actions[:0], cookies: r.cookies[:0], access: grant.Request{Documents: r.access.Documents[:0]},
		meanings: r.meanings[:0],
	}
	requests.Put(r)
}

// scratchSince returns what has been appended to r.scratch since it had the given length.
func (r *request) scratchSince(since int) []byte {
	return r.scratch[since:len(r.scratch):len(r.scratch)]
}

// readUser parses and checks a user's request. The caller must free the result.
func (d *Door) readUser(c *clientConn, q *http1.Request) *request {
	r := d.newRequest(c, q)
	r.sampled = d.sample(r.set)
	if q.Host == nil { // HTTP/1.0 without Host: use the local address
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
		d.logDroppedIdentity(r)
	}
	d.nameRequest(r)
	r.readURL()
	path := r.Path
	switch r.target = d.targetOf(r); {
	case r.leavesHost:
		d.refuseOtherHost(r)
	case r.needsHTTPS(): // This precedes the check of the network, which a CA need not pass.
		r.target, r.Path = toHTTPS, path // targetOf may have stripped a prefix
		if !r.reaches(r.set) {
			r.set = r.set.named("")
		}
	case !r.reaches(r.set) && !r.neededByReached(): // Hide an application that is not meant for this edge or port.
		r.target, r.set = toNotFound, r.set.named("") // The page must not show the application's branding.
	case r.networkDenied():
		r.refused = problemNetwork
	case r.target != toEngine && r.target != toPortal: // the door's other pages need none of the checks below
	// Browsers reuse an HTTP/2 connection for other hosts. If this host has HTTP/2 turned off, make them reconnect (RFC 9113 9.1.2).
	case c.parent != nil && !r.set.HTTP2:
		r.refused = page.Misdirected
	case r.set.Application.closed != nil:
		r.refused = r.set.Application.closed
	case d.cfg.Directory() == nil || !d.sealer.Ready():
		r.refused = page.NotReady
	case r.target == toPortal:
		r.refused = d.identifyUser(r)
	case r.mayLeaveEnginePrefix(), r.mayReachNeighbor(path, d.cfg.Rules):
		r.refused = page.AmbiguousURL
	case r.set.PassPreflights && r.set.private() && r.isPreflight():
		r.preflight, r.needsSlowPath = true, true
	default:
		// A user who is only due for a recheck may still continue, so the document is needed then too.
		if r.refused = d.identifyUser(r); r.refused == nil || len(r.user) > 0 {
			r.readDocument()
		}
		if r.set.Grants != nil {
			r.authorize(d.cfg.Rules)
		}
	}
	if r.set.Guard != nil {
		d.guard(r)
	}
	return r
}

// readAgent parses a request from another agent. It trusts the checks of the entry door. The caller must free the result.
func (d *Door) readAgent(c *clientConn, q *http1.Request) *request {
	r := d.newRequest(c, q)
	for i := range q.Len() {
		r.actions = append(r.actions, r.readAgentField(i))
	}
	r.claim.read(r)
	if r.set.applications != nil {
		if e := d.owner.Engines()[string(r.claim.engine)]; e != nil {
			r.set = r.set.OfEngine(e.Name())
		} else if r.claim.via != nil { // the request will be relayed to the engine's owner
			r.set = r.set.OfEngine(string(r.claim.engine))
		}
	}
	d.nameRequest(r)
	if d.isPrivate(q.Path) {
		r.target = toNotFound
	}
	return r
}

// nameRequest assigns a request ID unless a proxy has sent one.
func (d *Door) nameRequest(r *request) {
	if r.id == nil {
		begin := len(r.scratch)
		r.scratch = d.ids.append(r.scratch)
		r.id = r.scratchSince(begin)
	}
}

// sessionSignIn returns the identifiers of the user's sign-in, or the zero value.
func (r *request) sessionSignIn() session.SignIn {
	if r.signedIn == nil {
		return session.SignIn{}
	}
	return *r.signedIn.mark
}

// plain reports whether the request needs only forwarding and has a body small enough to buffer, as the fast path requires.
func (r *request) plain() bool {
	return !r.needsSlowPath && !r.WebSocket && !r.ExpectContinue && !r.Chunked && r.ContentLength <= maxReplay && !r.conn.pinned()
}

// sessionNeed returns the kind of session that the request would open. For a transient one, the entry door sets no cookie and the owner
// ends the session.
func (r *request) sessionNeed() session.Need {
	switch string(r.Method) {
	case http.MethodOptions, http.MethodHead: // browsers send CORS preflights without cookies (Fetch, 4.8)
		return session.TransientNoSeat
	case http.MethodGet:
		switch string(r.Path) { // browsers and crawlers request these automatically
		case "/favicon.ico", "/robots.txt":
			return session.Transient
		}
		// Browsers fetch a web manifest without cookies. Only the path may say so, or a header would open any page without a seat.
		isManifest := bytes.HasSuffix(r.Path, []byte(".webmanifest")) || bytes.HasSuffix(r.Path, []byte("/manifest.json"))
		if isManifest && !r.WebSocket {
			return session.TransientNoSeat
		}
		if agent, ok := r.Get("user-agent"); ok && isMonitor(agent) {
			return session.Transient
		}
	}
	if r.fromEmbeddingPage() {
		return session.Transient
	}
	return session.Persistent
}

// isPlainGET reports whether the request is a GET other than a WebSocket handshake.
func (r *request) isPlainGET() bool { return string(r.Method) == http.MethodGet && !r.WebSocket }

// isMonitor reports whether a User-Agent belongs to a well-known monitor or health check. Unknown monitors open a session with each
// request, unless they use /usher/status.
func isMonitor(agent []byte) bool {
	agent = bytes.ToLower(agent)
	return slices.ContainsFunc([]string{
		// Load balancers come first, then monitors.
		"kube-probe", "healthcheck", "health-check", "health check", "health probe", "googlehc", "envoy/hc", "load balancer agent",
		"prometheus", "blackbox", "check_http", "nagios", "icinga", "zabbix", "uptime", "pingdom", "statuscake", "site24x7", "hetrixtools",
		"newrelicpinger", "datadogsynthetics", "checkly", "freshping", "updown.io", "gatus",
	}, func(name string) bool { return bytes.Contains(agent, []byte(name)) })
}

// isNotFound reports whether a status means that the resource does not exist, so that no session is needed.
func isNotFound(status int) bool { return status == http.StatusNotFound || status == http.StatusGone }

// noteSessionNeed records in the claim what kind of session the request needs. The entry door and the owner each compute this.
func (r *request) noteSessionNeed(c *session.Claim) {
	if c.Open == session.OpenNew || c.Open == session.OpenKey {
		c.Need, c.PlainGET = r.sessionNeed(), r.isPlainGET()
	}
}
