package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/rawio"
)

// All dials to other nodes go through this file, so that their limits apply to the agent as a whole:
//
//	Dial --> known to fail? --> abandoned dial to reuse? --> wait --> connect --> wait --> handshake
//	         (addresses)        (abandoned)                  (dialOrder)          (dialOrder)
//
// A dial continues after its caller gives up, and the next caller with the same target and protocol takes it over. On an overloaded
// machine, every handshake can outlast its caller's timeout. If each were aborted after most of its cost and then restarted, none
// would ever succeed, and the overload would sustain itself.
const (
	dialLife     = 10 * time.Second // timeout of a dial, regardless of its callers
	connectAgain = time.Second      // timeout of the first connection attempt; later ones get twice that
	keptFor      = 3 * time.Second  // how long an unclaimed connection is kept
	probeEvery   = time.Second      // interval of TCP keep-alive probes during a handshake
)

// pendingDial is a dial in progress, or its result.
type pendingDial struct {
	done chan struct{} // closed when conn or err is set
	conn *Conn
	err  error
}

type dialKey struct {
	to    Target
	proto Proto
}

// abandoned holds the dials whose callers have given up. The zero value is ready to use.
type abandoned struct {
	mu    sync.Mutex
	dials map[dialKey][]*pendingDial
}

// takeOldest removes and returns the oldest abandoned dial for k, or nil.
func (a *abandoned) takeOldest(k dialKey) *pendingDial {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := a.dials[k]
	if len(all) == 0 {
		return nil
	}
	oldest := all[0]
	a.remove(k, oldest)
	return oldest
}

// leave adds a dial whose caller has stopped waiting.
func (a *abandoned) leave(k dialKey, d *pendingDial) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.dials == nil {
		a.dials = map[dialKey][]*pendingDial{}
	}
	a.dials[k] = append(a.dials[k], d)
	select {
	case <-d.done:
		a.settle(k, d)
	default:
	}
}

// finish records the result of a dial.
func (a *abandoned) finish(k dialKey, d *pendingDial, c *Conn, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	d.conn, d.err = c, err
	close(d.done)
	if slices.Contains(a.dials[k], d) {
		a.settle(k, d)
	}
}

// settle handles an abandoned dial that has finished: it drops a failure, and keeps a connection for keptFor. The caller holds the
// lock.
func (a *abandoned) settle(k dialKey, d *pendingDial) {
	if d.err != nil {
		a.remove(k, d)
		return
	}
	time.AfterFunc(keptFor, func() {
		a.mu.Lock()
		left := a.remove(k, d)
		a.mu.Unlock()
		if left {
			d.conn.Close()
		}
	})
}

// remove removes d and reports whether it was present. The caller holds the lock.
func (a *abandoned) remove(k dialKey, d *pendingDial) bool {
	all := a.dials[k]
	i := slices.Index(all, d)
	if i < 0 {
		return false
	}
	if all = slices.Delete(all, i, i+1); len(all) == 0 {
		delete(a.dials, k)
	} else {
		a.dials[k] = all
	}
	return true
}

// PreferVoters restricts the priority of Raft and pulse dials to connections between voters, as reported by votes. Until it is
// called, all such dials have priority.
func (p *Port) PreferVoters(votes func(other peer.ID) bool) { p.votes.Store(&votes) }

// MarkDistant lets session dials to the nodes that far reports bypass the queue. Such a dial spends its time waiting for the
// network, not computing. Each WebSocket needs one, and the queue would admit only a few per round trip.
func (p *Port) MarkDistant(far func(other peer.ID) bool) { p.far.Store(&far) }

// Dial connects to another node's port. The connection is tracked like an accepted one.
func (p *Port) Dial(ctx context.Context, to Target, proto Proto) (net.Conn, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, DialTimeout)
		defer cancel()
	}
	c, err := p.dial(ctx, to, proto)
	if err != nil {
		return nil, fmt.Errorf("dial %s: %w", to.Addr, err)
	}
	return c, nil
}

func (p *Port) dial(ctx context.Context, to Target, proto Proto) (*Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	votes := p.votes.Load()
	u, k := urgencyOf(proto, votes == nil || (*votes)(to.ID)), dialKey{to, proto}
	if far := p.far.Load(); proto == ProtoSession && far != nil && (*far)(to.ID) {
		u = distant
	}
	for {
		d := p.abandoned.takeOldest(k)
		left := d != nil
		if !left {
			if err := p.addresses.refusal(to, u, time.Now()); err != nil {
				p.metrics.dials.WithLabelValues(string(proto), "spared").Inc()
				return nil, err
			}
			if d = p.startDial(k, u); d == nil {
				return nil, net.ErrClosed
			}
		}
		select {
		case <-d.done:
			// The peer may have closed an abandoned connection while it was unclaimed, for example by restarting. If so, try another one.
			if left && d.err == nil && peerClosed(d.conn.tls.NetConn()) {
				d.conn.Close()
				continue
			}
			return d.conn, d.err
		case <-ctx.Done():
			p.abandoned.leave(k, d)
			return nil, ctx.Err()
		}
	}
}

