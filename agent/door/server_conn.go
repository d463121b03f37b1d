package door

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/proxyproto"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/rawio"
)

// maxChecked limits the cookies that a connection caches. It covers all document cookies and the browser's main session cookies.
const maxChecked = maxDocumentCookies + 4

// clientConn is an accepted connection from a user or another agent, with its caches. Hiding the concrete type also keeps net/http
// from closing a TLS connection with an unknown ALPN name.
type clientConn struct {
	net.Conn
	agent       peer.ID // the agent at the other end; "" for users
	secure      bool
	edge        bool               // the user came through an edge
	httpsOnly   bool               // the user came through a listener of Door.ServePort
	generation  uint32             // 1 + draining.generation at the first request; see Door.retired
	proxyHeader *proxyproto.Header // the PROXY protocol header, or nil

	parent  *clientConn        // the HTTP/2 connection that carries this stream; nil for HTTP/1.x
	remote  session.ClientAddr // the cached result of addr
	streams streams            // HTTP/2 only

	releaseSlot func() // releases the connection's slot in the connection limits; nil if it has none

	notedToken atomic.Uint64 // see Door.noteToken

	mu           sync.Mutex      // needed because HTTP/2 requests run concurrently
	cookies      *cookieLine     // HTTP/1.x only; not guarded by mu, because those requests are sequential
	cookieLines  uint8           // how many Cookie headers have been cached so far
	checked      []checkedCookie // cache of decrypted session cookies
	identified   identifiedUser  // cached result of Identify
	passes       *knownPass      // cache of decrypted sign-in cookies
	program      *knownPass      // cached result of checking a program's token
	granted      *grant.Holder   // cached grants of the user whom a header or token names
	trustedUnder *Settings       // the settings from which trusted was computed
	trusted      bool
	pins         map[*upstream.Pool]*upstream.Pin
	pinnedEngine peer.EngineID // where the latest request on the slow path went, if the connection has pins
	closed       bool
}

// cacheOwner returns the connection that holds the caches: the underlying HTTP/2 connection, or else c itself.
func (c *clientConn) cacheOwner() *clientConn {
	if c.parent != nil {
		return c.parent
	}
	return c
}

// Direct returns the wrapped connection, for callers that only read and write.
func (c *clientConn) Direct() net.Conn { return c.Conn }

// Detach drops the wrapped connection, whose descriptor now belongs to the caller, so that an idle
// WebSocket does not keep its memory. When the connection ends, the caller closes what Detach has
// returned, instead of the clientConn.
func (c *clientConn) Detach() io.Closer {
	c.Conn = nil
	// If Close must do more than release the connection's slot in the limits, or there is no slot, return the clientConn itself.
	c.mu.Lock()
	if len(c.pins) > 0 || c.closed || c.releaseSlot == nil {
		c.mu.Unlock()
		return c
	}
	defer c.mu.Unlock()
	return closeFunc(c.releaseSlot)
}

// closeFunc releases a connection's slot in the limits, which is all that Close must do if no engine connections are pinned.
type closeFunc func()

// Close implements io.Closer.
func (l closeFunc) Close() error {
	l()
	return nil
}

// checkedCookie is a cached session cookie with its decrypted contents.
type checkedCookie struct {
	name, value string
	token       cookie.Token
}

// CloseWrite lets the server close the connection gracefully.
func (c *clientConn) CloseWrite() error {
	if w, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return w.CloseWrite()
	}
	return nil
}

// Close also ends the engine connections that carry this client's authentication.
func (c *clientConn) Close() error {
	c.mu.Lock()
	pins, left := c.pins, c.releaseSlot
	c.pins, c.closed, c.releaseSlot = nil, true, nil
	c.mu.Unlock()
	if left != nil {
		left()
	}
	for _, p := range pins {
		p.Close()
	}
	if c.Conn == nil {
		return nil
	}
	return c.Conn.Close()
}

// pin returns the connection of pool that is pinned to this client, or nil.
func (c *clientConn) pin(pool *upstream.Pool) *upstream.Pin {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pins[pool]
}

// setPin pins an engine connection to this client. It does nothing if p is nil.
func (c *clientConn) setPin(pool *upstream.Pool, p *upstream.Pin) {
	if p == nil {
		return
	}
	c.mu.Lock()
	old, closed := c.pins[pool], c.closed
	if !closed {
		if c.pins == nil {
			c.pins = map[*upstream.Pool]*upstream.Pin{}
		}
		c.pins[pool] = p
	}
	c.mu.Unlock()
	switch {
	case closed:
		p.Close()
	case old != nil && old != p:
		old.Close()
	}
}

// notePinnedEngine records the engine that has served a request, if that or an earlier one has pinned a connection.
func (c *clientConn) notePinnedEngine(e peer.EngineID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.pins) > 0 {
		c.pinnedEngine = e
	}
}

// lastPinnedEngine returns what notePinnedEngine has recorded, or "".
func (c *clientConn) lastPinnedEngine() peer.EngineID {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pinnedEngine
}

// token decrypts a session cookie and caches the result. It allocates only for a cookie that is new on this connection.
func (c *clientConn) token(s *cookie.Sealer, name string, value []byte) (cookie.Token, error) {
	c = c.cacheOwner()
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.checked {
		if k := &c.checked[i]; k.value == string(value) && k.name == name {
			return k.token, nil
		}
	}
	text := string(value)
	t, err := s.Open(name, text)
	if err != nil {
		return cookie.Token{}, err
	}
	if len(c.checked) >= maxChecked {
		c.checked = c.checked[:0]
	}
	c.checked = append(c.checked, checkedCookie{name, text, t})
	return t, nil
}

