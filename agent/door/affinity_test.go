package door

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

func (v *visitor) get(s *testCluster, door *node) visit {
	return v.send(s, door, http.MethodGet, "/", nil)
}

// settleOn gives a visitor a session on a node, and then makes all other nodes more attractive.
func (s *testCluster) settleOn(v *visitor, nd *node) visit {
	s.t.Helper()
	for _, other := range s.others(nd) {
		s.operator(other, peer.StateDraining)
	}
	v.get(s, s.nodes[0])
	first := v.get(s, s.nodes[0])
	for range 12 {
		(&visitor{program: true}).send(s, nd, http.MethodPost, "/", nil)
	}
	for _, other := range s.others(nd) {
		s.operator(other, peer.StateActive)
	}
	if time.Sleep(2 * time.Second); first.engine != nd.name {
		s.t.Fatalf("the first session is on %q, want %s", first.engine, nd.name)
	}
	return first
}

// crowd makes sure that placement by load avoids a node.
func (s *testCluster) crowd(nd *node) {
	for range 30 {
		id, err := session.NewID(nd.door.cfg.Rand)
		testkit.OK(s.t, err)
		if l, refused := nd.door.owner.BeginRequest(context.Background(), session.Claim{Session: id, Engine: "app"}); refused == nil {
			l.End()
		}
	}
	time.Sleep(2 * time.Second)
}

func TestReturningUserGetsFormerEngineOnlyIfItMayServeThem(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	expire := func(*testCluster, *node, *visitor) { time.Sleep(2 * testIdle) }
	affinity := func(d time.Duration) func(*testCluster, *node, *visitor) {
		return func(s *testCluster, _ *node, _ *visitor) { s.change(func(c *Settings) { c.Session.Affinity = d }) }
	}
	restart := func(_ *testCluster, _ *node, v *visitor) { v.restartBrowser() }
	kill := func(_ *testCluster, nd *node, _ *visitor) { nd.engine.die(); time.Sleep(10 * time.Second) }
	type steps = []func(*testCluster, *node, *visitor)
	for name, tt := range map[string]struct {
		steps steps
		stays bool
	}{
		"after idleness":          {steps{expire}, true},
		"after a browser restart": {steps{restart}, true},
		"after both, and an agent restart": {steps{expire, restart, func(s *testCluster, nd *node, _ *visitor) {
			s.stopAgent(nd, true)
			s.startAgent(nd)
		}}, true},
		"after a missing page": {steps{expire, func(s *testCluster, _ *node, v *visitor) {
			v.send(s, s.nodes[0], http.MethodGet, "/missing", nil)
		}, restart}, true},
		"after the engine has restarted": {steps{expire, kill, func(s *testCluster, nd *node, _ *visitor) {
			nd.engine.start(s.t)
			nd.engine.setHealth(peer.Healthy)
		}}, true},
		"while a drain waits": {steps{expire, func(s *testCluster, nd *node, _ *visitor) {
			s.drainWaits.Store(true)
			s.operator(nd, peer.StateDraining)
		}}, true},
		"on a full engine": {steps{expire, func(_ *testCluster, nd *node, _ *visitor) {
			nd.engine.set(func() { nd.engine.max = 30 })
		}}, true},
		"on a draining node, while the session is open": {steps{restart, func(s *testCluster, nd *node, _ *visitor) {
			s.operator(nd, peer.StateDraining)
		}}, true},
		"against a rule, while the session is open": {steps{restart, func(s *testCluster, nd *node, _ *visitor) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.narrow = func(_ balancer.FilterRequest, cs []placement.Candidate) ([]placement.Candidate, string) {
				return slices.DeleteFunc(cs, func(c placement.Candidate) bool { return c.Engine.Node() == nd.id }), "rule"
			}
		}}, true},
		"on a busy engine": {steps{expire, func(_ *testCluster, nd *node, _ *visitor) {
			nd.engine.set(func() { nd.engine.busy, nd.engine.health = true, peer.Unhealthy })
		}}, true},
		"after being identified": {steps{restart, func(_ *testCluster, _ *node, v *visitor) { v.user = "ada" }}, true},
		"active beyond max_life without affinity": {steps{affinity(0), func(s *testCluster, _ *node, v *visitor) {
			for range testMaxLife/(5*time.Second) - 1 {
				time.Sleep(5 * time.Second)
				v.get(s, s.nodes[0])
			}
			time.Sleep(5 * time.Second)
		}}, true},

		"idle without affinity":    {steps{affinity(0), expire}, false},
		"after the affinity time":  {steps{func(*testCluster, *node, *visitor) { time.Sleep(testAffinity) }}, false},
		"on an unhealthy engine":   {steps{expire, func(_ *testCluster, nd *node, _ *visitor) { nd.engine.setHealth(peer.Unhealthy) }}, false},
		"while the engine is dead": {steps{expire, kill, restart}, false},
		"on a drained node whose agent has restarted": {steps{expire, func(s *testCluster, nd *node, _ *visitor) {
			s.operator(nd, peer.StateDraining)
			s.stopAgent(nd, false)
			s.startAgent(nd)
		}}, false},
		"after leaving": {steps{func(s *testCluster, _ *node, v *visitor) {
			kept := maps.Clone(v.jar)
			if v.send(s, s.nodes[0], http.MethodPost, "/usher/leave", nil); len(v.jar) > 0 {
				s.t.Errorf("after leaving, the browser has the cookies %v, want none", v.jar)
			}
			v.jar = kept
		}}, false},
		"after an operator has closed the session": {steps{func(_ *testCluster, nd *node, _ *visitor) {
			for _, open := range nd.door.Sessions(nil) {
				nd.door.CloseSession(open.ID, ending.Closed)
			}
		}}, false},
	} {
		t.Run(name, func(t *testing.T) {
			affinityBubble(t, 3, func(s *testCluster) {
				v, nd := &visitor{}, s.nodes[1]
				first := s.settleOn(v, nd)
				for _, step := range tt.steps {
					step(s, nd, v)
				}
				s.crowd(nd)
				if got := v.get(s, s.nodes[2]); got.status != http.StatusOK || (got.engine == nd.name) != tt.stays || got.session == first.session {
					t.Errorf("the user got %v after %v; want a new session, and the same engine: %t", got, first, tt.stays)
				}
			})
		})
	}
}

