package door

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestOverTrunks reruns the tests of failures between doors, with doors that use a trunk even for a single request. The harness
// detects this from the test's name. TestRequestsFollowMovesDuringNetworkFaults is omitted, because its seeds depend on the timing
// without trunks.
func TestOverTrunks(t *testing.T) {
	testtier.Cluster(t, "it repeats many other tests")
	// These tests simulate hours or send much data. Without the slow tier, they run without trunks only.
	long := []func(*testing.T){
		TestBodiesOfAllSizesArriveIntactBothWays, TestEngineMayPauseDuringAnyResponse,
		TestFastAndSlowPathsForwardIdenticalRequestsAndResponses,
	}
	runAgain(t, testtier.Size(nil, long)...)
	runAgain(t,
		TestClientDisconnectCancelsEngineRequest, TestClientThatReadsNothingIsDisconnected, TestEarlyHintsAndTrailersAreForwarded,
		TestEndlessResponsesEndWithSessionOrShutdown, TestEventSourceIsDisconnectedInsteadOfGetting503,
		TestFlushedDataReachesTheUserImmediately, TestLateProbeResponseDoesNotCloseActiveWebSocket,
		TestMovedSessionIsReachedThroughEveryDoor, TestNTLMConnectionIsPinnedToItsUser, TestNTLMLoginIsNeverSharedBetweenUsers,
		TestPostIsNotSentTwice, TestPostToIsolatedOwnerIsNotRetried, TestRequestBodiesReachTheEngineIntact,
		TestSessionLeavesIsolatedOwnerBeforeGossipReportsFailure, TestRestartedOwnerAdoptsSessionFromCookie,
		TestSessionIsRelayedIfWitnessReachesOwner, TestSessionLeavesDeadEngineAfterFailureTimeout,
		TestSessionMovesOnlyIfPauseExceedsFailAfter, TestSessionMovesWhenOwnerIsKilled, TestSessionsMoveWhileShutdownWaits,
		TestBriefOwnerPauseMovesNoSessionAtDoorActingAsWitness, TestShutdownWaitsForLoadBalancersAndRequests,
		TestSlowEngineKeepsItsSessions, TestSlowEngineTimesOut, TestStalledResponseEndsAfterIdleTimeout,
		TestFiguresAgreeWithWhatTheClientSaw,
		TestTruncatedResponseDoesNotLookComplete, TestUnsentPostMovesWithItsBody, TestWaitingRequestMovesAfterGossipAndHold,
	)
}

// trunkLine observes the first door's trunks and injects faults.
type trunkLine struct {
	dials, read atomic.Int64
	lost        atomic.Int64 // trunks drop all data if they are among the first this many that were dialed
	refused     atomic.Bool  // new trunks fail during the handshake
	rejected    atomic.Bool  // new trunks fail after the handshake, as TLS does for a bad client certificate
	slowOthers  atomic.Bool  // other connections between the doors take slowDial to open
}

const slowDial = 200 * time.Millisecond

type onTrunkLine struct {
	net.Conn
	line   *trunkLine
	number int64
}

func (c onTrunkLine) Write(p []byte) (int, error) {
	if c.line.rejected.Load() {
		time.AfterFunc(20*time.Millisecond, func() { _ = c.Close() })
		return len(p), nil
	}
	if c.number <= c.line.lost.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (c onTrunkLine) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.line.read.Add(int64(n))
	return n, err
}

// trunkCluster is a group of users of the first door with sessions on the second. The engine echoes each request after a short delay.
type trunkCluster struct {
	*testCluster
	line  *trunkLine
	owner *node
	users []*browser
}

