package balancer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestQueriesAreBatchedIntoTwoConcurrentCalls(t *testing.T) {
	var a batcher
	const node = peer.ID("aaaaaaaaaaaaaaaa")
	q := func() *pendingQuery { return newPendingQuery(Query{}) }
	first := q()
	if !a.enqueue(node, first) || !a.enqueue(node, q()) {
		t.Fatal("enqueue = false for one of the first two queries, want a call for each")
	}
	var all []*pendingQuery
	for range maxBatch + 3 {
		if a.enqueue(node, q()) {
			t.Fatal("enqueue started a third call, want at most two")
		}
	}
	if !a.enqueue("bbbbbbbbbbbbbbbb", q()) {
		t.Error("enqueue for another agent = false, want a call")
	}
	all = slices.Clone(a.queues[node].waiting)
	if all[0] != first {
		t.Error("the first query is not at the head of the queue")
	}
	if got := a.nextBatch(node); len(got) != maxBatch || !slices.Equal(got, all[:maxBatch]) {
		t.Errorf("the first batch has %d queries, want the first maxBatch", len(got))
	}
	if got := a.nextBatch(node); !slices.Equal(got, all[maxBatch:]) {
		t.Errorf("the second batch has %d queries, want the remaining five", len(got))
	}
	if got := a.nextBatch(node); len(got) != 0 || a.queues[node].calls != 1 {
		t.Errorf("nextBatch of an empty queue = %d queries with %d calls left, want 0 and 1", len(got), a.queues[node].calls)
	}
	if !a.enqueue(node, q()) {
		t.Error("enqueue = false with one call running, want a second call")
	}
	if got := a.nextBatch(node); len(got) != 1 {
		t.Errorf("nextBatch = %d queries, want 1", len(got))
	}
	a.nextBatch(node)
	a.nextBatch(node)
	if a.queues[node] != nil {
		t.Error("the queue is kept after its last call, want it removed")
	}
}

func TestEnginesThatRefuseSessionsAreSummarizedByReason(t *testing.T) {
	s := closedEngines{}
	for i, r := range []placement.Reason{
		placement.Full, placement.NodeLost, placement.NodeDraining, placement.Dead, placement.Full, placement.NodeSuspect,
		placement.NodeUnknown, placement.Excluded, placement.TagMissing, placement.NodeStandby, placement.Unhealthy, "new",
	} {
		s[peer.EngineID(fmt.Sprint(i))] = r
	}
	if got, want := s.String(), "1 draining, 1 standby, 2 full, 1 unhealthy, 1 dead, 3 unreachable"; got != want {
		t.Errorf("String() = %q, want %q", got, want)
	}
	if p := problemNoPlace(nil); p.Title != page.NoEngine.Title || p.Code != "no_engine" {
		t.Errorf("problemNoPlace(nil) = %+v, want the plain no_engine page", p)
	}
	cs := candidatesOf("a/x", "b/x", "c/x")
	left := s.without(cs, []Response{{Answer: placement.Answer{Engine: "a/x", Reason: placement.Full}}, yes("c/x", 0, 0)})
	if len(left) != 1 || left[0].Engine != "b/x" || len(cs) != 3 || cs[0].Engine != "a/x" || s["a/x"] != placement.Full {
		t.Errorf("without = %v from %v, want only b/x, the input unchanged and a/x recorded as full", left, cs)
	}
	if _, there := s["c/x"]; there {
		t.Error("an engine that accepted is recorded as closed")
	}
}

func TestRendezvousHashFollowsWeightsAndRemapsOnlyKeysOfRemovedEngine(t *testing.T) {
	var cs []placement.Candidate
	for i := range 5 {
		cs = append(cs, placement.Candidate{Engine: peer.EngineID(string(rune('a'+i)) + "/x"), Weight: 100})
	}
	cs[0].Weight = 300
	const keys = 7000
	first, moved := map[peer.EngineID]int{}, 0
	for i := range keys {
		id := session.ID{byte(i), byte(i >> 8), 77}
		all := append([]placement.Candidate(nil), cs...)
		placement.Rendezvous(id[:], all)
		first[all[0].Engine]++
		fewer := append([]placement.Candidate(nil), cs[:4]...)
		placement.Rendezvous(id[:], fewer)
		if fewer[0].Engine != all[0].Engine {
			moved++
			if all[0].Engine != cs[4].Engine {
				t.Fatal("removing an engine moved a key of another engine")
			}
		}
	}
	if moved != first["e/x"] {
		t.Errorf("%d keys moved, want %d", moved, first["e/x"])
	}
	for e, n := range first {
		want := keys / 7
		if e == "a/x" {
			want *= 3
		}
		if n < want*9/10 || n > want*11/10 {
			t.Errorf("%s has %d keys, want about %d", e, n, want)
		}
	}
}

