//go:build unix

package load

import (
	"context"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/lab/history"
)

var quick = Pace{
	Setting: 5 * time.Millisecond, Session: 50 * time.Millisecond, Message: 50 * time.Millisecond, Run: 40 * time.Millisecond,
	Every: time.Second, Count: 20 * time.Millisecond, Publish: 10 * time.Millisecond, Folder: 5 * time.Millisecond,
	Settle: 50 * time.Millisecond, Patience: 5 * time.Second, Wait: 5 * time.Second,
}

// result is a run over a fake cluster.
type result struct {
	load   *Load
	report history.Report
	ops    []history.Op
}

// run applies load to c, optionally injects a fault halfway, and checks the history.
func run(t *testing.T, c *fakeCluster, cfg Config, fault func(*Load, *history.Recorder) []history.Loss) result {
	t.Helper()
	path := filepath.Join(t.TempDir(), "history.jsonl")
	rec, err := history.Open(path, time.Now())
	testkit.OK(t, err)
	cfg.Nodes, cfg.Rec, cfg.Document, cfg.Pace, cfg.Dial = c.config(), rec, document, quick, c.host.DialContext
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	l, err := Start(ctx, cfg)
	testkit.OK(t, err)
	if missing := l.missing(); len(missing) > 0 {
		t.Errorf("Start returned before any %v was acknowledged, want one of each kind", missing)
	}
	in := history.Input{Path: path, Losses: []history.Loss{}, Without: []string{history.VerdictHashes, history.VerdictLeaders}}
	more(ctx, t, l, 15)
	if fault != nil {
		in.Losses = fault(l, rec)
		more(ctx, t, l, 15)
	}
	testkit.OK(t, l.Stop(ctx))
	in.Nodes, in.Occurrences, err = l.Final(ctx)
	testkit.OK(t, err)
	in.Counts, in.Schedules = l.Counts(), l.Schedules()
	testkit.OK(t, rec.Close())
	ops, _, err := history.ReadFile(path)
	testkit.OK(t, err)
	return result{l, history.Check(in), ops}
}

// more waits until n more operations of each active kind have been acknowledged.
func more(ctx context.Context, t *testing.T, l *Load, n int) {
	t.Helper()
	from := l.Acknowledged()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for {
		enough := true
		for k, now := range l.Acknowledged() {
			enough = enough && (from[k] == 0 || now >= from[k]+n)
		}
		if enough {
			return
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			t.Fatalf("acknowledged operations rose from %v to %v, want %d more of each kind", from, l.Acknowledged(), n)
		}
	}
}

var everything = Config{
	Seed: 1, Writers: 3, Comparers: 2, Readers: 3, Tasks: 2, Publishers: 2, FileReaders: 2, Program: "lab", Sessions: 20, SocketShare: 5,
}

func TestLoadOnCorrectClusterPassesAllChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // The bubble also fails if a goroutine is left behind.
		r := run(t, newCluster(t, 3), everything, nil)
		if !r.report.Passed() {
			t.Errorf("failed checks = %+v, want none", r.report.Failed())
		}
		if len(r.report.Failures) != 0 {
			t.Errorf("%d requests failed, want none; the first: %+v", len(r.report.Failures), r.report.Failures[0])
		}
		recorded := map[history.Kind]int{}
		values := map[string]bool{}
		clients := map[int]bool{}
		asked := map[history.Kind]map[string]bool{history.Read: {}, history.StaleRead: {}}
		owner := map[string]string{}
		for _, o := range r.ops {
			reader := o.Client > everything.Writers+everything.Comparers
			if m := asked[o.Kind]; m != nil && reader {
				m[o.Node] = true
			}
			if o.Kind == history.Request {
				if o.Owner != owner[o.Key] {
					t.Errorf("request of session %s records the owner %q, want %q: %s", o.Key, o.Owner, owner[o.Key], &o)
				}
				owner[o.Key] = o.Value
			}
			if o.Outcome == history.OK {
				recorded[o.Kind]++
			}
			if o.Kind == history.Write || o.Kind == history.CompareAndSet {
				if values[o.Value] {
					t.Errorf("a value was written twice, want unique values: %s", &o)
				}
				values[o.Value] = true
			}
			if o.Kind == history.Request {
				clients[o.Client] = true
			}
		}
		for k, n := range r.load.Acknowledged() {
			if n == 0 || recorded[k] < n {
				t.Errorf("%s: %d acknowledged and %d recorded, want at least one, and all recorded", k, n, recorded[k])
			}
		}
		if len(asked[history.Read]) != 3 || len(asked[history.StaleRead]) < 2 {
			t.Errorf("nodes read = %v, want 3 for reads and at least 2 for stale reads", asked)
		}
		if len(clients) != everything.Sessions {
			t.Errorf("%d sessions made requests, want %d", len(clients), everything.Sessions)
		}
	})
}

