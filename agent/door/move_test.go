package door

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// moveOnRequest moves a node's only session as an operator would, to one of among or else to any node.
func (s *testCluster) moveOnRequest(from *node, among ...*node) (peer.EngineID, error) {
	s.t.Helper()
	var engines []peer.EngineID
	for _, nd := range among {
		engines = append(engines, nd.engine.id)
	}
	id := from.door.Sessions(nil)[0].ID
	to, err := from.door.ChooseMove(context.Background(), id, engines)
	if err == nil {
		_, err = from.door.MoveSession(context.Background(), id, to, ending.Moved)
	}
	return to, err
}

// late returns a copy of the browser that keeps its current cookies.
func (b *browser) late() *browser {
	return &browser{s: b.s, cookies: maps.Clone(b.cookies), client: b.client, host: b.host}
}

// owners returns the names of the nodes that have the session.
func (s *testCluster) owners(id session.ID) []string {
	var out []string
	for _, nd := range s.nodes {
		if nd.door.HasSession(id) {
			out = append(out, nd.name)
		}
	}
	return out
}

// TestMovedSessionIsReachedThroughEveryDoor checks that the user keeps the session and reaches the new engine through every door,
// even with the old cookie.
func TestMovedSessionIsReachedThroughEveryDoor(t *testing.T) {
	for at := range 3 {
		bubble(t, 4, func(s *testCluster) {
			b, owner := s.bound()
			defer b.closeConnections()
			owner.engine.on(echo)
			ws, _, err := b.dial(s.nodes[at], "/ws")
			testkit.OK(t, err)
			defer func() { _ = ws.CloseNow() }()
			ws.say(t, "hello")
			owner.engine.on(nil)
			before, old := owner.door.Sessions(nil)[0], b.late()

			// The move closes the WebSocket, so that the browser reconnects.
			to, err := s.moveOnRequest(owner)
			if err != nil || to == owner.engine.id {
				t.Fatalf("moved to %q: %v, want another engine", to, err)
			}
			if code := <-ws.code; code != closeServiceRestart {
				t.Errorf("the WebSocket was closed with %d, want 1012", code)
			}
			// Both cookies lead to the new engine through every door.
			first := b.ok(s.nodes[at], "/")
			if first.seen.Engine == owner.name || first.seen.Header.Get(fieldMovedFrom) != owner.name ||
				!strings.HasPrefix(before.ID.String(), first.seen.Header.Get(fieldSession)) {
				t.Errorf("after the move from %s the engine saw %+v, want the same session on another engine, with Moved-From",
					owner.name, first.seen)
			}
			for _, door := range s.nodes {
				for name, browser := range map[string]*browser{"new": b, "old": old.late()} {
					if a := browser.ok(door, "/"); a.seen.Engine != first.seen.Engine {
						t.Errorf("the %s cookie at %s reached %s, want %s", name, door.name, a.seen.Engine, first.seen.Engine)
					}
				}
				if door.door.moves.Concern(balancer.Binding{Session: before.ID, Engine: owner.engine.id}) {
					t.Errorf("%s has recorded the move, want only the old owner to know of it", door.name)
				}
			}
			// Only the new owner has the session, with its history.
			if got := s.owners(before.ID); !slices.Equal(got, []string{first.seen.Engine}) {
				t.Errorf("the session is on %v, want only the new engine", got)
			}
			now := s.named(first.seen.Engine).door.Sessions(nil)[0]
			if !now.Created.Equal(before.Created) || now.Moved == nil || now.Moved.From != owner.engine.id ||
				now.Moved.Why != session.MovedOnRequest || now.Door != before.Door {
				t.Errorf("the session was %+v and is %+v, want the same start and door, and the operator's move recorded", before, now)
			}
		})
	}
}

