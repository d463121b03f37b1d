package door

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/edge"
	"github.com/ushercluster/usher/agent/wire/h2"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/serve"
	"github.com/ushercluster/usher/agent/wire/trunk"
	"github.com/ushercluster/usher/agent/wire/tunnel"
	"github.com/ushercluster/usher/fsm/peer"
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
	http2         *h2.Server    // nil without Config.TLS and Config.HTTPS
	edges         *edge.Dialer  // nil in cleartext
	redirect      *serve.Server // nil where there is none
	trunks        *trunk.Server // hands the streams of trunks to the agents server

	agentsAccepted chan struct{} // closed when the agents server has accepted its last connection
}

func (d *Door) makeServers() {
	if d.cfg.TLS != nil || d.cfg.HTTPS != nil {
		d.servers.http2 = d.newHTTP2Server()
	}
	if d.cfg.TLS != nil {
		d.servers.edges = d.newEdgeDialer()
	}
	if d.cfg.Redirect != nil {
		d.servers.redirect = d.redirector()
	}
	server := func(
		begin func(net.Conn) bool, answer func(*serve.Conn, *http1.Request), idle time.Duration, l http1.Limits,
	) *serve.Server {
		return serve.New(answer, serve.Config{
			Begin: begin, Page: d.malformed, Buffers: http1.NewBuffers(l),
			Head: headTimeout, Idle: idle, Now: d.wall, Log: d.log,
		})
	}
	d.servers.users = server(d.acceptUser, d.handleUser, keepAlive, http1.Limits{
		Head: maxHeadBytes, Fields: maxHeadFields, Target: maxTargetLen,
	})
	// The cluster port has already authenticated the agent, so there is no Begin function. The dialing side closes idle
	// connections; the idle timeout here is only a fallback.
	d.servers.agents = server(nil, d.handleAgent, 4*keepAlive, http1.Limits{
		Head: maxAgentHead, Fields: 2 * maxHeadFields, Target: maxTargetLen,
	})
	d.servers.agents.Farewell = farewell(d.cfg.Self)
	d.servers.agentsAccepted = make(chan struct{})
	d.servers.trunks = trunk.NewServer(d.log)
}

// handleUser serves a user's request. It runs in the connection's goroutine.
func (d *Door) handleUser(c *serve.Conn, q *http1.Request) {
	d.active.enter()
	defer d.active.leave()
	if c.Net().(*clientConn).parent != nil { // an HTTP/2 request
		d.handleStream(c, q)
		return
	}
	d.serveRequest(c, q)
}

// serveRequest is the entry point for every request of a user. It reads the request once, and then tries the fast path. The slow path
// serves whatever that cannot.
func (d *Door) serveRequest(c *serve.Conn, q *http1.Request) {
	if d.cfg.Starting != nil && d.life.starting.Err() == nil && hasCredential(q) {
		d.awaitState()
	}

	r := d.readUser(c.Net().(*clientConn), q)
	defer r.free()
	if stream, ok := r.conn.Conn.(*h2.Conn); ok {
		stream.Admit(r.keepAlive(), r.bodyIdle())
	} else if d.retired(r.conn) {
		c.EndAfter()
	} else {
		c.Rest(r.keepAlive())
	}

	if r.target == toConsole && r.refused == nil {
		c.Handle(q, d.serveConsole(r))
	} else if done, f := d.tryFastPath(c, r); !done {
		c.Handle(q, d.serveUser(r, f))
	}
}

// farewell returns what a stopping agent writes to the idle connections of other doors before it closes them. Without it, a
// door could not know whether an engine has seen a POST that crossed the close, and would have to fail the request.
// It names the agent, so that a door can tell a relay's farewell from an owner's farewell that the relay passes on.
func farewell(self peer.ID) string {
	return "HTTP/1.1 503 Service Unavailable\r\n" + session.HeaderRefused + ": " + string(session.RefusedGone) + "\r\n" +
		fieldVia + ": " + string(self) + "\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
}

// acceptTrunks serves each stream of an accepted trunk as a connection from that agent, until the listener is closed.
func (d *Door) acceptTrunks() {
	l := listener{Listener: d.cfg.Peers.Trunks, remote: d.cfg.Peers.Remote}
	for {
		nc, err := l.Accept()
		if err != nil {
			return
		}
		agent := nc.(*clientConn).agent
		// Without TCP keep-alive, a trunk with an open stream would not notice that the other door has died.
		tunnel.KeepAlive(nc.(*clientConn).Conn)
		d.servers.trunks.Serve(nc, func(s *trunk.Stream) { d.servers.agents.ServeConn(&clientConn{Conn: s, agent: agent}) })
	}
}

