package door

import (
	"cmp"
	"context"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/agent/wire/tunnel"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// scene is a user with a session, who is about to send one request.
type scene struct {
	*testCluster
	at, owner *node
	user      *browser
}

// outcomeCase is one way in which a request can end.
type outcomeCase struct {
	kind       string // the label of usher_door_upstream_errors_total that the entry door must count; "" for none
	remoteOnly bool
	prepare    func(scene)
	engine     http.HandlerFunc

	method, body string
	accept       string
	raw          string        // if set, the whole request, with a verb for the headers Host and Cookie
	patience     time.Duration // after which the client leaves

	sees               string // a status, "cut" for a truncated response, or "nothing"
	requests, failures int    // of all engines
	isExcused          bool   // the client got an error or no whole response, but the door's own figures count no failure
}

const (
	seesCut     = "cut"
	seesNothing = "nothing"
)

func respond(status int, header ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		for pair := range slices.Chunk(header, 2) {
			w.Header().Set(pair[0], pair[1])
		}
		w.WriteHeader(status)
	}
}

// begin sends the start of a response, and then calls next.
func begin(next http.HandlerFunc, header ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		respond(http.StatusOK, header...)(w, r)
		_, _ = io.WriteString(w, "begun")
		_ = http.NewResponseController(w).Flush()
		next(w, r)
	}
}

// dropFirst closes the connection of the first request, and serves the others.
func dropFirst(s scene) {
	var hasDropped atomic.Bool
	s.owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
		if !hasDropped.Swap(true) {
			drop(w, r)
		}
	})
}

// refusedOnce is a case in which the owner refuses the first attempt, as it does in a state that needs more than a door to set up.
func refusedOnce(r session.Refusal, sees string, requests int) outcomeCase {
	return outcomeCase{kind: string(r), remoteOnly: true, sees: sees, requests: requests, prepare: func(s scene) {
		var hasRefused atomic.Bool
		s.owner.agents.Store(new(agentsFunc(func(inner http.Handler, w http.ResponseWriter, q *http.Request) {
			if q.URL.Path != "/case" || hasRefused.Swap(true) {
				inner.ServeHTTP(w, q)
				return
			}
			p := &reply{w: w, now: time.Now}
			p.refuse(&session.Failure{Refusal: r, MovedTo: s.nodes[2].engine.id})
		})))
	}}
}