func TestImpossibleMoveIsExplainedAndClosesNothing(t *testing.T) {
	for name, c := range map[string]struct {
		happens func(s *testCluster, owner, to *node)
		any     string // the message if no target is given and all other engines are in the same state
		that    string
	}{
		"full": {func(s *testCluster, _, to *node) { to.engine.set(func() { to.engine.max = 1 }); s.fill(to) },
			"no other engine accepts the session: 1 full", "is full"},
		"draining": {func(s *testCluster, owner, to *node) {
			s.operator(owner, peer.StateDraining)
			s.operator(to, peer.StateDraining)
		}, "no other engine accepts the session: 1 draining", "is draining"},
		"standby": {func(s *testCluster, _, to *node) { s.operator(to, peer.StateStandby) }, "no other engine accepts the session: 1 standby", "is on standby"},
		"dead":    {func(_ *testCluster, _, to *node) { to.engine.setHealth(peer.Dead) }, "no other engine accepts the session: 1 dead", "is not running"},
		"lost":    {func(s *testCluster, _, to *node) { s.gossip(to, peer.StatusFailed) }, "no other engine accepts the session: 1 unreachable", "is unreachable"},
		"rule": {func(s *testCluster, _, to *node) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.narrow = func(_ balancer.FilterRequest, cs []placement.Candidate) ([]placement.Candidate, string) {
				return slices.DeleteFunc(slices.Clone(cs), func(c placement.Candidate) bool { return c.Engine == to.engine.id }), "finance"
			}
		}, "the rule finance excludes all other engines for the session", "is excluded by the rule finance"},
		"seat": {func(s *testCluster, _, _ *node) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.admit = func(context.Context, session.Opening) error { return &session.NoSeat{Text: "All 3 seats are taken."} }
		}, "the session has no license seat and cannot get one: All 3 seats are taken.",
			"the session has no license seat and cannot get one: All 3 seats are taken."},
		"itself": {func(*testCluster, *node, *node) {}, "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 2, func(s *testCluster) {
				b, owner := s.bound()
				defer b.closeConnections()
				owner.engine.on(echo)
				ws, _, err := b.dial(s.nodes[0], "/ws")
				testkit.OK(t, err)
				defer func() { _ = ws.CloseNow() }()
				to := s.others(owner)[0]
				c.happens(s, owner, to)
				time.Sleep(2 * time.Second)
				refused := func(want string, among ...*node) {
					_, err := s.moveOnRequest(owner, among...)
					if why, ok := errors.AsType[*NotMovedError](err); !ok || !strings.HasSuffix(why.Text, want) || why.Gone {
						t.Errorf("move = %v, want %q", err, want)
					}
				}
				if name == "itself" {
					refused("already has the session", owner)
				} else {
					refused(c.any)
					refused(c.that, to)
				}
				ws.say(t, "still here")
				if len(s.ruledOut) > 0 {
					t.Error("a refused move was reported as a rule's refusal of a user")
				}
			})
		})
	}
}

// fill opens sessions until the node has one.
func (s *testCluster) fill(nd *node) {
	s.boundTo(nd).closeConnections()
}

func TestOnlyOneConcurrentMoveSucceeds(t *testing.T) {
	bubble(t, 4, func(s *testCluster) {
		for range 10 {
			b, owner := s.bound()
			id := owner.door.Sessions(nil)[0].ID
			var mu sync.Mutex
			var wait sync.WaitGroup
			var moved []string
			for _, to := range s.others(owner) {
				wait.Go(func() {
					if _, err := owner.door.MoveSession(context.Background(), id, to.engine.id, ending.Moved); err == nil {
						mu.Lock()
						defer mu.Unlock()
						moved = append(moved, to.name)
					}
				})
			}
			wait.Wait()
			synctest.Wait()
			if got := s.owners(id); len(moved) != 1 || !slices.Equal(got, moved) {
				t.Errorf("moves to %v succeeded and the session is on %v, want one and the same node", moved, got)
			}
			if a := b.ok(s.nodes[0], "/"); a.seen.Engine != moved[0] {
				t.Errorf("the user comes to %s, want %s", a.seen.Engine, moved[0])
			}
			s.named(moved[0]).door.CloseSession(id, ending.Closed)
			b.closeConnections()
		}
	})
}

