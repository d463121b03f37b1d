package door

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// controlCalls counts the control calls to a node, in total and at their peak concurrency.
func (s *testCluster) controlCalls(nd *node) (calls, most func() int) {
	var mu sync.Mutex
	n, now, top := 0, 0, 0
	count := agentsFunc(func(inner http.Handler, w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == peers.QueryPath {
			mu.Lock()
			n++
			now++
			top = max(top, now)
			mu.Unlock()
			defer func() { mu.Lock(); now--; mu.Unlock() }()
		}
		inner.ServeHTTP(w, r)
	})
	nd.agents.Store(&count)
	get := func(p *int) func() int { return func() int { mu.Lock(); defer mu.Unlock(); return *p } }
	return get(&n), get(&top)
}

func TestConcurrentPlacementQueriesShareFewCalls(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		calls, most := s.controlCalls(s.nodes[1])
		time.Sleep(1500 * time.Millisecond)
		s.net.SetDelay(5 * time.Millisecond)
		before := calls()
		var wait sync.WaitGroup
		for i := range 100 {
			wait.Go(func() {
				id := fmt.Sprintf("%032x", i+1)
				as, err := s.nodes[0].door.balancer.QueryNode(context.Background(), s.nodes[1].id,
					balancer.Query{Session: id, Engines: []string{"app"}})
				if err != nil || len(as) != 1 || !as[0].OK || as[0].Engine != s.nodes[1].engine.id {
					t.Errorf("query %d = %+v, %v; want an acceptance", i, as, err)
				}
			})
		}
		wait.Wait()
		if n := calls() - before; n > 5 || most() > maxCalls {
			t.Errorf("100 queries took %d calls, %d at once; want at most 5, and 2 at once", n, most())
		}
		e := s.nodes[1].door.owner.Engines()["app"]
		if e.Reservations() != 100 {
			t.Errorf("the engine has %d reservations, want 100", e.Reservations())
		}
	})
}

func TestEachBatchedQueryGetsItsOwnResponse(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.nodes[1].engine.set(func() { s.nodes[1].engine.max = 3 })
		time.Sleep(1500 * time.Millisecond)
		s.net.SetDelay(5 * time.Millisecond)
		var mu sync.Mutex
		ok := 0
		var wait sync.WaitGroup
		for i := range 20 {
			wait.Go(func() {
				r := balancer.Query{Session: fmt.Sprintf("%032x", i+1), Engines: []string{"app", "app"}[:1+i%2]}
				as, err := s.nodes[0].door.balancer.QueryNode(context.Background(), s.nodes[1].id, r)
				if err != nil || len(as) != 1+i%2 {
					t.Errorf("query %d = %+v, %v; want one response for each engine", i, as, err)
					return
				}
				if as[0].OK {
					mu.Lock()
					ok++
					mu.Unlock()
				} else if as[0].Reason != placement.Full {
					t.Errorf("query %d = %+v, want an acceptance or the reason full", i, as[0])
				}
			})
		}
		wait.Wait()
		if ok != 3 {
			t.Errorf("%d queries were accepted, want 3", ok)
		}
		// An invalid query fails the whole call immediately.
		began := time.Now()
		if _, err := s.nodes[0].door.balancer.QueryNode(context.Background(), s.nodes[1].id,
			balancer.Query{Session: "?", Engines: []string{"app"}}); !errors.Is(err, balancer.ErrNoResponse) ||
			time.Since(began) > time.Second {
			t.Errorf("an invalid query = %v after %s, want ErrNoResponse at once", err, time.Since(began))
		}
		many := balancer.Query{Session: strings.Repeat("01", 16), Engines: slices.Repeat([]string{"app"}, maxQueryEngines+1)}
		if _, err := s.nodes[0].door.balancer.QueryNode(context.Background(), s.nodes[1].id, many); !errors.Is(err,
			balancer.ErrNoResponse) {
			t.Errorf("too many engines: %v, want ErrNoResponse", err)
		}
		if _, err := s.nodes[1].door.balancer.ServeQueries("",
			balancer.QueryBatch{Questions: make([]balancer.Query, maxBatch+1)}); err == nil {
			t.Error("ServeQueries accepted an oversized batch, want an error")
		}
		// The call returns as soon as its context is done.
		ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
		defer cancel()
		if _, err := s.nodes[0].door.balancer.QueryNode(ctx, s.nodes[1].id, balancer.Query{
			Session: strings.Repeat("02", 16), Engines: []string{"app"},
		}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("QueryNode past its deadline = %v, want DeadlineExceeded", err)
		}
	})
}