func engineCases() map[string]outcomeCase {
	const html, events = "text/html", "text/event-stream"
	closeSession := func(s scene) {
		time.AfterFunc(time.Second, func() { s.owner.door.CloseSession(s.owner.door.Sessions(nil)[0].ID, ending.Left) })
	}
	notHTTP := func(w http.ResponseWriter, _ *http.Request) {
		c, _, _ := http.NewResponseController(w).Hijack()
		_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nX Y: z\r\n\r\n")
		_ = c.Close()
	}
	crash := func(s scene) {
		s.owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			s.owner.engine.set(func() { _ = s.owner.engine.listen.Close() })
			drop(w, r)
		})
	}
	late := func(w http.ResponseWriter, r *http.Request) { time.Sleep(2 * time.Second); drop(w, r) }

	return map[string]outcomeCase{
		"served":              {sees: "200", requests: 1},
		"a missing page":      {engine: respond(404), sees: "404", requests: 1},
		"an error":            {engine: respond(500), sees: "500", requests: 1, failures: 1},
		"a starting document": {engine: respond(503, "X-Usher-Waiting", "1"), sees: "503", requests: 1, isExcused: true},
		"not HTTP":            {engine: notHTTP, sees: "502", requests: 1, failures: 1, kind: page.BadResponse.Code},
		"a timeout":           {engine: hang, sees: "504", requests: 1, failures: 1, kind: page.EngineTimeout.Code},

		"an idle connection closes":   {prepare: dropFirst, sees: "200", requests: 1},
		"it closes under a small PUT": {prepare: dropFirst, method: "PUT", body: "x", sees: "200", requests: 1},
		"it closes under a POST":      {prepare: dropFirst, method: "POST", sees: "502", requests: 1, failures: 1, kind: "engine_lost"},
		"both connections close":      {engine: drop, sees: "502", requests: 1, failures: 1, kind: "engine_lost"},
		"it closes after a while":     {engine: late, sees: "502", requests: 1, failures: 1, kind: "engine_lost"},
		"the engine dies on it":       {prepare: crash, sees: "502", requests: 1, failures: 1, kind: "engine_dead"},

		"a sized body breaks off":   {engine: begin(drop, "Content-Length", "99"), sees: seesCut, requests: 1, failures: 1, kind: "answer_cut"},
		"a large body breaks off":   {engine: begin(drop, "Content-Length", "999999"), sees: seesCut, requests: 1, failures: 1},
		"a chunked body breaks off": {engine: begin(drop), sees: seesCut, requests: 1, failures: 1},
		"an event stream does":      {engine: begin(drop, "Content-Type", events), sees: seesCut, requests: 1, failures: 1},
		"a body stalls":             {engine: begin(hang), sees: seesCut, requests: 1, failures: 1},
		"an event stream is idle":   {engine: begin(hang, "Content-Type", events), sees: seesCut, requests: 1},
		"its session is closed":     {engine: begin(hang, "Content-Type", events), prepare: closeSession, sees: seesCut, requests: 1},

		"a page is given up":         {engine: hang, accept: html, patience: 11 * time.Second, sees: seesNothing, requests: 1, failures: 1},
		"a page is left early":       {engine: hang, accept: html, patience: 5 * time.Second, sees: seesNothing, isExcused: true},
		"a poll is given up":         {engine: hang, accept: "*/*", patience: 11 * time.Second, sees: seesNothing, isExcused: true},
		"a stream is given up":       {engine: hang, accept: events, patience: 11 * time.Second, sees: seesNothing, isExcused: true},
		"a download is canceled":     {engine: begin(hang), accept: html, patience: 11 * time.Second, sees: seesCut, requests: 1, isExcused: true},
		"an event stream is left":    {engine: begin(hang, "Content-Type", events), patience: 11 * time.Second, sees: seesCut, requests: 1, isExcused: true},
		"an upload exceeds its size": {prepare: limitBodies, method: "POST", body: "too large", sees: "413"},
		"an upload stalls":           {raw: "POST /case HTTP/1.1\r\nContent-Length: 999999\r\n%s\r\nbegun", sees: "408", kind: page.BodyStalled.Code},
		"too many headers":           {raw: "GET /case HTTP/1.1\r\n%s" + strings.Repeat("A: b\r\n", 201) + "\r\n", sees: "431"},
		"a malformed request":        {raw: "GET /case HTTP/1.1\r\n%sA B: c\r\n\r\n", sees: "400"},
		"a private path":             {raw: "GET /engine-api/x HTTP/1.1\r\n%s\r\n", sees: "404"},
	}
}

func limitBodies(s scene) { s.change(func(set *Settings) { set.Traffic.MaxBodyBytes = 4 }) }

func refusalCases() map[string]outcomeCase {
	noSeat := func(s scene) {
		clear(s.user.cookies)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.admit = func(context.Context, session.Opening) error { return &session.NoSeat{Text: "No seat."} }
	}
	silence := func(s scene) {
		s.owner.engine.stop()
		s.owner.engine.start(s.t)
		s.owner.engine.set(func() { s.owner.engine.isSilent = true })
		time.Sleep(2 * time.Second)
	}
	trip := func(s scene) {
		s.owner.engine.on(hang)
		for i := 0; i < 20 && s.owner.circuit().State == circuit.Closed; i++ {
			s.user.get(s.at, work(i))
			synctest.Wait()
		}
	}
	end := func(s scene) { s.owner.door.CloseSession(s.owner.door.Sessions(nil)[0].ID, ending.Left) }

	hung := refusedOnce(session.RefusedHung, "200", 1)
	hung.kind = "other"
	unreachable, notHome := refusedOnce(session.RefusedUnreachable, "200", 1), refusedOnce(session.RefusedNotHome, "200", 1)
	unreachable.kind, notHome.kind = "", "" // The door only tries again.
	return map[string]outcomeCase{
		"engine_dead":       {prepare: func(s scene) { s.owner.engine.die() }, sees: "200", requests: 1, kind: "engine_dead"},
		"engine_busy":       {prepare: silence, sees: "503", kind: "engine_busy"},
		kindCircuitOpen:     {prepare: trip, sees: "503", kind: kindCircuitOpen},
		"ended":             {prepare: end, sees: "200", requests: 1, kind: "ended"},
		"no_seat":           {prepare: noSeat, sees: "402", kind: "no_seat"},
		"owner_gone":        {prepare: func(s scene) { s.kill(s.owner) }, remoteOnly: true, sees: "200", requests: 1, kind: "owner_gone"},
		"owner_unreachable": unreachable,
		"engine_hung":       hung,
		"not_here":          refusedOnce(session.RefusedNotHere, "200", 1),
		"engine_unhealthy":  refusedOnce(session.RefusedUnhealthy, "200", 1),
		"draining":          refusedOnce(session.RefusedDraining, "200", 1),
		"full":              refusedOnce(session.RefusedFull, "200", 1),
		"moved":             refusedOnce(session.RefusedMoved, "200", 1),
		"another_user":      refusedOnce(session.RefusedOtherUser, "200", 1),
		"not_home":          notHome,
		"cannot_be_home":    refusedOnce(session.RefusedNoHome, "200", 1),
	}
}

