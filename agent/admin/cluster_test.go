package admin

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// With ?count, and only then, a node reports its exact number of sessions, regardless of which node receives the request.
func TestNodeReportsItsExactSessionCountOnlyIfAsked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		ctx := context.Background()
		// The node has three sessions, but its load report says two.
		for _, id := range []string{"a", "b", "c"} {
			r.node[n2].b.sessions = append(r.node[n2].b.sessions, testSession(id, n2))
		}
		for _, asked := range []peer.ID{n1, n2} {
			c := r.client(asked, r.tok.Admin)
			if n, err := c.Node(ctx, "beta"); err != nil || n.Count != nil {
				t.Errorf("Node via %s without ?count has the count %+v, %v; want none", asked, n.Count, err)
			}
			for name, opts := range map[string][]api.Option{"linearizable": {api.Counted()}, "stale": {api.Counted(), api.Stale()}} {
				n, err := c.Node(ctx, "beta", opts...)
				if err != nil || n.Count == nil || n.Count.Sessions != 3 || n.Count.Revision != r.node[n2].b.View().Revision() {
					t.Errorf("Node via %s (%s) has the count %+v, %v; want 3 sessions at beta's revision", asked, name, n.Count, err)
				}
			}
			c.Close()
		}
		r.net.Cut(r.node[n1].host, r.node[n2].host)
		c := r.client(n1, r.tok.Admin)
		defer c.Close()
		began := time.Now()
		if n, err := c.Node(ctx, "beta", api.Counted(), api.Stale()); err != nil || n.Count != nil {
			t.Errorf("an unreachable node has the count %+v, %v; want none, and no error", n.Count, err)
		}
		if took := time.Since(began); took > rest.PeerTimeout+100*time.Millisecond {
			t.Errorf("Node took %v, want at most about PeerTimeout", took)
		}
		r.net.HealAll()
	})
}

func TestNodeIsDrainedActivatedMadeCentralAndRemoved(t *testing.T) {
	synctest.Test(t, testNodeIsDrainedActivatedMadeCentralAndRemoved)
}

func testNodeIsDrainedActivatedMadeCentralAndRemoved(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n2, r.tok.Admin)
	n, err := c.Drain(ctx, "beta", api.StateChange{Deadline: api.Duration(10 * time.Minute), Reason: "new disks"})
	if err != nil || n.State != peer.StateDraining || n.StateReason != "new disks" || n.StateUntil != r.tr.Now().Add(10*time.Minute) {
		t.Fatalf("Drain = %+v, %v; want draining for 10 minutes, with the reason", n, err)
	}
	if n, err = c.Activate(ctx, string(n2[:6]), api.StateChange{}); err == nil {
		t.Errorf("Activate with an ambiguous ID activated %s, want an error", n.Name)
	}
	if n, err = c.Activate(ctx, string(n2), api.StateChange{}); err != nil || n.State != peer.StateActive || !n.StateUntil.IsZero() {
		t.Errorf("Activate = %+v, %v; want active without a deadline", n, err)
	}
	central, err := c.MoveCentral(ctx, "beta")
	if err != nil || central.Node == nil || central.Node.ID != n2 {
		t.Errorf("MoveCentral = %+v, %v; want beta", central, err)
	}
	if err := c.RemoveNode(ctx, "beta", true); err != nil {
		t.Errorf("RemoveNode with force = %v, want success", err)
	}
	if got := r.node[n2].b.removed; len(got) != 1 || !got[0] {
		t.Errorf("the backend's RemoveNode got force = %v, want [true]", got)
	}
	_, err = c.Node(ctx, string(n2))
	if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodeRemoved {
		t.Errorf("Node after its removal = %v, want the problem removed", err)
	}
}

// A node is asked to remove itself from the cluster. Its own state never shows the removal, because the other nodes stop replicating
// to it. The node must report success anyway, without waiting for its state to change.
func TestNodeCanRemoveItselfWithoutSeeingTheRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		b := r.node[n2].b
		old := b.View().WithNewer(make(chan struct{}))
		b.behind.Store(&old)
		got := r.do(context.Background(), n2, rest.OriginTCP,
			request{method: "DELETE", path: "/v1/nodes/" + string(n2) + "?force=true", token: r.tok.Admin})
		if got.status >= 300 {
			t.Errorf("DELETE of the node itself = %d %s, want success", got.status, got.body)
		}
		if row := r.tr.FSM.View().Node(n2); row != nil {
			t.Errorf("the state still has %+v, want the node removed", row)
		}
		b.behind.Store(nil)
	})
}