func TestBrowserReturnsAfterASingleRequest(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		s.change(func(c *Settings) { c.Session.IdleTimeout, c.Session.MaxLife = time.Hour, time.Hour })
		for _, idle := range []time.Duration{0, 3 * time.Minute} { // before and after the end of its trial
			v := &visitor{}
			first := v.get(s, s.nodes[0])
			v.restartBrowser()
			time.Sleep(idle)
			if s.crowd(s.named(first.engine)); v.get(s, s.nodes[0]).engine != first.engine {
				t.Errorf("after %v, the browser got another engine, want %s", idle, first.engine)
			}
		}
	})
}

func TestUsersOwnSessionDoesNotKeepThemOutOfAFullEngine(t *testing.T) {
	affinityBubble(t, 2, func(s *testCluster) {
		v := &visitor{}
		nd := s.named(v.get(s, s.nodes[0]).engine)
		nd.engine.set(func() { nd.engine.max = 1 })
		v.restartBrowser()
		if got := v.get(s, s.nodes[0]); got.engine != nd.name || len(nd.door.Sessions(nil)) != 1 {
			t.Errorf("the restarted browser got %v, want the only session of %s", got, nd.name)
		}
		poll, _ := nd.door.owner.BeginRequest(s.t.Context(), session.Claim{Session: nd.door.Sessions(nil)[0].ID, Engine: "app"})
		defer poll.End()
		time.Sleep(testMaxLife + 2*time.Second)
		if got := v.get(s, s.nodes[0]); got.engine != nd.name {
			t.Errorf("at max_life, with a request in progress, the user got %v, want %s", got, nd.name)
		}
	})
}

func TestNewDeviceReachesTheSessionThatItsUserHasUsedLast(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		laptop, nd := &visitor{user: "ada"}, s.nodes[1]
		s.settleOn(laptop, nd)
		s.operator(nd, peer.StateDraining)
		(&visitor{user: "ada"}).get(s, s.nodes[0]) // a later session on another engine
		s.operator(nd, peer.StateActive)
		time.Sleep(time.Second)
		laptop.get(s, s.nodes[0])
		time.Sleep(testIdle / 2)
		for _, when := range []string{"at first", "after another device has left"} {
			phone := &visitor{user: "ada"}
			if s.crowd(nd); phone.get(s, s.nodes[0]).engine != nd.name {
				t.Errorf("%s, a new device got another engine, want %s", when, nd.name)
			}
			phone.send(s, s.nodes[0], http.MethodPost, "/usher/leave", nil)
		}
	})
}

