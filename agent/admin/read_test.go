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

func TestReadsWithoutQuorumAreStaleOrFail(t *testing.T) {
	for _, rt := range routes() {
		if rt.Method != http.MethodGet || rt.Out == nil || rt.Open || rt.Pattern == "/v1/whoami" {
			continue
		}
		t.Run(strings.TrimPrefix(rt.Pattern, "/v1/"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestCluster(t)
				defer r.close()
				r.seedLibrary()
				r.seedApp()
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
						t.Errorf("GET without quorum = %d %s, want 5xx or 404", got.status, got.body)
					}
					return
				}
				if got.status != 200 || took > time.Second {
					t.Fatalf("GET without quorum = %d after %v: %s; want 200 within a second", got.status, took, got.body)
				}
				var body struct {
					Stale bool
					Age   string
				}
				testkit.OK(t, json.Unmarshal(got.body, &body))
				if got.header.Get(api.HeaderStale) != "true" || got.header.Get(api.HeaderAge) != "42" || !body.Stale || body.Age != "42s" {
					t.Errorf("GET without quorum = %v %s, want it labeled stale with an age of 42s", got.header, got.body)
				}
			})
		})
	}
}

func TestFreshResponseIsNotLabeledStale(t *testing.T) {
	synctest.Test(t, testFreshResponseIsNotLabeledStale)
}

func testFreshResponseIsNotLabeledStale(t *testing.T) {
	r := newTestCluster(t)
	got := r.admin(request{method: "GET", path: "/v1/nodes"})
	if got.header.Get(api.HeaderStale) != "" || got.header.Get(api.HeaderAge) != "" || strings.Contains(string(got.body), `"stale"`) {
		t.Errorf("a fresh response has the headers %v, want no stale label", got.header)
	}
	if want := strconv.FormatUint(r.tr.FSM.View().Revision(), 10); got.header.Get(api.HeaderIndex) != want {
		t.Errorf("the header %s is %q, want %s", api.HeaderIndex, got.header.Get(api.HeaderIndex), want)
	}
}

func TestRequestsWithoutAQuorumFailWith503OrAreLabeledStale(t *testing.T) {
	synctest.Test(t, testRequestsWithoutAQuorumFailWith503OrAreLabeledStale)
}

func testRequestsWithoutAQuorumFailWith503OrAreLabeledStale(t *testing.T) {
	r := newTestCluster(t)
	r.tr.setQuorum(false)
	for _, q := range []request{
		{method: "GET", path: "/v1/settings"},
		{method: "PUT", path: "/v1/settings/log.level", body: `{"value": "warn"}`},
		{method: "POST", path: "/v1/tokens", body: `{"name": "x", "role": "viewer"}`},
	} {
		got := r.admin(q)
		p := got.problem(t)
		if got.status != 503 || p.Code != api.CodeNoQuorum || p.Detail != "no quorum: 1 of 3 voters reachable" || p.Next == "" ||
			got.header.Get("Retry-After") == "" {
			t.Errorf("%s %s without quorum = %d %s, want 503 with the voters, a next step and Retry-After",
				q.method, q.path, got.status, got.body)
		}
	}
	got := r.admin(request{method: "GET", path: "/v1/settings?stale"})
	if got.status != 200 || got.header.Get(api.HeaderStale) != "true" {
		t.Errorf("GET ?stale without quorum = %d %s, want 200 labeled stale", got.status, got.body)
	}
	st, err := r.client(n1, r.tok.Viewer).Status(context.Background())
	testkit.OK(t, err)
	if st.Quorum || !st.Stale || len(st.Warnings) == 0 || st.Alarms[0].Code != api.WarnElection {
		t.Errorf("Status without quorum = %+v, want it stale, with an election warning", st)
	}
	h := r.overTCP(n1, request{method: "GET", path: "/v1/health"})
	if h.status != 503 || !strings.Contains(string(h.body), api.HealthNoQuorum) {
		t.Errorf("GET /v1/health without quorum = %d %s, want 503 and no quorum", h.status, h.body)
	}
}

