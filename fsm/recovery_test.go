package fsm

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func (r *replica) joined(i int) {
	r.t.Helper()
	n := node(i)
	r.must(&AdmitNode{TokenID: "join", Node: n, Wraps: []KeyWrap{{1, Wrap{Node: n.ID, Sealed: []byte("w")}}}})
}

func TestRecoverAloneKeepsStateAndRemovesOtherNodes(t *testing.T) {
	r := newReplica(t).init()
	r.joined(2)
	r.joined(3)
	old := r.item(&SetSetting{Key: "session.scope", Value: "document"})
	before := r.must(&SetSetting{Key: "door.show_node", Value: "true"}).Revision
	hash := r.f.View().Hash()

	gone, err := r.f.RecoverAlone(nodeID(2), StampOf(r.now), Actor{Kind: ActorLocal, ID: "root"})
	if err != nil || len(gone) != 2 {
		t.Fatalf("RecoverAlone() = %v, %v, want two removed nodes", gone, err)
	}
	v := r.f.View()
	if v.Revision() != before+SkippedRevisions || v.Hash() == hash {
		t.Errorf("revision after RecoverAlone = %d, want %d plus SkippedRevisions, and a new hash", v.Revision(), before)
	}
	if len(v.Nodes()) != 1 || v.Node(nodeID(2)) == nil || !v.Removed(nodeID(1)) || !v.Removed(nodeID(3)) {
		t.Errorf("Nodes() = %v, want only the survivor, with the others marked as removed", v.Nodes())
	}
	if d := cmp.Diff([]Wrap{{Node: nodeID(2), Sealed: []byte("w")}}, v.DataKeys()[0].Wraps); d != "" {
		t.Errorf("wraps of the data key (-want +got):\n%s", d)
	}
	if !DoorShowNode.In(v) {
		t.Error("door.show_node is false after RecoverAlone, want it kept")
	}
	var last *Audit
	for row := range v.Audit(0) {
		last = row
	}
	if last == nil || last.Action != "cluster.recover" || last.Actor != "local:root" {
		t.Errorf("last audit row = %+v, want cluster.recover by local:root", last)
	}
	// A command that was in flight before the recovery must not be applied now.
	if res := r.apply(old)[0]; res.Code != CodeExpired {
		t.Errorf("result of a command from before the recovery = %+v, want CodeExpired", res)
	}
	r.must(&SetSetting{Key: "session.scope", Value: "document"})
	checkSameState(t, r.f, restored(t, r.f))
	if _, err := r.f.RecoverAlone(nodeID(7), 0, Actor{}); err == nil {
		t.Error("RecoverAlone of a node that is not a member succeeded, want an error")
	}
	checkSameState(t, r.f, restored(t, r.f))
}

func TestMoveToNewClusterKeepsConfigurationAndReplacesIdentity(t *testing.T) {
	r := newReplica(t).init()
	r.joined(2)
	r.must(&RemoveNode{ID: nodeID(2)})
	r.must(&SetSetting{Key: "door.show_node", Value: "true"})
	r.must(&PutTask{Task: Task{Name: "nightly", Document: "sales", Cron: "0 3 * * *", Attempts: 1, Timeout: 1e9, CatchUp: 1e9}})
	r.must(&PutRule{Rule: Rule{Name: "a", Resource: "*", Condition: "true"}})
	r.must(&SealSetting{Key: "user.jwt_secret", KeyID: 1, Sealed: []byte("s")})
	r.must(&ReplaceCA{})
	r.license(Term{Kind: SeatNamed, Count: 1}, Term{Kind: SeatSession, Count: 2})
	r.wantSeat(SeatNamed, 1, "ann", "")
	r.wantSeat(SeatSession, 2, "", "")
	r.must(&LeaseSeats{Node: nodeID(1), Session: 1, For: time.Hour})
	before := r.f.View().Revision()
	first := &InitCluster{
		UUID: "other", Name: "again", Root: []byte("ca2"), RecoveryPublic: []byte("pub"), Node: node(5),
		JoinToken: JoinToken{ID: "join2", Uses: 1, Hash: make([]byte, 32)},
		Token:     Token{ID: "restored", Name: "restored", Role: RoleAdmin, Hash: make([]byte, 32)},
		DataKey:   DataKey{ID: 1, Wraps: []Wrap{{Node: nodeID(5), Sealed: []byte("w5")}}},
		Secrets:   []Secret{{Name: "ca-key", KeyID: 1, Sealed: []byte("s2")}},
	}
	testkit.OK(t, r.f.MoveToNewCluster(first, StampOf(r.now), Actor{Kind: ActorLocal, ID: "root"}))
	v := r.f.View()
	if c := v.Cluster(); c.UUID != "other" || c.Name != "again" || string(c.Roots[0]) != "ca2" || len(c.Roots) != 1 {
		t.Errorf("Cluster() = %+v, want the new ID and name, and only the new root", c)
	}
	got := map[string]int{}
	for name, n := range v.Rows() {
		if name != tableAudit && n > 0 {
			got[name] = n
		}
	}
	want := map[string]int{
		tableCluster: 1, tableSettings: 1, tableNodes: 1, tableJoinTokens: 1, tableTokens: 2,
		tableDataKeys: 1, tableSecrets: 1, tableTasks: 1, tableRules: 1,
		tableLicense: 1, tableAssignments: 1, tableHeldSeats: 1, tableSeatCount: 1,
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("rows per table (-want +got):\n%s", d)
	}
	if v.Revision() != before+SkippedRevisions || v.Node(nodeID(5)).State != peer.StateActive {
		t.Errorf("after the move: revision %d, node %+v; want skipped revisions and an active node", v.Revision(), v.Node(nodeID(5)))
	}
	checkSameState(t, r.f, restored(t, r.f))

	hash := r.f.View().Hash()
	first.Node.Name = "not a name"
	if err := r.f.MoveToNewCluster(first, StampOf(r.now), Actor{}); err == nil || r.f.View().Hash() != hash {
		t.Errorf("MoveToNewCluster with an invalid node = %v, state changed: %v; want an error and no change",
			err, r.f.View().Hash() != hash)
	}
}
