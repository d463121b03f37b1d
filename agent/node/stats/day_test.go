package stats

import (
	"fmt"
	"slices"
	"testing"
	"time"
	"unsafe"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

var ten = time.Date(2030, 1, 2, 10, 0, 0, 0, time.UTC)

// at returns the given number of minutes after 10:00.
func at(minute int) time.Time { return ten.Add(time.Duration(minute) * time.Minute) }

func TestDayAggregatesMinutesIntoStepsWithGaps(t *testing.T) {
	var d Day
	if size := unsafe.Sizeof(d); size > 72<<10 {
		t.Errorf("a Day takes %d bytes, want at most 72 KiB", size)
	}
	for m := range 10 {
		if m != 4 { // the agent was down in minute 4
			d.Put(at(m), Values{sessions: int32(m), requests: 10, nodesAlive: int32(3 - m%2)})
		}
	}
	for _, tt := range []struct {
		name                      string
		since, now                time.Time
		step                      time.Duration
		from                      time.Time
		sessions, requests, nodes []int
	}{
		{"minutes", at(3), at(10), 0, at(3), []int{3, -1, 5, 6, 7, 8, 9}, []int{10, -1, 10, 10, 10, 10, 10}, []int{2, -1, 2, 3, 2, 3, 2}},
		{"within a minute", at(6).Add(time.Second), at(10).Add(time.Second), 0, at(7), []int{7, 8, 9}, []int{10, 10, 10}, []int{2, 3, 2}},
		{"steps end with the last minute", at(1), at(10), 4 * time.Minute, at(2), []int{5, 9}, []int{30, 40}, []int{2, 2}},
		{"the last minute is not there yet", at(8), at(11), 0, at(8), []int{8, 9}, []int{10, 10}, []int{3, 2}},
		{"it is gone", at(8), at(15), 0, at(8), []int{8, 9, -1, -1, -1}, []int{10, 10, -1, -1, -1}, []int{3, 2, -1, -1, -1}},
		{"the future", at(20), at(10), 0, at(10), []int{}, []int{}, []int{}},
		{"a day later", time.Time{}, at(24*60 + 9), 12 * time.Hour, at(9 - 2), []int{9, -1}, []int{30, -1}, []int{2, -1}},
	} {
		got := d.Figures(tt.since, tt.now, tt.step)
		if !got.From.Equal(tt.from) || !slices.Equal(got.Sessions, tt.sessions) ||
			!slices.Equal(got.Requests, tt.requests) || !slices.Equal(got.Nodes, tt.nodes) {
			t.Errorf("%s: Figures begin at %v with sessions %v, requests %v and nodes %v, want %v, %v, %v and %v",
				tt.name, got.From, got.Sessions, got.Requests, got.Nodes, tt.from, tt.sessions, tt.requests, tt.nodes)
		}
	}
}

func TestStatisticsFromOtherNodesOnlyFillMissingMinutes(t *testing.T) {
	var other, d Day
	for m := range 6 {
		if m != 1 {
			other.Put(at(m), Values{sessions: 5, nodesAlive: 3})
		}
	}
	d.Put(at(4), Values{sessions: 7, nodesAlive: 1})
	d.Put(at(2-24*60), Values{sessions: 9, nodesAlive: 1}) // yesterday's value occupies today's slot
	d.Fill(other.Figures(at(0), at(6), 0))
	if got := d.Figures(at(0), at(6), 0).Sessions; !slices.Equal(got, []int{5, -1, 5, 5, 7, 5}) {
		t.Errorf("sessions after Fill = %v, want [5 -1 5 5 7 5]", got)
	}
	for _, f := range []api.Figures{
		{Step: api.Duration(time.Minute), Nodes: []int{1}}, {Step: api.Duration(time.Hour), From: at(1), Nodes: []int{1}},
		{Step: api.Duration(time.Minute), From: at(1), Nodes: []int{unknown}},
	} {
		d.Fill(f)
	}
	if got := d.Figures(at(0), at(6), 0).Nodes; !slices.Equal(got, []int{3, -1, 3, 3, 1, 3}) {
		t.Errorf("nodes after Fill with unusable statistics = %v, want [3 -1 3 3 1 3]", got)
	}
}

func TestNodeDaysKeepPeakSessionsPerTenMinutes(t *testing.T) {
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
			t.Errorf("Of(a) = %v, want 144 values that begin unknown and end with 5, unknown, 10", got)
		}
	}
	check(&d)
	if d.Of("b", now) != nil || d.Of("c", now) != nil {
		t.Error("Of returns values for a removed or unknown node, want nil")
	}
	var new NodeDays
	new.Fill(d.All(now), now)
	check(&new)
	new.Fill(map[peer.ID][]int{"a": {1, 2}}, now)
	check(&new)
	if got := d.Of("a", now.Add(24*time.Hour)); got != nil {
		t.Errorf("Of(a) a day later = %v, want nil", got)
	}
}

