package upstream

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/wire/trunk"
)

const (
	// trunkBackoff is the pause after a failed dial. It is short, because a restarted agent soon gets a burst of requests.
	trunkBackoff = 5 * time.Second
	heardLately  = 2 * time.Second
	maxShared    = 64 << 10 // the largest request body on a trunk
)

// shared is a pool's trunk with its idle streams. Pool.mu guards it.
type shared struct {
	trunk   *trunk.Trunk // the trunk for new requests, or nil
	idle    []*conn      // its idle streams, oldest first
	running []*trunk.Trunk
	dialing bool
	again   time.Time // earliest time for the next dial
}

// crowded reports whether the next request should use the trunk, because at least Config.Crowd requests, including that one, would be
// waiting for a response.
func (p *Pool) crowded() bool {
	return p.cfg.DialTrunk != nil && p.silence.waiting.Load()+1 >= int64(p.cfg.Crowd)
}

// mayShare reports whether r is the kind of request that the trunk carries. WebSockets and uploads would delay the other streams,
// and a background request is meant to open a connection.
func (p *Pool) mayShare(r *Request) bool {
	small := !r.chunked() && r.ContentLength <= maxShared && len(r.Content) <= maxShared
	return p.cfg.DialTrunk != nil && small && !r.Upgrade && !r.Probe && !r.Background
}

// overflows reports whether a request that has found no idle connection should use the trunk, because many others are dialing.
func (p *Pool) overflows(r *Request) bool {
	if !p.mayShare(r) {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.dialQueue.dialing+1 >= p.cfg.Crowd
}

// takeStream returns a trunk stream, or nil if none is available. If there is no trunk, it starts dialing one for later requests.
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
			return c
		}
		p.closeStream(c)
	}
	stream := s.trunk.Open()
	if stream == nil {
		return nil
	}
	c := &conn{nc: &heardConn{stream, p}, shared: stream, trunk: s.trunk, pool: p, reused: true}
	c.raw = c.nc
	p.live[c] = struct{}{}
	return c
}

// releaseStream takes a trunk stream back after a complete exchange. The caller holds the lock.
func (p *Pool) releaseStream(c *conn) {
	if c.trunk != p.shared.trunk || c.ended.Load() {
		p.closeStream(c)
		return
	}
	c.dropReader()
	c.busy.Store(false)
	c.idleSince = p.cfg.Now()
	p.shared.idle = append(p.shared.idle, c)
}

// closeStream closes an unused stream without blocking. The caller holds the lock.
func (p *Pool) closeStream(c *conn) {
	_ = c.shared.Close() // It never fails.
	delete(p.live, c)
}

// retireTrunk stops using the trunk for new requests. Exchanges in progress continue. The caller holds the lock.
func (p *Pool) retireTrunk() {
	s := &p.shared
	if s.trunk == nil {
		return
	}
	for _, c := range s.idle {
		p.closeStream(c)
	}
	if !s.trunk.Answered() { // The trunk never worked, so pause before the next one, as after a failed dial.
		s.again = p.cfg.Now().Add(trunkBackoff)
	}
	s.trunk.Retire()
	s.trunk, s.idle = nil, nil
}

// checkTrunks closes expired idle streams and checks that the trunks are alive. The caller holds the lock.
func (p *Pool) checkTrunks() {
	s := &p.shared
	for len(s.idle) > 0 && p.cfg.Now().Sub(s.idle[0].idleSince) >= p.cfg.IdleTimeout {
		p.closeStream(s.idle[0])
		s.idle[0], s.idle = nil, s.idle[1:]
	}
	if p.silence.waiting.Load() > 0 { // Check the trunks only while a response is due, because an unused trunk is silent anyway.
		elsewhere := p.cfg.Now().Sub(p.Heard()) < heardLately
		for _, t := range s.running {
			t.Check(elsewhere)
		}
	}
	if s.trunk != nil && s.trunk.State() == trunk.Retired {
		p.retireTrunk()
	}
}

// startTrunk dials and runs a trunk in the background, unless a dial is in progress or has failed recently. The caller holds the
// lock.
func (p *Pool) startTrunk() {
	s := &p.shared
	if s.dialing || p.closed || p.cfg.Now().Before(s.again) {
		return
	}
	s.dialing = true
	wanted := p.dials
	p.trunks.Go(func() {
		t := p.dialTrunk(wanted)
		if t == nil {
			return
		}
		_ = t.Run() // The error is ignored, because the trunk's streams report it to their requests.
		p.mu.Lock()
		defer p.mu.Unlock()
		s.running = slices.DeleteFunc(s.running, func(other *trunk.Trunk) bool { return other == t })
	})
}

// dialTrunk dials a trunk and makes it the current one. It returns nil on failure. Otherwise the caller must run the trunk.
func (p *Pool) dialTrunk(ctx context.Context) *trunk.Trunk {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.DialTimeout)
	defer cancel()
	nc, err := p.cfg.DialTrunk(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	s := &p.shared
	if s.dialing = false; err != nil {
		s.again = p.cfg.Now().Add(trunkBackoff)
		return nil
	}
	t := trunk.New(nc)
	if s.trunk, s.running = t, append(s.running, t); p.closed {
		p.retireTrunk()
	}
	return t
}