// A node is killed while the clients work. The requests that fail there must be recorded without counting as violations, and the node's
// sessions must move to other nodes.
func TestClientsFailOverFromKilledNode(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	synctest.Test(t, testClientsFailOver)
}

func testClientsFailOver(t *testing.T) {
	c := newCluster(t, 3)
	r := run(t, c, everything, func(l *Load, rec *history.Recorder) []history.Loss {
		n := c.nodes[1]
		loss := history.Loss{Node: n.name, Kind: history.LossKilled, At: rec.Now()}
		l.Lost(n.name, loss.At)
		c.kill(n, true)
		more(t.Context(), t, l, 40)
		c.kill(n, false)
		loss.Back = rec.Now()
		l.Back(n.name, loss.Back)
		return []history.Loss{loss}
	})
	if !r.report.Passed() {
		t.Errorf("failed checks = %+v, want none", r.report.Failed())
	}
	unknown, marks := 0, 0
	answered := map[int]time.Duration{}
	for _, o := range r.ops {
		if o.Kind == history.Message && o.Outcome == history.OK {
			answered[o.Client] = o.End
		}
		if strings.HasPrefix(o.Detail, "since the last answer") && o.Begin != answered[o.Client] {
			t.Errorf("broken WebSocket's failure begins at %s, want its last answer at %s: %s", o.Begin, answered[o.Client], &o)
		}
		switch {
		case o.Kind == history.Lost || o.Kind == history.Back:
			marks++
		case o.Outcome != history.OK && o.Node == "n2":
			unknown++
		}
	}
	if unknown == 0 || marks != 2 || len(r.report.Failures) == 0 || len(r.report.Outages) != 1 {
		t.Errorf("%d operations failed at the lost node, %d loss marks, %d failed requests, outages %+v; want some, 2, some and one",
			unknown, marks, len(r.report.Failures), r.report.Outages)
	}
	i := slices.IndexFunc(r.report.Figures, func(f history.Figure) bool { return f.Name == "sessions that moved" })
	if i < 0 || r.report.Figures[i].Value == 0 {
		t.Errorf("figures = %+v, want some sessions that moved", r.report.Figures)
	}
}

func TestChecksDetectBugsSeededInFakeCluster(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for _, tc := range []struct {
		name    string
		seed    func(*fakeCluster)
		verdict string
	}{
		{"an acknowledged write is forgotten", func(c *fakeCluster) { c.forget = true }, history.VerdictLinearizability},
		{"preconditions are not checked", func(c *fakeCluster) { c.swapAll = true }, history.VerdictLinearizability},
		{"stale answers without label", func(c *fakeCluster) { c.unmarked = true }, history.VerdictStale},
		{"attempts started twice", func(c *fakeCluster) { c.twice = true }, history.VerdictAttempts},
		{"sessions wander", func(c *fakeCluster) { c.wander = true }, history.VerdictMoves},
		{"an acknowledged publication is forgotten", func(c *fakeCluster) { c.lose = true }, history.VerdictReturned},
		{"deleted files return to the folders", func(c *fakeCluster) { c.restore = true }, history.VerdictReturned},
		{"half a publication", func(c *fakeCluster) { c.halves = true }, history.VerdictTogether},
		{"half a file", func(c *fakeCluster) { c.tear = true }, history.VerdictWhole},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3)
				tc.seed(c)
				r := run(t, c, everything, nil)
				violated := func(v history.Verdict) bool { return v.Name == tc.verdict && v.Violations > 0 }
				if !slices.ContainsFunc(r.report.Failed(), violated) {
					t.Errorf("verdicts = %+v, want a violation of %q", r.report.Verdicts, tc.verdict)
				}
			})
		})
	}
}

func TestStartFailsWithoutQuorumOrValidConfig(t *testing.T) { synctest.Test(t, testStartFails) }

func testStartFails(t *testing.T) {
	c := newCluster(t, 1)
	rec, err := history.Open(filepath.Join(t.TempDir(), "h"), time.Now())
	testkit.OK(t, err)
	defer rec.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var asked atomic.Int32
	refuses := serve(t, c.host, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if asked.Add(1) == 2 { // the first response has arrived
			cancel()
		}
		c.nodes[0].refuse(w, http.StatusServiceUnavailable, api.CodeNoQuorum)
	}))
	nodes := c.config()
	nodes[0].API = "http://" + refuses.Addr().String()
	_, err = Start(ctx, Config{Nodes: nodes, Rec: rec, Writers: 1, Dial: c.host.DialContext})
	if err == nil || !strings.Contains(err.Error(), "it is so") {
		t.Errorf("Start without a quorum = %v, want an error with the node's explanation", err)
	}
	for _, cfg := range []Config{{}, {Nodes: c.config(), Rec: rec, Sessions: 1}, {Nodes: c.config(), Rec: rec, Writers: 57}} {
		if _, err := Start(t.Context(), cfg); err == nil {
			t.Errorf("Start(%+v) succeeded, want an error", cfg)
		}
	}
}