// startDial starts a dial in a goroutine that Close waits for. It returns nil if the port is closed.
func (p *Port) startDial(k dialKey, u urgency) *pendingDial {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil
	}
	d := &pendingDial{done: make(chan struct{})}
	p.wg.Go(func() {
		ctx, cancel := context.WithTimeout(p.life, dialLife)
		defer cancel()
		began := time.Now()
		c, result, err := p.establish(ctx, k, u)
		// Retry once after a reset. It concerns only one connection, but callers would conclude that the node is unreachable.
		if isReset(err) {
			p.metrics.dials.WithLabelValues(string(k.proto), result).Inc()
			c, result, err = p.establish(ctx, k, u)
		}
		p.metrics.dials.WithLabelValues(string(k.proto), result).Inc()
		if err == nil {
			p.addresses.met(k.to.Addr, c.peer.ID, time.Now())
		} else {
			p.addresses.failed(k.to, began, time.Now(), err)
		}
		p.abandoned.finish(k, d, c, err)
	})
	return d
}

// isReset reports whether err is "connection reset by peer".
func isReset(err error) bool {
	const onWindows = syscall.Errno(10054) // WSAECONNRESET
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, onWindows)
}

// errOwnDelay means that a dial timed out while it was queued locally.
var errOwnDelay = errors.New("too many connections are being opened")

// establish connects and performs the handshake, waiting for its turn before each step. result is the label for the metrics.
func (p *Port) establish(ctx context.Context, k dialKey, u urgency) (c *Conn, result string, err error) {
	cfg, err := p.creds.client(k.to, k.proto)
	if err != nil {
		return nil, "refused", err
	}
	connecting, err := p.order.await(ctx, u, k.to.Addr)
	if err != nil {
		return nil, "late", fmt.Errorf("%w: %w", errOwnDelay, err)
	}
	defer p.order.end(connecting)
	// Check the address again, because another dial to it may have failed while this one waited for its turn.
	if err := p.addresses.refusal(k.to, u, time.Now()); err != nil {
		return nil, "spared", err
	}
	raw, err := p.connect(ctx, k.to.Addr)
	if err != nil {
		return nil, "unreachable", err
	}
	// Urgent and session dials to a hanging node pile up. Dials that exceed maxSameAddress therefore do not count toward
	// maxHandshaking. Otherwise they would take all handshake slots and block the dials to other nodes.
	if !connecting.extra {
		handshake, err := p.order.await(ctx, u, "")
		if err != nil {
			raw.Close()
			return nil, "late", fmt.Errorf("%w: %w", errOwnDelay, err)
		}
		defer p.order.end(handshake)
	}
	tc, err := clientHandshake(ctx, raw, cfg)
	if err != nil {
		raw.Close()
		return nil, "refused", fmt.Errorf("handshake: %w", err)
	}
	if c, err = p.track(tc, false); err != nil {
		raw.Close()
		return nil, "refused", err
	}
	return c, "ok", nil
}

// clientHandshake performs the TLS handshake with frequent keep-alive probes. If a firewall resets only the peer's end, the client
// has nothing to retransmit and would wait until dialLife ends, delaying every caller that takes the dial over. The peer's kernel
// responds to a probe with a reset if it has lost the connection, and with an acknowledgment if its agent is merely slow.
func clientHandshake(ctx context.Context, raw net.Conn, cfg *tls.Config) (*tls.Conn, error) {
	setKeepAlive(raw, probeEvery)
	defer setKeepAlive(raw, 0)
	tc := tls.Client(rawio.NewConn(raw), cfg)
	return tc, tc.HandshakeContext(ctx)
}

// setKeepAlive sets the interval of a TCP connection's keep-alive probes. Zero restores Go's default.
func setKeepAlive(c net.Conn, every time.Duration) {
	if tcp, ok := c.(*net.TCPConn); ok {
		// The error is ignored, because the connection also works without keep-alive probes.
		_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: every, Interval: every})
	}
}

// connect opens a TCP connection to addr. If an attempt gets no response in time, connect starts a new one instead of relying on the
// kernel's retries, whose pauses keep doubling. Otherwise a node that is reachable again would seem silent for seconds, and lose its
// sessions.
func (p *Port) connect(ctx context.Context, addr string) (net.Conn, error) {
	for wait := connectAgain; ; wait = 2 * connectAgain {
		try, cancel := context.WithTimeout(ctx, wait)
		c, err := p.nw.DialContext(try, "tcp", addr)
		again := err != nil && try.Err() != nil && ctx.Err() == nil
		cancel()
		if !again {
			return c, err
		}
	}
}
