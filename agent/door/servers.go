package door

import (
	"context"
	"net"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/h2"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/serve"
	"github.com/ushercluster/usher/agent/wire/trunk"
)

// Limits of a request's header section.
const (
	maxHeadBytes  = 60 << 10 // a Kerberos ticket alone may have 48 KiB, and a third more in base64
	maxHeadFields = 200
	maxTargetLen  = 32 << 10

	// A request between agents has the user's headers plus the claim. This is the maximum that http1 supports.
	maxAgentHead = 64<<10 - 1
)

// servers are the HTTP servers of a door.
type servers struct {
	users, agents *serve.Server
	http2         *h2.Server    // nil in cleartext
	redirect      *serve.Server // nil where there is none
	trunks        *trunk.Server // hands the streams of trunks to the agents server
}

func (d *Door) makeServers() {
	if d.cfg.TLS != nil {
		d.servers.http2 = d.newHTTP2Server()
	}
	if d.cfg.Redirect != nil {
		d.servers.redirect = d.redirector()
	}
	server := func(begin func(net.Conn) bool, answer func(*serve.Conn, *http1.Request), idle time.Duration, l http1.Limits) *serve.Server {
		return serve.New(answer, serve.Config{
			Begin: begin, Page: d.malformed, Buffers: http1.NewBuffers(l),
			Head: headTimeout, Idle: idle, Now: d.wall, Log: d.log,
		})
	}
	d.servers.users = server(d.acceptUser, d.answerUser, keepAlive, http1.Limits{
		Head: maxHeadBytes, Fields: maxHeadFields, Target: maxTargetLen,
	})
	// The cluster port has already authenticated the agent, so there is no Begin function. The dialing side closes idle
	// connections; the idle timeout here is only a fallback.
	d.servers.agents = server(nil, d.answerAgent, 4*keepAlive, http1.Limits{
		Head: maxAgentHead, Fields: 2 * maxHeadFields, Target: maxTargetLen,
	})
	d.servers.agents.Farewell = farewell
	d.servers.trunks = trunk.NewServer(d.log)
}

// farewell is what a stopping agent writes to the idle connections of other doors before it closes them. Without it, a
// door could not know whether an engine has seen a POST that crossed the close, and would have to fail the request.
const farewell = "HTTP/1.1 503 Service Unavailable\r\n" + session.HeaderRefused + ": " + string(session.RefusedGone) + "\r\n" +
	"Content-Length: 0\r\nConnection: close\r\n\r\n"

// acceptTrunks serves each stream of an accepted trunk as a connection from that agent, until the listener is closed.
func (d *Door) acceptTrunks() {
	l := listener{Listener: d.cfg.Peers.Trunks, remote: d.cfg.Peers.Remote}
	for {
		nc, err := l.Accept()
		if err != nil {
			return
		}
		agent := nc.(*clientConn).agent
		d.servers.trunks.Serve(nc, func(s *trunk.Stream) { d.servers.agents.ServeConn(&clientConn{Conn: s, agent: agent}) })
	}
}

// shutdownAgents says farewell to other doors, and waits for the requests that they have in progress.
func (d *Door) shutdownAgents(ctx context.Context) error {
	// Closing the listener would also drop connections whose handshake has begun, along with their first requests.
	if reject := d.cfg.Peers.RejectNew; reject != nil {
		reject()
	}
	if err := d.servers.agents.Shutdown(ctx); err != nil {
		return err
	}
	d.servers.trunks.Shutdown(ctx)
	return nil
}

// proxyKeepAlive exceeds the idle timeout of load balancers (600 s for Google's). The side that sends requests must close first, or
// some requests would hit a closing connection.
const proxyKeepAlive = 11 * time.Minute

// keepAlive returns how long the connection may stay idle after this request.
func (r *request) keepAlive() time.Duration {
	if r.client.trusted {
		return max(r.set.Traffic.KeepAlive, proxyKeepAlive)
	}
	return r.set.Traffic.KeepAlive
}

// acceptUser prepares a user's connection for HTTP/1.x. It returns false if the connection was refused or uses HTTP/2.
func (d *Door) acceptUser(nc net.Conn) bool {
	if c, ok := nc.(*clientConn); ok && c.by != nil {
		return true // the underlying HTTP/2 connection was already accepted
	}
	return d.acceptCleartext(nc) && (d.servers.http2 == nil || d.handshake(nc.(*clientConn)))
}

// acceptCleartext is acceptUser without a TLS handshake.
func (d *Door) acceptCleartext(nc net.Conn) bool {
	c, ok := nc.(*clientConn)
	if !ok {
		_ = nc.Close()
		return false
	}
	return d.acceptProxied(c) && d.admit(c)
}

// malformed responds to a request that is not valid HTTP.
func (d *Door) malformed(w http.ResponseWriter, r *http.Request, bad *http1.Error) {
	d.refuseUnread(w, r, page.Malformed(bad))
	d.log.Debug().Str(fieldLogClient, r.RemoteAddr).Err(bad).Msg("request refused")
}

// refuseUnread sends an error page for a request that the door has not parsed.
func (d *Door) refuseUnread(w http.ResponseWriter, r *http.Request, pr *page.Problem) {
	p := d.newReply(w, r, nil)
	d.metrics.refuse(pr.Code)
	p.page(pr)
	if pr != page.BodyStalled { // The fast path counts that request itself.
		d.metrics.answered(p.status, 0)
	}
}

// shutdownUsers closes the listeners for users and waits for their requests.
func (d *Door) shutdownUsers(ctx context.Context) error {
	if s := d.servers.redirect; s != nil {
		if err := s.Shutdown(ctx); err != nil {
			return err
		}
	}
	return d.servers.users.Shutdown(ctx)
}
