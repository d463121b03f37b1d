package admin

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestStaleFallback(t *testing.T) {
	for _, rt := range routes() {
		if rt.Method != http.MethodGet || rt.Out == nil || rt.Open || rt.Pattern == "/v1/whoami" {
			continue
		}
		t.Run(strings.TrimPrefix(rt.Pattern, "/v1/"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestCluster(t)
				defer r.close()
				r.seedLibrary()
				n := r.node[n1].b
				n.sessions = []api.Session{testSession("nothing", n1, "sales")}
				n.contact, n.readWait = 42*time.Second, true
				r.tr.setQuorum(false)
				q := r.sampleRequest(rt)
				began := time.Now()
				got := r.admin(q)
				took := time.Since(began)
				if !rt.Fallback {
					if got.status < 500 && got.status != 404 {
						t.Errorf("answered %d without a quorum: %s", got.status, got.body)
					}
					return
				}
				if got.status != 200 || took > time.Second {
					t.Fatalf("%d after %v: %s", got.status, took, got.body)
				}
				var body struct {
					Stale bool
					Age   string
				}
				testkit.OK(t, json.Unmarshal(got.body, &body))
				if got.header.Get(api.HeaderStale) != "true" || got.header.Get(api.HeaderAge) != "42" || !body.Stale || body.Age != "42s" {
					t.Errorf("not labelled as stale: %v %s", got.header, got.body)
				}
			})
		})
	}
}

func TestFreshIsNotLabelled(t *testing.T) { synctest.Test(t, testFreshIsNotLabelled) }

func testFreshIsNotLabelled(t *testing.T) {
	r := newTestCluster(t)
	got := r.admin(request{method: "GET", path: "/v1/nodes"})
	if got.header.Get(api.HeaderStale) != "" || got.header.Get(api.HeaderAge) != "" || strings.Contains(string(got.body), `"stale"`) {
		t.Errorf("a fresh answer is labelled stale: %v", got.header)
	}
	if want := strconv.FormatUint(r.tr.FSM.View().Revision(), 10); got.header.Get(api.HeaderIndex) != want {
		t.Errorf("%s %q, want %s", api.HeaderIndex, got.header.Get(api.HeaderIndex), want)
	}
}

func TestNoQuorumIsReported(t *testing.T) { synctest.Test(t, testNoQuorumIsReported) }

func testNoQuorumIsReported(t *testing.T) {
	r := newTestCluster(t)
	r.tr.setQuorum(false)
	for _, q := range []request{
		{method: "GET", path: "/v1/settings"},
		{method: "PUT", path: "/v1/settings/log.level", body: `{"value": "warn"}`},
		{method: "POST", path: "/v1/tokens", body: `{"name": "x", "role": "viewer"}`},
	} {
		got := r.admin(q)
		p := got.problem(t)
		if got.status != 503 || p.Code != api.CodeNoQuorum || p.Detail != "no quorum: 1 of 3 voters reachable" || p.Next == "" || got.header.Get("Retry-After") == "" {
			t.Errorf("%s %s: %d %s", q.method, q.path, got.status, got.body)
		}
	}
	got := r.admin(request{method: "GET", path: "/v1/settings?stale"})
	if got.status != 200 || got.header.Get(api.HeaderStale) != "true" {
		t.Errorf("?stale: %d %s", got.status, got.body)
	}
	st, err := r.client(n1, r.tok.Viewer).Status(context.Background())
	testkit.OK(t, err)
	if st.Quorum || !st.Stale || len(st.Warnings) == 0 || st.Alarms[0].Code != api.WarnElection {
		t.Errorf("status %+v", st)
	}
	h := r.do(context.Background(), n1, rest.OriginTCP, request{method: "GET", path: "/v1/health"})
	if h.status != 503 || !strings.Contains(string(h.body), api.HealthNoQuorum) {
		t.Errorf("health: %d %s", h.status, h.body)
	}
}

func TestReadThroughAFollower(t *testing.T) { synctest.Test(t, testReadThroughAFollower) }

func testReadThroughAFollower(t *testing.T) {
	r := newTestCluster(t)
	got, err := r.client(n2, r.tok.Viewer).Settings(context.Background(), api.Page(1000, ""))
	testkit.OK(t, err)
	if got.Stale || len(got.Items) != len(fsm.Schema()) || got.Revision != r.tr.FSM.View().Revision() {
		t.Errorf("%d settings at revision %d, stale %v", len(got.Items), got.Revision, got.Stale)
	}
}

func TestBlockingQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		c := r.client(n1, r.tok.Viewer)
		defer c.Close()
		var now uint64
		change := func(after time.Duration) {
			time.Sleep(after)
			r.tr.Must(t, &fsm.SetSetting{Key: "log.level", Value: "warn"})
		}
		cases := []struct {
			name  string
			index uint64
			wait  time.Duration
			after time.Duration // when the change happens; 0 for no change
			took  time.Duration
		}{
			{"news", 0, 30 * time.Second, 7 * time.Second, 7 * time.Second},
			{"none in time", 1, 20 * time.Second, 0, 20 * time.Second},
			{"longer than the server's limits of a request", 1, 55 * time.Second, 50 * time.Second, 50 * time.Second},
			{"at most a minute", 1, 10 * time.Minute, 0, time.Minute},
		}
		for _, k := range cases {
			now = r.tr.FSM.View().Revision()
			began := time.Now()
			if k.after > 0 {
				go change(k.after)
			}
			got, err := c.Setting(context.Background(), "log.level", api.WaitIndex(now, k.wait))
			if err != nil {
				t.Errorf("%s: %v", k.name, err)
				continue
			}
			if took := time.Since(began); took != k.took {
				t.Errorf("%s: took %v, want %v", k.name, took, k.took)
			}
			if want := r.tr.FSM.View().Revision(); got.Revision != want {
				t.Errorf("%s: revision %d, want %d", k.name, got.Revision, want)
			}
		}
		began := time.Now()
		if _, err := c.Setting(context.Background(), "log.level", api.WaitIndex(0, time.Minute)); err != nil || time.Since(began) > 0 {
			t.Errorf("an old revision waits: %v, %v", time.Since(began), err)
		}
		c.Close()
	})
}

func TestBlockingQueryEndsWithTheServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		c := r.client(n1, r.tok.Viewer)
		defer c.Close()
		done := make(chan error, 1)
		go func() {
			_, err := c.Setting(context.Background(), "log.level", api.WaitIndex(r.tr.FSM.View().Revision(), time.Minute))
			done <- err
		}()
		synctest.Wait()
		began := time.Now()
		r.node[n1].stop()
		err := <-done
		var p *api.Problem
		if !errors.As(err, &p) || p.Code != api.CodeClosing || time.Since(began) > time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestParameters(t *testing.T) { synctest.Test(t, testParameters) }

func testParameters(t *testing.T) {
	r := newTestCluster(t)
	cases := []struct {
		path, detail, next string
	}{
		{"/v1/nodes?limit=0", "limit=0", "1 to 1000"},
		{"/v1/nodes?limit=1001", "limit=1001", "1 to 1000"},
		{"/v1/nodes?limt=5", "no parameter limt", "did you mean limit?"},
		{"/v1/nodes?cursor=%21", "cursor=!", "the field next of the previous page"},
		{"/v1/nodes?stale=maybe", "stale=maybe", "true or false"},
		{"/v1/nodes?index=abc", "index=abc", "revision"},
		{"/v1/nodes?wait=5s", "wait=5s", "index"},
		{"/v1/nodes?index=1&wait=soon", "wait=soon", "duration"},
		{"/v1/nodes?limit=1&limit=2", "more than once", ""},
		{"/v1/nodes?a;b", "malformed", ""},
		{"/v1/status?limit=1", "no parameter limit", ""},
		{"/v1/occurrences?state=running", "state=running", "claimed"},
		{"/v1/audit?cursor=Zm9v", "cursor=Zm9v", "the field next of the previous page"},
	}
	for _, c := range cases {
		got := r.admin(request{method: "GET", path: c.path})
		if got.status != 400 {
			t.Errorf("%s: %d %s", c.path, got.status, got.body)
			continue
		}
		if p := got.problem(t); p.Code != api.CodeInvalid || !strings.Contains(p.Detail, c.detail) || !strings.Contains(p.Next, c.next) {
			t.Errorf("%s: %s", c.path, got.body)
		}
	}
}

func TestPagesAreWholeAndStable(t *testing.T) { synctest.Test(t, testPagesAreWholeAndStable) }

