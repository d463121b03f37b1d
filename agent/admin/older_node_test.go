package admin

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// olderNode makes beta respond like the first release, which does not search, sort or count, and lacks the newer routes.
func (r *testCluster) olderNode(sessions ...api.Session) {
	r.t.Helper()
	host := r.net.Host("older", "10.0.0.9")
	ln, err := host.Listen(r.t.Context(), "tcp", ":14747")
	if err != nil {
		r.t.Fatal(err)
	}
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if q.URL.Path == "/v1/internal/sessions" {
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(api.List[api.Session]{Items: sessions})
			return
		}
		w.Header().Set("Content-Type", api.ProblemType)
		w.WriteHeader(http.StatusNotFound)
		_ = json.NewEncoder(w).Encode(api.Problem{Status: http.StatusNotFound, Code: api.CodeNotFound, Detail: "there is nothing at " + q.URL.Path})
	})}
	r.t.Cleanup(func() { _ = srv.Close() })
	go func() { _ = srv.Serve(ln) }()
	r.node[n2].host = host
}

func TestOlderNode(t *testing.T) { synctest.Test(t, testOlderNode) }

func testOlderNode(t *testing.T) {
	r := newTestCluster(t)
	r.node[n1].b.sessions = []api.Session{testSession("s1", n1, "sales")}
	r.olderNode(testSession("s2", n2, "sales"))
	c := r.client(n1, r.tok.operator)
	for _, tt := range []struct {
		opts          []api.Option
		want, missing string
	}{
		{nil, "s1 s2", ""},
		{[]api.Option{api.InState("alpha")}, "s1", ""},
		{[]api.Option{api.InState("beta")}, "s2", ""},
		{[]api.Option{api.Search("sales")}, "s1", "beta"},
	} {
		l, err := c.Sessions(t.Context(), api.SessionFilter{}, tt.opts...)
		if err != nil {
			t.Errorf("%s: %v", tt.want, err)
			continue
		}
		var got, missing []string
		for _, s := range l.Items {
			got = append(got, s.ID)
		}
		for _, n := range l.Missing {
			missing = append(missing, n.Name)
		}
		if strings.Join(got, " ") != tt.want || strings.Join(missing, " ") != tt.missing {
			t.Errorf("%v without %v, want %s without %q", got, missing, tt.want, tt.missing)
		}
		if l.Totals != nil && tt.missing == "" {
			t.Errorf("%s: it counts %+v, and not what beta has", tt.want, l.Totals)
		}
	}
	_, err1 := c.NodeLog(t.Context(), "beta", api.LogFilter{})
	_, err2 := c.DoctorOf(t.Context(), "beta")
	_, err3 := c.Figures(t.Context(), api.FiguresFilter{Node: "beta"})
	for _, err := range []error{err1, err2, err3} {
		if err == nil || !strings.Contains(err.Error(), "runs an older usher") {
			t.Errorf("%v", err)
		}
	}
}

// TestLimitedTokensAndNewQuestions checks that a scoped token can preview only tasks that it may create, and sees only in-scope
// documents on an engine.
func TestLimitedTokensAndNewQuestions(t *testing.T) {
	synctest.Test(t, testLimitedTokensAndNewQuestions)
}

func testLimitedTokensAndNewQuestions(t *testing.T) {
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.TaskPlaces = func(fsm.View, *fsm.Task) []fsm.Place { return []fsm.Place{{Node: n2, Engine: "a"}} }
	})
	r.tr.must(t, &fsm.UpdateNode{ID: n2, Tags: &[]string{"dmz"}})
	limited := r.token(fsm.RoleOperator, []string{"hr*"}, []string{"dmz"})
	for body, want := range map[string]int{
		`{"document": "sales", "tag": "dmz", "every": "1h"}`: 403, `{"document": "hr", "every": "1h"}`: 403, `{"document": "hr", "tag": "dmz", "every": "1h"}`: 200,
	} {
		if got := r.do(t.Context(), n1, originTCP, request{method: "POST", path: "/v1/tasks/preview", token: limited, body: body}); got.status != want {
			t.Errorf("preview of %s: %d %s", body, got.status, got.body)
		}
	}
	got := r.do(t.Context(), n1, originTCP, request{method: "POST", path: "/v1/engines/beta/builtin/drain", token: limited})
	if got.status != 200 || strings.Contains(string(got.body), "sales") {
		t.Errorf("a drained engine: %d %s", got.status, got.body)
	}
}
