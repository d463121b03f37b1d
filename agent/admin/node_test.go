package admin

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// With ?count, and only then, a node reports its exact number of sessions, regardless of which node receives the request.
func TestNodeCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		ctx := context.Background()
		for _, id := range []string{"a", "b", "c"} { // its load report says two
			r.node[n2].b.sessions = append(r.node[n2].b.sessions, testSession(id, n2))
		}
		for _, asked := range []peer.ID{n1, n2} {
			c := r.client(asked, r.tok.admin)
			if n, err := c.Node(ctx, "beta"); err != nil || n.Count != nil {
				t.Errorf("%s, not asked to count: %+v, %v", asked, n.Count, err)
			}
			for name, opts := range map[string][]api.Option{"linearizable": {api.Counted()}, "stale": {api.Counted(), api.Stale()}} {
				n, err := c.Node(ctx, "beta", opts...)
				if err != nil || n.Count == nil || n.Count.Sessions != 3 || n.Count.Revision != r.node[n2].b.View().Revision() {
					t.Errorf("%s %s: %+v, %v", asked, name, n.Count, err)
				}
			}
			c.Close()
		}
		r.net.Cut(r.node[n1].host, r.node[n2].host)
		c := r.client(n1, r.tok.admin)
		defer c.Close()
		began := time.Now()
		if n, err := c.Node(ctx, "beta", api.Counted(), api.Stale()); err != nil || n.Count != nil {
			t.Errorf("of a node that does not answer: %+v, %v", n.Count, err)
		}
		if took := time.Since(began); took > peerTimeout+100*time.Millisecond {
			t.Errorf("took %v", took)
		}
		r.net.HealAll()
	})
}

// A lost node has nothing loaded, whatever its last report said.
func TestEnginesOfLostNodes(t *testing.T) {
	load := peer.Load{Engines: []peer.EngineLoad{{Name: "r", Health: peer.Healthy, Sessions: 3, InFlight: 1, Permille: -1}}}
	for status, want := range map[peer.Status]api.Engine{
		peer.StatusAlive:   {Health: peer.Healthy, Sessions: 3, InFlight: 1},
		peer.StatusSuspect: {Health: peer.Healthy, Sessions: 3, InFlight: 1},
		peer.StatusFailed:  {},
		peer.StatusLeft:    {},
	} {
		s := clusterState{view: fsm.New(fsm.Options{}).View(), peers: peersByID{n2: {ID: n2, Status: status, Load: load}}, self: n1}
		got := enginesOf(&s, &fsm.Node{ID: n2, Name: "beta", Engines: []string{"r"}}, engineRules{})
		if len(got) != 1 || got[0].Health != want.Health || got[0].Sessions != want.Sessions || got[0].InFlight != want.InFlight {
			t.Errorf("%s: %+v", status, got)
		}
	}
}

func TestNodesAndCentral(t *testing.T) { synctest.Test(t, testNodesAndCentral) }

func testNodesAndCentral(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n2, r.tok.admin)
	n, err := c.Drain(ctx, "beta", api.StateChange{Deadline: api.Duration(10 * time.Minute), Reason: "new disks"})
	if err != nil || n.State != peer.StateDraining || n.StateReason != "new disks" || n.StateUntil != r.tr.Now().Add(10*time.Minute) {
		t.Fatalf("%+v, %v", n, err)
	}
	if n, err = c.Activate(ctx, string(n2[:6]), api.StateChange{}); err == nil {
		t.Errorf("an ambiguous ID was taken for %s", n.Name)
	}
	if n, err = c.Activate(ctx, string(n2), api.StateChange{}); err != nil || n.State != peer.StateActive || !n.StateUntil.IsZero() {
		t.Errorf("%+v, %v", n, err)
	}
	central, err := c.MoveCentral(ctx, "beta")
	if err != nil || central.Node == nil || central.Node.ID != n2 {
		t.Errorf("%+v, %v", central, err)
	}
	if err := c.RemoveNode(ctx, "beta", true); err != nil {
		t.Errorf("forced: %v", err)
	}
	if got := r.node[n2].b.removed; len(got) != 1 || !got[0] {
		t.Errorf("force was not handed on: %v", got)
	}
	_, err = c.Node(ctx, string(n2))
	var p *api.Problem
	if !errors.As(err, &p) || p.Code != api.CodeRemoved {
		t.Errorf("a removed node: %v", err)
	}
}

// TestNodeRemovesItself checks that the node responds immediately. Its own state never shows the removal, because the other nodes
// stop replicating to it.
func TestNodeRemovesItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		b := r.node[n2].b
		old := b.View().WithNewer(make(chan struct{}))
		b.behind.Store(&old)
		got := r.do(context.Background(), n2, originTCP, request{method: "DELETE", path: "/v1/nodes/" + string(n2) + "?force=true", token: r.tok.admin})
		if got.status >= 300 {
			t.Errorf("%d %s", got.status, got.body)
		}
		if row := r.tr.fsm.View().Node(n2); row != nil {
			t.Errorf("it is still there: %+v", row)
		}
		b.behind.Store(nil)
	})
}

func TestEngineAsksItsAgent(t *testing.T) { synctest.Test(t, testEngineAsksItsAgent) }

func testEngineAsksItsAgent(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.viewer)
	e, err := c.Engine(ctx, peer.MakeEngineID(n2, "builtin"))
	if err != nil || e.URL != "http://127.0.0.1:8787" || e.Node.Name != "beta" || e.ReportAge != 0 {
		t.Errorf("%+v, %v", e, err)
	}
	r.node[n2].stop() // Without the agent, only gossip data is available.
	r.node[n2].served.Wait()
	if e, err = c.Engine(ctx, peer.MakeEngineID(n2, "builtin")); err != nil || e.URL != "" || e.Sessions != 2 || e.ReportAge.D() != time.Second {
		t.Errorf("without its agent: %+v, %v", e, err)
	}
}
