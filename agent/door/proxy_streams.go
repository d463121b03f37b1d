package door

import (
	"bytes"
	"errors"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/wire/h2"
	"github.com/ushercluster/usher/agent/wire/resume"
	"github.com/ushercluster/usher/agent/wire/tunnel"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// proxiedWebSocket is an open WebSocket through this agent. The request's handler has returned, so it holds what is needed to count
// and log the request when the WebSocket closes.
type proxiedWebSocket struct {
	d         *Door
	w         *tunnel.Tunnel
	of        *session.Party
	ended     atomic.Bool      // End has been called, or the WebSocket has closed
	lease     *session.Lease   // nil unless the engine is local
	scripts   *session.Scripts // nil unless that engine is Streamlit
	user      bool             // the request is a user's, not another agent's
	resumable bool             // its page can replace it
	client    uint16           // with lease: see request.clientHash
	began     time.Time
	line      *accessLine // nil if the request is not logged
	warn      func()      // called shortly before the idle timeout; may be nil
	admission *admission  // nil for a request from another agent
}

// tunnel starts proxying a WebSocket between the client and resp's connection to node, and returns immediately. On success, g
// finishes the request when the WebSocket closes. On error, the caller must finish it. ping is 0 if the user is connected to
// another door.
func (d *Door) tunnel(p *reply, resp *upstream.Response, ping time.Duration, node peer.ID, g *proxiedWebSocket) error {
	cc, early, err := p.hijack(resp)
	if err != nil {
		_ = resp.Conn.Close()
		return &clientError{err}
	}
	t := p.req.set.Traffic
	if stream, ok := cc.Conn.(*h2.Conn); ok {
		// The shared HTTP/2 connection must tolerate a stalled client for as long as the WebSocket does.
		stream.Admit(p.req.keepAlive(), t.HeadTimeout)
	}
	if ping == 0 {
		t.WebSocketIdle = 0 // only the entry door enforces the idle timeout
	}
	if g.d = d; p.handOver != nil {
		p.handOver(g)
	}
	patience := t.HeadTimeout
	// The kernel drops a silent connection after a minute or after patience, whichever is longer. That must not happen during the
	// hold.
	if hold := p.req.set.hold(); hold > time.Minute/2 {
		patience = max(patience, 2*hold)
	}
	g.resumable = resp.Header[resume.Header] != nil
	g.enter()
	d.tunnels.Start(tunnel.Config{
		Client: cc, Server: resp.Conn, ClientBuffered: early, ServerBuffered: slices.Clone(resp.Buffered),
		Ping: ping, IdleTimeout: t.WebSocketIdle, WarnBefore: t.WebSocketIdleWarning, Warn: g.warn, End: g.leave,
		Observer: g.observe(p.req.Path), Patience: patience, Resumable: g.resumable,
	}, func(w *tunnel.Tunnel) { g.open(w, node) })
	return nil
}

// observe returns what measures the waits on a WebSocket with this path. Only the engine's own agent does.
func (ws *proxiedWebSocket) observe(path []byte) tunnel.Observer {
	switch {
	case ws.lease == nil:
		return nil
	case bytes.HasSuffix(path, []byte("/_stcore/stream")): // It is Streamlit, with any prefix, or as a deployed app.
		ws.scripts = &session.Scripts{Engine: ws.lease.Engine}
		return ws.scripts
	}
	return ws.lease.Engine
}

// enter counts the WebSocket as active.
func (ws *proxiedWebSocket) enter() {
	ws.d.active.enter()
	ws.d.metrics.websockets.Inc()
	ws.d.draining.countSocket(ws.resumable, 1)
	if ws.user {
		ws.d.metrics.inFlight.Inc()
	}
}

// open registers the WebSocket so that it can be closed when the door stops, its node is lost, its user loses access or its session ends.
// If the session has already ended, open starts closing the WebSocket.
func (ws *proxiedWebSocket) open(w *tunnel.Tunnel, node peer.ID) {
	ws.w = w
	ws.d.sockets.add(ws, socketTarget{node, ws.of})
	if ws.admission != nil {
		ws.admission.end = ws.End
		ws.d.admissions.add(ws.admission)
	}
	if ws.lease == nil {
		return
	}
	if over := ws.d.owner.Attach(ws.lease.Session, ws); over != 0 {
		ws.End(over)
	}
}

const (
	// closeServiceRestart is the close code that tells a WebSocket's client to reconnect (IANA's registry). A stopping door uses it too,
	// because clients such as JupyterLab take 1001, "going away", as final.
	closeServiceRestart = 1012
	// closeGrace is how long a WebSocket gets to finish its current frame.
	closeGrace = 5 * time.Second
)

// End implements session.Socket.
func (ws *proxiedWebSocket) End(why ending.Reason) {
	ws.report(why)
	// If only the connection is lost, a resumable page replaces it. Otherwise the page and the app's session must end too.
	if mayResume := why == ending.AgentStopped || why == ending.NodeLost; ws.resumable && !mayResume {
		ws.w.Shutdown(tunnel.CloseNormal, closeGrace)
	} else {
		ws.w.Shutdown(closeServiceRestart, closeGrace)
	}
}

// Upstream implements session.Socket.
func (ws *proxiedWebSocket) Upstream() transport.Socket { return ws.w.Server() }

// ClientClosed implements session.Socket.
func (ws *proxiedWebSocket) ClientClosed() bool { return ws.w.ClientClosed() }

// report reports the first reason for the WebSocket's end, unless that is 0.
func (ws *proxiedWebSocket) report(why ending.Reason) {
	if already := ws.ended.Swap(true); !already && why != 0 {
		ws.d.reportEnding(session.Ending{Party: *ws.of, What: session.EndedWebSocket, Why: why})
	}
}

// leave is called at the end of the WebSocket. It undoes enter and open, and writes the line in the
// access log.
func (ws *proxiedWebSocket) leave(s tunnel.Stats, err error) {
	d := ws.d
	defer d.active.leave()
	if why := endingOf(err); why != 0 || ws.w.SawClose() {
		ws.report(why)
	} else if !ws.ended.Swap(true) {
		d.reportIfLost(session.Ending{Party: *ws.of, What: session.EndedWebSocket})
	}
	d.sockets.remove(ws)
	d.admissions.remove(ws.admission)
	if ws.scripts != nil {
		ws.scripts.Stop(d.cfg.Now().UnixNano())
	}
	if ws.lease != nil {
		ws.recordHangup()
		d.owner.Detach(ws.lease.Session, ws, d.cfg.Now().UnixNano())
		ws.lease.End()
	}
	d.metrics.websockets.Dec()
	d.draining.countSocket(ws.resumable, -1)
	if !errors.Is(err, tunnel.ErrClosed) {
		d.recordTruncated(ws.of.Engine, "answer_cut", err)
	}
	if !ws.user {
		return
	}
	d.metrics.inFlight.Dec()
	took := d.cfg.Now().Sub(ws.began)
	d.metrics.countResponse(http.StatusSwitchingProtocols, took, false)
	if ws.line != nil {
		d.writeAccess(ws.line, http.StatusSwitchingProtocols, s.BytesToClient, took)
	}
}

// checkWebSocket returns the error page for an invalid WebSocket handshake, or nil. Other upgrades are ignored, as RFC 9110 7.8
// allows, because Java and curl initially offer h2c.
func checkWebSocket(r *http.Request) *page.Problem {
	err := upstream.ValidHandshake(r.Method, r.Header)
	switch {
	case errors.Is(err, upstream.ErrHandshakeVersion):
		return page.WebSocketVersion
	case err != nil, r.ContentLength != 0:
		return page.BadHandshake
	}
	return nil
}

// hijack takes over the client's connection and sends the 101 response. It also returns any bytes that the client has already sent.
func (p *reply) hijack(resp *upstream.Response) (*clientConn, []byte, error) {
	h := resp.Header.Clone()
	if p.edit != nil {
		p.edit(h)
	}
	p.addCookies(h)
	h["Connection"], h["Upgrade"] = []string{"Upgrade"}, []string{"websocket"}
	nc, rw, err := p.rc.Hijack()
	if err != nil {
		return nil, nil, err
	}
	cc, ok := nc.(*clientConn)
	if !ok {
		_ = nc.Close()
		return nil, nil, errors.New("hijacked a connection that the door did not accept")
	}
	p.status, cc.checked, cc.identified, cc.passes, cc.granted = http.StatusSwitchingProtocols, nil, identifiedUser{}, nil, nil
	early, err := rw.Reader.Peek(rw.Reader.Buffered())
	if err == nil {
		err = nc.SetDeadline(p.now().Add(p.idle + renewEvery))
	}
	if err == nil {
		_, err = nc.Write(appendSwitch(nil, h))
	}
	if err != nil {
		_ = nc.Close()
		return nil, nil, err
	}
	return cc, slices.Clone(early), nil
}

// appendSwitch appends a 101 response. The headers were validated when they were parsed.
func appendSwitch(b []byte, h http.Header) []byte {
	b = append(b, "HTTP/1.1 101 Switching Protocols\r\n"...)
	for name, values := range h {
		for _, v := range values {
			b = append(b, name...)
			b = append(b, ": "...)
			b = append(b, v...)
			b = append(b, "\r\n"...)
		}
	}
	return append(b, "\r\n"...)
}

// socketTarget says where a WebSocket leads.
type socketTarget struct {
	node peer.ID // the engine's node, or a relay
	*session.Party
}

// sockets are the open WebSockets of a door.
type sockets struct {
	mu      sync.Mutex
	open    map[session.Socket]socketTarget
	perNode map[peer.ID]int // number of open WebSockets per node
	closing bool
}

// add registers a WebSocket. If the door is stopping, it shuts the WebSocket down immediately.
func (s *sockets) add(w session.Socket, to socketTarget) {
	s.mu.Lock()
	if s.open == nil {
		s.open, s.perNode = map[session.Socket]socketTarget{}, map[peer.ID]int{}
	}
	s.open[w] = to
	s.perNode[to.node]++
	closing := s.closing
	s.mu.Unlock()
	if closing {
		w.End(ending.AgentStopped)
	}
}

func (s *sockets) remove(w session.Socket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	to, is := s.open[w]
	if !is {
		return
	}
	delete(s.open, w)
	if s.perNode[to.node]--; s.perNode[to.node] == 0 {
		delete(s.perNode, to.node)
	}
}

// any reports whether there is a WebSocket to an engine of that node.
func (s *sockets) any(node peer.ID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.perNode[node] > 0
}

func (s *sockets) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.open)
}

