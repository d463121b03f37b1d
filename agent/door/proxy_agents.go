package door

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/recovery"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/serve"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// handleAgent serves a request from another agent. It runs in the connection's goroutine.
func (d *Door) handleAgent(c *serve.Conn, q *http1.Request) {
	d.active.enter()
	defer d.active.leave()
	r := d.readAgent(c.Net().(*clientConn), q)
	defer r.free()
	d.peers.Heard(r.conn.agent)
	if d.life.shuttingDown.Load() && d.wouldCloseStream(r) {
		c.Handle(q, d.serveAgent(r, session.Refuse(session.RefusedGone)))
		return
	}
	if done, f := d.tryAgentFastPath(c, r); !done {
		c.Handle(q, d.serveAgent(r, f))
	}
}

// wouldCloseStream reports whether r opens a WebSocket or event stream to a local engine that the shutdown would close again.
// Refusing it moves the session. Otherwise the client would reconnect here for as long as the shutdown waits for a slow request.
// Other requests are still served, because their sessions may have nowhere else to go.
func (d *Door) wouldCloseStream(r *request) bool {
	if r.claim.via != nil || !d.sockets.isClosing() {
		return false
	}
	accept, _ := r.Get("accept")
	return r.WebSocket || string(r.Method) == http.MethodGet && bytes.Contains(bytes.ToLower(accept), []byte("text/event-stream"))
}

// serveAgent returns the slow-path handler for a request from another agent: a control call, a request for a local engine, or a
// request to relay. If fastFailure is not nil, the request has already failed, and the handler only reports that.
func (d *Door) serveAgent(req *request, fastFailure *session.Failure) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		p := d.newReply(w, r, req)
		switch c := &req.claim; {
		case fastFailure != nil:
			d.respond(p, fastFailure)
		case c.via != nil:
			d.respond(p, d.relay(p))
		case r.URL.Path == takePath:
			if f := d.serveTake(p); f != nil {
				d.respond(p, f)
			}
		case c.session != nil:
			d.respond(p, d.serveSession(p))
		case r.URL.Path == peers.QueryPath:
			serveControl(p, func(b balancer.QueryBatch) (balancer.ResponseBatch, error) {
				return d.balancer.ServeQueries(req.conn.agent, b)
			})
		case r.URL.Path == endPath:
			serveControl(p, d.serveEnd)
		case r.URL.Path == tracesPath:
			serveControl(p, d.serveTraces)
		case r.URL.Path == historyPath:
			serveControl(p, d.serveHistory)
		case r.URL.Path == reliefPath:
			serveControl(p, d.serveRelief)
		case r.URL.Path == renewPath:
			serveControl(p, d.serveRenew)
		case r.URL.Path == recovery.KeepPath:
			serveControl(p, d.recovery.ServeKeep)
		case r.URL.Path == recovery.FindPath:
			serveControl(p, d.recovery.ServeFind)
		case r.URL.Path == signin.AttemptPath:
			serveControl(p, d.signIn.ServeAttempt)
		case r.URL.Path == signin.LocksPath:
			serveControl(p, d.signIn.ServeLocks)
		case r.URL.Path == peers.ReachPath:
			serveControl(p, d.peers.ServeReach)
		default:
			p.page(page.NotFound)
		}
		if p.broken {
			panic(http.ErrAbortHandler) // closes the connection without a log line
		}
	}
}

// respond reports a failure to the other agent. A nil f means that a response has already been sent.
func (d *Door) respond(p *reply, f *session.Failure) {
	switch {
	case f == nil:
	case f.ClientGone || p.status != 0:
		p.broken = true
	case f.Final != nil:
		p.page(f.Final)
	default:
		p.refuse(f)
	}
	if f != nil && f.Err != nil && !f.ClientGone {
		d.log.Debug().Err(f.Err).Str("refused", string(f.Refusal)).Msg("request from another door not served")
	}
}

// serveSession serves another door's request for a local engine. It never forwards the request to a third agent.
func (d *Door) serveSession(p *reply) *session.Failure {
	c, err := p.req.claim.claim(p.req.conn.agent)
	if err != nil {
		return &session.Failure{Final: page.BadRequest, Err: err}
	}
	p.req.noteSessionNeed(&c)
	c.CookieNode = peer.ID(p.r.Header.Get(fieldCookieOf))
	if p.req.target != toEngine {
		return &session.Failure{Final: page.NotFound}
	}
	q, err := d.agentRequest(p)
	if err != nil {
		return &session.Failure{ClientGone: true, Err: err}
	}
	ctx, done := p.body.context(p.r.Context())
	defer done()
	return d.forwardToEngine(ctx, c, q, p, 0)
}