// figures returns the requests and failures of all engines, and the failures that the entry door has counted.
func (s scene) figures() (requests, failures, atDoor int) {
	synctest.Wait()
	for _, nd := range s.nodes {
		if c := nd.door.Recent("app"); c != nil {
			r := stats.Responses(*c)
			requests += r.Requests
			failures += r.Errors
		}
	}
	return requests, failures, stats.Responses(s.at.door.Answered()).Errors
}

func (s scene) countOf(kind string) float64 {
	families, err := s.registry.Gather()
	testkit.OK(s.t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == "usher_door_upstream_errors_total" && len(m.GetLabel()) == 1 && m.GetLabel()[0].GetValue() == kind {
				return m.GetCounter().GetValue()
			}
		}
	}
	return 0
}

func (s scene) send(c outcomeCase) (answer, error) {
	if c.raw != "" {
		return s.raw(s.at, fmt.Sprintf(c.raw, "Host: app.example.test\r\nCookie: "+cookieName+"="+s.user.cookies[cookieName]+"\r\n"))
	}
	s.user.client.Timeout = c.patience
	return s.user.do(s.at, cmp.Or(c.method, "GET"), "/case", c.body, "Accept", c.accept)
}

// play sends the request of a case, and compares the figures with what the client saw.
func (s scene) play(c outcomeCase) {
	s.change(func(set *Settings) {
		set.Traffic.HeadTimeout, set.Traffic.AnswerIdle, set.Traffic.BodyIdle = 20*time.Second, 20*time.Second, 15*time.Second
	})
	s.owner.engine.on(c.engine)
	if c.prepare != nil {
		c.prepare(s)
	}
	requests, failures, atDoor := s.figures()

	a, err := s.send(c)
	sees := strconv.Itoa(a.status)
	if err != nil {
		sees = map[bool]string{true: seesNothing, false: seesCut}[a.status == 0]
	}
	time.Sleep(5 * time.Second) // The doors notice that a client has left.

	nowRequests, nowFailures, nowAtDoor := s.figures()
	got := fmt.Sprintf("the client sees %s; the engines count %d requests and %d failures", sees, nowRequests-requests, nowFailures-failures)
	if want := fmt.Sprintf("the client sees %s; the engines count %d requests and %d failures", c.sees, c.requests, c.failures); got != want {
		s.t.Errorf("got:  %s\nwant: %s", got, want)
	}
	if c.kind != "" && s.countOf(c.kind) == 0 && a.code != c.kind { // An owner sends some error pages itself.
		s.t.Errorf("the entry door has counted no failure of the kind %s", c.kind)
	}

	// An entry door cannot tell why another node has ended a stream.
	isEndedByOwner := sees == seesCut && c.failures == 0 && !c.isExcused
	hasFailed := !c.isExcused && (a.status >= 500 || err != nil && (!isEndedByOwner || s.at != s.owner))
	if got := nowAtDoor - atDoor; (got == 1) != hasFailed || got > 1 {
		s.t.Errorf("the client sees %s, and the entry door counts %d failures", sees, got)
	}
}

func TestFiguresAgreeWithWhatTheClientSaw(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, cases := range []map[string]outcomeCase{engineCases(), refusalCases()} {
		for name, c := range cases {
			t.Run(name, func(t *testing.T) {
				onEveryPath(t, func(s *testCluster, at, owner *node) {
					if c.remoteOnly && at == owner {
						return
					}
					user := s.browser()
					s.only(owner)
					user.ok(at, "/")
					user.ok(at, "/")
					s.only(nil)
					defer user.closeConnections()
					scene{s, at, owner, user}.play(c)
				})
			})
		}
	}
}

