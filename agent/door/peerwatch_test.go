package door

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/fsm/peer"
)

// within checks that the time since began is between low and high.
func within(t *testing.T, began time.Time, low, high time.Duration) {
	t.Helper()
	if took := time.Since(began); took < low || took > high {
		t.Errorf("it took %s, want %s to %s", took, low, high)
	}
}

// hold sets session.hold. With 0, a session moves as soon as the door has detected the silence.
func (s *testCluster) hold(d time.Duration) { s.change(func(set *Settings) { set.Place.Hold = d }) }

// Without a hold, a request that waits on a pooled connection to a cut-off node moves without waiting for gossip.
func TestSessionLeavesIsolatedOwnerBeforeGossipReportsFailure(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.hold(0)
		b, owner := s.bound()
		defer b.closeConnections()
		s.net.Isolate(owner.host)
		began := time.Now()
		a := b.ok(s.nodes[0], "/")
		within(t, began, time.Second, 1400*time.Millisecond)
		if a.seen.Engine == owner.name || a.seen.Header.Get(fieldMovedFrom) != owner.name {
			t.Errorf("the engine saw %+v, want the session on another engine, with Moved-From", a.seen)
		}
		// Other sessions do not wait again for a node that is known to be lost.
		began = time.Now()
		for range 20 {
			c := s.browser()
			if a := c.ok(s.nodes[0], "/"); a.seen.Engine == owner.name {
				t.Error("a new session was placed on the unreachable node")
			}
			c.closeConnections()
		}
		within(t, began, 0, 100*time.Millisecond)
		s.net.HealAll()
		time.Sleep(2 * time.Second)
		if st, _ := s.nodes[0].door.peers.Reach(owner.id); st != peers.Reachable {
			t.Errorf("after the partition healed the node is %v, want reachable", st)
		}
	})
}

// A door that is cut off has no witnesses (other agents that probe a silent node for it), so it considers all nodes reachable until
// gossip decides. A new user must not wait for one remote engine after another.
func TestIsolatedDoorPlacesNewUsersLocally(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	// Without idle connections, the dial times out. With them, the request is sent and no error ever follows.
	for _, idle := range []int{0, 8} {
		bubble(t, 12, func(s *testCluster) {
			door := s.nodes[0]
			for _, nd := range s.others(door) {
				b := s.severalAt(door, nd, 1)[0]
				s.warm(door, nd, b, idle)
				b.closeConnections()
			}
			for _, nd := range s.others(door) {
				s.net.Cut(door.host, nd.host)
			}
			for range 20 {
				b, before, began := s.browser(), s.placements()["guessed"], time.Now()
				if a := b.ok(door, "/"); a.seen.Engine != door.name {
					t.Errorf("the session is on %s, want %s", a.seen.Engine, door.name)
				}
				within(t, began, 0, 25*time.Second) // two attempts, each with a wait in the dial queue, a dial and a check
				if n := s.placements()["guessed"] - before; n > 1 {
					t.Errorf("the door guessed %d engines, want at most one", n)
				}
				b.closeConnections()
			}
		})
	}
}

// Without a witness, a door abandons only a new user's GET or HEAD to a silent agent. Every other request keeps waiting.
func TestWithoutWitnessRequestsWaitForSilentOwner(t *testing.T) {
	const silence = 20 * time.Second
	for _, c := range []struct {
		name, method, body string
		hasCookie, cut     bool
	}{
		{"open session", http.MethodGet, "", true, true},
		{"first request is a POST", http.MethodPost, "", false, true},
		{"first request is a PUT", http.MethodPut, "", false, true},
		{"first request has a streamed body", http.MethodGet, strings.Repeat("x", 1<<20), false, true},
		{"slow engine of a responsive agent", http.MethodGet, "", false, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, 2, func(s *testCluster) {
				door, owner := s.nodes[0], s.nodes[1]
				s.slowPathOnly.Store(true) // only the slow path can abandon a request and send it elsewhere
				s.only(owner)
				b := s.browser()
				defer b.closeConnections()
				if c.hasCookie {
					b.ok(door, "/")
				}
				owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
					_, _ = io.Copy(io.Discard, r.Body)
					if c.cut {
						s.net.Cut(door.host, owner.host)
					}
					time.Sleep(silence)
					s.net.HealAll()
					w.WriteHeader(http.StatusNoContent)
				})
				before := s.requests()
				a, err := b.do(door, c.method, "/", c.body)
				if n := s.requests() - before; err != nil || a.status != http.StatusNoContent || n != 1 {
					t.Errorf("got %d %s, %v after %d requests to the engine, want 204 after one", a.status, a.code, err, n)
				}
			})
		})
	}
}

