package door

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/proxyproto"
)

// With Config.ProxyProtocol, all users connect through TCP proxies that send the user's address first (see agent/wire/proxyproto).
// Only trusted networks may send that header, and it is mandatory, because users could forge an optional one. The door reads
// exactly the header's bytes before TLS and HTTP start, so the socket needs no wrapper. Afterward the connection differs only in
// its remote address.

var errUntrustedProxy = errors.New("with door.proxy_protocol on, connections must come from door.trusted_networks")

// acceptProxied reads the PROXY protocol header if one is required, and closes the connection if it is missing or invalid.
// headTimeout applies. The connection limits do not apply yet, because only trusted proxies can make it wait.
func (d *Door) acceptProxied(c *clientConn) bool {
	if !d.cfg.ProxyProtocol {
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

// overTLS reports whether the user connected with TLS, either to this door or to the PROXY protocol proxy.
func (c *clientConn) overTLS() bool { return c.secure || c.proxyHeader != nil && c.proxyHeader.TLS }

// networks returns the trusted networks for this connection. It returns none if the PROXY protocol header has no source address,
// because the user would otherwise inherit the trust in the proxy's address.
func (c *clientConn) networks(set *Settings) []netip.Prefix {
	if c.proxyHeader != nil && !c.proxyHeader.Local && !c.proxyHeader.Source.IsValid() {
		return nil
	}
	return set.TrustedNetworks
}
