//go:build unix

package cluster

import (
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

// Balancer is a TCP load balancer that sends all new connections to one selected door. It does not read cookies, and never moves
// existing connections.
type Balancer struct {
	listener net.Listener
	work     sync.WaitGroup

	mu    sync.Mutex
	door  string
	conns map[net.Conn]bool // nil once closed
}

// OpenBalancer starts a Balancer on loopback. Call Lead to select a door.
func OpenBalancer() (*Balancer, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("open the balancer: %w", err)
	}
	b := &Balancer{listener: l, conns: map[net.Conn]bool{}}
	b.work.Go(b.accept)
	return b, nil
}

// Address returns the balancer's listen address.
func (b *Balancer) Address() string { return b.listener.Addr().String() }

// Lead selects the door for new connections.
func (b *Balancer) Lead(door string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.door = door
}

// Cut closes all existing connections.
func (b *Balancer) Cut() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.cut()
}

// cut closes all connections. The caller must hold b.mu.
func (b *Balancer) cut() {
	for c := range b.conns {
		_ = c.Close()
	}
}

// Close stops the balancer and closes its connections. It does nothing if b is nil.
func (b *Balancer) Close() {
	if b == nil {
		return
	}
	_ = b.listener.Close()
	b.mu.Lock()
	b.cut()
	b.conns = nil
	b.mu.Unlock()
	b.work.Wait()
}

func (b *Balancer) accept() {
	for {
		c, err := b.listener.Accept()
		if err != nil {
			return
		}
		b.work.Go(func() { b.pass(c) })
	}
}

// keep registers c so that Close can close it, and returns the selected door. ok is false if the balancer is closed.
func (b *Balancer) keep(c net.Conn) (door string, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.conns == nil {
		return "", false
	}
	b.conns[c] = true
	return b.door, true
}

func (b *Balancer) drop(c net.Conn) {
	_ = c.Close()
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.conns, c)
}

// pass relays a connection until either side closes, and then closes the other.
func (b *Balancer) pass(user net.Conn) {
	defer b.drop(user)
	address, ok := b.keep(user)
	if !ok {
		return
	}
	door, err := net.DialTimeout("tcp", address, 2*time.Second)
	if err != nil {
		return // the user sees a connection that is closed
	}
	defer b.drop(door)
	if _, ok := b.keep(door); !ok {
		return
	}
	var back sync.WaitGroup
	back.Go(func() {
		_, _ = io.Copy(user, door)
		_ = user.Close()
	})
	_, _ = io.Copy(door, user)
	_ = door.Close()
	back.Wait()
}
