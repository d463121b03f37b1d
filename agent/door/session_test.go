package door

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

func (s *testCluster) ask(from, to *node, session string) placement.Answer {
	s.t.Helper()
	as, err := from.door.balancer.QueryNode(context.Background(), to.id, balancer.Query{Session: session, Engines: []string{"app", "none"}})
	testkit.OK(s.t, err)
	if len(as) != 2 || as[1].OK || as[0].Engine != to.engine.id {
		s.t.Fatalf("QueryNode = %+v, want a response for the engine and a refusal for the unknown one", as)
	}
	return as[0]
}

func TestReservationsCountTowardLimitAndExpire(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.nodes[1].engine.set(func() { s.nodes[1].engine.max = 2 })
		one, two, three := strings.Repeat("01", 16), strings.Repeat("02", 16), strings.Repeat("03", 16)
		for _, id := range []string{one, two, one} { // a repeated query makes only one reservation
			if a := s.ask(s.nodes[0], s.nodes[1], id); !a.OK {
				t.Fatalf("query for %s = %+v, want it accepted", id, a)
			}
		}
		if a := s.ask(s.nodes[0], s.nodes[1], three); a.OK || a.Reason != placement.Full || a.Load.Sessions != 0 {
			t.Errorf("the third query = %+v, want full with no open session", a)
		}
		time.Sleep(2 * time.Second)
		if a := s.ask(s.nodes[0], s.nodes[1], three); !a.OK {
			t.Errorf("the query after the reservations expired = %+v, want it accepted", a)
		}
	})
}

func TestFullEnginesRefuseOnlyNewSessions(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.change(func(c *Settings) { c.Place.MaxSessionsPerEngine = 3 })
		s.nodes[1].engine.set(func() { s.nodes[1].engine.max = 2 }) // the lower limit applies
		var first *browser
		for i := range 5 {
			time.Sleep(3 * time.Second)
			b := s.browser()
			defer b.closeConnections()
			b.ok(s.nodes[i%2], "/")
			if first == nil {
				first = b
			}
		}
		time.Sleep(3 * time.Second)
		b := s.browser()
		defer b.closeConnections()
		if a := b.get(s.nodes[0], "/"); a.status != http.StatusServiceUnavailable || a.code != "no_engine" || retryAfter(a) == 0 {
			t.Errorf("the sixth user gets %d %s, want 503 no_engine with Retry-After", a.status, a.code)
		}
		first.ok(s.nodes[1], "/") // existing sessions continue
		got := []int{len(s.nodes[0].door.Sessions(nil)), len(s.nodes[1].door.Sessions(nil))}
		if diff := cmp.Diff([]int{3, 2}, got); diff != "" {
			t.Errorf("sessions (-want +got):\n%s", diff)
		}
	})
}

func TestSessionsAreSpreadEvenIfQueriesTimeOut(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.net.SetDelay(100 * time.Millisecond) // longer than the query timeout of 50 ms
		counts := map[string]int{}
		for range 30 {
			b := s.browser()
			counts[b.ok(s.nodes[0], "/").seen.Engine]++
			b.closeConnections()
		}
		if len(counts) != 3 {
			t.Errorf("sessions went to %v, want all three engines", counts)
		}
	})
}

func TestDrainingNodeKeepsSessionsButGetsNoNewOnes(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		s.operator(owner, peer.StateDraining)
		time.Sleep(time.Minute)
		if a := b.ok(s.nodes[0], "/"); a.seen.Engine != owner.name {
			t.Errorf("a session left a draining node for %s", a.seen.Engine)
		}
		for range 10 {
			c := s.browser()
			if a := c.ok(owner, "/"); a.seen.Engine == owner.name {
				t.Error("a draining node got a new session")
			}
			c.closeConnections()
		}
	})
}

