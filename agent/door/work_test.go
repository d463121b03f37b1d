package door

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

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
				time.Sleep(25 * time.Second) // and then the engine's own heartbeat follows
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

// TestWhatCountsAsWork checks the busy time that each kind of traffic causes, on every path to the engine.
func TestWhatCountsAsWork(t *testing.T) {
	eachSecond := func(f func()) {
		for range 60 {
			time.Sleep(600 * time.Millisecond)
			f()
		}
	}
	dial := func(b *browser, at *node) *talker {
		c, _, err := b.dial(at, "/ws")
		if err != nil {
			b.s.t.Fatal(err)
		}
		return c
	}
	for _, c := range []struct {
		name string
		busy int // on average, in permille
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
				bubble(t, 2, func(s *site) {
					s.change(func(c *Settings) { c.Traffic.HeadTimeout = 5 * time.Second })
					b, owner := s.bound()
					defer b.leaveConnections()
					owner.engine.on(pacedEngine)
					s.whole.Store(strings.HasSuffix(path, "slow"))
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
func (s *site) arrivals(users int, pause time.Duration) map[string]int {
	got := map[string]int{}
	for i := range users {
		b, at := s.browser(), s.nodes[i%len(s.nodes)]
		got[b.ok(at, "/").seen.Engine]++
		b.ok(at, "/style.css") // a session stays once its cookie has come back
		b.leaveConnections()
		time.Sleep(pause)
	}
	return got
}

func (s *site) signal(nd *node, signals placement.Signals) {
	s.mu.Lock()
	nd.signals = signals
	s.mu.Unlock()
	s.report()
}

func TestSaturatedEnginesAreTheLastResort(t *testing.T) {
	bubble(t, 5, func(s *site) { // more than a door samples, so that a sample may hold only saturated engines
		healthy := s.nodes[4]
		for _, nd := range s.nodes[:4] {
			s.signal(nd, placement.Signals{Driver: 1000, DriverSignal: peer.SignalReport})
		}
		s.change(func(c *Settings) { c.Place.MaxSessionsPerEngine = 30 })
		if got := s.arrivals(30, 0); got[healthy.name] != 30 {
			t.Errorf("while one engine is not saturated: %v", got)
		}
		if got := s.arrivals(40, 50*time.Millisecond); len(got) != 4 || got[healthy.name] != 0 {
			t.Errorf("when that engine is full: %v", got)
		}
	})
}

// During a rolling upgrade, an engine whose agent measures nothing must not look idle compared with engines that are known to be
// busy.
func TestOlderAgentsGetTheirShare(t *testing.T) {
	bubble(t, 3, func(s *site) {
		s.mu.Lock()
		s.nodes[0].unmeasured = true
		s.mu.Unlock()
		s.signal(s.nodes[1], placement.Signals{CPU: 700})
		s.signal(s.nodes[2], placement.Signals{CPU: 700})
		if got := s.arrivals(30, time.Second); got[s.nodes[0].name] != 10 {
			t.Errorf("users by engine: %v", got)
		}
	})
}

func TestResponseNamesANodeThatWasRemovedMeanwhile(t *testing.T) {
	bubble(t, 2, func(s *site) {
		s.change(func(c *Settings) { c.ShowNode = true })
		b, owner := s.bound()
		defer b.leaveConnections()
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