// TestOldCookieFindsSessionAfterManyMoves checks that a session can be moved many times, even back, before its user returns.
func TestOldCookieFindsSessionAfterManyMoves(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, at := s.bound()
		defer b.closeConnections()
		old, id := b.late(), at.door.Sessions(nil)[0].ID
		for i := range 12 {
			to := s.others(at)[i%2]
			_, err := s.moveOnRequest(at, to)
			testkit.OK(t, err)
			if at = to; i%5 == 4 {
				b.ok(s.nodes[i%3], "/")
			}
		}
		for _, door := range s.nodes {
			if a := old.late().ok(door, "/"); a.seen.Engine != at.name {
				t.Errorf("the old cookie at %s reached %s, want %s", door.name, a.seen.Engine, at.name)
			}
		}
		if got := s.owners(id); !slices.Equal(got, []string{at.name}) {
			t.Errorf("the session is on %v, want %s", got, at.name)
		}
		at.door.CloseSession(id, ending.Closed)
		if a := old.ok(s.nodes[0], "/"); strings.HasPrefix(id.String(), a.seen.Header.Get(fieldSession)) || len(s.owners(id)) > 0 {
			t.Errorf("after the session ended the engine saw %+v, want a new session", a.seen)
		}
	})
}

// TestSessionStaysIfMoveTargetIsUnreachable checks that a session stays on its engine, and only there, if the target is unreachable
// or its response is lost.
func TestSessionStaysIfMoveTargetIsUnreachable(t *testing.T) {
	for name, happens := range map[string]func(s *testCluster, from, to *node){
		"cut off":            func(s *testCluster, from, to *node) { s.net.Cut(from.host, to.host) },
		"the answer is lost": func(s *testCluster, from, to *node) { s.net.CutOneWay(to.host, from.host) },
		"a connection breaks": func(s *testCluster, from, to *node) {
			time.AfterFunc(25*time.Millisecond, func() { s.net.Break(from.host, to.host) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 3, func(s *testCluster) {
				s.net.SetDelay(10 * time.Millisecond)
				b, owner := s.bound()
				defer b.closeConnections()
				to := s.others(owner)[1]
				id := owner.door.Sessions(nil)[0].ID
				happens(s, owner, to)
				if _, err := owner.door.MoveSession(context.Background(), id, to.engine.id, ending.Moved); err == nil {
					t.Fatal("MoveSession succeeded, want an error")
				}
				if a := b.ok(s.others(to)[0], "/"); a.seen.Engine != owner.name {
					t.Errorf("the user reached %s, want the old engine", a.seen.Engine)
				}
				s.net.HealAll()
				time.Sleep(time.Minute)
				if got := s.owners(id); !slices.Equal(got, []string{owner.name}) {
					t.Errorf("the session is on %v, want %s", got, owner.name)
				}
				if _, err := owner.door.MoveSession(context.Background(), id, to.engine.id, ending.Moved); err != nil {
					t.Errorf("MoveSession after the network recovered = %v, want nil", err)
				}
			})
		})
	}
}