func TestSeatIsRequestedWhenSessionOpensOrMoves(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		var mu sync.Mutex
		var asked []session.Opening
		s.mu.Lock()
		s.admit = func(_ context.Context, o session.Opening) error {
			mu.Lock()
			defer mu.Unlock()
			asked = append(asked, o)
			return errors.New("no seat: 3 of 3 are taken")
		}
		s.mu.Unlock()
		b.ok(s.nodes[0], "/") // an open session is not admitted again
		c := s.browser()
		defer c.closeConnections()
		a := c.get(s.nodes[0], "/doc/sales/")
		if a.status != http.StatusPaymentRequired || a.code != "no_seat" || strings.Contains(a.body, "3 of 3") || len(c.cookies) != 0 {
			t.Errorf("a new user gets %d %s %q with the cookies %v, want 402 no_seat without details or cookies",
				a.status, a.code, a.body, c.cookies)
		}
		if len(asked) != 1 || asked[0].Document != "sales" || asked[0].Known || asked[0].Client != "10.9.0.1" {
			t.Errorf("Admit got %+v, want one new session for sales from 10.9.0.1", asked)
		}
		for _, nd := range s.nodes {
			for _, e := range nd.door.owner.Engines() {
				if e.Reservations() > 0 && e.ID == asked[0].Engine {
					t.Error("the refused session's reservation is still held")
				}
			}
		}
		// When the session moves, Admit is told that it is known, so that it does not take a second seat.
		asked = nil
		s.mu.Lock()
		inner := s.admit
		s.admit = func(ctx context.Context, o session.Opening) error { _ = inner(ctx, o); return nil }
		s.mu.Unlock()
		s.kill(owner)
		b.ok(s.nodes[0], "/")
		if len(asked) != 1 || !asked[0].Known {
			t.Errorf("at the move Admit got %+v, want one known session", asked)
		}
	})
}

func TestRetryAfterForASeatIsCapped(t *testing.T) {
	for free, want := range map[time.Duration]time.Duration{
		0: time.Minute, time.Second: time.Second, 28 * 24 * time.Hour: 15 * time.Minute,
	} {
		if got := (&session.NoSeat{Free: free}).Problem().RetryAfter; got != want {
			t.Errorf("a seat is free in %v: try again in %v, want %v", free, got, want)
		}
	}
}

// TestSeatRefusalShowsTheLicensesMessage checks that the license's message reaches the user through every door, and that internal
// errors do not.
func TestSeatRefusalShowsTheLicensesMessage(t *testing.T) {
	for status, heading := range map[int]string{
		http.StatusPaymentRequired: "No license seat", http.StatusServiceUnavailable: "Service Unavailable",
	} {
		t.Run(heading, func(t *testing.T) {
			why := &session.NoSeat{
				Text: "All 20 seats are taken <b>&.", Free: 90 * time.Second, Away: status == http.StatusServiceUnavailable,
			}
			bubble(t, 3, func(s *testCluster) { noSeatFor(t, s, why, status, heading) })
		})
	}
}

// TestSeatRequestToUnreachableClusterYields503InsteadOf402 checks that the user gets 503 instead of 402 if a restarted owner cannot
// reach the cluster to get the session's seat.
func TestSeatRequestToUnreachableClusterYields503InsteadOf402(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		s.kill(owner)
		s.mu.Lock()
		s.admit = func(context.Context, session.Opening) error { return &session.NoSeat{Text: "No quorum.", Away: true} }
		s.mu.Unlock()
		s.start(owner)
		for i := range 3 { // the first request leaves a pooled connection, so the others take the fast path
			if a := b.get(s.nodes[0], "/"); a.status != http.StatusServiceUnavailable || !strings.Contains(a.body, "No quorum.") {
				s.t.Errorf("request %d: %d %s, want 503 with the cluster's message", i, a.status, a.body)
			}
		}
	})
}

func noSeatFor(t *testing.T, s *testCluster, why *session.NoSeat, status int, heading string) {
	s.mu.Lock()
	s.admit = func(context.Context, session.Opening) error { return fmt.Errorf("inside: %w", why) }
	s.mu.Unlock()
	for _, nd := range s.nodes {
		b := s.browser()
		for range 6 { // cover both a local and a remote engine
			a := b.get(nd, "/", "Accept", "text/html")
			if a.status != status || !strings.Contains(a.body, "<h1>"+heading+"</h1>") ||
				!strings.Contains(a.body, "All 20 seats are taken &lt;b&gt;&amp;.") || strings.Contains(a.body, "inside") {
				t.Errorf("GET without a seat = %d %s, want %d with the escaped message and no internal details", a.status, a.body, status)
			}
			if got := a.header.Get("Retry-After"); got != "90" || len(b.cookies) != 0 {
				t.Errorf("Retry-After %q, cookies %v, want 90 and none", got, b.cookies)
			}
		}
		b.closeConnections()
	}
}

