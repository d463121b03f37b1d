package door

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/retry"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// only is a placement rule that restricts new sessions to the engine of nd. A nil nd removes the restriction.
func (s *testCluster) only(nd *node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.narrow = nil
	if nd != nil {
		s.narrow = func(_ balancer.FilterRequest, cs []placement.Candidate) ([]placement.Candidate, string) {
			for _, c := range cs {
				if c.Engine == nd.engine.id {
					return []placement.Candidate{c}, ""
				}
			}
			return nil, "only"
		}
	}
}

// severalAt opens n sessions of different clients on a node's engine through a door.
func (s *testCluster) severalAt(at, nd *node, n int) []*browser {
	s.t.Helper()
	s.only(nd)
	defer s.only(nil)
	var out []*browser
	for range n {
		s.clients++
		b := s.browserAt(s.net.Host(fmt.Sprint("client", s.clients), fmt.Sprint("10.9.1.", s.clients)))
		b.ok(at, "/")
		b.ok(at, "/") // now the door has cached the cookie for this connection
		out = append(out, b)
	}
	return out
}

// warm leaves n idle connections to the owner's engine, so that the fast path has some.
func (s *testCluster) warm(at, owner *node, b *browser, n int) {
	owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(time.Second)
		w.WriteHeader(http.StatusNoContent)
	})
	defer owner.engine.on(nil)
	var wait sync.WaitGroup
	for range n {
		each := &browser{s: s, cookies: maps.Clone(b.cookies), client: b.client}
		wait.Go(func() { each.get(at, "/") })
	}
	wait.Wait()
}

func hang(_ http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	<-r.Context().Done()
}

func drop(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

// failOn returns a handler that passes the paths with a prefix to fail, and serves all others.
func failOn(prefix string, fail http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, prefix) {
			fail(w, r)
		}
	}
}

// work returns a different path for each number.
func work(i int) string { return fmt.Sprint("/work/", i) }

// onEveryPath runs f for each combination of fast or slow path and local or remote engine.
func onEveryPath(t *testing.T, f func(s *testCluster, at, owner *node)) {
	for _, slow := range []bool{false, true} {
		for _, far := range []bool{false, true} {
			t.Run(fmt.Sprintf("slow path %v, remote %v", slow, far), func(t *testing.T) {
				bubble(t, 3, func(s *testCluster) {
					s.slowPathOnly.Store(slow)
					s.change(func(set *Settings) { set.Traffic.HeadTimeout = 2 * time.Second })
					at, owner := s.nodes[0], s.nodes[0]
					if far {
						owner = s.nodes[1]
					}
					f(s, at, owner)
				})
			})
		}
	}
}

func (nd *node) circuit() circuit.Status { return nd.door.Circuit("app") }

// If an engine hangs, five requests time out and later ones fail immediately. No session opens on it or moves, and its first
// response closes the circuit.
func TestCircuitOfHangingEngineOpensAndRecovers(t *testing.T) {
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		bs := s.severalAt(at, owner, 2)
		s.warm(at, owner, bs[0], 8)
		// Five timeouts open the circuit.
		owner.engine.on(hang)
		seen := owner.engine.requests()
		for i := range 5 {
			if a, err := bs[i%2].do(at, http.MethodPost, work(i), "x"); err != nil || a.status != http.StatusGatewayTimeout {
				t.Fatalf("request %d: %d %s, %v, want 504", i, a.status, a.code, err)
			}
		}
		if got := owner.engine.requests() - seen; got != 5 {
			t.Errorf("the engine got %d requests, want 5", got)
		}
		// Requests now fail at once, and new sessions go elsewhere.
		began := time.Now()
		for _, b := range bs {
			a := b.get(at, "/")
			if a.status != http.StatusServiceUnavailable || a.code != "engine_circuit_open" || retryAfter(a) < 1 || retryAfter(a) > 6 {
				t.Errorf("GET with an open circuit = %d %s, Retry-After %q; want 503 engine_circuit_open and 1 to 6 s",
					a.status, a.code, a.header.Get("Retry-After"))
			}
		}
		if took := time.Since(began); took > 0 {
			t.Errorf("the refusals took %v, want no delay", took)
		}
		synctest.Wait()
		newcomers(s, at, owner)
		if got := owner.engine.requests() - seen; got != 5 {
			t.Errorf("the engine got %d more requests while its circuit was open, want none", got-5)
		}
		if h := owner.door.Loads()[0].Health; h != peer.Unhealthy {
			t.Errorf("the engine is reported as %s, want unhealthy", h)
		}
		// The engine recovers, and its sessions continue there.
		owner.engine.on(nil)
		time.Sleep(owner.circuit().Wait)
		for _, b := range bs {
			if a := b.ok(at, "/"); a.seen.Engine != owner.name || a.seen.Header.Get(fieldMovedFrom) != "" {
				t.Errorf("the session moved to %s, want it to stay", a.seen.Engine)
			}
			b.closeConnections()
		}
		synctest.Wait() // wait until the door has unregistered the requests, which it does after their last byte
		if n := owner.door.Loads()[0].InFlight; n != 0 {
			t.Errorf("%d requests are still counted, want none", n)
		}
		if st := owner.circuit(); st.State != circuit.Closed || owner.door.Loads()[0].Health != peer.Healthy {
			t.Errorf("the circuit after a response = %+v, want it closed and the engine healthy", st)
		}
	})
}

