package clustertest

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// change is a test case for one setting, with a check of its effect on a node.
type change struct {
	key, value string
	with       map[string]string // other settings that this case needs
	begin, end func(*bench)      // optional setup and teardown
	alone      bool              // check the nodes one at a time, because the checks would interfere
	own        bool              // the check needs users with local sessions; see bench.own
	// felt reports whether the node behaves as the value says. It may be called from
	// any goroutine and take time.
	felt func(*bench, *Node) bool
}

// elsewhere maps the settings that need more than a simple check to the tests that cover them.
var elsewhere = map[string]func(*testing.T){
	"audit.access_keep":   TestWhoOpenedWhat,
	"audit.access_size":   TestWhoOpenedWhat,
	"dns.names":           TestDNSListsHealthyDoors,
	"door.http2":          TestHTTP2IsSwitchedOff,
	"door.public_port":    TestPublicPort,
	"door.strip_prefix":   TestApplicationAtAPath,
	"engine.closed":       TestNoChangeWidensAccess,
	"license.auto_return": TestStandbyTakesOver,
	"license.duplicate":   TestTheSameLicenseTwice,
	"license.peers":       TestTheSameLicenseTwice,
	"log.archive":         TestLogsOutliveTheirNode,
	"log.archive_keep":    TestArchivedLogsExpire,
	"log.archive_size":    TestArchivedLogsExpire,
	"session.hold":        TestSessionsOfALostOwnerMoveOnceAndOnTime,
	"session.save_every":  TestKillLosesNoOldSelection,
	"snapshot.libraries":  TestScheduledBackups,
	"portal.libraries":    TestPortal,
	"sign_in.access":      TestUsersSignIn,
	"sign_in.consoles":    TestConsoleAsksWhoSignedIn,
	"sign_in.frames":      TestSitesThatMayFrame,
	"sign_in.hosts":       TestConsoleAsksWhoSignedIn,
	"sign_in.jwt":         TestProgramsComeByTokens,
	"sign_in.strict":      TestUsersSignIn,
	"sign_in.life":        TestUsersSignIn,
	"sign_in.provider":    TestUsersSignIn,
	"sign_in.recheck":     TestUsersSignIn,
	"sign_in.roles":       TestAdministratorsSignIn,
	"sign_in.url":         TestUsersSignIn,

	"engine.cores":            TestEngineDrivers,
	"engine.documents_metric": TestEngineDrivers,
	"engine.driver":           TestEngineDrivers,
	"engine.load_metric":      TestEngineDrivers,
	"engine.metrics_path":     TestEngineDrivers,

	"acme.directory": TestACME,
	"acme.eab_id":    TestACME,
	"acme.eab_key":   TestACME,
	"acme.email":     TestACME,
	"acme.hosts":     TestACMEBackoff,
	"acme.root":      TestACME,

	"egress.proxy":          TestOutgoingCallsUseTheProxy,
	"egress.proxy_bypass":   TestOutgoingCallsUseTheProxy,
	"egress.proxy_password": TestOutgoingCallsUseTheProxy,

	"edge.addresses": TestEdgeSetup,
	"edge.secret":    TestEdgeSetup,
	"edge.serves":    TestEdgeSetup,

	"cluster.accept_secret": TestRotatingTheCARevokesTheClusterSecret,
	"cluster.hold":          TestDrillContactsNothingUntilItsHoldIsLifted,

	"smtp.server":   TestAlertTestReportsDeliveries,
	"smtp.from":     TestAlertTestReportsDeliveries,
	"smtp.user":     TestAlertTestReportsDeliveries,
	"smtp.password": TestAlertTestReportsDeliveries,

	"user.forward_groups_header":    TestForwardAuth,
	"user.forward_groups_separator": TestForwardAuth,
	"user.forward_headers":          TestForwardAuth,
	"user.forward_hosts":            TestForwardAuth,
	"user.forward_timeout":          TestForwardAuth,
	"user.forward_url":              TestForwardAuth,
	"user.forward_user_header":      TestForwardAuth,
}

