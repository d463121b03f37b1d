package admin

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// raw opens a connection to n1's TCP listener and writes text.
func (r *testCluster) raw(text string) net.Conn {
	r.t.Helper()
	c, err := r.hub.DialContext(context.Background(), "tcp", r.node[n1].host.IP()+":14748")
	testkit.OK(r.t, err)
	if text == "" { // Even an empty write fails if the connection was closed immediately.
		return c
	}
	if _, err := io.WriteString(c, text); err != nil {
		r.t.Fatal(err)
	}
	return c
}

func TestSlowClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		began := time.Now()
		c := r.raw("GET /v1/health HTTP/1.1\r\nHost: localhost\r\n")
		if _, err := io.ReadAll(c); err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took != rest.HeaderTimeout {
			t.Errorf("an unfinished head was borne for %v", took)
		}
		c.Close()
		began = time.Now()
		c = r.raw("PUT /v1/tasks/x HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 100\r\nAuthorization: Bearer " + r.tok.Admin + "\r\n\r\n{")
		b, _ := io.ReadAll(c)
		if took := time.Since(began); took > rest.BodyTimeout+10*time.Second || !strings.Contains(string(b), " 400 ") {
			t.Errorf("an unfinished body after %v: %s", took, b)
		}
		c.Close()
	})
}

func TestLargeHeaders(t *testing.T) { synctest.Test(t, testLargeHeaders) }

func testLargeHeaders(t *testing.T) {
	r := newTestCluster(t)
	c := r.raw("GET /v1/health HTTP/1.1\r\nHost: localhost\r\nX: " + strings.Repeat("x", rest.MaxHeader+8192) + "\r\n\r\n")
	defer c.Close()
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil || resp.StatusCode != http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("%v, %v", resp, err)
	}
}

func TestConnectionsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		var open []net.Conn
		for range rest.MaxPendingConns {
			open = append(open, r.raw(""))
		}
		synctest.Wait()
		late := r.raw("GET /v1/health HTTP/1.1\r\nHost: localhost\r\n\r\n")
		answered := make(chan error, 1)
		go func() {
			_, err := http.ReadResponse(bufio.NewReader(late), nil)
			answered <- err
		}()
		synctest.Wait()
		if len(answered) != 0 {
			t.Error("one connection too many is served")
		}
		open[0].Close()
		synctest.Wait()
		if len(answered) != 1 || <-answered != nil {
			t.Error("a connection that waits is not served when another ends")
		}
		late.Close()
		for _, c := range open {
			c.Close()
		}
	})
}

// TestUnauthenticatedConnsKeepNobodyOut holds rejected or idle connections open, and checks that they are closed to admit new
// clients.
func TestUnauthenticatedConnsKeepNobodyOut(t *testing.T) {
	for name, says := range map[string]string{"in silence": "", "after a refusal": "GET /v1/whoami HTTP/1.1\r\nHost: localhost\r\n\r\n"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestCluster(t)
				defer r.close()
				known := r.pipelinedConn()
				known.send("/v1/whoami")
				known.readAnswer()
				var open []net.Conn
				for range rest.MaxPendingConns {
					open = append(open, r.raw(says))
				}
				for range 3 {
					began := time.Now()
					late := r.raw("GET /v1/health HTTP/1.1\r\nHost: localhost\r\n\r\n")
					if _, err := http.ReadResponse(bufio.NewReader(late), nil); err != nil || time.Since(began) > rest.PendingGrace {
						t.Errorf("served after %v: %v", time.Since(began), err)
					}
					open = append(open, late)
				}
				known.send("/v1/whoami")
				if status, _ := known.readAnswer(); status != http.StatusOK {
					t.Errorf("who was let in has to go, too: %d", status)
				}
				for _, c := range append(open, known) {
					c.Close()
				}
			})
		})
	}
}

func TestUnauthenticatedConnsStayWhileThereIsRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		const health = "GET /v1/health HTTP/1.1\r\nHost: localhost\r\n\r\n"
		old := r.raw("")
		defer old.Close()
		time.Sleep(2 * rest.PendingGrace)
		for range 50 {
			r.raw("").Close()
			synctest.Wait()
		}
		if _, err := io.WriteString(old, health); err != nil {
			t.Fatal(err)
		}
		if _, err := http.ReadResponse(bufio.NewReader(old), nil); err != nil {
			t.Errorf("one of two unauthenticated connections had to be closed: %v", err)
		}
	})
}

// TestAuthenticatedConnsAreNotPending checks that authenticated connections do not count toward rest.MaxPendingConns.
func TestAuthenticatedConnsAreNotPending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		ask := func(c net.Conn, token string, want int) {
			resp, err := http.ReadResponse(bufio.NewReader(c), nil)
			if err != nil || resp.StatusCode != want {
				t.Fatalf("token %.8q: %v, %v", token, resp, err)
			}
		}
		var open []net.Conn
		for range rest.MaxPendingConns + 10 {
			c := r.raw("GET /v1/whoami HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer " + r.tok.Viewer + "\r\n\r\n")
			ask(c, r.tok.Viewer, http.StatusOK)
			open = append(open, c)
		}
		for i := range rest.MaxPendingConns {
			c := r.raw("GET /v1/whoami HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer " + r.tok.Unknown + "\r\n\r\n")
			want := http.StatusUnauthorized
			if i >= rest.MaxAuthFailures {
				want = http.StatusTooManyRequests
			}
			ask(c, r.tok.Unknown, want)
			open = append(open, c)
		}
		late := r.raw("GET /v1/health HTTP/1.1\r\nHost: localhost\r\n\r\n")
		answered := make(chan struct{})
		go func() {
			_, _ = http.ReadResponse(bufio.NewReader(late), nil)
			close(answered)
		}()
		synctest.Wait()
		select {
		case <-answered:
			t.Error("one unauthenticated connection too many is served")
		default:
		}
		for _, c := range append(open, late) {
			c.Close()
		}
		<-answered
	})
}

