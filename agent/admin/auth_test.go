package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestAuthorizationHeaderNeedsOneBearerToken(t *testing.T) {
	synctest.Test(t, testAuthorizationHeaderNeedsOneBearerToken)
}

func testAuthorizationHeaderNeedsOneBearerToken(t *testing.T) {
	r := newTestCluster(t)
	cases := []struct {
		name, header string
		status       int
	}{
		{"bearer", "Bearer " + r.tok.Viewer, 200},
		{"any case of the scheme", "bearer " + r.tok.Viewer, 200},
		{"basic", "Basic " + r.tok.Viewer, 401},
		{"bare token", r.tok.Viewer, 401},
		{"two tokens", "Bearer " + r.tok.Viewer + " " + r.tok.Viewer, 401},
	}
	for _, c := range cases {
		runStep(t, c.name, func(t *testing.T) {
			got := r.do(context.Background(), n1, rest.OriginTCP,
				request{method: "GET", path: "/v1/whoami", header: map[string]string{"Authorization": c.header}})
			if got.status != c.status {
				t.Errorf("GET /v1/whoami = %d, want %d: %s", got.status, c.status, got.body)
			}
		})
	}
}

func TestTooManyWrongTokensAreRateLimited(t *testing.T) {
	synctest.Test(t, testTooManyWrongTokensAreRateLimited)
}

func testTooManyWrongTokensAreRateLimited(t *testing.T) {
	r := newTestCluster(t)
	ask := func(token string) reply {
		return r.overTCP(n1, request{method: "GET", path: "/v1/status", token: token})
	}
	for i := range rest.MaxAuthFailures {
		if got := ask(r.tok.Unknown); got.status != http.StatusUnauthorized {
			t.Fatalf("wrong token %d gets status %d, want 401", i+1, got.status)
		}
	}
	got := ask(r.tok.Unknown)
	if p := got.problem(t); got.status != http.StatusTooManyRequests || p.Code != api.CodeTooMany || got.header.Get("Retry-After") == "" {
		t.Fatalf("wrong token %d gets %d %s, want 429 with Retry-After", rest.MaxAuthFailures+1, got.status, got.body)
	}
	if got := ask(r.tok.Viewer); got.status != http.StatusOK {
		t.Errorf("a valid token during the limit gets status %d, want 200", got.status)
	}
	r.tr.Advance(rest.AuthFailureWindow)
	if got := ask(r.tok.Unknown); got.status != http.StatusUnauthorized {
		t.Errorf("a wrong token after the window gets status %d, want 401", got.status)
	}
}

func TestCheckStillValidRejectsARevokedToken(t *testing.T) {
	synctest.Test(t, testCheckStillValidRejectsARevokedToken)
}

func testCheckStillValidRejectsARevokedToken(t *testing.T) {
	r := newTestCluster(t)
	v := r.tr.FSM.View()
	who, _ := r.node[n1].s.CheckCredential(v, r.tok.Viewer, r.tr.Now())
	testkit.OK(t, who.CheckStillValid(v, r.tr.Now()))
	r.tr.Must(t, &fsm.RevokeToken{ID: statetest.TokenID(r.tok.Viewer)})
	if err := who.CheckStillValid(r.tr.FSM.View(), r.tr.Now()); err == nil {
		t.Error("CheckStillValid succeeded for a revoked token, want an error")
	}
}

func TestMetricsNeedATokenEvenFromLoopback(t *testing.T) {
	synctest.Test(t, testMetricsNeedATokenEvenFromLoopback)
}

func testMetricsNeedATokenEvenFromLoopback(t *testing.T) {
	r := newTestCluster(t)
	for token, want := range map[string]int{"": 401, r.tok.Viewer: 200} {
		q := request{method: "GET", path: "/metrics", token: token}
		if got := r.do(t.Context(), n1, rest.OriginTCP, q); got.status != want {
			t.Errorf("GET /metrics from another host = %d, want %d", got.status, want)
		}
		q.host = "127.0.0.1"
		if got := r.loopback(n1, q); got.status != want {
			t.Errorf("GET /metrics from loopback = %d, want %d", got.status, want)
		}
	}
}

func TestNodeReportsATokensLastUseAtMostEveryFiveMinutes(t *testing.T) {
	synctest.Test(t, testNodeReportsATokensLastUseAtMostEveryFiveMinutes)
}

