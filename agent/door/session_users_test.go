package door

import (
	"context"
	"crypto/rand"
	"maps"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// identitySource is one way to identify users.
type identitySource struct {
	name  string
	setUp func(*signInCluster)
	// as makes the browser's next requests those of a user, or anonymous ones for "". It returns their path and headers.
	as func(s *signInCluster, b *browser, user string) (path string, fields []string)
}

func identitySources() []identitySource {
	reads := func(u UserSettings) func(*signInCluster) {
		return func(s *signInCluster) {
			s.change(func(c *Settings) { c.SignIn, c.User, c.TrustedNetworks = nil, u, prefixes("10.9.0.0/16") })
		}
	}
	header := func(name string) func(*signInCluster, *browser, string) (string, []string) {
		return func(_ *signInCluster, _ *browser, user string) (string, []string) {
			return "/doc/a", []string{name, user, "User-Agent", "Mozilla/5.0"}
		}
	}
	return []identitySource{
		{"header", reads(UserHeader("X-Who", true)), header("X-Who")},
		{"token in a header", reads(UserHeader("Authorization", false)), header("Authorization")},
		{"token in a cookie", reads(UserCookie("id")), func(_ *signInCluster, b *browser, user string) (string, []string) {
			b.cookies["id"] = user
			return "/doc/a", nil
		}},
		{"forward-auth", reads(new(fakeService).settings()), func(_ *signInCluster, b *browser, user string) (string, []string) {
			b.cookies["who"] = user // the service admits an empty name as anonymous
			return "/doc/a", nil
		}},
		{"sign-in", func(s *signInCluster) {
			s.change(func(c *Settings) {
				open := *c.SignIn
				open.Open, c.SignIn = true, &open
			})
		}, func(s *signInCluster, b *browser, user string) (string, []string) {
			if delete(b.cookies, passCookie); user != "" {
				b.cookies[passCookie] = s.passOf(user)
			}
			return "/doc/a", nil
		}},
	}
}

// identityCluster has three nodes whose engines save and restore each session's request count as its state.
type identityCluster struct {
	*signInCluster
	identitySource
}

func sharedBubble(t *testing.T, source identitySource, f func(identityCluster)) {
	t.Helper()
	signInBubbleWith(t, 3, func(nd *node, c *Config) {
		c.Rand = rand.Reader // the tests' usual random source repeats its session IDs after a restart
		c.Local = []session.Engine{savingEngine{nd.engine, make(chan http.Header, 100)}}
	}, func(s *signInCluster) {
		source.setUp(s)
		f(identityCluster{s, source})
	})
}

func (s identityCluster) visit(b *browser, user string, at *node, more ...string) (id string, got seen) {
	s.t.Helper()
	path, fields := s.as(s.signInCluster, b, user)
	got = b.ok(at, path, append(fields, more...)...).seen
	return got.Header.Get(fieldSession), got
}

func (s identityCluster) restart(nodes ...*node) {
	for _, nd := range nodes {
		nd.stop(s.t)
		s.start(nd)
	}
	time.Sleep(3 * time.Second)
}

func handshakeFields() []string {
	return []string{
		"Connection", "Upgrade", "Upgrade", "websocket", "Sec-WebSocket-Version", "13", "Sec-WebSocket-Key", "AAAAAAAAAAAAAAAAAAAAAA==",
	}
}

// sessionEvents returns the events that may happen between two requests. The node owner has the session, and the node keeper has
// the copy of its state.
func sessionEvents() map[string]func(s identityCluster, owner, keeper *node) {
	lose := func(s identityCluster, nd *node) { s.kill(nd); s.gossip(nd, peer.StatusFailed) }
	restartEngine := func(s identityCluster, nd *node) {
		nd.engine.die()
		time.Sleep(2 * time.Second)
		nd.engine.start(s.t)
		nd.engine.setHealth(peer.Healthy)
	}
	return map[string]func(s identityCluster, owner, keeper *node){
		"nothing":                     func(identityCluster, *node, *node) {},
		"the agent restarts":          func(s identityCluster, owner, _ *node) { s.restart(owner) },
		"the engine restarts":         func(s identityCluster, owner, _ *node) { restartEngine(s, owner) },
		"the engine restarts at once": func(s identityCluster, owner, _ *node) { owner.engine.stop(); owner.engine.start(s.t) },
		"both restart":                func(s identityCluster, owner, _ *node) { restartEngine(s, owner); s.restart(owner) },
		"the keeper restarts":         func(s identityCluster, owner, keeper *node) { s.restart(keeper); s.restart(owner) },
		"the node is lost":            func(s identityCluster, owner, _ *node) { lose(s, owner) },
		"a move": func(s identityCluster, owner, _ *node) {
			_, err := s.moveOnRequest(owner)
			testkit.OK(s.t, err)
		},
	}
}

// TestSessionBelongsToOneUser lets others use a copy of a user's cookies, and then checks that the user still has the session.
func TestSessionBelongsToOneUser(t *testing.T) {
	events, n := sessionEvents(), 0
	for _, source := range identitySources() {
		for _, event := range slices.Sorted(maps.Keys(events)) {
			for _, kind := range []string{"plain", "no recovery", "anonymous", "per document", "client key"} {
				for _, first := range []string{"ben", ""} {
					if n++; n%testtier.Size(5, 1) != 0 || kind == "client key" && event == "a move" ||
						kind == "anonymous" && source.name == "sign-in" {
						continue
					}
					t.Run(source.name+"/"+event+"/"+kind+"/"+first, func(t *testing.T) {
						sharedBubble(t, source, func(s identityCluster) { s.checkOneUser(events[event], kind, first, n/5) })
					})
				}
			}
		}
	}
}

// checkOneUser runs one case. turn decides which door and which kind of request the first other user begins with.
func (s identityCluster) checkOneUser(event func(identityCluster, *node, *node), kind, first string, turn int) {
	s.change(func(c *Settings) {
		if c.Session.ClientKeyAddress = kind == "client key"; kind != "no recovery" {
			c.Session.SaveEvery = time.Second
		}
		if kind == "per document" {
			c.Session.Scope = ScopeDocument
		}
	})
	ada := s.browser()
	defer ada.closeConnections()
	var copied *browser
	if kind == "anonymous" {
		s.visit(ada, "", s.nodes[0])
		copied = ada.late()
	}
	var own string
	var before seen
	for i := range 9 { // leaves idle connections for the fast path
		own, before = s.visit(ada, "ada", s.nodes[i%3])
	}
	if copied == nil {
		copied = ada.late()
	}
	time.Sleep(3 * time.Second)
	owner := s.named(before.Engine)
	event(s, owner, s.nodes[(slices.Index(s.nodes, owner)+1)%3])
	doors := slices.DeleteFunc(slices.Clone(s.nodes), func(nd *node) bool { return nd.cancel == nil })
	handshake := handshakeFields()
	for _, user := range []string{first, "eve", ""} {
		for i := turn; i < turn+4; i++ {
			if id, got := s.visit(copied.late(), user, doors[i/2%len(doors)], handshake[:i%2*len(handshake)]...); id == own ||
				got.Hits > 8 {
				s.t.Fatalf("%q with ada's cookies gets session %s with %d requests, want another one than %s", user, id, got.Hits, own)
			}
		}
	}
	id, got := s.visit(ada, "ada", doors[0])
	if id != own || kind != "no recovery" && kind != "client key" && got.Hits != before.Hits+1 {
		s.t.Errorf("ada returns to session %s with %d requests, want %s with %d", id, got.Hits, own, before.Hits+1)
	}
}

// A session cookie that names no user, because its session was anonymous, is reissued with the user on the next
// request. Another user then cannot take the session after a restart, even without recovery.
func TestAnonymousCookieIsReissuedWithItsUser(t *testing.T) {
	for _, source := range identitySources()[:4] {
		sharedBubble(t, source, func(s identityCluster) {
			b := s.browser()
			defer b.closeConnections()
			s.visit(b, "", s.nodes[0])
			want, _ := s.visit(b, "", s.nodes[0])
			kept, _ := s.visit(b, "ada", s.nodes[0])
			s.restart(s.nodes...)
			other, _ := s.visit(b.late(), "ben", s.nodes[0])
			if again, _ := s.visit(b, "ada", s.nodes[0]); kept != want || again != want || other == want {
				t.Errorf("%s: ada gets %s and then %s, ben %s; want %s only for ada",
					source.name, kept, again, other, want)
			}
		})
	}
}

func TestAllCookiesOfASessionAreReissuedOnceItsUserIsKnown(t *testing.T) {
	sharedBubble(t, identitySources()[0], func(s identityCluster) {
		s.change(func(c *Settings) { c.Session.Scope = ScopeDocument })
		b := s.browser()
		defer b.closeConnections()
		own, _ := s.visit(b, "", s.nodes[0])
		b.ok(s.nodes[0], "/no-document", "X-Who", "ada")
		s.restart(s.nodes...)
		if got, _ := s.visit(b, "ben", s.nodes[0]); got == own {
			t.Errorf("ben gets ada's session %s by the document's cookie, want another one", got)
		}
	})
}

func TestAnonymousSessionsStateIsRestoredAfterUserIsIdentified(t *testing.T) {
	sharedBubble(t, identitySources()[0], func(s identityCluster) {
		s.change(func(c *Settings) { c.Session.SaveEvery = time.Second })
		b := s.browser()
		defer b.closeConnections()
		want, first := s.visit(b, "", s.nodes[0])
		time.Sleep(3 * time.Second)
		sessionEvents()["a move"](s, s.named(first.Engine), nil)
		if id, got := s.visit(b, "ada", s.nodes[0]); id != want || got.Hits != 2 {
			t.Errorf("ada gets session %s with %d requests, want %s with 2", id, got.Hits, want)
		}
	})
}

// Some requests of an identified user are anonymous: forward authentication names no user on public paths, and browsers send no token
// with a WebSocket. Those requests must share a separate session on the same engine, and the user must keep the original session.
func TestAnonymousRequestsDoNotReplaceTheUsersCookie(t *testing.T) {
	for _, source := range identitySources()[:4] {
		sharedBubble(t, source, func(s identityCluster) {
			b := s.browser()
			defer b.closeConnections()
			own, first := s.visit(b, "ada", s.nodes[0])
			for i := range 6 {
				if _, got := s.visit(b, "", s.nodes[i%3]); got.Engine != first.Engine || got.Hits != i+1 {
					t.Errorf("%s: anonymous request %d is number %d on %s, want one session on %s",
						source.name, i+1, got.Hits, got.Engine, first.Engine)
				}
				if id, _ := s.visit(b, "ada", s.nodes[i%3]); id != own {
					t.Errorf("%s: ada gets session %s, want %s", source.name, id, own)
				}
			}
			synctest.Wait()
			fast := s.fast()
			s.visit(b, "ada", s.nodes[0])
			if synctest.Wait(); s.fast() == fast && source.name != "forward-auth" {
				t.Errorf("%s: ada takes the slow path, want the fast one", source.name)
			}
			time.Sleep(2*time.Minute + 2*time.Second)
			if got := s.users(); !slices.Equal(got, []string{"ada"}) {
				t.Errorf("%s: two minutes later there are sessions of %q, want only ada's", source.name, got)
			}
		})
	}
}

func TestAnonymousRequestsWithUsersCookieNeedNoSeatOfTheirOwn(t *testing.T) {
	sharedBubble(t, identitySources()[0], func(s identityCluster) {
		s.mu.Lock()
		s.admit = func(_ context.Context, o session.Opening) error {
			if o.User == "" {
				return &session.NoSeat{Text: "All seats are named."}
			}
			return nil
		}
		s.mu.Unlock()
		b := s.browser()
		defer b.closeConnections()
		_, first := s.visit(b, "ada", s.nodes[0])
		owner := s.named(first.Engine)
		s.operator(owner, peer.StateDraining)
		for _, door := range s.nodes {
			if got := b.get(door, "/doc/a"); got.status != http.StatusOK || got.seen.Engine != first.Engine {
				t.Errorf("an anonymous request gets %d from %q, want 200 from %s", got.status, got.seen.Engine, first.Engine)
			}
			if got := owner.door.Sessions(func(i session.Info) bool { return i.Hosted }); len(got) != 1 || got[0].User != "" {
				t.Errorf("the sessions without a seat of their own are %v, want only the anonymous one", got)
			}
			time.Sleep(3 * time.Minute) // let the anonymous session expire, so that the next door opens it again
		}
		s.restart(owner)
		if got := b.get(owner, "/doc/a"); got.status != http.StatusPaymentRequired {
			t.Errorf("without ada's session, an anonymous request gets %d, want 402", got.status)
		}
	})
}

func TestDocumentNameCannotForgeAClientKey(t *testing.T) {
	sharedBubble(t, identitySources()[0], func(s identityCluster) {
		pattern, _ := ParsePattern("?doc={document}") // the pattern is valid
		s.change(func(c *Settings) {
			c.Session.Scope, c.Session.ClientKeyAddress, c.Session.Documents = ScopeDocument, true, []Pattern{pattern}
		})
		b := s.browser()
		defer b.closeConnections()
		own := b.ok(s.nodes[0], "/?doc=a", "X-Who", "ada").seen.Header.Get(fieldSession)
		s.restart(s.nodes...)
		if got := b.get(s.nodes[0], "/?doc=a%00user%00ada").seen.Header.Get(fieldSession); got == own {
			t.Errorf("an anonymous client gets ada's session %s, want another one", got)
		}
	})
}

// passOf returns a sign-in cookie for a user.
func (s *signInCluster) passOf(user string) string {
	value, err := s.nodes[0].door.sealPass(&pass.Pass{
		ID: uint64(user[0]), Host: "app.example.test", Provider: "corp", Subject: "id of " + user, Name: user,
		At: time.Now().Truncate(time.Hour),
	})
	testkit.OK(s.t, err)
	return value
}