func TestUploadOfAnExpiredSessionReachesItsEngine(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		v, nd := &visitor{}, s.nodes[1]
		s.settleOn(v, nd)
		time.Sleep(2 * testIdle)
		got := v.send(s, s.nodes[0], http.MethodPost, "/", io.MultiReader(strings.NewReader("chunked")))
		if got.status != http.StatusOK || got.engine != nd.name {
			t.Errorf("the upload got %v, want the response of %s", got, nd.name)
		}
	})
}

func TestAnotherUsersCookiesGiveNoPreference(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		ada, nd := &visitor{user: "ada"}, s.nodes[1]
		s.settleOn(ada, nd)
		s.crowd(nd)
		for _, what := range []string{"all cookies", "the lasting cookie"} {
			if got := (&visitor{user: "bob", jar: maps.Clone(ada.jar)}).get(s, s.nodes[0]); got.engine == nd.name {
				t.Errorf("with %s of ada, bob got %v, want another engine than ada's", what, got)
			}
			ada.restartBrowser()
		}
	})
}

func TestUserReturnsToTheirEngineAfterSignOut(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		nd := s.nodes[1]
		s.settleOn(&visitor{user: "ada"}, nd)
		id := nd.door.Sessions(func(i session.Info) bool { return i.User == "ada" })[0].ID
		testkit.OK(s.t, s.nodes[0].door.endAt(s.t.Context(), nd.id, []session.ID{id}, true))
		s.crowd(nd)
		// The landing page opens an anonymous session elsewhere, before the user is identified.
		v := &visitor{}
		v.get(s, s.nodes[0])
		v.get(s, s.nodes[0])
		time.Sleep(2 * time.Second)
		v.restartBrowser()
		v.user = "ada"
		if got := v.get(s, s.nodes[0]); got.engine != nd.name || nd.door.HasSession(id) {
			t.Errorf("after a sign-out, the user got %v, want a new session on %s", got, nd.name)
		}
	})
}

func TestCleartextCookieLeadsToTheEngineAfterHTTPSIsTurnedOn(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		s.change(func(c *Settings) { c.Session.Affinity = 0 })
		v, nd := &visitor{}, s.nodes[1]
		first := s.settleOn(v, nd)
		s.crowd(nd)
		b := s.browser()
		defer b.closeConnections()
		b.cookies[cookieName] = v.jar[cookieName].Value
		got := b.ok(s.nodes[0], "/", "X-Forwarded-Proto", "https").body
		if engine, id, _ := strings.Cut(got, " "); engine != nd.name || id == first.session {
			t.Errorf("over HTTPS, the user got %q after %v; want the same engine, but a new session", got, first)
		}
	})
}

func TestLastingCookieIsHiddenFromEnginesAndKeepsTheFastPath(t *testing.T) {
	affinityBubble(t, 1, func(s *testCluster) {
		s.change(func(c *Settings) { c.Session.ClientKeyHeader = "" })
		v, nd := &visitor{}, s.nodes[0]
		v.get(s, nd)
		before := testutil.ToFloat64(nd.door.metrics.fastPath)
		v.get(s, nd)
		last := v.jar[cookieName+lastSuffix]
		if last == nil || time.Duration(last.MaxAge)*time.Second != testMaxLife+testAffinity || !last.HttpOnly {
			t.Fatalf("the lasting cookie is %v, want an HttpOnly one for max_life and the affinity", last)
		}
		nd.engine.set(func() {
			if got := nd.engine.last.Header.Get("Cookie"); got != "" {
				t.Errorf("the engine got the cookies %q, want none", got)
			}
		})
		if got := testutil.ToFloat64(nd.door.metrics.fastPath) - before; got != 1 {
			t.Errorf("%v requests took the fast path, want 1", got)
		}
	})
}

