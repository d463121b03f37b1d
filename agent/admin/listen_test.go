package admin

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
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
	if text == "" { // Skip the write, because even an empty one fails if the server has already closed the connection.
		return c
	}
	_, err = io.WriteString(c, text)
	testkit.OK(r.t, err)
	return c
}

func TestSlowHeadersAndBodiesTimeOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		began := time.Now()
		c := r.raw("GET /v1/health HTTP/1.1\r\nHost: localhost\r\n")
		if _, err := io.ReadAll(c); err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took != rest.HeaderTimeout {
			t.Errorf("a connection with unfinished headers was closed after %v, want %v", took, rest.HeaderTimeout)
		}
		c.Close()
		began = time.Now()
		c = r.raw("PUT /v1/tasks/x HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 100\r\n" +
			"Authorization: Bearer " + r.tok.Admin + "\r\n\r\n{")
		b, _ := io.ReadAll(c)
		if took := time.Since(began); took > rest.BodyTimeout+10*time.Second || !strings.Contains(string(b), " 400 ") {
			t.Errorf("an unfinished body was answered after %v with %s, want 400 after BodyTimeout", took, b)
		}
		c.Close()
	})
}

func TestOversizedHeadersAreRejected(t *testing.T) { synctest.Test(t, testOversizedHeadersAreRejected) }

func testOversizedHeadersAreRejected(t *testing.T) {
	r := newTestCluster(t)
	c := r.raw("GET /v1/health HTTP/1.1\r\nHost: localhost\r\nX: " + strings.Repeat("x", rest.MaxHeader+8192) + "\r\n\r\n")
	defer c.Close()
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil || resp.StatusCode != http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("a request with oversized headers = %v, %v; want 431", resp, err)
	}
}

func TestUnauthenticatedConnectionsAreLimited(t *testing.T) {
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
			t.Error("a connection beyond MaxPendingConns was served, want it to wait")
		}
		open[0].Close()
		synctest.Wait()
		if len(answered) != 1 || <-answered != nil {
			t.Error("the waiting connection got no response after another closed, want it served")
		}
		late.Close()
		for _, c := range open {
			c.Close()
		}
	})
}

// TestUnauthenticatedConnsAreEvictedForNewClients holds rejected or idle connections open, and checks that they are closed to admit new
// clients.
func TestUnauthenticatedConnsAreEvictedForNewClients(t *testing.T) {
	for name, says := range map[string]string{
		"in silence":          "",
		"after a refusal":     "GET /v1/whoami HTTP/1.1\r\nHost: localhost\r\n\r\n",
		"after an open route": "GET /v1/health HTTP/1.1\r\nHost: localhost\r\n\r\n",
	} {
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
						t.Errorf("a new client was served after %v, %v; want it within PendingGrace", time.Since(began), err)
					}
					open = append(open, late)
				}
				// If the server has evicted the connection, the read ends because the connection is closed. Otherwise it times out.
				open[0].SetReadDeadline(time.Now().Add(time.Second))
				if _, err := io.Copy(io.Discard, open[0]); errors.Is(err, os.ErrDeadlineExceeded) {
					t.Error("the oldest unauthenticated connection is still open, want it closed")
				}
				known.send("/v1/whoami")
				if status, _ := known.readAnswer(); status != http.StatusOK {
					t.Errorf("a request on the authenticated connection = %d, want 200", status)
				}
				for _, c := range append(open, known) {
					c.Close()
				}
			})
		})
	}
}

func TestUnauthenticatedConnectionsStayOpenBelowTheLimit(t *testing.T) {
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
		_, err := io.WriteString(old, health)
		testkit.OK(t, err)
		if _, err := http.ReadResponse(bufio.NewReader(old), nil); err != nil {
			t.Errorf("a request on an old unauthenticated connection = %v, want a response while there is room", err)
		}
	})
}

// More than rest.MaxPendingConns authenticated connections are open, and all are served. A new client has to wait only when that many
// unauthenticated connections are open.
func TestAuthenticatedConnectionsDoNotCountTowardTheUnauthenticatedLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		ask := func(c net.Conn, token string, want int) {
			resp, err := http.ReadResponse(bufio.NewReader(c), nil)
			if err != nil || resp.StatusCode != want {
				t.Fatalf("GET /v1/whoami with the token %.8q = %v, %v; want %d", token, resp, err, want)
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
			t.Error("an unauthenticated connection beyond MaxPendingConns was served, want it to wait")
		default:
		}
		for _, c := range append(open, late) {
			c.Close()
		}
		<-answered
	})
}

