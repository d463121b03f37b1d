package door

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// An engine reported as full is still queried, because the report is a second old.
func TestEngineReportedFullIsStillQueried(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.change(func(c *Settings) { c.Place.MaxSessionsPerEngine = 1 })
		s.freezeReports()
		open := func(at *node) answer {
			b := s.browser()
			defer b.closeConnections()
			return b.get(at, "/")
		}
		for i := range 3 {
			if a := open(s.nodes[i]); a.status != http.StatusOK {
				t.Errorf("user %d: %d %s, want 200", i, a.status, a.code)
			}
			time.Sleep(reservationLife) // let unused reservations expire
		}
		s.report() // all three engines report full
		if a := open(s.nodes[0]); a.status != http.StatusServiceUnavailable || !strings.Contains(a.body, "3 full") || retryAfter(a) == 0 {
			t.Errorf("a new user of full engines gets %d %q, want 503 with 3 full and Retry-After", a.status, a.body)
		}
		for i, nd := range s.nodes {
			nd.door.CloseSession(nd.door.Sessions(nil)[0].ID, ending.Closed)
			if a := open(s.nodes[(i+1)%3]); a.status != http.StatusOK || len(nd.door.Sessions(nil)) != 1 {
				t.Errorf("a session of %s ended, and a newcomer gets %d %s, want the free slot", nd.name, a.status, a.code)
			}
			time.Sleep(reservationLife)
			if a := open(s.nodes[(i+1)%3]); a.status != http.StatusServiceUnavailable {
				t.Errorf("full again: %d, want 503", a.status)
			}
		}
	})
}

func TestFullEngineWithSilentOwnerIsNotUsed(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.change(func(c *Settings) { c.Place.MaxSessionsPerEngine = 1 })
		for i := range 2 {
			b := s.browser()
			b.ok(s.nodes[i], "/")
			b.closeConnections()
		}
		time.Sleep(3 * time.Second)
		s.net.SetDelay(60 * time.Millisecond) // longer than the query timeout of 50 ms
		before := s.placements()
		b := s.browser()
		defer b.closeConnections()
		if a := b.get(s.nodes[0], "/"); a.status != http.StatusServiceUnavailable {
			t.Errorf("a new user gets %d, want 503", a.status)
		}
		before["refused"]++
		if diff := cmp.Diff(before, s.placements()); diff != "" {
			t.Errorf("placements (-want +got):\n%s", diff)
		}
	})
}

// placements returns the first door's placement counts by result.
func (s *testCluster) placements() map[string]int {
	out := map[string]int{}
	families, err := s.registry.Gather()
	testkit.OK(s.t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == "usher_door_placements_total" {
				out[m.GetLabel()[0].GetValue()] = int(m.GetCounter().GetValue())
			}
		}
	}
	return out
}

func TestDoorGuessesEngineIfNoOwnerResponds(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.operator(s.nodes[0], peer.StateDraining)
		time.Sleep(1500 * time.Millisecond)
		s.net.SetDelay(60 * time.Millisecond)
		before := s.placements()
		b := s.browser()
		defer b.closeConnections()
		b.ok(s.nodes[0], "/")
		before["guessed"]++
		if diff := cmp.Diff(before, s.placements()); diff != "" {
			t.Errorf("placements (-want +got):\n%s", diff)
		}
	})
}

// loadFirstAndDelay gives the first node's engine by far the most sessions, and makes all remote owners respond late.
func (s *testCluster) loadFirstAndDelay() {
	s.only(s.nodes[0])
	s.arrivals(60, 0)
	s.only(nil)
	time.Sleep(3 * time.Second)
	s.net.SetDelay(60 * time.Millisecond)
}

// A remote engine is less loaded than the local one, but its owner responds late to placement queries. The door normally trusts the last
// load report and chooses the remote engine. If the door may be cut off from the cluster, it must choose the local engine.
func TestCutOffDoorDistrustsLoadReports(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.loadFirstAndDelay()
		for i, c := range []struct {
			cutOff bool
			want   *node
		}{{false, s.nodes[1]}, {true, s.nodes[0]}} {
			b, problem := s.nodes[0].door.balancer.Place(context.Background(), balancer.Request{
				Session: session.ID{9, byte(i)}, Open: session.OpenNew, CutOff: c.cutOff, App: s.current().forBalancer(),
			})
			if problem != nil || b.Engine != c.want.engine.id {
				t.Errorf("cut off %t: got %s, %v, want %s", c.cutOff, b.Engine, problem, c.want.engine.id)
			}
		}
	})
}

// An owner's refusal shows that the door is not cut off, so the retry has no reason to prefer a local engine.
func TestPlacementAfterRefusalDoesNotFavorLocalEngine(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.loadFirstAndDelay()
		s.nodes[1].engine.stop() // the health check has not noticed yet
		const users = 30
		before := s.placements()
		got := s.burst(users, func(int) *node { return s.nodes[0] })
		if n := got[s.nodes[2].name]; n != users {
			t.Errorf("the idle engine got %d of %d sessions: %v", n, users, got)
		}
		if after := s.placements(); after["asked"]+after["guessed"] <= before["asked"]+before["guessed"]+users {
			t.Errorf("no session was placed twice: %v before, %v after", before, after)
		}
	})
}

