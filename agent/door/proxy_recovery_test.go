package door

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// savingEngine hands over the request counts of a fakeEngine. A restore takes a second.
type savingEngine struct {
	*fakeEngine
	restores chan http.Header
}

func (e savingEngine) SessionStates(_ context.Context, _ string, each func(string, []byte)) (string, error) {
	e.mu.Lock()
	hits := maps.Clone(e.hits)
	e.mu.Unlock()
	for id, n := range hits {
		each(id, make([]byte, n))
	}
	return "", nil
}

func (e savingEngine) RestoreSession(_ context.Context, id string, state []byte, h http.Header) (bool, error) {
	e.restores <- h
	time.Sleep(time.Second)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.hits[id] = len(state)
	return true, nil
}

func TestRestoreComesBeforeEveryRequest(t *testing.T) {
	bubble(t, 3, func(s *site) {
		restores, from, to := make(chan http.Header, 10), s.nodes[0], s.nodes[1]
		for _, nd := range s.nodes {
			nd.door.SetEngines([]session.Engine{savingEngine{nd.engine, restores}})
		}
		s.change(func(c *Settings) {
			c.Session.SaveEvery, c.TrustedNetworks = time.Hour, prefixes("10.9.0.0/16")
			c.User, c.Assertion = UserHeader("X-Who", true), assertTold("X-Engine-User")
		})
		s.only(from)
		b := s.browser()
		defer b.leaveConnections()
		visit := func(b *browser, at *node) {
			a := b.ok(at, "/doc/a%20b", "X-Who", "ada", "X-Original-URL", "/.well-known/usher/sessions")
			if a.seen.Header.Get("X-Original-URL") != "" {
				t.Error("the user can replace the path")
			}
		}
		visit(b, from)
		s.operator(to, peer.StateActive)
		if _, err := s.moveOnRequest(from, to); err != nil {
			t.Fatal(err)
		}
		var requests sync.WaitGroup
		for _, at := range s.nodes {
			tab := b.late()
			requests.Go(func() { visit(tab, at) })
			time.Sleep(100 * time.Millisecond)
		}
		requests.Wait()
		visit(b, to)
		fast := s.fast()
		if visit(b, to); s.fast() == fast {
			t.Error("the session does not return to the fast path")
		}
		id := to.door.Sessions(nil)[0].ID.Short()
		to.engine.mu.Lock()
		defer to.engine.mu.Unlock()
		if n := to.engine.hits[id]; n != 6 || len(restores) != 1 {
			t.Fatalf("the engine counts %d of 6 requests after %d restores", n, len(restores))
		}
		if got := fmt.Sprint(<-restores); got != "map[X-Engine-User:[told ada] X-Usher-Document:[a+b]]" {
			t.Errorf("the restore had the headers %s", got)
		}
	})
}