func minuteAt(n int) time.Time { return time.Date(2030, 1, 1, 0, n, 0, 0, time.UTC) }

func seenSince(id peer.ID, status peer.Status, minute int) peer.Peer {
	return peer.Peer{ID: id, Status: status, Since: minuteAt(minute)}
}

// absence returns an absence between two minutes. If until is 0, it has not ended.
func absence(id peer.ID, from, until int) api.Absence {
	x := api.Absence{Node: api.Ref{ID: id}, From: minuteAt(from)}
	if until > 0 {
		x.Until = minuteAt(until)
	}
	return x
}

func members(ids ...peer.ID) (out []api.Ref) {
	for _, id := range ids {
		out = append(out, api.Ref{ID: id})
	}
	return out
}

func TestAbsencesRecordWhenNodesFailStopAndReturn(t *testing.T) {
	var a Absences
	stopped, removed := absence("c", 3, 0), absence("c", 3, 9)
	stopped.Stopped, removed.Stopped = true, true
	failed, left := []peer.Peer{seenSince("b", peer.StatusFailed, 2)}, []peer.Peer{seenSince("c", peer.StatusLeft, 3)}
	for _, c := range []struct {
		name    string
		now     int
		members []api.Ref
		gossip  []peer.Peer
		want    []api.Absence
	}{
		{"a suspect node is not absent", 1, members("b"), []peer.Peer{seenSince("b", peer.StatusSuspect, 1)}, nil},
		{"one fails", 2, members("b"), failed, []api.Absence{absence("b", 2, 0)}},
		{"and one is stopped", 4, members("b", "c"), slices.Concat(failed, left), []api.Absence{absence("b", 2, 0), stopped}},
		{"the first is back", 6, members("b", "c"), []peer.Peer{seenSince("b", peer.StatusAlive, 5)}, []api.Absence{absence("b", 2, 5), stopped}},
		{"and fails again", 7, members("b", "c"), []peer.Peer{seenSince("b", peer.StatusFailed, 7)}, []api.Absence{absence("b", 2, 5), stopped, absence("b", 7, 0)}},
		{"the other is removed, and one joins", 9, members("b", "d"), left, []api.Absence{absence("b", 2, 5), removed, absence("b", 7, 0)}},
		{"gossip never discovers the new one", 10, members("b", "d"), left, []api.Absence{absence("b", 2, 5), removed, absence("b", 7, 0), absence("d", 9, 0)}},
		{"a day later", 24*60 + 10, members("b", "d"), nil, []api.Absence{absence("b", 7, 0), absence("d", 9, 0)}},
	} {
		a.Note(c.members, c.gossip, minuteAt(c.now))
		if diff := cmp.Diff(c.want, a.Since(time.Time{})); diff != "" {
			t.Errorf("%s (-want +got):\n%s", c.name, diff)
		}
	}
}

func TestAbsencesAreAdoptedFromOtherNodes(t *testing.T) {
	var a Absences
	gossip := []peer.Peer{seenSince("self", peer.StatusAlive, 30), seenSince("c", peer.StatusFailed, 31)}
	a.Note(members("self", "c"), gossip, minuteAt(31))
	older, cutOff := api.Figures{}, api.Figures{
		Absences: []api.Absence{absence("d", 2, 5), absence("self", 2, 5), absence("c", 10, 0), absence("self", 20, 0)},
	}
	a.Fill([]api.Figures{older, cutOff, {Absences: []api.Absence{absence("b", 2, 5), absence("c", 10, 0), absence("self", 20, 0)}}},
		minuteAt(31))
	a.Note(members("self", "c"), gossip, minuteAt(32))
	want := []api.Absence{absence("b", 2, 5), absence("c", 10, 0), absence("self", 20, 30)}
	if diff := cmp.Diff(want, a.Since(time.Time{})); diff != "" {
		t.Errorf("absences (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff(want[1:], a.Since(minuteAt(15))); diff != "" {
		t.Errorf("since a time (-want +got):\n%s", diff)
	}
}

func TestManyShortAbsencesDoNotEvictLongerOnes(t *testing.T) {
	var a Absences
	a.Fill([]api.Figures{{Absences: []api.Absence{absence("long", 1, 20), absence("down", 2, 0)}}}, minuteAt(30))
	for i, status := range []peer.Status{peer.StatusFailed, peer.StatusAlive} {
		all, gossip := members("down"), []peer.Peer(nil)
		for n := range 1000 {
			id := peer.ID(fmt.Sprint(n))
			all, gossip = append(all, api.Ref{ID: id}), append(gossip, seenSince(id, status, 40+i))
		}
		a.Note(all, gossip, minuteAt(40+i))
	}
	if got := a.Since(time.Time{}); len(got) != maxEnded+1 || got[0].Node.ID != "long" || got[1].Node.ID != "down" {
		t.Errorf("%d absences are kept, beginning with %v, want %d, beginning with long and down", len(got), got[:2], maxEnded+1)
	}
}
