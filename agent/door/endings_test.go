package door

import (
	"context"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// endings collects the records of endings from all doors.
type endings struct {
	mu  sync.Mutex
	all []audit.Record
}

func (e *endings) configure(_ *node, c *Config) {
	c.Record = func(r audit.Record) {
		e.mu.Lock()
		defer e.mu.Unlock()
		if r.Kind == audit.Ended {
			e.all = append(e.all, r)
		}
	}
}

// reasons returns the distinct users and reasons of the records, such as "ada closed".
func (e *endings) reasons() (out []string) {
	synctest.Wait()
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, r := range e.all {
		out = append(out, r.User+" "+r.Reason)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// byTimedToken makes the cookie id identify users. Its value is a name and the token's lifetime from now, such as ada/5m.
func (s *testCluster) byTimedToken(token string) *browser {
	issued := time.Now()
	s.change(func(c *Settings) {
		c.User = UserCookie("id")
		c.User.Identify = func(value string) (string, time.Time, error) {
			name, text, _ := strings.Cut(value, "/")
			life, err := time.ParseDuration(text)
			return name, issued.Add(life), err
		}
	})
	b := s.browser()
	b.cookies["id"] = token
	return b
}

// openAt gives the browser a session on the engine of owner.
func (s *testCluster) openAt(b *browser, at, owner *node) {
	s.only(owner)
	defer s.only(nil)
	b.ok(at, "/doc/Sales")
	b.ok(at, "/doc/Sales")
}

func TestEveryEndedConnectionIsRecordedWithItsReason(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	type scene struct {
		*testCluster
		at, owner *node
		outs      *atomic.Pointer[pass.SignOuts]
	}
	id := func(s scene) session.ID { return s.owner.door.Sessions(nil)[0].ID }
	set := func(f func(*Settings)) func(scene) { return func(s scene) { s.change(f) } }
	for _, c := range []struct {
		want       ending.Reason
		onlyRemote bool
		do         func(scene)
	}{
		{ending.Closed, false, func(s scene) { s.owner.door.CloseSession(id(s), ending.Closed) }},
		{ending.Moved, false, func(s scene) {
			_, err := s.owner.door.MoveSession(context.Background(), id(s), s.nodes[2].engine.id, ending.Moved)
			testkit.OK(s.t, err)
		}},
		{ending.SignedOut, false, func(s scene) { s.outs.Store(&pass.SignOuts{Users: map[string]uint64{"ada": 7}}) }},
		{ending.AccessRemoved, false, set(func(c *Settings) { c.Grants = grants("a Sales user:bob") })},
		{ending.NetworkDenied, false, set(func(c *Settings) { c.AllowNetworks = prefixes("192.0.2.0/24") })},
		{ending.MaxLife, false, set(func(c *Settings) { c.Session.MaxLife = time.Second })},
		{ending.TokenExpired, false, func(scene) { time.Sleep(10 * time.Minute) }},
		{ending.EngineRemoved, false, func(s scene) { s.freezeReports(); s.owner.door.SetEngines(nil) }},
		{ending.AgentStopped, false, func(s scene) {
			_ = s.owner.door.Shutdown(context.Background())
			if s.at != s.owner {
				s.gossip(s.owner, peer.StatusLeft)
			}
		}},
		{ending.AgentStopped, true, func(s scene) { _ = s.at.door.Shutdown(context.Background()) }},
		{ending.NodeLost, true, func(s scene) { s.net.Isolate(s.owner.host); s.gossip(s.owner, peer.StatusFailed) }},
	} {
		for _, path := range []string{"/ws", "/events"} {
			for variant := range 4 {
				remote, slow := variant&1 != 0, variant&2 != 0
				if c.onlyRemote && !remote {
					continue
				}
				var got endings
				var outs atomic.Pointer[pass.SignOuts]
				bubbleWith(t, 3, func(nd *node, c *Config) { got.configure(nd, c); c.SignOuts = outs.Load }, func(s *testCluster) {
					at, owner := s.nodes[0], s.nodes[variant&1]
					b := s.byTimedToken("ada/10m")
					defer b.closeConnections()
					s.openAt(b, at, owner)
					s.slowPathOnly.Store(slow)
					ended := s.openOne(b, at, owner, path)
					time.Sleep(2 * time.Second)
					c.do(scene{s, at, owner, &outs})
					time.Sleep(30 * time.Second)
					if want := []string{"ada " + c.want.String()}; !ended() || !slices.Equal(got.reasons(), want) {
						t.Errorf("%s, remote %t, slow path %t: ended %t with the records %q, want %q", path, remote, slow, ended(), got.reasons(), want)
					}
					s.net.HealAll()
				})
			}
		}
	}
}

// openOne opens the WebSocket /ws or the event stream /events of the document Sales.
func (s *testCluster) openOne(b *browser, at, owner *node, path string) (ended func() bool) {
	over := make(chan error, 1)
	ended = func() bool { return len(over) > 0 }
	if path == "/ws" {
		owner.engine.on(echo)
		ws, _, err := b.dial(at, "/doc/Sales/ws")
		testkit.OK(s.t, err)
		go func() {
			<-ws.code
			over <- ws.CloseNow()
		}()
		return ended
	}
	owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
		r.URL.Path = path
		endless(w, r)
	})
	r := b.request(at, "/doc/Sales/events")
	r.Host = "app.example.test"
	resp, err := b.client.Do(r)
	testkit.OK(s.t, err)
	go func() {
		_, _ = io.Copy(io.Discard, resp.Body)
		over <- resp.Body.Close()
	}()
	return ended
}

func TestLimitsOfAConnectionAreRecorded(t *testing.T) {
	const handshake = "GET /ws HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n" +
		"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
	stream := func(piece string) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			w.(http.Flusher).Flush()
			for piece != "" && r.Context().Err() == nil {
				_, _ = io.WriteString(w, piece)
			}
			<-r.Context().Done()
		}
	}
	for want, c := range map[ending.Reason]struct {
		engine        http.HandlerFunc
		request, then string
	}{
		ending.WebSocketIdle: {echo, handshake, ""},
		ending.BadFrame:      {echo, handshake, "\x81\x01x"}, // A client must mask its frames.
		ending.StreamIdle:    {stream(""), "GET / HTTP/1.1\r\nHost: a\r\n\r\n", ""},
		ending.Stalled:       {stream(strings.Repeat("x", 1<<16)), "GET / HTTP/1.1\r\nHost: a\r\n\r\n", ""},
	} {
		var got endings
		bubbleWith(t, 1, got.configure, func(s *testCluster) {
			s.change(func(c *Settings) { c.Traffic.WebSocketIdle, c.Traffic.AnswerIdle = time.Minute, time.Minute })
			s.nodes[0].engine.on(c.engine)
			conn, err := s.users.DialContext(t.Context(), "tcp", s.nodes[0].ip+":80")
			testkit.OK(t, err)
			defer conn.Close()
			for _, text := range []string{c.request, c.then} {
				_, _ = io.WriteString(conn, text)
				synctest.Wait()
			}
			if time.Sleep(90 * time.Second); !slices.Equal(got.reasons(), []string{" " + want.String()}) {
				t.Errorf("the records are %q, want %s", got.reasons(), want)
			}
		})
	}
}

