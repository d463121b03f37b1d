package door

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// peerProbes holds the probes that this door makes as a witness for other doors. When a machine dies, every door asks about it, so
// they share one probe, which is repeated less often the longer the agent is silent. The zero value is ready to use.
type peerProbes struct {
	mu    sync.Mutex
	nodes map[peer.ID]*peerProbe
}

// peerProbe is one probe of an agent and its cached result.
type peerProbe struct {
	done chan struct{} // closed when the other fields are set

	reaches bool
	misses  int // consecutive failures, including this one
	until   time.Time
}

// Reaches reports whether this door can reach an agent, using a new or a recent probe.
func (p *peerProbes) Reaches(id peer.ID, within time.Duration, d *Door) bool {
	probe, ask := p.current(id, d.cfg.Now())
	if ask != nil {
		d.spawn(func() {
			ctx, cancel := context.WithTimeout(d.life.ctx, within)
			defer cancel()
			ask(d.answers(ctx, id), d.cfg.Now)
		})
	}
	patience := time.NewTimer(within)
	defer patience.Stop()
	select {
	case <-probe.done:
		return probe.reaches
	case <-patience.C:
	case <-d.life.ctx.Done():
	}
	return false
}

// current returns the running or cached probe. If there is none, it creates one, and the caller must probe the agent and call say
// with the result.
func (p *peerProbes) current(id peer.ID, now time.Time) (probe *peerProbe, say func(reaches bool, now func() time.Time)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	misses := 0
	if probe = p.nodes[id]; probe != nil {
		select {
		case <-probe.done:
			if now.Before(probe.until) {
				return probe, nil
			}
			misses = probe.misses
		default:
			return probe, nil
		}
	}
	for other, old := range p.nodes {
		if !old.until.IsZero() && now.Sub(old.until) > askAgainMost {
			delete(p.nodes, other)
		}
	}
	if p.nodes == nil {
		p.nodes = map[peer.ID]*peerProbe{}
	}
	probe = &peerProbe{done: make(chan struct{})}
	p.nodes[id] = probe
	return probe, func(reaches bool, now func() time.Time) {
		p.mu.Lock()
		defer p.mu.Unlock()
		if probe.reaches = reaches; !reaches {
			probe.misses = misses + 1
		}
		probe.until = now().Add(askPause(probe.misses, rand.Float64()))
		close(probe.done)
	}
}