func withTrunkUsers(t *testing.T, users int, f func(c *trunkCluster)) {
	t.Helper()
	line := new(trunkLine)
	bubbleWith(t, 2, func(_ *node, cfg *Config) {
		dial, dialOther := cfg.Peers.DialTrunk, cfg.Peers.Dial
		cfg.Peers.Dial = func(ctx context.Context, to peer.ID) (net.Conn, error) {
			if line.slowOthers.Load() {
				time.Sleep(slowDial)
			}
			return dialOther(ctx, to)
		}
		cfg.Peers.DialTrunk = func(ctx context.Context, to peer.ID) (net.Conn, error) {
			number := line.dials.Add(1)
			if line.refused.Load() {
				return nil, errors.New("no application protocol")
			}
			nc, err := dial(ctx, to)
			return onTrunkLine{nc, line, number}, err
		}
	}, func(s *testCluster) {
		c := &trunkCluster{testCluster: s, line: line, owner: s.nodes[1]}
		s.net.SetDelay(time.Millisecond)
		for range users {
			b := s.boundTo(c.owner)
			defer b.closeConnections()
			c.users = append(c.users, b)
		}
		c.owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			time.Sleep(10 * time.Millisecond)
			_, _ = io.WriteString(w, r.URL.Path)
		})
		f(c)
	})
}

// ask has each user send the given number of sequential requests, and returns the longest latency.
func (c *trunkCluster) ask(method string, requests int) time.Duration {
	var all sync.WaitGroup
	var mu sync.Mutex
	var slowest time.Duration
	for i, b := range c.users {
		all.Go(func() {
			time.Sleep(time.Duration(i) * time.Microsecond) // stagger the users, so that each request sees the earlier ones waiting
			for j := range requests {
				path, began := fmt.Sprintf("/%d/%d", i, j), time.Now()
				a, err := b.do(c.nodes[0], method, path, "")
				if err != nil || a.body != path && a.seen.Path != path {
					c.t.Errorf("%s %s = %d %s %.80q, %v; want the path echoed", method, path, a.status, a.code, a.body, err)
					return
				}
				mu.Lock()
				slowest = max(slowest, time.Since(began))
				mu.Unlock()
			}
		})
	}
	all.Wait()
	return slowest
}

// byTrunk sends requests and reports whether responses came over a trunk.
func (c *trunkCluster) byTrunk(requests int) bool {
	before := c.line.read.Load()
	c.ask(http.MethodGet, requests)
	return c.line.read.Load()-before > 100
}

func TestFewConcurrentRequestsUseNoTrunk(t *testing.T) {
	withTrunkUsers(t, 4, func(c *trunkCluster) {
		if c.byTrunk(20) || c.line.dials.Load() > 0 {
			t.Errorf("%d trunks were dialed, want none", c.line.dials.Load())
		}
	})
}

func TestManyConcurrentRequestsShareOneTrunk(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withTrunkUsers(t, 30, func(c *trunkCluster) {
		c.ask(http.MethodGet, 3)
		time.Sleep(10 * time.Minute) // let the trunk's streams and the other connections expire
		before := c.net.Conns()
		if !c.byTrunk(20) || c.line.dials.Load() != 1 {
			t.Errorf("%d bytes came by %d trunks, want responses on one trunk", c.line.read.Load(), c.line.dials.Load())
		}
		// Each user has a connection to the door and one to the engine.
		if between := (c.net.Conns()-before)/2 - 2*len(c.users); between > len(c.users)/2 {
			t.Errorf("%d connections were opened between the doors, want at most one for every two users", between)
		}
	})
}

func TestRefusedTrunkFallsBackAndIsRetried(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, how := range map[string]func(*trunkLine) *atomic.Bool{
		"an older version":    func(l *trunkLine) *atomic.Bool { return &l.refused },
		"after the handshake": func(l *trunkLine) *atomic.Bool { return &l.rejected },
	} {
		t.Run(name, func(t *testing.T) {
			withTrunkUsers(t, 30, func(c *trunkCluster) {
				how(c.line).Store(true)
				if c.ask(http.MethodPost, testtier.Size(10, 100)); c.line.dials.Load() != 1 {
					t.Errorf("a trunk was dialed %d times, want once", c.line.dials.Load())
				}
				how(c.line).Store(false)
				if time.Sleep(5 * time.Second); !c.byTrunk(5) {
					t.Error("no trunk was used after the agent accepted them again")
				}
			})
		})
	}
}