// In a cluster of three, the only witness may be a node that gossip suspects.
func TestSuspectedNodeCanBeAWitness(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.hold(0)
		b, owner := s.bound()
		defer b.closeConnections()
		for _, nd := range s.others(owner) {
			if nd != s.nodes[0] {
				s.gossip(nd, peer.StatusSuspect)
			}
		}
		s.net.Isolate(owner.host)
		began := time.Now()
		if a := b.ok(s.nodes[0], "/"); a.seen.Engine == owner.name {
			t.Errorf("the engine saw %+v, want the session moved to another engine", a.seen)
		}
		within(t, began, time.Second, 1400*time.Millisecond)
	})
}

// A pause shorter than node.fail_after moves no session, even if another door has just asked this one to be a witness.
func TestBriefOwnerPauseMovesNoSessionAtDoorActingAsWitness(t *testing.T) {
	for _, failAfter := range []time.Duration{1200 * time.Millisecond, 10 * time.Second} {
		bubble(t, 3, func(s *testCluster) {
			s.hold(0)
			s.change(func(set *Settings) { set.Place.NodeFailAfter = failAfter })
			first, second, owner := s.nodes[0], s.nodes[1], s.nodes[2]
			b := s.severalAt(second, owner, 1)[0]
			defer b.closeConnections()
			s.net.Cut(first.host, owner.host)
			defer s.net.HealAll()
			first.door.peers.Check(owner.id)
			time.Sleep(failAfter/4 - time.Millisecond) // wait until just before the first door asks its witness
			pause, began := failAfter*85/100, time.Now()
			time.AfterFunc(pause, owner.pause())
			if a := b.ok(second, "/"); a.seen.Engine != owner.name {
				t.Errorf("fail_after %s: a pause of %s moved the session after %s", failAfter, pause, time.Since(began))
			}
			time.Sleep(failAfter)
		})
	}
}

// A witness whose probe fails starts its own check, so that its users need not wait for one.
func TestWitnessStartsItsOwnReachabilityCheck(t *testing.T) {
	bubble(t, 5, func(s *testCluster) {
		s.hold(0)
		b, owner := s.bound()
		defer b.closeConnections()
		s.net.Isolate(owner.host)
		b.ok(s.nodes[0], "/")
		time.Sleep(650 * time.Millisecond)
		know := 0
		for _, nd := range s.others(owner) {
			if st, _ := nd.door.peers.Reach(owner.id); st == peers.Unreachable {
				know++
			}
		}
		if know < 4 {
			t.Errorf("%d doors consider the owner unreachable, want 4", know)
		}
	})
}

// A POST that may have been processed is not retried, and the user gets the error just as quickly.
func TestPostToIsolatedOwnerIsNotRetried(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.hold(0)
		b, owner := s.bound()
		defer b.closeConnections()
		s.net.Isolate(owner.host)
		before := s.requests()
		began := time.Now()
		a, err := b.do(s.nodes[0], http.MethodPost, "/order", "one")
		testkit.OK(t, err)
		within(t, began, time.Second, 1400*time.Millisecond)
		if a.status != http.StatusBadGateway || a.code != "connection_lost" {
			t.Errorf("POST to an isolated owner = %d %s, want 502 connection_lost", a.status, a.code)
		}
		if n := s.requests() - before; n != 0 {
			t.Errorf("engines got the POST %d times, want it not to be sent again", n)
		}
		s.net.HealAll()
	})
}

// A relayed POST that may have been processed is not retried either, although only the relay reports that the owner is lost.
func TestRelayedPostToIsolatedOwnerIsNotRetried(t *testing.T) {
	for method, want := range map[string]struct{ status, seen int }{
		http.MethodPost: {http.StatusBadGateway, 1}, http.MethodGet: {http.StatusOK, 2},
	} {
		bubble(t, 3, func(s *testCluster) {
			s.net.SetDelay(time.Millisecond)
			b, owner := s.bound()
			defer b.closeConnections()
			s.net.Cut(s.nodes[0].host, owner.host)
			defer s.net.HealAll()
			if a := b.ok(s.nodes[0], "/"); a.seen.Engine != owner.name {
				t.Fatalf("the session moved to %s, want it relayed", a.seen.Engine)
			}
			owner.engine.on(func(http.ResponseWriter, *http.Request) { s.net.Isolate(owner.host) })
			before := s.requests()
			a, err := b.do(s.nodes[0], method, "/order", "")
			if n := s.requests() - before; err != nil || a.status != want.status || n != want.seen {
				t.Errorf("%s = %d %s, %v after %d requests to engines, want %d after %d",
					method, a.status, a.code, err, n, want.status, want.seen)
			}
		})
	}
}

// requests returns the number of requests that all engines have received.
func (s *testCluster) requests() int {
	n := 0
	for _, nd := range s.nodes {
		n += nd.engine.requests()
	}
	return n
}

