package fsm

import (
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// twoNodes are replicas that apply the same log, as if their releases worded a rejection differently.
type twoNodes [2]*replica

func newTwoNodes(t *testing.T, level uint32) twoNodes {
	nodes := twoNodes{newReplica(t), newReplica(t)}
	for _, r := range nodes {
		r.must(initAtLevel(1, level))
	}
	return nodes
}

func initAtLevel(nodeNumber int, level uint32) *InitCluster {
	n := node(nodeNumber)
	n.FeatureLevel = level
	return &InitCluster{UUID: n.Name, Name: "c", Node: n, JoinToken: JoinToken{ID: n.Name}, Token: Token{ID: n.Name}, DataKey: DataKey{ID: 1}}
}

// reject has each node reject its own command under the same ID and Idempotency-Key. It is not audited, so only the results differ.
func (nodes twoNodes) reject(first, second Command) (items [2]Item, results [2]Result) {
	for i, c := range []Command{first, second} {
		r := nodes[i]
		items[i] = r.item(c)
		items[i].Actor = Actor{}
		items[i].Known |= WithKey
		if results[i] = r.apply(items[i])[0]; results[i].Code == "" {
			r.t.Fatalf("%s succeeded, want a rejection", c.kind())
		}
	}
	return items, results
}

func (nodes twoNodes) rejectInOtherWords() ([2]Item, [2]Result) {
	return nodes.reject(&RenameCluster{Name: "One"}, &RenameCluster{Name: "Other"})
}

func (nodes twoNodes) raise() {
	for _, r := range nodes {
		n := r.f.View().Node(nodeID(1))
		r.must(&ReportNode{ID: n.ID, Addr: n.Addr, FeatureLevel: levelCodeHash, Boot: n.Boot + 1, Nonce: []byte("2")})
		r.must(&RaiseFeatureLevel{To: levelCodeHash})
	}
}

// wantAgreement compares both checksums that nodes send to each other.
func (nodes twoNodes) wantAgreement(when string, want bool) {
	nodes[0].t.Helper()
	a, b := nodes[0].f.View(), nodes[1].f.View()
	chain, whole := a.ChainSum() == b.ChainSum(), a.WholeSum() == b.WholeSum()
	if a.ChainSum() == 0 || a.WholeSum() == 0 {
		nodes[0].t.Fatalf("%s, a checksum is unknown", when)
	}
	if chain != want || whole != want {
		nodes[0].t.Fatalf("%s, the chains agree: %t, and the whole states: %t; want %t", when, chain, whole, want)
	}
}

func TestNodesThatWordRejectionsDifferentlyKeepAgreeing(t *testing.T) {
	nodes := newTwoNodes(t, levelCodeHash-1)
	nodes.reject(&RenameCluster{Name: "Same"}, &RenameCluster{Name: "Same"})
	nodes[0].f = restored(t, nodes[0].f)

	nodes.raise()
	nodes.wantAgreement("after the upgrade", true)
	items, results := nodes.rejectInOtherWords()
	nodes.wantAgreement("at level 17", true)

	nodes[1].f = restored(t, nodes[1].f)
	nodes.rejectInOtherWords()
	nodes.wantAgreement("after a restart from a snapshot", true)

	for _, r := range nodes {
		r.f = restored(t, r.f)
		testkit.OK(t, r.f.MoveToNewCluster(initAtLevel(2, levelCodeHash), StampOf(r.now), Actor{Kind: ActorLocal, ID: "root"}))
	}
	nodes.rejectInOtherWords()
	nodes.wantAgreement("after a restore", true)

	for i, r := range nodes {
		if again := r.apply(items[i])[0]; !again.Repeated || again.Message != results[i].Message || again.Message == results[1-i].Message {
			t.Errorf("a retry gets %+v, want this node's first text, %q", again, results[i].Message)
		}
	}
}

// A node may have to replay entries of level 16, whose texts the releases have hashed.
func TestChecksumsAreUnknownBelowLevel17AndThenAgreeWithTheReleases(t *testing.T) {
	nodes := newTwoNodes(t, levelCodeHash-1)
	nodes[1].f.mem.chain[0]++ // as in a release
	nodes.rejectInOtherWords()

	f := nodes[0].f
	if v := f.View(); v.ChainSum() != 0 || v.WholeSum() != 0 || f.ChainSum(v.Revision()) != 0 {
		t.Errorf("at level 16, the checksums are %x, %x and %x, want 0", v.ChainSum(), v.WholeSum(), f.ChainSum(v.Revision()))
	}

	nodes.raise()
	nodes.wantAgreement("after the upgrade", true)
}

func TestNodesThatRejectWithDifferentCodesDisagree(t *testing.T) {
	nodes := newTwoNodes(t, levelCodeHash)
	nodes.reject(&RenameCluster{Name: "Invalid"}, &RemoveTask{Name: "missing"})
	nodes.wantAgreement("after different codes", false)
}
