package stats

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestNodeDays(t *testing.T) {
	now := time.Date(2030, 1, 2, 10, 5, 0, 0, time.UTC)
	say := func(sessions int, status peer.Status, ids ...peer.ID) (out []peer.Peer) {
		for _, id := range ids {
			n := node(status, sessions, 100, peer.Minute{})
			n.ID = id
			out = append(out, n)
		}
		return out
	}
	var d NodeDays
	d.Put(now.Add(-25*time.Hour), say(50, peer.StatusAlive, "a"))
	d.Put(now.Add(-20*time.Minute), say(4, peer.StatusAlive, "a", "b"))
	d.Put(now, say(9, peer.StatusAlive, "a"))
	d.Put(now.Add(time.Minute), say(2, peer.StatusAlive, "a"))
	d.Put(now.Add(2*time.Minute), say(99, peer.StatusFailed, "a"))
	check := func(d *NodeDays) {
		t.Helper()
		got := d.Of("a", now)
		if len(got) != 144 || got[143] != 10 || got[142] != api.Unknown || got[141] != 5 || got[0] != api.Unknown {
			t.Errorf("%v", got)
		}
	}
	check(&d)
	if d.Of("b", now) != nil || d.Of("c", now) != nil {
		t.Error("it knows of nodes that are gone")
	}
	var new NodeDays
	new.Fill(d.All(now), now)
	check(&new)
	new.Fill(map[peer.ID][]int{"a": {1, 2}}, now)
	check(&new)
	if got := d.Of("a", now.Add(24*time.Hour)); got != nil {
		t.Errorf("a day later: %v", got)
	}
}