func TestSessionIsRelayedIfWitnessReachesOwner(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		s.net.Cut(s.nodes[0].host, owner.host)
		began := time.Now()
		a := b.ok(s.nodes[0], "/")
		within(t, began, time.Second, 1400*time.Millisecond)
		if a.seen.Engine != owner.name {
			t.Errorf("the session moved to %s, want it relayed", a.seen.Engine)
		}
		began = time.Now()
		if a = b.ok(s.nodes[0], "/"); a.seen.Engine != owner.name {
			t.Errorf("then the session moved to %s, want it relayed", a.seen.Engine)
		}
		within(t, began, 0, 50*time.Millisecond)
		s.net.HealAll()
		time.Sleep(2 * time.Second)
		if a = b.ok(s.nodes[0], "/"); a.seen.Engine != owner.name {
			t.Errorf("after the partition healed the engine saw %+v, want the same engine", a.seen)
		}
		if st, _ := s.nodes[0].door.peers.Reach(owner.id); st != peers.Reachable {
			t.Errorf("after the partition healed the node is %v, want reachable", st)
		}
	})
}

// With two nodes there is no witness, so a request waits until gossip decides or the node is back.
func TestTwoNodeClusterWaitsForSilentOwner(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		back := time.AfterFunc(10*time.Second, owner.pause())
		defer back.Stop()
		began := time.Now()
		if a := b.ok(s.nodes[0], "/"); a.seen.Engine != owner.name {
			t.Errorf("the engine saw %+v, want the session to stay", a.seen)
		}
		within(t, began, 10*time.Second, 10*time.Second)
	})
}

// pause blocks all requests from other agents to the node until resume is called.
func (nd *node) pause() (resume func()) {
	over := make(chan struct{})
	h := agentsFunc(func(inner http.Handler, w http.ResponseWriter, r *http.Request) {
		<-over
		inner.ServeHTTP(w, r)
	})
	nd.agents.Store(&h)
	return func() { nd.agents.Store(nil); close(over) }
}

// Even without a hold, a pause shorter than node.fail_after moves no session. A longer one does, and the node is used again afterward.
func TestSessionMovesOnlyIfPauseExceedsFailAfter(t *testing.T) {
	for _, c := range []struct {
		failAfter, pause time.Duration
		moves            bool
	}{
		{1200 * time.Millisecond, 900 * time.Millisecond, false},
		{1200 * time.Millisecond, 3 * time.Second, true},
		{10 * time.Second, 8 * time.Second, false},
		{10 * time.Second, 15 * time.Second, true},
	} {
		t.Run(fmt.Sprint(c.failAfter, " ", c.pause), func(t *testing.T) {
			bubble(t, 3, func(s *testCluster) {
				s.hold(0)
				s.change(func(set *Settings) { set.Place.NodeFailAfter = c.failAfter })
				b, owner := s.bound()
				defer b.closeConnections()
				time.AfterFunc(c.pause, owner.pause())
				began := time.Now()
				a := b.ok(s.nodes[0], "/")
				if moved := a.seen.Engine != owner.name; moved != c.moves {
					t.Errorf("the session moved: %v, want %v", moved, c.moves)
				}
				if c.moves {
					within(t, began, c.failAfter*8/10, c.failAfter*12/10)
				} else {
					within(t, began, c.pause, c.pause+50*time.Millisecond)
				}
				time.Sleep(c.pause + 2*time.Second)
				if st, _ := s.nodes[0].door.peers.Reach(owner.id); st != peers.Reachable {
					t.Errorf("after the pause the node is %v, want reachable", st)
				}
			})
		})
	}
}

// A slow engine keeps its sessions as long as its agent responds.
func TestSlowEngineKeepsItsSessions(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(40 * time.Second)
			w.WriteHeader(http.StatusTeapot)
		})
		began := time.Now()
		if a := b.get(s.nodes[0], "/"); a.status != http.StatusTeapot {
			t.Errorf("GET of a slow engine = %d %s, want its 418", a.status, a.code)
		}
		within(t, began, 40*time.Second, 40*time.Second)
	})
}

// A WebSocket is closed when its owner goes silent, so that the browser reconnects to another engine.
func TestWebSocketClosesWhenOwnerGoesSilent(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.hold(0)
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(echo)
		ws, _, err := b.dial(s.nodes[0], "/socket")
		testkit.OK(t, err)
		defer ws.CloseNow()
		time.Sleep(5 * time.Second) // everything is healthy for a while
		if n := s.nodes[0].door.sockets.count(); n != 1 {
			t.Fatalf("%d WebSockets are open before the fault, want 1", n)
		}
		s.net.Isolate(owner.host)
		began := time.Now()
		if code := <-ws.code; code != closeServiceRestart {
			t.Errorf("close code %d, want 1012", code)
		}
		within(t, began, time.Second, 1500*time.Millisecond)
		s.net.HealAll()
	})
}

