package door

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestStatusPageReportsEngineHealth(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		read := func(path string) (int, statusPage) {
			a := b.get(s.nodes[0], path, "Accept", "application/json")
			var p statusPage
			if err := json.Unmarshal([]byte(a.body), &p); err != nil {
				t.Fatalf("decode the status page %q: %v", a.body, err)
			}
			return a.status, p
		}
		for _, path := range []string{ownPath + statusWord, statusAlias, strings.ToLower(statusAlias)} {
			if code, p := read(path); code != http.StatusOK || p != (statusPage{
				Status: "ok", Node: "n0", Engines: 2, Healthy: 2, Open: 2,
			}) {
				t.Errorf("GET %s = %d %+v, want 200 with two healthy engines", path, code, p)
			}
		}
		a := b.get(s.nodes[0], ownPath+statusWord, "Accept", "text/html")
		if !strings.Contains(a.body, "2 of 2 engines are healthy") || strings.Contains(a.body, string(s.nodes[0].id)) ||
			strings.Contains(a.body, "10.0.0") {
			t.Errorf("page: %q, want the healthy count and no IDs or addresses", a.body)
		}
		s.nodes[0].engine.setHealth(peer.Dead)
		if code, p := read(ownPath + statusWord); code != http.StatusOK || p.Healthy != 1 {
			t.Errorf("own engine dead: %d %+v, want 200 and one healthy engine", code, p)
		}
		s.gossip(s.nodes[1], peer.StatusFailed)
		if code, p := read(ownPath + statusWord); code != http.StatusServiceUnavailable || p.Status != "no_engine" {
			t.Errorf("no engine: %d %+v, want 503 no_engine", code, p)
		}
		s.nodes[0].engine.setHealth(peer.Healthy)
		s.nodes[0].door.SetServing(false)
		if code, p := read(ownPath + statusWord); code != http.StatusServiceUnavailable || p.Status != "stopping" {
			t.Errorf("stopping: %d %+v, want 503 stopping", code, p)
		}
		b.ok(s.nodes[0], "/") // users are still served
		if a, _ := b.do(s.nodes[0], "POST", ownPath+statusWord, ""); a.status != http.StatusMethodNotAllowed {
			t.Errorf("POST: %d, want 405", a.status)
		}
	})
}

func TestRemovedNodeDoesNotWaitForLoadBalancers(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		s.change(func(c *Settings) { c.ShutdownDelay = 10 * time.Second })
		began := time.Now()
		s.nodes[0].door.SetRemoved()
		if err := s.nodes[0].door.Shutdown(s.t.Context()); err != nil || time.Since(began) >= time.Second {
			s.t.Errorf("Shutdown = %v after %v, want it to end at once", err, time.Since(began))
		}
	})
}

func TestShutdownWaitsForLoadBalancersAndRequests(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.change(func(c *Settings) { c.ShutdownDelay = 10 * time.Second })
		b, owner := s.bound()
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/slow" {
				time.Sleep(30 * time.Second)
			}
			_, _ = io.WriteString(w, "done")
		})
		// Start a slow request at each door, and then the shutdown.
		slow := make(chan answer, 2)
		for _, at := range []*node{s.nodes[0], owner} {
			go func() {
				a, err := b.do(at, "GET", "/slow", "")
				if err != nil {
					t.Error(err)
				}
				slow <- a
			}()
		}
		synctest.Wait()
		began := time.Now()
		stopped := make(chan error, 1)
		go func() { stopped <- owner.door.Shutdown(context.Background()) }()
		synctest.Wait()
		if a := b.get(owner, ownPath+statusWord); a.status != http.StatusServiceUnavailable {
			t.Errorf("status page at once: %d, want 503", a.status)
		}
		time.Sleep(9 * time.Second)
		if a := b.ok(owner, "/"); !a.last { // the door keeps serving until load balancers have noticed
			t.Error("a door that stops keeps its connections")
		}
		time.Sleep(2 * time.Second)
		// After the delay the listener is closed, but the slow requests finish.
		if _, err := b.do(owner, "GET", "/", ""); !upstream.Refused(err) {
			t.Errorf("after the delay: %v, want a refused connection", err)
		}
		for range 2 {
			if a := <-slow; a.body != "done" {
				t.Errorf("a request in progress ended with %d %q, want its full response", a.status, a.body)
			}
		}
		if err := <-stopped; err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took < 30*time.Second || took > 33*time.Second {
			t.Errorf("the shutdown took %s, want about 30s", took)
		}
		b.closeConnections()
	})
}