// relay forwards a request to an owner that the sending door cannot reach. It removes fieldVia, so a request is relayed at most
// once.
func (d *Door) relay(p *reply) *session.Failure {
	node := peer.ID(p.req.claim.via)
	dir := d.cfg.Directory()
	if dir == nil || node == d.cfg.Self {
		return session.Refuse(session.RefusedUnreachable)
	}
	set, document := d.settings().OfEngine(string(p.req.claim.engine)), string(p.req.claim.document)
	engine := peer.MakeEngineID(node, string(p.req.claim.engine))
	switch {
	case d.peers.Expired(dir, node, d.holdAt(engine, set, document)):
		return session.Refuse(session.RefusedGone)
	case d.peers.IsLost(dir, node): // the owner may still return, so let the entry door wait for it
		return session.Refuse(session.RefusedUnreachable)
	}
	q, err := d.agentRequest(p)
	if err != nil {
		return &session.Failure{ClientGone: true, Err: err}
	}
	for name, values := range p.r.Header {
		if isUsherField(name) && name != fieldVia {
			q.Header[name] = values
		}
	}
	extendTimeouts(q, ownerGrace)
	q.Hold = d.sentHold(set, document)
	ctx, done := p.body.context(p.r.Context())
	defer done()
	resp, err := d.peers.To(node).RoundTrip(ctx, q)
	if err != nil {
		f := session.Diagnose(ctx, err).ForOwner()
		// The entry door receives only the refusal code, not f.Sent. RefusedLost is the code that tells it that an engine may have seen
		// the request.
		if f.Sent && f.Refusal != "" {
			f.Refusal = session.RefusedLost
		}
		return f
	}
	if resp.Pinned != nil {
		// Connection-based authentication does not work through a relay. Close the connection so that no other user gets it.
		defer resp.Pinned.Close()
	}
	if resp.Status == http.StatusSwitchingProtocols {
		c, _ := p.req.claim.claim(p.req.conn.agent) // The owner has accepted the claim.
		d.recordBroken(p, engine, d.tunnel(p, resp, 0, node, &proxiedWebSocket{of: c.Party(node)}))
		return nil
	}
	d.recordBroken(p, engine, p.sendResponse(resp))
	return nil
}

// agentRequest prepares another agent's request for forwarding.
func (d *Door) agentRequest(p *reply) (*upstream.Request, error) {
	t := p.req.set.Traffic
	t.MaxBodyBytes = 0 // the entry door enforces this limit
	t.BodyIdle = p.req.bodyIdle()
	if p.r.Header[fieldTakesTurns] != nil { // Only the entry door sees the client's other uploads.
		t.BodyIdle = max(t.BodyIdle, longestTurn)
	}
	if t.BodyIdle > 0 {
		t.BodyIdle += ownerGrace // let the entry door time out first, because it names the limit to the user
	}
	b, err := newBody(p.r, p.rc, t, d.cfg.Now, false)
	if err != nil {
		return nil, err
	}
	p.body = b
	return d.request(p, p.req.header(p.r.Header), b), nil
}

// serveControl serves a JSON control call from another agent.
func serveControl[In, Out any](p *reply, f func(In) (Out, error)) {
	var in In
	p.renew()
	_ = p.rc.SetReadDeadline(p.now().Add(session.CallTimeout))
	body, err := io.ReadAll(http.MaxBytesReader(p.w, p.r.Body, peers.MaxCallBytes))
	_ = p.rc.SetReadDeadline(time.Time{})
	if err == nil && p.r.Method != http.MethodPost {
		err = errors.New("a call from another agent must use POST")
	}
	if err == nil {
		err = json.Unmarshal(body, &in)
	}
	var out Out
	if err == nil {
		out, err = f(in)
	}
	var b []byte
	if err == nil {
		b, err = json.Marshal(out)
	}
	if err != nil {
		p.page(page.BadRequest)
		return
	}
	p.w.Header().Set("Content-Type", "application/json")
	p.status = http.StatusOK
	_, _ = p.w.Write(b) // the server notices a broken connection
}

type endRequest struct {
	Sessions []string `json:"sessions"`
	SignOut  bool     `json:"sign_out,omitempty"` // the user has signed out, rather than left
}

type endResponse struct {
	Ended int `json:"ended"`
}

// maxEnds limits the sessions in one call. A browser has at most that many session cookies.
const maxEnds = maxDocumentCookies + 1

// serveEnd ends local sessions whose user has asked another door to end them.
func (d *Door) serveEnd(q endRequest) (endResponse, error) {
	var a endResponse
	if len(q.Sessions) > maxEnds {
		return a, errors.New("too many sessions in one call")
	}
	why := ending.Left
	if q.SignOut {
		why = ending.SignedOut
	}
	for _, s := range q.Sessions {
		id, err := session.ParseID(s)
		if err != nil {
			return a, err
		}
		if d.owner.End(id, why) {
			a.Ended++
		}
	}
	return a, nil
}

// endAt ends sessions on the node that owns them.
func (d *Door) endAt(ctx context.Context, node peer.ID, ids []session.ID, signOut bool) error {
	q := endRequest{SignOut: signOut}
	for _, id := range ids {
		q.Sessions = append(q.Sessions, id.String())
	}
	if node == d.cfg.Self {
		_, err := d.serveEnd(q)
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, session.CallTimeout)
	defer cancel()
	var a endResponse
	return d.peers.Call(ctx, node, endPath, q, &a)
}

// Paths of the control calls between agents. Users cannot reach them, because the door refuses all paths under peers.PathPrefix.
const (
	endPath   = peers.PathPrefix + "/end"
	renewPath = peers.PathPrefix + "/renew"
	takePath  = peers.PathPrefix + "/take"
)
