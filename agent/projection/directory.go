package projection

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Run pauses between refreshes, so that changes in quick succession are handled by a single refresh.
const (
	directoryPause = 10 * time.Millisecond
	longestPause   = 50 * time.Millisecond
)

// pauseAfter returns the pause to use once a burst of changes has lasted for the given time. The pause grows, because rebuilding
// settings that are immediately outdated would otherwise cost a twelfth as much as the writes themselves.
func pauseAfter(burst time.Duration) time.Duration {
	return min(max(burst/10, directoryPause), longestPause)
}

// Run rebuilds the door's directory and settings whenever the state or gossip changes, until ctx ends. Requests therefore never
// have to query Raft or gossip.
func (p *Projection) Run(ctx context.Context) error {
	changed, stop := p.gossip.Subscribe()
	defer stop()
	for burst := time.Now(); ; {
		v := p.View()
		p.refresh(v)
		rest := time.Now()
		select {
		case <-v.Newer():
		case <-changed:
		case <-ctx.Done():
			return nil
		}
		if time.Since(rest) > directoryPause {
			burst = time.Now()
			continue
		}
		select {
		case <-time.After(pauseAfter(time.Since(burst))):
		case <-ctx.Done():
			return nil
		}
	}
}

func (p *Projection) refresh(v fsm.View) {
	if v.Cluster() == nil {
		return
	}
	p.refreshSignOuts(v) // must come first, so that a changed provider never accepts older sign-in cookies
	p.applySettings(v)
	p.ring.Refresh(v, p.Now())
	p.refreshAssertionKeys(v)
	p.passRing.Refresh(v, p.Now())
	p.refreshRules(v)
	d := directoryOf(v, p.gossip.Peers(), p.Self, p.inputs.owners)
	p.inputs.since = sinceHealthy(d.Engines, p.inputs.since, p.Now())
	p.directory.Store(d)
	if self := v.Node(p.Self); (p.awaitBoot == 0 || self != nil && self.Boot >= p.awaitBoot) && !p.current.Swap(true) {
		close(p.opened)
	}
}

// directoryOf combines the configured nodes in the state with their live status from gossip.
func directoryOf(v fsm.View, peers []peer.Peer, self peer.ID, owners *owners) *door.Directory {
	d := &door.Directory{Nodes: map[peer.ID]door.NodeInfo{}, Documents: map[peer.EngineID][]string{}, Revision: v.Revision(), FeatureLevel: v.Cluster().FeatureLevel, Stale: v.Cached()}
	wishes := map[peer.EngineID]*fsm.EngineWish{}
	for _, w := range v.EngineWishes() {
		wishes[w.ID] = w
	}
	for _, n := range v.Nodes() {
		i, known := slices.BinarySearchFunc(peers, n.ID, func(p peer.Peer, id peer.ID) int {
			switch {
			case p.ID < id:
				return -1
			case p.ID > id:
				return 1
			}
			return 0
		})
		p := peer.Peer{ID: n.ID, Addr: n.Addr, Status: peer.StatusUnknown}
		if known {
			p = peers[i]
		}
		if n.ID == self {
			p.Status = peer.StatusAlive
		}
		d.Nodes[n.ID] = door.NodeInfo{
			Name: n.Name, Status: p.Status, State: n.State, Addr: p.Addr, Reported: p.Load.Received,
		}
		for _, e := range p.Load.Engines {
			d.Engines = append(d.Engines, candidateOf(n, p, e, self))
			if wish := wishes[peer.MakeEngineID(n.ID, e.Name)]; wish != nil {
				applyOverride(d, &d.Engines[len(d.Engines)-1], wish)
			}
			d.Documents[peer.MakeEngineID(n.ID, e.Name)] = owners.of(e.Name).DocumentKeys(e.Documents)
		}
	}
	return d
}

// applyOverride applies an operator's weight and drain state for one engine to its candidate.
func applyOverride(d *door.Directory, c *placement.Candidate, w *fsm.EngineWish) {
	c.Weight = max(c.Weight*w.Weight/peer.DefaultWeight, 1)
	if w.State != peer.StateDraining || c.State != peer.StateActive {
		return
	}
	c.State = peer.StateDraining
	if d.Draining == nil {
		d.Draining = map[peer.EngineID]bool{}
	}
	d.Draining[w.ID] = true
}

func candidateOf(n *fsm.Node, p peer.Peer, e peer.EngineLoad, self peer.ID) placement.Candidate {
	return placement.Candidate{
		Engine: peer.MakeEngineID(n.ID, e.Name), NodeName: n.Name, Weight: n.Weight, Priority: n.Priority,
		State: n.State, Status: p.Status, Health: e.Health, Busy: e.Busy, Local: n.ID == self, Tags: n.Tags,
		Load: placement.Load{
			Sessions: e.Sessions, Usage: e.Usage, Permille: e.Permille, CPUPermille: p.Load.CPUPermille,
			MemFreeBytes: p.Load.MemFreeBytes, MemTotalBytes: p.Load.MemTotalBytes,
		},
	}
}

// sinceHealthy sets Candidate.Since, for slow start, to the time since which this node has continuously seen the engine healthy.
// before is the result of the previous call.
func sinceHealthy(cs []placement.Candidate, before map[peer.EngineID]time.Time, now time.Time) map[peer.EngineID]time.Time {
	after := make(map[peer.EngineID]time.Time, len(cs))
	for i := range cs {
		if cs[i].Health != peer.Healthy || cs[i].Status != peer.StatusAlive && cs[i].Status != peer.StatusSuspect {
			continue
		}
		since, known := before[cs[i].Engine]
		if !known {
			since = now
		}
		cs[i].Since, after[cs[i].Engine] = since, since
	}
	return after
}