// newcomers opens several sessions through the door at, and checks that none of them opens on the engine of the node not.
func newcomers(s *testCluster, at, not *node) {
	s.t.Helper()
	for range 6 {
		b := s.browser()
		if a := b.ok(at, "/"); a.seen.Engine == not.name {
			s.t.Error("a new session opened on the engine whose circuit is open")
		}
		b.closeConnections()
	}
}

// If an engine fails quickly, existing sessions still reach it. Only new sessions go elsewhere.
func TestEngineThatDropsConnectionsKeepsSessionsButGetsNoNewOnes(t *testing.T) {
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		bs := s.severalAt(at, owner, 2)
		owner.engine.on(drop)
		seen := owner.engine.requests()
		for i := range 7 {
			if a, err := bs[i%2].do(at, http.MethodPost, work(i), "x"); err != nil || a.status != http.StatusBadGateway ||
				a.code != "connection_lost" {
				t.Fatalf("request %d: %d %s, %v, want 502 connection_lost", i, a.status, a.code, err)
			}
		}
		synctest.Wait()
		if got := owner.engine.requests() - seen; got != 9 {
			t.Errorf("the engine got %d requests, want the users' 7 and the agent's 2", got)
		}
		if st := owner.circuit(); st.State != circuit.Open || st.Holds {
			t.Fatalf("the circuit = %+v, want it open without blocking existing sessions", st)
		}
		owner.engine.on(nil)
		newcomers(s, at, owner)
		bs[0].ok(at, "/")
		if st := owner.circuit(); st.State != circuit.Closed {
			t.Errorf("the circuit after a response = %+v, want it closed", st)
		}
		for _, b := range bs {
			b.closeConnections()
		}
	})
}

// All new users may share an address, and ask for the same page. The agent's own request then shows that the engine is at fault.
func TestEngineThatFailsEverythingIsAvoidedEvenWithOneClientAndPath(t *testing.T) {
	for _, fail := range []http.HandlerFunc{drop, hang} {
		onEveryPath(t, func(s *testCluster, at, owner *node) {
			b := s.severalAt(at, owner, 1)[0]
			defer b.closeConnections()
			owner.engine.on(fail)
			for range 5 {
				_, _ = b.do(at, http.MethodPost, "/", "x")
			}
			time.Sleep(4 * time.Second) // for the timeout of that request
			if st := owner.circuit(); st.State != circuit.Open {
				t.Fatalf("the circuit = %+v, want it open", st)
			}
			newcomers(s, at, owner)
		})
	}
}

