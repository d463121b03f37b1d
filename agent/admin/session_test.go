package admin

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	record "github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

func TestSessionsAreListedAndClosedAcrossNodes(t *testing.T) {
	synctest.Test(t, testSessionsAreListedAndClosedAcrossNodes)
}

func testSessionsAreListedAndClosedAcrossNodes(t *testing.T) {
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
				page, err := r.client(via, r.tok.Viewer).Sessions(ctx, api.SessionFilter{}, api.Page(limit, cursor))
				testkit.OK(t, err)
				for _, s := range page.Items {
					got = append(got, s.ID)
					if s.Node.ID != s.Engine.Node() || s.Node.Name == "" {
						t.Errorf("session %s has the engine %s on the node %+v, want the engine's node with its name",
							s.ID, s.Engine, s.Node)
					}
				}
				if cursor = page.Next; cursor == "" {
					break
				}
			}
			if !slices.Equal(got, want) {
				t.Fatalf("Sessions in pages of %d through %s = %v, want %v", limit, via, got, want)
			}
		}
	}
	c := r.client(n1, r.tok.Operator)
	for _, k := range []struct {
		f    api.SessionFilter
		want int
	}{
		{api.SessionFilter{Node: "beta"}, 11}, {api.SessionFilter{Node: string(n1)}, 12},
		{api.SessionFilter{Engine: "builtin"}, 23}, {api.SessionFilter{Engine: "other"}, 0},
		{api.SessionFilter{Engine: string(n2) + "/builtin"}, 11},
		{api.SessionFilter{Document: "doc1"}, 8}, {api.SessionFilter{Node: "beta", Document: "doc1"}, 4},
	} {
		got, err := c.Sessions(ctx, k.f)
		if err != nil || len(got.Items) != k.want {
			t.Errorf("Sessions(%+v) = %d sessions, want %d (%v)", k.f, len(got.Items), k.want, err)
		}
	}
	if few, err := c.Document(ctx, "doc1", api.Page(3, "")); err != nil || len(few.Sessions) != 3 || few.Open != 8 {
		t.Errorf("Document with a limit of 3 = %d sessions of %d, %v; want 3 of 8", len(few.Sessions), few.Open, err)
	}
	doc, err := c.Document(ctx, "doc1")
	if err != nil || len(doc.Sessions) != 8 {
		t.Errorf("Document = %d sessions, %v; want 8", len(doc.Sessions), err)
	}
	far := r.node[n2].b.sessions[0].ID
	if s, err := c.Session(ctx, far); err != nil || s.ID != far || s.Node.ID != n2 {
		t.Errorf("Session on another node = %+v, %v; want %s on beta", s, err, far)
	}
	if err := c.CloseSession(ctx, far); err != nil || len(r.node[n2].b.sessions) != 10 {
		t.Errorf("CloseSession on another node leaves %d sessions, %v; want 10", len(r.node[n2].b.sessions), err)
	}
	var p *api.Problem
	if err := c.CloseSession(ctx, far); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("a second CloseSession = %v, want the problem not found", err)
	}
	if _, err := c.Session(ctx, "s0"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("Session with a prefix of an ID = %v, want the problem not found", err)
	}
}

func TestSessionListNamesUnreachableNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		r.node[n1].b.sessions = []api.Session{testSession("near", n1)}
		r.node[n2].b.sessions = []api.Session{testSession("far", n2)}
		r.net.Cut(r.node[n1].host, r.node[n2].host)
		c := r.client(n1, r.tok.Operator)
		defer c.Close()
		began := time.Now()
		got, err := c.Sessions(context.Background(), api.SessionFilter{})
		if err != nil || len(got.Items) != 1 || len(got.Missing) == 0 || got.Missing[0].Name != "beta" {
			t.Errorf("Sessions = %+v, %v; want one session, and beta missing", got, err)
		}
		if took := time.Since(began); took > rest.PeerTimeout+100*time.Millisecond {
			t.Errorf("Sessions took %v, want at most about PeerTimeout", took)
		}
		var p *api.Problem
		if _, err := c.Session(context.Background(), "far"); !errors.As(err, &p) || p.Code != api.CodeUnreachable || p.Status != 502 {
			t.Errorf("Session that may be on an unreachable node = %v, want 502", err)
		}
		if err := c.CloseSession(context.Background(), "far"); !errors.As(err, &p) || p.Code != api.CodeUnreachable {
			t.Errorf("CloseSession on an unreachable node = %v, want the problem unreachable", err)
		}
		r.net.HealAll()
		c.Close()
	})
}

