package door

import (
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/tunnel"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// proxiedWebSocket is an open WebSocket through this agent. The request's handler has returned, so it holds what is needed to count
// and log the request when the WebSocket closes.
type proxiedWebSocket struct {
	d         *Door
	w         *tunnel.Tunnel
	engine    peer.EngineID
	lease     *session.Lease // nil unless the engine is local
	user      bool           // the request is a user's, not another agent's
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
	if ping == 0 {
		t.WebSocketIdle = 0 // only the door where the user arrived measures it
	}
	if g.d = d; p.handOver != nil {
		p.handOver(g)
	}
	var observer tunnel.Observer
	if g.lease != nil {
		observer = &g.lease.Engine.Work
	}
	g.enter()
	d.tunnels.Start(tunnel.Config{
		Client: cc, Server: resp.Conn, ClientBuffered: early, ServerBuffered: slices.Clone(resp.Buffered),
		Ping: ping, IdleTimeout: t.WebSocketIdle, WarnBefore: t.WebSocketIdleWarning, Warn: g.warn, End: g.leave, Observer: observer,
	}, func(w *tunnel.Tunnel) { g.open(w, node) })
	return nil
}

// enter counts the WebSocket as active.
func (ws *proxiedWebSocket) enter() {
	ws.d.active.enter()
	ws.d.metrics.websockets.Inc()
	if ws.user {
		ws.d.metrics.inFlight.Inc()
	}
}

// open registers the WebSocket with whatever may have to close it.
func (ws *proxiedWebSocket) open(w *tunnel.Tunnel, node peer.ID) {
	ws.w = w
	ws.d.sockets.add(w, node)
	if ws.admission != nil {
		ws.admission.end = func() { w.Shutdown(session.CloseServiceRestart, session.CloseGrace) }
		ws.d.admissions.add(ws.admission)
	}
	if ws.lease != nil && !ws.d.owner.Attach(ws.lease.Session, w) {
		w.Shutdown(session.CloseServiceRestart, session.CloseGrace)
	}
}

// leave is called at the end of the WebSocket. It undoes enter and open, and writes the line in the
// access log.
func (ws *proxiedWebSocket) leave(s tunnel.Stats, err error) {
	d := ws.d
	defer d.active.leave()
	d.sockets.remove(ws.w)
	d.admissions.remove(ws.admission)
	if ws.lease != nil {
		d.owner.Detach(ws.lease.Session, ws.w)
		ws.lease.End()
	}
	d.metrics.websockets.Dec()
	if !errors.Is(err, tunnel.ErrClosed) {
		d.cutShort(ws.engine, "answer_cut", err)
	}
	if !ws.user {
		return
	}
	d.metrics.inFlight.Dec()
	took := d.cfg.Now().Sub(ws.began)
	d.metrics.answered(http.StatusSwitchingProtocols, took)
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