// of returns the WebSockets that pick selects.
func (s *sockets) of(pick func(socketTarget) bool) []session.Socket {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []session.Socket
	for w, to := range s.open {
		if pick(to) {
			out = append(out, w)
		}
	}
	return out
}

// stop shuts down all current and future WebSockets.
func (s *sockets) stop() {
	s.mu.Lock()
	s.closing = true
	s.mu.Unlock()
	session.CloseSockets(s.of(func(socketTarget) bool { return true }), ending.AgentStopped)
}

// isClosing reports whether stop has been called.
func (s *sockets) isClosing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closing
}

// admission records why a user's open WebSocket or event stream was allowed. The door ends the stream if it would now be refused
// because of changed grants, a new sign-in requirement, a sign-out or an expired token.
type admission struct {
	*session.Party
	edge      bool                // the user came through an edge
	unsigned  bool                // the user is not signed in and did not have to be
	pass      *session.SignIn     // nil if the user has no sign-in cookie
	tokenEnds time.Time           // see request.tokenEnds; a newer token extends it
	granted   *grantCheck         // nil if it is unclear what the stream accesses
	end       func(ending.Reason) // ends the stream; does not block
}

// grantCheck holds the inputs of a grant check, so that the check can be repeated.
type grantCheck struct {
	application string
	holder      *grant.Holder // nil until the application has grants
	access      grant.Request
	ambiguous   bool           // see request.ambiguous
	outs        *pass.SignOuts // as of the last check; they include the groups of local users

	// For the application's first grant:
	in       func(group string) bool
	patterns []Pattern // the patterns and names with which access was read
	names    document.Names
}