func TestSessionsWaitForAStoppedAgentOnlyIfItsEngineKeepsTheirWork(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	only := func(nd *node) map[peer.EngineID]bool { return map[peer.EngineID]bool{nd.engine.id: true} }
	for name, tt := range map[string]struct {
		change func(*peers.Directory, *node)
		hold   time.Duration
		waits  bool
	}{
		"ordinary engine":       {func(*peers.Directory, *node) {}, testHold, true},
		"replaced by a standby": {setNode(func(n *peers.NodeInfo) { n.State, n.Replaced = peer.StateStandby, true }), testHold, true},
		"no hold":               {func(*peers.Directory, *node) {}, 0, false},
		"built-in engine":       {func(d *peers.Directory, nd *node) { d.Builtin = only(nd) }, testHold, false},
		"drained engine":        {func(d *peers.Directory, nd *node) { d.Draining = only(nd) }, testHold, false},
		"drained node":          {setNode(func(n *peers.NodeInfo) { n.State = peer.StateDraining }), testHold, false},
		"removed node":          {func(d *peers.Directory, nd *node) { delete(d.Nodes, nd.id) }, testHold, false},
	} {
		for _, crash := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", crash=", crash), func(t *testing.T) {
				affinityBubble(t, 3, func(s *testCluster) {
					s.change(func(c *Settings) { c.Place.Hold = tt.hold })
					door, nd, v := s.nodes[0], s.nodes[1], &visitor{}
					s.settleOn(v, nd)
					s.stopAgent(nd, crash)
					s.mu.Lock()
					s.editDirectory = func(d *peers.Directory) { tt.change(d, nd) }
					s.mu.Unlock()
					began := time.Now()
					got := v.get(s, door)
					took := time.Since(began)
					if got.status != http.StatusOK || got.engine == nd.name || took > testHold+time.Second ||
						tt.waits && took < testHold || !tt.waits && took > time.Second {
						t.Errorf("the user got %v after %v; want another engine, and a wait for the hold: %t", got, took, tt.waits)
					}
				})
			})
		}
	}
}

func setNode(edit func(*peers.NodeInfo)) func(*peers.Directory, *node) {
	return func(d *peers.Directory, nd *node) {
		n := d.Nodes[nd.id]
		edit(&n)
		d.Nodes[nd.id] = n
	}
}

func TestUploadWaitsForARestartingAgent(t *testing.T) {
	for name, v := range map[string]*visitor{"cookie": {}, "key": {key: "k", program: true}} {
		t.Run(name, func(t *testing.T) {
			affinityBubble(t, 3, func(s *testCluster) {
				nd := s.nodes[1]
				first := s.settleOn(v, nd)
				s.stopAgent(nd, true)
				got := make(chan visit)
				go func() {
					got <- v.send(s, s.nodes[0], http.MethodPost, "/", io.MultiReader(strings.NewReader("chunked")))
				}()
				time.Sleep(testHold / 2)
				s.startAgent(nd)
				if v := <-got; v != first {
					t.Errorf("the upload got %v, want %v", v, first)
				}
			})
		})
	}
}

// startingEngine is an engine whose first health probe is pending while it is unhealthy.
type startingEngine struct{ *fakeEngine }

func (e startingEngine) Starting() bool { health, _ := e.Health(); return health == peer.Unhealthy }

func TestReturningUserWaitsForTheFirstProbeAfterARestart(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		v, nd := &visitor{}, s.nodes[1]
		s.settleOn(v, nd)
		time.Sleep(2 * testIdle)
		v.restartBrowser()
		s.stopAgent(nd, false)
		configure := s.configure
		s.configure = func(nd *node, c *Config) { configure(nd, c); c.Local = []session.Engine{startingEngine{nd.engine}} }
		nd.engine.setHealth(peer.Unhealthy)
		s.startAgent(nd)
		time.AfterFunc(2*time.Second, func() { nd.engine.setHealth(peer.Healthy) })
		if got := v.get(s, s.nodes[0]); got.engine != nd.name {
			t.Errorf("the user got %v, want %s", got, nd.name)
		}
	})
}