// TestRequestsFollowMovesDuringNetworkFaults moves sessions while connections between agents fail and users send requests to all
// doors. Every served request must reach the target of the last successful move, whichever cookie it has.
func TestRequestsFollowMovesDuringNetworkFaults(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, seed := range testtier.Size([]uint64{29, 84}, []uint64{0, 1, 29, 84, 98, 138}) {
		bubble(t, 4, func(s *testCluster) {
			s.net.SetDelay(time.Millisecond)
			rng := rand.New(rand.NewPCG(seed, 1))
			one := func() *node { return s.nodes[rng.IntN(len(s.nodes))] }
			type user struct {
				*browser
				cookies []map[string]string // all cookies that the user has had
				id      session.ID
				at      *node
			}
			var users []*user
			for range 5 {
				b := s.browser()
				defer b.closeConnections()
				at := s.named(b.ok(one(), "/").seen.Engine)
				u := &user{browser: b, at: at, cookies: []map[string]string{maps.Clone(b.cookies)}}
				for _, l := range at.door.Sessions(nil) {
					if !slices.ContainsFunc(users, func(o *user) bool { return o.id == l.ID }) {
						u.id = l.ID
					}
				}
				users = append(users, u)
			}
			served, moved := 0, 0
			for range 300 {
				u := users[rng.IntN(len(users))]
				switch a, b := one(), one(); {
				case a != b && rng.IntN(12) == 0:
					s.net.Cut(a.host, b.host)
					time.AfterFunc(time.Duration(rng.IntN(1500))*time.Millisecond, func() { s.net.Heal(a.host, b.host) })
				case a != b && rng.IntN(12) == 0:
					s.net.Break(a.host, b.host)
				case a != u.at && rng.IntN(4) == 0:
					if _, err := u.at.door.MoveSession(context.Background(), u.id, a.engine.id, ending.Moved); err == nil {
						u.at = a
						moved++
					}
				default:
					who := u.late()
					if rng.IntN(3) == 0 {
						who.cookies = maps.Clone(u.cookies[rng.IntN(len(u.cookies))])
					}
					got, err := who.do(b, http.MethodGet, "/", "")
					if err != nil || got.status != http.StatusOK {
						continue // an error page is acceptable during a fault, because it tells the user to retry
					}
					served++
					u.cookies = append(u.cookies, maps.Clone(who.cookies))
					u.browser.cookies = who.cookies
					if got.seen.Engine != u.at.name {
						t.Errorf("seed %d: a request at %s reached %s, want %s", seed, b.name, got.seen.Engine, u.at.name)
					}
				}
				time.Sleep(time.Duration(rng.IntN(300)) * time.Millisecond)
			}
			if served < 100 || moved < 20 {
				t.Errorf("seed %d: %d requests served, %d moves, want at least 100 and 20", seed, served, moved)
			}
			s.net.HealAll()
			time.Sleep(time.Minute)
			for _, u := range users {
				if got := s.owners(u.id); !slices.Equal(got, []string{u.at.name}) {
					t.Errorf("seed %d: a session is on %v, want %s", seed, got, u.at.name)
				}
			}
		})
	}
}

// TestTargetOfUnconfirmedMoveDoesNotServeSession covers a move whose response and withdrawal are both lost. The target must not
// serve the session, even for a cookie from an earlier stay, until the owner redirects a request to it.
func TestTargetOfUnconfirmedMoveDoesNotServeSession(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, first := s.bound()
		defer b.closeConnections()
		old, owner := b.late(), s.others(first)[0]
		_, err := s.moveOnRequest(first, owner)
		testkit.OK(t, err)
		_, c, err := owner.door.prepareMove(owner.door.Sessions(nil)[0].ID)
		testkit.OK(t, err)
		c.Engine, c.Attempt = first.engine.id.Name(), 1
		if f := first.door.owner.Take(context.Background(), c); f != nil {
			t.Fatalf("open the session on the target = %+v, want success", f)
		}
		everywhere := func(want *node) {
			t.Helper()
			for _, door := range s.nodes {
				for range 2 { // the second request may take the fast path
					if a := old.ok(door, "/"); a.seen.Engine != want.name {
						t.Errorf("a request at %s reached %s, want %s", door.name, a.seen.Engine, want.name)
					}
				}
				old = b.late()
			}
		}
		everywhere(owner)
		_, err = owner.door.MoveSession(context.Background(), c.Session, first.engine.id, ending.Moved)
		testkit.OK(t, err)
		everywhere(first)
	})
}