func testPagesAreWholeAndStable(t *testing.T) {
	r := newTestCluster(t)
	c := r.client(n1, r.tok.Admin)
	ctx := context.Background()
	var want []string
	for _, s := range fsm.Schema() {
		want = append(want, s.Key)
	}
	for _, limit := range []int{1, 7, 1000} {
		var got []string
		cursor := ""
		for {
			page, err := c.Settings(ctx, api.Page(limit, cursor))
			testkit.OK(t, err)
			if len(page.Items) > limit {
				t.Fatalf("%d items on a page of %d", len(page.Items), limit)
			}
			for _, s := range page.Items {
				got = append(got, s.Key)
			}
			if cursor = page.Next; cursor == "" {
				break
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("pages of %d:\n%s", limit, diff)
		}
	}
	for i := range 25 {
		r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{Name: "t" + strconv.Itoa(i), Document: "d", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
	}
	all, err := api.All(ctx, c.Tasks)
	if err != nil || len(all.Items) != 26 {
		t.Errorf("%d tasks, %v", len(all.Items), err)
	}
}

func TestAuditPagesNewestFirst(t *testing.T) { synctest.Test(t, testAuditPagesNewestFirst) }

func testAuditPagesNewestFirst(t *testing.T) {
	r := newTestCluster(t)
	c := r.client(n1, r.tok.Admin)
	ctx := context.Background()
	for _, v := range []string{"warn", "debug", "error", "info"} {
		if _, err := c.SetSetting(ctx, "log.level", v); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := c.ImportSettings(ctx, api.Settings{Settings: map[string]string{"door.show_node": "true", "log.level": "warn"}}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.SetSetting(ctx, "door.show_node", "false"); err != nil {
		t.Fatal(err)
	}
	var details []string
	cursor := ""
	for {
		page, err := c.SettingHistory(ctx, "log.level", api.Page(2, cursor))
		testkit.OK(t, err)
		for _, a := range page.Items {
			details = append(details, a.Detail)
		}
		if cursor = page.Next; cursor == "" {
			break
		}
	}
	if diff := cmp.Diff([]string{"2: door.show_node,log.level", "info", "error", "debug", "warn"}, details); diff != "" {
		t.Error(diff)
	}
	all, err := c.SettingHistory(ctx, "")
	if err != nil || len(all.Items) != 6 {
		t.Errorf("%d changes of settings, %v", len(all.Items), err)
	}
	one, err := c.Audit(ctx, api.AuditFilter{Action: "setting.import"})
	if err != nil || len(one.Items) != 1 || one.Items[0].Via.Name != "alpha" || !strings.HasPrefix(one.Items[0].Actor, "token:") {
		t.Errorf("%+v, %v", one.Items, err)
	}
}

// parked returns the number of waiting requests, from the server's metrics.
func parked(t testing.TB, reg *prometheus.Registry) int {
	t.Helper()
	return gauge(t, reg, "usher_admin_parked_connections")
}

func gauge(t testing.TB, reg *prometheus.Registry, name string) int {
	t.Helper()
	families, err := reg.Gather()
	testkit.OK(t, err)
	for _, f := range families {
		if f.GetName() == name {
			return int(f.GetMetric()[0].GetGauge().GetValue())
		}
	}
	t.Fatal("no such metric")
	return 0
}

// pipelinedConn is a client with one connection.
type pipelinedConn struct {
	net.Conn
	r  *testCluster
	in *bufio.Reader
}

func (r *testCluster) pipelinedConn() *pipelinedConn {
	r.t.Helper()
	c := r.raw("")
	return &pipelinedConn{Conn: c, r: r, in: bufio.NewReader(c)}
}

func (l *pipelinedConn) send(path string) {
	l.r.t.Helper()
	if _, err := io.WriteString(l, "GET "+path+" HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer "+l.r.tok.Viewer+"\r\n\r\n"); err != nil {
		l.r.t.Fatal(err)
	}
}

func (l *pipelinedConn) readAnswer() (status int, body string) {
	l.r.t.Helper()
	resp, err := http.ReadResponse(l.in, nil)
	testkit.OK(l.r.t, err)
	b, err := io.ReadAll(resp.Body)
	testkit.OK(l.r.t, err)
	return resp.StatusCode, string(b)
}

func (r *testCluster) revision() string { return strconv.FormatUint(r.tr.FSM.View().Revision(), 10) }

// TestOneConnectionForAllRequests sends blocking and ordinary requests on one connection, both sequentially and pipelined.
func TestOneConnectionForAllRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		l := r.pipelinedConn()
		defer l.Close()
		for i, level := range []string{"warn", "error", "debug"} {
			l.send("/v1/settings/log.level?wait=60s&index=" + r.revision())
			synctest.Wait()
			if n := parked(t, r.registry[n1]); n != 1 {
				t.Fatalf("%d are parked", n)
			}
			r.tr.Must(t, &fsm.SetSetting{Key: "log.level", Value: level})
			if status, body := l.readAnswer(); status != 200 || !strings.Contains(body, `"value":"`+level+`"`) {
				t.Errorf("%d: %d %s", i, status, body)
			}
			time.Sleep(time.Minute) // idle
			l.send("/v1/whoami")
			if status, body := l.readAnswer(); status != 200 {
				t.Errorf("%d: %d %s", i, status, body)
			}
		}
		if n := parked(t, r.registry[n1]); n != 0 {
			t.Errorf("%d are parked", n)
		}
		// A pipelined request waits for the previous response.
		began := time.Now()
		l.send("/v1/settings/log.level?wait=60s&index=" + r.revision())
		synctest.Wait()
		l.send("/v1/whoami")
		for range 2 {
			if status, body := l.readAnswer(); status != 200 || time.Since(began) != time.Minute {
				t.Errorf("after %v: %d %s", time.Since(began), status, body)
			}
		}
		// Without further requests, the idle connection is closed.
		l.send("/v1/settings/log.level?wait=1s&index=" + r.revision())
		l.readAnswer()
		began = time.Now()
		if _, err := l.in.ReadByte(); err != io.EOF || time.Since(began) != rest.IdleTimeout {
			t.Errorf("idle for %v: %v", time.Since(began), err)
		}
	})
}

// TestWaitingClientsThatLeave checks that a waiting client frees its slot when it disconnects.
func TestWaitingClientsThatLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		// More rounds than rest.MaxConns also show that each client gives its connection slot back.
		for round := range testtier.Size(10, rest.MaxConns+2) {
			l := r.pipelinedConn()
			if round%2 == 0 {
				l.send("/v1/settings?wait=60s&index=" + r.revision())
			} else {
				l.send("/v1/events")
			}
			synctest.Wait()
			look := round < 10 || round >= rest.MaxConns
			if look && parked(t, r.registry[n1]) != 1 {
				t.Fatalf("nobody is parked in round %d", round)
			}
			l.Close()
			synctest.Wait()
			if !look {
				continue
			}
			if n, streams := parked(t, r.registry[n1]), gauge(t, r.registry[n1], "usher_admin_event_streams"); n != 0 || streams != 0 {
				t.Fatalf("%d are parked, %d streams are open after the caller went", n, streams)
			}
		}
	})
}