func TestReadThroughAFollowerIsCurrent(t *testing.T) {
	synctest.Test(t, testReadThroughAFollowerIsCurrent)
}

func testReadThroughAFollowerIsCurrent(t *testing.T) {
	r := newTestCluster(t)
	got, err := r.client(n2, r.tok.Viewer).Settings(context.Background(), api.Page(1000, ""))
	testkit.OK(t, err)
	if got.Stale || len(got.Items) != len(fsm.Schema()) || got.Revision != r.tr.FSM.View().Revision() {
		t.Errorf("Settings = %d items at revision %d, stale: %v; want all, at the newest revision", len(got.Items), got.Revision, got.Stale)
	}
}

func TestBlockingQueryEndsAtChangeOrTimeout(t *testing.T) {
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
			after time.Duration // how long after the query's start the setting changes; 0 for no change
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
				t.Errorf("%s: Setting = %v, want success", k.name, err)
				continue
			}
			if took := time.Since(began); took != k.took {
				t.Errorf("%s: Setting took %v, want %v", k.name, took, k.took)
			}
			if want := r.tr.FSM.View().Revision(); got.Revision != want {
				t.Errorf("%s: Setting has revision %d, want %d", k.name, got.Revision, want)
			}
		}
		began := time.Now()
		if _, err := c.Setting(context.Background(), "log.level", api.WaitIndex(0, time.Minute)); err != nil || time.Since(began) > 0 {
			t.Errorf("Setting with an old index returned after %v with %v, want success at once", time.Since(began), err)
		}
		c.Close()
	})
}

func TestBlockingQueryFailsAtOnceWhenTheServerStops(t *testing.T) {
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
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodeClosing || time.Since(began) > time.Second {
			t.Errorf("the query returned %v after the stop with %v, want the problem closing within a second", time.Since(began), err)
		}
	})
}

func TestInvalidQueryParametersAreExplained(t *testing.T) {
	synctest.Test(t, testInvalidQueryParametersAreExplained)
}

func testInvalidQueryParametersAreExplained(t *testing.T) {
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
			t.Errorf("GET %s = %d %s, want 400", c.path, got.status, got.body)
			continue
		}
		if p := got.problem(t); p.Code != api.CodeInvalid || !strings.Contains(p.Detail, c.detail) || !strings.Contains(p.Next, c.next) {
			t.Errorf("GET %s = %s, want the problem invalid with %q and the next step %q", c.path, got.body, c.detail, c.next)
		}
	}
}

func TestPagingReturnsEveryItemOnce(t *testing.T) { synctest.Test(t, testPagingReturnsEveryItemOnce) }

func testPagingReturnsEveryItemOnce(t *testing.T) {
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
				t.Fatalf("Settings returned %d items, want at most %d", len(page.Items), limit)
			}
			for _, s := range page.Items {
				got = append(got, s.Key)
			}
			if cursor = page.Next; cursor == "" {
				break
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("the keys in pages of %d differ (-want +got):\n%s", limit, diff)
		}
	}
	for i := range 25 {
		r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{
			Name: "t" + strconv.Itoa(i), Document: "d", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute,
		}})
	}
	all, err := api.All(ctx, c.Tasks)
	if err != nil || len(all.Items) != 26 {
		t.Errorf("All(Tasks) = %d tasks, %v; want 26", len(all.Items), err)
	}
}

func TestSettingHistoryIsPagedNewestFirst(t *testing.T) {
	synctest.Test(t, testSettingHistoryIsPagedNewestFirst)
}

