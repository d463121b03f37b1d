package upstream

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/wire/trunk"
)

const (
	trunkAgain  = time.Minute // after one that was refused: the agent may be of a version that has none
	heardLately = 2 * time.Second
)

// shared is a pool's trunk with its idle streams. Pool.mu guards it.
type shared struct {
	trunk    *trunk.Trunk // that takes new work; nil when there is none
	idle     []*conn      // its streams, oldest first
	running  []*trunk.Trunk
	dialling bool
	again    time.Time // no dial before
}

// crowded reports whether the next exchange should take the trunk.
func (p *Pool) crowded() bool {
	return p.cfg.DialTrunk != nil && p.silence.waiting.Load()+1 >= int64(p.cfg.Crowd)
}

// takeStream returns a stream of the trunk; nil when there is none now. A trunk is then dialled, for those who come later.
func (p *Pool) takeStream() *conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := &p.shared
	if s.trunk == nil {
		p.startTrunk()
		return nil
	}
	switch s.trunk.State() {
	case trunk.Ready:
	case trunk.Busy:
		return nil
	case trunk.Retired:
		p.retireTrunk()
		return nil
	}
	for n := len(s.idle); n > 0; n-- {
		c := s.idle[n-1]
		s.idle[n-1], s.idle = nil, s.idle[:n-1]
		if c.shared.Quiet() {
			c.reused = true
			return c
		}
		p.closeStream(c)
	}
	stream := s.trunk.Open()
	if stream == nil {
		return nil
	}
	c := &conn{nc: &heardConn{stream, p}, shared: stream, trunk: s.trunk, pool: p}
	p.live[c] = struct{}{}
	return c
}

// releaseStream is release for one. The lock is held.
func (p *Pool) releaseStream(c *conn) {
	if c.trunk != p.shared.trunk || c.ended.Load() {
		p.closeStream(c)
		return
	}
	c.busy.Store(false)
	c.idleSince = p.cfg.Now()
	p.shared.idle = append(p.shared.idle, c)
}

// closeStream closes one that nobody uses, which never waits. The lock is held.
func (p *Pool) closeStream(c *conn) {
	_ = c.shared.Close() // returns nothing but nil
	delete(p.live, c)
}

// retireTrunk leaves the trunk to the exchanges under way. The lock is held.
func (p *Pool) retireTrunk() {
	s := &p.shared
	if s.trunk == nil {
		return
	}
	for _, c := range s.idle {
		p.closeStream(c)
	}
	if !s.trunk.Answered() {
		s.again = p.cfg.Now().Add(trunkAgain)
	}
	s.trunk.Retire()
	s.trunk, s.idle = nil, nil
}

// tendTrunks closes streams that are idle for too long, and sees whether trunks stand. The lock is held.
func (p *Pool) tendTrunks() {
	s := &p.shared
	for len(s.idle) > 0 && p.cfg.Now().Sub(s.idle[0].idleSince) >= p.cfg.IdleTimeout {
		p.closeStream(s.idle[0])
		s.idle[0], s.idle = nil, s.idle[1:]
	}
	if p.silence.waiting.Load() > 0 {
		for _, t := range s.running {
			t.Check(p.cfg.Now().Sub(p.Heard()) < heardLately)
		}
	}
	if s.trunk != nil && s.trunk.State() == trunk.Retired {
		p.retireTrunk()
	}
}

// startTrunk has one dialled and run, unless that is under way or has just failed. The lock is held.
func (p *Pool) startTrunk() {
	s := &p.shared
	if s.dialling || p.closed || p.cfg.Now().Before(s.again) {
		return
	}
	s.dialling = true
	wanted := p.dials
	p.trunks.Go(func() {
		t := p.dialTrunk(wanted)
		if t == nil {
			return
		}
		_ = t.Run() // its streams fail with the same error
		p.mu.Lock()
		defer p.mu.Unlock()
		s.running = slices.DeleteFunc(s.running, func(other *trunk.Trunk) bool { return other == t })
	})
}

// dialTrunk makes a new trunk the pool's. The caller runs it, unless it is nil.
func (p *Pool) dialTrunk(ctx context.Context) *trunk.Trunk {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.DialTimeout)
	defer cancel()
	nc, err := p.cfg.DialTrunk(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	s := &p.shared
	if s.dialling = false; err != nil {
		s.again = p.cfg.Now().Add(trunkAgain)
		return nil
	}
	t := trunk.New(nc)
	if s.trunk, s.running = t, append(s.running, t); p.closed {
		p.retireTrunk()
	}
	return t
}
