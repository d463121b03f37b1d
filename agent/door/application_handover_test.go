package door

import (
	"maps"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// withNamedEngines runs f with a cluster whose engines are named after their nodes, so that each can be reassigned separately.
func withNamedEngines(t *testing.T, n int, f func(*testCluster)) {
	t.Helper()
	bubbleWith(t, n, func(nd *node, c *Config) {
		nd.engine.id, c.Local = peer.MakeEngineID(nd.id, nd.name), []session.Engine{namedEngine{nd.engine, nd.name}}
	}, f)
}

// giveGrafana assigns the named engines and the host grafana.example to the application grafana, and all other engines to the
// default application. If no engine is named, it removes grafana.
func (s *testCluster) giveGrafana(change func(*Settings), engines ...string) {
	s.change(func(c *Settings) {
		if c.applications = nil; len(engines) == 0 {
			return
		}
		own := *c
		own.Application = ApplicationSettings{Name: "grafana", Hosts: []string{"grafana.example"}}
		if change != nil {
			change(&own)
		}
		c.AddApplications([]*Settings{&own}, func(engine string) string {
			if slices.Contains(engines, engine) {
				return "grafana"
			}
			return ""
		})
	})
}

// parts sends concurrent requests, as an open page does. It returns the engines and sessions that served them, and the browser's
// cookies afterward.
func (b *browser) parts(at *node) (engines, sessions map[string]bool, cookies map[string]string) {
	var mu sync.Mutex
	var wait sync.WaitGroup
	engines, sessions, cookies = map[string]bool{}, map[string]bool{}, maps.Clone(b.cookies)
	for range 8 {
		one := &browser{s: b.s, cookies: maps.Clone(b.cookies), client: b.client, host: b.host}
		wait.Go(func() {
			a := one.ok(at, "/part")
			mu.Lock()
			defer mu.Unlock()
			engines[a.seen.Engine], sessions[a.seen.Header.Get(fieldSession)] = true, true
			maps.Copy(cookies, one.cookies)
		})
	}
	wait.Wait()
	return engines, sessions, cookies
}

func TestOldCookieDoesNotFollowMoveIntoAnotherApplication(t *testing.T) {
	withNamedEngines(t, 4, func(s *testCluster) {
		s.change(func(set *Settings) { set.Place.FailAfter = 0 })
		s.giveGrafana(nil, "n3")
		b := s.browser()
		defer b.closeConnections()
		first := b.ok(s.nodes[0], "/").seen.Engine
		late := &browser{s: s, cookies: maps.Clone(b.cookies), client: b.client}
		s.named(first).engine.die()
		second := b.ok(s.nodes[0], "/").seen.Engine
		s.giveGrafana(nil, "n3", second)
		if a := late.ok(s.nodes[0], "/"); slices.Contains([]string{first, second, "n3"}, a.seen.Engine) {
			t.Errorf("the session moved from %s to %s, and the old cookie reached %s; want the remaining engine of the default application", first, second, a.seen.Engine)
		}
	})
}

// TestConcurrentRequestsShareOneSessionAfterEngineChangesApplication checks that when engines or hosts are reassigned, all requests
// of an open page get the same new session. If the engine is reassigned with its host, the session continues.
func TestConcurrentRequestsShareOneSessionAfterEngineChangesApplication(t *testing.T) {
	all := []string{"n0", "n1", "n2", "n3", "n4"}
	others := func(engine string) []string {
		return slices.DeleteFunc(slices.Clone(all), func(e string) bool { return e == engine })
	}
	for _, c := range []struct {
		name          string
		host          string
		before, after func(engine string) []string // the engines of grafana before and after the reassignment
		goesOn        bool
	}{
		{"the engine is given away", "app.example", func(string) []string { return nil }, func(e string) []string { return []string{e} }, false},
		{"the host is", "grafana.example", func(string) []string { return nil }, others, false},
		{"both are", "grafana.example", func(string) []string { return nil }, func(e string) []string { return []string{e} }, true},
		{"the application is removed", "grafana.example", func(string) []string { return all[1:] }, func(string) []string { return nil }, true},
		{"its engine is given back", "grafana.example", func(string) []string { return all[1:] }, others, false},
	} {
		withNamedEngines(t, len(all), func(s *testCluster) {
			s.giveGrafana(nil, c.before("")...)
			b := s.browser()
			b.host = c.host
			defer b.closeConnections()
			first := b.ok(s.nodes[0], "/").seen
			s.giveGrafana(nil, c.after(first.Engine)...)
			engines, sessions, cookies := b.parts(s.nodes[0])
			if len(sessions) != 1 || sessions[first.Header.Get(fieldSession)] != c.goesOn || engines[first.Engine] != c.goesOn {
				t.Errorf("%s: after %s, the page reached %v in %d sessions; want one session (the same: %t)",
					c.name, first.Engine, engines, len(sessions), c.goesOn)
			}
			b.cookies = cookies
			if a := b.ok(s.nodes[1], "/"); !sessions[a.seen.Header.Get(fieldSession)] {
				t.Errorf("%s: the next door opened another session, want the same one", c.name)
			}
		})
	}
}

func TestDocumentSessionSurvivesAssignmentToAnApplication(t *testing.T) {
	withNamedEngines(t, 3, func(s *testCluster) {
		s.change(func(set *Settings) { set.Session.Scope = ScopeDocument })
		b := s.browser()
		b.host = "grafana.example"
		defer b.closeConnections()
		first := b.ok(s.nodes[0], "/doc/sales").seen
		s.giveGrafana(nil, "n0", "n1", "n2")
		for _, path := range []string{"/doc/sales", "/part"} {
			if a := b.ok(s.nodes[0], path); a.seen.Header.Get(fieldSession) != first.Header.Get(fieldSession) {
				t.Errorf("GET %s opened a new session on %s, want the old one on %s", path, a.seen.Engine, first.Engine)
			}
		}
	})
}

func TestRelayedRequestUsesItsApplicationsResponseTimeout(t *testing.T) {
	withNamedEngines(t, 3, func(s *testCluster) {
		s.change(func(c *Settings) { c.Traffic.HeadTimeout = 2 * time.Second })
		s.giveGrafana(func(own *Settings) { own.Traffic.HeadTimeout = time.Minute }, "n2")
		b := s.browser()
		b.host = "grafana.example"
		defer b.closeConnections()
		b.ok(s.nodes[0], "/")
		s.nodes[2].engine.on(func(w http.ResponseWriter, r *http.Request) {
			select {
			case <-time.After(20 * time.Second):
				w.WriteHeader(http.StatusOK)
			case <-r.Context().Done():
			}
		})
		s.net.Cut(s.nodes[0].host, s.nodes[2].host)
		defer s.net.HealAll()
		s.dropIdle(s.nodes[0])
		if a := b.get(s.nodes[0], "/"); a.status != http.StatusOK {
			t.Errorf("slow request through a relay = %d %s, want 200", a.status, a.code)
		}
	})
}