func TestPathThatCrashesDoesNotKeepARecoveredEngineOutOfService(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		nd := s.nodes[0]
		bs := s.severalAt(nd, nd, 2)
		nd.engine.on(drop)
		for i := range 5 {
			_, _ = bs[i%2].do(nd, http.MethodPost, work(i), "x")
			bs[i%2].closeConnections()
		}
		synctest.Wait() // for the agent's own requests
		nd.engine.on(failOn("/work", drop))
		time.Sleep(nd.circuit().Wait)
		b := s.browser()
		defer b.closeConnections()
		_, _ = b.do(nd, http.MethodPost, "/work", "x")
		synctest.Wait()
		if st := nd.circuit(); st.State != circuit.Closed || st.Opens != 2 {
			t.Errorf("the circuit after a probe for that path = %+v, want it reopened once and then closed", st)
		}
	})
}

func TestEngineThatCrashesOnUnknownPathsStaysInService(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		nd := s.nodes[0]
		bs := s.severalAt(nd, nd, 2)
		nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/" {
				drop(w, r)
			}
		})
		for i := range 12 {
			_, _ = bs[i%2].do(nd, http.MethodPost, work(i), "x")
			bs[i%2].closeConnections()
			synctest.Wait()
		}
		if st := nd.circuit(); st.Opens > 0 {
			t.Errorf("the circuit = %+v, want it never to have opened", st)
		}
	})
}

func TestCircuitCountsOnlyConsecutiveFailures(t *testing.T) {
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		bs := s.severalAt(at, owner, 2)
		s.warm(at, owner, bs[0], 16)
		for range 3 {
			owner.engine.on(drop)
			for i := range 4 {
				if a, err := bs[i%2].do(at, http.MethodPost, work(i), "x"); err != nil || a.status != http.StatusBadGateway {
					t.Fatalf("POST to a failing engine = %d %s, %v; want 502", a.status, a.code, err)
				}
			}
			owner.engine.on(nil)
			bs[0].ok(at, "/")
		}
		if st := owner.circuit(); st.Opens > 0 {
			t.Errorf("the circuit = %+v, want it never to have opened", st)
		}
		for _, b := range bs {
			b.closeConnections()
		}
	})
}

// While the circuit is open, the owner refuses placement queries, and its own door reports the reason.
func TestOpenCircuitRefusesNewSessions(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		s.change(func(set *Settings) { set.Traffic.HeadTimeout = 2 * time.Second })
		nd := s.nodes[0]
		bs := s.severalAt(nd, nd, 2)
		nd.engine.on(hang)
		for i := range 5 {
			bs[i%2].get(nd, work(i))
			bs[i%2].closeConnections()
		}
		if a := nd.door.owner.Offer(session.ID{9}, "app", placement.Load{}, session.Querier{}); a.OK || a.Reason != placement.CircuitOpen {
			t.Errorf("Offer = %+v, want a refusal for an open circuit", a)
		}
		c := nd.door.balancer.Engines(s.directory(nd), s.current().forBalancer(), "")[0]
		if ok, why := placement.Eligible(c, placement.Request{}); ok || why != placement.CircuitOpen {
			t.Errorf("Eligible = %v, %s; want false for an open circuit", ok, why)
		}
		b := s.browser()
		if a := b.get(nd, "/"); a.code != "no_engine" || !strings.Contains(a.body, "1 unhealthy") {
			t.Errorf("a new user gets %d %s %s, want no_engine with 1 unhealthy", a.status, a.code, a.body)
		}
		b.closeConnections()
		time.Sleep(nd.circuit().Wait)
		if a := nd.door.owner.Offer(session.ID{9}, "app", placement.Load{}, session.Querier{}); !a.OK {
			t.Errorf("Offer with a half-open circuit = %+v, want it accepted", a)
		}
	})
}

