package door

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// burst lets users arrive at the same instant and counts where they land.
func (s *testCluster) burst(users int, door func(i int) *node) map[string]int {
	before := map[string]int{}
	for _, nd := range s.nodes {
		before[nd.name] = len(nd.door.Sessions(nil))
	}
	var wait sync.WaitGroup
	for i := range users {
		wait.Go(func() {
			b := s.browser()
			defer b.closeConnections()
			if a, err := b.do(door(i), "GET", "/", ""); err != nil || a.status != http.StatusOK {
				s.t.Errorf("user %d: %d %s %v, want 200", i, a.status, a.code, err)
			}
		})
	}
	wait.Wait()
	got := map[string]int{}
	for _, nd := range s.nodes {
		got[nd.name] = len(nd.door.Sessions(nil)) - before[nd.name]
	}
	return got
}

func checkThirds(t *testing.T, what string, got map[string]int, users int) {
	t.Helper()
	for name, n := range got {
		if n*300 < users*85 || n*300 > users*115 {
			t.Errorf("%s: %s got %d of %d, want a third within 15 %%: %v", what, name, n, users, got)
		}
	}
}

func TestBurstOfNewUsersIsSpreadEvenly(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	cases := []struct {
		name        string
		delay, work time.Duration
		doors       int
		users       int
	}{
		{"no delay", 0, 0, 3, 120},
		{"a network", time.Millisecond, 20 * time.Millisecond, 3, 120},
		{"a slow network", 20 * time.Millisecond, 0, 3, 120},
		{"slow engines", time.Millisecond, time.Second, 3, 120},
		{"through one door", time.Millisecond, 20 * time.Millisecond, 1, 120},
		{"through two doors", time.Millisecond, 20 * time.Millisecond, 2, 100},
		{"nobody answers in time", 60 * time.Millisecond, 0, 3, 120},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, 3, func(s *testCluster) {
				for _, nd := range s.nodes {
					nd.engine.on(func(http.ResponseWriter, *http.Request) { time.Sleep(c.work) })
				}
				time.Sleep(1500 * time.Millisecond)
				s.net.SetDelay(c.delay)
				checkThirds(t, "burst", s.burst(c.users, func(i int) *node { return s.nodes[i%c.doors] }), c.users)
			})
		})
	}
}

// A load report that arrives during a burst makes one engine look fuller than the others. That must not skew placement.
func TestLoadReportDuringBurstDoesNotSkewPlacement(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		for _, nd := range s.nodes {
			nd.engine.on(func(http.ResponseWriter, *http.Request) { time.Sleep(50 * time.Millisecond) })
		}
		s.net.SetDelay(time.Millisecond)
		time.Sleep(1500 * time.Millisecond)
		var wait sync.WaitGroup
		wait.Go(func() { time.Sleep(15 * time.Millisecond); s.reportOne(s.nodes[0]) })
		got := s.burst(120, func(i int) *node {
			time.Sleep(time.Duration(i) * 50 * time.Millisecond / 120)
			return s.nodes[i%3]
		})
		wait.Wait()
		checkThirds(t, "burst with a report", got, 120)
	})
}

// Under steady load through one door, the local engine gets a third of the sessions, like the other two.
func TestLocalEngineGetsEqualShareUnderLoad(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	intervals := []time.Duration{50 * time.Millisecond, 10 * time.Millisecond, 300 * time.Millisecond}
	for _, every := range testtier.Size(intervals[:1], intervals) {
		t.Run(fmt.Sprint(every), func(t *testing.T) {
			bubble(t, 3, func(s *testCluster) {
				for _, nd := range s.nodes {
					nd.engine.on(func(http.ResponseWriter, *http.Request) { time.Sleep(200 * time.Millisecond) })
				}
				s.net.SetDelay(time.Millisecond)
				const users = 300
				var wait sync.WaitGroup
				for range users {
					time.Sleep(every)
					wait.Go(func() {
						b := s.browser()
						defer b.closeConnections()
						for range 10 {
							b.ok(s.nodes[0], "/")
						}
					})
				}
				wait.Wait()
				got := map[string]int{}
				for _, nd := range s.nodes {
					got[nd.name] = len(nd.door.Sessions(nil))
				}
				checkThirds(t, "steady load", got, users)
			})
		})
	}
}