// addr returns the IP address of RemoteAddr.
func (c *clientConn) addr() session.ClientAddr {
	if c.remote.Text == nil {
		a := hostOf(c.RemoteAddr())
		c.remote = session.ClientAddr{Text: []byte(a.String()), IP: a}
	}
	return c.remote
}

// trusts reports whether the peer is a trusted proxy.
func (c *clientConn) trusts(set *Settings) bool {
	c = c.cacheOwner()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.trustedUnder != set {
		c.trustedUnder, c.trusted = set, inNetworks(c.addr().IP, c.networks(set))
	}
	return c.trusted
}

// pinned reports whether any engine connection is pinned to this client.
func (c *clientConn) pinned() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.pins) > 0
}

// listener wraps each accepted connection in a clientConn.
type listener struct {
	net.Listener
	remote    func(net.Conn) peer.ID // nil for users
	tls       *tls.Config            // for users; nil means cleartext
	httpsOnly bool                   // see clientConn
}

func (l listener) Accept() (net.Conn, error) {
	for {
		nc, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		c := &clientConn{Conn: nc, httpsOnly: l.httpsOnly}
		if l.remote != nil {
			if c.agent = l.remote(nc); c.agent == "" {
				_ = nc.Close()
				continue
			}
		}
		if l.tls != nil {
			c.Conn, c.secure = tls.Server(rawio.NewConn(nc), l.tls), true
		}
		return c, nil
	}
}

// With Config.ProxyProtocol, all users connect through TCP proxies that send the user's address first (see agent/wire/proxyproto).
// Only trusted networks may send that header, and it is mandatory, because users could forge an optional one. The door reads
// exactly the header's bytes before TLS and HTTP start, so the socket needs no wrapper. Afterward the connection differs only in
// its remote address.

var errUntrustedProxy = errors.New("with door.proxy_protocol on, connections must come from door.trusted_networks")

// acceptProxied reads the PROXY protocol header if one is required, and closes the connection if it is missing or invalid.
// headTimeout applies. The connection limits do not apply yet, because only trusted proxies can make it wait.
func (d *Door) acceptProxied(c *clientConn) bool {
	if !d.cfg.ProxyProtocol || c.edge {
		return true
	}
	err := d.readProxyHeader(c)
	if err != nil {
		_ = c.Close()
		d.reportProxyHeader(c, err)
	}
	return err == nil
}

func (d *Door) readProxyHeader(c *clientConn) error {
	if !c.trusts(d.settings()) {
		return errUntrustedProxy
	}
	h, err := proxyproto.Read(c.socket())
	if err != nil {
		return err
	}
	c.proxyHeader = &h
	c.remote, c.trustedUnder = session.ClientAddr{}, nil // these cached values described the proxy
	return nil
}

// reportProxyHeader counts and logs why a connection was refused. A connection that closes without sending anything is not an
// error, because load balancers check ports that way.
func (d *Door) reportProxyHeader(c *clientConn, err error) {
	code := proxyHeaderCode(err)
	if code == "" {
		d.log.Debug().Bytes(fieldLogClient, c.addr().Text).Err(err).Msg("connection ended before its PROXY protocol header")
		return
	}
	d.metrics.refuse(code)
	show, hidden := d.damper.See(code, d.wall())
	if !show {
		return
	}
	if errors.Is(err, proxyproto.ErrMissing) {
		err = fmt.Errorf("%w: have the proxy send one, or turn door.proxy_protocol off", err)
	}
	d.log.Warn().Bytes(fieldLogClient, c.addr().Text).Str(fieldLogCode, code).Err(err).
		Uint64("repeated", hidden).Msg("user connection refused")
}

// proxyHeaderCode returns the metric label for err, or "" if it is not counted.
func proxyHeaderCode(err error) string {
	var bad *proxyproto.Error
	switch {
	case errors.Is(err, errUntrustedProxy):
		return "proxy_protocol_untrusted"
	case errors.Is(err, proxyproto.ErrMissing):
		return "proxy_protocol_missing"
	case errors.As(err, &bad), errors.Is(err, io.ErrUnexpectedEOF):
		return "proxy_protocol_malformed"
	case errors.Is(err, os.ErrDeadlineExceeded):
		return "proxy_protocol_late"
	}
	return ""
}

// socket returns the connection underneath TLS.
func (c *clientConn) socket() net.Conn {
	if tc, ok := c.Conn.(*tls.Conn); ok {
		return tc.NetConn()
	}
	return c.Conn
}

// RemoteAddr returns the user's address from the PROXY protocol header, or else the peer's address.
func (c *clientConn) RemoteAddr() net.Addr {
	if c.proxyHeader != nil && c.proxyHeader.Source.IsValid() {
		return net.TCPAddrFromAddrPort(c.proxyHeader.Source)
	}
	return c.Conn.RemoteAddr()
}

// LocalAddr returns the edge's address for a user who came through one, so that redirects never reveal the door's internal address.
func (c *clientConn) LocalAddr() net.Addr {
	if c.edge {
		return net.TCPAddrFromAddrPort(c.proxyHeader.Destination)
	}
	return c.Conn.LocalAddr()
}

// overTLS reports whether the user connected with TLS, either to this door or to the PROXY protocol proxy.
func (c *clientConn) overTLS() bool { return c.secure || c.proxyHeader != nil && c.proxyHeader.TLS }

// networks returns the trusted networks for this connection. It returns none if the PROXY protocol header has no source address,
// because the user would otherwise inherit the trust in the proxy's address. An edge has none either, because it can claim any address.
func (c *clientConn) networks(set *Settings) []netip.Prefix {
	if c.edge || c.proxyHeader != nil && !c.proxyHeader.Local && !c.proxyHeader.Source.IsValid() {
		return nil
	}
	return set.TrustedNetworks
}