// A call that gets no response or an invalid one ends, and no longer counts toward the limit on concurrent calls.
func TestFailedPlacementCallDoesNotBlockLaterQueries(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		d, to := s.nodes[0].door, s.nodes[1]
		ask := func() ([]placement.Answer, error) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			return d.balancer.QueryNode(ctx, to.id, balancer.Query{Session: strings.Repeat("01", 16), Engines: []string{"app"}})
		}
		answer := func(h http.HandlerFunc) {
			f := agentsFunc(func(_ http.Handler, w http.ResponseWriter, r *http.Request) { h(w, r) })
			to.agents.Store(&f)
		}
		for _, body := range []string{`{}`, `{"answers":[]}`, `{"answers":[{"engines":[{"name":"app","ok":true}]},7]}`, `x`} {
			answer(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(body)) })
			if as, err := ask(); !errors.Is(err, balancer.ErrNoResponse) || as != nil {
				t.Errorf("QueryNode with the response %s = %+v, %v; want ErrNoResponse", body, as, err)
			}
		}
		answer(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
		})
		began := time.Now()
		if _, err := ask(); !errors.Is(err, balancer.ErrNoResponse) || time.Since(began) != session.CallTimeout {
			t.Errorf("a silent agent: %v after %s, want ErrNoResponse after CallTimeout", err, time.Since(began))
		}
		to.agents.Store(nil)
		if as, err := ask(); err != nil || len(as) != 1 {
			t.Errorf("QueryNode after the failures = %+v, %v; want one response", as, err)
		}
	})
}

// A door keeps a connection to every live agent, so that no query waits for a handshake.
func TestDoorKeepsConnectionToEveryLiveAgent(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		idle := func(from, to *node) int { return from.door.peers.To(to.id).Idle() }
		time.Sleep(2 * sweepEvery)
		for _, from := range s.nodes {
			for _, to := range s.others(from) {
				if idle(from, to) != 1 {
					t.Errorf("%s has %d idle connections to %s, want one", from.name, idle(from, to), to.name)
				}
			}
			if idle(from, from) != 0 {
				t.Errorf("%s has a connection to itself", from.name)
			}
		}
		calls, _ := s.controlCalls(s.nodes[1])
		time.Sleep(10 * time.Second)
		if n := calls(); n != 0 {
			t.Errorf("%d calls were made although the connections are warm, want none", n)
		}
		s.gossip(s.nodes[1], peer.StatusSuspect)
		_ = s.nodes[0].door.peers.To(s.nodes[1].id).CloseAll()
		time.Sleep(3 * sweepEvery)
		if idle(s.nodes[0], s.nodes[1]) != 0 {
			t.Error("the door warmed a connection to a suspected node")
		}
		s.gossip(s.nodes[1], peer.StatusAlive)
		s.nodes[0].door.peers.Drop(func(id peer.ID) bool { return id == s.nodes[1].id })
		time.Sleep(2 * sweepEvery)
		if idle(s.nodes[0], s.nodes[1]) != 1 {
			t.Error("the door warmed no connection to a node that has returned")
		}
	})
}

// TestDoorConnectsInAdvanceOnceToEachAgentWithEngines checks that a door keeps one connection to each agent with engines and does
// not keep redialing.
func TestDoorConnectsInAdvanceOnceToEachAgentWithEngines(t *testing.T) {
	var mu sync.Mutex
	dials := map[peer.ID]int{}
	var cold peer.ID
	bubbleWith(t, 3, func(nd *node, cfg *Config) {
		cold = cfg.Self // after all nodes are configured, cold is the last node
		directory, dial := cfg.Directory, cfg.Peers.Dial
		cfg.Directory = func() *peers.Directory {
			dir := *directory()
			dir.Engines = slices.DeleteFunc(slices.Clone(dir.Engines), func(c placement.Candidate) bool { return c.Engine.Node() == cold })
			return &dir
		}
		cfg.Peers.Dial = func(ctx context.Context, to peer.ID) (net.Conn, error) {
			mu.Lock()
			defer mu.Unlock()
			dials[to]++
			return dial(ctx, to)
		}
	}, func(s *testCluster) {
		time.Sleep(10 * time.Minute)
		mu.Lock()
		defer mu.Unlock()
		if a, b := dials[s.nodes[0].id], dials[s.nodes[1].id]; a != 2 || b != 2 || dials[cold] != 0 {
			t.Errorf("the agents with engines were dialed %d and %d times, and the one without %d times; want 2, 2 and 0",
				a, b, dials[cold])
		}
	})
}

// TestConnectingInAdvanceToHungAgentStartsNoReachabilityCheck makes an agent hang while the doors open connections to it in
// advance. No user is waiting for that agent, so no door may start a reachability check.
func TestConnectingInAdvanceToHungAgentStartsNoReachabilityCheck(t *testing.T) {
	for name, hang := range map[string]func(*testCluster, *node) (heal func()){
		"its answer is late": func(_ *testCluster, nd *node) func() { return nd.pause() },
		"its dial hangs": func(s *testCluster, nd *node) func() {
			s.net.Isolate(nd.host)
			return s.net.HealAll
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 3, func(s *testCluster) {
				from, slow := s.nodes[0], s.nodes[1]
				heal := hang(s, slow)
				checked := false
				for end := time.Now().Add(2 * warmFor); time.Now().Before(end); time.Sleep(watchInterval) {
					for _, nd := range s.nodes {
						checked = checked || nd.door.peers.Watching()
					}
				}
				heal()
				if checked {
					t.Error("a door has started a reachability check")
				}
				time.Sleep(2*peers.MaxCheckDelay + sweepEvery)
				if n := from.door.peers.To(slow.id).Idle(); n != 1 {
					t.Errorf("%d idle connections after the agent has recovered, want one", n)
				}
			})
		})
	}
}