// TestEverySettingIsFeltOnEveryNode changes each setting through a random node. It checks all nodes' behavior before the change, a
// second after it, and a second after it is reverted. The default tier verifies that every setting has a case, and runs every
// tenth.
func TestEverySettingIsFeltOnEveryNode(t *testing.T) {
	t.Parallel()
	changes := slices.Concat(
		doorChanges(), portalChanges(), brandingChanges(), sessionChanges(), userChanges(keyFile(t)), assertionChanges(), []change{egressChange()}, clusterChanges(), licenseChanges(),
	)
	rows := map[string]bool{}
	for _, r := range changes {
		if spec, ok := fsm.SchemaOf(r.key); !ok || rows[r.key] || spec.Default == r.value {
			t.Errorf("the row of %s = %s has no setting, is the second one, or changes nothing", r.key, r.value)
		}
		rows[r.key] = true
	}
	for _, spec := range fsm.Schema() {
		if !rows[spec.Key] && elsewhere[spec.Key] == nil {
			t.Errorf("nobody looks at what %s does: add a row to doorChanges, or to another of these lists", spec.Key)
		}
	}
	if t.Failed() {
		return
	}
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, 3)
		for i := 0; i < len(changes); i += testtier.Size(10, 1) {
			b.try(changes[i])
		}
	})
}

// try changes the setting and takes it back.
func (b *bench) try(r change) {
	with := slices.Sorted(maps.Keys(r.with))
	for _, key := range with {
		b.set(key, r.with[key])
	}
	time.Sleep(time.Second)
	if r.begin != nil {
		r.begin(b)
		b.keepSessions()
	}
	b.checkNodes(r, false, "by default")
	at := b.set(r.key, r.value)
	time.Sleep(time.Second)
	b.checkNodes(r, true, "a second after it was set on "+at)
	at = b.unset(r.key)
	time.Sleep(time.Second)
	b.checkNodes(r, false, "a second after it was unset on "+at)
	if r.end != nil {
		r.end(b)
	}
	b.keep = nil
	for _, key := range with {
		b.unset(key)
	}
}

// checkNodes checks on every node whether the setting is in effect.
func (b *bench) checkNodes(r change, want bool, when string) {
	b.doing = fmt.Sprintf("%s = %s %s", r.key, r.value, when)
	if r.own {
		b.openOwn()
	}
	felt := make([]bool, len(b.nodes))
	var looks sync.WaitGroup
	for i, n := range b.nodes {
		looks.Go(func() { felt[i] = r.felt(b, n) })
		if r.alone {
			looks.Wait()
		}
	}
	looks.Wait()
	for i, n := range b.nodes {
		switch {
		case want && !felt[i]:
			b.T.Errorf("not felt on %s: %s", n.Name, b.doing)
		case !want && felt[i]:
			b.T.Errorf("%s behaves as if: %s", n.Name, b.doing)
		}
	}
	b.closeSessions()
	b.Settle()
}

// brandingChanges returns the test cases for the branding settings.
func brandingChanges() []change {
	shows := func(text string) func(*bench, *Node) bool {
		return func(b *bench, n *Node) bool {
			return strings.Contains(b.user(n).get("/usher/other", "Accept", "text/html").text, text)
		}
	}
	const logo = "data:image/png;base64,iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg=="
	return []change{
		{key: "site.colour", value: "1a6b8c", felt: shows("solid #1a6b8c")},
		{key: "site.logo", value: logo, felt: shows(logo[:60])}, // without a +, for which pages write &#43;
		{key: "site.notice", value: "Call 4711 & <ask>", felt: shows("Call 4711 &amp; &lt;ask&gt;")},
		{key: "site.title", value: "Example", felt: shows("Example")},
	}
}

// sendsTooMany reports whether the last of three requests at once is one too many.
func sendsTooMany(b *bench, n *Node) bool {
	u := b.user(n)
	u.get("/")
	u.get("/")
	return u.get("/").status == http.StatusTooManyRequests
}

