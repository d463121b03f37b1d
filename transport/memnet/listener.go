package memnet

import "net"

// backlog is how many connections wait for Accept; further dials wait.
const backlog = 128

// listener implements net.Listener.
type listener struct {
	host    *Host
	network string
	addr    net.Addr
	queue   chan *conn
	done    chan struct{}
	remove  func() // takes it off its host; called with net.mu held
	closed  bool   // guarded by net.mu
}

func newListener(h *Host, network string, addr net.Addr) *listener {
	return &listener{host: h, network: network, addr: addr, queue: make(chan *conn, backlog), done: make(chan struct{})}
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	select {
	case <-l.done: // Check this first, so that a closed listener never returns a queued connection.
		return nil, l.closedError("accept")
	default:
	}
	select {
	case c := <-l.queue:
		if len(l.queue) == cap(l.queue)-1 {
			l.host.net.mu.Lock()
			l.host.net.wake()
			l.host.net.mu.Unlock()
		}
		return c, nil
	case <-l.done:
		return nil, l.closedError("accept")
	}
}

// Close implements net.Listener. Connections that wait in the queue are closed.
func (l *listener) Close() error {
	n := l.host.net
	n.mu.Lock()
	ours := l.shut()
	n.mu.Unlock()
	if !ours {
		return l.closedError("close")
	}
	l.drain()
	return nil
}

// shut removes the listener from its host, and returns false if it was already closed. The caller holds net.mu, and must call drain
// if the result is true.
func (l *listener) shut() bool {
	if l.closed {
		return false
	}
	l.closed = true
	l.remove()
	l.host.net.wake() // dials that wait for room are refused now
	close(l.done)
	return true
}

// drain closes the queued connections. The listener has already been removed from its host, so no more can arrive.
func (l *listener) drain() {
	for {
		select {
		case c := <-l.queue:
			c.Close()
		default:
			return
		}
	}
}

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr { return l.addr }

func (l *listener) closedError(op string) error {
	return opError(op, l.network, nil, l.addr, net.ErrClosed)
}