func TestEndingsAreCountedButRecordedOnlyOncePerPage(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	var got endings
	bubbleWith(t, 1, got.configure, func(s *testCluster) {
		nd, ada, absent := s.nodes[0], s.byTimedToken("ada/24h"), s.browser()
		defer ada.closeConnections()
		defer absent.closeConnections()
		s.openAt(ada, nd, nd)
		id := nd.door.Sessions(nil)[0].ID
		s.openAt(absent, nd, nd)
		_, leave := s.keepOpen(ada, nd, nd, 0)
		defer leave()
		time.Sleep(time.Hour)
		nd.door.CloseSession(id, ending.Closed)
		want := audit.Record{Kind: audit.Ended, User: "ada", Document: "Sales", Client: "10.9.0.1", Session: id.Short(), Reason: "closed"}
		if synctest.Wait(); !slices.Equal(got.all, []audit.Record{want}) {
			t.Errorf("the records are %+v, want only %+v", got.all, want)
		}
		for _, labels := range [][]string{{"idle", "session"}, {"closed", "session"}, {"closed", "websocket"}, {"closed", "stream"}} {
			if n := testutil.ToFloat64(nd.door.metrics.endings.WithLabelValues(labels...)); n != 1 {
				t.Errorf("usher_door_endings_total%q = %v, want 1", labels, n)
			}
		}
	})
}