func testSettingHistoryIsPagedNewestFirst(t *testing.T) {
	r := newTestCluster(t)
	c := r.client(n1, r.tok.Admin)
	ctx := context.Background()
	for _, v := range []string{"warn", "debug", "error", "info"} {
		_, err := c.SetSetting(ctx, "log.level", v)
		testkit.OK(t, err)
	}
	two := map[string]string{"door.show_node": "true", "log.level": "warn"}
	_, err := c.ImportSettings(ctx, api.Settings{Settings: two})
	testkit.OK(t, err)
	_, err = c.SetSetting(ctx, "door.show_node", "false")
	testkit.OK(t, err)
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
		t.Errorf("SettingHistory differs (-want +got):\n%s", diff)
	}
	all, err := c.SettingHistory(ctx, "")
	if err != nil || len(all.Items) != 6 {
		t.Errorf("SettingHistory of all settings = %d changes, %v; want 6", len(all.Items), err)
	}
	one, err := c.Audit(ctx, api.AuditFilter{Action: "setting.import"})
	if err != nil || len(one.Items) != 1 || one.Items[0].Via.Name != "alpha" || !strings.HasPrefix(one.Items[0].Actor, "token:") {
		t.Errorf("Audit(setting.import) = %+v, %v; want one row, by a token via alpha", one.Items, err)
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
	t.Fatalf("the registry has no metric %s, want a gauge", name)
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
	_, err := io.WriteString(l, "GET "+path+" HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer "+l.r.tok.Viewer+"\r\n\r\n")
	testkit.OK(l.r.t, err)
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

// TestConnectionIsReusedAfterBlockingQueries sends blocking and ordinary requests on one connection, both sequentially and pipelined.
func TestConnectionIsReusedAfterBlockingQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		l := r.pipelinedConn()
		defer l.Close()
		for i, level := range []string{"warn", "error", "debug"} {
			l.send("/v1/settings/log.level?wait=60s&index=" + r.revision())
			synctest.Wait()
			if n := parked(t, r.registry[n1]); n != 1 {
				t.Fatalf("%d requests are parked, want 1", n)
			}
			r.tr.Must(t, &fsm.SetSetting{Key: "log.level", Value: level})
			if status, body := l.readAnswer(); status != 200 || !strings.Contains(body, `"value":"`+level+`"`) {
				t.Errorf("blocking query %d = %d %s, want 200 with %s", i, status, body, level)
			}
			time.Sleep(time.Minute) // The connection must stay usable after an idle minute.
			l.send("/v1/whoami")
			if status, body := l.readAnswer(); status != 200 {
				t.Errorf("the request after blocking query %d = %d %s, want 200", i, status, body)
			}
		}
		if n := parked(t, r.registry[n1]); n != 0 {
			t.Errorf("%d requests are parked at the end, want none", n)
		}
		// A pipelined request waits for the previous response.
		began := time.Now()
		l.send("/v1/settings/log.level?wait=60s&index=" + r.revision())
		synctest.Wait()
		l.send("/v1/whoami")
		for range 2 {
			if status, body := l.readAnswer(); status != 200 || time.Since(began) != time.Minute {
				t.Errorf("a pipelined request was answered after %v with %d %s, want 200 after a minute", time.Since(began), status, body)
			}
		}
		// Without further requests, the idle connection is closed.
		l.send("/v1/settings/log.level?wait=1s&index=" + r.revision())
		l.readAnswer()
		began = time.Now()
		if _, err := l.in.ReadByte(); err != io.EOF || time.Since(began) != rest.IdleTimeout {
			t.Errorf("the idle connection ended after %v with %v, want EOF after IdleTimeout", time.Since(began), err)
		}
	})
}

func TestWaitingClientFreesItsSlotOnDisconnect(t *testing.T) {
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
				t.Fatalf("round %d: the number of parked requests is not 1, want the client parked", round)
			}
			l.Close()
			synctest.Wait()
			if !look {
				continue
			}
			if n, streams := parked(t, r.registry[n1]), gauge(t, r.registry[n1], "usher_admin_event_streams"); n != 0 || streams != 0 {
				t.Fatalf("after the disconnect %d requests are parked and %d streams open, want none", n, streams)
			}
		}
	})
}