// doorChanges returns the test cases for the door's settings.
func doorChanges() []change {
	return []change{
		{key: "door.allow_networks", value: "192.0.2.0/24", felt: func(b *bench, n *Node) bool {
			return b.user(n).get("/").status == http.StatusForbidden && b.user(n).get("/usher/status").status == http.StatusOK
		}},
		{key: "door.access_log_sample", value: "1", with: map[string]string{"door.access_log": "sampled"}, felt: func(b *bench, n *Node) bool {
			before := b.logs[n.Name].len()
			b.user(n).get("/sampled")
			time.Sleep(10 * time.Millisecond) // the line is logged after the response
			return b.logs[n.Name].has(before, `"component":"access"`, `"path":"/sampled"`)
		}},
		{key: "door.access_log_format", value: "combined", with: map[string]string{"door.access_log": "all"}, felt: func(b *bench, n *Node) bool {
			before := b.access[n.Name].len()
			b.user(n).get("/combined")
			time.Sleep(10 * time.Millisecond) // the line is logged after the response
			return b.access[n.Name].has(before, `"GET /combined HTTP/1.1" 200 `)
		}},
		{key: "door.access_log_redact", value: "pin", with: map[string]string{"door.access_log": "all", "door.access_log_format": "combined"}, felt: func(b *bench, n *Node) bool {
			before := b.access[n.Name].len()
			b.user(n).get("/combined?token=1&PIN=2")
			time.Sleep(10 * time.Millisecond) // the line is logged after the response
			return b.access[n.Name].has(before, "/combined?token=1&PIN=REDACTED ")
		}},
		{key: "door.access_log", value: "all", felt: func(b *bench, n *Node) bool {
			before := b.logs[n.Name].len()
			b.user(n).get("/access")
			time.Sleep(10 * time.Millisecond) // the line is logged after the response
			return b.logs[n.Name].has(before, `"component":"access"`, `"path":"/access"`)
		}},
		{key: "door.rewrite_redirects", value: "true", felt: func(b *bench, n *Node) bool {
			return b.user(n).get("/redirect").header.Get("Location") == "/there"
		}},
		{key: "door.engine_cookies", value: "strict", felt: func(b *bench, n *Node) bool {
			return slices.ContainsFunc(b.user(n).get("/redirect").cookies, func(c *http.Cookie) bool { return c.Name == "theirs" && c.SameSite == http.SameSiteStrictMode })
		}},
		{key: "door.compress", value: "true", felt: func(b *bench, n *Node) bool {
			return b.user(n).get("/", "Accept-Encoding", "gzip", "X-Long", strings.Repeat("long ", 1000)).header.Get("Content-Encoding") == "gzip"
		}},
		{key: "door.methods", value: "GET", felt: func(b *bench, n *Node) bool {
			return b.user(n).ask(http.MethodPost, "/", "").status == http.StatusMethodNotAllowed
		}},
		{key: "door.rate_limit", value: "60", with: map[string]string{"door.rate_burst": "2"}, felt: sendsTooMany},
		{key: "door.rate_burst", value: "2", with: map[string]string{"door.rate_limit": "60"}, felt: sendsTooMany},
		{key: "door.hsts_subdomains", value: "true", with: map[string]string{"door.hsts": "1h", "door.trusted_networks": "10.9.9.0/24"}, felt: func(b *bench, n *Node) bool {
			return strings.HasSuffix(b.user(n).get("/", "X-Forwarded-Proto", "https").header.Get("Strict-Transport-Security"), "; includeSubDomains")
		}},
		{key: "door.answer_idle_timeout", value: "1s", own: true, felt: func(b *bench, n *Node) bool {
			s := b.own[n.Name].get("/stall?ms=4000")
			return s.status == http.StatusOK && s.err != nil
		}},
		{key: "door.body_idle_timeout", value: "1s", felt: func(b *bench, n *Node) bool {
			conn, err := b.User.DialContext(b.T.Context(), "tcp", strings.TrimPrefix(n.Door(), "http://"))
			if err != nil {
				return false
			}
			defer conn.Close()
			_ = conn.SetDeadline(time.Now().Add(4 * time.Second))
			_, _ = io.WriteString(conn, "POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 9\r\n\r\nhalf")
			line, _ := bufio.NewReader(conn).ReadString('\n')
			return strings.Contains(line, " 408 ")
		}},
		{key: "door.keep_alive_timeout", value: "1s", felt: func(b *bench, n *Node) bool {
			conn, err := b.User.DialContext(b.T.Context(), "tcp", strings.TrimPrefix(n.Door(), "http://"))
			if err != nil {
				return false
			}
			defer conn.Close()
			_ = conn.SetDeadline(time.Now().Add(4 * time.Second))
			_, _ = io.WriteString(conn, "GET /usher/status HTTP/1.1\r\nHost: app\r\n\r\n")
			_, err = io.Copy(io.Discard, conn)
			return err == nil
		}},
		{key: "door.client_key_header", value: "X-Device", felt: func(b *bench, n *Node) bool {
			device := b.name("device")
			here := b.user(n).get("/", "X-Device", device)
			there := b.user(b.next(n)).get("/", "X-Device", device)
			return here.session() != "" && here.session() == there.session()
		}},
		{key: "door.client_key_query", value: "device", felt: func(b *bench, n *Node) bool {
			path := "/?device=" + b.name("device")
			here, there := b.user(n).get(path), b.user(b.next(n)).get(path)
			return here.session() != "" && here.session() == there.session()
		}},
		{key: "door.client_key_address", value: "true", felt: func(b *bench, n *Node) bool {
			here, there := b.user(n).get("/"), b.user(b.next(n)).get("/")
			return here.session() != "" && here.session() == there.session()
		}},
		{key: "door.document_patterns", value: "?app={document}", felt: func(b *bench, n *Node) bool {
			app := b.name("app")
			b.user(n).get("/?app=" + app)
			return len(b.sessions(n, api.SessionFilter{Document: app})) == 1
		}},
		{key: "document.ignore_case", value: "true", with: map[string]string{"door.document_patterns": "?app={document}"}, felt: func(b *bench, n *Node) bool {
			app := b.name("app")
			b.user(n).get("/?app=" + strings.ToUpper(app))
			return len(b.sessions(n, api.SessionFilter{Document: app})) == 1
		}},
		{key: "door.head_timeout", value: "1s", own: true, felt: func(b *bench, n *Node) bool {
			// Deadlines may be a second late: they are set coarsely.
			return b.own[n.Name].get("/slow?ms=2500").status == http.StatusGatewayTimeout
		}},
		{key: "door.max_body_bytes", value: "10", felt: func(b *bench, n *Node) bool {
			short := b.user(n).ask(http.MethodPost, "/upload", "ten bytes.")
			long := b.user(n).ask(http.MethodPost, "/upload", "eleven byte")
			return short.status == http.StatusOK && long.status == http.StatusRequestEntityTooLarge
		}},
		{key: "door.own_path", value: "/gate/", felt: func(b *bench, n *Node) bool {
			page, passed := b.user(n).get("/gate/status"), b.user(n).get("/usher/status")
			return page.Node == "" && passed.Node != ""
		}},
		{key: "door.show_node", value: "true", felt: func(b *bench, n *Node) bool {
			s := b.user(n).get("/")
			return s.header.Get("X-Usher-Node") == s.Node && s.Node != ""
		}},
		{key: "door.shutdown_delay", value: "3s", alone: true, felt: (*bench).stopsLate},
		{key: "door.shutdown_grace", value: "3s", alone: true, own: true, felt: (*bench).stopsLate},
		{key: "door.trusted_networks", value: "10.9.9.0/24", felt: func(b *bench, n *Node) bool {
			s := b.user(n).get("/", "X-Forwarded-For", "203.0.113.7")
			return s.echo.Header.Get("X-Real-Ip") == "203.0.113.7"
		}},
		{key: "door.identity_headers", value: "X-WEBAUTH-USER", with: map[string]string{"door.trusted_networks": "10.9.9.0/24"}, felt: func(b *bench, n *Node) bool {
			seen := b.user(n).get("/", "X-WEBAUTH-USER", "ada", "Remote-User", "root").echo.Header
			return seen.Get("X-Webauth-User") == "ada" && seen.Get("Remote-User") == ""
		}},
		{key: "door.websocket_origins", value: "portal.example", felt: func(b *bench, n *Node) bool {
			return b.user(n).opens("https://portal.example") && !b.user(n).opens("https://elsewhere.example")
		}},
		{key: "door.hsts", value: "24h", with: map[string]string{"door.trusted_networks": "10.9.9.0/24"}, felt: func(b *bench, n *Node) bool {
			return b.user(n).get("/", "X-Forwarded-Proto", "https").header.Get("Strict-Transport-Security") == "max-age=86400"
		}},
		{key: "door.max_connections", value: "1", felt: func(b *bench, n *Node) bool { return b.turnedAway(n, http.StatusServiceUnavailable) }},
		{key: "door.max_connections_per_address", value: "1", felt: func(b *bench, n *Node) bool { return b.turnedAway(n, http.StatusTooManyRequests) }},
		{key: "door.websocket_idle", value: "2s", felt: func(b *bench, n *Node) bool {
			ws, _ := b.user(n).dial()
			if ws == nil {
				return false
			}
			closed := ws.CloseRead(b.T.Context())
			defer func() { _ = ws.CloseNow() }()
			time.Sleep(3 * time.Second)
			return closed.Err() != nil
		}},
		{key: "door.websocket_idle_warning", value: "2s", with: map[string]string{"door.websocket_idle": "4s"}, felt: func(b *bench, n *Node) bool {
			before := b.logs[n.Name].len()
			ws, _ := b.user(n).dial()
			if ws == nil {
				return false
			}
			ws.CloseRead(b.T.Context())
			defer func() { _ = ws.CloseNow() }()
			time.Sleep(3500 * time.Millisecond)
			return b.logs[n.Name].has(before, `"message":"a WebSocket will soon be closed because its user is idle"`)
		}},
		{key: "door.websocket_ping", value: "1s", felt: func(b *bench, n *Node) bool {
			ws, pings := b.user(n).dial()
			if ws == nil {
				return false
			}
			ws.CloseRead(b.T.Context())
			defer func() { _ = ws.CloseNow() }()
			time.Sleep(3500 * time.Millisecond)
			return pings.Load() >= 2
		}},
	}
}