func TestPlacementIsForgottenIfSessionDoesNotOpen(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.operator(s.nodes[0], peer.StateDraining)
		s.nodes[1].engine.stop() // the health check has not noticed yet
		b := s.browser()
		defer b.closeConnections()
		if a := b.get(s.nodes[0], "/"); a.status != http.StatusServiceUnavailable {
			t.Fatalf("GET with a stopped engine = %d, want 503", a.status)
		}
		left, made := s.nodes[0].door.balancer.Placements(s.nodes[1].engine.id), s.placements()["asked"]
		if len(left) != 0 || made == 0 {
			t.Errorf("%d of %d placements are remembered, want none of at least one", len(left), made)
		}
	})
}

// A placement query carries a time stamp. Local and remote owners count only the sessions that the querying door placed up to that
// time, because the door adds the later ones itself.
func TestOwnerAndDoorDoNotBothCountARecentPlacement(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.freezeReports()
		const opens = 20 * time.Millisecond // time from the placement until the session is open
		s.mu.Lock()
		s.admit = func(context.Context, session.Opening) error { time.Sleep(opens); return nil }
		s.mu.Unlock()
		for _, owner := range s.nodes[:2] {
			for _, nd := range s.nodes {
				s.operator(nd, peer.StateDraining)
			}
			s.operator(owner, peer.StateActive)
			door := s.nodes[0].door
			b := s.browser()
			b.ok(s.nodes[0], "/")
			b.closeConnections()
			decided := door.balancer.Placements(owner.engine.id)
			if len(decided) != 1 {
				t.Fatalf("Placements = %v, want one", decided)
			}
			ask := func(from *node) int {
				answers, _ := from.door.balancer.QueryEngines(context.Background(),
					balancer.Request{Session: session.ID{9}, App: s.current().forBalancer()},
					[]placement.Candidate{{Engine: owner.engine.id}})
				if len(answers) != 1 || !answers[0].OK || answers[0].Since != session.StampAt(time.Now().Add(-session.CountLag)) {
					t.Fatalf("QueryEngines = %+v, want one acceptance with the stamp of CountLag ago", answers)
				}
				return answers[0].Load.Sessions
			}
			steps := []struct {
				after time.Duration // time since the placement
				from  *node
				want  int
			}{
				{opens, s.nodes[0], 0}, {opens, s.nodes[2], 0}, {session.CountLag - 1, s.nodes[0], 0}, {session.CountLag, s.nodes[0], 1},
				{opens + session.CountLag - 1, s.nodes[2], 0}, {opens + session.CountLag, s.nodes[2], 1},
			}
			for _, x := range steps {
				time.Sleep(x.after - time.Since(time.Unix(0, int64(decided[0]))))
				if got := ask(x.from); got != x.want {
					t.Errorf("%s, queried by %s %s after the placement, reports %d sessions, want %d",
						owner.name, x.from.name, x.after, got, x.want)
				}
			}
			// The placing door adds this session to the count itself, however late the response is, so the owner must leave it out.
			settled := func(by peer.ID) int {
				return owner.door.owner.Offer(session.ID{9}, "app", placement.Load{},
					session.Querier{Door: by, Since: decided[0] - 1}).Load.Sessions
			}
			if got := settled(s.nodes[0].id); got != 0 {
				t.Errorf("%s reports %d sessions to the door that placed the session, want 0", owner.name, got)
			}
			if got := settled(s.nodes[2].id); got != 1 {
				t.Errorf("%s reports %d sessions to another door, want 1", owner.name, got)
			}
			slow := balancer.Query{Session: strings.Repeat("07", 16), Engines: []string{"app"}, Since: decided[0] - 1}
			if owner != s.nodes[0] {
				as, err := door.balancer.QueryNode(context.Background(), owner.id, slow)
				if err != nil || as[0].Load.Sessions != 0 {
					t.Errorf("a slow response of %s = %+v, %v; want 0 sessions", owner.name, as, err)
				}
			}
		}
	})
}

