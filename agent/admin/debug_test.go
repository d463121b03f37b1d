package admin

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
)

func TestDoctorAnswers(t *testing.T) { synctest.Test(t, testDoctorAnswers) }

func testDoctorAnswers(t *testing.T) {
	r := newTestCluster(t)
	got, err := r.client(n1, r.tok.operator).Doctor(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	want := []api.Line{{Check: "clock", Verdict: api.VerdictFailed, Seen: "an hour off", Next: "set it"}}
	if diff := cmp.Diff(want, got.Checks); diff != "" || got.Node.ID != n1 || got.At.IsZero() {
		t.Errorf("%+v\n%s", got, diff)
	}
}

func TestDebugPages(t *testing.T) { synctest.Test(t, testDebugPages) }

func testDebugPages(t *testing.T) {
	r := newTestCluster(t)
	c := r.local(n1)
	for page, want := range map[string]string{
		api.DebugConfig: "data_dir: /var/lib/usher\n", api.DebugMachine: `{"os":"linux"}`, api.DebugLogs: "{\"message\":\"x\"}\n{}\n",
	} {
		if got, err := c.Debug(t.Context(), page); err != nil || string(got) != want {
			t.Errorf("%s: %q, want %q (%v)", page, got, want, err)
		}
	}
	for page, want := range map[string]string{api.DebugGoroutines: "TestDebugPages", api.DebugHeap: "# runtime.MemStats"} {
		if got, err := c.Debug(t.Context(), page); err != nil || !strings.Contains(string(got), want) {
			t.Errorf("%s lacks %q (%v)", page, want, err)
		}
	}
	if got, err := c.Metrics(t.Context()); err != nil || string(got) != "usher_up 1\n" {
		t.Errorf("metrics: %q (%v)", got, err)
	}
	var p *api.Problem
	if _, err := c.Debug(t.Context(), "nothing"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("a page that is not there: %v", err)
	}
}

// TestCPUProfile runs in real time, because the profiler blocks in the runtime and would stop a fake clock.
func TestCPUProfile(t *testing.T) {
	r := newTestCluster(t)
	c := r.local(n1)
	began := time.Now()
	b, err := c.CPUProfile(t.Context(), time.Second)
	if err != nil || len(b) < 64 || b[0] != 0x1f || b[1] != 0x8b { // pprof files start with the gzip magic number.
		t.Fatalf("%d bytes, %v", len(b), err)
	}
	if took := time.Since(began); took < time.Second {
		t.Errorf("measured for %v", took)
	}
	for _, seconds := range []string{"0", "61", "x"} {
		if got := r.do(t.Context(), n1, originSocket, request{method: http.MethodGet, path: "/v1/debug/cpu?seconds=" + seconds}); got.status != http.StatusBadRequest {
			t.Errorf("seconds=%s: %d", seconds, got.status)
		}
	}
}

// Over TCP, only callers on the same machine may read the debug pages.
func TestDebugIsForThisMachine(t *testing.T) { synctest.Test(t, testDebugIsForThisMachine) }

func testDebugIsForThisMachine(t *testing.T) {
	r := newTestCluster(t)
	var p *api.Problem
	if _, err := r.client(n1, r.tok.admin).Debug(t.Context(), api.DebugConfig); !errors.As(err, &p) || p.Code != api.CodeDenied {
		t.Errorf("an administrator elsewhere: %v", err)
	}
	for token, want := range map[string]int{r.tok.admin: http.StatusOK, r.tok.operator: http.StatusForbidden, "": http.StatusUnauthorized} {
		got := r.loopback(n1, request{method: http.MethodGet, path: "/v1/debug/config", token: token})
		if got.status != want {
			t.Errorf("on loopback: %d %s, want %d", got.status, got.body, want)
		}
	}
}