// turnedAway reports whether a second user gets status while the first is connected.
func (b *bench) turnedAway(n *Node, status int) bool {
	ws, _ := b.user(n).dial()
	if ws == nil {
		return false
	}
	ws.CloseRead(b.T.Context())
	defer func() {
		_ = ws.CloseNow()
		time.Sleep(time.Second) // until the door has released the connection
	}()
	return b.user(n).get("/").status == status
}

// sessionChanges are the settings of sessions and their cookies.
func sessionChanges() []change {
	return []change{
		{key: "session.idle_timeout", value: "1s", own: true, felt: func(b *bench, n *Node) bool {
			time.Sleep(2500 * time.Millisecond)
			return !slices.ContainsFunc(b.sessions(n, api.SessionFilter{Node: n.Name}), func(s api.Session) bool {
				return strings.HasPrefix(s.ID, b.own[n.Name].session)
			})
		}},
		{key: "session.idle_timeout_by_document", value: "brief-*=1s", felt: func(b *bench, n *Node) bool {
			brief, other := b.name("brief-a"), b.name("a-brief")
			b.user(n).get("/doc/" + brief)
			b.user(n).get("/doc/" + other)
			time.Sleep(2500 * time.Millisecond)
			return len(b.sessions(n, api.SessionFilter{Document: brief})) == 0 && len(b.sessions(n, api.SessionFilter{Document: other})) == 1
		}},
		{key: "session.max_life_by_document", value: "brief-*=1s", felt: func(b *bench, n *Node) bool {
			brief := b.name("brief-b")
			u := b.user(n)
			first := u.get("/doc/" + brief).session()
			for range 5 {
				time.Sleep(500 * time.Millisecond)
				if u.get("/doc/"+brief).session() != first {
					return true
				}
			}
			return false
		}},
		{key: "session.max_life", value: "1s", felt: func(b *bench, n *Node) bool {
			u := b.user(n)
			first := u.get("/").session()
			for range 5 {
				time.Sleep(500 * time.Millisecond)
				if u.get("/").session() != first {
					return true
				}
			}
			return false
		}},
		{key: "session.same_site", value: "strict", felt: func(b *bench, n *Node) bool {
			s := b.user(n).get("/")
			return len(s.cookies) == 1 && s.cookies[0].SameSite == http.SameSiteStrictMode
		}},
		{key: "session.scope", value: "document", felt: func(b *bench, n *Node) bool {
			for _, c := range b.user(n).get("/doc/sales").cookies {
				if len(c.Name) == len("usher-12345678") && strings.HasPrefix(c.Name, "usher-") {
					return true
				}
			}
			return false
		}},
	}
}