// TestSessionMoveIsValidatedAndAudited checks that a caller who may end a session may also move it, on any node, and that the move
// is audited.
func TestSessionMoveIsValidatedAndAudited(t *testing.T) {
	synctest.Test(t, testSessionMoveIsValidatedAndAudited)
}

func testSessionMoveIsValidatedAndAudited(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	far := testSession("0123456789abcdef0123456789abcdef", n2)
	far.User = "ada"
	r.node[n2].b.sessions = []api.Session{far}
	c := r.client(n1, r.tok.Operator)
	var p *api.Problem
	for _, k := range []struct {
		id     string
		move   api.SessionMove
		status int
		detail string
	}{
		{"none", api.SessionMove{}, 404, `there is no session "none"`},
		{far.ID, api.SessionMove{From: peer.MakeEngineID(n1, "builtin")}, 409, "the session has already moved to beta/builtin"},
		{far.ID, api.SessionMove{To: "delta"}, 404, `there is no node "delta"`},
		{far.ID, api.SessionMove{To: "alpha/qvs"}, 422, `node alpha has no engine "qvs"`},
		{far.ID, api.SessionMove{To: "beta"}, 409, "beta/builtin has the session already"},
	} {
		if _, err := c.MoveSession(ctx, k.id, k.move); !errors.As(err, &p) || p.Status != k.status || p.Detail != k.detail {
			t.Errorf("MoveSession(%+v) = %+v, want %d %s", k.move, err, k.status, k.detail)
		}
	}
	if _, err := r.client(n1, r.tok.Viewer).MoveSession(ctx, far.ID, api.SessionMove{}); !errors.As(err, &p) || p.Code != api.CodeDenied {
		t.Errorf("MoveSession by a viewer = %v, want the problem denied", err)
	}
	got, err := c.MoveSession(ctx, far.ID, api.SessionMove{To: "alpha/builtin", From: far.Engine})
	if err != nil || got.To != peer.MakeEngineID(n1, "builtin") || got.From != far.Engine || got.Node.Name != "alpha" ||
		got.WebSockets != 2 || got.Requests != 1 {
		t.Errorf("MoveSession = %+v, %v; want a move to alpha with 2 WebSockets and 1 request", got, err)
	}
	rows, err := c.Audit(ctx, api.AuditFilter{Action: "session.move"})
	if err != nil || len(rows.Items) != 1 || rows.Items[0].Target != "0123456789abcdef" ||
		rows.Items[0].Detail != "of ada from beta/builtin to alpha/builtin" {
		t.Errorf("Audit(session.move) = %+v, %v; want one row with the user and both engines", rows.Items, err)
	}
}

// changingBackend returns the sessions in first once, if they are set, and then its own.
type changingBackend struct {
	*fakeBackend
	first atomic.Pointer[[]api.Session]
}

func (b *changingBackend) Sessions(f rpc.SessionFilter) []api.Session {
	if first := b.first.Swap(nil); first != nil {
		return *first
	}
	return b.fakeBackend.Sessions(f)
}

// sessionCursor returns the cursor of the page that follows a session in the default order.
func sessionCursor(s api.Session) string { return rest.CursorOf(s.ID + "\x00" + string(s.Engine)) }