func TestEngineIsDescribedFromGossipIfItsAgentIsDown(t *testing.T) {
	synctest.Test(t, testEngineIsDescribedFromGossipIfItsAgentIsDown)
}

func testEngineIsDescribedFromGossipIfItsAgentIsDown(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.Viewer)
	e, err := c.Engine(ctx, peer.MakeEngineID(n2, "builtin"))
	if err != nil || e.URL != "http://127.0.0.1:8787" || e.Node.Name != "beta" || e.ReportAge != 0 {
		t.Errorf("Engine = %+v, %v; want the URL and a fresh report from beta", e, err)
	}
	r.node[n2].stop() // With beta's agent stopped, its engine can be described only from gossip.
	r.node[n2].served.Wait()
	if e, err = c.Engine(ctx, peer.MakeEngineID(n2, "builtin")); err != nil ||
		e.URL != "" || e.Sessions != 2 || e.ReportAge.D() != time.Second {
		t.Errorf("Engine with its agent stopped = %+v, %v; want no URL, and 2 sessions from a report of 1s ago", e, err)
	}
}

func TestDoctorReturnsTheNodesChecks(t *testing.T) { synctest.Test(t, testDoctorReturnsTheNodesChecks) }

func testDoctorReturnsTheNodesChecks(t *testing.T) {
	r := newTestCluster(t)
	got, err := r.client(n1, r.tok.Operator).Doctor(t.Context())
	testkit.OK(t, err)
	want := []api.Line{{Check: "clock", Verdict: api.VerdictFailed, Seen: "an hour off", Next: "set it"}}
	if diff := cmp.Diff(want, got.Checks); diff != "" || got.Node.ID != n1 || got.At.IsZero() {
		t.Errorf("Doctor = %+v, want alpha's checks with a time (-want +got):\n%s", got, diff)
	}
}

func TestDebugPagesReturnDiagnostics(t *testing.T) { synctest.Test(t, testDebugPagesReturnDiagnostics) }

func testDebugPagesReturnDiagnostics(t *testing.T) {
	r := newTestCluster(t)
	c := r.local(n1)
	for page, want := range map[string]string{
		api.DebugConfig: "data_dir: /var/lib/usher\n", api.DebugMachine: `{"os":"linux"}`, api.DebugLogs: "{\"message\":\"x\"}\n{}\n",
	} {
		if got, err := c.Debug(t.Context(), page); err != nil || string(got) != want {
			t.Errorf("Debug(%s) = %q, want %q (%v)", page, got, want, err)
		}
	}
	for page, want := range map[string]string{api.DebugGoroutines: "TestDebugPagesReturnDiagnostics", api.DebugHeap: "# runtime.MemStats"} {
		if got, err := c.Debug(t.Context(), page); err != nil || !strings.Contains(string(got), want) {
			t.Errorf("Debug(%s) lacks %q, want it there (%v)", page, want, err)
		}
	}
	if got, err := c.Metrics(t.Context()); err != nil || string(got) != "usher_up 1\n" {
		t.Errorf("Metrics = %q, %v; want usher_up 1", got, err)
	}
	var p *api.Problem
	if _, err := c.Debug(t.Context(), "nothing"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("Debug of an unknown page = %v, want the problem not found", err)
	}
}

// TestCPUProfileRunsForTheRequestedSeconds runs in real time, because the profiler blocks in the runtime and would stop a fake clock.
func TestCPUProfileRunsForTheRequestedSeconds(t *testing.T) {
	r := newTestCluster(t)
	c := r.local(n1)
	began := time.Now()
	b, err := c.CPUProfile(t.Context(), time.Second)
	if err != nil || len(b) < 64 || b[0] != 0x1f || b[1] != 0x8b { // pprof files start with the gzip magic number.
		t.Fatalf("CPUProfile = %d bytes, %v; want a gzip file", len(b), err)
	}
	if took := time.Since(began); took < time.Second {
		t.Errorf("CPUProfile took %v, want at least 1s", took)
	}
	for _, seconds := range []string{"0", "61", "x"} {
		got := r.do(t.Context(), n1, rest.OriginSocket, request{method: http.MethodGet, path: "/v1/debug/cpu?seconds=" + seconds})
		if got.status != http.StatusBadRequest {
			t.Errorf("GET /v1/debug/cpu?seconds=%s = %d, want 400", seconds, got.status)
		}
	}
}

