package autopilot

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func nodeRows(n int, sealKey []byte) (out []*fsm.Node) {
	for i := range n {
		id := fmt.Sprintf("bbbbbbbbbbbbb%c%c%c", 'a'+i/100, 'a'+i/10%10, 'a'+i%10)
		out = append(out, &fsm.Node{
			ID: peer.ID(id), Name: "n" + id[13:], Class: peer.ClassServer, Weight: 100, FeatureLevel: fsm.FeatureLevel,
			KeyHash: []byte(id), SealKey: sealKey,
		})
	}
	return out
}

// leaderOf returns the autopilot of a one-voter cluster that has admitted the nodes in rows and then applied the commands in more.
func leaderOf(t *testing.T, rows []*fsm.Node, more ...fsm.Command) *Autopilot {
	t.Helper()
	store, n := newVoters(t, 1).stores[0], node.New(voterID(0), fsm.View{}, time.Now, zerolog.Nop())
	n.UseState(store)
	commands := []fsm.Command{
		&fsm.ReportNode{ID: n.Self, Boot: 1, FeatureLevel: fsm.FeatureLevel}, &fsm.RaiseFeatureLevel{To: fsm.FeatureLevel},
	}
	for _, row := range rows {
		commands = append(commands, &fsm.AdmitNode{TokenID: "jjjj", Node: *row})
	}
	var all []fsm.Proposal
	for i, c := range append(commands, more...) {
		all = append(all, fsm.Proposal{ID: fsm.CommandID{2, byte(i), byte(i >> 8)}, Command: c})
	}
	for _, o := range store.ProposeAll(t.Context(), all) {
		testkit.OK(t, o.Err)
		testkit.OK(t, o.Result.Err())
	}
	return newAutopilot(Config{Node: n, Store: store})
}

func TestDataKeyRotationReachesAThousandNodes(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, func(t *testing.T) {
		seal, err := pki.NewSealKey(rand.Reader)
		testkit.OK(t, err)
		old, err := pki.NewDataKey(rand.Reader)
		testkit.OK(t, err)
		rows := nodeRows(fsm.MaxNodes-1, seal.Public())
		wraps, err := vault.WrapForNodes(rows[:1], 1, old)
		testkit.OK(t, err)
		secret, err := vault.Seal(old, 1, "s", []byte("plain"))
		testkit.OK(t, err)
		a := leaderOf(t, rows, &fsm.PutDataKey{KeyID: 1, Wraps: wraps}, &fsm.PutSecret{Name: "s", KeyID: 1, Sealed: secret.Sealed},
			&fsm.RemoveNode{ID: rows[1].ID})
		a.vault = vault.New(rows[0].ID, seal)
		last := vault.New(rows[len(rows)-1].ID, seal)
		for i, step := range []func(context.Context, fsm.View) (bool, error){
			a.copyDataKeys, a.copyDataKeys, a.replaceDataKey, a.replaceDataKey, a.replaceDataKey,
		} {
			_, err := step(t.Context(), a.View())
			testkit.OK(t, err)
			if plain, err := last.Secret(a.View(), "s"); i > 0 && string(plain) != "plain" {
				t.Fatalf("after step %d: the last node's Secret = %q, %v, want plain", i, plain, err)
			}
		}
		if keys := a.View().DataKeys(); len(keys) != 1 || keys[0].ID != 2 || len(keys[0].Wraps) != len(rows)-1 {
			t.Errorf("%d keys; key %d has %d copies, want only key 2, with a copy for each node", len(keys), keys[0].ID, len(keys[0].Wraps))
		}
	})
}

func TestVotersGetTheDataKeyFirst(t *testing.T) {
	rows := nodeRows(fsm.MaxNodes, []byte{1})
	if got := nextRecipients(&fsm.DataKey{}, rows, []peer.ID{rows[999].ID}); len(got) != maxWraps || !slices.Contains(got, rows[999]) {
		t.Errorf("%d recipients, want %d including the voter", len(got), maxWraps)
	}
}

func TestDrainInLargeClusterWaitsForDelayedLoadReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, began := leaderOf(t, nodeRows(9, nil)), time.Now()
		for i, after := range []time.Duration{0, drainReported, drainReported + membership.RingDelay} {
			now := began.Add(after)
			if got := a.drained(a.View(), &fsm.Node{State: peer.StateDraining}, peer.Load{Received: now}, now); got != (i == 2) {
				t.Errorf("drained after %v = %t, want %t", after, got, !got)
			}
		}
	})
}

// BenchmarkGoalThousandNodes measures this package's share of the 20 ms per second that periodic work may take with 1,000 nodes.
func BenchmarkGoalThousandNodes(b *testing.B) {
	const seconds, goal = 100, 4 * time.Millisecond
	rows, key := nodeRows(fsm.MaxNodes, []byte{1}), &fsm.DataKey{}
	var members []peer.ID
	for _, n := range rows {
		key.Wraps, members = append(key.Wraps, fsm.Wrap{Node: n.ID}), append(members, n.ID)
	}
	for b.Loop() {
		for range seconds * time.Second / stepEvery {
			if nextRecipients(key, rows, members[:5]) != nil || firstNonmember(rows, members) != nil {
				b.Fatal("nextRecipients or firstNonmember found work, want none")
			}
		}
	}
	took := b.Elapsed() / time.Duration(b.N*seconds)
	if b.ReportMetric(took.Seconds()*1000, "ms/s"); took > goal {
		b.Errorf("%v per second, want at most %v", took, goal)
	}
}