// shutdownAgents says farewell to other doors, and waits for the requests that they have in progress.
func (d *Door) shutdownAgents(ctx context.Context) error {
	// Closing the listener would also drop connections whose handshake has begun, along with their first requests.
	if reject := d.cfg.Peers.RejectNew; reject != nil {
		reject()
		// The open connections get their farewell first, because a handshake can take until ctx is done.
		if err := d.servers.agents.Shutdown(ctx); err != nil {
			return err
		}
		// The second Shutdown waits for the farewell on the connections that are accepted meanwhile.
		select {
		case <-d.servers.agentsAccepted:
		case <-ctx.Done():
			return ctx.Err()
		}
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
	if c, ok := nc.(*clientConn); ok && c.parent != nil {
		return true // the underlying HTTP/2 connection was already accepted
	}
	return d.acceptCleartext(nc) && (!nc.(*clientConn).secure || d.handshake(nc.(*clientConn)))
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
	d.metrics.countResponse(p.status, 0, p.status >= http.StatusInternalServerError)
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

// tlsConfig returns base with the door's minimum version and protocols. It keeps the caller's protocols, so that an ACME
// client can answer "acme-tls/1" challenges in GetCertificate (RFC 8737).
func (d *Door) tlsConfig(base *tls.Config) *tls.Config {
	c := base.Clone()
	c.MinVersion = max(c.MinVersion, tls.VersionTLS12)
	c.NextProtos = append([]string{"http/1.1"}, c.NextProtos...)
	without := c.Clone()
	c.NextProtos = append([]string{"h2"}, c.NextProtos...)
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if d.settings().ofHost(hello.ServerName).HTTP2 {
			return nil, nil //nolint:nilnil // nil keeps c
		}
		return without, nil
	}
	return c
}

// handshake performs the TLS handshake with a user and reports whether the client uses HTTP/1.x. Otherwise the connection has been
// closed or handed to the HTTP/2 server.
func (d *Door) handshake(c *clientConn) bool {
	tc, ok := c.Conn.(*tls.Conn)
	if !ok {
		_ = c.Close()
		return false
	}
	if d.redirectCleartext(tc.NetConn()) {
		_ = c.Close()
		return false
	}
	if err := tc.HandshakeContext(context.Background()); err != nil { // serve.Server enforces the timeout
		_ = c.Close()
		return false
	}
	switch tc.ConnectionState().NegotiatedProtocol {
	case "h2":
		d.servers.http2.Serve(c)
		return false
	case "http/1.1", "":
		return true
	}
	_ = c.Close() // other protocols need only the handshake
	return false
}

// newHTTP2Server returns a server that translates HTTP/2 streams into in-memory HTTP/1.1 connections to the users' server.
func (d *Door) newHTTP2Server() *h2.Server {
	return h2.New(h2.Config{
		Start: d.serveStreams, MaxHead: maxHeadBytes, Idle: keepAlive, Now: d.cfg.Now, Log: d.log,
		OverHTTP1: authenticatesConnection,
		TakenBack: func(nc net.Conn) { d.countReset(nc.(*clientConn)) },
		Delay:     func(nc net.Conn) time.Duration { return d.delayAfterResets(nc.(*clientConn)) },
	})
}

// serveStreams hands an in-memory connection with HTTP/2 requests to the users' server.
func (d *Door) serveStreams(x *h2.Conn) h2.Exchange {
	by := x.Client().(*clientConn)
	c := d.servers.users.ServeConn(&clientConn{
		Conn: x, parent: by, secure: by.secure, edge: by.edge, httpsOnly: by.httpsOnly, proxyHeader: by.proxyHeader,
	})
	if c == nil {
		return nil
	}
	return c
}

// handleStream is handleUser for an HTTP/2 request. It enforces the stream limits.
func (d *Door) handleStream(c *serve.Conn, q *http1.Request) {
	leave, pr := d.admitStream(c.Net().(*clientConn).parent)
	if pr != nil {
		c.Handle(q, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { d.refuseUnread(w, r, pr) }))
		return
	}
	defer leave()
	d.serveRequest(c, q)
}

// awaitHTTP2 gives HTTP/2 clients time to finish reading their responses before a shutdown closes their connections.
func (d *Door) awaitHTTP2(ctx context.Context) {
	if s := d.servers.http2; s != nil {
		ctx, cancel := context.WithTimeout(ctx, closeTimeout)
		defer cancel()
		s.AwaitReading(ctx)
	}
}