// A stopping node immediately refuses new sessions from all doors. Existing sessions get the configured time to end.
func TestShutdownRefusesNewSessionsAndWaitsForExistingOnes(t *testing.T) {
	for _, c := range []struct {
		name         string
		grace, limit time.Duration
		leaves       bool // the last user leaves during the shutdown
		want         time.Duration
	}{
		{"by default they move", 0, time.Minute, false, 0},
		{"the last one leaves", time.Hour, time.Hour, true, 20 * time.Second},
		{"nobody leaves", 30 * time.Second, time.Hour, false, 30 * time.Second},
		{"requests need their time", time.Hour, time.Minute, false, time.Minute - closeTimeout},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, 2, func(s *testCluster) {
				s.change(func(set *Settings) { set.ShutdownGrace = c.grace })
				b, owner := s.bound()
				ctx, cancel := context.WithTimeout(context.Background(), c.limit)
				defer cancel()
				began := time.Now()
				stopped := make(chan time.Duration, 1)
				go func() {
					if err := owner.door.Shutdown(ctx); err != nil {
						t.Error(err)
					}
					stopped <- time.Since(began)
				}()
				synctest.Wait()
				doors := s.nodes
				if c.want == 0 { // the owner's door is already closed
					doors = s.others(owner)
				}
				for range 10 {
					for _, nd := range doors {
						newcomer := s.browser()
						if a := newcomer.ok(nd, "/"); a.seen.Engine == owner.name {
							t.Errorf("a new user at %s got the stopping node", nd.name)
						}
						newcomer.closeConnections()
					}
				}
				if c.want > 0 {
					time.Sleep(c.want - time.Second)
					for _, nd := range s.nodes {
						if a := b.ok(nd, "/"); a.seen.Engine != owner.name {
							t.Errorf("during the grace period the session is on %s, want the stopping node", a.seen.Engine)
						}
					}
				}
				if c.leaves {
					time.Sleep(time.Second)
					if a, err := b.do(owner, http.MethodPost, ownPath+leaveWord, ""); err != nil || a.status != http.StatusSeeOther {
						t.Errorf("leave: %d, %v, want 303", a.status, err)
					}
				}
				if took := <-stopped; took < c.want || took > c.want+time.Second {
					t.Errorf("the stop took %s, want %s", took, c.want)
				}
				b.closeConnections()
			})
		})
	}
}

// While a stopping node waits for a slow request, users with WebSockets move to another node, wherever that request entered the
// cluster. Otherwise they would reconnect to the stopping node and be disconnected again until the request ends.
func TestSessionsMoveWhileShutdownWaits(t *testing.T) {
	for name, slowAtOwner := range map[string]bool{"slow request at its own door": true, "slow request at another door": false} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 3, func(s *testCluster) {
				b, owner := s.bound()
				defer b.closeConnections()
				finish := make(chan struct{})
				for _, nd := range s.nodes {
					nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
						if r.URL.Path == "/ws" {
							echo(w, r)
							return
						}
						<-finish
						_, _ = io.WriteString(w, "done")
					})
				}
				entry := s.nodes[0]
				if slowAtOwner {
					entry = owner
				}
				var running sync.WaitGroup
				defer running.Wait()
				defer close(finish)
				running.Go(func() {
					if a, err := b.do(entry, http.MethodPost, "/slow", "x"); err != nil || a.body != "done" {
						t.Errorf("the slow request ended with %d %q, %v", a.status, a.body, err)
					}
				})
				synctest.Wait()
				running.Go(func() {
					if err := owner.door.Shutdown(context.Background()); err != nil {
						t.Error(err)
					}
				})
				synctest.Wait()

				ws, _, err := b.dial(s.nodes[0], "/ws")
				testkit.OK(s.t, err)
				defer ws.CloseNow()
				select {
				case code := <-ws.code:
					t.Errorf("the new WebSocket was closed with %d", code)
				case <-time.After(20 * time.Second):
					ws.say(s.t, "hello")
				}
			})
		})
	}
}

// While a stopping node waits for a request at its own door, it serves ordinary requests, but an event stream moves its session.
func TestEventStreamMovesWhileShutdownWaits(t *testing.T) {
	for _, accept := range []string{"text/event-stream", "application/json, text/event-stream", "Text/Event-Stream;q=0.9"} {
		t.Run(accept, func(t *testing.T) { testEventStreamMoves(t, accept) })
	}
}

