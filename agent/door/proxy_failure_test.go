package door

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// bound opens a session on an engine that is remote for nodes[0].
func (s *testCluster) bound() (*browser, *node) {
	s.t.Helper()
	for range 50 {
		b := s.browser()
		a := b.ok(s.nodes[0], "/")
		if nd := s.named(a.seen.Engine); nd != s.nodes[0] {
			b.ok(s.nodes[0], "/") // later requests take the fast path
			return b, nd
		}
		b.closeConnections()
	}
	s.t.Fatal("no session was placed on another node")
	return nil, nil
}

func TestSessionMovesWhenOwnerIsKilled(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		was := b.cookies[cookieName]
		s.kill(owner)
		a := b.ok(s.nodes[0], "/next")
		if a.seen.Engine == owner.name || a.seen.Header.Get(fieldMovedFrom) != owner.name {
			t.Errorf("served by %s, moved from %q, want another engine, with the killed node's name",
				a.seen.Engine, a.seen.Header.Get(fieldMovedFrom))
		}
		if b.cookies[cookieName] == was {
			t.Error("no new cookie was set")
		}
		again := b.ok(s.nodes[0], "/next")
		if again.seen.Engine != a.seen.Engine || again.seen.Hits != 2 || again.seen.Header.Get(fieldMovedFrom) != "" {
			t.Errorf("the next request: %+v, want the second on the same engine, without Moved-From", again.seen)
		}
		if got := s.nodes[0].door.Counters().Moves; got != 1 {
			t.Errorf("%d moves counted, want 1", got)
		}
	})
}

// A browser sends many concurrent requests with the old cookie. They must all move to the same engine.
func TestConcurrentRequestsMoveToTheSameEngine(t *testing.T) {
	bubble(t, 5, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		s.kill(owner)
		var mu sync.Mutex
		engines := map[string]int{}
		var wait sync.WaitGroup
		for range 12 {
			each := &browser{s: s, cookies: map[string]string{cookieName: b.cookies[cookieName]}, client: b.client}
			wait.Go(func() {
				a := each.ok(s.nodes[0], "/part")
				mu.Lock()
				engines[a.seen.Engine]++
				mu.Unlock()
			})
		}
		wait.Wait()
		if len(engines) != 1 {
			t.Errorf("one session went to %v, want one engine", engines)
		}
	})
}

// A load balancer may spread a browser's requests over all doors, and each door chooses an engine for the lost session.
func TestRequestsAtSeveralDoorsMoveToTheSameEngine(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, lose := range map[string]func(*testCluster, *node){
		"the node is killed": (*testCluster).kill,
		"the engine dies":    func(_ *testCluster, nd *node) { nd.engine.die() },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 5, func(s *testCluster) {
				s.change(func(set *Settings) { set.Place.FailAfter = 0 })
				owner := s.nodes[4]
				var browsers []*browser
				for range 20 {
					b := s.boundTo(owner)
					defer b.closeConnections()
					browsers = append(browsers, b)
				}
				lose(s, owner)
				doors := s.others(owner)
				served := make([][]string, len(browsers))
				var wait sync.WaitGroup
				for i, b := range browsers {
					served[i] = make([]string, len(doors))
					for j, at := range doors {
						each := &browser{s: s, cookies: maps.Clone(b.cookies), client: b.client}
						wait.Go(func() { served[i][j] = each.ok(at, "/part").seen.Engine })
					}
				}
				wait.Wait()
				for i, engines := range served {
					if len(slices.Compact(slices.Clone(engines))) != 1 {
						t.Errorf("the doors sent session %d to %v, want one engine", i, engines)
					}
				}
			})
		})
	}
}