// newManyNodes simulates a hundred more nodes. hangs selects those that never respond. If ages is set, the busiest node's sessions
// become the oldest of all after its first response.
func newManyNodes(t *testing.T, tr *sharedState, hangs func(i int) bool, ages bool) (client *rpc.Client, newest []string) {
	t.Helper()
	join, err := pki.NewJoinToken(rand.Reader, sha256.Sum256([]byte("ca")))
	testkit.OK(t, err)
	hash := join.Hash()
	tr.Must(t, &fsm.CreateJoinToken{ID: join.ID(), Hash: hash[:], Uses: 100, Expires: fsm.StampOf(tr.Now().Add(time.Hour))})
	host, ports := memnet.New().Host("many", "10.0.1.1"), map[peer.ID]string{}
	listen := func(port string) net.Listener {
		ln, err := host.Listen(t.Context(), "tcp", port)
		testkit.OK(t, err)
		return ln
	}
	var served sync.WaitGroup
	t.Cleanup(served.Wait)
	var all []api.Session
	for i := range 100 {
		id := peer.ID(fmt.Sprintf("bbbbbbbbbbbbbb%c%c", 'a'+i/20, 'a'+i%20))
		tr.Must(t, &fsm.AdmitNode{TokenID: join.ID(), Node: statetest.Node(id, fmt.Sprintf("many-%02d", i), peer.ClassServer)})
		b := &changingBackend{fakeBackend: &fakeBackend{sharedState: tr, self: id}}
		for n := range 60 {
			seen := statetest.Epoch().Add(-time.Duration(n*101+i) * time.Second)
			if i == 7 { // Give one node most of the newest sessions, so that a few rows from each node are not enough.
				seen = statetest.Epoch().Add(-time.Duration(n) * time.Second)
			}
			b.sessions = append(b.sessions, api.Session{
				ID: fmt.Sprintf("%02d-%02d", i, n), Engine: peer.MakeEngineID(id, "builtin"), LastSeen: seen,
			})
		}
		if i == 7 && ages {
			b.first.Store(new(slices.Clone(b.sessions)))
			for n := range b.sessions {
				b.sessions[n].LastSeen = b.sessions[n].LastSeen.Add(-24 * time.Hour)
			}
		}
		if hangs(i) {
			continue
		}
		all = append(all, b.sessions...)
		cfg := testConfig(t, b.fakeBackend)
		cfg.Backend, ports[id] = b, fmt.Sprint(":", 20000+i)
		ln := listen(ports[id])
		served.Go(func() {
			_ = New(cfg).ServePeers(t.Context(), ln, func(net.Conn) (peer.ID, peer.Class, bool) { return n1, peer.ClassServer, true })
		})
	}
	hanging := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })}
	go hanging.Serve(listen(":14747"))
	t.Cleanup(func() { _ = hanging.Close() })
	client = rpc.NewClient(func(ctx context.Context, id peer.ID) (net.Conn, error) {
		port, responds := ports[id]
		if !responds {
			port = ":14747"
		}
		return host.DialContext(ctx, "tcp", host.IP()+port)
	}, tr.FSM.View)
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

// The pages must be correct although only a few sessions are fetched from each node.
func TestSessionsFromAHundredNodesArePagedInOrderWithoutGaps(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for name, tt := range map[string]struct {
		hanging int
		ages    bool
	}{"all answer": {}, "most hang": {hanging: 85}, "one changes between two questions": {ages: true}} {
		runInBubble(t, name, func(t *testing.T) {
			r := newTestCluster(t)
			client, newest := newManyNodes(t, r.tr, func(i int) bool { return i < tt.hanging }, tt.ages)
			r.reconfigure(n1, func(c *Config) { c.Peers = client })
			c := r.client(n1, r.tok.Viewer)
			var got []string
			for cursor := ""; len(got) < 150; {
				l, err := c.Sessions(t.Context(), api.SessionFilter{}, api.Sort("-seen"), api.Page(50, cursor))
				testkit.OK(t, err)
				for _, s := range l.Items {
					got = append(got, s.ID)
				}
				if l.Totals.Rows != len(newest) {
					t.Errorf("Sessions counts %d rows, want %d", l.Totals.Rows, len(newest))
				}
				cursor = l.Next
			}
			if diff := cmp.Diff(newest[:150], got); diff != "" {
				t.Errorf("the newest sessions differ (-want +got):\n%s", diff)
			}
		})
	}
}

func TestNodeCountsButDoesNotSendSessionsThatSortAfterTheCutoff(t *testing.T) {
	synctest.Test(t, testNodeCountsButDoesNotSendSessionsThatSortAfterTheCutoff)
}

func testNodeCountsButDoesNotSendSessionsThatSortAfterTheCutoff(t *testing.T) {
	r := newTestCluster(t)
	r.node[n2].b.sessions = []api.Session{testSession("a", n2), testSession("b", n2), testSession("c", n2)}
	l, err := r.node[n1].cfg.Peers.Sessions(t.Context(), n2, rpc.SessionFilter{Before: sessionCursor(testSession("b", n2))}, 2, "")
	if err != nil || len(l.Items) != 1 || l.Items[0].ID != "a" || l.Next != "" || l.Totals.Rows != 3 {
		t.Errorf("Sessions before b = %+v, %v; want only a, and a total of 3", l, err)
	}
}