func TestResponsesAreClassifiedAsOKRefusedOrUnknown(t *testing.T) {
	problem := func(code string) []byte { return []byte(`{"code":"` + code + `","detail":"d"}`) }
	for _, tc := range []struct {
		name   string
		status int
		body   []byte
		err    error
		want   history.Outcome
	}{
		{"done", 200, nil, nil, history.OK},
		{"made", 201, nil, nil, history.OK},
		{"precondition", 412, nil, nil, history.Refused},
		{"malformed", 400, problem("invalid"), nil, history.Refused},
		{"denied", 403, problem("denied"), nil, history.Refused},
		{"limit", 409, problem("limit"), nil, history.Refused},
		{"busy", 503, problem("busy"), nil, history.Refused},
		{"no quorum", 503, problem("no_quorum"), nil, history.Refused},
		{"no quorum may still be carried out", 503, []byte(`{"code":"no_quorum","maybe_done":true}`), nil, history.Unknown},
		{"behind", 503, problem("behind"), nil, history.Unknown},
		{"closing", 503, problem("closing"), nil, history.Unknown},
		{"unknown", 504, problem("unknown_outcome"), nil, history.Unknown},
		{"timeout", 504, problem("timeout"), nil, history.Unknown},
		{"internal", 500, problem("internal"), nil, history.Unknown},
		{"somebody else", 404, []byte("<html>"), nil, history.Unknown},
		{"never sent", 0, nil, errNotSent, history.Refused},
		{"cut", 0, nil, http.ErrAbortHandler, history.Unknown},
	} {
		if got, _ := outcome(answer{status: tc.status, body: tc.body}, tc.err); got != tc.want {
			t.Errorf("outcome(%s) = %s, want %s", tc.name, got, tc.want)
		}
	}
}

func TestClientsShareAsFewKeysAsPossible(t *testing.T) {
	for _, tc := range []struct{ w, c, r, want int }{
		{1, 0, 1, 1}, {1, 1, 1, 2}, {3, 3, 3, 2}, {8, 0, 0, 1}, {8, 8, 8, 4}, {12, 21, 21, 7}, {0, 0, 0, 1},
	} {
		if got, err := keysFor(tc.w, tc.c, tc.r); err != nil || got != tc.want {
			t.Errorf("keysFor(%d, %d, %d) = %d, %v, want %d", tc.w, tc.c, tc.r, got, err, tc.want)
		}
	}
	if _, err := keysFor(57, 0, 0); err == nil {
		t.Error("keysFor(57, 0, 0) succeeded, want an error for too many writers")
	}
}

func TestClientFailsOverBacksOffAndReturnsToItsHomeNode(t *testing.T) {
	r := newRoute(3, 4)
	if n := r.next(0); n != 1 {
		t.Fatalf("first node = %d, want the home node 1", n)
	}
	if p := r.failed(0); p != backoffMin || r.next(time.Second) != 2 {
		t.Errorf("after one failure: pause %s and node %d, want %s and node 2", p, r.at, backoffMin)
	}
	if r.failed(time.Second); r.next(homeAfter-1) != 0 {
		t.Errorf("node after two failures = %d, want 0", r.at)
	}
	if r.next(homeAfter) != 1 {
		t.Errorf("node after %s = %d, want the home node 1", homeAfter, r.at)
	}
	for range 100 {
		if p := r.failed(0); p > backoffMax {
			t.Fatalf("pause = %s, want at most %s", p, backoffMax)
		}
	}
	if r.worked(); r.failed(0) != backoffMin {
		t.Error("the pause stayed long after a success, want the minimum again")
	}
}

func TestSleepKeepsPaceAndEndsWhenLoadStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &Load{quit: make(chan struct{})}
		rng := l.rng(1)
		began := time.Now()
		for range 100 {
			l.sleep(rng, time.Second)
		}
		if d := time.Since(began); d < 90*time.Second || d > 110*time.Second {
			t.Errorf("100 sleeps of 1s took %s, want 90s to 110s", d)
		}
		close(l.quit)
		if began = time.Now(); l.sleep(rng, time.Hour) || time.Since(began) != 0 {
			t.Error("sleep waited or returned true after the load stopped, want false at once")
		}
	})
}
