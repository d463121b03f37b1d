package peers

import (
	"cmp"
	"context"
	"errors"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// ReachRequest asks a witness to probe a node.
type ReachRequest struct {
	Node   peer.ID `json:"node"`
	Within int64   `json:"within_ms"`
}

// ReachResponse is the result of a witness's probe.
type ReachResponse struct {
	Reaches bool `json:"reaches"`
}

// witnesses asks a few other agents to probe the agent id with the timeout within. It returns the reports that arrive in time.
func (ps *Set) witnesses(ctx context.Context, id peer.ID, within time.Duration) []probeResult {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), within+watchInterval)
	defer cancel()
	asked := ps.chooseWitnesses(id)
	got := make(chan *probeResult, len(asked))
	for _, other := range asked {
		go func() {
			var a ReachResponse
			r := upstream.Request{Target: ReachPath, Probe: true}
			if err := ps.call(ctx, other, r, ReachRequest{id, within.Milliseconds()}, &a); err != nil {
				got <- nil
				return
			}
			got <- &probeResult{other, a.Reaches}
		}()
	}
	var reports []probeResult
	for range asked {
		if w := <-got; w != nil {
			reports = append(reports, *w)
		}
	}
	return reports
}

// chooseWitnesses chooses the witnesses for the agent id. A door always chooses the same ones, to reuse connections, and different
// doors choose different ones, to spread the load. If no agent is alive according to gossip, it uses suspected ones, because one
// late response is enough to be suspected.
func (ps *Set) chooseWitnesses(id peer.ID) []peer.ID {
	dir := ps.cfg.Directory()
	if dir == nil {
		return nil
	}
	by := map[peer.Status][]peer.ID{}
	for other, n := range dir.Nodes {
		if s, _ := ps.Reach(other); s == Reachable && other != id && other != ps.cfg.Self {
			by[n.Status] = append(by[n.Status], other)
		}
	}
	out := by[peer.StatusAlive]
	if len(out) == 0 {
		out = by[peer.StatusSuspect]
	}
	return firstWitnesses(ps.cfg.Self, out, warmNodes(ps.cfg.Self, dir))
}

// firstWitnesses returns up to maxWitnesses of the agents. It prefers those with a warm connection and otherwise uses an order
// specific to self.
func firstWitnesses(self peer.ID, of []peer.ID, warm map[peer.ID]bool) []peer.ID {
	rank := func(id peer.ID) (r uint64) {
		h := fnv.New64a()
		_, _ = h.Write([]byte(self + id)) // never fails
		r = h.Sum64() >> 1
		if !warm[id] {
			r |= 1 << 63
		}
		return r
	}
	slices.SortFunc(of, func(a, b peer.ID) int { return cmp.Compare(rank(a), rank(b)) })
	return of[:min(len(of), maxWitnesses)]
}

// ServeReach serves another door's request to probe an agent as a witness.
func (ps *Set) ServeReach(q ReachRequest) (ReachResponse, error) {
	within := min(time.Duration(q.Within)*time.Millisecond, maxReachTime)
	dir := ps.cfg.Directory()
	if q.Node == ps.cfg.Self || within <= 0 || dir == nil {
		return ReachResponse{}, errors.New("invalid request to probe an agent")
	}
	if info, known := dir.Nodes[q.Node]; !known || Gone(info.Status) {
		return ReachResponse{}, nil
	}
	began := ps.cfg.Now()
	reaches := ps.probes.reaches(q.Node, within, ps)
	// A cached result may be as old as MaxCheckDelay, so a stall of this door within that time makes it unreliable.
	if !reaches && ps.stalls.since(began.Add(-MaxCheckDelay), ps.cfg.Now()) {
		return ReachResponse{}, errors.New("this agent was too slow itself to judge another one")
	}
	return ReachResponse{Reaches: reaches}, nil
}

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

// reaches reports whether this door can reach an agent, using a new or a recent probe.
func (p *peerProbes) reaches(id peer.ID, within time.Duration, ps *Set) bool {
	probe, ask := p.current(id, ps.cfg.Now())
	if ask != nil {
		ps.cfg.Go(func() {
			ctx, cancel := context.WithTimeout(ps.ctx, within)
			defer cancel()
			ask(ps.responds(ctx, id), ps.cfg.Now)
		})
	}
	patience := time.NewTimer(within)
	defer patience.Stop()
	select {
	case <-probe.done:
		return probe.reaches
	case <-patience.C:
	case <-ps.ctx.Done():
	}
	return false
}

// current returns the running or cached probe. If there is none, it creates one, and the caller must probe the agent and call finish
// with the result.
func (p *peerProbes) current(id peer.ID, now time.Time) (probe *peerProbe, finish func(reaches bool, now func() time.Time)) {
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
	// Forget the results for agents that no door has asked about lately.
	for other, old := range p.nodes {
		if !old.until.IsZero() && now.Sub(old.until) > MaxCheckDelay {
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
		probe.until = now().Add(checkDelay(probe.misses, rand.Float64()))
		close(probe.done)
	}
}
