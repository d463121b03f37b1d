package membership

import (
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestPeerListKeepsLatestStartOfEachNodeAndTracksStatus(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	before := now.Add(-time.Hour)
	// p is shorthand for constructing a peer.
	p := func(id string, boot uint64, s peer.Status, since time.Time) peer.Peer {
		return peer.Peer{ID: peer.ID(id), Boot: boot, Status: s, Since: since}
	}
	seen := func(id string, boot uint64, s peer.Status) peer.Peer { return p(id, boot, s, time.Time{}) }
	const alive, suspect, failed, left = peer.StatusAlive, peer.StatusSuspect, peer.StatusFailed, peer.StatusLeft
	for _, tc := range []struct {
		name             string
		last, seen, want []peer.Peer
	}{
		{"first sight is sorted", nil, []peer.Peer{seen("b", 1, alive), seen("a", 1, alive)},
			[]peer.Peer{p("a", 1, alive, now), p("b", 1, alive, now)}},
		{"no change keeps since", []peer.Peer{p("a", 1, alive, before)}, []peer.Peer{seen("a", 1, alive)},
			[]peer.Peer{p("a", 1, alive, before)}},
		{"a change of status", []peer.Peer{p("a", 1, alive, before)}, []peer.Peer{seen("a", 1, suspect)},
			[]peer.Peer{p("a", 1, suspect, now)}},
		{"the highest boot wins whatever its status", nil,
			[]peer.Peer{seen("a", 9, alive), seen("a", 10, failed), seen("a", 2, alive)},
			[]peer.Peer{p("a", 10, failed, now)}},
		{"a new boot is a new start", []peer.Peer{p("a", 1, alive, before)}, []peer.Peer{seen("a", 1, alive), seen("a", 2, alive)},
			[]peer.Peer{p("a", 2, alive, now)}},
		{"failed out of the blue is only suspect at first", []peer.Peer{p("a", 1, alive, before)}, []peer.Peer{seen("a", 1, failed)},
			[]peer.Peer{p("a", 1, suspect, now)}},
		{"and for a second", []peer.Peer{p("a", 1, suspect, now.Add(-time.Second+1))}, []peer.Peer{seen("a", 1, failed)},
			[]peer.Peer{p("a", 1, suspect, now.Add(-time.Second+1))}},
		{"no longer", []peer.Peer{p("a", 1, suspect, now.Add(-time.Second))}, []peer.Peer{seen("a", 1, failed)},
			[]peer.Peer{p("a", 1, failed, now)}},
		{"forgotten is failed", []peer.Peer{p("a", 1, suspect, before)}, nil, []peer.Peer{p("a", 1, failed, now)}},
		{"failed stays failed", []peer.Peer{p("a", 1, failed, before)}, nil, []peer.Peer{p("a", 1, failed, before)}},
		{"left stays left", []peer.Peer{p("a", 1, left, before)}, nil, []peer.Peer{p("a", 1, left, before)}},
		{"an old boot does not rise again", []peer.Peer{p("a", 2, failed, before)}, []peer.Peer{seen("a", 1, alive)},
			[]peer.Peer{p("a", 2, failed, before)}},
		{"back again", []peer.Peer{p("a", 2, failed, before)}, []peer.Peer{seen("a", 2, alive)}, []peer.Peer{p("a", 2, alive, now)}},
		{"a day is remembered", []peer.Peer{p("a", 1, failed, now.Add(-24*time.Hour+1)), p("b", 1, left, now.Add(-24*time.Hour+1))}, nil,
			[]peer.Peer{p("a", 1, failed, now.Add(-24*time.Hour+1)), p("b", 1, left, now.Add(-24*time.Hour+1))}},
		{"more is not", []peer.Peer{p("a", 1, failed, now.Add(-24*time.Hour)), p("b", 1, left, now.Add(-24*time.Hour))}, nil, nil},
		{"alive for long is kept", []peer.Peer{p("a", 1, alive, now.Add(-240*time.Hour))}, []peer.Peer{seen("a", 1, alive)},
			[]peer.Peer{p("a", 1, alive, now.Add(-240*time.Hour))}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			loads := func(id peer.ID, boot uint64) peer.Load { return peer.Load{Seq: boot} }
			for i := range tc.want {
				tc.want[i].Load.Seq = tc.want[i].Boot
			}
			last := slices.Clone(tc.last)
			got := merge(tc.last, tc.seen, loads, now)
			if len(got) != 0 || len(tc.want) != 0 {
				if diff := cmp.Diff(tc.want, got); diff != "" {
					t.Errorf("merge (-want +got):\n%s", diff)
				}
			}
			if diff := cmp.Diff(last, tc.last); diff != "" {
				t.Errorf("merge changed its input (-before +after):\n%s", diff)
			}
			if again := merge(got, tc.seen, loads, now); !equalPeers(got, again) {
				t.Errorf("a second merge = %v, want %v", again, got)
			}
		})
	}
}