// TestOnlyAffectedRequestsWake changes one table at a time and checks which blocking queries return.
func TestOnlyAffectedRequestsWake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		settings, cluster, all := r.pipelinedConn(), r.pipelinedConn(), r.pipelinedConn()
		for l, path := range map[*pipelinedConn]string{settings: "/v1/settings/log.level", cluster: "/v1/cluster", all: "/v1/status"} {
			defer l.Close()
			l.send(path + "?wait=60s&index=" + r.revision())
		}
		synctest.Wait()
		woken := func() (out int) {
			synctest.Wait()
			return int(r.requests(n1, "GET /v1/settings/{key}") + 10*r.requests(n1, "GET /v1/cluster") + 100*r.requests(n1, "GET /v1/status"))
		}
		r.tr.Must(t, &fsm.RequestRun{Task: "sales"})
		if got := woken(); got != 100 {
			t.Errorf("a run has woken %03d", got)
		}
		r.tr.Must(t, &fsm.SetSetting{Key: "log.level", Value: "warn"})
		if got := woken(); got != 101 {
			t.Errorf("a setting has woken %03d", got)
		}
		r.tr.Must(t, &fsm.RenameCluster{Name: "x"})
		if got := woken(); got != 111 {
			t.Errorf("a name has woken %03d", got)
		}
	})
}

// TestFewAnswerAtATime checks that the many requests woken by one change do not all build their responses at once.
func TestFewAnswerAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		const callers = 3 * rest.MaxResponding
		for range callers {
			l := r.pipelinedConn()
			defer l.Close()
			l.send("/v1/settings/log.level?wait=60s&index=" + r.revision())
		}
		synctest.Wait()
		b := r.node[n1].b
		b.readWait = true
		r.tr.Must(t, &fsm.SetSetting{Key: "log.level", Value: "warn"})
		synctest.Wait()
		if got := b.reads.Load(); got != rest.MaxResponding {
			t.Errorf("%d of %d are awake", got, callers)
		}
		time.Sleep(time.Minute)
		if got := b.reads.Load(); got != callers {
			t.Errorf("%d of %d were woken in the end", got, callers)
		}
	})
}