// admit returns the admission for a request that has become a stream. The caller must set its end.
func (r *request) admit(of *session.Party) *admission {
	a := &admission{Party: of, edge: r.conn.edge, unsigned: r.signedIn == nil && !r.set.needsSignIn(), tokenEnds: r.tokenEnds}
	in := r.inGroup
	if k := r.signedIn; k != nil {
		a.pass, in = k.mark, k.in
	}
	if r.set.Grants == nil && !r.readUncheckedAccess() {
		return a
	}
	a.granted = &grantCheck{
		application: r.set.Application.Name, holder: r.grants, access: grant.Request{Path: bytes.Clone(r.access.Path)},
		in: in, patterns: r.set.Session.Documents, names: r.set.Session.Names, ambiguous: r.ambiguous,
	}
	for _, name := range r.access.Documents {
		a.granted.access.Documents = append(a.granted.access.Documents, bytes.Clone(name))
	}
	a.granted.access.Rewritten = r.access.Rewritten
	for _, alias := range r.access.Aliases {
		a.granted.access.Aliases = append(a.granted.access.Aliases, bytes.Clone(alias))
	}
	return a
}

// readUncheckedAccess is readAccess for an application without grants, whose engines also get the headers that replace the path.
func (r *request) readUncheckedAccess() bool {
	for i := range r.Len() {
		if renamesPath(r.Name(i)) {
			return false
		}
	}
	return r.readAccessAgain()
}