// stopsLate restarts the node, and reports whether its status page announced the shutdown for three seconds before the door closed.
func (b *bench) stopsLate(n *Node) bool {
	u := b.user(n)
	began, told := time.Now(), time.Duration(0)
	n.cancel()
	for {
		if u.get("/usher/status").status == http.StatusServiceUnavailable {
			told = time.Since(began)
		}
		select {
		case err := <-n.done:
			took := time.Since(began)
			if n.Agent = nil; err != nil {
				b.T.Errorf("%s stopped with an error: %v", n.Name, err)
			}
			n.Start()
			n.WaitReady()
			return took >= 3*time.Second && told >= 2900*time.Millisecond
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// explained are the engines as a node's door sees them for a document.
func (b *bench) explained(n *Node, document string) []api.RouteEngine {
	r, err := b.apis[n.Name].ExplainRoute(b.T.Context(), api.RouteQuery{Document: document}, "")
	if err != nil {
		b.T.Errorf("explain a route on %s: %v", n.Name, err)
	}
	return r.Engines
}

// clusterChanges are the settings of the admin API, engines, placement, scheduler and log.
func clusterChanges() []change {
	return []change{
		{key: "cluster.allow_networks", value: "10.0.0.0/24", felt: func(b *bench, n *Node) bool {
			conn, err := b.User.DialContext(b.T.Context(), "tcp", n.Config.Cluster.Bind)
			if err != nil {
				return true
			}
			defer conn.Close()
			_ = conn.SetReadDeadline(time.Now().Add(time.Second))
			_, err = conn.Read(make([]byte, 1)) // an allowed connection stays open, so the read times out
			return !errors.Is(err, os.ErrDeadlineExceeded)
		}},
		{key: "api.allow_networks", value: "192.0.2.0/24", felt: func(b *bench, n *Node) bool {
			resp, err := b.Browser().Get("http://" + n.Config.API.Listen + "/v1/health")
			if err == nil {
				resp.Body.Close()
			}
			return err != nil
		}},
		{key: "engine.circuit_failures", value: "3", alone: true, own: true, felt: func(b *bench, n *Node) bool {
			u := b.failFour(n)
			open := b.engine(n).Health == peer.Unhealthy
			u.get("/") // closes the circuit
			return open
		}},
		{key: "engine.circuit_pause", value: "1s", alone: true, own: true, with: map[string]string{"engine.circuit_failures": "3"},
			felt: func(b *bench, n *Node) bool {
				u := b.failFour(n)
				time.Sleep(2 * time.Second)
				halfOpen := b.engine(n).Health == peer.Healthy
				u.get("/")
				return halfOpen
			}},
		{key: "engine.fail_after", value: "1s", alone: true, own: true, with: map[string]string{"engine.health_interval": "200ms"},
			felt: func(b *bench, n *Node) bool {
				u := b.own[n.Name]
				b.labs[n.Name].down()
				defer b.Settle()
				defer b.labs[n.Name].up()
				u.get("/") // finds the engine dead
				time.Sleep(2 * time.Second)
				s := u.get("/")
				return s.status == http.StatusOK && s.Node != n.Name
			}},
		{key: "engine.health_failures", value: "1", with: map[string]string{"engine.health_interval": "200ms"},
			felt: func(b *bench, n *Node) bool {
				before := b.engine(n).Since
				b.labs[n.Name].bad.Store(1)
				time.Sleep(time.Second)
				return b.engine(n).Since.After(before) // unhealthy and back
			}},
		{key: "engine.health_interval", value: "200ms", felt: func(b *bench, n *Node) bool {
			before := b.labs[n.Name].probes.Load()
			time.Sleep(2 * time.Second)
			return b.labs[n.Name].probes.Load()-before >= 8
		}},
		{key: "engine.health_passes", value: "5",
			with: map[string]string{"engine.health_interval": "200ms", "engine.health_failures": "1"},
			felt: func(b *bench, n *Node) bool {
				b.labs[n.Name].bad.Store(1)
				time.Sleep(2 * time.Second)
				return b.engine(n).Since.Sub(time.Unix(0, b.labs[n.Name].badAt.Load())) > 600*time.Millisecond
			}},
		{key: "engine.health_probe", value: "/", felt: func(b *bench, n *Node) bool {
			before := b.labs[n.Name].probes.Load()
			time.Sleep(5 * time.Second)
			return b.labs[n.Name].probes.Load() == before // only probes of /health are counted
		}},
		{key: "engine.health_timeout", value: "200ms", with: map[string]string{"engine.health_interval": "100ms"},
			felt: func(b *bench, n *Node) bool {
				b.labs[n.Name].probeTime.Store(int64(500 * time.Millisecond))
				defer b.labs[n.Name].probeTime.Store(0)
				time.Sleep(2 * time.Second)
				return b.engine(n).Health == peer.Unhealthy
			}},
		{key: "engine.max_sessions", value: "1", alone: true, felt: (*bench).fills},
		{key: "log.level", value: "debug", felt: func(b *bench, n *Node) bool {
			before := b.logs[n.Name].len()
			b.user(n).get("/cut")
			time.Sleep(10 * time.Millisecond) // the line is logged after the response
			return b.logs[n.Name].has(before, `"level":"debug"`, `"component":"door"`)
		}},
		{key: "node.fail_after", value: "10s", with: map[string]string{"session.hold": "0s"}, alone: true, own: true,
			felt: (*bench).waitsForNodes},
		{key: "placement.ask_timeout", value: "2s", felt: (*bench).waitsForAnswers,
			begin: func(b *bench) { b.Net.SetDelay(oneWay) }, end: func(b *bench) { b.Net.SetDelay(0) }},
		{key: "placement.memory_reserve", value: "100", with: map[string]string{"placement.strategy": "loaded-document"},
			felt: func(b *bench, n *Node) bool {
				app := b.name("app")
				b.user(n).get("/doc/" + app)
				time.Sleep(2 * time.Second) // the owner reports
				return !slices.ContainsFunc(b.explained(n, app), func(e api.RouteEngine) bool { return e.Loaded })
			}},
		{key: "placement.slow_start", value: "0s", alone: true, own: true, felt: func(b *bench, n *Node) bool {
			b.labs[n.Name].down()
			b.own[n.Name].get("/") // finds the engine dead
			time.Sleep(2 * time.Second)
			b.labs[n.Name].up()
			b.Settle()
			time.Sleep(2 * time.Second)
			return !slices.ContainsFunc(b.explained(b.next(n), ""), func(e api.RouteEngine) bool {
				return e.Node.Name == n.Name && e.Weight < 100
			})
		}},
		{key: "placement.strategy", value: "round-robin", begin: (*bench).crowdFirst,
			felt: func(b *bench, n *Node) bool {
				for range 3 {
					if b.user(n).get("/").Node == b.nodes[0].Name {
						return true
					}
				}
				return false
			}},
		{key: "raft.snapshot_rate", value: "1MiB", felt: func(b *bench, n *Node) bool {
			return b.metric(n, "usher_raft_snapshot_limit_bytes") == 1<<20
		}},
		{key: "snapshot.interval", value: "1m", felt: func(b *bench, n *Node) bool {
			files := n.saved(b.T)
			time.Sleep(70 * time.Second) // it looks once a minute
			return len(n.saved(b.T)) > len(files)
		}},
		{key: "snapshot.keep", value: "2", with: map[string]string{"snapshot.interval": "1m"}, felt: func(b *bench, n *Node) bool {
			time.Sleep(130 * time.Second)
			return len(n.saved(b.T)) == 2
		}},
		{key: "scheduler.history", value: "2", felt: (*bench).forgetsRuns},
		{key: "scheduler.history_age", value: "1s", alone: true, felt: (*bench).forgetsOldRuns},
		{key: "scheduler.history_total", value: "2", alone: true, felt: (*bench).forgetsRuns},
		{key: "scheduler.queue_limit", value: "1m", with: map[string]string{"scheduler.parallel": "1"}, felt: (*bench).givesUpWaiting,
			begin: func(b *bench) {
				b.tagNodes()
				for _, l := range b.labs {
					l.reloadTime.Store(int64(90 * time.Second))
				}
			}, end: (*bench).reloadsAtOnce},
		{key: "scheduler.pause", value: "month end", felt: func(b *bench, n *Node) bool {
			st, err := b.apis[n.Name].Status(b.T.Context())
			return err == nil && strings.Contains(strings.Join(st.Warnings, "\n"), "all scheduled runs are paused: month end")
		}},
		{key: "scheduler.parallel", value: "1", begin: (*bench).tagNodes, felt: (*bench).runsOneByOne, end: (*bench).reloadsAtOnce},
	}
}

// failFour makes four requests of two sessions fail at the node's engine, and returns one of the users.
func (b *bench) failFour(n *Node) user {
	for _, other := range b.nodes {
		if other != n {
			b.drain(other, true)
			defer b.drain(other, false)
		}
	}
	time.Sleep(200 * time.Millisecond)
	u := b.user(n)
	u.get("/")
	for range 2 {
		u.ask(http.MethodPost, "/vanish", "")
		b.own[n.Name].ask(http.MethodPost, "/vanish", "")
	}
	return u
}

// fills opens six sessions and reports whether they filled the engines.
func (b *bench) fills(n *Node) bool {
	refused := false
	for range 6 {
		refused = b.user(n).get("/").status == http.StatusServiceUnavailable || refused
		time.Sleep(100 * time.Millisecond) // until unused reservations are released
	}
	on := map[peer.EngineID]int{}
	for _, s := range b.sessions(n, api.SessionFilter{}) {
		on[s.Engine]++
	}
	for _, sessions := range on {
		refused = refused && sessions == 1
	}
	b.closeSessions()
	time.Sleep(1500 * time.Millisecond) // a door does not ask an engine whose last report says full
	return refused && len(on) == len(b.nodes)
}

// waitsForNodes cuts a node off for two seconds and reports whether a session of it is
// still there afterwards, for a user who asked meanwhile.
func (b *bench) waitsForNodes(n *Node) bool {
	defer b.Settle()
	owner := b.next(n)
	u := b.own[owner.Name].through(n)
	b.Net.Isolate(owner.Host)
	heal := time.AfterFunc(2*time.Second, func() { b.Net.HealHost(owner.Host) })
	defer heal.Stop()
	stayed := u.get("/").Node == owner.Name
	time.Sleep(3 * time.Second)
	return stayed
}

// oneWay is a network delay at which placement queries exceed their default timeout.
const oneWay = 80 * time.Millisecond

// waitsForAnswers reports whether opening a session waits for a remote engine's response. It uses the fastest of several attempts,
// because the first ones also open connections.
func (b *bench) waitsForAnswers(n *Node) bool {
	shortest := time.Hour
	for range 6 {
		began := time.Now()
		s := b.user(n).get("/")
		took := time.Since(began) - 4*oneWay // the user's connection and request
		if s.Node != n.Name {
			took -= 2 * oneWay
		}
		shortest = min(shortest, took)
	}
	return shortest >= 2*oneWay
}

// crowdFirst gives the first node's engine twenty sessions.
func (b *bench) crowdFirst() {
	for _, n := range b.nodes[1:] {
		b.drain(n, true)
	}
	time.Sleep(200 * time.Millisecond)
	for i := range 20 {
		if s := b.user(b.nodes[i%len(b.nodes)]).get("/"); s.Node != b.nodes[0].Name {
			b.T.Fatalf("while the others drain, a session opens on %q, status %d", s.Node, s.status)
		}
	}
	for _, n := range b.nodes[1:] {
		b.drain(n, false)
	}
	time.Sleep(2 * time.Second) // load reports
}

// task creates a task that only runs manually.
func (b *bench) task(n *Node, tag string) string {
	name := b.name("task")
	spec := api.TaskSpec{Document: name, Tag: tag, Every: api.Duration(24 * time.Hour), Start: time.Now().Add(24 * time.Hour)}
	if _, err := b.apis[n.Name].PutTask(b.T.Context(), name, spec); err != nil {
		b.T.Errorf("put a task on %s: %v", n.Name, err)
	}
	return name
}

func (b *bench) run(n *Node, task string) {
	if _, err := b.apis[n.Name].RunTask(b.T.Context(), task); err != nil {
		b.T.Errorf("run a task on %s: %v", n.Name, err)
	}
}

// forgetsRuns runs a task four times and reports whether the node remembers two.
func (b *bench) forgetsRuns(n *Node) bool {
	task := b.task(n, "")
	for range 4 {
		b.run(n, task)
		b.within(5*time.Second, "end of the run", func() bool {
			out, err := b.apis[n.Name].Occurrences(b.T.Context(), api.OccurrenceFilter{Task: task, State: "open"})
			return err == nil && len(out.Items) == 0
		})
	}
	out, err := b.apis[n.Name].TaskOccurrences(b.T.Context(), task, api.Stale())
	if err != nil {
		b.T.Errorf("history on %s: %v", n.Name, err)
	}
	if got := len(out.Items); got != 2 && got != 4 {
		b.T.Errorf("%s remembers %d of 4 runs", n.Name, got)
	}
	return len(out.Items) == 2
}

// forgetsOldRuns runs a task twice, with a pause between, and reports whether the node remembers one run.
func (b *bench) forgetsOldRuns(n *Node) bool {
	task := b.task(n, "")
	ended := func() int {
		out, err := b.apis[n.Name].Occurrences(b.T.Context(), api.OccurrenceFilter{Task: task, State: "succeeded"})
		if err != nil {
			return -1
		}
		return len(out.Items)
	}
	b.run(n, task)
	b.within(5*time.Second, "end of the first run", func() bool { return ended() == 1 })
	time.Sleep(3 * time.Second)
	b.run(n, task)
	b.within(5*time.Second, "end of the second run", func() bool {
		out, err := b.apis[n.Name].Occurrences(b.T.Context(), api.OccurrenceFilter{Task: task, State: "open"})
		return err == nil && len(out.Items) == 0
	})
	return ended() == 1
}

// tagNodes gives each node its own name as a tag, and work that takes a while.
func (b *bench) tagNodes() {
	for _, n := range b.nodes {
		tags := []string{n.Name}
		if _, err := b.apis[n.Name].UpdateNode(b.T.Context(), n.Name, api.NodeUpdate{Tags: &tags}); err != nil {
			b.T.Fatal(err)
		}
		b.labs[n.Name].reloadTime.Store(int64(500 * time.Millisecond))
	}
}

func (b *bench) reloadsAtOnce() {
	for _, l := range b.labs {
		l.reloadTime.Store(0)
	}
}

// givesUpWaiting has a run wait for the node while another one takes 90 s, and reports whether it was missed.
func (b *bench) givesUpWaiting(n *Node) bool {
	b.run(n, b.task(n, n.Name))
	late := b.task(n, n.Name)
	b.run(n, late)
	state := ""
	b.within(4*time.Minute, "end of a run that waits", func() bool {
		out, err := b.apis[n.Name].Occurrences(b.T.Context(), api.OccurrenceFilter{Task: late, State: "succeeded,missed"})
		if err == nil && len(out.Items) == 1 {
			state = out.Items[0].State
		}
		return state != ""
	})
	return state == "missed"
}

// runsOneByOne runs three tasks on the node, and reports whether they never overlapped.
func (b *bench) runsOneByOne(n *Node) bool {
	l := b.labs[n.Name]
	l.mostReloads()
	done := l.reloads.Load() + 3
	tasks := []string{b.task(n, n.Name), b.task(n, n.Name), b.task(n, n.Name)}
	for _, task := range tasks {
		b.run(n, task)
	}
	b.within(10*time.Second, "end of three runs", func() bool { return l.reloads.Load() >= done })
	return l.mostReloads() == 1
}