// If a fast-path request learns that its session has ended after another request has opened a replacement, it uses that
// replacement.
func TestLateRequestOfEndedSessionJoinsItsReplacement(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		at, owner := s.nodes[0], s.nodes[1]
		b := s.boundTo(owner)
		defer b.closeConnections()
		c, err := s.users.DialContext(context.Background(), "tcp", at.ip+":80")
		testkit.OK(t, err)
		defer c.Close()
		fmt.Fprintf(c, "POST / HTTP/1.1\r\nHost: app.example.test\r\nCookie: %s=%s\r\nContent-Length: 2\r\n\r\n", cookieName,
			b.cookies[cookieName])
		time.Sleep(10 * time.Millisecond) // let the door read the headers and start waiting for the body
		owner.door.CloseSession(owner.door.Sessions(nil)[0].ID, ending.Closed)
		next := b.ok(at, "/").seen.Header.Get(fieldSession)
		fmt.Fprint(c, "hi")
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		testkit.OK(t, err)
		defer resp.Body.Close()
		if body, err := io.ReadAll(resp.Body); err != nil || !strings.Contains(string(body), next) {
			t.Errorf("the GET has opened session %s, the POST got %d %s, %v, want the same session", next, resp.StatusCode, body, err)
		}
	})
}

// If two doors move a session back and forth, neither follows its own outdated record of the move.
func TestDoorsDoNotFollowOutdatedMoveRecords(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		one, two := s.nodes[0], s.nodes[1]
		s.change(func(set *Settings) { set.Place.FailAfter = 0 })
		flip := func(dead, alive *node) {
			dead.engine.die()
			if a := b.ok(alive, "/"); a.seen.Engine != alive.name {
				t.Fatalf("while %s is dead: %+v, want the other engine", dead.name, a.seen)
			}
			dead.engine.start(t)
			dead.engine.setHealth(peer.Healthy)
		}
		if owner != two {
			t.Fatal("the session is not on the second node")
		}
		flip(two, one) // the session moves from two to one, and door one records that move
		flip(one, two) // the session moves back, and door two records that move
		for range 4 {
			for _, at := range s.nodes {
				if a := b.ok(at, "/"); a.seen.Engine != two.name {
					t.Errorf("the door of %s sent the request to %s, want the second node", at.name, a.seen.Engine)
				}
			}
		}
	})
}

func TestSessionLeavesDeadEngineAfterFailureTimeout(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		was := maps.Clone(b.cookies)
		owner.engine.die()
		began := time.Now()
		a := b.ok(s.nodes[0], "/")
		if took := time.Since(began); took != 5*time.Second || a.seen.Engine == owner.name || a.seen.Header.Get(fieldMovedFrom) != owner.name {
			t.Errorf("after %v: %+v, want another engine after 5s, with Moved-From", took, a.seen)
		}
		// A late request with the old cookie follows the move, although the old engine is back.
		owner.engine.start(t)
		owner.engine.setHealth(peer.Healthy)
		late := &browser{s: s, cookies: was, client: b.client}
		if l := late.ok(s.nodes[0], "/"); l.seen.Engine != a.seen.Engine {
			t.Errorf("the session moved to %s, but the old cookie reached %s", a.seen.Engine, l.seen.Engine)
		}
		owner.engine.die()
		time.Sleep(6 * time.Second) // wait until the periodic sweep has removed the dead engine's sessions
		if n := len(owner.door.Sessions(nil)); n != 0 {
			t.Errorf("the dead engine still has %d sessions, want none", n)
		}
	})
}

func TestRefusedConnectionMarksEngineDead(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		owner.engine.stop()
		at.door.heldBytes.Store(maxHeldBytes)
		if a := b.get(at, "/"); a.code != "engine_dead" || retryAfter(a) != 5 {
			t.Errorf("GET without room to wait = %d %s, Retry-After %d; want engine_dead and 5", a.status, a.code, retryAfter(a))
		}
		// A new session has no work to lose, so it goes elsewhere immediately.
		owner.engine.setHealth(peer.Healthy)
		for range 6 {
			c := s.browser()
			if a := c.ok(at, "/"); a.seen.Engine == owner.name || a.seen.Header.Get(fieldMovedFrom) != "" {
				t.Errorf("a new session: %+v, want another engine, without Moved-From", a.seen)
			}
			c.closeConnections()
			owner.engine.setHealth(peer.Healthy)
		}
		if n := len(owner.door.Sessions(nil)); n != 1 {
			t.Errorf("the refusing engine has %d sessions, want 1", n)
		}
	})
}