// An engine that has been busy for a while gets fewer new users, but a short spike makes no difference.
func TestBusyEnginesGetFewerNewSessions(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.change(func(c *Settings) { c.Traffic.HeadTimeout = time.Hour })
		busy, free := s.nodes[2], make(chan struct{})
		for _, nd := range s.nodes {
			nd.engine.on(func(_ http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/long" {
					<-free
				}
			})
		}
		s.operator(s.nodes[0], peer.StateDraining)
		s.operator(s.nodes[1], peer.StateDraining)
		b := s.browser()
		defer b.closeConnections()
		b.ok(busy, "/")
		s.operator(s.nodes[0], peer.StateActive)
		s.operator(s.nodes[1], peer.StateActive)
		var wait sync.WaitGroup
		for range 20 { // requests of one session
			wait.Go(func() { _, _ = b.client.Do(b.request(busy, "/long")) })
		}
		arrive := func() int {
			before := len(busy.door.Sessions(nil))
			for i := range 30 {
				time.Sleep(time.Second)
				c := s.browser()
				c.ok(s.nodes[i%3], "/")
				c.ok(s.nodes[i%3], "/style.css") // a second request returns the cookie, so the session is not dropped
				c.closeConnections()
			}
			return len(busy.door.Sessions(nil)) - before
		}
		time.Sleep(20 * time.Second)
		if n := arrive(); n > 3 {
			t.Errorf("a busy engine got %d of 30 sessions, want at most 3", n)
		}
		close(free)
		wait.Wait()
		time.Sleep(5 * time.Minute)
		if n := arrive(); n < 12 {
			t.Errorf("an engine that is idle again and has fewer sessions got %d of 30, want at least 12", n)
		}
	})
}

// slowReader delivers one byte a second.
type slowReader struct{ left int }

func (r *slowReader) Read(p []byte) (int, error) {
	if r.left == 0 {
		return 0, io.EOF
	}
	time.Sleep(time.Second)
	r.left--
	p[0] = 'x'
	return 1, nil
}

// pacedEngine takes 400 ms for each response and for each WebSocket message that is not a heartbeat.
func pacedEngine(w http.ResponseWriter, r *http.Request) {
	const work = 400 * time.Millisecond
	switch r.URL.Path {
	case "/ws":
		c, err := websocket.Accept(w, r, &websocket.AcceptOptions{InsecureSkipVerify: true})
		if err != nil {
			return
		}
		defer c.CloseNow()
		for {
			kind, b, err := c.Read(context.Background())
			if err != nil {
				return
			}
			if string(b) == "heartbeat" {
				time.Sleep(25 * time.Second) // a heartbeat gets no reply; the next message is the engine's own heartbeat
			} else {
				time.Sleep(work)
			}
			_ = c.Write(context.Background(), kind, append([]byte("echo "), b...))
		}
	case "/events", "/download":
		if r.URL.Path == "/events" {
			w.Header().Set("Content-Type", "text/event-stream")
		}
		for range 60 {
			_, _ = io.WriteString(w, "data: x\n\n")
			_ = http.NewResponseController(w).Flush()
			time.Sleep(time.Second)
		}
	case "/upload":
		_, _ = io.Copy(io.Discard, r.Body)
	case "/hang":
		<-r.Context().Done()
	case "/crash":
		panic(http.ErrAbortHandler)
	default:
		_, _ = io.Copy(io.Discard, r.Body)
		time.Sleep(work)
	}
}