func testEventStreamMoves(t *testing.T, accept string) {
	t.Helper()
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		finish := make(chan struct{})
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/slow" {
				<-finish
			}
			_, _ = io.WriteString(w, "old owner")
		})
		var running sync.WaitGroup
		defer running.Wait()
		defer close(finish)
		running.Go(func() { _, _ = b.do(owner, http.MethodPost, "/slow", "x") })
		synctest.Wait()
		running.Go(func() { _ = owner.door.Shutdown(context.Background()) })
		synctest.Wait()
		if a := b.get(s.nodes[0], "/"); a.body != "old owner" {
			t.Errorf("an ordinary request got %d %q, want the old owner's response", a.status, a.body)
		}
		if a := b.get(s.nodes[0], "/events", "Accept", accept); a.seen.Engine != s.nodes[0].name {
			t.Errorf("the event stream got %d %q, want it served by the other engine", a.status, a.body)
		}
	})
}

func TestShutdownAbortsRequestsAtItsDeadline(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		hung := make(chan struct{})
		s.nodes[0].engine.on(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.ReadAll(r.Body) // net/http notices a closed connection only after the body has been read
			<-r.Context().Done()
			close(hung)
		})
		b := s.browser()
		failed := make(chan error, 1)
		go func() { _, err := b.do(s.nodes[0], "POST", "/", "x"); failed <- err }()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		began := time.Now()
		if err := s.nodes[0].door.Shutdown(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Shutdown = %v, want DeadlineExceeded", err)
		}
		if took := time.Since(began); took > 21*time.Second {
			t.Errorf("Shutdown took %s, want at most 21s", took)
		}
		if err := <-failed; err == nil {
			t.Error("the hung request was answered")
		}
		<-hung
	})
}

func TestOpenRejectsEmptyConfiguration(t *testing.T) {
	if _, err := Open(Config{}); err == nil {
		t.Error("Open(Config{}) succeeded, want an error")
	}
}

// TestDoorPagesMoveToConfiguredPath checks that the door's pages move to the configured path, and that the old path then goes to engines.
func TestDoorPagesMoveToConfiguredPath(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		for range 2 { // repeat to cover both the slow and the fast path
			if a := b.get(s.nodes[0], "/gate/status"); a.seen.Engine == "" {
				t.Errorf("GET /gate/status by default = %d %s, want an engine's response", a.status, a.body)
			}
		}
		s.change(func(c *Settings) { c.OwnPath = "/gate/" })
		for range 2 {
			if a := b.get(s.nodes[0], "/gate/status", "Accept", "application/json"); a.status != http.StatusOK || a.seen.Engine != "" {
				t.Errorf("the status page: %d %s, want the door's own 200", a.status, a.body)
			}
			if a := b.get(s.nodes[0], "/usher/status"); a.seen.Engine == "" {
				t.Errorf("GET of the old path = %d %s, want an engine's response", a.status, a.body)
			}
		}
		// Other paths under it return 404, with or without a session.
		for _, path := range []string{"/gate/", "/gate/other", "/gate/status/", "/Gate/other", "/g%61te/other", "/gate/leave/x?y"} {
			stranger := s.browser()
			for _, nd := range s.nodes {
				for _, who := range []*browser{b, stranger} {
					if a := who.get(nd, path); a.status != http.StatusNotFound || a.code != page.NotFound.Code {
						t.Errorf("%s at %s: %d %s, want 404", path, nd.name, a.status, a.body)
					}
				}
			}
			stranger.closeConnections()
			if len(stranger.cookies) != 0 || s.sessions() != 1 {
				t.Errorf("%s opened a session: %v, %d in all", path, stranger.cookies, s.sessions())
			}
		}
		if a := b.get(s.nodes[0], "/gate"); a.seen.Engine == "" {
			t.Errorf("GET /gate = %d %s, want an engine's response", a.status, a.body)
		}
		if a, err := b.do(s.nodes[0], http.MethodPost, "/gate/leave", ""); err != nil || a.status >= 400 || s.sessions() != 0 {
			t.Errorf("leave: %d, %v, %d sessions, want success and no session", a.status, err, s.sessions())
		}
		if a := b.get(s.nodes[0], statusAlias); a.status != http.StatusOK || a.seen.Engine != "" {
			t.Errorf("the alias: %d, want the door's own 200", a.status)
		}
	})
}