// The owner checks paths again, because it knows the private paths of its own engines.
func TestOwnerAlsoRefusesPrivatePathsOfItsEngines(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		before := owner.engine.requests()
		for target, want := range map[string]int{"/engine-api/reload": 404, "/.well-known/usher/reload": 404, "/page": 200} {
			h := http.Header{}
			writeClaim(h, session.Claim{Session: owner.door.Sessions(nil)[0].ID, Engine: "app"})
			resp, err := s.nodes[0].door.peers.To(owner.id).RoundTrip(context.Background(),
				&upstream.Request{Method: "GET", Target: target, Host: "a", Header: h})
			testkit.OK(t, err)
			_, _ = io.Copy(io.Discard, resp.Body)
			if resp.Status != want {
				t.Errorf("%s: %d, want %d", target, resp.Status, want)
			}
		}
		if n := owner.engine.requests() - before; n != 1 {
			t.Errorf("%d requests came to the engine, want 1", n)
		}
	})
}

func TestRequestsWaitForAnEngineThatRestartsInTime(t *testing.T) {
	localAndRemote(t, func(t *testing.T, _ *testCluster, b *browser, at, owner *node) {
		for _, body := range []string{"", "small", strings.Repeat("x", 1<<20)} {
			owner.engine.die()
			time.AfterFunc(4*time.Second, func() {
				owner.engine.start(t)
				owner.engine.setHealth(peer.Healthy)
			})
			a, err := b.do(at, http.MethodPost, "/", body)
			served := a.status == http.StatusOK && a.seen.Engine == owner.name && a.seen.Body == body
			// A large body is streamed to a remote owner, so it cannot be sent again.
			if refused := len(body) == 1<<20 && at != owner; !served && !refused {
				t.Errorf("POST of %d bytes = %d %s from %q, %v; want 200 from the same engine", len(body), a.status, a.code, a.seen.Engine, err)
			}
			time.Sleep(5 * time.Second)
		}
	})
}

func TestBusyEngineKeepsSessionsButGetsNoNewOnes(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.setHealth(peer.Unhealthy)
		time.Sleep(time.Minute)
		if a := b.ok(s.nodes[0], "/"); a.seen.Engine != owner.name {
			t.Errorf("a session of a busy engine moved to %s", a.seen.Engine)
		}
		for range 12 {
			c := s.browser()
			if a := c.ok(owner, "/"); a.seen.Engine == owner.name {
				t.Error("a busy engine got a new session")
			}
			c.closeConnections()
		}
	})
}

func TestSlowEngineTimesOut(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		began := time.Now()
		a := b.get(s.nodes[0], "/")
		if a.status != http.StatusGatewayTimeout || a.code != "engine_timeout" {
			t.Errorf("GET of a hanging engine = %d %s, want 504 engine_timeout", a.status, a.code)
		}
		if took := time.Since(began); took < 5*time.Minute || took > 5*time.Minute+3*time.Second {
			t.Errorf("the door waited %s, want about 5m", took)
		}
	})
}

func TestInvalidEngineResponseBecomes502(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		s.nodes[0].engine.stop()
		s.nodes[0].engine.raw = func(c net.Conn) {
			_, _ = c.Read(make([]byte, 4096))
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nX Y: no name\r\n\r\n")
		}
		s.nodes[0].engine.start(t)
		b := s.browser()
		defer b.closeConnections()
		a := b.get(s.nodes[0], "/")
		if a.status != http.StatusBadGateway || a.code != "bad_answer" || strings.Contains(a.body, "127.0.0.1") {
			t.Errorf("GET with an invalid response = %d %s %q, want 502 bad_answer without the engine's address", a.status, a.code, a.body)
		}
		s.kill(s.nodes[0]) // this also ends the engine's accept loop
	})
}

func TestUnreachableOwnerIsReachedThroughRelay(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		s.net.Cut(s.nodes[0].host, owner.host)
		s.dropIdle(s.nodes[0])
		a := b.ok(s.nodes[0], "/through")
		if a.seen.Engine != owner.name || a.seen.Hits != 3 {
			t.Errorf("%s served it as request %d of the session, want the owner and 3", a.seen.Engine, a.seen.Hits)
		}
		if got := a.seen.Header.Get(fieldDoor); got != s.nodes[0].name {
			t.Errorf("the engine saw the door %q, want the entry door", got)
		}
		for name := range a.seen.Header {
			switch name {
			case fieldVia, fieldClient, fieldEngine, fieldAge, fieldOpen:
				t.Errorf("the engine saw the internal header %s", name)
			}
		}
		s.net.HealAll()
	})
}