func TestStatusExplainsWhyNoEngineAcceptsSessions(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		status := func(accept string) answer {
			c := s.browser()
			defer c.closeConnections()
			return c.get(s.nodes[0], ownPath+statusWord, "Accept", accept)
		}
		check := func(note string, open int) {
			t.Helper()
			var p statusPage
			a := status("application/json")
			testkit.OK(t, json.Unmarshal([]byte(a.body), &p))
			if a.status != http.StatusOK || p.Status != "ok" || p.Open != open || p.Note != note {
				t.Errorf("status %d %+v, want the note %q", a.status, p, note)
			}
			if a = status("text/html"); note != "" != strings.Contains(a.body, "no engine accepts new sessions") ||
				!strings.Contains(a.body, note) {
				t.Errorf("the status page is %q, want the note %q", a.body, note)
			}
			c := s.browser()
			defer c.closeConnections()
			a = c.get(s.nodes[0], "/")
			if note == "" {
				if a.status != http.StatusOK {
					t.Errorf("a new user gets %d, want 200", a.status)
				}
				return
			}
			if a.status != http.StatusServiceUnavailable || a.code != "no_engine" ||
				!strings.Contains(strings.ToLower(a.body), note) || retryAfter(a) == 0 {
				t.Errorf("a new user gets %d %s %q, want 503 with %q", a.status, a.code, a.body, note)
			}
			b.ok(s.nodes[0], "/") // existing sessions continue
		}
		check("", 3)
		for _, nd := range s.nodes {
			s.operator(nd, peer.StateDraining)
		}
		check("no engine accepts new sessions: 3 draining", 0)
		other := s.others(owner)
		s.operator(other[0], peer.StateStandby)
		s.operator(other[1], peer.StateActive)
		other[1].engine.setHealth(peer.Unhealthy)
		s.report()
		check("no engine accepts new sessions: 1 draining, 1 standby, 1 unhealthy", 0)
		s.operator(other[1], peer.StateActive)
		other[1].engine.setHealth(peer.Healthy)
		s.report()
		check("", 1)
	})
}

func TestUnusedReservationIsReleasedImmediately(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		kept := func() (n int) {
			for _, nd := range s.nodes {
				for _, e := range nd.door.owner.Engines() {
					n += e.Reservations()
				}
			}
			return n
		}
		for i := range 9 {
			b := s.browser()
			b.ok(s.nodes[i%3], "/")
			b.closeConnections()
			synctest.Wait()
			if n := kept(); n != 0 {
				t.Fatalf("%d reservations are left after user %d, want none", n, i)
			}
		}
	})
}

// A local engine always responds to placement queries in time. It must not get all sessions of a burst that delays the responses of
// the other agents.
func TestEnginesOfSlowlyRespondingAgentsGetEqualShareOfSessions(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		time.Sleep(1500 * time.Millisecond)
		s.net.SetDelay(40 * time.Millisecond) // a round trip of 80 ms exceeds the timeout of 50 ms
		checkThirds(t, "all are late", s.burst(90, func(int) *node { return s.nodes[0] }), 90)
	})
}

func TestSuspectedNodeGetsSessionsOnlyIfItResponds(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.gossip(s.nodes[1], peer.StatusSuspect)
		s.operator(s.nodes[0], peer.StateDraining)
		b := s.browser()
		defer b.closeConnections()
		if a := b.get(s.nodes[0], "/"); a.status != http.StatusOK || len(s.nodes[1].door.Sessions(nil)) != 1 {
			t.Errorf("a new user gets %d %s, want a session on the suspected node", a.status, a.code)
		}
		s.net.SetDelay(60 * time.Millisecond) // longer than the query timeout of 50 ms
		c := s.browser()
		defer c.closeConnections()
		if a := c.get(s.nodes[0], "/"); a.status != http.StatusServiceUnavailable {
			t.Errorf("with a suspected and silent node a new user gets %d, want 503", a.status)
		}
	})
}

// makeBusy marks the nodes' engines as busy and delays their responses for the given time.
func (s *testCluster) makeBusy(until time.Duration, nodes ...*node) {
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
func TestNewUsersWaitIfAllEnginesAreBusy(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.makeBusy(time.Minute, s.nodes...)
		for _, at := range s.nodes {
			if a := s.browser().get(at, ownPath+statusWord); a.status != http.StatusOK {
				t.Errorf("the status page of %s: %d %s, want 200", at.name, a.status, a.body)
			}
		}
		began := time.Now()
		b := s.browser()
		defer b.closeConnections()
		a := b.ok(s.nodes[0], "/")
		if took := time.Since(began); took < time.Minute-time.Second || took > time.Minute+time.Second {
			t.Errorf("the request took %s, want about a minute", took)
		}
		if again := b.ok(s.nodes[1], "/"); again.body != a.body {
			t.Errorf("the session was at %s and is at %s", a.body, again.body)
		}
	})
}

// An idle engine is preferred to a busy one, and an engine that fails its health check with errors does not count as busy.
func TestBusyEnginesAreTheLastChoice(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.makeBusy(time.Hour, s.nodes[:2]...)
		for range 10 {
			b := s.browser()
			if a := b.ok(s.nodes[0], "/"); a.seen.Engine != s.nodes[2].name {
				t.Errorf("a new user got %q, want the idle engine", a.body)
			}
			b.closeConnections()
		}
		for _, nd := range s.nodes {
			nd.engine.setHealth(peer.Unhealthy)
			nd.engine.set(func() { nd.engine.busy = false })
		}
		s.report()
		b := s.browser()
		defer b.closeConnections()
		if a := b.get(s.nodes[0], "/"); a.code != page.NoEngine.Code {
			t.Errorf("with unhealthy engines a new user gets %d %s, want no_engine", a.status, a.code)
		}
		if a := b.get(s.nodes[0], ownPath+statusWord); a.status != http.StatusServiceUnavailable {
			t.Errorf("status page: %d, want 503", a.status)
		}
	})
}