// A half-open circuit lets one request through as a probe. If that request fails, the next pause is longer.
func TestHalfOpenCircuitAllowsOneProbe(t *testing.T) {
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		bs := s.severalAt(at, owner, 2)
		owner.engine.on(hang)
		for i := range 5 {
			bs[i%2].get(at, work(i))
		}
		time.Sleep(owner.circuit().Wait)
		if st := owner.circuit(); st.State != circuit.HalfOpen {
			t.Fatalf("the circuit after its pause = %+v, want half-open", st)
		}
		seen := owner.engine.requests()
		answers := make(chan answer)
		go func() { answers <- bs[0].get(at, "/") }()
		synctest.Wait()
		if a := bs[1].get(at, "/"); a.code != "engine_circuit_open" {
			t.Errorf("GET during the probe = %d %s, want engine_circuit_open", a.status, a.code)
		}
		if a := <-answers; a.code != "engine_timeout" {
			t.Errorf("the probe: %d %s, want engine_timeout", a.status, a.code)
		}
		if got := owner.engine.requests() - seen; got != 1 {
			t.Errorf("the engine saw %d requests while half-open, want 1", got)
		}
		if st := owner.circuit(); st.State != circuit.Open || st.Wait < 7*time.Second || st.Opens != 2 {
			t.Errorf("the circuit after the failed probe = %+v, want it open again with a longer pause", st)
		}
		for _, b := range bs {
			b.closeConnections()
		}
	})
}

func TestCircuitIgnoresErrorResponsesAndClientFaults(t *testing.T) {
	fail := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) }
	cases := map[string]struct {
		handle http.HandlerFunc
		send   func(s *testCluster, at *node, bs []*browser, i int)
	}{
		"one client alone": {failOn("/work", drop), func(_ *testCluster, at *node, bs []*browser, i int) {
			_, _ = bs[0].do(at, http.MethodPost, work(i), "x")
		}},
		"one path that crashes": {failOn("/work", drop), func(_ *testCluster, at *node, bs []*browser, i int) {
			_, _ = bs[i%2].do(at, http.MethodPost, fmt.Sprint("/work?n=", i), "x")
		}},
		"one path that hangs": {failOn("/work", hang), func(_ *testCluster, at *node, bs []*browser, i int) { bs[i%2].get(at, "/work") }},
		"answers of 503":      {fail, func(_ *testCluster, at *node, bs []*browser, i int) { bs[i%2].get(at, "/") }},
		"clients that leave": {hang, func(_ *testCluster, at *node, bs []*browser, i int) {
			ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
			defer cancel()
			b := bs[i%2]
			_, _ = b.client.Do(b.request(at, "/").WithContext(ctx))
			time.Sleep(1500 * time.Millisecond)
		}},
		"bodies that stall": {hang, func(s *testCluster, at *node, bs []*browser, i int) {
			_, _ = s.raw(at, "POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 9\r\nCookie: "+cookieName+"="+
				bs[i%2].cookies[cookieName]+"\r\n\r\nx")
		}},
		"switched off": {drop, func(s *testCluster, at *node, bs []*browser, i int) {
			s.change(func(set *Settings) { set.Place.Circuit.Failures = 0 })
			_, _ = bs[i%2].do(at, http.MethodPost, "/", "x")
		}},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			onEveryPath(t, func(s *testCluster, at, owner *node) {
				s.change(func(set *Settings) { set.Traffic.BodyIdle = time.Second })
				bs := s.severalAt(at, owner, 2)
				owner.engine.on(c.handle)
				for i := range 12 {
					c.send(s, at, bs, i)
				}
				if st := owner.circuit(); st.State != circuit.Closed || st.Opens > 0 {
					t.Errorf("the circuit = %+v, want it never to have opened", st)
				}
				for _, b := range bs {
					b.closeConnections()
				}
			})
		})
	}
}

// The circuit is reset when an engine dies, because its replacement is a new process. Its sessions are handled like those of any
// dead engine.
func TestCircuitIsResetWhenEngineDies(t *testing.T) {
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		bs := s.severalAt(at, owner, 2)
		owner.engine.on(hang)
		for i := range 5 {
			bs[i%2].get(at, work(i))
		}
		owner.engine.die()
		if a := bs[0].ok(at, "/"); a.seen.Engine == owner.name {
			t.Error("the session of a dead engine stayed, want it moved")
		}
		owner.engine.on(nil)
		owner.engine.start(t)
		owner.engine.setHealth(peer.Healthy)
		if a := bs[1].ok(at, "/"); a.seen.Engine != owner.name {
			t.Errorf("after the restart the request reached %s, want the same engine", a.seen.Engine)
		}
		for _, b := range bs {
			b.closeConnections()
		}
	})
}