// stillAllowed reports whether the current settings still allow the stream.
func (a *admission) stillAllowed(set *Settings, outs *pass.SignOuts) bool {
	g, now := a.granted, set.OfEngine(a.Engine.Name()) // The engine's application may have changed since the stream began.
	if g != nil && g.holder != nil {
		now = set.named(g.application)
	}
	switch {
	case now == nil, a.edge && !now.Published:
		return false
	case now.User.Required:
		return a.User != ""
	case now.Grants == nil:
		return !a.unsigned || !now.needsSignIn()
	case g == nil, g.holder == nil && !a.meansTheSameIn(now): // The stream cannot be checked. An authorized client reconnects.
		return false
	case g.ambiguous && !now.Grants.IsUniform(): // A grant for a part may cover what the engine has understood.
		return false
	case g.holder == nil && a.User == "":
		g.holder = now.Grants.Nobody()
	case g.holder == nil:
		g.holder = now.Grants.Holder(a.User, g.in)
	case g.holder.Of() == now.Grants && (a.pass == nil || g.outs == outs): // neither grants nor groups have changed since the last check
		return true
	default:
		g.holder = g.holder.Under(now.Grants)
	}
	g.outs = outs
	return g.holder.Judge(&g.access).By != ""
}

// meansTheSameIn reports whether the recorded user and documents are still what the settings would find in the stream's request.
func (a *admission) meansTheSameIn(now *Settings) bool {
	g, sameSource := a.granted, a.User == "" || (a.pass != nil) == (now.SignIn != nil)
	return sameSource && g.application == now.Application.Name && g.names == now.Session.Names &&
		reflect.DeepEqual(g.patterns, now.Session.Documents)
}

// needsSignIn reports whether all users must sign in. It is false if there are grants, because they may allow anonymous users.
func (s *Settings) needsSignIn() bool { return s.SignIn != nil && !s.SignIn.Open && s.Grants == nil }

// admissions is the set of open streams of this door's users. The zero value is empty.
type admissions struct {
	mu   sync.Mutex
	open map[*admission]struct{}
}

func (l *admissions) add(a *admission) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.open == nil {
		l.open = map[*admission]struct{}{}
	}
	l.open[a] = struct{}{}
}

// remove takes a, which may be nil, out of the set, and reports whether it was there. It never runs concurrently with a.end.
func (l *admissions) remove(a *admission) (wasOpen bool) {
	if a == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	_, wasOpen = l.open[a]
	delete(l.open, a)
	return wasOpen
}

// review ends the streams that the settings no longer allow, and those whose tokens have expired.
func (l *admissions) review(set *Settings, outs *pass.SignOuts, now time.Time) {
	l.endIf(func(a *admission) ending.Reason {
		switch {
		case !a.stillAllowed(set, outs):
			return ending.AccessRemoved
		case !a.tokenEnds.IsZero() && !now.Before(a.tokenEnds):
			return ending.TokenExpired
		}
		return 0
	})
}

// each calls f with every stream, under the lock that guards their fields.
func (l *admissions) each(f func(*admission)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for a := range l.open {
		f(a)
	}
}

// endIf ends the streams for which whyOver returns a reason.
func (l *admissions) endIf(whyOver func(*admission) ending.Reason) {
	l.each(func(a *admission) {
		if why := whyOver(a); why != 0 {
			a.end(why)
			delete(l.open, a)
		}
	})
}

// named returns the settings of the named application, or nil if it does not exist.
func (s *Settings) named(application string) *Settings {
	switch {
	case s.applications == nil && application == "":
		return s
	case s.applications == nil:
		return nil
	case application == "":
		return s.applications.fallback
	}
	return s.applications.named[application]
}

// isStream reports whether a response is an event stream.
func isStream(method []byte, h http.Header) bool {
	return len(h["Content-Type"]) == 1 && upstream.EventStream(method, []byte(h["Content-Type"][0]))
}

// all returns the settings of every application.
func (s *Settings) all() []*Settings {
	if s.applications == nil {
		return []*Settings{s}
	}
	out := []*Settings{s.applications.fallback}
	for _, own := range s.applications.named {
		out = append(out, own)
	}
	return out
}

// A response can last as long as a WebSocket. When a session ends or the door stops, event streams end immediately, because
// browsers reconnect them automatically. Other responses of a closed session get closeTimeout to finish. When the door stops,
// open-ended responses (see upstream.OpenEnded) get the same time, and all others may use the whole shutdown period.

// endResponses aborts the overdue responses of closed sessions and, during a shutdown, all event streams.
func (d *Door) endResponses(now time.Time) {
	d.owner.EndOverdue(now)
	if d.sockets.isClosing() {
		d.owner.EndConnections(ending.AgentStopped, func(string, netip.Addr) bool { return true })
		// Also end the streams that began after their session had ended.
		for _, e := range d.owner.Engines() {
			e.Pool.End(func(_ uint64, stream bool) bool { return stream })
		}
		// Also end the streams from remote engines to this door's users.
		for _, pool := range d.peers.All() {
			pool.End(func(_ uint64, stream bool) bool { return stream })
		}
	}
}