func TestRuleThatExcludesAllEnginesIsNamed(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.mu.Lock()
		s.narrow = func(r balancer.FilterRequest, cs []placement.Candidate) ([]placement.Candidate, string) {
			if r.Document != "secret" {
				return cs, ""
			}
			return nil, "nowhere"
		}
		s.mu.Unlock()
		b := s.browser()
		defer b.closeConnections()
		a := b.get(s.nodes[0], "/doc/secret")
		if a.status != http.StatusServiceUnavailable || a.code != "no_engine_allowed" || !strings.Contains(a.body, "nowhere") {
			t.Errorf("GET of an excluded document = %d %s: %s, want 503 no_engine_allowed with the rule's name", a.status, a.code, a.body)
		}
		b.ok(s.nodes[0], "/doc/open")
		other := s.browser()
		defer other.closeConnections()
		other.ok(s.nodes[0], "/doc/open")
		s.change(func(c *Settings) { c.Place.MaxSessionsPerEngine = 1 })
		s.report()
		third := s.browser()
		defer third.closeConnections()
		if a := third.get(s.nodes[0], "/doc/secret"); a.code != "no_engine_allowed" {
			t.Errorf("with full engines: %d %s, want no_engine_allowed", a.status, a.code)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if !slices.Equal(s.ruledOut, []string{"nowhere", "nowhere"}) {
			t.Errorf("the refusing rules were %q, want nowhere twice", s.ruledOut)
		}
	})
}

// TestRuleAffectsOnlyNewSessions: an engine that a rule forbids keeps its sessions, and gets no
// new ones.
func TestRuleAffectsOnlyNewSessions(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		first := b.ok(s.nodes[0], "/doc/a").seen.Engine
		s.mu.Lock()
		s.narrow = func(_ balancer.FilterRequest, cs []placement.Candidate) ([]placement.Candidate, string) {
			return slices.DeleteFunc(slices.Clone(cs), func(c placement.Candidate) bool { return c.NodeName == first }), "elsewhere"
		}
		s.mu.Unlock()
		if got := b.ok(s.nodes[1], "/doc/b").seen.Engine; got != first {
			t.Errorf("the session went from %s to %s", first, got)
		}
		for i := range 20 {
			other := s.browser()
			if got := other.ok(s.nodes[i%2], "/doc/a").seen.Engine; got == first {
				t.Errorf("%d: a new session is on %s, which the rule forbids", i, got)
			}
			other.closeConnections()
		}
	})
}

func TestDoorIsNotReadyWithoutKeysOrDirectory(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		s.mu.Lock()
		keys := s.keys
		s.keys = nil
		s.mu.Unlock()
		if a := b.get(s.nodes[0], "/"); a.status != http.StatusServiceUnavailable || a.code != "not_ready" || retryAfter(a) == 0 {
			t.Errorf("without keys: %d %s, want 503 not_ready with Retry-After", a.status, a.code)
		}
		s.mu.Lock()
		s.keys, s.noView = keys, true
		s.mu.Unlock()
		if a := b.get(s.nodes[0], "/"); a.code != "not_ready" {
			t.Errorf("without a directory: %d %s, want not_ready", a.status, a.code)
		}
		s.mu.Lock()
		s.noView = false
		s.mu.Unlock()
		b.ok(s.nodes[0], "/")
	})
}

