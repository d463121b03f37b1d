package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestSessionsOfAllNodes(t *testing.T) { synctest.Test(t, testSessionsOfAllNodes) }

func testSessionsOfAllNodes(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	var want []string
	for i := range 23 {
		node := []peer.ID{n1, n2}[i%2]
		id := fmt.Sprintf("s%02d", i*7%23)
		r.node[node].b.sessions = append(r.node[node].b.sessions, testSession(id, node, fmt.Sprintf("doc%d", i%3)))
		want = append(want, id)
	}
	slices.Sort(want)
	for _, limit := range []int{1, 5, 23, 100} {
		for _, via := range []peer.ID{n1, n2} {
			var got []string
			cursor := ""
			for {
				page, err := r.client(via, r.tok.viewer).Sessions(ctx, api.SessionFilter{}, api.Page(limit, cursor))
				if err != nil {
					t.Fatal(err)
				}
				for _, s := range page.Items {
					got = append(got, s.ID)
					if s.Node.ID != s.Engine.Node() || s.Node.Name == "" {
						t.Errorf("session %s: engine %s on node %+v", s.ID, s.Engine, s.Node)
					}
				}
				if cursor = page.Next; cursor == "" {
					break
				}
			}
			if !slices.Equal(got, want) {
				t.Fatalf("pages of %d through %s: %v", limit, via, got)
			}
		}
	}
	c := r.client(n1, r.tok.operator)
	for _, k := range []struct {
		f    api.SessionFilter
		want int
	}{
		{api.SessionFilter{Node: "beta"}, 11}, {api.SessionFilter{Node: string(n1)}, 12}, {api.SessionFilter{Engine: "builtin"}, 23}, {api.SessionFilter{Engine: "other"}, 0},
		{api.SessionFilter{Engine: string(n2) + "/builtin"}, 11}, {api.SessionFilter{Document: "doc1"}, 8}, {api.SessionFilter{Node: "beta", Document: "doc1"}, 4},
	} {
		got, err := c.Sessions(ctx, k.f)
		if err != nil || len(got.Items) != k.want {
			t.Errorf("%+v: %d sessions, want %d, %v", k.f, len(got.Items), k.want, err)
		}
	}
	if few, err := c.Document(ctx, "doc1", api.Page(3, "")); err != nil || len(few.Sessions) != 3 || few.Open != 8 {
		t.Errorf("document: %d sessions of %d, %v", len(few.Sessions), few.Open, err)
	}
	doc, err := c.Document(ctx, "doc1")
	if err != nil || len(doc.Sessions) != 8 {
		t.Errorf("document: %d sessions, %v", len(doc.Sessions), err)
	}
	far := r.node[n2].b.sessions[0].ID
	if s, err := c.Session(ctx, far); err != nil || s.ID != far || s.Node.ID != n2 {
		t.Errorf("session of another node: %+v, %v", s, err)
	}
	if err := c.CloseSession(ctx, far); err != nil || len(r.node[n2].b.sessions) != 10 {
		t.Errorf("close on another node: %d are left, %v", len(r.node[n2].b.sessions), err)
	}
	var p *api.Problem
	if err := c.CloseSession(ctx, far); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("close twice: %v", err)
	}
	if _, err := c.Session(ctx, "s0"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("the beginning of an ID: %v", err)
	}
}

func TestSilentNodesAreNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		r.node[n1].b.sessions = []api.Session{testSession("near", n1)}
		r.node[n2].b.sessions = []api.Session{testSession("far", n2)}
		r.net.Cut(r.node[n1].host, r.node[n2].host)
		c := r.client(n1, r.tok.operator)
		defer c.Close()
		began := time.Now()
		got, err := c.Sessions(context.Background(), api.SessionFilter{})
		if err != nil || len(got.Items) != 1 || len(got.Missing) == 0 || got.Missing[0].Name != "beta" {
			t.Errorf("%+v, %v", got, err)
		}
		if took := time.Since(began); took > peerTimeout+100*time.Millisecond {
			t.Errorf("took %v", took)
		}
		var p *api.Problem
		if _, err := c.Session(context.Background(), "far"); !errors.As(err, &p) || p.Code != api.CodeUnreachable || p.Status != 502 {
			t.Errorf("a session that may be on a silent node: %v", err)
		}
		if err := c.CloseSession(context.Background(), "far"); !errors.As(err, &p) || p.Code != api.CodeUnreachable {
			t.Errorf("close: %v", err)
		}
		r.net.HealAll()
		c.Close()
	})
}

// TestFailedNodesAreNotAsked also checks the exception: a node that is cut off sees all others as failed, and queries them anyway.
func TestFailedNodesAreNotAsked(t *testing.T) { synctest.Test(t, testFailedNodesAreNotAsked) }

func testFailedNodesAreNotAsked(t *testing.T) {
	r := newTestCluster(t)
	for _, quorum := range []bool{true, false} {
		s := clusterState{view: r.tr.fsm.View(), self: n1, raft: RaftStatus{Quorum: quorum}, peers: peersByID{n2: {Status: peer.StatusFailed}}}
		if got := withLists(s).sessionNodes(); slices.Contains(got, n2) == quorum || !slices.Contains(got, n1) || !slices.Contains(got, n3) {
			t.Errorf("with a majority: %v; asked are %v", quorum, got)
		}
	}
}

// TestMoveSession checks that a caller who may end a session may also move it, on any node, and that the move is audited.
func TestMoveSession(t *testing.T) { synctest.Test(t, testMoveSession) }

func testMoveSession(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	far := testSession("0123456789abcdef0123456789abcdef", n2)
	far.User = "ada"
	r.node[n2].b.sessions = []api.Session{far}
	c := r.client(n1, r.tok.operator)
	var p *api.Problem
	for _, k := range []struct {
		id     string
		move   api.SessionMove
		status int
		detail string
	}{
		{"none", api.SessionMove{}, 404, `there is no session "none"`},
		{far.ID, api.SessionMove{From: peer.MakeEngineID(n1, "builtin")}, 409, "the session has moved meanwhile, to beta/builtin"},
		{far.ID, api.SessionMove{To: "delta"}, 404, `there is no node "delta"`},
		{far.ID, api.SessionMove{To: "alpha/qvs"}, 422, `node alpha has no engine "qvs"`},
		{far.ID, api.SessionMove{To: "beta"}, 409, "beta/builtin has the session already"},
	} {
		if _, err := c.MoveSession(ctx, k.id, k.move); !errors.As(err, &p) || p.Status != k.status || p.Detail != k.detail {
			t.Errorf("%+v: %+v, want %d %s", k.move, err, k.status, k.detail)
		}
	}
	if _, err := r.client(n1, r.tok.viewer).MoveSession(ctx, far.ID, api.SessionMove{}); !errors.As(err, &p) || p.Code != api.CodeDenied {
		t.Errorf("a viewer: %v", err)
	}
	got, err := c.MoveSession(ctx, far.ID, api.SessionMove{To: "alpha/builtin", From: far.Engine})
	if err != nil || got.To != peer.MakeEngineID(n1, "builtin") || got.From != far.Engine || got.Node.Name != "alpha" || got.WebSockets != 2 || got.Requests != 1 {
		t.Errorf("%+v, %v", got, err)
	}
	rows, err := c.Audit(ctx, api.AuditFilter{Action: "session.move"})
	if err != nil || len(rows.Items) != 1 || rows.Items[0].Target != "0123456789abcdef" || rows.Items[0].Detail != "of ada from beta/builtin to alpha/builtin" {
		t.Errorf("the audit has %+v, %v", rows.Items, err)
	}
}