func TestHeapProfileIsTakenAfterACollectionAndHasTwoFormats(t *testing.T) {
	r := newTestCluster(t)
	heap := func(format string) reply {
		return r.do(t.Context(), n1, rest.OriginSocket, request{method: http.MethodGet, path: "/v1/debug/heap?format=" + format})
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	got := heap("pprof")
	runtime.ReadMemStats(&after)
	live, _ := strconv.Atoi(got.header.Get("X-Usher-Live-Heap"))
	if !strings.HasPrefix(string(got.body), "\x1f\x8b") || live <= 0 || after.NumForcedGC == before.NumForcedGC {
		t.Errorf("got %d %.20q, a live heap of %d and %d collections; want a gzip file and a size after a collection", got.status, got.body,
			live, after.NumForcedGC-before.NumForcedGC)
	}
	if got := heap("svg"); got.status != http.StatusBadRequest {
		t.Errorf("the format svg gets %d, want 400", got.status)
	}
}

func TestDebugPagesAreOnlyForLocalAdmins(t *testing.T) {
	synctest.Test(t, testDebugPagesAreOnlyForLocalAdmins)
}

func testDebugPagesAreOnlyForLocalAdmins(t *testing.T) {
	r := newTestCluster(t)
	var p *api.Problem
	if _, err := r.client(n1, r.tok.Admin).Debug(t.Context(), api.DebugConfig); !errors.As(err, &p) || p.Code != api.CodeDenied {
		t.Errorf("Debug by an admin on another host = %v, want the problem denied", err)
	}
	for token, want := range map[string]int{r.tok.Admin: http.StatusOK, r.tok.Operator: http.StatusForbidden, "": http.StatusUnauthorized} {
		got := r.loopback(n1, request{method: http.MethodGet, path: "/v1/debug/config", token: token})
		if got.status != want {
			t.Errorf("GET /v1/debug/config on loopback = %d %s, want %d", got.status, got.body, want)
		}
	}
}

func TestSchedulerPauseIsNeitherExportedNorImported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		ctx, c := t.Context(), r.client(n1, r.tok.Admin)
		for _, pause := range []string{"", "we move"} {
			for _, in := range []api.Settings{
				{Reset: true},
				{Settings: map[string]string{"scheduler.pause": "other"}},
				{Reset: true, Settings: map[string]string{"scheduler.pause": ""}},
			} {
				r.tr.Must(t, &fsm.SetSetting{Key: "scheduler.pause", Value: pause})
				out, err := c.ImportSettings(ctx, in)
				testkit.OK(t, err)
				s, err := c.Setting(ctx, "scheduler.pause")
				if err != nil || s.Value != pause || len(out.Warnings) == 0 && pause != "" {
					t.Errorf("after importing %+v the pause is %q, want %q; %q, %v", in, s.Value, pause, out.Warnings, err)
				}
			}
		}
		for _, all := range []bool{false, true} {
			out, err := c.ExportSettings(ctx, all)
			if _, has := out.Settings["scheduler.pause"]; has || err != nil {
				t.Errorf("ExportSettings includes the pause: %v, %v; want it left out", has, err)
			}
		}
	})
}

func TestSecretSettingCannotBeSetToThePlaceholderThatHidesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		_, err := r.client(n1, r.tok.Admin).SetSetting(t.Context(), "user.jwt_secret", fsm.SealedValue+"\n")
		if err == nil || !strings.Contains(err.Error(), "only the placeholder") {
			t.Errorf("SetSetting with the placeholder = %v, want an error that says so", err)
		}
	})
}

func TestUnreadableSnapshotDirectoryIsReportedPerNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, func(_ peer.ID, c *Config) {
			c.SavedSnapshots = func() ([]api.SavedSnapshot, error) {
				return nil, &fs.PathError{Op: "open", Path: "/backup", Err: fs.ErrPermission}
			}
		})
		l, err := r.client(n1, r.tok.Viewer).SavedSnapshots(t.Context())
		if err != nil || len(l.Failures) < 2 || len(l.Failures) != len(l.Missing) ||
			l.Failures[1] != "beta: cannot read the snapshot directory: open /backup: permission denied" {
			t.Errorf("SavedSnapshots has the failures %q and lacks %v, %v; want each node's error", l.Failures, l.Missing, err)
		}
	})
}

func TestGrantThatCanNeverMatchCausesAWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		for _, c := range []struct {
			patterns, document, path string
			never                    bool
		}{
			{"", "sales", "", true}, {"", "*", "", false}, {"/doc/{document}", "a/b", "", true},
			{"/doc/{document}...", "a/b", "", false}, {"?d={document}", "a/b", "", false},
			{"", "", "/reports/*", true}, {"", "", "/wikis/*", true}, {"", "", "/wi", true},
			{"", "", "/wiki/reports/*", false}, {"", "", "/wiki", false}, {"", "", "/*", false},
		} {
			r.tr.Must(t, &fsm.PutApplication{Application: fsm.Application{
				Name: "wiki", Hosts: []string{"bi.example/wiki/"}, Engines: []string{"wiki"},
				Settings: []fsm.Pair{{Key: "door.document_patterns", Value: c.patterns}, {Key: "sign_in.access", Value: "granted"}},
			}})
			spec := api.GrantSpec{Application: "wiki", Document: c.document, Path: c.path, To: []string{"anyone"}}
			g, err := r.client(n1, r.tok.Admin).PutGrant(t.Context(), "one", spec, api.Widen(api.WidenAllow))
			if err != nil || strings.Contains(strings.Join(g.Warnings, " "), "can never match") != c.never {
				t.Errorf("PutGrant for %+v warns %q, %v; want \"can never match\": %t", c, g.Warnings, err, c.never)
			}
		}
	})
}

// Removing an application normally adds its protected engines to the setting engine.closed. If the API cannot store that setting, as
// during an upgrade, the caller must consent to the wider access.
func TestRemovingApplicationNeedsConsentIfItsEnginesCannotBeClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.tr.Must(t, &fsm.SetSetting{Key: fsm.SettingClosed, Value: strings.Repeat("x", 2048)})
		r.tr.Must(t, &fsm.PutApplication{Application: fsm.Application{
			Name: "hr", Hosts: []string{"hr.example"}, Engines: []string{"built*"}, Maintenance: "Closed"}})
		err := r.client(n1, r.tok.Admin).RemoveApplication(t.Context(), "hr")
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodeWidensAccess ||
			!strings.Contains(p.Detail, "engine builtin moves from application hr to default") {
			t.Errorf("RemoveApplication = %v, want the problem widens access, naming the engine", err)
		}
	})
}

// An older client cannot consent to wider access. Its import with Reset must still succeed on a new cluster, and must keep the
// limits that usher init has set.
func TestSettingsResetRemovesSecurityLimitsOnlyWithConsent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.tr.Must(t, &fsm.ImportSettings{Pairs: []fsm.Pair{
			{Key: "door.identity_headers"}, {Key: "door.websocket_origins"}, {Key: "log.level", Value: "warn"},
		}})
		c := r.client(n1, r.tok.Admin)
		out, err := c.ImportSettings(t.Context(), api.Settings{Reset: true})
		if err != nil || len(out.Settings) != 2 || len(out.Warnings) != 2 {
			t.Errorf("ImportSettings(Reset) = %+v, %v; want two settings kept, with two warnings", out, err)
		}
		out, err = c.ImportSettings(t.Context(), api.Settings{Reset: true}, api.Widen(api.WidenAllow))
		if err != nil || len(out.Settings) != 0 {
			t.Errorf("ImportSettings(Reset) with consent = %+v, %v; want no settings left", out, err)
		}
	})
}

// TestScopeLimitsTaskPreviewAndEngineDocuments checks that a scoped token can preview only tasks that it may create, and sees only
// in-scope documents on an engine.
func TestScopeLimitsTaskPreviewAndEngineDocuments(t *testing.T) {
	synctest.Test(t, testScopeLimitsTaskPreviewAndEngineDocuments)
}

func testScopeLimitsTaskPreviewAndEngineDocuments(t *testing.T) {
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.TaskPlaces = func(fsm.View, *fsm.Task) []fsm.Place { return []fsm.Place{{Node: n2, Engine: "a"}} }
	})
	r.tr.Must(t, &fsm.UpdateNode{ID: n2, Tags: &[]string{"dmz"}})
	limited := r.token(fsm.RoleOperator, []string{"hr*"}, []string{"dmz"})
	for body, want := range map[string]int{
		`{"document": "sales", "tag": "dmz", "every": "1h"}`: 403,
		`{"document": "hr", "every": "1h"}`:                  403,
		`{"document": "hr", "tag": "dmz", "every": "1h"}`:    200,
	} {
		got := r.do(t.Context(), n1, rest.OriginTCP, request{method: "POST", path: "/v1/tasks/preview", token: limited, body: body})
		if got.status != want {
			t.Errorf("preview of %s = %d %s, want %d", body, got.status, got.body, want)
		}
	}
	got := r.do(t.Context(), n1, rest.OriginTCP, request{method: "POST", path: "/v1/engines/beta/builtin/drain", token: limited})
	if got.status != 200 || strings.Contains(string(got.body), "sales") {
		t.Errorf("draining an engine = %d %s, want 200 without the document sales", got.status, got.body)
	}
}