func TestClientKeyAvoidsEngineWithOpenCircuit(t *testing.T) {
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		bs := s.severalAt(at, owner, 2)
		owner.engine.on(hang)
		for i := range 5 {
			bs[i%2].get(at, work(i))
		}
		s.change(func(set *Settings) { set.Session.ClientKeyHeader = "X-Key" })
		for i := range 8 {
			b := s.browser()
			if a := b.ok(at, "/", "X-Key", strings.Repeat("k", i+1)); a.seen.Engine == owner.name {
				t.Error("a client key's session opened on the engine whose circuit is open")
			}
			b.closeConnections()
		}
		for _, b := range bs {
			b.closeConnections()
		}
	})
}

// An owner reports an open circuit with the refusal "busy", so that older doors without circuit breakers respond with 503.
func TestOwnerReportsOpenCircuitToOtherDoorsAsBusy(t *testing.T) {
	w := httptest.NewRecorder()
	p := &reply{w: w, r: httptest.NewRequest(http.MethodGet, "/", nil), now: time.Now}
	p.refuse(&session.Failure{Refusal: session.RefusedBusy, CircuitOpenFor: 1500 * time.Millisecond})
	if got := w.Header().Get(session.HeaderRefused); got != "engine_busy" {
		t.Errorf("refused as %q, want engine_busy", got)
	}
	f := refusalOf(&upstream.Response{Status: w.Code, Header: w.Header()})
	facts := retry.Facts{Failure: *f.On("a/app"), IsIntact: true}
	_, step := retry.Next(retry.Record{}, facts)
	if step.Do != retry.GiveUp || step.Problem.Code != "engine_circuit_open" || step.Problem.RetryAfter != 1500*time.Millisecond || f.Sent {
		t.Errorf("Next = %+v, want to give up with engine_circuit_open and a retry after 1.5s", step)
	}

	facts.IsOpening = true
	if _, step = retry.Next(retry.Record{}, facts); step.Do != retry.MoveSession {
		t.Errorf("Next for an opening session = %+v, want MoveSession", step)
	}
}

func TestOnlyTimeoutsAndLostConnectionsCountAgainstEngine(t *testing.T) {
	live, gone := context.Background(), context.Background()
	gone, leave := context.WithCancel(gone)
	leave()
	notSent := func(err error) error { return &upstream.NotSentError{Err: err} }
	limit := func(p upstream.Phase) error { return &upstream.TimeoutError{Phase: p} }
	cases := map[string]struct {
		ctx  context.Context
		err  error
		want circuit.Outcome
	}{
		"no connection in time":       {live, notSent(limit(upstream.PhaseDial)), circuit.Late},
		"no head in time":             {live, limit(upstream.PhaseHead), circuit.Late},
		"ended without an answer":     {live, fmt.Errorf("%w: %w", upstream.ErrNoAnswer, io.EOF), circuit.Lost},
		"ended within the head":       {live, io.ErrUnexpectedEOF, circuit.Lost},
		"refused":                     {live, notSent(syscall.ECONNREFUSED), circuit.Unclear},
		"other trouble with dialling": {live, notSent(syscall.EMFILE), circuit.Unclear},
		"the head did not go out":     {live, notSent(limit(upstream.PhaseSend)), circuit.Unclear},
		"the body stalled":            {live, limit(upstream.PhaseSend), circuit.Unclear},
		"the client's body broke":     {live, &upstream.BodyError{Err: io.ErrUnexpectedEOF}, circuit.Unclear},
		"not HTTP":                    {live, &upstream.BadAnswerError{Reason: "x"}, circuit.Unclear},
		"a field that cannot be sent": {live, upstream.ErrBadField, circuit.Unclear},
		"the client left":             {gone, fmt.Errorf("exchange ended: %w", context.Canceled), circuit.Unclear},
		"the client left, not sent":   {gone, notSent(context.Canceled), circuit.Unclear},
		"the pool is closed":          {live, notSent(upstream.ErrPoolClosed), circuit.Unclear},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			if got := session.Diagnose(c.ctx, c.err).Outcome(); got != c.want {
				t.Errorf("Outcome() = %v, want %v", got, c.want)
			}
		})
	}
}