func TestNewerTokenOfTheSessionExtendsItsStreams(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for _, c := range []struct {
		name, token string
		ownSession  bool
		lasts       time.Duration
	}{
		{"a newer token", "ada/10m", true, 10 * time.Minute},
		{"an older token", "ada/4m", true, 5 * time.Minute},
		{"another session of the user", "ada/10m", false, 5 * time.Minute},
		{"another user with the cookie", "eve/10m", true, 5 * time.Minute},
	} {
		for variant := range 6 {
			door, slow := variant%3, variant >= 3
			bubble(t, 3, func(s *testCluster) {
				began, b := time.Now(), s.byTimedToken("ada/5m")
				defer b.closeConnections()
				at, owner := s.nodes[0], s.nodes[1]
				s.openAt(b, at, owner)
				over, leave := s.keepOpen(b, at, owner, 0)
				defer leave()
				owner.engine.on(nil)
				s.slowPathOnly.Store(slow)
				time.Sleep(3 * time.Minute)
				if !c.ownSession {
					clear(b.cookies)
				}
				b.cookies["id"] = c.token
				b.ok(s.nodes[door], "/doc/Sales")
				for _, ended := range []bool{false, true} {
					time.Sleep(time.Until(began.Add(c.lasts - 2*time.Second)))
					if ended {
						time.Sleep(4 * time.Second)
					}
					if over() != [2]bool{ended, ended} {
						t.Errorf("%s at door %d, slow path %t: after %v, the streams have ended: %v", c.name, door, slow, time.Since(began), over())
					}
				}
			})
		}
	}
}

// A server that shuts down gracefully closes its port first.
func TestEngineThatStopsListeningKeepsItsOpenConnections(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for _, sameNode := range []bool{false, true} {
		bubble(t, 2, func(s *testCluster) {
			b, owner := s.bound()
			defer b.closeConnections()
			id := owner.door.Sessions(nil)[0].ID
			over, leave := s.keepOpen(b, s.nodes[0], owner, 0)
			defer leave()
			if sameNode { // The session moves to another engine of the same agent.
				next := s.others(owner)[0]
				s.operator(next, peer.StateDraining)
				s.addEngine(owner, next)
			}
			_ = owner.engine.listen.Close()
			owner.engine.setHealth(peer.Dead)
			time.Sleep(time.Minute)
			b.ok(s.nodes[0], "/")
			if time.Sleep(time.Hour); over() != [2]bool{} {
				t.Errorf("same node %t: WebSocket and event stream have ended: %v, want neither", sameNode, over())
			}
			if owner.door.CloseSession(id, ending.Closed); over() != [2]bool{true, true} {
				t.Errorf("same node %t: after the session was closed, they have ended: %v, want both", sameNode, over())
			}
		})
	}
}

func TestConnectionsOnAFormerEngineAreListedAndEndWithIt(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		over, leave := s.keepOpen(b, s.nodes[0], owner, 0)
		defer leave()
		next := s.others(owner)[0]
		s.operator(next, peer.StateDraining)
		s.addEngine(owner, next)
		_ = owner.engine.listen.Close()
		owner.engine.setHealth(peer.Dead)
		time.Sleep(time.Minute)
		b.ok(s.nodes[0], "/")
		if all := owner.door.Sessions(nil); len(all) != 1 || all[0].WebSockets != 1 {
			t.Errorf("after the move, the sessions are %+v, want one with its WebSocket", all)
		}
		owner.door.SetEngines([]session.Engine{secondEngine{next.engine}})
		time.Sleep(time.Minute)
		if over() != [2]bool{true, true} {
			t.Errorf("after the engine was removed, the WebSocket and the event stream have ended: %v, want both", over())
		}
	})
}

// secondEngine is a node's engine named second.
type secondEngine struct{ *fakeEngine }

func (secondEngine) Name() string { return "second" }

// addEngine gives nd a second engine, for which the engine of another node stands in.
func (s *testCluster) addEngine(nd, other *node) {
	nd.door.SetEngines([]session.Engine{nd.engine, secondEngine{other.engine}})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.editDirectory = func(dir *peers.Directory) {
		dir.Engines = append(dir.Engines, placement.Candidate{
			Engine: peer.MakeEngineID(nd.id, "second"), Weight: 100, State: peer.StateActive, Status: peer.StatusAlive, Health: peer.Healthy,
		})
	}
}

// silentEngine is an engine to which no connection opens whenever it is dead.
type silentEngine struct {
	*fakeEngine
	isLost bool // its open connections go unacknowledged
}

func (silentEngine) Silent() bool   { return true }
func (silentEngine) Responds() bool { return false }

func (e silentEngine) CheckConnections(open []transport.Socket) map[transport.Socket]bool {
	lost := map[transport.Socket]bool{}
	for _, socket := range open {
		lost[socket] = e.isLost
	}
	return lost
}

