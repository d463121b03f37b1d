package door

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"

	"github.com/ushercluster/usher/agent/wire/proxyproto"
)

// With Config.ProxyProtocol nobody reaches this door but through proxies, which pass
// connections on as they are and say first whose (agent/wire/proxyproto). Only trusted networks
// may say so, and they have to: a header that may be there or not would let users write it
// themselves. The header is read off the socket before TLS and HTTP see it, to its last
// byte and no further, so that nothing is wrapped around the socket: from there on the
// connection is as any other, but that its remote address is the one that was stated.

// errUntrustedProxy says why a connection is not taken.
var errUntrustedProxy = errors.New("with door.proxy_protocol on, users come through door.trusted_networks only")

// acceptProxied reads the header of the PROXY protocol where there has to be one, and closes the
// connection if it is missing or wrong. It is called under the time limit of a head. Connections
// are counted only after it: whoever may keep it waiting is trusted.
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
	c.remote, c.trustedUnder = clientAddr{}, nil // were the proxy's
	return nil
}

// reportProxyHeader counts and logs why a connection was refused. One that says nothing is no
// fault: balancers look in that way whether a port is open.
func (d *Door) reportProxyHeader(c *clientConn, err error) {
	code := proxyHeaderCode(err)
	if code == "" {
		d.log.Debug().Bytes(fieldLogClient, c.addr().text).Err(err).Msg("connection ended before its PROXY protocol header")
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
	d.log.Warn().Bytes(fieldLogClient, c.addr().text).Str(fieldLogCode, code).Err(err).
		Uint64("repeated", hidden).Msg("connection of a user refused")
}

// proxyHeaderCode is the reason in the metrics, "" for none.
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

// socket is what is below TLS.
func (c *clientConn) socket() net.Conn {
	if tc, ok := c.Conn.(*tls.Conn); ok {
		return tc.NetConn()
	}
	return c.Conn
}

// RemoteAddr is the user's end of the connection, as the proxy says, or else the other end.
func (c *clientConn) RemoteAddr() net.Addr {
	if c.proxyHeader != nil && c.proxyHeader.Source.IsValid() {
		return net.TCPAddrFromAddrPort(c.proxyHeader.Source)
	}
	return c.Conn.RemoteAddr()
}

// overTLS reports whether the user speaks TLS, to this door or to the proxy that passes the connection on.
func (c *clientConn) overTLS() bool { return c.secure || c.proxyHeader != nil && c.proxyHeader.TLS }

// networks are those that may speak for users over this connection: none where a proxy passes
// it on without knowing whose it is, for its own address is not the user's then.
func (c *clientConn) networks(set *Settings) []netip.Prefix {
	if c.proxyHeader != nil && !c.proxyHeader.Local && !c.proxyHeader.Source.IsValid() {
		return nil
	}
	return set.TrustedNetworks
}
