package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestNodesDetectDivergedState makes one node apply a command that the others do not.
func TestNodesDetectDivergedState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		write := func(value string) {
			t.Helper()
			_, err := l.store.Apply(t.Context(), putIf("row", value, 0))
			testkit.OK(t, err)
			time.Sleep(3 * time.Second)
		}
		for _, cmd := range []fsm.Command{
			&fsm.ReportNode{ID: l.id, Boot: 1, FeatureLevel: fsm.StartLevel}, &fsm.RaiseFeatureLevel{To: fsm.StartLevel},
		} {
			_, err := l.store.Apply(t.Context(), fsm.Proposal{Command: cmd})
			testkit.OK(t, err)
		}

		write("a")
		for _, m := range c.nodes {
			if d := m.store.Differing(); len(d) > 0 {
				t.Fatalf("%s: Differing() = %v after identical commands, want none", m.id, d)
			}
		}
		odd, third := c.others(l)[0], c.others(l)[1]
		cmd, _ := fsm.Encode(&fsm.RenameCluster{Name: "other"})
		for m, command := range map[*member]fsm.CommandID{l: {8}, third: {8}, odd: {9}} { // keeps all nodes at the same revision
			entry, _ := fsm.EncodeEntry(fsm.Entry{Items: []fsm.Item{{ID: command, Known: m.store.View().Revision(), Command: cmd}}})
			_, err := m.fsm.Apply(entry)
			testkit.OK(t, err)
		}
		write("b")
		for _, m := range []*member{l, third} {
			if d := m.store.Differing(); len(d) != 1 || d[0].Node != odd.id || d[0].Revision == 0 {
				t.Errorf("%s: Differing() = %v, want only %s, with a revision", m.id, d, odd.id)
			}
		}
		if d := odd.store.Differing(); len(d) != 2 {
			t.Errorf("diverged node: Differing() = %v, want both other nodes", d)
		}
	})
}

// A release that hashes the texts of rejections would take a checksum of 0 for a difference.
func TestNodeSendsNoHourlyChecksumWhileItIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 1)
		defer c.stopAll()
		time.Sleep(2 * compareEvery) // The cluster's first entry has begun an hour.

		if got := l.store.agreement.wholeSum(); got != (pulse.Whole{}) {
			t.Errorf("at level %d, the node sends %+v, want nothing", l.store.View().FeatureLevel(), got)
		}
	})
}

func TestStateComparisonReportsFirstRevisionAtWhichNodesDiffer(t *testing.T) {
	const a, b = fsm.Sum(1 << 40), fsm.Sum(2 << 40)
	chain := func(revision uint64) fsm.Sum { return map[uint64]fsm.Sum{5: a, 6: a, 7: a}[revision] }
	other, whole := id(2), pulse.Whole{Revision: 4, Sum: 1}
	var own agreement
	own.setWhole(whole)
	for _, c := range []struct {
		name string
		said pulse.State
		want uint64 // revision of the difference; 0 if there is none
	}{
		{"an older version sends no checksum", pulse.State{Revision: 5}, 0},
		{"the same", pulse.State{Revision: 5, Chain: chainSum(a), Whole: whole}, 0},
		{"ahead of us", pulse.State{Revision: 9, Chain: chainSum(b)}, 0},
		{"another chain", pulse.State{Revision: 6, Chain: chainSum(b)}, 6},
		{"the chain still differs", pulse.State{Revision: 7, Chain: chainSum(b)}, 6},
		{"ahead of us, so the difference stays", pulse.State{Revision: 9, Chain: chainSum(a)}, 6},
		{"a new state", pulse.State{Revision: 7, Chain: chainSum(a)}, 0},
		{"the same commands, other rows", pulse.State{Revision: 7, Chain: chainSum(a), Whole: pulse.Whole{Revision: 4, Sum: 2}}, 4},
		{"rows of the next hour, which we have not reached", pulse.State{Revision: 7, Chain: chainSum(a), Whole: pulse.Whole{Revision: 8, Sum: 2}}, 4},
		{"the same rows", pulse.State{Revision: 7, Chain: chainSum(a), Whole: whole}, 0},
	} {
		before := own.divergence[other]
		news := own.compare(map[peer.ID]pulse.State{other: c.said}, chain)
		var want []Difference
		if before == (divergence{}) && c.want != 0 {
			want = []Difference{{other, c.want}}
		}
		if diff := cmp.Diff(want, news); diff != "" {
			t.Errorf("%s: compare() (-want +got):\n%s", c.name, diff)
		}
		if got := max(own.divergence[other].chain, own.divergence[other].whole); got != c.want {
			t.Errorf("%s: differs since revision %d, want %d", c.name, got, c.want)
		}
	}
}
