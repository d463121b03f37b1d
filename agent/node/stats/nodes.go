package stats

import (
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// NodeDays has the sessions of each node in the last 24 hours, the most of every ten minutes: enough for a small chart beside
// its name. Its zero value is ready and safe for concurrent use.
type NodeDays struct {
	mu sync.Mutex
	of map[peer.ID]*nodeDay
}

const (
	stepOfNode  = 10 * time.Minute
	stepsOfNode = int64(24 * time.Hour / stepOfNode)
)

// nodeDay has a place for each step of a day.
type nodeDay [stepsOfNode]struct{ step, most int32 } // step: since 1970

func tenMinutesOf(t time.Time) int64 { return t.Unix() / int64(stepOfNode/time.Second) }

// Put notes what all nodes say of themselves at a time, and forgets those that are gone.
func (d *NodeDays) Put(t time.Time, nodes []peer.Peer) {
	d.mu.Lock()
	defer d.mu.Unlock()
	before := d.of
	d.of = make(map[peer.ID]*nodeDay, len(nodes))
	for _, n := range nodes {
		day := before[n.ID]
		if day == nil {
			day = new(nodeDay)
		}
		if d.of[n.ID] = day; n.Status != peer.StatusAlive || n.Load.Seq == 0 {
			continue
		}
		sessions := 0
		for _, e := range n.Load.Engines {
			sessions += e.Sessions
		}
		day.put(tenMinutesOf(t), int32(sessions)) //nolint:gosec // a node has not so many
	}
}

func (d *nodeDay) put(step int64, sessions int32) {
	at := &d[step%stepsOfNode]
	if int64(at.step) != step {
		at.step, at.most = int32(step), 0 //nolint:gosec // it fits for 40,000 years
	}
	at.most = max(at.most, sessions)
}

// Of are the values of a node up to now, the oldest first, and Unknown where nothing is; nil if that is everywhere.
func (d *NodeDays) Of(id peer.ID, now time.Time) []int {
	d.mu.Lock()
	defer d.mu.Unlock()
	day := d.of[id]
	if day == nil {
		return nil
	}
	out, known := make([]int, stepsOfNode), false
	for i := range out {
		step := tenMinutesOf(now) - stepsOfNode + 1 + int64(i)
		if out[i] = api.Unknown; int64(day[step%stepsOfNode].step) == step {
			out[i], known = int(day[step%stepsOfNode].most), true
		}
	}
	if !known {
		return nil
	}
	return out
}

// All are the values of all nodes.
func (d *NodeDays) All(now time.Time) map[peer.ID][]int {
	d.mu.Lock()
	var all []peer.ID
	for id := range d.of {
		all = append(all, id)
	}
	d.mu.Unlock()
	out := map[peer.ID][]int{}
	for _, id := range all {
		if values := d.Of(id, now); values != nil {
			out[id] = values
		}
	}
	return out
}

// Fill takes over what another node has just said with All, to within a step.
func (d *NodeDays) Fill(all map[peer.ID][]int, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.of == nil {
		d.of = map[peer.ID]*nodeDay{}
	}
	for id, values := range all {
		if int64(len(values)) != stepsOfNode {
			continue
		}
		if d.of[id] == nil {
			d.of[id] = new(nodeDay)
		}
		for i, n := range values {
			if step := tenMinutesOf(now) - stepsOfNode + 1 + int64(i); n >= 0 && int64(d.of[id][step%stepsOfNode].step) != step {
				d.of[id].put(step, int32(n)) //nolint:gosec // as in Put
			}
		}
	}
}