// A door cannot reach a session's owner, so it relays requests through a third node and checks the owner less and less often. Then the
// link heals and the relay dies before the next check. The next request must go directly to the owner.
func TestDoorReturnsToOwnerWhenRelayDies(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		door := s.nodes[0]
		relay := slices.DeleteFunc(s.others(owner), func(nd *node) bool { return nd == door })[0]
		s.net.Cut(door.host, owner.host)
		s.dropIdle(door)
		b.ok(door, "/through")
		time.Sleep(20 * time.Second)
		<-door.door.peers.Check(owner.id) // finish a check now, so that the next one is seconds away
		s.net.HealAll()
		s.kill(relay)
		if a := b.ok(door, "/"); a.seen.Engine != owner.name {
			t.Errorf("served by %s, want the owner", a.seen.Engine)
		}
	})
}

func TestRelayedSessionMovesOnlyIfOwnerStops(t *testing.T) {
	for name, ownerStops := range map[string]bool{"the relay stops": false, "the owner stops": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 4, func(s *testCluster) {
				b, owner := s.bound()
				defer b.closeConnections()
				defer s.net.HealAll()
				door := s.nodes[0]
				s.net.Cut(door.host, owner.host)
				s.dropIdle(door)
				b.ok(door, "/through")
				stopping := owner
				if !ownerStops {
					_, via := door.door.peers.Reach(owner.id)
					stopping = s.nodes[slices.IndexFunc(s.nodes, func(nd *node) bool { return nd.id == via })]
				}
				// The listener stays open, so the next request receives the stopping agent's farewell response; see farewell.
				testkit.OK(s.t, stopping.door.servers.agents.Shutdown(s.t.Context()))
				synctest.Wait()
				if a := b.ok(door, "/"); (a.seen.Engine != owner.name) != ownerStops {
					t.Errorf("the session of %s was served by %s, want a move only if the owner stops", owner.name, a.seen.Engine)
				}
			})
		})
	}
}

// A door that was cut off has moved a session. If the user never got the new cookie, the session returns to its old engine when
// that is reachable again. Otherwise it stays on the new one.
func TestMoveByIsolatedDoorLastsOnlyIfBrowserGotNewCookie(t *testing.T) {
	for _, heard := range []bool{false, true} {
		bubble(t, 3, func(s *testCluster) {
			b, owner := s.bound()
			defer b.closeConnections()
			was := maps.Clone(b.cookies)
			s.net.Isolate(owner.host)
			s.gossip(owner, peer.StatusFailed)
			moved := b.ok(s.nodes[0], "/")
			if moved.seen.Engine == owner.name {
				t.Fatal("the session did not move")
			}
			if heard {
				b.ok(s.nodes[0], "/")
			}
			late := &browser{s: s, cookies: maps.Clone(was), client: b.client}
			if a := late.ok(s.nodes[0], "/"); a.seen.Engine != moved.seen.Engine {
				t.Errorf("while the owner is lost the session moved to %s, but the old cookie reached %s", moved.seen.Engine, a.seen.Engine)
			}
			s.net.HealAll()
			s.gossip(owner, peer.StatusAlive)
			time.Sleep(2 * peers.MaxCheckDelay)
			want := owner.name
			if heard {
				want = moved.seen.Engine
			}
			late = &browser{s: s, cookies: maps.Clone(was), client: b.client}
			if a := late.ok(s.nodes[0], "/"); a.seen.Engine != want {
				t.Errorf("new cookie received %v: the session is on %s, want %s", heard, a.seen.Engine, want)
			}
		})
	}
}

// dropIdle closes a door's idle connections to other doors.
func (s *testCluster) dropIdle(nd *node) {
	nd.door.peers.Drop(func(peer.ID) bool { return true })
	synctest.Wait()
}

