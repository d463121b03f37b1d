package door

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/session"
)

// savingEngine is a fakeEngine that saves and restores each session's request count as its state. A restore takes a second.
type savingEngine struct {
	*fakeEngine
	restores chan http.Header
}

func (e savingEngine) SessionStates(ctx context.Context, _ string, each func(string, []byte, string)) (string, error) {
	e.mu.Lock()
	hits := maps.Clone(e.hits)
	e.mu.Unlock()
	for id, n := range hits {
		each(id, make([]byte, n), "")
	}
	return e.SessionsCursor(ctx, "")
}

func (e savingEngine) SessionsCursor(context.Context, string) (string, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return fmt.Sprintf("%d-0", e.starts), nil
}

func (e savingEngine) RestoreSession(_ context.Context, id string, state []byte, h http.Header) (bool, error) {
	e.restores <- h
	time.Sleep(time.Second)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.hits[id] = len(state)
	return true, nil
}

func TestStateIsRestoredBeforeAnyRequestIsServed(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		restores, from, to := make(chan http.Header, 10), s.nodes[1], s.nodes[0]
		for _, nd := range s.nodes {
			nd.door.SetEngines([]session.Engine{savingEngine{nd.engine, restores}})
		}
		s.change(func(c *Settings) {
			c.Session.SaveEvery, c.TrustedNetworks = time.Hour, prefixes("10.9.0.0/16")
			c.User, c.Assertion = UserHeader("X-Who", true), assertTold("X-Engine-User")
		})
		s.only(from)
		b := s.browser()
		defer b.closeConnections()
		visit := func(b *browser, at *node) {
			a := b.ok(at, "/doc/a%20b", "X-Who", "ada", "X-Original-URL", "/.well-known/usher/sessions")
			if a.seen.Header.Get("X-Original-URL") != "" {
				s.t.Error("the engine got X-Original-URL, want it dropped")
			}
		}
		visit(b, from)
		s.only(to)
		_, err := s.moveOnRequest(from, to)
		testkit.OK(s.t, err)
		var requests sync.WaitGroup
		for _, at := range s.nodes {
			tab := b.late()
			requests.Go(func() { visit(tab, at) })
			time.Sleep(100 * time.Millisecond)
		}
		requests.Wait()
		visit(b, to)
		synctest.Wait()
		fast := s.fast()
		visit(b, to)
		if synctest.Wait(); s.fast() == fast {
			s.t.Error("the session does not return to the fast path")
		}
		id := to.door.Sessions(nil)[0].ID.Short()
		to.engine.mu.Lock()
		defer to.engine.mu.Unlock()
		if n := to.engine.hits[id]; n != 6 || len(restores) != 1 {
			s.t.Fatalf("the engine counts %d requests after %d restores, want 6 after 1", n, len(restores))
		}
		if got := fmt.Sprint(<-restores); got != "map[X-Engine-User:[told ada] X-Usher-Document:[a+b]]" {
			s.t.Errorf("the restore had the headers %s, want only the user and the document", got)
		}
	})
}

// An engine restarts so quickly that it is never marked as dead. The user's next request arrives before the agent has polled the engine
// for session states again. The session's state must still be restored before that request reaches the engine.
func TestStateIsRestoredAfterEngineRestartThatHealthCheckMissed(t *testing.T) {
	for name, next := range map[string]func(s identityCluster, b *browser) seen{
		"a request":       func(s identityCluster, b *browser) seen { return b.ok(s.nodes[0], "/").seen },
		"at another door": func(s identityCluster, b *browser) seen { return b.ok(s.nodes[1], "/").seen },
		"a WebSocket":     func(s identityCluster, b *browser) seen { return b.ok(s.nodes[0], "/", handshakeFields()...).seen },
		"a POST": func(s identityCluster, b *browser) seen {
			a, _ := b.do(s.nodes[0], http.MethodPost, "/", "click") // a failed request is reported below as a state with 0 requests
			return a.seen
		},
		"on a new user's connection": func(s identityCluster, b *browser) seen {
			other := s.browser()
			defer other.closeConnections()
			other.ok(s.nodes[0], "/")
			return b.ok(s.nodes[0], "/").seen
		},
		"a WebSocket through a proxy": nil,
	} {
		sharedBubble(t, identitySources()[0], func(s identityCluster) {
			s.change(func(c *Settings) { c.Session.SaveEvery = 5 * time.Second })
			s.only(s.nodes[0])
			b, e := s.browser(), s.nodes[0].engine
			defer b.closeConnections()
			for range 3 {
				b.ok(s.nodes[0], "/")
			}
			time.Sleep(2 * time.Second)
			if next == nil { // simulate a restart behind a proxy, which keeps the connections open
				e.set(func() { clear(e.hits); e.starts++ })
				next = func(s identityCluster, b *browser) seen { return b.ok(s.nodes[0], "/", handshakeFields()...).seen }
			} else {
				e.stop()
				e.start(t)
			}
			synctest.Wait()
			if got := next(s, b).Hits; got != 4 {
				t.Errorf("%s: the restarted engine counts %d requests, want 4", name, got)
			}
		})
	}
}