// namesIn returns the string literals and the names from package page in the declarations of a file that mention a name.
func namesIn(t *testing.T, file, mentioned string) (names []string) {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, 0)
	testkit.OK(t, err)

	for _, decl := range parsed.Decls {
		var found []string
		isWanted := false
		for n := range ast.Preorder(decl) {
			switch n := n.(type) {
			case *ast.FuncDecl:
				isWanted = n.Name.Name == mentioned
			case *ast.ValueSpec:
				isWanted = isWanted || n.Names[0].Name == mentioned
			case *ast.BasicLit:
				found = append(found, strings.Trim(n.Value, `"`))
			case *ast.SelectorExpr:
				if fmt.Sprint(n.X) == "page" {
					found = append(found, n.Sel.Name)
				}
			}
		}
		if isWanted {
			names = append(names, found...)
		}
	}
	if len(names) == 0 {
		t.Fatalf("%s declares no %s", file, mentioned)
	}
	return names
}

func TestEveryKindOfFailureAndRefusalHasACase(t *testing.T) {
	caseOf := map[string]string{
		"engine_lost": "both connections close", "client_gone": "a page is given up", "answer_cut": "a sized body breaks off",
		"BodyTooLarge": "an upload exceeds its size", "BodyStalled": "an upload stalls", "EngineTimeout": "a timeout",
		"BadResponse": "not HTTP", "BadRequest": "a malformed request", "HeadersTooLarge": "too many headers", "NotFound": "a private path",
	}
	kinds := slices.Concat(namesIn(t, "session/failure.go", "RefusedNotHere"), namesIn(t, "outcome.go", "knownKind"),
		namesIn(t, "outcome.go", "recordBroken"))
	for _, kind := range kinds {
		_, isRefusal := refusalCases()[kind]
		_, isFailure := engineCases()[caseOf[kind]]
		if !isRefusal && !isFailure && kind != "other" && kind != "Problem" {
			t.Errorf("%s has no case in TestFiguresAgreeWithWhatTheClientSaw", kind)
		}
	}
}

func TestWebSocketCountsOnceAtItsHandshake(t *testing.T) {
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		b := s.severalAt(at, owner, 1)[0]
		defer b.closeConnections()

		upgrade := []string{
			"Connection", "Upgrade", "Upgrade", "websocket", "Sec-WebSocket-Version", "13", "Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ==",
		}
		owner.engine.on(respond(http.StatusBadGateway))
		b.get(at, "/socket", upgrade...)
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			c, _, _ := http.NewResponseController(w).Hijack()
			_, _ = io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
				"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n\x88\x02\x03\xe8") // with a close frame
			_ = c.Close()
		})
		a, _ := b.do(at, http.MethodGet, "/socket", "", upgrade...) // The tunnel ends at once.

		synctest.Wait()
		if got := owner.door.Loads()[0].Sockets; a.status != 101 || got.Requests != 2 || got.Failures != 1 {
			t.Errorf("after a refused handshake and one with status %d, the engine has %+v, want 2 WebSockets and 1 failure", a.status, got)
		}
	})
}

func TestClientIsTheSameThroughEveryDoorAndPath(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		owner := s.nodes[0]
		users := s.severalAt(owner, owner, 2)
		owner.engine.on(respond(http.StatusInternalServerError))
		for _, slow := range []bool{false, true} {
			s.slowPathOnly.Store(slow)
			for _, at := range s.nodes {
				users[0].get(at, "/")
			}
		}
		users[1].get(owner, "/")

		synctest.Wait()
		worst := owner.door.Loads()[0].Outcomes.Worst
		if worst[0].Failures != 4 || worst[1].Failures != 1 || worst[2] != (peer.ClientFailures{}) {
			t.Errorf("the clients are %+v, want one with 4 failures and one with 1", worst)
		}
		for _, b := range users {
			b.closeConnections()
		}
	})
}