func TestUsersWaitUntilARestartedAgentKnowsItsEnginesButOnlyForTheHold(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, late := range []time.Duration{testHold / 2, 3 * testHold} {
		for name, v := range map[string]*visitor{"cookie": {}, "restarted browser": {}, "key": {key: "k", program: true}} {
			t.Run(fmt.Sprint(name, " ", late), func(t *testing.T) {
				affinityBubble(t, 3, func(s *testCluster) {
					nd := s.nodes[1]
					if s.settleOn(v, nd); name == "restarted browser" {
						v.restartBrowser()
					}
					s.freezeReports()
					s.stopAgent(nd, true)
					configure := s.configure
					s.configure = func(nd *node, c *Config) { configure(nd, c); c.Local, c.MoreEngines = nil, true }
					s.startAgent(nd)
					defer time.AfterFunc(late, func() {
						nd.door.SetEngines([]session.Engine{nd.engine})
						nd.door.EnginesComplete()
					}).Stop()
					if got := v.get(s, s.nodes[0]); got.status != http.StatusOK || (got.engine == nd.name) != (late < testHold) {
						t.Errorf("the user got %v, want %s only if it returns within the hold", got, nd.name)
					}
				})
			})
		}
	}
}

func TestNewKeysArePlacedByLoadAndOnOneEngine(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		s.crowd(s.nodes[1])
		for i := range 20 {
			v, got := &visitor{key: fmt.Sprint(i), program: true}, make([]visit, len(s.nodes))
			var running sync.WaitGroup
			for j, door := range s.nodes {
				running.Go(func() { got[j] = v.get(s, door) })
			}
			if running.Wait(); got[0].status != http.StatusOK || got[0].engine == s.nodes[1].name || got[1] != got[0] || got[2] != got[0] {
				t.Errorf("key %d got %v, want one session that avoids the crowded %s", i, got, s.nodes[1].name)
			}
		}
	})
}

func TestIssuedKeyTakesPrecedenceOverTheCookie(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		one, other := &visitor{}, &visitor{}
		s.settleOn(one, s.nodes[1])
		s.settleOn(other, s.nodes[2])
		for i, door := range s.nodes {
			key := fmt.Sprint("issued", i)
			want := one.send(s, door, http.MethodGet, "/init/"+key, nil)
			if got := (&visitor{key: key, jar: maps.Clone(other.jar)}).get(s, s.nodes[0]); got != want {
				t.Errorf("a key that was issued through %s got %v with another cookie, want %v", door.name, got, want)
			}
			one.key = ""
		}
		s.crowd(s.nodes[2])
		if other.key = "unknown"; other.get(s, s.nodes[0]).engine != s.nodes[2].name {
			t.Errorf("an unknown key got another engine, want that of the cookie, %s", s.nodes[2].name)
		}
	})
}

func TestIssuedKeyLeadsOnlyItsUserToTheSession(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		ada := &visitor{user: "ada", program: true}
		first := ada.send(s, s.nodes[0], http.MethodGet, "/init/issued", nil)
		for _, door := range s.nodes {
			if got := ada.get(s, door); got != first {
				t.Errorf("at %s, the issued key got %v, want %v", door.name, got, first)
			}
			if got := (&visitor{user: "bob", key: ada.key, program: true}).get(s, door); got.session == first.session {
				t.Errorf("at %s, another user got the session of the issued key", door.name)
			}
		}
		owner := s.named(first.engine).door
		if _, err := owner.ChooseMove(s.t.Context(), owner.Sessions(func(i session.Info) bool { return i.User == "ada" })[0].ID, nil); err == nil {
			t.Error("the session of an issued key can be moved, want a refusal, because the key would not follow")
		}
		if ada.send(s, s.nodes[1], http.MethodPost, "/init/replaced", nil); ada.get(s, s.nodes[2]) != first {
			t.Errorf("a key that replaces the first got another session, want %v", first)
		}
	})
}

func TestKnownKeyCostsNoQuery(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		v := &visitor{key: "k", program: true}
		s.settleOn(v, s.nodes[1])
		synctest.Wait() // A query may still be on its way to a node whose response was not needed.
		var queries atomic.Int32
		count := agentsFunc(func(inner http.Handler, w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == peers.QueryPath {
				queries.Add(1)
			}
			inner.ServeHTTP(w, r)
		})
		for _, nd := range s.nodes {
			nd.agents.Store(&count)
		}
		for range 10 {
			v.get(s, s.nodes[0])
		}
		if got := queries.Load(); got != 0 {
			t.Errorf("ten requests with a known key caused %d queries, want none", got)
		}
	})
}

