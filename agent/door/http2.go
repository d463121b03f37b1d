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

// tlsConfig is what a caller gives, made fit for a door. Protocols that it names are accepted
// too, for the sake of the handshake: "acme-tls/1" is all that a client of ACME needs, whose
// GetCertificate answers the challenge (RFC 8737).
func (d *Door) tlsConfig() *tls.Config {
	c := d.cfg.TLS.Clone()
	c.MinVersion = max(c.MinVersion, tls.VersionTLS12)
	c.NextProtos = append([]string{"http/1.1"}, c.NextProtos...)
	without := c.Clone()
	c.NextProtos = append([]string{"h2"}, c.NextProtos...)
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if d.settings().ofHost(hello.ServerName).HTTP2 {
			return nil, nil //nolint:nilnil // it stays at c
		}
		return without, nil
	}
	return c
}

// handshake makes the TLS handshake of a user's connection. It returns true when the user speaks
// HTTP/1.x. Otherwise the connection has been closed, or speaks HTTP/2.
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
	if err := tc.HandshakeContext(context.Background()); err != nil { // serve.Server ends what takes too long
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
	_ = c.Close() // nothing is to be said in it
	return false
}

// newHTTP2Server makes requests of HTTP/2 come by connections of HTTP/1.1 in memory, which the users' server serves.
func (d *Door) newHTTP2Server() *h2.Server {
	return h2.New(h2.Config{
		Start: d.serveStreams, MaxHead: maxHeadBytes, Idle: keepAlive, Now: d.cfg.Now, Log: d.log,
		OverHTTP1: authenticatesConnection,
		TakenBack: func(nc net.Conn) { d.countReset(nc.(*clientConn)) },
		Delay:     func(nc net.Conn) time.Duration { return d.delayAfterResets(nc.(*clientConn)) },
	})
}

// serveStreams has requests served that come by HTTP/2.
func (d *Door) serveStreams(x *h2.Conn) h2.Exchange {
	by := x.Client().(*clientConn)
	c := d.servers.users.ServeConn(&clientConn{Conn: x, by: by, secure: by.secure, proxyHeader: by.proxyHeader})
	if c == nil {
		return nil
	}
	return c
}

// answerStream is answerUser for a request that came by HTTP/2, if it is not one too many.
func (d *Door) answerStream(c *serve.Conn, q *http1.Request) {
	leave, pr := d.admitStream(c.Net().(*clientConn).by)
	if pr != nil {
		c.Handle(q, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { d.refuseUnread(w, r, pr) }))
		return
	}
	defer leave()
	d.serveRequest(c, q)
}

// awaitHTTP2 lets clients of HTTP/2 read the ends of their answers, before a door that stops closes their connections.
func (d *Door) awaitHTTP2(ctx context.Context) {
	if s := d.servers.http2; s != nil {
		ctx, cancel := context.WithTimeout(ctx, closeTimeout)
		defer cancel()
		s.AwaitReading(ctx)
	}
}
