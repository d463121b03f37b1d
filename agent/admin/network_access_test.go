package admin

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestNarrowingAllowedNetworksClosesOpenConnections(t *testing.T) {
	synctest.Test(t, testNarrowingAllowedNetworksClosesOpenConnections)
}

func testNarrowingAllowedNetworksClosesOpenConnections(t *testing.T) {
	r := newTestCluster(t)
	defer r.close()
	head := " HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer " + r.tok.Admin + "\r\n"
	const status = "GET /v1/whoami"
	open := map[string]net.Conn{
		"one that asked":  r.raw(status + head + "\r\n"),
		"one that waits":  r.raw("GET /v1/settings?index=1000&wait=60s" + head + "\r\n"),
		"a stream":        r.raw("GET /v1/events" + head + "\r\n"),
		"one that begins": r.raw(""),
	}
	// Before the change, the client's address is allowed.
	answered := make([]byte, 12)
	for _, name := range []string{"one that asked", "a stream"} {
		if _, err := io.ReadFull(open[name], answered); err != nil || string(answered) != "HTTP/1.1 200" {
			t.Fatalf("%s: read %q, %v; want HTTP/1.1 200", name, answered, err)
		}
	}
	// A caller cannot lock itself out.
	set := func(value string) reply {
		return r.admin(request{method: "PUT", path: "/v1/settings/" + "api.allow_networks", body: `{"value": "` + value + `"}`})
	}
	imported := request{method: "POST", path: "/v1/settings/import", body: `{"settings": {"api.allow_networks": "192.0.2.0/24"}}`}
	for _, got := range []reply{set("192.0.2.0/24"), r.admin(imported)} {
		if p := got.problem(t); got.status != 422 || p.Next == "" {
			t.Errorf("allowing networks that exclude the caller = %d %s, want 422 with a next step", got.status, got.body)
		}
	}
	if got := set("192.0.2.0/24,10.0.0.100"); got.status != 200 {
		t.Errorf("allowing networks that include the caller = %d %s, want 200", got.status, got.body)
	}
	// Once the address is excluded, open and new connections are closed.
	r.tr.Must(t, &fsm.SetSetting{Key: "api.allow_networks", Value: "192.0.2.0/24"})
	for name, c := range open {
		if name != "a stream" { // The server must end a stream without receiving another request.
			io.WriteString(c, status+head+"\r\n") // The write may fail, because the server may have closed the connection already.
		}
		c.SetReadDeadline(time.Now().Add(2 * time.Minute)) // A stream that stays open sends heartbeats within this time.
		b, err := io.ReadAll(c)
		// Only the rest of the first response may arrive.
		if errors.Is(err, os.ErrDeadlineExceeded) || strings.Contains(string(b), "HTTP/1.1 ") {
			t.Errorf("%s: read %s, %v; want the connection closed without a new response", name, b, err)
		}
		c.Close()
	}
	began := time.Now()
	c := r.raw("")
	defer c.Close()
	if n, err := c.Read(answered); n != 0 || err == nil || time.Since(began) != 0 {
		t.Errorf("a new connection read %q, %v after %v; want it closed at once", answered[:n], err, time.Since(began))
	}
	// Loopback and the socket still work, so the setting can be undone.
	if got := r.loopback(n1, request{method: "GET", path: "/v1/whoami", token: r.tok.Viewer}); got.status != 200 {
		t.Errorf("a request from loopback = %d, want 200", got.status)
	}
	if got := r.overSocket(n1, request{method: "DELETE", path: "/v1/settings/" + "api.allow_networks"}); got.status != 200 {
		t.Errorf("unsetting over the socket = %d, want 200", got.status)
	}
	if got := r.admin(request{method: "GET", path: "/v1/whoami"}); got.status != 200 {
		t.Errorf("a request after unsetting = %d, want 200", got.status)
	}
}

// Each request uses a connection of its own.
func TestEveryResponseHasSecurityHeaders(t *testing.T) {
	synctest.Test(t, testEveryResponseHasSecurityHeaders)
}

