package door

import (
	"context"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// endless streams events, image parts or text until the client disconnects.
func endless(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/" {
		return
	}
	w.Header().Set("Content-Type", map[string]string{
		"/events": "text/event-stream; charset=utf-8", "/picture": "multipart/x-mixed-replace; boundary=x", "/log": "text/plain",
	}[r.URL.Path])
	for r.Context().Err() == nil {
		if _, err := io.WriteString(w, "data: x\n\n"); err != nil {
			return
		}
		w.(http.Flusher).Flush()
		select {
		case <-r.Context().Done():
		case <-time.After(time.Second):
		}
	}
}

// Like WebSockets, endless responses end when their session ends or the door stops.
func TestEndlessAnswersEnd(t *testing.T) {
	for _, how := range []struct {
		name string
		end  func(s *site, at, owner *node)
		most map[string]time.Duration // deadline for the response to end
	}{
		{"session closed", func(_ *site, _, owner *node) {
			for _, i := range owner.door.Sessions(nil) {
				owner.door.CloseSession(i.ID)
			}
		}, map[string]time.Duration{"/events": 0, "/picture": 0, "/log": closeTimeout + sweepEvery}},
		{"session too old", func(s *site, _, _ *node) {
			s.change(func(c *Settings) { c.Session.MaxLife = time.Second })
		}, map[string]time.Duration{"/events": 2 * sweepEvery}},
		{"user's door stops", func(_ *site, at, _ *node) { go func() { _ = at.door.Shutdown(context.Background()) }() },
			map[string]time.Duration{"/events": 0, "/picture": 0}},
		{"owner stops", func(_ *site, _, owner *node) { go func() { _ = owner.door.Shutdown(context.Background()) }() },
			map[string]time.Duration{"/events": 0}},
	} {
		t.Run(how.name, func(t *testing.T) {
			for path, most := range how.most {
				for _, whole := range []bool{false, true} {
					both(t, func(t *testing.T, s *site, b *browser, at, owner *node) {
						owner.engine.on(endless)
						b.ok(at, "/") // so that there is an idle connection
						s.whole.Store(whole)
						resp, err := b.client.Do(b.request(at, path))
						if err != nil {
							t.Fatal(err)
						}
						defer resp.Body.Close()
						time.Sleep(10 * time.Second)
						began := time.Now()
						how.end(s, at, owner)
						n, err := io.Copy(io.Discard, resp.Body)
						if took := time.Since(began); err == nil || n < 5 || took > most {
							t.Errorf("%s, whole way %v: ended after %s with %d bytes, %v", path, whole, took, n, err)
						}
						synctest.Wait()
					})
				}
			}
		})
	}
}

// A response in progress may finish after its session is closed, and other sessions are unaffected.
func TestClosedSessionFinishesAnswers(t *testing.T) {
	both(t, func(t *testing.T, s *site, b *browser, at, owner *node) {
		id := owner.door.Sessions(nil)[0].ID
		var other *browser
		for other == nil {
			if c := s.browser(); c.ok(s.nodes[0], "/").seen.Engine == owner.name {
				other = c
			} else {
				c.leaveConnections()
			}
		}
		defer other.leaveConnections()
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, "begin, ")
			w.(http.Flusher).Flush()
			wait := closeTimeout / 2
			if r.URL.Path == "/other" {
				wait = time.Hour
			}
			time.Sleep(wait)
			_, _ = io.WriteString(w, "end")
		})
		answers := make(chan string, 2)
		for path, who := range map[string]*browser{"/own": b, "/other": other} {
			go func() {
				a, err := who.do(at, http.MethodGet, path, "")
				if err != nil {
					t.Errorf("%s: %v", path, err)
				}
				answers <- a.body
			}()
		}
		synctest.Wait()
		owner.door.CloseSession(id)
		for range 2 {
			if a := <-answers; a != "begin, end" {
				t.Errorf("answer %q", a)
			}
		}
	})
}

// An EventSource gives up permanently after a 503, but reconnects if the connection closes without a response.
func TestEventSourceComesAgain(t *testing.T) {
	both(t, func(t *testing.T, _ *site, b *browser, at, owner *node) {
		owner.engine.die()
		if a := b.get(at, "/"); a.status != http.StatusServiceUnavailable {
			t.Errorf("a page: %d", a.status)
		}
		if a, err := b.do(at, http.MethodGet, "/", "", "Accept", "text/event-stream"); err == nil {
			t.Errorf("an EventSource got %d %s", a.status, a.code)
		}
		owner.engine.start(t)
		owner.engine.setHealth(peer.Healthy)
		if a, err := b.do(at, http.MethodGet, "/", "", "Accept", "text/event-stream"); err != nil || a.status != http.StatusOK {
			t.Errorf("once the engine is back: %d, %v", a.status, err)
		}
	})
}