func TestLostTrunkDelaysOnlyItsOwnRequests(t *testing.T) {
	withTrunkUsers(t, 30, func(c *trunkCluster) {
		c.ask(http.MethodGet, 3)
		c.line.lost.Store(1)
		stuck := make(chan time.Duration)
		go func() { stuck <- c.ask(http.MethodGet, 1) }()
		time.Sleep(4 * time.Second)
		if took := c.ask(http.MethodGet, 1); took > time.Second {
			t.Errorf("later requests waited for %v, want at most 1s", took)
		}
		if took := <-stuck; took < 4*time.Second || took > 15*time.Second {
			t.Errorf("requests on the lost trunk waited for %v, want 4 to 15s", took)
		}
		if !c.byTrunk(5) {
			t.Error("no new trunk was opened")
		}
	})
}

// A POST that may have arrived is never retried, so none may be in flight when the owner closes its streams.
func TestOwnerShutdownLosesNoPostOnTrunk(t *testing.T) {
	withTrunkUsers(t, 30, func(c *trunkCluster) {
		c.change(func(set *Settings) { set.ShutdownDelay = time.Second })
		c.ask(http.MethodGet, 3)
		stopped := make(chan error)
		time.AfterFunc(105*time.Millisecond, func() { stopped <- c.owner.door.Shutdown(context.Background()) })
		c.ask(http.MethodPost, 30)
		if c.byTrunk(3) {
			t.Error("an agent that stops still gets requests by its trunk")
		}
		began := time.Now()
		if err := <-stopped; err != nil || time.Since(began) > time.Second {
			t.Errorf("Shutdown returned after %v with %v, want nil within 1s", time.Since(began), err)
		}
	})
}

func TestRequestsStopUsingTrunkAfterLargeResponses(t *testing.T) {
	withTrunkUsers(t, 30, func(c *trunkCluster) {
		c.ask(http.MethodGet, 3)
		c.owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(10 * time.Millisecond)
			_, _ = w.Write(make([]byte, 64<<10))
		})
		before := c.line.read.Load()
		var all sync.WaitGroup
		for i, b := range c.users {
			all.Go(func() {
				time.Sleep(time.Duration(i) * time.Microsecond)
				for range 4 {
					if a, err := b.do(c.nodes[0], http.MethodGet, "/", ""); err != nil || len(a.body) != 64<<10 {
						t.Errorf("GET = %d bytes, %v; want 64 KiB", len(a.body), err)
					}
				}
			})
		}
		all.Wait()
		synctest.Wait()
		if answers := (c.line.read.Load() - before) >> 16; answers == 0 || answers > int64(len(c.users)) {
			t.Errorf("%d large responses came over the trunk, want only those requested before the first one arrived", answers)
		}
	})
}

func TestRequestOverTrunkAllocatesNothing(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates memory")
	var line trunkLine
	p := newPairWith(t, func(c *Config) {
		dial := c.Peers.DialTrunk
		c.Peers.Crowd = 1
		c.Peers.DialTrunk = func(ctx context.Context, to peer.ID) (net.Conn, error) {
			nc, err := dial(ctx, to)
			return onTrunkLine{nc, &line, 1}, err
		}
	})
	v := p.visitor(t, 0)
	for end := time.Now().Add(time.Minute); line.read.Load() == 0; v.visit() {
		if time.Now().After(end) {
			t.Fatal("no request has taken a trunk")
		}
	}
	if n := v.allocations(); n > 0 {
		t.Errorf("%v allocations for a request, want none", n)
	}
}

// dialTrunks opens a trunk from each door to every other.
func (s *testCluster) dialTrunks() {
	for _, nd := range s.nodes {
		for _, other := range s.others(nd) {
			if w := nd.door.peers.To(other.id).Borrow(true); w != nil {
				s.t.Fatal("a new door has a connection")
			}
		}
	}
	synctest.Wait()
}