// TestSlowReadersDoNotKeepOthersWaiting checks that clients are still served while more than rest.MaxResponding others do not read their
// responses.
func TestSlowReadersDoNotKeepOthersWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		r.node[n1].b.sessions = []api.Session{testSession("nothing", n1, strings.Repeat("x", 1<<20))} // larger than a socket buffer
		var slow []*pipelinedConn
		for range 2 * rest.MaxResponding {
			l := r.pipelinedConn()
			defer l.Close()
			l.send("/v1/sessions?stale&wait=60s&index=" + r.revision())
			slow = append(slow, l)
		}
		l := r.pipelinedConn()
		defer l.Close()
		l.send("/v1/settings/log.level?stale&wait=60s&index=" + r.revision())
		synctest.Wait()
		if n := parked(t, r.registry[n1]); n != len(slow)+1 {
			t.Fatalf("%d are parked", n)
		}
		began := time.Now()
		r.tr.Must(t, &fsm.SetSetting{Key: "log.level", Value: "warn"})
		if status, _ := l.readAnswer(); status != 200 || time.Since(began) > time.Second {
			t.Errorf("%d after %v", status, time.Since(began))
		}
	})
}

// TestStopEndsWaits checks that waiting requests are answered, and that idle connections do not
// delay the stop.
func TestStopEndsWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		waits, idle, stream, silent := r.pipelinedConn(), r.pipelinedConn(), r.pipelinedConn(), r.pipelinedConn()
		idle.send("/v1/settings?wait=1s&index=" + r.revision())
		idle.readAnswer()
		waits.send("/v1/settings?wait=60s&index=" + r.revision())
		stream.send("/v1/events")
		synctest.Wait()
		began := time.Now()
		r.node[n1].stop()
		if status, body := waits.readAnswer(); status != 503 || !strings.Contains(body, string(api.CodeClosing)) {
			t.Errorf("%d %s", status, body)
		}
		waits.Close()
		r.node[n1].served.Wait()
		if took := time.Since(began); took > time.Second {
			t.Errorf("the stop took %v", took)
		}
		if n := parked(t, r.registry[n1]); n != 0 {
			t.Errorf("%d are parked", n)
		}
		for _, l := range []*pipelinedConn{stream, idle, silent} {
			l.Close()
		}
	})
}

// TestPanicWhileWaiting checks that a panic in a handler ends one connection only.
func TestPanicWhileWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, func(_ peer.ID, c *Config) {
			c.NextDue = func(fsm.Task, time.Time, int) []time.Time { panic("a defect") }
		})
		defer r.close()
		l := r.pipelinedConn()
		defer l.Close()
		l.send("/v1/tasks?wait=60s&index=" + r.revision())
		synctest.Wait()
		r.tr.Must(t, &fsm.RequestRun{Task: "sales"})
		if _, err := l.in.ReadByte(); err != io.EOF {
			t.Errorf("after a panic: %v", err)
		}
		synctest.Wait()
		got := r.do(context.Background(), n1, rest.OriginTCP, request{method: "GET", path: "/v1/whoami", token: r.tok.Viewer})
		if n := parked(t, r.registry[n1]); n != 0 || got.status != 200 {
			t.Errorf("%d are parked, %d", n, got.status)
		}
	})
}

// TestStaleReadsAskNobody checks that ?stale reads use the local state, without contacting the leader or a quorum.
func TestStaleReadsAskNobody(t *testing.T) { synctest.Test(t, testStaleReadsAskNobody) }

func testStaleReadsAskNobody(t *testing.T) {
	r := newTestCluster(t)
	for _, rt := range routes() {
		if rt.Method != "GET" || rt.Out == nil || rt.Open || rt.Pattern == "/v1/whoami" {
			continue
		}
		if rt.Pattern == "/v1/nodes/{id}/log" { // Reading a log writes an audit row, which needs a quorum.
			continue
		}
		q := r.sampleRequest(rt)
		sep := "?"
		for _, c := range q.path {
			if c == '?' {
				sep = "&"
			}
		}
		q.path, q.token = q.path+sep+"stale", r.tok.Admin
		before := r.node[n2].b.reads.Load()
		if got := r.do(context.Background(), n2, rest.OriginTCP, q); got.header.Get(api.HeaderStale) != "true" {
			t.Errorf("%s: %d %s", q.path, got.status, got.body)
		}
		if n := r.node[n2].b.reads.Load() - before; n != 0 {
			t.Errorf("%s: %d linearizable reads", q.path, n)
		}
	}
	if got := r.requests(n1, "POST /v1/internal/apply"); got != 0 {
		t.Errorf("%v requests reached the leader", got)
	}
}
