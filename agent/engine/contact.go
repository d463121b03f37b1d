package engine

import (
	"net"
	"sync"
	"time"

	"github.com/ushercluster/usher/transport"
)

// A machine that is gone and a server whose queue of connections is full both ignore new connections. Only the open connections tell them
// apart, because the kernel acknowledges their data and keepalives even while the server is frozen.

// contact is what the open connections show about an engine's machine.
type contact struct {
	isOpen  bool          // there is a connection
	heard   time.Time     // the last acknowledgment on any of them; zero if that is unknown
	awaited time.Duration // the longest time for which one has been waiting for an acknowledgment
}

// connections observes the open connections of an engine. It is safe for concurrent use.
type connections struct {
	mu       sync.Mutex
	awaiting map[transport.Socket]time.Time // since when each has been waiting for an acknowledgment
	kept     net.Conn                       // of a probe that has timed out; may be nil
	readers  sync.WaitGroup                 // of kept
}

// CheckConnections updates the health of an engine that accepts no connection from those that are open. The caller passes all that it
// has, about once a second, while Responds is false. The result is those whose data or keepalives have gone unacknowledged for 20 seconds.
func (e *Engine) CheckConnections(open []transport.Socket) (lost map[transport.Socket]bool) {
	now := e.now()
	found, lost := e.connections.check(open, now)
	e.update(func(m healthState) healthState { return m.withContact(found, now) })
	return lost
}

func (c *connections) check(open []transport.Socket, now time.Time) (found contact, lost map[transport.Socket]bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.kept != nil {
		open = append(open, transport.SocketOf(c.kept))
	}

	awaiting := map[transport.Socket]time.Time{}
	lost = map[transport.Socket]bool{}
	for _, socket := range open {
		acks := socket.Watch()
		heard := now.Add(-acks.Age)
		found.isOpen = found.isOpen || acks.IsOpen
		if acks.IsOpen && acks.IsKnown && heard.After(found.heard) {
			found.heard = heard
		}
		if !acks.IsOpen || !acks.IsAwaited {
			continue
		}

		// The kernel does not tell when a wait began, so it counts from the first check after the last acknowledgment.
		since := c.awaiting[socket]
		if heard.After(since) {
			since = now
		}
		awaiting[socket] = since
		lost[socket] = now.Sub(since) >= silenceUntilDead
		found.awaited = max(found.awaited, now.Sub(since))
	}

	c.awaiting = awaiting
	return found, lost
}

// release discards the evidence, once the engine passes a probe or is no longer probed.
func (c *connections) release() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.awaiting = nil
	if c.kept != nil {
		_ = c.kept.Close()
	}
}

// keep holds the connection of a probe that has timed out, because the server's queue may soon have no room for another. It closes conn
// when the server responds on it, or at once if it has such a connection already.
func (c *connections) keep(conn net.Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.kept != nil {
		_ = conn.Close()
		return
	}

	c.kept = conn
	_ = conn.SetDeadline(time.Time{})
	c.readers.Go(func() {
		// A server with one thread would wait for this side to read the response, or to continue the handshake.
		_, _ = conn.Read(make([]byte, 1))
		_ = conn.Close()

		c.mu.Lock()
		defer c.mu.Unlock()
		c.kept = nil
	})
}

// probeConn is the first connection of a probe to another machine. Close only interrupts it, so that it can be kept.
type probeConn struct {
	net.Conn // nil until the probe has connected
	closing  sync.Once
}

// probeConnKey is the key of a probe's *probeConn in its context.
type probeConnKey struct{}

// Close implements net.Conn.
func (c *probeConn) Close() (err error) {
	c.closing.Do(func() { err = c.SetDeadline(time.Unix(1, 0)) })
	return err
}

// finishProbe keeps or closes the connection of a probe.
func (c *connections) finishProbe(p *probeConn, isLate bool) {
	if p.Conn == nil {
		return
	}

	_ = p.Close() // A goroutine of the probe that closes it later must not interrupt keep. One that still reads ends with release.
	if isLate {
		c.keep(p.Conn)
	} else {
		_ = p.Conn.Close()
	}
}