func testNodeReportsATokensLastUseAtMostEveryFiveMinutes(t *testing.T) {
	const behind = 5 * time.Minute
	r := newTestCluster(t)
	s, ctx := r.node[n2].s, context.Background()
	ask := func(token string) {
		r.do(ctx, n2, rest.OriginTCP, request{method: "GET", path: "/v1/status", token: token})
	}
	report := func() (ids []string) {
		uses := s.TokenUses(r.tr.FSM.View(), behind)
		for _, u := range uses {
			ids = append(ids, u.ID)
		}
		r.tr.Must(t, &fsm.NoteUses{Node: n2, Uses: uses})
		return ids
	}
	ask(r.tok.Unknown)
	ask(r.tok.Revoked)
	if got := report(); got != nil {
		t.Errorf("TokenUses after invalid tokens = %v, want none", got)
	}
	ask(r.tok.Viewer)
	if got := report(); !cmp.Equal(got, []string{statetest.TokenID(r.tok.Viewer)}) {
		t.Errorf("TokenUses after the first use = %v, want the viewer's token", got)
	}
	r.tr.Advance(behind - time.Second)
	ask(r.tok.Viewer)
	if got := report(); got != nil {
		t.Errorf("TokenUses within five minutes of the last report = %v, want none", got)
	}
	r.tr.Advance(time.Second)
	ask(r.tok.Viewer)
	if got := report(); len(got) != 1 {
		t.Errorf("TokenUses five minutes later = %v, want one token", got)
	}
	got, err := r.client(n1, r.tok.Admin).Token(ctx, statetest.TokenID(r.tok.Viewer))
	if err != nil || got.LastUse == nil || !got.LastUse.At.Equal(r.tr.Now()) ||
		got.LastUse.From != r.hub.IP() || got.LastUse.Node.ID != n2 {
		t.Errorf("LastUse = %+v, %v; want now, from the client's address, on beta", got.LastUse, err)
	}
}

// TestForgedTokensAreRefused tries tokens that have valid checksums but wrong secrets.
func TestForgedTokensAreRefused(t *testing.T) { synctest.Test(t, testForgedTokensAreRefused) }

func testForgedTokensAreRefused(t *testing.T) {
	r := newTestCluster(t)
	var p *api.Problem
	_, err := r.client(n1, statetest.ForgeToken(t, r.tok.Admin)).Whoami(context.Background())
	if !errors.As(err, &p) || p.Code != api.CodeUnauthenticated {
		t.Errorf("Whoami with a forged token = %v, want the problem unauthenticated", err)
	}
	if got := r.forward(statetest.ForgeToken(t, r.tok.Admin)); got != 401 {
		t.Errorf("forwarding a command with a forged token = %d, want 401", got)
	}
}

// logBuffer collects log lines.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

// lines returns the lines since the last call.
func (l *logBuffer) lines(t *testing.T) (out []map[string]any) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	for line := range bytes.Lines(l.b.Bytes()) {
		var fields map[string]any
		testkit.OK(t, json.Unmarshal(line, &fields))
		out = append(out, fields)
	}
	l.b.Reset()
	return out
}

// TestRefusedRequestsAreLogged checks that the refusing node logs them without the secret.
func TestRefusedRequestsAreLogged(t *testing.T) { synctest.Test(t, testRefusedRequestsAreLogged) }

func testRefusedRequestsAreLogged(t *testing.T) {
	var log logBuffer
	r := newTestCluster(t, func(_ peer.ID, c *Config) { c.Log = zerolog.New(&log) })
	for _, c := range []struct {
		name  string
		q     request
		level string
		want  map[string]any
	}{
		{"no token", request{method: "GET", path: "/v1/nodes"}, "info",
			map[string]any{"status": 401., "code": "unauthenticated", "method": "GET", "path": "/v1/nodes"}},
		{"a viewer", request{method: "POST", path: "/v1/cluster/rename", token: r.tok.Viewer}, "info",
			map[string]any{"status": 403., "token": statetest.TokenID(r.tok.Viewer), "method": "POST"}},
		{"another name", request{method: "GET", path: "/v1/nodes", host: "evil.example"}, "info", map[string]any{"status": 421.}},
		{"a right one", request{method: "GET", path: "/v1/nodes", token: r.tok.Viewer}, "", nil},
		{"a wrong path", request{method: "GET", path: "/v1/none", token: r.tok.Viewer}, "", nil},
	} {
		r.overTCP(n1, c.q)
		got := log.lines(t)
		if c.level == "" {
			if len(got) > 0 {
				t.Errorf("%s: logged %v, want nothing", c.name, got)
			}
			continue
		}
		if len(got) != 1 || got[0]["level"] != c.level || !strings.HasPrefix(fmt.Sprint(got[0]["addr"]), "10.0.0.100:") {
			t.Errorf("%s: logged %v, want one line at level %s with the client's address", c.name, got, c.level)
			continue
		}
		for k, v := range c.want {
			if got[0][k] != v {
				t.Errorf("%s: %s is %v, want %v", c.name, k, got[0][k], v)
			}
		}
	}
	for range 3 * rest.MaxAuthFailures {
		r.overTCP(n1, request{method: "GET", path: "/v1/nodes", token: r.tok.Unknown})
	}
	got := log.lines(t)
	if len(got) != 2 || got[0]["status"] != 401. || got[1]["status"] != 429. || got[1]["level"] != "warn" {
		t.Errorf("many wrong tokens logged %v, want one 401 and one warning for 429", got)
	}
	if text := fmt.Sprint(got); strings.Contains(text, r.tok.Unknown) {
		t.Errorf("the log is %s, want it without the secret", text)
	}
	r.tr.Advance(2 * rest.RefusalWindow)
	r.admin(request{method: "GET", path: "/v1/nodes"})
	total := 0.
	for _, line := range log.lines(t) {
		total += line["count"].(float64)
	}
	if want := 3.*rest.MaxAuthFailures - 2; total != want {
		t.Errorf("the summaries count %v more refusals, want %v", total, want)
	}
}