// tlsHandshake is the first byte of every TLS connection (RFC 8446 5.1).
const tlsHandshake = 0x16

// redirectCleartext reports whether a client sent plain HTTP to the TLS port, and if so redirects it to HTTPS. Engines that ignore
// X-Forwarded-Proto send browsers to such URLs.
func (d *Door) redirectCleartext(nc net.Conn) bool {
	if first, ok := peekByte(nc); !ok || first == tlsHandshake {
		return false
	}
	r := http1.NewReader(nc, http1.NewBuffers(http1.Limits{Fields: maxHeadFields, Target: maxTargetLen}))
	defer r.Release()
	if q, err := r.ReadRequest(); err == nil {
		_ = nc.SetWriteDeadline(d.wall().Add(time.Second))
		_, _ = nc.Write(cleartextResponse(q)) // the client may have disconnected
	}
	return true
}

// cleartextResponse returns a redirect to HTTPS. If a proxy says that the user already uses HTTPS, it returns an error instead,
// because the redirect would loop.
func cleartextResponse(q *http1.Request) []byte {
	const end = "Cache-Control: no-store\r\nConnection: close\r\nContent-Length: "
	proto, _ := q.Get("x-forwarded-proto")
	if len(q.Host) == 0 || readScheme(proto) == schemeTLS {
		const text = "This port accepts only TLS.\n"
		return append([]byte("HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n"+end),
			strconv.Itoa(len(text))+"\r\n\r\n"+text...)
	}
	b := append([]byte("HTTP/1.1 308 Permanent Redirect\r\nLocation: https://"), q.Host...)
	if q.Path[0] == '/' {
		b = q.AppendTarget(b)
	}
	return append(b, "\r\n"+end+"0\r\n\r\n"...)
}

// redirectIdle is the idle timeout of the redirect server. It is short because browsers send only one request there.
const redirectIdle = 10 * time.Second

const challengePath = "/.well-known/acme-challenge/"

// challengeResponse returns the response to r if it is one of the cluster's ACME HTTP-01 challenges (RFC 8555 8.3), and otherwise "".
func (d *Door) challengeResponse(r *http.Request, host string) string {
	token, ok := strings.CutPrefix(r.RequestURI, challengePath)
	if !ok || d.cfg.Challenge == nil {
		return ""
	}
	return d.cfg.Challenge(r.Context(), hostname.Normalize(host), token)
}

// serveChallenge responds if r is a pending challenge, and reports whether it did.
func (d *Door) serveChallenge(w http.ResponseWriter, r *http.Request) bool {
	response := d.challengeResponse(r, r.Host)
	if response == "" {
		return false
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Length", strconv.Itoa(len(response)))
	_, _ = w.Write([]byte(response)) // the CA may have disconnected
	return true
}

// redirector returns the server that redirects cleartext requests to the TLS port. That includes the challenges of other ACME
// clients, which validators follow to an engine.
func (d *Door) redirector() *serve.Server {
	_, port, _ := net.SplitHostPort(d.cfg.Users.Addr().String())
	_, own, _ := net.SplitHostPort(d.cfg.Redirect.Addr().String())
	return serve.New(serve.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if hostname.StripPort(r.Host) == "" { // an HTTP/1.0 request may lack Host, and then there is no address to redirect to
			page.BadRequest.Write(w, r, d.ids.next(), d.settings().pages())
			return
		}
		if d.serveChallenge(w, r) {
			return
		}
		h := w.Header()
		h.Set("Location", d.settings().ofHost(r.Host).secureOrigin(r.Host, own, port)+strings.TrimPrefix(r.RequestURI, "*"))
		h.Set("Cache-Control", "no-store") // browsers must not remember the redirect, because the TLS port may change
		h.Set("Content-Length", "0")
		w.WriteHeader(http.StatusPermanentRedirect) // 308 preserves the method and body (RFC 9110 15.4.9)
	})), serve.Config{
		Begin: d.acceptCleartext, Page: d.malformed, Head: headTimeout, Idle: redirectIdle, Now: d.wall, Log: d.log,
		Buffers: http1.NewBuffers(http1.Limits{Fields: maxHeadFields, Target: maxTargetLen}),
	})
}

// securePort returns the TLS port to redirect to. If a request for port 80 arrives on another port, a firewall or load balancer
// maps the ports, and it is assumed to map 443 to the door too.
func securePort(host, own, door string) string {
	asked := "80"
	if _, port, err := net.SplitHostPort(host); err == nil && port != "" {
		asked = port
	}
	if asked == "80" && own != "80" {
		return "443"
	}
	return door
}
