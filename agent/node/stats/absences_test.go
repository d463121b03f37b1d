package stats

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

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

func TestAbsences(t *testing.T) {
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
		{"who is suspect is not away", 1, members("b"), []peer.Peer{seenSince("b", peer.StatusSuspect, 1)}, nil},
		{"one fails", 2, members("b"), failed, []api.Absence{absence("b", 2, 0)}},
		{"and one is stopped", 4, members("b", "c"), slices.Concat(failed, left), []api.Absence{absence("b", 2, 0), stopped}},
		{"the first is back", 6, members("b", "c"), []peer.Peer{seenSince("b", peer.StatusAlive, 5)}, []api.Absence{absence("b", 2, 5), stopped}},
		{"and fails again", 7, members("b", "c"), []peer.Peer{seenSince("b", peer.StatusFailed, 7)}, []api.Absence{absence("b", 2, 5), stopped, absence("b", 7, 0)}},
		{"the other is removed, and one joins", 9, members("b", "d"), left, []api.Absence{absence("b", 2, 5), removed, absence("b", 7, 0)}},
		{"whom gossip never meets", 10, members("b", "d"), left, []api.Absence{absence("b", 2, 5), removed, absence("b", 7, 0), absence("d", 9, 0)}},
		{"a day later", 24*60 + 10, members("b", "d"), nil, []api.Absence{absence("b", 7, 0), absence("d", 9, 0)}},
	} {
		a.Note(c.members, c.gossip, minuteAt(c.now))
		if diff := cmp.Diff(c.want, a.Since(time.Time{})); diff != "" {
			t.Errorf("%s (-want +got):\n%s", c.name, diff)
		}
	}
}

func TestAbsencesAreTakenOver(t *testing.T) {
	var a Absences
	gossip := []peer.Peer{seenSince("self", peer.StatusAlive, 30), seenSince("c", peer.StatusFailed, 31)}
	a.Note(members("self", "c"), gossip, minuteAt(31))
	older, cutOff := api.Figures{}, api.Figures{Absences: []api.Absence{absence("d", 2, 5), absence("self", 2, 5), absence("c", 10, 0), absence("self", 20, 0)}}
	a.Fill([]api.Figures{older, cutOff, {Absences: []api.Absence{absence("b", 2, 5), absence("c", 10, 0), absence("self", 20, 0)}}}, minuteAt(31))
	a.Note(members("self", "c"), gossip, minuteAt(32))
	want := []api.Absence{absence("b", 2, 5), absence("c", 10, 0), absence("self", 20, 30)}
	if diff := cmp.Diff(want, a.Since(time.Time{})); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	if diff := cmp.Diff(want[1:], a.Since(minuteAt(15))); diff != "" {
		t.Errorf("since a time (-want +got):\n%s", diff)
	}
}

func TestAMomentAloneLeavesOtherAbsences(t *testing.T) {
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
		t.Errorf("%d are kept, the first %v", len(got), got[:2])
	}
}