// If two agents cannot reach the owner, it is lost, even though gossip still considers it alive.
func TestSessionMovesIfWitnessCannotReachOwner(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		s.net.Isolate(owner.host)
		for _, nd := range s.others(owner) {
			s.dropIdle(nd)
		}
		a := b.ok(s.nodes[0], "/")
		if a.seen.Engine == owner.name || a.seen.Header.Get(fieldMovedFrom) != owner.name {
			t.Errorf("the engine saw %+v, want the session on another engine, with Moved-From", a.seen)
		}
		s.net.HealAll()
	})
}

// With two nodes there is no witness, so the session stays until gossip decides.
func TestTwoNodeClusterMovesSessionOnlyAfterGossip(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		s.net.Isolate(owner.host)
		s.dropIdle(s.nodes[0])
		a := b.get(s.nodes[0], "/")
		if a.status != http.StatusServiceUnavailable || a.code != "owner_unreachable" || retryAfter(a) == 0 {
			t.Errorf("GET of an isolated owner = %d %s, Retry-After %d; want 503 owner_unreachable with Retry-After",
				a.status, a.code, retryAfter(a))
		}
		s.gossip(owner, peer.StatusFailed)
		if a = b.ok(s.nodes[0], "/"); a.seen.Engine != s.nodes[0].name {
			t.Errorf("after gossip the engine saw %+v, want the entry door's engine", a.seen)
		}
		s.net.HealAll()
	})
}

// A starting agent accepts connections before it serves doors. A request is retried once that agent responds.
func TestRequestIsRetriedWhileOwnerStarts(t *testing.T) {
	var refusals atomic.Int32
	starting := func(_ *node, cfg *Config) {
		dial := cfg.Peers.Dial
		cfg.Peers.Dial = func(ctx context.Context, to peer.ID) (net.Conn, error) {
			if refusals.Add(-1) >= 0 {
				return nil, errors.New("handshake refused")
			}
			return dial(ctx, to)
		}
	}
	bubbleWith(t, 2, starting, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		s.dropIdle(s.nodes[0])
		refusals.Store(3) // refuse three calls: the request, a reachability check, and the retry
		if a := b.get(s.nodes[0], "/"); a.status != http.StatusOK || a.seen.Engine != owner.name || refusals.Load() >= 0 {
			t.Errorf("GET = %d %s from %q with %d refusals left, want 200 from the owner after all refusals",
				a.status, a.code, a.seen.Engine, refusals.Load())
		}
	})
}

// Without a witness, a retryable request that waits for a cut-off node moves once gossip has confirmed the loss and the hold
// has ended.
func TestWaitingRequestMovesAfterGossipAndHold(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		s.net.Isolate(owner.host)
		go func() {
			time.Sleep(8 * time.Second)
			s.gossip(owner, peer.StatusFailed)
		}()
		began := time.Now()
		a := b.ok(s.nodes[0], "/")
		if took := time.Since(began); took < 10*time.Second || took > 12*time.Second {
			t.Errorf("the request took %s, want 10 to 12s", took)
		}
		if a.seen.Engine == owner.name {
			t.Error("served by the lost node")
		}
		s.net.HealAll()
	})
}

func TestPostIsNotSentTwice(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) { panic(http.ErrAbortHandler) })
		before := owner.engine.requests()
		a, err := b.do(s.nodes[0], http.MethodPost, "/order", "one")
		testkit.OK(t, err)
		if a.status != http.StatusBadGateway || a.code != "connection_lost" || retryAfter(a) == 0 {
			t.Errorf("POST on a dropped connection = %d %s, want 502 connection_lost with Retry-After", a.status, a.code)
		}
		if n := owner.engine.requests() - before; n != 1 {
			t.Errorf("the engine got the POST %d times, want once", n)
		}
	})
}

func TestRequestThatCrashesItsEngineReachesNoOther(t *testing.T) {
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		b := s.severalAt(at, owner, 1)[0]
		defer b.closeConnections()
		for _, nd := range s.nodes {
			nd.engine.crashOn("/crash")
		}

		began, before := time.Now(), s.requests()
		a := b.get(at, "/crash")
		if got := s.requests() - before; a.code != "connection_lost" || got != 1 || time.Since(began) > 0 {
			t.Errorf("GET = %d %s after %v and %d deliveries, want connection_lost at once after one", a.status, a.code, time.Since(began), got)
		}

		// The user's next request waits for the restart and moves as usual.
		if a := b.ok(at, "/"); a.seen.Engine == owner.name {
			t.Error("the session has stayed on the dead engine")
		}
	})
}