func TestSessionEndsAtIdleTimeoutAndMaxLife(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	bubble(t, 3, func(s *testCluster) {
		s.change(func(c *Settings) { c.Session.IdleTimeout, c.Session.MaxLife = 10*time.Minute, time.Hour })
		b, owner := s.bound()
		defer b.closeConnections()
		first := b.cookies[cookieName]
		began := time.Now()
		for range 11 { // keep the session busy for 55 minutes
			time.Sleep(5 * time.Minute)
			if a := b.ok(s.nodes[0], "/"); a.seen.Engine != owner.name {
				t.Fatalf("after %s the session is on %s, want its first engine", time.Since(began), a.seen.Engine)
			}
		}
		if b.cookies[cookieName] != first {
			t.Error("the cookie changed while in use")
		}
		time.Sleep(6 * time.Minute) // the session is now 61 minutes old
		if b.ok(s.nodes[0], "/"); b.cookies[cookieName] == first {
			t.Error("the session outlived its life")
		}
		second := b.cookies[cookieName]
		time.Sleep(11 * time.Minute)
		if n := s.sessions(); n != 0 {
			t.Errorf("%d sessions after the idle time, want none", n)
		}
		if b.ok(s.nodes[0], "/"); b.cookies[cookieName] == second {
			t.Error("a session that was idle for too long was revived by its cookie")
		}
	})
}

func TestRunningRequestKeepsSessionFromIdling(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		s.change(func(c *Settings) { c.Session.IdleTimeout, c.Traffic.HeadTimeout = time.Minute, time.Hour })
		s.nodes[0].engine.on(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/long" {
				time.Sleep(10 * time.Minute)
			}
		})
		b := s.browser()
		defer b.closeConnections()
		b.ok(s.nodes[0], "/")
		was := b.cookies[cookieName]
		b.ok(s.nodes[0], "/long")
		b.ok(s.nodes[0], "/")
		if b.cookies[cookieName] != was {
			t.Error("the session ended while a request was in progress")
		}
	})
}

func TestRestartedOwnerAdoptsSessionFromCookie(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		created := owner.door.Sessions(nil)[0].Created
		owner.stop(t)
		synctest.Wait()
		time.Sleep(time.Minute)
		s.start(owner)
		a := b.ok(s.nodes[0], "/")
		if a.seen.Engine != owner.name || a.seen.Hits != 3 {
			t.Errorf("after the restart the engine saw %+v, want the session's third request", a.seen)
		}
		got := owner.door.Sessions(nil)
		if len(got) != 1 || got[0].Created.Sub(created).Abs() > time.Second {
			t.Errorf("the adopted sessions are %+v, want one that began at %s", got, created)
		}
	})
}

func TestClosedSessionIsNotRevivedByItsCookie(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		id := owner.door.Sessions(nil)[0].ID
		if !owner.door.CloseSession(id, ending.Closed) || owner.door.CloseSession(id, ending.Closed) {
			t.Error("CloseSession twice did not return true and then false")
		}
		was := b.cookies[cookieName]
		if b.ok(s.nodes[0], "/"); b.cookies[cookieName] == was {
			t.Error("the closed session was revived by its cookie")
		}
		if n := s.sessions(); n != 1 {
			t.Errorf("%d sessions, want 1", n)
		}
	})
}

func TestOnlySameOriginRequestCanEndTheSession(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		do := func(method string, fields ...string) answer {
			a, err := b.do(s.nodes[0], method, ownPath+leaveWord, "", fields...)
			testkit.OK(t, err)
			return a
		}
		for _, site := range []string{"cross-site", "same-site"} {
			if a := do("POST", "Sec-Fetch-Site", site); a.status != http.StatusForbidden || a.code != "cross_site" {
				t.Errorf("POST from a %s page = %d %s, want 403 cross_site", site, a.status, a.code)
			}
		}
		if a := do("POST", "Origin", "http://evil.example"); a.status != http.StatusForbidden {
			t.Errorf("other origin: %d, want 403", a.status)
		}
		if a := do("GET"); a.status != http.StatusOK || !strings.Contains(a.body, "<form") {
			t.Errorf("GET without an origin = %d %q, want a confirmation form", a.status, a.body)
		}
		if len(owner.door.Sessions(nil)) != 1 {
			t.Fatal("another site ended the session")
		}
		b.cookies[cookie.Console] = "ushp_of-the-console" // browsers send the console's cookie too, because it is on the same host
		a := do("GET", "Sec-Fetch-Site", "none")
		if b.cookies[cookie.Console] == "" {
			t.Error("leaving the application deleted the console's cookie")
		}
		delete(b.cookies, cookie.Console)
		if a.status != http.StatusSeeOther || len(b.cookies) != 0 {
			t.Errorf("leave: %d, cookies %v, want 303 and none", a.status, b.cookies)
		}
		if a = b.get(s.nodes[0], a.header.Get("Location")); a.status != http.StatusOK ||
			!strings.Contains(a.body, `href="/"`) || len(b.cookies) != 0 {
			t.Errorf("the page after leaving = %d, %q, cookies %v; want 200 with a link to / and no cookies", a.status, a.body, b.cookies)
		}
		if n := s.sessions(); n != 0 {
			t.Errorf("%d sessions are left, want none", n)
		}
	})
}

