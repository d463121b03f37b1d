package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/rawio"
)

// Dialling is done in one place, here, so that an agent as a whole keeps to its measure:
//
//	Dial --> known to fail? --> one that was left behind? --> wait --> connect --> wait --> handshake
//	         (addresses)        (abandoned)                   (dialOrder)          (dialOrder)
//
// Nothing that was begun is thrown away. On a machine that is too busy every handshake takes longer than its
// caller waits; if each was given up then, after most of its cost, and begun anew, none would ever succeed, and the
// load would feed itself. So a dial goes on when its caller has left, and the next one that wants the same gets it.
const (
	dialLife     = 10 * time.Second // of a dial, whoever waits
	connectAgain = time.Second      // a connection that nobody answers is tried anew, then after twice as long
	keptFor      = 3 * time.Second  // a connection that nobody has come for
)

// dialling is a dial under way, or its outcome.
type dialling struct {
	done chan struct{} // closed when one of the others is set
	conn *Conn
	err  error
}

type dialKey struct {
	to    Target
	proto Proto
}

// abandoned are the dials whose callers have left. Its zero value is ready.
type abandoned struct {
	mu    sync.Mutex
	dials map[dialKey][]*dialling
}

// takeOldest gives the oldest one, nil if there is none.
func (a *abandoned) takeOldest(k dialKey) *dialling {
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

// leave is for the caller that waits no longer.
func (a *abandoned) leave(k dialKey, d *dialling) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.dials == nil {
		a.dials = map[dialKey][]*dialling{}
	}
	a.dials[k] = append(a.dials[k], d)
	select {
	case <-d.done:
		a.settle(k, d)
	default:
	}
}

// finish says how a dial ended.
func (a *abandoned) finish(k dialKey, d *dialling, c *Conn, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	d.conn, d.err = c, err
	close(d.done)
	if slices.Contains(a.dials[k], d) {
		a.settle(k, d)
	}
}

// settle forgets a failure, and keeps a connection for a while. The lock is held.
func (a *abandoned) settle(k dialKey, d *dialling) {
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

// remove reports whether it was there. The lock is held.
func (a *abandoned) remove(k dialKey, d *dialling) bool {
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

// PreferVoters has dials for Raft and the pulse go first where both sides vote. Until it is called they do with
// everybody.
func (p *Port) PreferVoters(votes func(other peer.ID) bool) { p.votes.Store(&votes) }

// Dial reaches another node's port. The connection is tracked like accepted ones.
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
			if left && d.err == nil && hasLeft(d.conn.tls.NetConn()) { // the other node was restarted since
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

// startDial starts a dial that Close waits for; nil after that.
func (p *Port) startDial(k dialKey, u urgency) *dialling {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil
	}
	d := &dialling{done: make(chan struct{})}
	p.wg.Go(func() {
		ctx, cancel := context.WithTimeout(p.life, dialLife)
		defer cancel()
		began := time.Now()
		c, result, err := p.carryOut(ctx, k, u)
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

// errOwnDelay means that a dial ended before its turn came.
var errOwnDelay = errors.New("too many connections are being opened")

// carryOut connects and shakes hands, each when its turn has come. result is for the metrics.
func (p *Port) carryOut(ctx context.Context, k dialKey, u urgency) (c *Conn, result string, err error) {
	cfg, err := p.creds.client(k.to, k.proto)
	if err != nil {
		return nil, "refused", err
	}
	connecting, err := p.order.await(ctx, u, k.to.Addr)
	if err != nil {
		return nil, "late", fmt.Errorf("%w: %w", errOwnDelay, err)
	}
	defer p.order.end(connecting)
	if err := p.addresses.refusal(k.to, u, time.Now()); err != nil { // found out by the one before
		return nil, "spared", err
	}
	raw, err := p.connect(ctx, k.to.Addr)
	if err != nil {
		return nil, "unreachable", err
	}
	// Urgent dials to a node that hangs pile up. If they all took turns, no other node could be reached.
	if !connecting.extra {
		handshake, err := p.order.await(ctx, u, "")
		if err != nil {
			raw.Close()
			return nil, "late", fmt.Errorf("%w: %w", errOwnDelay, err)
		}
		defer p.order.end(handshake)
	}
	tc := tls.Client(rawio.NewConn(raw), cfg)
	if err := tc.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, "refused", fmt.Errorf("handshake: %w", err)
	}
	if c, err = p.track(tc, false); err != nil {
		raw.Close()
		return nil, "refused", err
	}
	return c, "ok", nil
}

func (p *Port) connect(ctx context.Context, addr string) (net.Conn, error) {
	for wait := connectAgain; ; wait *= 2 {
		try, cancel := context.WithTimeout(ctx, wait)
		c, err := p.nw.DialContext(try, "tcp", addr)
		again := err != nil && try.Err() != nil && ctx.Err() == nil
		cancel()
		if !again {
			return c, err
		}
	}
}
