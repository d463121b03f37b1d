package projection

import (
	"cmp"
	"slices"
	"sort"
	"time"

	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// directoryOf combines the configured nodes in the state with their live status from gossip.
func directoryOf(v fsm.View, members []peer.Peer, self peer.ID, owners *owners) *peers.Directory {
	site, nodes, stuck := v.Node(self).Site(), v.Nodes(), v.StuckNodes()
	d := &peers.Directory{
		Nodes: make(map[peer.ID]peers.NodeInfo, len(nodes)), Documents: map[peer.EngineID][]string{}, Revision: v.Revision(),
		Stale: v.Cached(), Builtin: map[peer.EngineID]bool{},
	}
	wishes := map[peer.EngineID]*fsm.EngineWish{}
	for _, w := range v.EngineWishes() {
		wishes[w.ID] = w
	}
	shared, gossip := v.SharedEngines(), func(id peer.ID) peer.Peer { return gossipOf(members, id, self) }
	d.Routes = routes.Build(shared, nodes, gossip)
	// replaced holds the replaced nodes by the revision of their last change. One command changes both a node and its replacement,
	// so that revision links the two.
	replaced := map[uint64]peer.ID{}
	for _, n := range nodes {
		if n.State == peer.StateStandby && n.StateReason == fsm.ReasonReplaced {
			replaced[n.Modified] = n.ID
		}
	}
	for _, n := range nodes {
		p := gossip(n.ID)
		if p.ID == "" {
			p.Addr = n.Addr
		}
		info := peers.NodeInfo{
			Name: n.Name, Status: p.Status, State: n.State, Addr: p.Addr, Site: n.Site(), Reported: p.Load.Received,
			DoorDown: p.Load.DoorDown || p.Load.Refuses == peer.RefusesStopping, AtEdge: len(p.Load.Edges) > 0, Since: p.Since,
			Replaced: replaced[n.Modified] == n.ID,
		}
		if r := v.Restart(n.ID); r != nil {
			info.Restarting = r.Exit && r.Then != peer.StateDraining
		}
		if n.State == peer.StateActive {
			info.Replaces = replaced[n.Modified]
		}
		d.Nodes[n.ID] = info
		if p.Load.Received.IsZero() {
			for _, name := range n.Engines {
				if !d.Routes.Has(name) {
					d.Unreported = append(d.Unreported, candidateOf(n, p, peer.EngineLoad{Name: name}, self, site))
				}
			}
		}
		for _, e := range p.Load.Engines {
			if d.Routes.Has(e.Name) {
				continue
			}
			// If this state and that of the engine's node differ, the engine would otherwise go to the default application's users.
			if e.FromCluster && owners.of(e.Name).EngineURL(e.Name) == "" {
				continue
			}
			if library.HasOtherApps(v, n, e.Name) {
				continue
			}
			d.Engines = append(d.Engines, candidateOf(n, p, e, self, site))
			if e.Builtin {
				d.Builtin[peer.MakeEngineID(n.ID, e.Name)] = true
			}
			d.Engines[len(d.Engines)-1].Behind = stuck[n.ID]
			if wish := wishes[peer.MakeEngineID(n.ID, e.Name)]; wish != nil {
				applyOverride(d, &d.Engines[len(d.Engines)-1], wish)
			}
			d.Documents[peer.MakeEngineID(n.ID, e.Name)] = owners.of(e.Name).DocumentKeys(e.Documents)
		}
	}
	d.DefaultUnused = !slices.ContainsFunc(nodes, func(n *fsm.Node) bool {
		return slices.ContainsFunc(n.Engines, func(engine string) bool { return owners.of(engine) == nil })
	})
	addSharedEngines(v, d, shared, gossip, self)
	d.Irreplaceable = irreplaceableEngines(v, d, owners)
	for i := range d.Engines {
		if d.Irreplaceable[d.Engines[i].Engine] {
			d.Engines[i].State = peer.StateActive
		}
	}
	d.Avoided, d.BestAtEdges = compareDoors(nodes, d.Nodes, v.Node(self))
	d.OtherDoorServes = slices.ContainsFunc(nodes, func(n *fsm.Node) bool {
		return n.ID != self && !onLoopback(n) && doorRank(n, d.Nodes[n.ID], false) <= rankDrained
	})
	return d
}

// gossipOf returns a node's entry in members, which is sorted by ID. If there is none, the result has only a status.
func gossipOf(members []peer.Peer, id, self peer.ID) peer.Peer {
	p := peer.Peer{Status: peer.StatusUnknown}
	// slices.BinarySearchFunc would copy each entry that it compares, and they are large.
	if i, known := sort.Find(len(members), func(i int) int { return cmp.Compare(id, members[i].ID) }); known {
		p = members[i]
	}
	if id == self {
		p.Status = peer.StatusAlive
	}
	return p
}

// addSharedEngines describes each shared engine as it appears through each of its routes, and lists it once, under its owner.
func addSharedEngines(v fsm.View, d *peers.Directory, all []fsm.SharedEngine, gossip func(peer.ID) peer.Peer, self peer.ID) {
	d.Shared = map[peer.EngineID]placement.Candidate{}
	if len(all) == 0 {
		return
	}

	site := v.Node(self).Site()
	nodes := v.Nodes()
	for _, e := range all {
		// The owner is an arbitrary node, so it says nothing about the server's site.
		isNear := slices.ContainsFunc(nodes, func(n *fsm.Node) bool { return n.Site() == site && e.Application.Selects(n) })
		for i, r := range d.Routes[e.Name] {
			load := r.Load
			load.Name = e.Name
			load = d.Routes.AddOthers(r.Node.ID, load)
			c := candidateOf(r.Node, gossip(r.Node.ID), load, self, site)
			// The server is another machine, so the state, weight and load of the node do not apply to it.
			c.Shared, c.State, c.Weight = true, peer.StateActive, peer.DefaultWeight
			c.Load.CPUPermille, c.Load.MemFreeBytes, c.Load.MemTotalBytes = 0, 0, 0
			c.OtherSite = !isNear
			wish := v.EngineWish(r.Engine)
			if e.Unlicensed {
				wish.State = peer.StateDraining
			}
			applyOverride(d, &c, &wish)
			d.Shared[r.Engine], d.Documents[r.Engine] = c, e.Application.DocumentKeys(load.Documents)
			switch isOwner := i == 0; {
			case isOwner && r.Reported():
				d.Engines = append(d.Engines, c)
			case isOwner:
				d.Unreported = append(d.Unreported, c)
			}
		}
	}
}

// irreplaceableEngines returns the value of Directory.Irreplaceable.
func irreplaceableEngines(v fsm.View, d *peers.Directory, owners *owners) map[peer.EngineID]bool {
	out := map[peer.EngineID]bool{}
	for i := range d.Engines {
		e := d.Engines[i].Engine
		returnsActive := d.Nodes[e.Node()].Restarting && v.Restart(e.Node()).Then == peer.StateActive
		if d.Engines[i].Shared || !returnsActive || v.EngineWish(e).State != peer.StateActive {
			continue
		}
		out[e] = !slices.ContainsFunc(d.Engines, func(other placement.Candidate) bool {
			works := !peers.Gone(other.Status) && (other.Health == peer.Healthy || other.Busy)
			return works && other.State == peer.StateActive && owners.of(other.Engine.Name()) == owners.of(e.Name())
		})
	}
	return out
}

// applyOverride applies an operator's weight and drain state for one engine to its candidate.
func applyOverride(d *peers.Directory, c *placement.Candidate, w *fsm.EngineWish) {
	c.Weight = max(c.Weight*w.Weight/peer.DefaultWeight, 1)
	if w.State != peer.StateDraining || c.State != peer.StateActive {
		return
	}
	c.State = peer.StateDraining
	if d.Draining == nil {
		d.Draining = map[peer.EngineID]bool{}
	}
	d.Draining[c.Engine] = true
}

func candidateOf(n *fsm.Node, p peer.Peer, e peer.EngineLoad, self peer.ID, site string) placement.Candidate {
	return placement.Candidate{
		Engine: peer.MakeEngineID(n.ID, e.Name), NodeName: n.Name, Weight: n.Weight, Priority: n.Priority,
		State: n.State, Status: p.Status, Health: e.Health, Busy: e.Busy, Local: n.ID == self, OtherSite: n.Site() != site, Tags: n.Tags,
		OnDemand: e.ListHash != 0,
		// Estimate when the engine's agent started from the number of its load reports, which it sends once per second.
		Since: p.Load.Received.Add(-time.Duration(min(p.Load.Seq, 1<<20)) * time.Second),
		Load: placement.Load{
			Sessions: e.Sessions, Usage: e.Usage, Permille: e.Permille, CPUPermille: p.Load.CPUPermille,
			MemFreeBytes: p.Load.MemFreeBytes, MemTotalBytes: p.Load.MemTotalBytes,
		},
	}
}

// sinceHealthy sets Candidate.Since, for slow start, to the time since which this node has continuously seen the engine healthy.
// before is the result of the previous call, in which the zero time marks an engine that was not healthy.
func sinceHealthy(cs []placement.Candidate, before map[string]time.Time, now time.Time) map[string]time.Time {
	after := make(map[string]time.Time, len(cs))
	for i := range cs {
		if cs[i].Health != peer.Healthy || !cs[i].Status.Running() {
			cs[i].Since, after[cs[i].Identity()] = time.Time{}, time.Time{}
			continue
		}
		since, known := before[cs[i].Identity()]
		switch {
		// This node sees the engine for the first time, but the engine already has sessions, so keep the estimate from candidateOf.
		// Otherwise a door that has just restarted would treat all engines as new.
		case !known && cs[i].Load.Sessions > 0:
			since = cs[i].Since
		case since.IsZero():
			since = now
		}
		cs[i].Since, after[cs[i].Identity()] = since, since
	}
	return after
}