func TestChangeWakesOnlyAffectedBlockingQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		settings, cluster, all := r.pipelinedConn(), r.pipelinedConn(), r.pipelinedConn()
		for l, path := range map[*pipelinedConn]string{settings: "/v1/settings/log.level", cluster: "/v1/cluster", all: "/v1/status"} {
			defer l.Close()
			l.send(path + "?wait=60s&index=" + r.revision())
		}
		synctest.Wait()
		// woken returns the numbers of responses as decimal digits: hundreds for the status, tens for the cluster, and ones for the
		// setting.
		woken := func() (out int) {
			synctest.Wait()
			return int(r.requests(n1, "GET /v1/settings/{key}") + 10*r.requests(n1, "GET /v1/cluster") +
				100*r.requests(n1, "GET /v1/status"))
		}
		r.tr.Must(t, &fsm.RequestRun{Task: "sales"})
		if got := woken(); got != 100 {
			t.Errorf("the responses after a run are %03d, want 100", got)
		}
		r.tr.Must(t, &fsm.SetSetting{Key: "log.level", Value: "warn"})
		if got := woken(); got != 101 {
			t.Errorf("the responses after a change of a setting are %03d, want 101", got)
		}
		r.tr.Must(t, &fsm.RenameCluster{Name: "x"})
		if got := woken(); got != 111 {
			t.Errorf("the responses after a rename are %03d, want 111", got)
		}
	})
}

func TestChangeReleasesBlockingQueriesOnlyAFewAtATime(t *testing.T) {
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
			t.Errorf("%d of %d requests read at once, want %d", got, callers, rest.MaxResponding)
		}
		time.Sleep(time.Minute)
		if got := b.reads.Load(); got != callers {
			t.Errorf("%d requests were woken in the end, want %d", got, callers)
		}
	})
}

// TestSlowReadersDoNotKeepOthersWaiting checks that clients are still served while more than rest.MaxResponding others do not read
// their responses.
func TestSlowReadersDoNotKeepOthersWaiting(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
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
			t.Fatalf("%d requests are parked, want %d", n, len(slow)+1)
		}
		began := time.Now()
		r.tr.Must(t, &fsm.SetSetting{Key: "log.level", Value: "warn"})
		if status, _ := l.readAnswer(); status != 200 || time.Since(began) > time.Second {
			t.Errorf("the fast reader got %d after %v, want 200 within a second", status, time.Since(began))
		}
	})
}

func TestStoppingServerEndsBlockingQueriesAndClosesIdleConnections(t *testing.T) {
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
			t.Errorf("the waiting request got %d %s, want 503 with the problem closing", status, body)
		}
		waits.Close()
		r.node[n1].served.Wait()
		if took := time.Since(began); took > time.Second {
			t.Errorf("the stop took %v, want at most a second", took)
		}
		if n := parked(t, r.registry[n1]); n != 0 {
			t.Errorf("%d requests are parked after the stop, want none", n)
		}
		for _, l := range []*pipelinedConn{stream, idle, silent} {
			l.Close()
		}
	})
}

func TestPanicInBlockingQueryClosesOnlyItsConnection(t *testing.T) {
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
			t.Errorf("reading after the panic = %v, want EOF", err)
		}
		synctest.Wait()
		got := r.overTCP(n1, request{method: "GET", path: "/v1/whoami", token: r.tok.Viewer})
		if n := parked(t, r.registry[n1]); n != 0 || got.status != 200 {
			t.Errorf("%d requests are parked and a new one gets %d, want none and 200", n, got.status)
		}
	})
}

func TestStaleReadsNeverContactTheLeader(t *testing.T) {
	synctest.Test(t, testStaleReadsNeverContactTheLeader)
}

func testStaleReadsNeverContactTheLeader(t *testing.T) {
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
		if got := r.overTCP(n2, q); got.header.Get(api.HeaderStale) != "true" {
			t.Errorf("GET %s = %d %s, want it labeled stale", q.path, got.status, got.body)
		}
		if n := r.node[n2].b.reads.Load() - before; n != 0 {
			t.Errorf("GET %s made %d linearizable reads, want none", q.path, n)
		}
	}
	if got := r.requests(n1, "POST /v1/internal/apply"); got != 0 {
		t.Errorf("%v requests reached the leader, want none", got)
	}
}