func TestRefusedUserReadsWhatToDoInTheirLanguage(t *testing.T) {
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		s.only(owner)
		expect := func(language string, parts ...string) {
			t.Helper()
			b := s.browser()
			defer b.closeConnections()
			a := b.get(at, "/x", "Accept", "text/html", "Accept-Language", language)
			for _, part := range parts {
				if unwanted, isNegated := strings.CutPrefix(part, "no: "); strings.Contains(a.body, unwanted) == isNegated {
					t.Errorf("want %q in the page %s", part, a.body[strings.Index(a.body, "<h1>"):])
				}
			}
		}
		refuse := func(cause fsm.SeatCause, free time.Duration) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.admit = func(context.Context, session.Opening) error {
				return &session.NoSeat{Text: "For programs.", Cause: cause, Free: free}
			}
		}

		for _, cause := range namesIn(t, "../../fsm/seat_allocator.go", "SeatsTaken") {
			refuse(fsm.SeatCause(cause), 0)
			expect("de", `lang="de"`, "no: For programs", "no: sessions")
		}
		s.change(func(set *Settings) { set.Portal = &PortalSettings{} })
		refuse(fsm.SeatsTaken, 13*time.Minute+time.Second)
		expect("en", "try again in 14 minutes", `<a href="`+s.current().OwnPath+`sessions">See your open sessions`)

		s.only(nil)
		for _, nd := range s.nodes {
			s.operator(nd, peer.StateDraining)
		}
		expect("de", "keine neuen Benutzer", "no: draining")
		expect("en", "Service Unavailable", "cannot take new users", "no: draining")
	})
}

func TestPageIsDeadOnlyIfItsEngineFailsBeforeItsUserHasActed(t *testing.T) {
	for name, c := range map[string]struct {
		tunnel.Hangup
		servesPages, want bool
	}{
		"R's server function fails":      {tunnel.Hangup{Code: 1011, Frames: 1}, false, true},
		"Python's does":                  {tunnel.Hangup{Code: 1001, Frames: 1, After: pageStart}, true, true},
		"the connection breaks at once":  {tunnel.Hangup{Code: tunnel.CloseAbnormal}, false, true},
		"another server has served it":   {tunnel.Hangup{Code: 1000, Frames: 1}, false, false},
		"it then drops the connection":   {tunnel.Hangup{Code: tunnel.CloseAbnormal, Frames: 1, Replies: 1}, false, false},
		"bad input":                      {tunnel.Hangup{Code: 1011, Frames: 2}, true, false},
		"the engine ends a working page": {tunnel.Hangup{Code: 1011, Frames: 1, After: pageStart + 1}, true, false},
	} {
		if got := isDeadPage(c.Hangup, c.servesPages); got != c.want {
			t.Errorf("%s: isDeadPage() = %v, want %v", name, got, c.want)
		}
	}
}

func TestRefusalIsAFailureOnlyForAUsersStartPage(t *testing.T) {
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		b := s.severalAt(at, owner, 1)[0]
		defer b.closeConnections()
		for _, status := range []int{404, 410, 429} {
			owner.engine.on(respond(status))
			b.get(at, "/?x")
			b.get(at, "/missing")
			b.get(at, "/", "User-Agent", "kube-probe/1.30")

			s.only(owner)
			scanner := s.browser()
			scanner.get(at, "/")
			scanner.closeConnections()
		}
		owner.engine.on(respond(403))
		b.get(at, "/")

		synctest.Wait()
		if got := owner.door.Loads()[0].Outcomes; got.Failures != 3 || got.Commonest != 404 {
			s.t.Errorf("the outcomes are %+v, want three failures", got)
		}
	})
}

func TestReportHasOneHashWhateverItsID(t *testing.T) {
	report := pathHash([]byte("/reports/17/pdf"))
	if other := pathHash([]byte("/reports/3f2a-b/pdf")); other != report || report == pathHash([]byte("/reports/17/csv")) {
		t.Errorf("the hashes of two IDs are %d and %d, want them equal, and another one for another page", report, other)
	}
}

func TestAbandonedPollsAreFailuresOnlyOnAnEngineThatServesNothing(t *testing.T) {
	testtier.Cluster(t, "takes minutes of fake time")
	for _, servesOthers := range []bool{true, false} {
		onEveryPath(t, func(s *testCluster, at, owner *node) {
			s.change(func(set *Settings) { set.Traffic.HeadTimeout = time.Minute })
			b := s.severalAt(at, owner, 1)[0]
			defer b.closeConnections()
			owner.engine.on(failOn("/poll", hang))

			b.client.Timeout = 15 * time.Second
			for range 8 {
				if servesOthers {
					b.ok(at, "/")
				}
				_, _ = b.do(at, http.MethodGet, "/poll", "")
			}

			time.Sleep(5 * time.Second)
			if got := owner.door.Loads()[0].Outcomes; (got.Failures == 0) != servesOthers {
				s.t.Errorf("if the engine serves other requests (%v), the outcomes are %+v, want failures only if it does not", servesOthers, got)
			}
		})
	}
}
