package edge

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"

	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/wire/proxyproto"
)

// behindBalancer wraps serve for connections from a load balancer. The wrapper refuses peers outside s.Balancers, reads the PROXY
// header, and applies the per-address limit to the user's address in that header. The header is mandatory, because users could forge an
// optional one through a balancer that adds none.
func (s *Server) behindBalancer(open *clientaddr.Counter, serve func(context.Context, net.Conn)) func(context.Context, net.Conn) {
	return func(ctx context.Context, c net.Conn) {
		defer c.Close()
		peer := addrOf(c.RemoteAddr()).Addr()
		if !slices.ContainsFunc(s.Balancers, func(p netip.Prefix) bool { return p.Contains(peer) }) {
			s.warn("connection refused, because its address is not in --proxy-protocol-from", c.RemoteAddr(), nil)
			return
		}
		h, err := proxyproto.Read(c)
		if err != nil {
			// EOF is not logged, because a balancer's health check may connect and close without sending anything.
			if !errors.Is(err, io.EOF) {
				s.warn("connection refused; have the balancer send a PROXY header, or remove --proxy-protocol-from", c.RemoteAddr(), err)
			}
			return
		}
		if h.Source.IsValid() { // A header without addresses, as in a health check, leaves the connection's own addresses in effect.
			c = &balancedConn{c, h}
		}
		from := clientaddr.Key(addrOf(c.RemoteAddr()).Addr())
		if err := open.Enter(from, clientaddr.Limits{PerAddr: s.Limits.PerAddr}); err != nil {
			s.warn("connection refused", c.RemoteAddr(), err)
			return
		}
		defer open.Leave(from)
		serve(ctx, c)
	}
}

// balancedConn is a connection with the addresses from its PROXY header.
type balancedConn struct {
	net.Conn
	header proxyproto.Header
}

func (c *balancedConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.header.Source) }
func (c *balancedConn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.header.Destination) }
func (c *balancedConn) CloseWrite() error    { return closeWrite(c.Conn) }