// TestBusyTimeCountsOnlyWaitingForEngine checks the busy time that each kind of traffic causes, on every path to the engine.
func TestBusyTimeCountsOnlyWaitingForEngine(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	eachSecond := func(f func()) {
		for range 60 {
			time.Sleep(600 * time.Millisecond)
			f()
		}
	}
	dial := func(b *browser, at *node) *webSocketClient {
		c, _, err := b.dial(at, "/ws")
		testkit.OK(b.s.t, err)
		return c
	}
	for _, c := range []struct {
		name string
		busy int // the expected average busy time, in thousandths
		use  func(b *browser, at *node)
	}{
		{"requests", 400, func(b *browser, at *node) { eachSecond(func() { b.ok(at, "/") }) }},
		{"large posts", 400, func(b *browser, at *node) {
			eachSecond(func() { _, _ = b.do(at, http.MethodPost, "/", strings.Repeat("x", 100<<10)) })
		}},
		{"WebSocket messages", 400, func(b *browser, at *node) {
			c := dial(b, at)
			defer c.CloseNow()
			eachSecond(func() { c.say(b.s.t, "compute") })
		}},
		{"an idle WebSocket with heartbeats", 0, func(b *browser, at *node) {
			c := dial(b, at)
			defer c.CloseNow()
			for range 3 {
				_ = c.Write(context.Background(), websocket.MessageText, []byte("heartbeat"))
				<-c.heard
			}
		}},
		{"an event stream", 0, func(b *browser, at *node) { b.get(at, "/events") }},
		{"a long download", 0, func(b *browser, at *node) { b.get(at, "/download") }},
		{"a slow upload", 0, func(b *browser, at *node) {
			r := b.request(at, "/upload")
			r.Method, r.Body, r.ContentLength = http.MethodPost, io.NopCloser(&slowReader{60}), -1
			if resp, err := b.client.Do(r); err == nil {
				_ = resp.Body.Close()
			}
		}},
		{"requests that failed or were canceled", 0, func(b *browser, at *node) {
			b.get(at, "/crash")
			ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
			defer cancel()
			if resp, err := b.client.Do(b.request(at, "/hang").WithContext(ctx)); err == nil {
				_ = resp.Body.Close()
			}
			time.Sleep(10 * time.Minute)
		}},
	} {
		for _, path := range []string{"local fast", "local slow", "forwarded fast", "forwarded slow"} {
			t.Run(c.name+"/"+path, func(t *testing.T) {
				bubble(t, 2, func(s *testCluster) {
					s.change(func(c *Settings) { c.Traffic.HeadTimeout = 5 * time.Second })
					b, owner := s.bound()
					defer b.closeConnections()
					owner.engine.on(pacedEngine)
					s.slowPathOnly.Store(strings.HasSuffix(path, "slow"))
					at := s.nodes[0]
					if strings.HasPrefix(path, "local") {
						at = owner
					}
					var sum, samples int
					var sampler sync.WaitGroup
					done := make(chan struct{})
					sampler.Go(func() {
						for {
							select {
							case <-done:
								return
							case <-time.After(70 * time.Millisecond):
								sum, samples = sum+owner.door.Loads()[0].Usage.Busy, samples+1
							}
						}
					})
					c.use(b, at)
					close(done)
					sampler.Wait()
					if mean := sum / samples; mean < c.busy-25 || mean > c.busy+25 {
						t.Errorf("busy for %d permille of the time, want %d", mean, c.busy)
					}
				})
			})
		}
	}
}

// arrivals lets users come to all doors in turn, and counts them by engine.
func (s *testCluster) arrivals(users int, pause time.Duration) map[string]int {
	got := map[string]int{}
	for i := range users {
		b, at := s.browser(), s.nodes[i%len(s.nodes)]
		got[b.ok(at, "/").seen.Engine]++
		b.ok(at, "/style.css") // a second request returns the cookie, so the session is not dropped
		b.closeConnections()
		time.Sleep(pause)
	}
	return got
}

func (s *testCluster) signal(nd *node, signals placement.Signals) {
	s.mu.Lock()
	nd.signals = signals
	s.mu.Unlock()
	s.report()
}

func TestSaturatedEnginesAreTheLastResort(t *testing.T) {
	bubble(t, 5, func(s *testCluster) { // more than a door samples, so that a sample may hold only saturated engines
		healthy := s.nodes[4]
		for _, nd := range s.nodes[:4] {
			s.signal(nd, placement.Signals{Driver: 1000, DriverSignal: peer.SignalReport})
		}
		s.change(func(c *Settings) { c.Place.MaxSessionsPerEngine = 30 })
		if got := s.arrivals(30, 0); got[healthy.name] != 30 {
			t.Errorf("while one engine is not saturated: %v, want all 30 users there", got)
		}
		if got := s.arrivals(40, 50*time.Millisecond); len(got) != 4 || got[healthy.name] != 0 {
			t.Errorf("when that engine is full: %v, want the users spread over the other four", got)
		}
	})
}

// During a rolling upgrade, an engine whose agent measures nothing must not look idle compared with engines that are known to be
// busy.
func TestEngineWithoutLoadMeasurementsGetsEqualShareOfSessions(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.mu.Lock()
		s.nodes[0].unmeasured = true
		s.mu.Unlock()
		s.signal(s.nodes[1], placement.Signals{CPU: 700})
		s.signal(s.nodes[2], placement.Signals{CPU: 700})
		if got := s.arrivals(30, time.Second); got[s.nodes[0].name] != 10 {
			t.Errorf("users by engine: %v, want 10 on the older agent's", got)
		}
	})
}

func TestResponseNamesANodeThatWasRemovedMeanwhile(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.change(func(c *Settings) { c.ShowNode = true })
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(func(http.ResponseWriter, *http.Request) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.noView = true
		})
		if got := b.get(s.nodes[0], "/").header.Get(fieldNode); got != owner.name {
			t.Errorf("%s: %q, want %q", fieldNode, got, owner.name)
		}
		synctest.Wait()
	})
}