func TestNewKeysDoNotWaitForANodeWhoseHoldHasEnded(t *testing.T) {
	for _, status := range []peer.Status{peer.StatusFailed, peer.StatusUnknown} {
		t.Run(string(status), func(t *testing.T) {
			affinityBubble(t, 2, func(s *testCluster) {
				s.net.Isolate(s.nodes[1].host)
				s.gossip(s.nodes[1], status)
				(&visitor{key: "first"}).get(s, s.nodes[0])
				time.Sleep(time.Minute)
				began := time.Now()
				if got := (&visitor{key: "later"}).get(s, s.nodes[0]); got.status != http.StatusOK || time.Since(began) > 0 {
					t.Errorf("a new key got %v after %v, want status 200 at once", got, time.Since(began))
				}
			})
		})
	}
}

func TestProgramReachesTheEngineOfItsUsersBrowser(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		s.change(func(c *Settings) { c.User = UserHeader("Authorization", false) })
		engineOf := func(agent string) string {
			b := s.browser()
			defer b.closeConnections()
			b.ok(s.nodes[0], "/", "Authorization", "Bearer ada", "User-Agent", agent)
			return strings.Fields(b.ok(s.nodes[0], "/", "Authorization", "Bearer ada", "User-Agent", agent).body)[0]
		}
		want := engineOf("Mozilla/5.0")
		if s.crowd(s.named(want)); engineOf("curl/8") != want {
			t.Errorf("the program got another engine, want that of the browser, %s", want)
		}
	})
}

func TestProgramWithJWTKeepsOneSessionButBrowsersGetTheirOwn(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		s.change(func(c *Settings) { c.User = UserHeader("Authorization", false) })
		for agent, want := range map[string]int{"curl/8": 1, "Mozilla/5.0": 3} {
			seen := map[string]bool{}
			for _, door := range s.nodes {
				b := s.browser()
				seen[b.ok(door, "/", "Authorization", "Bearer ada", "User-Agent", agent).body] = true
				b.closeConnections()
			}
			if len(seen) != want {
				t.Errorf("three requests of %s without cookies got the sessions %v, want %d", agent, seen, want)
			}
		}
	})
}

func TestSharedAccountIsBalancedAfterItsFirstFewBrowsers(t *testing.T) {
	for _, atOnce := range []bool{false, true} {
		affinityBubble(t, 3, func(s *testCluster) {
			s.change(func(c *Settings) { c.Session.IdleTimeout, c.Session.MaxLife = time.Hour, time.Hour })
			s.net.SetDelay(time.Millisecond)
			engines := make([]string, 60)
			var browsers sync.WaitGroup
			for i := range engines {
				browsers.Go(func() {
					v := &visitor{user: "kiosk"}
					v.get(s, s.nodes[i%3])
					engines[i] = v.get(s, s.nodes[i%3]).engine
				})
				if i < 4 || !atOnce {
					time.Sleep(time.Second)
				}
			}
			browsers.Wait()
			if first := slices.Compact(slices.Clone(engines[:4])); len(first) != 1 {
				t.Errorf("the first four devices reached %v, want one engine", first)
			}
			for _, nd := range s.nodes {
				if n := len(nd.door.Sessions(nil)); n > 45 || !atOnce && n > 25 {
					t.Errorf("at once = %t: %s has %d of the 60 browsers, want about a third", atOnce, nd.name, n)
				}
			}
		})
	}
}

func TestNameLeadsToItsEngineDespiteRequestsWithoutCookiesButNotIntoADrain(t *testing.T) {
	affinityBubble(t, 3, func(s *testCluster) {
		nd := s.nodes[1]
		s.settleOn(&visitor{user: "ada"}, nd)
		for range 12 {
			if got := (&visitor{user: "ada"}).get(s, s.nodes[0]); got.engine != nd.name {
				t.Fatalf("a request without a cookie got %v, want %s", got, nd.name)
			}
			time.Sleep(300 * time.Millisecond)
		}
		s.drainWaits.Store(true)
		s.operator(nd, peer.StateDraining)
		if got := (&visitor{user: "ada"}).get(s, s.nodes[0]); got.engine == nd.name {
			t.Errorf("during a drain, a further browser got %v, want another engine", got)
		}
	})
}
