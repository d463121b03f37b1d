package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestRefusalLogIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &refusalLog{now: time.Now}
		kind := func(host int, status int) refusal {
			return refusal{netip.AddrFrom4([4]byte{192, 0, byte(host >> 8), byte(host)}), status, "x"}
		}
		lines := 0
		for range 1000 {
			for _, k := range []refusal{kind(1, 401), kind(1, 403), kind(2, 401)} {
				if r.add(k) {
					lines++
				}
			}
		}
		if lines != 3 {
			t.Errorf("%d lines about three kinds, want 3", lines)
		}
		time.Sleep(refusalWindow - 1)
		if got := r.omittedSince(); got != nil || r.add(kind(1, 401)) {
			t.Errorf("within the minute: %v", got)
		}
		time.Sleep(time.Nanosecond)
		want := []omittedRefusals{{kind(1, 403), 999}, {kind(1, 401), 1000}, {kind(2, 401), 999}}
		less := cmpopts.SortSlices(func(a, b omittedRefusals) bool { return fmt.Sprint(a) < fmt.Sprint(b) })
		if diff := cmp.Diff(want, r.omittedSince(), less, cmp.AllowUnexported(omittedRefusals{}, refusal{}), cmpopts.EquateComparable(netip.Addr{})); diff != "" {
			t.Error(diff)
		}
		if !r.add(kind(1, 401)) || r.add(kind(1, 401)) {
			t.Error("the next minute does not begin anew")
		}
		for host := range 10 * maxRefusalKinds { // many different addresses
			r.add(kind(host+9, 401))
		}
		time.Sleep(refusalWindow)
		if got := r.omittedSince(); len(got) != 2 || !slices.Contains(got, omittedRefusals{count: 9*maxRefusalKinds + 1}) {
			t.Errorf("of many addresses: %v", got)
		}
		if got := r.omittedSince(); got != nil {
			t.Errorf("told twice: %v", got)
		}
	})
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
		if err := json.Unmarshal(line, &fields); err != nil {
			t.Fatal(err)
		}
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
	who, _ := checkToken(r.tr.fsm.View(), r.tok.viewer, r.tr.Now())
	for _, c := range []struct {
		name  string
		q     request
		level string
		want  map[string]any
	}{
		{"no token", request{method: "GET", path: "/v1/nodes"}, "info", map[string]any{"status": 401., "code": "unauthenticated", "method": "GET", "path": "/v1/nodes"}},
		{"a viewer", request{method: "POST", path: "/v1/cluster/rename", token: r.tok.viewer}, "info", map[string]any{"status": 403., "token": who.id, "method": "POST"}},
		{"another name", request{method: "GET", path: "/v1/nodes", host: "evil.example"}, "info", map[string]any{"status": 421.}},
		{"a right one", request{method: "GET", path: "/v1/nodes", token: r.tok.viewer}, "", nil},
		{"a wrong path", request{method: "GET", path: "/v1/none", token: r.tok.viewer}, "", nil},
	} {
		r.do(context.Background(), n1, originTCP, c.q)
		got := log.lines(t)
		if c.level == "" {
			if len(got) > 0 {
				t.Errorf("%s: %v", c.name, got)
			}
			continue
		}
		if len(got) != 1 || got[0]["level"] != c.level || !strings.HasPrefix(fmt.Sprint(got[0]["addr"]), "10.0.0.100:") {
			t.Errorf("%s: %v", c.name, got)
			continue
		}
		for k, v := range c.want {
			if got[0][k] != v {
				t.Errorf("%s: %s is %v, want %v", c.name, k, got[0][k], v)
			}
		}
	}
	for range 3 * maxAuthFailures {
		r.do(context.Background(), n1, originTCP, request{method: "GET", path: "/v1/nodes", token: r.tok.unknown})
	}
	got := log.lines(t)
	if len(got) != 2 || got[0]["status"] != 401. || got[1]["status"] != 429. || got[1]["level"] != "warn" {
		t.Errorf("guessing: %v", got)
	}
	if text := fmt.Sprint(got); strings.Contains(text, r.tok.unknown) {
		t.Errorf("the secret is in the log: %s", text)
	}
	r.tr.advance(2 * refusalWindow)
	r.admin(request{method: "GET", path: "/v1/nodes"})
	total := 0.
	for _, line := range log.lines(t) {
		total += line["count"].(float64)
	}
	if want := 3.*maxAuthFailures - 2; total != want {
		t.Errorf("%v more are told of, want %v", total, want)
	}
}
