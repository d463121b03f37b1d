package memnet

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"
)

// socketQueue is how many datagrams wait to be read; further ones are lost.
const socketQueue = 1024

// Datagram is a UDP datagram on its way.
type Datagram struct {
	From, To            *Host
	Source, Destination netip.AddrPort
	Data                []byte // must not be changed
}

// SetDatagramFilter makes filter decide the fate of each datagram that no cut stops, or removes the filter if it is nil. Different delays
// reorder datagrams. filter is called for one datagram at a time, and must not use the network.
func (n *Net) SetDatagramFilter(filter func(Datagram) (passes bool, delay time.Duration)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.filter = filter
}

// ListenPacket implements transport.Network. It takes the same addresses as Listen.
func (h *Host) ListenPacket(_ context.Context, addr string) (net.PacketConn, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()

	_, port, err := splitPort(addr)
	if err != nil {
		return nil, opError("listen", "udp", nil, nil, err)
	}
	if port == 0 {
		port = h.freePort()
	}
	if h.udp[port] != nil {
		return nil, opError("listen", "udp", nil, nil, os.NewSyscallError("bind", syscall.EADDRINUSE))
	}

	s := &socket{host: h, port: port, queue: make(chan Datagram, socketQueue), done: make(chan struct{})}
	h.udp[port] = s
	return s, nil
}

// Sockets returns the number of the host's open UDP sockets.
func (h *Host) Sockets() int {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	return len(h.udp)
}

// socket implements net.PacketConn, without deadlines. It receives at all of its host's addresses.
type socket struct {
	host  *Host
	port  uint16
	queue chan Datagram
	done  chan struct{}
}

// ReadFrom implements net.PacketConn.
func (s *socket) ReadFrom(b []byte) (int, net.Addr, error) {
	select {
	case d := <-s.queue:
		return copy(b, d.Data), net.UDPAddrFromAddrPort(d.Source), nil
	case <-s.done:
		return 0, nil, opError("read", "udp", nil, nil, net.ErrClosed)
	}
}

// WriteTo implements net.PacketConn.
func (s *socket) WriteTo(b []byte, addr net.Addr) (int, error) {
	destination, err := netip.ParseAddrPort(addr.String())
	if err != nil {
		return 0, opError("write", "udp", nil, addr, err)
	}

	n := s.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if s.host.udp[s.port] != s {
		return 0, opError("write", "udp", nil, addr, net.ErrClosed)
	}

	d := Datagram{s.host, n.routes[destination.Addr()], netip.AddrPortFrom(s.host.ip, s.port), destination, bytes.Clone(b)}
	s.host.sentBytes.Add(int64(len(b)))
	s.host.sentSegments.Add(1)
	n.forward(d)
	return len(b), nil
}

// forward delivers a datagram, unless a fault loses it. The caller holds mu.
func (n *Net) forward(d Datagram) {
	if d.To == nil || n.blocked(d.From, d.To) {
		return
	}

	delay := n.delay
	if late := n.lates[path{d.From, d.To}]; late != nil {
		delay += late()
	}
	if n.filter != nil {
		passes, extra := n.filter(d)
		if !passes {
			return
		}
		delay += extra
	}

	to := d.To.udp[d.Destination.Port()]
	switch {
	case to == nil:
	case delay == 0:
		to.arrive(d)
	default:
		time.AfterFunc(delay, func() { to.arrive(d) })
	}
}

func (s *socket) arrive(d Datagram) {
	select {
	case s.queue <- d:
	default:
	}
}

// Close implements net.PacketConn.
func (s *socket) Close() error {
	s.host.net.mu.Lock()
	defer s.host.net.mu.Unlock()
	s.shut()
	return nil
}

// shut closes the socket, unless it is closed already. The caller holds net.mu.
func (s *socket) shut() {
	if s.host.udp[s.port] == s {
		delete(s.host.udp, s.port)
		close(s.done)
	}
}

// LocalAddr implements net.PacketConn.
func (s *socket) LocalAddr() net.Addr { return &net.UDPAddr{Port: int(s.port)} }

// SetDeadline implements net.PacketConn.
func (*socket) SetDeadline(time.Time) error { return errors.ErrUnsupported }

// SetReadDeadline implements net.PacketConn.
func (*socket) SetReadDeadline(time.Time) error { return errors.ErrUnsupported }

// SetWriteDeadline implements net.PacketConn.
func (*socket) SetWriteDeadline(time.Time) error { return errors.ErrUnsupported }
