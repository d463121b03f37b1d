package door

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/wire/h2"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/serve"
)

// tlsConfig returns Config.TLS with the door's minimum version and protocols. It keeps the caller's protocols, so that an ACME
// client can answer "acme-tls/1" challenges in GetCertificate (RFC 8737).
func (d *Door) tlsConfig() *tls.Config {
	c := d.cfg.TLS.Clone()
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
	if d.answerCleartext(tc.NetConn()) {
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
	c := d.servers.users.ServeConn(&clientConn{Conn: x, by: by, secure: by.secure, proxyHeader: by.proxyHeader})
	if c == nil {
		return nil
	}
	return c
}

// answerStream is answerUser for an HTTP/2 request. It enforces the stream limits.
func (d *Door) answerStream(c *serve.Conn, q *http1.Request) {
	leave, pr := d.admitStream(c.Net().(*clientConn).by)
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
