package stats

import (
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// NodeDays holds each node's peak session count per ten minutes over the last 24 hours, which is enough for a small chart next to
// the node's name. The zero value is ready to use and safe for concurrent use.
type NodeDays struct {
	mu sync.Mutex
	of map[peer.ID]*nodeDay
}

const (
	stepOfNode  = 10 * time.Minute
	stepsOfNode = int64(24 * time.Hour / stepOfNode)
)

// nodeDay is a ring buffer with one element for each ten minutes of a day.
type nodeDay [stepsOfNode]struct{ step, most int32 } // step counts ten-minute periods since the Unix epoch

func tenMinutesOf(t time.Time) int64 { return t.Unix() / int64(stepOfNode/time.Second) }

// Put records the session counts that the nodes report at time t, and forgets nodes that are no longer listed.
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
		day.put(tenMinutesOf(t), int32(sessions)) //nolint:gosec // session counts fit in an int32
	}
}

func (d *nodeDay) put(step int64, sessions int32) {
	at := &d[step%stepsOfNode]
	if int64(at.step) != step {
		at.step, at.most = int32(step), 0 //nolint:gosec // it fits for 40,000 years
	}
	at.most = max(at.most, sessions)
}

// Of returns a node's values up to now, oldest first, with api.Unknown for gaps. It returns nil if there are no values at all.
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

// All returns the values of all nodes.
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

// Fill fills gaps with the result of another node's All. The imported values may be shifted by one step.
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