func testEveryResponseHasSecurityHeaders(t *testing.T) {
	r := newTestCluster(t, withConsole)
	index := r.tr.FSM.View().Revision()
	bearer := "Authorization: Bearer " + r.tok.Admin + "\r\n"
	cases := []struct {
		name, line, head string
		status           int
	}{
		{"an answer", "GET /v1/status", bearer, 200},
		{"after a wait", fmt.Sprintf("GET /v1/status?index=%d&wait=1ms", index), bearer, 200},
		{"no token", "GET /v1/status", "", 401},
		{"a wrong host", "GET /v1/status", "Host: evil.example\r\n", 421},
		{"another site", "POST /v1/settings/import", bearer + "Sec-Fetch-Site: cross-site\r\n", 403},
		{"nothing there", "GET /v1/nope", bearer, 404},
		{"another method", "DELETE /v1/status", bearer, 405},
		{"a path to clean", "GET /v1//status", bearer, 307},
		{"no path at all", "OPTIONS *", "", 400},
		{"metrics", "GET /metrics", bearer, 200},
		{"the console", "GET /console/", "", 200},
		{"the way to it", "GET /", "", 303},
		{"no page", "GET /console/nope", "", 404},
	}
	for _, c := range cases {
		runStep(t, c.name, func(t *testing.T) {
			got := r.ask(t, c.line, c.head)
			if got.StatusCode != c.status {
				t.Errorf("%s = %d, want %d", c.line, got.StatusCode, c.status)
			}
			for name, fixed := range rest.SecurityHeaders() {
				want := fixed[0]
				if c.name == "the console" && name == "Content-Security-Policy" {
					want = "of its own"
				}
				if values := got.Header.Values(name); len(values) != 1 || values[0] != want {
					t.Errorf("the header %s is %q, want %q", name, values, want)
				}
			}
		})
	}
}

// ask sends a raw request. It adds a Host header if there is none.
func (r *testCluster) ask(t *testing.T, line, head string) *http.Response {
	t.Helper()
	c, err := r.hub.DialContext(context.Background(), "tcp", r.node[n1].host.IP()+":14748")
	testkit.OK(t, err)
	defer c.Close()
	if !strings.Contains(head, "Host: ") {
		head = "Host: localhost\r\n" + head
	}
	_, err = io.WriteString(c, line+" HTTP/1.1\r\n"+head+"\r\n")
	testkit.OK(t, err)
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	testkit.OK(t, err)
	resp.Body.Close()
	return resp
}

// withConsole serves a page as the console.
func withConsole(_ peer.ID, c *Config) {
	c.Console = func(http.Handler) http.Handler {
		mux := http.NewServeMux()
		mux.HandleFunc("/console/{$}", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Security-Policy", "of its own")
			io.WriteString(w, "a page")
		})
		return mux
	}
}

// TestConsoleIsBuiltOnFirstUse checks that the API does not wait for the console, and that the console is built only once.
func TestConsoleIsBuiltOnFirstUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		var builds atomic.Int32
		r.reconfigure(n1, func(c *Config) {
			withConsole(n1, c)
			build := c.Console
			c.Console = func(h http.Handler) http.Handler { builds.Add(1); return build(h) }
		})
		for _, step := range []struct {
			path   string
			builds int32
		}{{"/v1/health", 0}, {"/console/", 1}, {"/console/", 1}} {
			got := r.do(t.Context(), n1, rest.OriginTCP, request{method: "GET", path: step.path})
			if got.status != http.StatusOK || builds.Load() != step.builds {
				t.Errorf("%s: status %d after %d builds, want 200 after %d", step.path, got.status, builds.Load(), step.builds)
			}
		}
	})
}

func TestUnknownHostHeaderIsRejected(t *testing.T) { synctest.Test(t, testUnknownHostHeaderIsRejected) }

func testUnknownHostHeaderIsRejected(t *testing.T) {
	r := newTestCluster(t)
	ip := r.node[n1].host.IP()
	cases := map[string]int{
		ip: 200, ip + ":14748": 200, "localhost": 200, "LocalHost:14748": 200, "127.0.0.1:1": 200, "[::1]:14748": 200,
		"alpha.example": 200, "ALPHA.example.:80": 200,
		"evil.example": 421, "alpha.example.evil": 421, "10.0.0.9": 421, "127.0.0.1.nip.io": 421, "localhost.evil": 421,
	}
	for host, want := range cases {
		got := r.overTCP(n1, request{method: "GET", path: "/v1/health", host: host})
		if got.status != want {
			t.Errorf("a request with Host %s = %d, want %d", host, got.status, want)
		}
		if want == 421 && got.problem(t).Code != api.CodeWrongHost {
			t.Errorf("a request with Host %s = %s, want the problem wrong host", host, got.body)
		}
	}
}

func TestCrossOriginWritesAreRejected(t *testing.T) {
	synctest.Test(t, testCrossOriginWritesAreRejected)
}

func testCrossOriginWritesAreRejected(t *testing.T) {
	r := newTestCluster(t)
	set := func(h map[string]string) reply {
		return r.admin(request{method: "PUT", path: "/v1/settings/log.level", body: `{"value":"debug"}`, header: h})
	}
	if got := set(map[string]string{"Sec-Fetch-Site": "cross-site"}); got.status != 403 || got.problem(t).Code != api.CodeCrossOrigin {
		t.Errorf("a cross-site PUT = %d, want 403 with the problem cross origin", got.status)
	}
	if got := set(map[string]string{"Origin": "https://evil.example"}); got.status != 403 {
		t.Errorf("a PUT with another Origin = %d, want 403", got.status)
	}
	if got := set(map[string]string{"Sec-Fetch-Site": "same-origin"}); got.status != 200 {
		t.Errorf("a same-origin PUT = %d %s, want 200", got.status, got.body)
	}
}