func TestSoonOptionReturnsAPartialSessionListWithoutWaitingForSlowNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		r.node[n1].b.sessions = []api.Session{testSession("near", n1), testSession("other", n1)}
		r.node[n2].b.sessions = []api.Session{testSession("far", n2)}
		r.net.Cut(r.node[n1].host, r.node[n2].host)
		c := r.client(n1, r.tok.Operator)
		defer c.Close()
		look := func(what string, atMost time.Duration, rows, missing int) time.Duration {
			t.Helper()
			began := time.Now()
			l, err := c.Sessions(context.Background(), api.SessionFilter{}, api.Soon())
			if err != nil || len(l.Items) != rows || len(l.Missing) != missing {
				t.Errorf("%s: Sessions = %d rows with the missing nodes %v, %v; want %d rows and %d missing",
					what, len(l.Items), l.Missing, err, rows, missing)
			}
			if took := time.Since(began); took > atMost {
				t.Errorf("%s: Sessions took %v, want at most %v", what, took, atMost)
			}
			return l.Age.D()
		}
		look("while beta is asked", fanout.SoonAfter, 2, 1)
		time.Sleep(rest.PeerTimeout + time.Second)
		if age := look("when beta has not answered", 0, 2, 1); age == 0 || age > rest.PeerTimeout {
			t.Errorf("the cached list has the age %v, want more than 0 and at most PeerTimeout", age)
		}
		kept := func() string {
			return r.admin(request{method: http.MethodGet, path: "/v1/sessions?soon=true"}).header.Get(api.HeaderKept)
		}
		left, err := time.ParseDuration(kept())
		testkit.OK(t, err)
		time.Sleep(left - time.Millisecond)
		if got := kept(); got != "1ms" {
			t.Errorf("just before its refresh the list is cached for %q, want 1ms", got)
		}
		time.Sleep(time.Millisecond)
		if got := kept(); got != "" {
			t.Errorf("during its refresh the list is cached for %q, want no header", got)
		}
		r.net.HealAll()
		testkit.OK(t, c.CloseSession(context.Background(), "other"))
		look("after one has ended", fanout.SoonAfter, 2, 0) // The list includes beta's sessions, but not the ended one.
	})
}

// This test covers ?soon on the other lists that are collected from all nodes, including the flags that show a running collection.
func TestSoonOptionMarksListsThatAreStillBeingCollected(t *testing.T) {
	type state struct {
		rows, missing       int
		gathering, renewing bool
	}
	for name, ask := range map[string]func(*api.Client, ...api.Option) (state, error){
		"turned away": func(c *api.Client, opts ...api.Option) (state, error) {
			l, err := c.TurnedAway(context.Background(), opts...)
			return state{len(l.Items), len(l.Missing), l.Gathering, l.Renewing}, err
		},
		"snapshots": func(c *api.Client, opts ...api.Option) (state, error) {
			l, err := c.SavedSnapshots(context.Background(), opts...)
			return state{len(l.Items), len(l.Missing), l.Gathering, l.Renewing}, err
		},
		"accesses": func(c *api.Client, opts ...api.Option) (state, error) {
			l, err := c.Accesses(context.Background(), api.AccessFilter{}, opts...)
			return state{len(l.Items), len(l.Missing), l.Gathering, l.Renewing}, err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestCluster(t, func(id peer.ID, c *Config) {
					rows := func() int { // beta is slow and has two rows. alpha has one row and responds at once.
						if id == n2 {
							time.Sleep(time.Second)
							return 2
						}
						return map[peer.ID]int{n1: 1}[id]
					}
					c.TurnedAway = func() []api.TurnedAway { return make([]api.TurnedAway, rows()) }
					c.SavedSnapshots = func() ([]api.SavedSnapshot, error) { return make([]api.SavedSnapshot, rows()), nil }
					c.Accesses = func(record.Query) (record.Found, error) {
						return record.Found{Records: make([]record.Record, rows())}, nil
					}
				})
				defer r.close()
				c := r.client(n1, r.tok.Operator)
				defer c.Close()
				look := func(what string, want state, opts ...api.Option) {
					t.Helper()
					if got, err := ask(c, opts...); err != nil || got != want {
						t.Errorf("%s: the list is %+v, %v; want %+v", what, got, err, want)
					}
				}
				look("while beta is asked", state{1, 1, true, false}, api.Soon())
				time.Sleep(rest.PeerTimeout)
				look("when it has answered", state{3, 0, false, false}, api.Soon())
				time.Sleep(fanout.CacheFor)
				look("while it is asked again", state{3, 0, false, true}, api.Soon())
				look("without ?soon and with a limit of two", state{2, 0, false, false}, api.Page(2, ""))
			})
		})
	}
}
