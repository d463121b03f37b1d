package upstream

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/wire/trunk"
)

// maxTrunkWait limits how long upgrades wait for a new trunk, so that one stalled handshake cannot fail a whole burst.
const maxTrunkWait = time.Second

// upgradeTrunks holds the trunks that carry a burst of WebSockets, which would otherwise need one handshake each. They are separate
// from the trunk for requests, because WebSockets keep their streams for hours. Pool.mu guards it.
type upgradeTrunks struct {
	running []*trunk.Trunk
	dial    *trunkDial // the dial in progress, or nil
}

// trunkDial is a dial that many upgrades wait for. Its results are valid once done is closed.
type trunkDial struct {
	began   time.Time
	done    chan struct{}
	trunk   *trunk.Trunk // nil if the dial failed
	aborted error        // set if the pool gave up on the destination
}

// inUpgradeBurst reports whether r is an upgrade that should use a trunk, because another connection is being opened already.
func (p *Pool) inUpgradeBurst(r *Request) bool {
	if !r.Upgrade || r.NoTrunk || p.cfg.TrunksUpgrades == nil || !p.cfg.TrunksUpgrades() {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.dialQueue.dialing > 0 || p.upgrades.dial != nil || p.cfg.Crowd == 1
}

// acquireUpgradeStream returns a stream for an upgrade, and waits for a new trunk if all are full. It returns nil, nil if no
// trunk opens in time. The caller then uses an ordinary connection, whose error says more about the destination.
func (p *Pool) acquireUpgradeStream(ctx context.Context) (*conn, error) {
	for {
		c, dial := p.openUpgradeStream()
		if dial == nil {
			return c, nil
		}
		select {
		case <-dial.done:
		case <-time.After(maxTrunkWait - time.Since(dial.began)):
			return nil, nil //nolint:nilnil // see above
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
		if dial.trunk == nil || dial.trunk.State() == trunk.Retired {
			return nil, dial.aborted
		}
	}
}

// takeLateUpgradeStream returns a stream for an upgrade that has stopped waiting for a trunk, or nil. A trunk that was only slow may
// have opened since. If the trunks are full, it starts another for the upgrades that are still queued.
func (p *Pool) takeLateUpgradeStream() *conn {
	p.mu.Lock()
	opened := slices.ContainsFunc(p.upgrades.running, (*trunk.Trunk).Answered)
	p.mu.Unlock()
	if !opened {
		return nil
	}
	c, _ := p.openUpgradeStream()
	if c != nil {
		p.cfg.Metrics.countReused()
	}
	return c
}

// openUpgradeStream returns either a new stream or the dial to wait for. It returns neither if the pool is closed.
func (p *Pool) openUpgradeStream() (*conn, *trunkDial) {
	p.mu.Lock()
	defer p.mu.Unlock()
	u := &p.upgrades
	for _, t := range u.running {
		if c := p.openStream(t); c != nil {
			return c, nil
		}
	}
	if u.dial == nil && !p.closed {
		dial, wanted := &trunkDial{began: time.Now(), done: make(chan struct{})}, p.dials
		u.dial = dial
		p.trunks.Go(func() { p.dialUpgradeTrunk(wanted, dial) })
	}
	return nil, u.dial
}

// dialUpgradeTrunk carries out a dial, and starts the trunk if it succeeds.
func (p *Pool) dialUpgradeTrunk(ctx context.Context, dial *trunkDial) {
	bounded, cancel := context.WithTimeout(ctx, p.cfg.DialTimeout)
	defer cancel()
	nc, err := p.cfg.DialTrunk(bounded)
	p.mu.Lock()
	defer p.mu.Unlock()
	defer close(dial.done)
	p.upgrades.dial = nil
	dial.aborted = ctx.Err()
	if err != nil {
		return
	}
	dial.trunk = trunk.New(nc)
	p.upgrades.running = append(p.upgrades.running, dial.trunk)
	if p.closed || dial.aborted != nil {
		dial.trunk.Retire()
	}
	// CloseAll does not wait for this goroutine. Tunnels outlive the pool, so that they can send their close frames, and the
	// trunk ends with the last of them.
	go p.runUpgradeTrunk(dial.trunk)
}

func (p *Pool) runUpgradeTrunk(t *trunk.Trunk) {
	_ = t.Run() // its streams fail with the same error
	p.mu.Lock()
	defer p.mu.Unlock()
	p.upgrades.running = slices.DeleteFunc(p.upgrades.running, func(other *trunk.Trunk) bool { return other == t })
}

// check checks that the trunks are alive; see trunk.Trunk.Check. It closes the unused ones, unless queued requests may need them.
func (u *upgradeTrunks) check(elsewhere, queued bool) {
	for _, t := range u.running {
		if t.Unused() && !queued {
			t.Retire()
		}
		t.Check(elsewhere)
	}
}

// retire keeps new upgrades off the existing trunks. Their tunnels continue.
func (u *upgradeTrunks) retire() {
	for _, t := range u.running {
		t.Retire()
	}
}