func TestSessionMovedBackAndForthDoesNotLoop(t *testing.T) {
	ms, now := NewMoves(), time.Unix(1_800_000_000, 0)
	a := Binding{Session: session.ID{1}, Engine: "a/x"}
	b := Binding{Session: session.ID{1}, Engine: "b/x", Moves: 1, Open: session.OpenMove}
	back := Binding{Session: session.ID{1}, Engine: "a/x", Moves: 2, Open: session.OpenMove}
	alive := func(peer.EngineID) bool { return false }
	to := func(x Binding) func() (Binding, *page.Problem) {
		return func() (Binding, *page.Problem) { return x, nil }
	}
	ms.Do(a, now, false, to(b))
	if got := ms.Follow(a, alive); got != b {
		t.Errorf("Follow(a) = %+v, want b", got)
	}
	ms.Do(b, now, false, to(back))
	for _, old := range []Binding{a, b} {
		if got := ms.Follow(old, alive); got != back {
			t.Errorf("Follow(%+v) = %+v, want the latest binding", old, got)
		}
	}
	if got := ms.Follow(back, alive); got != back {
		t.Errorf("Follow(the latest binding) = %+v, want it unchanged", got)
	}
	if _, pr := ms.Do(back, now, false, func() (Binding, *page.Problem) { return a, page.NoEngine }); pr != page.NoEngine {
		t.Errorf("Do with a failing placement = %v, want NoEngine", pr)
	}
	if got := ms.Follow(back, alive); got != back {
		t.Error("Follow applies a move that failed")
	}
	ms.Sweep(now.Add(moveMemory + 1))
	if len(ms.m)+len(ms.ends) != 0 {
		t.Error("Sweep kept moves older than moveMemory")
	}
}

// Responses are estimated only for late nodes with fresh reports, not for nodes whose call failed.
func TestLoadIsEstimatedOnlyForLateNodesWithFreshReports(t *testing.T) {
	dir := &peers.Directory{Nodes: map[peer.ID]peers.NodeInfo{"a": {Reported: testTime}, "b": {Reported: testTime}}}
	late := []peer.EngineID{"b/x"}
	for _, c := range []struct {
		nodes int
		age   time.Duration
		want  []peer.EngineID
	}{{2, 0, late}, {2, 3 * time.Second, late}, {10, 3*time.Second + 1, nil}, {100, 20 * time.Second, late}, {100, time.Minute, nil}} {
		for len(dir.Nodes) < c.nodes {
			dir.Nodes[peer.ID(fmt.Sprint(len(dir.Nodes)))] = peers.NodeInfo{}
		}
		lb := New(t.Context(), Config{
			Directory: func() *peers.Directory { return dir }, Now: func() time.Time { return testTime.Add(c.age) },
		})
		var got []peer.EngineID
		for _, h := range lb.presumed(candidatesOf("a/x", "b/x"), []peer.ID{"b", "c"}) {
			if !h.OK || !h.presumed {
				t.Errorf("presumed returned %+v, want a positive, presumed response", h)
			}
			got = append(got, h.Engine)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%d nodes, after %s: %v, want %v", c.nodes, c.age, got, c.want)
		}
	}
}

// stubPeers handles every call with a function.
type stubPeers struct {
	*peers.Set
	call func(context.Context, *ResponseBatch) error
}

func (p stubPeers) Call(ctx context.Context, _ peer.ID, _ string, _, out any) error {
	return p.call(ctx, out.(*ResponseBatch))
}

func (stubPeers) Reach(peer.ID) (peers.Reachability, peer.ID) { return peers.Reachable, "" }

// The queue of queries for a node is removed when its last call ends, whether that call succeeds, fails or times out.
func TestNodesQueryQueueIsRemovedHoweverItsCallEnds(t *testing.T) {
	for _, tt := range []struct {
		name string
		call func(context.Context, *ResponseBatch) error
		want error
	}{
		{"failure", func(context.Context, *ResponseBatch) error { return io.EOF }, ErrNoResponse},
		{"success", func(_ context.Context, out *ResponseBatch) error { out.Answers = []queryResponse{{}}; return nil }, nil},
		{"short response", func(context.Context, *ResponseBatch) error { return nil }, ErrNoResponse},
		{"timeout", func(ctx context.Context, _ *ResponseBatch) error { <-ctx.Done(); return ctx.Err() }, ErrNoResponse},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				lb := New(t.Context(), Config{Peers: stubPeers{call: tt.call}, Go: func(f func()) bool { f(); return true }})
				if _, err := lb.QueryNode(t.Context(), "a", Query{}); !errors.Is(err, tt.want) || len(lb.batcher.queues) != 0 {
					t.Errorf("got %v and %d queues, want %v and none", err, len(lb.batcher.queues), tt.want)
				}
			})
		})
	}
}