func TestEachDocumentHasItsOwnStickySession(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.change(func(c *Settings) { c.Session.Scope = ScopeDocument })
		b := s.browser()
		defer b.closeConnections()
		// Two tabs whose documents are on different engines.
		sales := b.ok(s.nodes[0], "/doc/sales/").seen.Engine
		other, name := "", ""
		for _, name = range []string{"flights", "people", "stock", "trains", "ships"} {
			time.Sleep(time.Second)
			if other = b.ok(s.nodes[0], "/doc/"+name+"/").seen.Engine; other != sales {
				break
			}
		}
		if other == sales {
			t.Fatal("every document went to the same engine")
		}
		for range 3 {
			if got := b.ok(s.nodes[1], "/doc/sales/page").seen.Engine; got != sales {
				t.Errorf("sales went to %s, want its first engine", got)
			}
			if got := b.ok(s.nodes[1], "/style.css").seen.Engine; got != sales {
				t.Errorf("a request without a document after sales went to %s, want the engine of sales", got)
			}
			if got := b.ok(s.nodes[2], "/doc/"+name+"/page").seen.Engine; got != other {
				t.Errorf("%s went to %s, want its first engine", name, got)
			}
			if got := b.ok(s.nodes[2], "/style.css").seen.Engine; got != other {
				t.Errorf("a request without a document after %s went to %s, want that document's engine", name, got)
			}
		}
	})
}

func TestDocumentCookiesAreBounded(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		s.change(func(c *Settings) { c.Session.Scope = ScopeDocument })
		b := s.browser()
		defer b.closeConnections()
		b.cookies[cookie.Console] = "ushp_of-the-console" // does not count toward the limit
		for i := range 20 {
			time.Sleep(2 * time.Second)
			if a := b.ok(s.nodes[0], "/doc/d"+string(rune('a'+i))+"/"); a.seen.Header["Cookie"] != nil {
				t.Fatalf("the engine sees %q, want no cookies", a.seen.Header["Cookie"])
			}
			want := min(i+1, maxDocumentCookies) + 2
			if len(b.cookies) != want {
				t.Fatalf("%d cookies after %d documents, want %d", len(b.cookies), i+1, want)
			}
		}
		if b.cookies[cookie.Console] == "" {
			t.Error("the console's cookie was evicted as the oldest")
		}
		if _, there := b.cookies[documentCookie("da")]; there {
			t.Error("the oldest cookie was kept")
		}
		if _, there := b.cookies[documentCookie("dt")]; !there {
			t.Error("the newest cookie is missing")
		}
	})
}

