package admin

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// newManyNodes simulates a hundred more nodes. hangs selects those that never respond. If ages is set, the busiest node's sessions
// become the oldest of all after its first response.
func newManyNodes(t *testing.T, tr *sharedState, hangs func(i int) bool, ages bool) (client *rpc.Client, newest []string) {
	t.Helper()
	join, err := pki.NewJoinToken(rand.Reader, sha256.Sum256([]byte("ca")))
	if err != nil {
		t.Fatal(err)
	}
	hash := join.Hash()
	tr.must(t, &fsm.CreateJoinToken{ID: join.ID(), Hash: hash[:], Uses: 100, Expires: fsm.StampOf(tr.Now().Add(time.Hour))})
	servers := map[string]*Server{}
	var all []api.Session
	var firstAnswer sync.Map // per node, the source of its first response
	for i := range 100 {
		id := peer.ID(fmt.Sprintf("bbbbbbbbbbbbbb%c%c", 'a'+i/20, 'a'+i%20))
		tr.must(t, &fsm.AdmitNode{TokenID: join.ID(), Node: testNode(id, fmt.Sprintf("many-%02d", i), peer.ClassServer)})
		b := &fakeBackend{sharedState: tr, self: id}
		for n := range 60 {
			seen := epoch().Add(-time.Duration(n*101+i) * time.Second)
			if i == 7 { // This node has most of the newest sessions.
				seen = epoch().Add(-time.Duration(n) * time.Second)
			}
			b.sessions = append(b.sessions, api.Session{ID: fmt.Sprintf("%02d-%02d", i, n), Engine: peer.MakeEngineID(id, "builtin"), LastSeen: seen})
		}
		if i == 7 && ages {
			firstAnswer.Store(string(id), New(testConfig(t, &fakeBackend{sharedState: tr, self: id, sessions: slices.Clone(b.sessions)})))
			for n := range b.sessions {
				b.sessions[n].LastSeen = b.sessions[n].LastSeen.Add(-24 * time.Hour)
			}
		}
		if servers[string(id)] = New(testConfig(t, b)); hangs(i) {
			servers[string(id)] = nil
			continue
		}
		all = append(all, b.sessions...)
	}
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		node := servers[r.Host]
		if first, ok := firstAnswer.LoadAndDelete(r.Host); ok {
			node = first.(*Server)
		}
		if node == nil {
			<-r.Context().Done()
			return
		}
		node.peers.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), peerKey{}, peerIdentity{n1, peer.ClassServer})))
	})}
	host := memnet.New().Host("many", "10.0.1.1")
	ln, err := host.Listen(t.Context(), "tcp", ":14747")
	if err != nil {
		t.Fatal(err)
	}
	go func() { _ = s.Serve(ln) }()
	t.Cleanup(func() { _ = s.Close() })
	client = rpc.NewClient(func(ctx context.Context, _ peer.ID) (net.Conn, error) {
		return host.DialContext(ctx, "tcp", host.IP()+":14747")
	}, tr.fsm.View)
	t.Cleanup(client.Close)
	slices.SortFunc(all, func(a, b api.Session) int {
		if c := b.LastSeen.Compare(a.LastSeen); c != 0 {
			return c
		}
		return strings.Compare(a.ID, b.ID)
	})
	for _, s := range all {
		newest = append(newest, s.ID)
	}
	return client, newest
}

// TestSessionsOfManyNodes checks that pages are exact even though only a few sessions are fetched from each node.
func TestSessionsOfManyNodes(t *testing.T) {
	for name, tt := range map[string]struct {
		hanging int
		ages    bool
	}{"all answer": {}, "most hang": {hanging: 85}, "one changes between two questions": {ages: true}} {
		runInBubble(t, name, func(t *testing.T) {
			r := newTestCluster(t)
			client, newest := newManyNodes(t, r.tr, func(i int) bool { return i < tt.hanging }, tt.ages)
			r.node[n1].s.cfg.Peers = client
			c := r.client(n1, r.tok.viewer)
			var got []string
			for cursor := ""; len(got) < 150; {
				l, err := c.Sessions(t.Context(), api.SessionFilter{}, api.Sort("-seen"), api.Page(50, cursor))
				if err != nil {
					t.Fatal(err)
				}
				for _, s := range l.Items {
					got = append(got, s.ID)
				}
				if l.Totals.Rows != len(newest) {
					t.Errorf("%d rows, want %d", l.Totals.Rows, len(newest))
				}
				cursor = l.Next
			}
			if diff := cmp.Diff(newest[:150], got); diff != "" {
				t.Errorf("(-want +got)\n%s", diff)
			}
		})
	}
}

// TestRowsBeforeABound checks that a node omits the rows beyond the bound, but still counts them.
func TestRowsBeforeABound(t *testing.T) { synctest.Test(t, testRowsBeforeABound) }

func testRowsBeforeABound(t *testing.T) {
	r := newTestCluster(t)
	r.node[n2].b.sessions = []api.Session{testSession("a", n2), testSession("b", n2), testSession("c", n2)}
	l, err := r.node[n1].s.cfg.Peers.Sessions(t.Context(), n2, rpc.SessionFilter{Before: cursorOf(sessionKey(testSession("b", n2)))}, 2, "")
	if err != nil || len(l.Items) != 1 || l.Items[0].ID != "a" || l.Next != "" || l.Totals.Rows != 3 {
		t.Errorf("%+v, %v", l, err)
	}
}

// TestBound checks that a bound exists only after more rows than needed have arrived, and that it always implies a next page.
func TestBound(t *testing.T) {
	a := newSessionResults(nil, 3)
	for _, step := range []struct{ answer, bound string }{{"df", ""}, {"bg", "f"}, {"h", "f"}, {"ac", "c"}} {
		var rows []keyed[*api.Session]
		for _, key := range strings.Split(step.answer, "") {
			rows = append(rows, keyed[*api.Session]{key, &api.Session{ID: key}})
		}
		a.add(sessionQuery{}, api.Ref{ID: peer.ID(step.answer)}, api.List[api.Session]{Totals: &api.Totals{}}, rows, nil)
		if got := a.bound(); got != step.bound || (a.first(2).Next != "") != (got != "") {
			t.Errorf("after %s: bound %q, want %q; next %q", step.answer, got, step.bound, a.first(2).Next)
		}
	}
}