// If only this door cannot reach the owner, a WebSocket gets 30 s to recover. Then the browser reconnects to the same engine
// through a relay.
func TestWebSocketOnBrokenLinkClosesAfterGracePeriodAndIsRelayed(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(echo)
		first, _, err := b.dial(s.nodes[0], "/socket")
		testkit.OK(t, err)
		defer first.CloseNow()
		time.Sleep(5 * time.Second)
		s.net.Cut(s.nodes[0].host, owner.host)
		began := time.Now()
		if code := <-first.code; code != closeServiceRestart {
			t.Errorf("close code %d, want 1012", code)
		}
		within(t, began, 30*time.Second, 32*time.Second)
		before := owner.engine.requests()
		second, _, err := b.dial(s.nodes[0], "/socket")
		testkit.OK(t, err)
		defer second.CloseNow()
		if n := owner.engine.requests() - before; n != 1 {
			t.Errorf("its engine got %d requests, want the WebSocket's", n)
		}
		select { // the WebSocket stays open although this door's probes keep failing
		case code := <-second.code:
			t.Errorf("the relayed WebSocket was closed with %d, want it open", code)
		case <-time.After(time.Minute):
		}
		s.net.HealAll()
	})
}

// An agent that is late with a probe but sends other data keeps its WebSockets. One that never responds to probes is lost anyway.
func TestLateProbeResponseDoesNotCloseActiveWebSocket(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.hold(0)
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(echo)
		ws, _, err := b.dial(s.nodes[0], "/socket")
		testkit.OK(t, err)
		defer ws.CloseNow()
		chatter := func(d time.Duration) {
			for range d / (400 * time.Millisecond) { // the gaps are long enough to trigger a probe
				ws.say(t, "still here")
				time.Sleep(400 * time.Millisecond)
			}
		}
		for range 5 {
			resume := owner.pause() // pauses requests, but not open WebSockets
			chatter(1600 * time.Millisecond)
			resume()
			chatter(time.Second)
		}
		select {
		case code := <-ws.code:
			t.Fatalf("the WebSocket was closed with %d, want it open", code)
		default:
		}
		if st, _ := s.nodes[0].door.peers.Reach(owner.id); st != peers.Reachable {
			t.Errorf("the node is %v, want reachable", st)
		}
		defer owner.pause()()
		began := time.Now()
		for {
			select {
			case code := <-ws.code:
				if code != closeServiceRestart {
					t.Errorf("close code %d, want 1012", code)
				}
				within(t, began, 1500*time.Millisecond, 2500*time.Millisecond)
				return
			case <-time.After(400 * time.Millisecond):
				_ = ws.Write(context.Background(), websocket.MessageText, []byte("still here"))
			}
		}
	})
}

// After a partition heals, the first probe may be stuck in TCP's backoff, and the witness's report is outdated. Neither may cause
// the door to declare an agent lost that is sending data again.
func TestAgentThatSendsDataStaysReachableDespiteStuckProbe(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.hold(0)
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(echo)
		ws, _, err := b.dial(s.nodes[0], "/socket")
		testkit.OK(t, err)
		defer ws.CloseNow()
		ws.say(t, "hello")
		defer owner.pause()()
		time.Sleep(time.Second)
		owner.agents.Store(nil) // requests that have already arrived stay blocked
		for range 10 {
			ws.say(t, "back again")
			time.Sleep(400 * time.Millisecond)
		}
		if st, _ := s.nodes[0].door.peers.Reach(owner.id); st != peers.Reachable {
			t.Errorf("the node is %v, want reachable", st)
		}
	})
}

// Data received before a node is cut off does not extend the timeout, which counts from the last byte.
func TestSilenceIsTimedFromOwnersLastByte(t *testing.T) {
	for phase := time.Duration(0); phase < 400*time.Millisecond; phase += 50 * time.Millisecond {
		bubble(t, 3, func(s *testCluster) {
			s.hold(0)
			b, owner := s.bound()
			defer b.closeConnections()
			owner.engine.on(echo)
			ws, _, err := b.dial(s.nodes[0], "/socket")
			testkit.OK(t, err)
			defer ws.CloseNow()
			for range 10 { // the gaps are long enough to trigger a probe
				ws.say(t, "hello")
				time.Sleep(400 * time.Millisecond)
			}
			ws.say(t, "hello")
			time.Sleep(phase)
			s.net.Isolate(owner.host)
			began := time.Now()
			if code := <-ws.code; code != closeServiceRestart {
				t.Errorf("close code %d, want 1012", code)
			}
			within(t, began, 700*time.Millisecond, 1500*time.Millisecond)
			s.net.HealAll()
		})
	}
}