func TestClientKeyKeepsSessionWithoutCookies(t *testing.T) {
	for _, c := range []struct {
		name string
		set  func(*SessionSettings)
		path func(i int) string
		by   func(i int) []string // request headers
	}{
		{"header", func(set *SessionSettings) { set.ClientKeyHeader = "X-Terminal" }, root, func(i int) []string {
			return []string{"X-Terminal", fmt.Sprint("terminal-", i)}
		}},
		{"query", func(set *SessionSettings) { set.ClientKeyQuery = "terminal id" }, func(i int) string {
			return fmt.Sprintf("/?a=b&terminal+id=%%74erminal-%d", i)
		}, func(int) []string { return nil }},
		{"address", func(set *SessionSettings) { set.ClientKeyAddress = true }, root, func(i int) []string {
			return []string{"X-Forwarded-For", fmt.Sprint("203.0.113.", i)}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, 3, func(s *testCluster) {
				own := s.browser()
				first := own.ok(s.nodes[0], "/").seen
				s.change(func(set *Settings) { c.set(&set.Session); set.TrustedNetworks = prefixes("10.9.0.0/16") })
				engines := map[string]int{}
				for i := range 30 {
					var at string
					for _, nd := range s.nodes {
						b := s.browser() // use a new browser for each request, so that no cookie is sent back
						a := b.ok(nd, c.path(i), c.by(i)...)
						if len(b.cookies) != 0 {
							t.Errorf("a cookie was set: %v", b.cookies)
						}
						if at != "" && a.seen.Engine != at {
							t.Errorf("client %d went to %s and %s, want one engine", i, at, a.seen.Engine)
						}
						at = a.seen.Engine
						b.closeConnections()
					}
					engines[at]++
				}
				for i := range 2 { // repeat to cover both the slow and the fast path
					if a := own.ok(s.nodes[0], c.path(i), c.by(i)...); a.seen.Engine != first.Engine || a.seen.Hits != first.Hits+1+i {
						t.Errorf("a browser with a cookie went to %s as request %d, want its own session", a.seen.Engine, a.seen.Hits)
					}
				}
				if n := s.sessions(); n != 31 || len(engines) != 3 {
					t.Errorf("%d sessions on %v, want 31 on three engines", n, engines)
				}
				s.change(func(set *Settings) { set.Session.ClientKeyHeader = "X-Terminal" })
				other := s.browser() // its header key below is the same text as another client's address, but must get its own session
				other.ok(s.nodes[0], "/", "X-Terminal", "203.0.113.1")
				if n := s.sessions(); n != 32 {
					t.Errorf("%d sessions with another key, want 32", n)
				}
				own.closeConnections()
				other.closeConnections()
			})
		})
	}
}

func root(int) string { return "/" }

func TestReportedLoadMatchesSessionTableDuringConcurrentRequests(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	bubble(t, 3, func(s *testCluster) {
		s.change(func(c *Settings) { c.Session.IdleTimeout = 5 * time.Minute })
		for _, nd := range s.nodes {
			nd.engine.on(func(_ http.ResponseWriter, r *http.Request) { time.Sleep(time.Duration(len(r.URL.Path)) * time.Second) })
		}
		var wait sync.WaitGroup
		for i := range testtier.Size(15, 60) {
			wait.Go(func() {
				b := s.browser()
				defer b.closeConnections()
				for j := range 12 {
					_, _ = b.do(s.nodes[(i+j)%3], "GET", "/doc/"+strings.Repeat("x", (i*j)%9+1), "")
					switch (i * j) % 7 {
					case 1:
						_, _ = b.do(s.nodes[i%3], "POST", ownPath+leaveWord, "")
					case 2:
						time.Sleep(time.Duration(i*7) * time.Second)
					case 3:
						b.client.Timeout = 2 * time.Second
					case 4:
						b.client.Timeout = 0
					}
				}
			})
		}
		done := make(chan struct{})
		go func() { wait.Wait(); close(done) }()
		for over := false; !over; {
			select {
			case <-done:
				over = true
			case <-time.After(7 * time.Second):
			}
			synctest.Wait()
			for _, nd := range s.nodes {
				checkCounts(t, nd, over)
			}
		}
		time.Sleep(11 * time.Minute)
		if n := s.sessions(); n != 0 {
			t.Errorf("%d sessions are left, want none", n)
		}
		for _, nd := range s.nodes {
			checkCounts(t, nd, true)
		}
	})
}

func checkCounts(t *testing.T, nd *node, idle bool) {
	t.Helper()
	infos := nd.door.Sessions(nil)
	flying, documents := 0, map[string]bool{}
	for _, i := range infos {
		flying += i.InFlight
		for _, d := range i.Documents {
			documents[d] = true
		}
	}
	l := nd.door.Loads()[0]
	if l.Sessions != len(infos) || len(l.Documents) != len(documents) {
		t.Errorf("%s reports %d sessions with %d documents, its table has %d with %d",
			nd.name, l.Sessions, len(l.Documents), len(infos), len(documents))
	}
	// A request may still be in progress after its session has left the table.
	if l.InFlight < flying || idle && (l.InFlight != 0 || flying != 0) {
		t.Errorf("%s reports %d requests, its table has %d, idle %v", nd.name, l.InFlight, flying, idle)
	}
}
