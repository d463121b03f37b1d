package door

import (
	"net/http"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/fsm/peer"
)

// makeBusy marks the nodes' engines as busy and delays their responses for the given time.
func (s *site) makeBusy(until time.Duration, nodes ...*node) {
	free := time.Now().Add(until)
	for _, nd := range nodes {
		nd.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(time.Until(free))
			_, _ = w.Write([]byte(nd.name))
		})
		nd.engine.setHealth(peer.Unhealthy)
		nd.engine.set(func() { nd.engine.busy = true })
	}
	s.report()
}

// If every engine is busy, new users wait as they would without a door, and all doors still report healthy.
func TestNewcomersWaitForBusyEngines(t *testing.T) {
	bubble(t, 2, func(s *site) {
		s.makeBusy(time.Minute, s.nodes...)
		for _, at := range s.nodes {
			if a := s.browser().get(at, ownPath+statusWord); a.status != http.StatusOK {
				t.Errorf("the status page of %s: %d %s", at.name, a.status, a.body)
			}
		}
		began := time.Now()
		b := s.browser()
		defer b.leaveConnections()
		a := b.ok(s.nodes[0], "/")
		if took := time.Since(began); took < time.Minute-time.Second || took > time.Minute+time.Second {
			t.Errorf("it was answered after %s", took)
		}
		if again := b.ok(s.nodes[1], "/"); again.body != a.body {
			t.Errorf("the session was at %s and is at %s", a.body, again.body)
		}
	})
}

// An idle engine is preferred to a busy one, and an engine that fails its health check with errors does not count as busy.
func TestBusyEnginesAreTheLastChoice(t *testing.T) {
	bubble(t, 3, func(s *site) {
		s.makeBusy(time.Hour, s.nodes[:2]...)
		for range 10 {
			b := s.browser()
			if a := b.ok(s.nodes[0], "/"); a.seen.Engine != s.nodes[2].name {
				t.Errorf("a newcomer got %q", a.body)
			}
			b.leaveConnections()
		}
		for _, nd := range s.nodes {
			nd.engine.setHealth(peer.Unhealthy)
			nd.engine.set(func() { nd.engine.busy = false })
		}
		s.report()
		b := s.browser()
		defer b.leaveConnections()
		if a := b.get(s.nodes[0], "/"); a.code != page.NoEngine.Code {
			t.Errorf("with engines that answer wrongly: %d %s", a.status, a.code)
		}
		if a := b.get(s.nodes[0], ownPath+statusWord); a.status != http.StatusServiceUnavailable {
			t.Errorf("status page: %d", a.status)
		}
	})
}