func TestTransitionsReportChangesAndStaleConnections(t *testing.T) {
	a := peer.Peer{ID: "a", Boot: 1, Status: peer.StatusAlive}
	with := func(boot uint64, s peer.Status) peer.Peer { return peer.Peer{ID: "a", Boot: boot, Status: s} }
	for _, tc := range []struct {
		name     string
		was, is  peer.Peer
		changed  bool
		newStart bool // whether its connection must be replaced
	}{
		{"none", a, a, false, false},
		{"first", peer.Peer{}, a, true, false},
		{"suspect", a, with(1, peer.StatusSuspect), true, true},
		{"refuted", with(1, peer.StatusSuspect), a, true, false},
		{"failed", with(1, peer.StatusSuspect), with(1, peer.StatusFailed), true, true},
		{"back", with(1, peer.StatusFailed), a, true, true},
		{"restarted", a, with(2, peer.StatusAlive), true, false},
		{"left", a, with(1, peer.StatusLeft), true, false},
	} {
		var last []peer.Peer
		if tc.was.ID != "" {
			last = append(last, tc.was)
		}
		got := transitions(last, []peer.Peer{tc.is})
		if (len(got) == 1) != tc.changed {
			t.Errorf("%s: transitions = %v, want a change: %t", tc.name, got, tc.changed)
		} else if tc.changed && got[0].stale() != tc.newStart {
			t.Errorf("%s: stale() = %v, want %v", tc.name, got[0].stale(), tc.newStart)
		}
	}
}

func TestOnlyASmallClusterEndsASuspicionItself(t *testing.T) {
	now := time.Unix(1e9, 0)
	for name, tc := range map[string]struct {
		nodes   int
		was, is peer.Status
		lasted  time.Duration
		want    peer.Status
	}{
		"three nodes":       {3, peer.StatusSuspect, peer.StatusSuspect, smallSuspicion, peer.StatusFailed},
		"a short suspicion": {3, peer.StatusSuspect, peer.StatusSuspect, smallSuspicion - 1, peer.StatusSuspect},
		"four nodes":        {4, peer.StatusSuspect, peer.StatusSuspect, time.Minute, peer.StatusSuspect},
		"still suspected":   {3, peer.StatusFailed, peer.StatusSuspect, 0, peer.StatusFailed},
		"a late refutation": {3, peer.StatusFailed, peer.StatusAlive, 0, peer.StatusAlive},
	} {
		last, next := alivePeers(tc.nodes), alivePeers(tc.nodes)
		last[0].Status = tc.was
		last[0].Since = now.Add(-tc.lasted)
		next[0].Status = tc.is

		next = merge(last, next, func(peer.ID, uint64) peer.Load { return peer.Load{} }, now)
		if next[0].Status != tc.want {
			t.Errorf("%s: the node is %s, want %s", name, next[0].Status, tc.want)
		}
	}
}