// TestStopLetsRequestsEnd checks that a running write is answered when the server stops, and that
// one that does not end is cut off within the limit.
func TestStopLetsRequestsEnd(t *testing.T) {
	for _, work := range []time.Duration{3 * time.Second, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			r := newTestCluster(t)
			defer r.close()
			n := r.node[n1]
			n.b.onApply = func(fsm.Proposal) error {
				time.Sleep(min(work, 8*time.Second)) // This backend ignores its context.
				return nil
			}
			c := r.client(n1, r.tok.Admin)
			defer c.Close()
			done := make(chan error, 1)
			go func() {
				_, err := c.RunTask(context.Background(), "sales")
				done <- err
			}()
			synctest.Wait()
			began := time.Now()
			n.stop()
			n.served.Wait()
			took := time.Since(began)
			err := <-done
			if work < rest.CloseTimeout && (err != nil || took > work+time.Second) {
				t.Errorf("a request of %v was cut off: %v after %v", work, err, took)
			}
			if work > rest.CloseTimeout && err == nil {
				t.Errorf("a request of %v was waited for", work)
			}
			c.Close()
		})
	}
}

func TestPanicIsLogged(t *testing.T) { synctest.Test(t, testPanicIsLogged) }

func testPanicIsLogged(t *testing.T) {
	var log strings.Builder
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.Log = zerolog.New(&log)
		c.ValidateSetting = func(string, string) error { panic("a defect") }
	})
	c := r.client(n1, r.tok.Admin)
	if _, err := c.SetSetting(context.Background(), "log.level", "warn"); err == nil {
		t.Error("no error")
	}
	if !strings.Contains(log.String(), "a defect") || !strings.Contains(log.String(), `"level":"error"`) {
		t.Errorf("log: %s", log.String())
	}
	if _, err := c.Status(context.Background()); err != nil {
		t.Errorf("after that: %v", err)
	}
}

func TestSocketRefusesOthers(t *testing.T) { synctest.Test(t, testSocketRefusesOthers) }

func testSocketRefusesOthers(t *testing.T) {
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.SocketUser = func(net.Conn) (string, fsm.Role, error) { return "mallory", "", fmt.Errorf("uid 1001 is nobody") }
	})
	got := r.do(context.Background(), n1, rest.OriginSocket, request{method: "GET", path: "/v1/status", token: r.tok.Admin})
	if p := got.problem(t); got.status != 403 || p.Code != api.CodeDenied || p.Next == "" {
		t.Errorf("%d %s", got.status, got.body)
	}
	if got := r.do(context.Background(), n1, rest.OriginSocket, request{method: "GET", path: "/v1/health"}); got.status != 200 {
		t.Errorf("health: %d", got.status)
	}
}

func TestWithoutState(t *testing.T) { synctest.Test(t, testWithoutState) }

func testWithoutState(t *testing.T) {
	r := newTestCluster(t)
	empty := &fakeBackend{sharedState: &sharedState{State: statetest.New()}, self: n1}
	empty.contact = -1
	r.reconfigure(n1, func(c *Config) { c.Backend = empty })
	got := r.do(context.Background(), n1, rest.OriginSocket, request{method: "GET", path: "/v1/status"})
	var st api.Status
	if err := json.Unmarshal(got.body, &st); err != nil || got.status != 200 || !st.Stale || st.Cluster.ID != "" || len(st.Warnings) == 0 {
		t.Errorf("%d %s", got.status, got.body)
	}
	for path, want := range map[string]int{"/v1/nodes": 200, "/v1/cluster": 503, "/v1/cluster?stale": 503, "/v1/health": 503, "/v1/whoami": 200, "/v1/settings": 503} {
		if got := r.do(context.Background(), n1, rest.OriginSocket, request{method: "GET", path: path}); got.status != want {
			t.Errorf("%s: %d, want %d: %s", path, got.status, want, got.body)
		}
	}
	if got := r.do(context.Background(), n1, rest.OriginSocket, request{method: "POST", path: "/v1/join-tokens"}); got.status != 503 {
		t.Errorf("join token: %d", got.status)
	}
}

func TestAnswersGolden(t *testing.T) { synctest.Test(t, testAnswersGolden) }

func testAnswersGolden(t *testing.T) {
	r := newTestCluster(t)
	r.node[n1].b.sessions = []api.Session{testSession("s1", n1, "sales")}
	for _, path := range []string{"/v1/status", "/v1/nodes", "/v1/engines/alpha/builtin", "/v1/sessions", "/v1/documents/sales", "/v1/settings/log.level", "/v1/tasks/sales", "/v1/cluster", "/v1/central", "/v1/nodes/none"} {
		got := r.admin(request{method: "GET", path: path})
		var v any
		testkit.OK(t, json.Unmarshal(got.body, &v))
		b, _ := json.MarshalIndent(v, "", "  ")
		golden(t, strings.ReplaceAll(strings.TrimPrefix(path, "/v1/"), "/", "_")+".json", append(b, '\n'))
	}
}