// The server stops while a write request is running. A request that finishes within rest.CloseTimeout gets its response, and a slower
// one is cut off.
func TestStopWaitsForRequestsUpToALimit(t *testing.T) {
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
				t.Errorf("a request of %v returned %v, and the stop took %v; want success, and the stop right after it", work, err, took)
			}
			if work > rest.CloseTimeout && err == nil {
				t.Errorf("a request of %v succeeded, want it cut off after CloseTimeout", work)
			}
			c.Close()
		})
	}
}

func TestHandlerPanicIsLoggedAndServerContinues(t *testing.T) {
	synctest.Test(t, testHandlerPanicIsLoggedAndServerContinues)
}

func testHandlerPanicIsLoggedAndServerContinues(t *testing.T) {
	var log strings.Builder
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.Log = zerolog.New(&log)
		c.ValidateSetting = func(string, string) error { panic("a defect") }
	})
	c := r.client(n1, r.tok.Admin)
	if _, err := c.SetSetting(context.Background(), "log.level", "warn"); err == nil {
		t.Error("SetSetting succeeded although its handler panicked, want an error")
	}
	if !strings.Contains(log.String(), "a defect") || !strings.Contains(log.String(), `"level":"error"`) {
		t.Errorf("the log is %s, want the panic as an error", log.String())
	}
	if _, err := c.Status(context.Background()); err != nil {
		t.Errorf("Status after the panic = %v, want success", err)
	}
}

func TestSocketDeniesUnknownUsersDespiteAToken(t *testing.T) {
	synctest.Test(t, testSocketDeniesUnknownUsersDespiteAToken)
}

func testSocketDeniesUnknownUsersDespiteAToken(t *testing.T) {
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.SocketUser = func(net.Conn) (string, fsm.Role, error) { return "mallory", "", fmt.Errorf("uid 1001 is nobody") }
	})
	got := r.overSocket(n1, request{method: "GET", path: "/v1/status", token: r.tok.Admin})
	if p := got.problem(t); got.status != 403 || p.Code != api.CodeDenied || p.Next == "" {
		t.Errorf("GET /v1/status by an unknown user = %d %s, want 403 with a next step", got.status, got.body)
	}
	if got := r.overSocket(n1, request{method: "GET", path: "/v1/health"}); got.status != 200 {
		t.Errorf("GET /v1/health by an unknown user = %d, want 200", got.status)
	}
}

func TestNodeWithoutStateServesOnlyLocalReads(t *testing.T) {
	synctest.Test(t, testNodeWithoutStateServesOnlyLocalReads)
}

func testNodeWithoutStateServesOnlyLocalReads(t *testing.T) {
	r := newTestCluster(t)
	empty := &fakeBackend{sharedState: &sharedState{State: statetest.New()}, self: n1}
	empty.contact = -1
	r.reconfigure(n1, func(c *Config) { c.Backend = empty })
	got := r.overSocket(n1, request{method: "GET", path: "/v1/status"})
	var st api.Status
	if err := json.Unmarshal(got.body, &st); err != nil || got.status != 200 || !st.Stale || st.Cluster.ID != "" || len(st.Warnings) == 0 {
		t.Errorf("GET /v1/status = %d %s, want 200, stale, without a cluster ID and with a warning", got.status, got.body)
	}
	for path, want := range map[string]int{
		"/v1/nodes": 200, "/v1/cluster": 503, "/v1/cluster?stale": 503, "/v1/health": 503, "/v1/whoami": 200, "/v1/settings": 503,
	} {
		if got := r.overSocket(n1, request{method: "GET", path: path}); got.status != want {
			t.Errorf("GET %s = %d, want %d: %s", path, got.status, want, got.body)
		}
	}
	if got := r.overSocket(n1, request{method: "POST", path: "/v1/join-tokens"}); got.status != 503 {
		t.Errorf("POST /v1/join-tokens = %d, want 503", got.status)
	}
}

func TestMainReadRoutesKeepTheirJSONFieldsAndValues(t *testing.T) {
	synctest.Test(t, testMainReadRoutesKeepTheirJSONFieldsAndValues)
}

func testMainReadRoutesKeepTheirJSONFieldsAndValues(t *testing.T) {
	r := newTestCluster(t)
	r.node[n1].b.sessions = []api.Session{testSession("s1", n1, "sales")}
	for _, path := range []string{
		"/v1/status", "/v1/nodes", "/v1/engines/alpha/builtin", "/v1/sessions", "/v1/documents/sales",
		"/v1/settings/log.level", "/v1/tasks/sales", "/v1/cluster", "/v1/central", "/v1/nodes/none",
	} {
		got := r.admin(request{method: "GET", path: path})
		var v any
		testkit.OK(t, json.Unmarshal(got.body, &v))
		b, _ := json.MarshalIndent(v, "", "  ")
		testkit.Golden(t, "testdata/"+strings.ReplaceAll(strings.TrimPrefix(path, "/v1/"), "/", "_")+".json", append(b, '\n'))
	}
}