// TestIsolatedDoorDoesNotUndoAMove checks that a door that missed a move and considered the old engine lost does not send the user
// back to it.
func TestIsolatedDoorDoesNotUndoAMove(t *testing.T) {
	for _, heard := range []bool{false, true} { // heard: the browser receives the isolated door's response
		bubble(t, 4, func(s *testCluster) {
			b, owner := s.bound()
			defer b.closeConnections()
			lonely := s.nodes[0]
			for _, nd := range s.others(lonely) {
				s.net.Cut(lonely.host, nd.host)
				s.gossip(nd, peer.StatusFailed) // the isolated door sees the other nodes as failed
			}
			old := b.late()
			elsewhere := old.ok(lonely, "/").seen.Engine
			if elsewhere != lonely.name {
				t.Fatalf("the isolated door served the request on %s, want its own engine", elsewhere)
			}
			for _, nd := range s.nodes {
				s.gossip(nd, peer.StatusAlive)
			}
			to, err := s.moveOnRequest(owner, s.others(lonely)...)
			testkit.OK(t, err)
			s.net.HealAll()
			time.Sleep(10 * time.Second)
			if heard {
				b = old
			}
			for _, door := range s.nodes {
				a := b.ok(door, "/")
				if want := map[bool]string{true: lonely.name, false: s.nodeOf(to).name}[heard]; a.seen.Engine != want {
					t.Errorf("new cookie received %v: a request at %s reached %s, want %s", heard, door.name, a.seen.Engine, want)
				}
			}
			if got := b.ok(lonely, "/").seen.Engine; got == owner.name {
				t.Errorf("the request reached %s, which the session has left", got)
			}
		})
	}
}

func (s *testCluster) nodeOf(e peer.EngineID) *node {
	return s.nodes[slices.IndexFunc(s.nodes, func(nd *node) bool { return nd.id == e.Node() })]
}

func TestSessionMovesBetweenEnginesOfOneNode(t *testing.T) {
	twins := []string{"one", "two"}
	bubbleWith(t, 2, func(nd *node, c *Config) {
		c.Local = nil
		for _, name := range twins {
			c.Local = append(c.Local, namedEngine{nd.engine, name})
		}
		directory := c.Directory
		c.Directory = func() *peers.Directory {
			dir := directory()
			all := dir.Engines
			dir.Engines = nil
			for _, e := range all {
				for _, name := range twins {
					e.Engine = peer.MakeEngineID(e.Engine.Node(), name)
					dir.Engines = append(dir.Engines, e)
				}
			}
			return dir
		}
	}, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		old := b.late()
		owner.engine.on(echo)
		ws, _, err := b.dial(s.nodes[0], "/ws")
		testkit.OK(t, err)
		defer func() { _ = ws.CloseNow() }()
		ws.say(t, "hello")
		owner.engine.on(nil)
		was := owner.door.Sessions(nil)[0]
		other := peer.MakeEngineID(owner.id, map[string]string{"one": "two", "two": "one"}[was.Engine.Name()])
		open, err := owner.door.MoveSession(context.Background(), was.ID, other, ending.Moved)
		if err != nil || open.WebSockets != 1 {
			t.Fatalf("MoveSession = %+v, %v; want one interrupted WebSocket", open, err)
		}
		if code := <-ws.code; code != closeServiceRestart {
			t.Errorf("the WebSocket was closed with %d, want 1012", code)
		}
		for _, who := range []*browser{old, b, old.late()} {
			if a, err := who.do(s.nodes[0], http.MethodGet, "/", ""); err != nil || a.status != http.StatusOK {
				t.Fatalf("GET after the move = %d, %v; want 200", a.status, err)
			}
			if l := owner.door.Sessions(nil); len(l) != 1 || l[0].Engine != other || l[0].Door != was.Door {
				t.Errorf("the sessions are %+v, want one on %s with the entry door %s", l, other, was.Door)
			}
		}
	})
}

func TestMoveKeepsOtherSessionsOnTheFastPath(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		at, lost := s.nodes[0], s.nodes[1]
		moving, staying := s.severalAt(at, lost, 1)[0], s.severalAt(at, at, 1)[0]
		defer moving.closeConnections()
		defer staying.closeConnections()

		lost.engine.die()
		time.Sleep(10 * time.Second)
		moving.ok(at, "/")
		staying.ok(at, "/")

		synctest.Wait()
		before := s.fast()
		staying.ok(at, "/")
		synctest.Wait()
		if s.fast() != before+1 {
			t.Errorf("after another session's move, %v requests took the fast path, want one", s.fast()-before)
		}
	})
}