func TestConnectionsToASilentEngineEndOnlyIfTheyAreLost(t *testing.T) {
	for isLost, want := range map[bool][]string{true: {"ada engine-dead"}, false: nil} {
		var got endings
		bubbleWith(t, 2, func(nd *node, c *Config) {
			got.configure(nd, c)
			c.Local = []session.Engine{silentEngine{nd.engine, isLost}}
		}, func(s *testCluster) {
			nd, b := s.nodes[0], s.byTimedToken("ada/1h")
			defer b.closeConnections()
			s.openAt(b, nd, nd)
			over, leave := s.keepOpen(b, nd, nd, 0)
			defer leave()

			nd.engine.setHealth(peer.Dead)
			time.Sleep(7 * time.Second)
			if over() != [2]bool{isLost, isLost} || !slices.Equal(got.reasons(), want) {
				t.Errorf("WebSocket and event stream have ended: %v, with the records %q; want %t, with %q", over(), got.reasons(), isLost, want)
			}
		})
	}
}

func TestRestartedAgentAdoptsAnOldSessionOnlyIfItWasOpen(t *testing.T) {
	for _, hasSocket := range []bool{true, false} {
		affinityBubble(t, 1, func(s *testCluster) {
			s.change(func(c *Settings) { c.Session.MaxLife, c.Session.SocketLife = time.Minute, time.Hour })
			nd, b := s.nodes[0], s.browser()
			defer b.closeConnections()
			s.openAt(b, nd, nd)
			id := nd.door.Sessions(nil)[0].ID
			if hasSocket {
				s.openOne(b, nd, nd, "/ws")
			}
			time.Sleep(3 * time.Minute)
			nd.stop(t)
			s.start(nd)
			b.ok(nd, "/doc/Sales")
			if time.Sleep(3 * time.Second); nd.door.HasSession(id) != hasSocket {
				t.Errorf("with a WebSocket %t: the session continues: %t", hasSocket, !hasSocket)
			}
		})
	}
}

func TestStatusNeedsNoEngineWhileEveryApplicationIsInMaintenance(t *testing.T) {
	for _, c := range []struct {
		name, maintenance, owner string
		want                     int
	}{
		{"the only application is in maintenance", "Back at noon", "grafana", http.StatusOK},
		{"it is not", "", "grafana", http.StatusServiceUnavailable},
		{"the default application has engines", "Back at noon", "", http.StatusServiceUnavailable},
	} {
		bubble(t, 1, func(s *testCluster) {
			s.change(func(set *Settings) {
				own := *set
				own.Application = ApplicationSettings{Name: "grafana", Hosts: []string{"grafana.example"}, Maintenance: c.maintenance}
				set.AddApplications([]*Settings{&own}, func(string) string { return c.owner })
			})
			nd := s.nodes[0]
			nd.engine.die()
			time.Sleep(2 * time.Second)
			if a := s.browser().get(nd, "/usher/status?drain", "Connection", "close"); a.status != c.want || nd.door.Down() != (c.want != 200) {
				t.Errorf("%s: the status is %d, and Down is %t; want %d", c.name, a.status, nd.door.Down(), c.want)
			}
		})
	}
}

func TestExpiredSignInIsRecorded(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		var got endings
		nd, b := s.nodes[0], s.browser()
		defer b.closeConnections()
		got.configure(nd, &nd.door.cfg)
		s.changeSignIn(func(in *signin.Settings) { in.Life = 5 * time.Minute })
		s.signIn(b, "ada")
		ended := s.openOne(b, nd, nd, "/ws")
		if time.Sleep(6 * time.Minute); !ended() || !slices.Equal(got.reasons(), []string{"ada sign-in-expired"}) {
			t.Errorf("the WebSocket has ended: %t, with the records %q; want sign-in-expired", ended(), got.reasons())
		}
	})
}

func TestTimeoutAfterAnICMPErrorIsAStall(t *testing.T) {
	for _, cause := range []error{syscall.ETIMEDOUT, syscall.EHOSTUNREACH, syscall.ENETUNREACH} {
		if got := endingOf(os.NewSyscallError("read", cause)); got != ending.Stalled {
			t.Errorf("endingOf(%v) = %v, want stalled", cause, got)
		}
	}
}

func TestRequiringAUserEndsOnlyAnonymousStreams(t *testing.T) {
	for _, isAnonymous := range []bool{true, false} {
		bubbleWith(t, 1, func(*node, *Config) {}, func(s *testCluster) {
			at, b := s.nodes[0], s.byTimedToken("ada/10m")
			defer b.closeConnections()
			if isAnonymous {
				delete(b.cookies, "id")
			}
			s.openAt(b, at, at)
			ended := s.openOne(b, at, at, "/ws")

			s.change(func(c *Settings) { c.User.Required = true })
			time.Sleep(30 * time.Second)
			if ended() != isAnonymous {
				t.Errorf("anonymous %t: the WebSocket has ended: %t", isAnonymous, ended())
			}
		})
	}
}