func TestRequestIsResentOnceAndOnlyIfItsConnectionMayHaveBeenIdle(t *testing.T) {
	for name, c := range map[string]struct {
		method, body string
		isFresh      bool
		breaksAfter  time.Duration
		want         int // deliveries
	}{
		"GET":               {method: http.MethodGet, want: 2},
		"PUT":               {method: http.MethodPut, body: "small", want: 2},
		"POST":              {method: http.MethodPost, body: "small", want: 1},
		"a new connection":  {method: http.MethodGet, isFresh: true, want: 1},
		"a late close":      {method: http.MethodGet, breaksAfter: time.Second, want: 1},
		"a close just soon": {method: http.MethodGet, breaksAfter: 900 * time.Millisecond, want: 2},
	} {
		t.Run(name, func(t *testing.T) {
			onEveryPath(t, func(s *testCluster, at, owner *node) {
				b := s.severalAt(at, owner, 1)[0]
				defer b.closeConnections()

				// The second delivery must not take another idle connection.
				owner.engine.on(func(http.ResponseWriter, *http.Request) { time.Sleep(time.Millisecond) })
				var wait sync.WaitGroup
				for range 3 {
					each := &browser{s: s, cookies: maps.Clone(b.cookies), client: b.client}
					wait.Go(func() { each.ok(at, "/") })
				}
				wait.Wait()
				if c.isFresh {
					owner.engine.stop()
					owner.engine.start(t)
					synctest.Wait()
				}

				owner.engine.on(func(w http.ResponseWriter, r *http.Request) { time.Sleep(c.breaksAfter); drop(w, r) })
				before, dials := owner.engine.requests(), owner.engine.dialCount()
				a, err := b.do(at, c.method, "/", c.body)
				if got := owner.engine.requests() - before; err != nil || a.code != "connection_lost" || got != c.want {
					t.Errorf("%d %s, %v after %d deliveries, want connection_lost after %d", a.status, a.code, err, got, c.want)
				}
				if got := owner.engine.dialCount() - dials; c.want == 2 && got != 1 {
					t.Errorf("the door has opened %d connections, want one for the second delivery", got)
				}
			})
		})
	}
}

func TestUnsentPostMovesWithItsBody(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.die()
		time.Sleep(6 * time.Second)
		a, err := b.do(s.nodes[0], http.MethodPost, "/order", "one")
		testkit.OK(t, err)
		if a.status != http.StatusOK || a.seen.Body != "one" || a.seen.Engine == owner.name {
			t.Errorf("POST = %d %s %+v, want 200 from another engine with the body", a.status, a.code, a.seen)
		}
	})
}

func TestClientDisconnectCancelsEngineRequest(t *testing.T) {
	for _, where := range []string{"local", "remote"} {
		t.Run(where, func(t *testing.T) {
			bubble(t, 3, func(s *testCluster) {
				b, owner := s.bound()
				at := s.nodes[0]
				if where == "local" {
					at = owner
				}
				ended := make(chan time.Time, 1)
				owner.engine.on(func(_ http.ResponseWriter, r *http.Request) {
					<-r.Context().Done()
					ended <- time.Now()
				})
				b.client.Timeout = 10 * time.Second
				if _, err := b.do(at, http.MethodGet, "/long", ""); err == nil {
					t.Error("the request got a response, want a timeout")
				}
				left := time.Now()
				select {
				case at := <-ended:
					if took := at.Sub(left); took > time.Second {
						t.Errorf("the engine's request was canceled after %s, want within 1s", took)
					}
				case <-time.After(5 * time.Second):
					t.Error("the engine's request was not canceled")
				}
				synctest.Wait()
				if l := owner.door.Loads()[0]; l.InFlight != 0 || l.Sessions == 0 {
					t.Errorf("the load afterward = %+v, want the session kept and nothing in flight", l)
				}
				b.closeConnections()
			})
		})
	}
}
