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
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// settingCase is a test case for one setting, with a check of its effect on a node.
type settingCase struct {
	key, value  string
	requires    map[string]string         // other settings that this case needs
	begin, end  func(*clusterWithEngines) // optional setup and teardown
	serial      bool                      // check the nodes one at a time, because the checks would interfere
	ownSessions bool                      // the check needs users with local sessions; see clusterWithEngines.own
	// inEffect reports whether the node behaves as the value says. It may be called from
	// any goroutine and take time.
	inEffect func(*clusterWithEngines, *Node) bool
}

// testedElsewhere maps the settings that need more than a simple check to the tests that cover them.
var testedElsewhere = map[string]func(*testing.T){
	"door.redirect_root":             TestApplicationBelowAPrefixGetsTheRootAndTheOriginalURL,
	"door.engine_prefix":             TestEnginePrefixFollowsTheStrippedOneAndIsHiddenFromGrants,
	"door.url_header":                TestApplicationBelowAPrefixGetsTheRootAndTheOriginalURL,
	"engine.certificate_authorities": TestHTTPSServerIsTrustedByItsApplicationOrByTheNode,
	"engine.certificate_names":       TestHTTPSServerIsTrustedByItsApplicationOrByTheNode,

	"engine.identity_groups": TestEnginesGetFurtherGroupsOnlyIfTheirApplicationAsks,
	"audit.access_keep":      TestAnyNodeListsAccessRecordsOfAllDoors,
	"audit.access_size":      TestAnyNodeListsAccessRecordsOfAllDoors,
	"dns.names":              TestDNSListsHealthyDoors,
	"door.http2":             TestHTTP2CanBeDisabledPerApplicationOrCluster,
	"door.public_port":       TestHTTPSRedirectUsesThePublicPort,
	"door.strip_prefix":      TestApplicationIsServedBelowItsPathPrefix,
	"engine.closed":          TestNoChangeWidensAccessWithoutConsent,
	"license.auto_return":    TestStandbyReplacesFailedNodeWithinTheLicense,
	"license.duplicate":      TestDuplicateLicenseBlocksOnlyTheYoungerCluster,
	"license.peers":          TestDuplicateLicenseBlocksOnlyTheYoungerCluster,
	"log.archive":            TestLogsOutliveTheirNode,
	"log.archive_keep":       TestArchivedLogsExpire,
	"log.archive_size":       TestArchivedLogsExpire,
	"door.document_hosts":    TestOwnHostServesOneAppAtItsRootUnderItsGrants,
	"node.replace_after":     TestStandbyReplacesNodeWhoseEngineIsDeadAfterTheSetTime,
	"session.affinity":       TestUsersReturnToTheirEngineForTheAffinityTime,

	"scheduler.parallel_commands": TestNewClusterCallsURLsSideBySideAndExplainsTheirTimeouts,

	"session.hold":       TestSessionsOfLostNodeMoveOnceAndWithinTimeLimit,
	"session.save_every": TestNodeCrashLosesOnlyUsersMostRecentSelections,
	"snapshot.libraries": TestScheduledBackupsAreIncrementalAndPruned,
	"portal.libraries":   TestPortalShowsGrantedDocumentsAndEndsSessions,
	"sign_in.access":     TestSignInLastsUntilRevokedOrExpired,
	"sign_in.consoles":   TestOnlyListedConsolesAndHostsLearnTheIdentity,
	"sign_in.frames":     TestDoorsSendConfiguredFrameAncestors,
	"sign_in.hosts":      TestOnlyListedConsolesAndHostsLearnTheIdentity,
	"sign_in.jwt":        TestUserTokensWorkAtEveryDoorUntilRevoked,
	"sign_in.strict":     TestSignInLastsUntilRevokedOrExpired,
	"sign_in.life":       TestSignInLastsUntilRevokedOrExpired,
	"sign_in.provider":   TestSignInLastsUntilRevokedOrExpired,
	"sign_in.recheck":    TestSignInLastsUntilRevokedOrExpired,
	"sign_in.roles":      TestConsoleRolesFollowTheProvidersGroups,
	"sign_in.url":        TestSignInLastsUntilRevokedOrExpired,

	"engine.cores":            TestEngineDriversReportLoadOrSayWhatIsMissing,
	"engine.documents_metric": TestEngineDriversReportLoadOrSayWhatIsMissing,
	"engine.driver":           TestEngineDriversReportLoadOrSayWhatIsMissing,
	"engine.load_metric":      TestEngineDriversReportLoadOrSayWhatIsMissing,
	"engine.metrics_path":     TestEngineDriversReportLoadOrSayWhatIsMissing,

	"acme.directory": TestACMEIssuesAndRenewsCertificates,
	"acme.eab_id":    TestACMEIssuesAndRenewsCertificates,
	"acme.eab_key":   TestACMEIssuesAndRenewsCertificates,
	"acme.email":     TestACMEIssuesAndRenewsCertificates,
	"acme.hosts":     TestACMERateLimitSurvivesLeaderCrash,
	"acme.root":      TestACMEIssuesAndRenewsCertificates,

	"acme.accept_terms":  TestAcceptedTermsCoverOnlyHostsWithHTTPS,
	"door.https":         TestHTTPSPortsOpenAndCloseWithTheirApplications,
	"door.https_pending": TestRedirectsWaitForTheFirstCertificateOnly,
	"api.host":           TestConsoleHostServesOnlyTheAPIAndOnlyOverHTTPS,
	"door.https_port":    TestHTTPSPortsOpenAndCloseWithTheirApplications,
	"door.http_port":     TestHTTPSPortsOpenAndCloseWithTheirApplications,

	"egress.proxy":          TestOutgoingCallsUseTheProxy,
	"egress.proxy_bypass":   TestOutgoingCallsUseTheProxy,
	"egress.proxy_password": TestOutgoingCallsUseTheProxy,

	"edge.addresses": TestEdgeSetupMistakesAreReported,
	"edge.secret":    TestEdgeSetupMistakesAreReported,
	"edge.serves":    TestEdgeSetupMistakesAreReported,

	"cluster.accept_secret": TestRotatingTheCARevokesTheClusterSecret,
	"cluster.hold":          TestDrillContactsNothingUntilItsHoldIsLifted,

	"smtp.server":   TestSendingTestAlertReportsResultForEachReceiver,
	"smtp.from":     TestSendingTestAlertReportsResultForEachReceiver,
	"smtp.user":     TestSendingTestAlertReportsResultForEachReceiver,
	"smtp.password": TestSendingTestAlertReportsResultForEachReceiver,

	"user.forward_groups_header":    TestForwardAuthIdentifiesUsersAtEveryDoor,
	"user.forward_groups_separator": TestForwardAuthIdentifiesUsersAtEveryDoor,
	"user.forward_headers":          TestForwardAuthIdentifiesUsersAtEveryDoor,
	"user.forward_hosts":            TestForwardAuthIdentifiesUsersAtEveryDoor,
	"user.forward_timeout":          TestForwardAuthIdentifiesUsersAtEveryDoor,
	"user.forward_url":              TestForwardAuthIdentifiesUsersAtEveryDoor,
	"user.forward_user_header":      TestForwardAuthIdentifiesUsersAtEveryDoor,
}

// TestEverySettingTakesEffectOnEveryNode changes each setting through a random node. It checks all nodes' behavior before the change, a
// second after it, and a second after it is reverted. The default tier verifies that every setting has a case, and runs every
// tenth.
func TestEverySettingTakesEffectOnEveryNode(t *testing.T) {
	t.Parallel()
	changes := slices.Concat(
		doorCases(), portalCases(), brandingCases(), sessionCases(), userCases(keyFile(t)), assertionCases(), []settingCase{egressCase()},
		clusterCases(), licenseCases(),
	)
	rows := map[string]bool{}
	for _, r := range changes {
		if spec, ok := fsm.SchemaOf(r.key); !ok || rows[r.key] || spec.Default == r.value {
			t.Errorf("the case %s = %s names no setting, is a duplicate, or has the default value", r.key, r.value)
		}
		rows[r.key] = true
	}
	for _, spec := range fsm.Schema() {
		if !rows[spec.Key] && testedElsewhere[spec.Key] == nil {
			t.Errorf("no test covers the setting %s: add a case to doorCases or another of these lists, or name its test in testedElsewhere",
				spec.Key)
		}
	}
	if t.Failed() {
		return
	}
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3)
		for i := 0; i < len(changes); i += testtier.Size(10, 1) {
			c.checkSetting(changes[i])
		}
	})
}

// checkSetting checks all nodes before the setting is changed, afterwards, and after it is unset.
func (c *clusterWithEngines) checkSetting(r settingCase) {
	with := slices.Sorted(maps.Keys(r.requires))
	for _, key := range with {
		c.set(key, r.requires[key])
	}
	time.Sleep(time.Second)
	if r.begin != nil {
		r.begin(c)
		c.keepSessions()
	}
	c.checkNodes(r, false, "by default")
	at := c.set(r.key, r.value)
	time.Sleep(time.Second)
	c.checkNodes(r, true, "a second after it was set on "+at)
	at = c.unset(r.key)
	time.Sleep(time.Second)
	c.checkNodes(r, false, "a second after it was unset on "+at)
	if r.end != nil {
		r.end(c)
	}
	c.keep = nil
	for _, key := range with {
		c.unset(key)
	}
}

// checkNodes checks on every node whether the setting is in effect.
func (c *clusterWithEngines) checkNodes(r settingCase, want bool, when string) {
	c.step = fmt.Sprintf("%s = %s %s", r.key, r.value, when)
	if r.ownSessions {
		c.openOwnSessions()
	}
	inEffect := make([]bool, len(c.nodes))
	var checks sync.WaitGroup
	for i, n := range c.nodes {
		checks.Go(func() { inEffect[i] = r.inEffect(c, n) })
		if r.serial {
			checks.Wait()
		}
	}
	checks.Wait()
	for i, n := range c.nodes {
		if inEffect[i] != want {
			c.T.Errorf("%s: in effect on %s: %t, want %t", c.step, n.Name, inEffect[i], want)
		}
	}
	c.closeSessions()
	c.Settle()
}

// brandingCases returns the test cases for the branding settings.
func brandingCases() []settingCase {
	shows := func(text string) func(*clusterWithEngines, *Node) bool {
		return func(c *clusterWithEngines, n *Node) bool {
			return strings.Contains(c.NewBrowser(n).Get("/usher/other", "Accept", "text/html").text, text)
		}
	}
	const logo = "data:image/png;base64,iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg=="
	return []settingCase{
		{key: "site.colour", value: "1a6b8c", inEffect: shows("--site: #1a6b8c")},
		{key: "site.logo", value: logo, inEffect: shows(logo[:60])}, // This prefix has no +, which pages would escape as &#43;.
		{key: "site.notice", value: "Call 4711 & <ask>", inEffect: shows("Call 4711 &amp; &lt;ask&gt;")},
		{key: "site.title", value: "Example", inEffect: shows("Example")},
	}
}

// limitsThirdRequest reports whether the third of three quick requests exceeds the rate limit.
func limitsThirdRequest(c *clusterWithEngines, n *Node) bool {
	u := c.NewBrowser(n)
	u.Get("/")
	u.Get("/")
	return u.Get("/").status == http.StatusTooManyRequests
}

// doorCases returns the test cases for the door's settings.
func doorCases() []settingCase {
	return []settingCase{
		{key: "door.allow_networks", value: "192.0.2.0/24", inEffect: func(c *clusterWithEngines, n *Node) bool {
			return c.NewBrowser(n).Get("/").status == http.StatusForbidden && c.NewBrowser(n).Get("/usher/status").status == http.StatusOK
		}},
		{key: "door.access_log_sample", value: "1", requires: map[string]string{"door.access_log": "sampled"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				before := c.logs[n.Name].len()
				c.NewBrowser(n).Get("/sampled")
				time.Sleep(10 * time.Millisecond) // the line is logged after the response
				return c.logs[n.Name].has(before, `"component":"access"`, `"path":"/sampled"`)
			}},
		{key: "door.access_log_format", value: "combined", requires: map[string]string{"door.access_log": "all"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				before := c.access[n.Name].len()
				c.NewBrowser(n).Get("/combined")
				time.Sleep(10 * time.Millisecond) // the line is logged after the response
				return c.access[n.Name].has(before, `"GET /combined HTTP/1.1" 200 `)
			}},
		{key: "door.access_log_redact", value: "pin",
			requires: map[string]string{"door.access_log": "all", "door.access_log_format": "combined"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				before := c.access[n.Name].len()
				c.NewBrowser(n).Get("/combined?token=1&PIN=2")
				time.Sleep(10 * time.Millisecond) // the line is logged after the response
				return c.access[n.Name].has(before, "/combined?token=1&PIN=REDACTED ")
			}},
		{key: "door.access_log", value: "all", inEffect: func(c *clusterWithEngines, n *Node) bool {
			before := c.logs[n.Name].len()
			c.NewBrowser(n).Get("/access")
			time.Sleep(10 * time.Millisecond) // the line is logged after the response
			return c.logs[n.Name].has(before, `"component":"access"`, `"path":"/access"`)
		}},
		{key: "door.rewrite_redirects", value: "true", inEffect: func(c *clusterWithEngines, n *Node) bool {
			return c.NewBrowser(n).Get("/redirect").header.Get("Location") == "/there"
		}},
		{key: "door.engine_cookies", value: "strict", inEffect: func(c *clusterWithEngines, n *Node) bool {
			return slices.ContainsFunc(c.NewBrowser(n).Get("/redirect").cookies, func(k *http.Cookie) bool {
				return k.Name == "theirs" && k.SameSite == http.SameSiteStrictMode
			})
		}},
		{key: "door.compress", value: "true", inEffect: func(c *clusterWithEngines, n *Node) bool {
			r := c.NewBrowser(n).Get("/", "Accept-Encoding", "gzip", "X-Long", strings.Repeat("long ", 1000))
			return r.header.Get("Content-Encoding") == "gzip"
		}},
		{key: "door.methods", value: "GET", inEffect: func(c *clusterWithEngines, n *Node) bool {
			return c.NewBrowser(n).Post("/", "").status == http.StatusMethodNotAllowed
		}},
		{key: "door.rate_limit", value: "60", requires: map[string]string{"door.rate_burst": "2"}, inEffect: limitsThirdRequest},
		{key: "door.rate_burst", value: "2", requires: map[string]string{"door.rate_limit": "60"}, inEffect: limitsThirdRequest},
		{key: "door.hsts_subdomains", value: "true", requires: map[string]string{"door.hsts": "1h", "door.trusted_networks": "10.9.9.0/24"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				r := c.NewBrowser(n).Get("/", "X-Forwarded-Proto", "https")
				return strings.HasSuffix(r.header.Get("Strict-Transport-Security"), "; includeSubDomains")
			}},
		{key: "door.answer_idle_timeout", value: "1s", ownSessions: true, inEffect: func(c *clusterWithEngines, n *Node) bool {
			s := c.own[n.Name].Get("/stall?ms=4000")
			return s.status == http.StatusOK && s.err != nil
		}},
		{key: "door.body_idle_timeout", value: "1s", inEffect: func(c *clusterWithEngines, n *Node) bool {
			conn, err := c.User.DialContext(c.T.Context(), "tcp", strings.TrimPrefix(n.Door(), "http://"))
			if err != nil {
				return false
			}
			defer conn.Close()
			_ = conn.SetDeadline(time.Now().Add(4 * time.Second))
			_, _ = io.WriteString(conn, "POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 9\r\n\r\nhalf")
			line, _ := bufio.NewReader(conn).ReadString('\n')
			return strings.Contains(line, " 408 ")
		}},
		{key: "door.keep_alive_timeout", value: "1s", inEffect: func(c *clusterWithEngines, n *Node) bool {
			conn, err := c.User.DialContext(c.T.Context(), "tcp", strings.TrimPrefix(n.Door(), "http://"))
			if err != nil {
				return false
			}
			defer conn.Close()
			_ = conn.SetDeadline(time.Now().Add(4 * time.Second))
			_, _ = io.WriteString(conn, "GET /usher/status HTTP/1.1\r\nHost: app\r\n\r\n")
			_, err = io.Copy(io.Discard, conn)
			return err == nil
		}},
		{key: "door.client_key_header", value: "X-Device", inEffect: func(c *clusterWithEngines, n *Node) bool {
			device := c.uniqueName("device")
			here := c.NewBrowser(n).Get("/", "X-Device", device)
			there := c.NewBrowser(c.next(n)).Get("/", "X-Device", device)
			return here.session() != "" && here.session() == there.session()
		}},
		{key: "door.client_key_query", value: "device", inEffect: func(c *clusterWithEngines, n *Node) bool {
			path := "/?device=" + c.uniqueName("device")
			here, there := c.NewBrowser(n).Get(path), c.NewBrowser(c.next(n)).Get(path)
			return here.session() != "" && here.session() == there.session()
		}},
		{key: "door.client_key_address", value: "true", inEffect: func(c *clusterWithEngines, n *Node) bool {
			here, there := c.NewBrowser(n).Get("/"), c.NewBrowser(c.next(n)).Get("/")
			return here.session() != "" && here.session() == there.session()
		}},
		{key: "door.document_patterns", value: "?app={document}", inEffect: func(c *clusterWithEngines, n *Node) bool {
			app := c.uniqueName("app")
			c.NewBrowser(n).Get("/?app=" + app)
			return len(c.sessions(n, api.SessionFilter{Document: app})) == 1
		}},
		{key: "document.ignore_case", value: "true", requires: map[string]string{"door.document_patterns": "?app={document}"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				app := c.uniqueName("app")
				c.NewBrowser(n).Get("/?app=" + strings.ToUpper(app))
				return len(c.sessions(n, api.SessionFilter{Document: app})) == 1
			}},
		{key: "door.head_timeout", value: "1s", ownSessions: true, inEffect: func(c *clusterWithEngines, n *Node) bool {
			// The response takes 2.5 s rather than just over 1 s, because deadlines are set coarsely and may be a second late.
			return c.own[n.Name].Get("/slow?ms=2500").status == http.StatusGatewayTimeout
		}},
		{key: "door.max_body_bytes", value: "10", inEffect: func(c *clusterWithEngines, n *Node) bool {
			short := c.NewBrowser(n).Post("/upload", "ten bytes.")
			long := c.NewBrowser(n).Post("/upload", "eleven byte")
			return short.status == http.StatusOK && long.status == http.StatusRequestEntityTooLarge
		}},
		{key: "door.own_path", value: "/gate/", inEffect: func(c *clusterWithEngines, n *Node) bool {
			page, passed := c.NewBrowser(n).Get("/gate/status"), c.NewBrowser(n).Get("/usher/status")
			return page.Node == "" && passed.Node != ""
		}},
		{key: "door.show_node", value: "true", inEffect: func(c *clusterWithEngines, n *Node) bool {
			s := c.NewBrowser(n).Get("/")
			return s.header.Get("X-Usher-Node") == s.Node && s.Node != ""
		}},
		{key: "door.shutdown_delay", value: "3s", serial: true, inEffect: (*clusterWithEngines).stopsLate},
		{key: "door.shutdown_grace", value: "3s", serial: true, ownSessions: true, inEffect: (*clusterWithEngines).stopsLate},
		{key: "door.trusted_networks", value: "10.9.9.0/24", inEffect: func(c *clusterWithEngines, n *Node) bool {
			s := c.NewBrowser(n).Get("/", "X-Forwarded-For", "203.0.113.7")
			return s.echo.Header.Get("X-Real-Ip") == "203.0.113.7"
		}},
		{key: "door.identity_headers", value: "X-WEBAUTH-USER", requires: map[string]string{"door.trusted_networks": "10.9.9.0/24"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				seen := c.NewBrowser(n).Get("/", "X-WEBAUTH-USER", "ada", "Remote-User", "root").echo.Header
				return seen.Get("X-Webauth-User") == "ada" && seen.Get("Remote-User") == ""
			}},
		{key: "door.websocket_origins", value: "portal.example", inEffect: func(c *clusterWithEngines, n *Node) bool {
			return c.NewBrowser(n).mayDialFrom("https://portal.example") && !c.NewBrowser(n).mayDialFrom("https://elsewhere.example")
		}},
		{key: "door.hsts", value: "24h", requires: map[string]string{"door.trusted_networks": "10.9.9.0/24"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				return c.NewBrowser(n).Get("/", "X-Forwarded-Proto", "https").header.Get("Strict-Transport-Security") == "max-age=86400"
			}},
		{key: "door.max_connections", value: "1", inEffect: func(c *clusterWithEngines, n *Node) bool {
			return c.refusesSecondUser(n, http.StatusServiceUnavailable)
		}},
		{key: "door.max_connections_per_address", value: "1", inEffect: func(c *clusterWithEngines, n *Node) bool {
			return c.refusesSecondUser(n, http.StatusTooManyRequests)
		}},
		{key: "door.websocket_idle", value: "2s", inEffect: func(c *clusterWithEngines, n *Node) bool {
			ws, _ := c.NewBrowser(n).dialEcho()
			if ws == nil {
				return false
			}
			closed := ws.CloseRead(c.T.Context())
			defer func() { _ = ws.CloseNow() }()
			time.Sleep(3 * time.Second)
			return closed.Err() != nil
		}},
		{key: "door.websocket_idle_warning", value: "2s", requires: map[string]string{"door.websocket_idle": "4s"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				before := c.logs[n.Name].len()
				ws, _ := c.NewBrowser(n).dialEcho()
				if ws == nil {
					return false
				}
				ws.CloseRead(c.T.Context())
				defer func() { _ = ws.CloseNow() }()
				time.Sleep(3500 * time.Millisecond)
				return c.logs[n.Name].has(before, `"message":"a WebSocket will soon be closed because its user is idle"`)
			}},
		{key: "door.websocket_ping", value: "1s", inEffect: func(c *clusterWithEngines, n *Node) bool {
			ws, pings := c.NewBrowser(n).dialEcho()
			if ws == nil {
				return false
			}
			ws.CloseRead(c.T.Context())
			defer func() { _ = ws.CloseNow() }()
			time.Sleep(3500 * time.Millisecond)
			return pings.Load() >= 2
		}},
	}
}

// refusesSecondUser reports whether a second user gets status while the first is connected.
func (c *clusterWithEngines) refusesSecondUser(n *Node, status int) bool {
	ws, _ := c.NewBrowser(n).dialEcho()
	if ws == nil {
		return false
	}
	ws.CloseRead(c.T.Context())
	defer func() {
		_ = ws.CloseNow()
		time.Sleep(time.Second) // until the door has released the connection
	}()
	return c.NewBrowser(n).Get("/").status == status
}

// sessionCases returns the test cases for the settings of sessions and their cookies.
func sessionCases() []settingCase {
	return []settingCase{
		{key: "session.idle_timeout", value: "1s", ownSessions: true, inEffect: func(c *clusterWithEngines, n *Node) bool {
			time.Sleep(2500 * time.Millisecond)
			return !slices.ContainsFunc(c.sessions(n, api.SessionFilter{Node: n.Name}), func(s api.Session) bool {
				return strings.HasPrefix(s.ID, c.own[n.Name].session)
			})
		}},
		{key: "session.idle_timeout_by_document", value: "brief-*=1s", inEffect: func(c *clusterWithEngines, n *Node) bool {
			brief, other := c.uniqueName("brief-a"), c.uniqueName("a-brief")
			c.NewBrowser(n).Get("/doc/" + brief)
			c.NewBrowser(n).Get("/doc/" + other)
			time.Sleep(2500 * time.Millisecond)
			return len(c.sessions(n, api.SessionFilter{Document: brief})) == 0 &&
				len(c.sessions(n, api.SessionFilter{Document: other})) == 1
		}},
		{key: "session.max_life_by_document", value: "brief-*=1s", inEffect: func(c *clusterWithEngines, n *Node) bool {
			brief := c.uniqueName("brief-b")
			u := c.NewBrowser(n)
			first := u.Get("/doc/" + brief).session()
			for range 5 {
				time.Sleep(500 * time.Millisecond)
				if u.Get("/doc/"+brief).session() != first {
					return true
				}
			}
			return false
		}},
		{key: "session.max_life", value: "1s", inEffect: func(c *clusterWithEngines, n *Node) bool {
			u := c.NewBrowser(n)
			first := u.Get("/").session()
			for range 5 {
				time.Sleep(500 * time.Millisecond)
				if u.Get("/").session() != first {
					return true
				}
			}
			return false
		}},
		{key: "session.same_site", value: "strict", inEffect: func(c *clusterWithEngines, n *Node) bool {
			return slices.ContainsFunc(c.NewBrowser(n).Get("/").cookies, func(k *http.Cookie) bool {
				return k.Name == "usher" && k.SameSite == http.SameSiteStrictMode
			})
		}},
		{key: "session.scope", value: "document", inEffect: func(c *clusterWithEngines, n *Node) bool {
			for _, k := range c.NewBrowser(n).Get("/doc/sales").cookies {
				if len(k.Name) == len("usher-12345678") && strings.HasPrefix(k.Name, "usher-") {
					return true
				}
			}
			return false
		}},
	}
}

// stopsLate restarts the node, and reports whether its status page announced the shutdown for three seconds before the door closed.
func (c *clusterWithEngines) stopsLate(n *Node) bool {
	u := c.NewBrowser(n)
	began, announced := time.Now(), time.Duration(0)
	n.cancel()
	for {
		if u.Get("/usher/status").status == http.StatusServiceUnavailable {
			announced = time.Since(began)
		}
		select {
		case err := <-n.done:
			took := time.Since(began)
			if n.Agent = nil; err != nil {
				c.T.Errorf("%s stopped with an error: %v", n.Name, err)
			}
			n.Start()
			n.WaitReady()
			return took >= 3*time.Second && announced >= 2900*time.Millisecond
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// explainRoute returns the engines as a node's door ranks them for a document.
func (c *clusterWithEngines) explainRoute(n *Node, document string) []api.RouteEngine {
	r, err := c.apis[n.Name].ExplainRoute(c.T.Context(), api.RouteQuery{Document: document}, "")
	if err != nil {
		c.T.Errorf("explain a route on %s: %v", n.Name, err)
	}
	return r.Engines
}

// clusterCases returns the test cases for the settings of the admin API, engines, placement, the scheduler and the log.
func clusterCases() []settingCase {
	return []settingCase{
		{key: "cluster.allow_networks", value: "10.0.0.0/24", inEffect: func(c *clusterWithEngines, n *Node) bool {
			conn, err := c.User.DialContext(c.T.Context(), "tcp", n.Config.Cluster.Bind)
			if err != nil {
				return true
			}
			defer conn.Close()
			_ = conn.SetReadDeadline(time.Now().Add(time.Second))
			_, err = conn.Read(make([]byte, 1)) // an allowed connection stays open, so the read times out
			return !errors.Is(err, os.ErrDeadlineExceeded)
		}},
		{key: "api.allow_networks", value: "192.0.2.0/24", inEffect: func(c *clusterWithEngines, n *Node) bool {
			resp, err := c.Browser().Get("http://" + n.Config.API.Listen + "/v1/health")
			if err == nil {
				resp.Body.Close()
			}
			return err != nil
		}},
		{key: "engine.circuit_failures", value: "3", serial: true, ownSessions: true, inEffect: func(c *clusterWithEngines, n *Node) bool {
			u := c.failFour(n)
			open := c.engine(n).Health == peer.Unhealthy
			u.Get("/") // a successful request closes the circuit breaker again
			return open
		}},
		{key: "engine.circuit_pause", value: "1s", serial: true, ownSessions: true,
			requires: map[string]string{"engine.circuit_failures": "3"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				u := c.failFour(n)
				defer u.Get("/")
				c.drainOthers(n, true)
				defer c.drainOthers(n, false)
				time.Sleep(2 * time.Second)

				// A half-open circuit is listed as unhealthy too, but it lets a new user through.
				began := time.Now()
				s := c.NewBrowser(n).Get("/")
				return s.status == http.StatusOK && s.Node == n.Name && time.Since(began) < time.Second
			}},
		{key: "engine.fail_after", value: "1s", serial: true, ownSessions: true,
			requires: map[string]string{"engine.health_interval": "200ms"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				u := c.own[n.Name]
				c.engines[n.Name].down()
				defer c.Settle()
				defer c.engines[n.Name].up()
				began := time.Now()
				s := u.Get("/")
				return s.status == http.StatusOK && s.Node != n.Name && time.Since(began) < 2*time.Second
			}},
		{key: "engine.health_failures", value: "1", requires: map[string]string{"engine.health_interval": "200ms"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				before := c.engine(n).Since
				c.engines[n.Name].failProbes.Store(1)
				time.Sleep(time.Second)
				return c.engine(n).Since.After(before) // the engine has become unhealthy and then healthy again
			}},
		{key: "engine.health_interval", value: "200ms", inEffect: func(c *clusterWithEngines, n *Node) bool {
			before := c.engines[n.Name].probes.Load()
			time.Sleep(2 * time.Second)
			return c.engines[n.Name].probes.Load()-before >= 8
		}},
		{key: "engine.health_passes", value: "5",
			requires: map[string]string{"engine.health_interval": "200ms", "engine.health_failures": "1"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				c.engines[n.Name].failProbes.Store(1)
				time.Sleep(2 * time.Second)
				return c.engine(n).Since.Sub(time.Unix(0, c.engines[n.Name].lastFailure.Load())) > 600*time.Millisecond
			}},
		{key: "engine.health_probe", value: "/", inEffect: func(c *clusterWithEngines, n *Node) bool {
			before := c.engines[n.Name].probes.Load()
			time.Sleep(5 * time.Second)
			return c.engines[n.Name].probes.Load() == before // only probes of /health are counted
		}},
		{key: "engine.health_timeout", value: "200ms", requires: map[string]string{"engine.health_interval": "100ms"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				c.engines[n.Name].probeTime.Store(int64(500 * time.Millisecond))
				defer c.engines[n.Name].probeTime.Store(0)
				time.Sleep(2 * time.Second)
				return c.engine(n).Health == peer.Unhealthy
			}},
		{key: "engine.max_sessions", value: "1", serial: true, inEffect: (*clusterWithEngines).fillsEngines},
		{key: "log.level", value: "debug", inEffect: func(c *clusterWithEngines, n *Node) bool {
			before := c.logs[n.Name].len()
			c.NewBrowser(n).Get("/cut")
			time.Sleep(10 * time.Millisecond) // the line is logged after the response
			return c.logs[n.Name].has(before, `"level":"debug"`, `"component":"door"`)
		}},
		{key: "node.fail_after", value: "10s", requires: map[string]string{"session.hold": "0s"}, serial: true, ownSessions: true,
			inEffect: (*clusterWithEngines).waitsForNodes},
		{key: "placement.ask_timeout", value: "2s", inEffect: (*clusterWithEngines).waitsForRemoteEngines,
			begin: func(c *clusterWithEngines) { c.Net.SetDelay(oneWay) }, end: func(c *clusterWithEngines) { c.Net.SetDelay(0) }},
		{key: "placement.memory_reserve", value: "100", requires: map[string]string{"placement.strategy": "loaded-document"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				app := c.uniqueName("app")
				c.NewBrowser(n).Get("/doc/" + app)
				time.Sleep(2 * time.Second) // wait for the load report of the session's node
				return !slices.ContainsFunc(c.explainRoute(n, app), func(e api.RouteEngine) bool { return e.Loaded })
			}},
		{key: "placement.slow_start", value: "1h", serial: true, ownSessions: true, inEffect: func(c *clusterWithEngines, n *Node) bool {
			c.engines[n.Name].down()
			c.own[n.Name].Get("/") // the door notices that the engine is down
			time.Sleep(2 * time.Second)
			c.engines[n.Name].up()
			c.Settle()
			time.Sleep(2 * time.Second)
			return slices.ContainsFunc(c.explainRoute(c.next(n), ""), func(e api.RouteEngine) bool {
				return e.Node.Name == n.Name && e.Weight < 100
			})
		}},
		{key: "placement.strategy", value: "round-robin", begin: (*clusterWithEngines).crowdFirst,
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				for range 3 {
					if c.NewBrowser(n).Get("/").Node == c.nodes[0].Name {
						return true
					}
				}
				return false
			}},
		{key: "raft.snapshot_rate", value: "1MiB", inEffect: func(c *clusterWithEngines, n *Node) bool {
			return c.metric(n, "usher_raft_snapshot_limit_bytes") == 1<<20
		}},
		{key: "snapshot.interval", value: "1m", inEffect: func(c *clusterWithEngines, n *Node) bool {
			files := n.savedSnapshots(c.T)
			time.Sleep(70 * time.Second) // the interval is checked once a minute
			return len(n.savedSnapshots(c.T)) > len(files)
		}},
		{key: "snapshot.keep", value: "2", requires: map[string]string{"snapshot.interval": "1m"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				time.Sleep(130 * time.Second)
				return len(n.savedSnapshots(c.T)) == 2
			}},
		{key: "scheduler.history", value: "2", inEffect: (*clusterWithEngines).forgetsRuns},
		{key: "scheduler.history_age", value: "1s", serial: true, inEffect: (*clusterWithEngines).forgetsOldRuns},
		{key: "scheduler.history_total", value: "2", serial: true, inEffect: (*clusterWithEngines).forgetsRuns},
		{key: "scheduler.queue_limit", value: "1m", requires: map[string]string{"scheduler.parallel": "1"},
			inEffect: (*clusterWithEngines).givesUpWaiting,
			begin: func(c *clusterWithEngines) {
				c.tagNodes()
				for _, l := range c.engines {
					l.reloadTime.Store(int64(90 * time.Second))
				}
			}, end: (*clusterWithEngines).reloadsAtOnce},
		{key: "scheduler.pause", value: "month end", inEffect: func(c *clusterWithEngines, n *Node) bool {
			st, err := c.apis[n.Name].Status(c.T.Context())
			return err == nil && strings.Contains(strings.Join(st.Warnings, "\n"), "all scheduled runs are paused: month end")
		}},
		{key: "scheduler.parallel", value: "1", begin: (*clusterWithEngines).tagNodes, inEffect: (*clusterWithEngines).runsOneByOne,
			end: (*clusterWithEngines).reloadsAtOnce},
	}
}

// failFour makes four requests of two sessions fail at the node's engine, and returns one of the users.
func (c *clusterWithEngines) failFour(n *Node) browser {
	c.drainOthers(n, true)
	defer c.drainOthers(n, false)
	time.Sleep(200 * time.Millisecond)
	u := c.NewBrowser(n)
	u.Get("/")
	c.engines[n.Name].dropsRequests.Store(true)
	defer c.engines[n.Name].dropsRequests.Store(false)
	for range 2 {
		u.Post("/vanish", "")
		c.own[n.Name].Post("/vanish", "")
	}
	time.Sleep(10 * time.Millisecond) // for the agent's own request
	return u
}

// drainOthers drains or activates all nodes except n.
func (c *clusterWithEngines) drainOthers(n *Node, on bool) {
	for _, other := range c.nodes {
		if other != n {
			c.drain(other, on)
		}
	}
}

// fillsEngines opens six sessions and reports whether they filled the engines.
func (c *clusterWithEngines) fillsEngines(n *Node) bool {
	refused := false
	for range 6 {
		refused = c.NewBrowser(n).Get("/").status == http.StatusServiceUnavailable || refused
		time.Sleep(100 * time.Millisecond) // until unused reservations are released
	}
	on := map[peer.EngineID]int{}
	for _, s := range c.sessions(n, api.SessionFilter{}) {
		on[s.Engine]++
	}
	for _, sessions := range on {
		refused = refused && sessions == 1
	}
	c.closeSessions()
	// Wait for new load reports, because a door skips an engine that last reported being full.
	time.Sleep(1500 * time.Millisecond)
	return refused && len(on) == len(c.nodes)
}

// waitsForNodes cuts a node off for two seconds, sends a request for one of its sessions meanwhile, and reports whether the session
// stayed on that node.
func (c *clusterWithEngines) waitsForNodes(n *Node) bool {
	defer c.Settle()
	owner := c.next(n)
	u := c.own[owner.Name].At(n)
	c.Net.Isolate(owner.Host)
	heal := time.AfterFunc(2*time.Second, func() { c.Net.HealHost(owner.Host) })
	defer heal.Stop()
	stayed := u.Get("/").Node == owner.Name
	time.Sleep(3 * time.Second)
	return stayed
}

// oneWay is a network delay at which placement queries exceed their default timeout.
const oneWay = 80 * time.Millisecond

// waitsForRemoteEngines reports whether opening a session waits for a remote engine's response. It uses the fastest of several attempts,
// because the first ones also open connections.
func (c *clusterWithEngines) waitsForRemoteEngines(n *Node) bool {
	shortest := time.Hour
	for range 6 {
		began := time.Now()
		s := c.NewBrowser(n).Get("/")
		took := time.Since(began) - 4*oneWay // subtract the round trips of the user's connection and request
		if s.Node != n.Name {
			took -= 2 * oneWay
		}
		shortest = min(shortest, took)
	}
	return shortest >= 2*oneWay
}

// crowdFirst gives the first node's engine twenty sessions.
func (c *clusterWithEngines) crowdFirst() {
	for _, n := range c.nodes[1:] {
		c.drain(n, true)
	}
	time.Sleep(200 * time.Millisecond)
	for i := range 20 {
		if s := c.NewBrowser(c.nodes[i%len(c.nodes)]).Get("/"); s.Node != c.nodes[0].Name {
			c.T.Fatalf("while the others drain, a session opens on %q, status %d; want n1", s.Node, s.status)
		}
	}
	for _, n := range c.nodes[1:] {
		c.drain(n, false)
	}
	time.Sleep(2 * time.Second) // wait until all doors have load reports that include these sessions
}

// task creates a task that only runs manually.
func (c *clusterWithEngines) task(n *Node, tag string) string {
	name := c.uniqueName("task")
	spec := api.TaskSpec{Document: name, Tag: tag, Every: api.Duration(24 * time.Hour), Start: time.Now().Add(24 * time.Hour)}
	if _, err := c.apis[n.Name].PutTask(c.T.Context(), name, spec); err != nil {
		c.T.Errorf("put a task on %s: %v", n.Name, err)
	}
	return name
}

func (c *clusterWithEngines) run(n *Node, task string) {
	if _, err := c.apis[n.Name].RunTask(c.T.Context(), task); err != nil {
		c.T.Errorf("run a task on %s: %v", n.Name, err)
	}
}

// forgetsRuns runs a task four times and reports whether the node remembers two.
func (c *clusterWithEngines) forgetsRuns(n *Node) bool {
	task := c.task(n, "")
	for range 4 {
		c.run(n, task)
		c.within(5*time.Second, "end of the run", func() bool {
			out, err := c.apis[n.Name].Occurrences(c.T.Context(), api.OccurrenceFilter{Task: task, State: "open"})
			return err == nil && len(out.Items) == 0
		})
	}
	out, err := c.apis[n.Name].TaskOccurrences(c.T.Context(), task, api.Stale())
	if err != nil {
		c.T.Errorf("history on %s: %v", n.Name, err)
	}
	if got := len(out.Items); got != 2 && got != 4 {
		c.T.Errorf("%s remembers %d of 4 runs, want 2 or 4", n.Name, got)
	}
	return len(out.Items) == 2
}

// forgetsOldRuns runs a task twice, with a pause between, and reports whether the node remembers one run.
func (c *clusterWithEngines) forgetsOldRuns(n *Node) bool {
	task := c.task(n, "")
	ended := func() int {
		out, err := c.apis[n.Name].Occurrences(c.T.Context(), api.OccurrenceFilter{Task: task, State: "succeeded"})
		if err != nil {
			return -1
		}
		return len(out.Items)
	}
	c.run(n, task)
	c.within(5*time.Second, "end of the first run", func() bool { return ended() == 1 })
	time.Sleep(3 * time.Second)
	c.run(n, task)
	c.within(5*time.Second, "end of the second run", func() bool {
		out, err := c.apis[n.Name].Occurrences(c.T.Context(), api.OccurrenceFilter{Task: task, State: "open"})
		return err == nil && len(out.Items) == 0
	})
	return ended() == 1
}

// tagNodes gives each node its own name as a tag, and makes its reloads take half a second.
func (c *clusterWithEngines) tagNodes() {
	for _, n := range c.nodes {
		tags := []string{n.Name}
		_, err := c.apis[n.Name].UpdateNode(c.T.Context(), n.Name, api.NodeUpdate{Tags: &tags})
		testkit.OK(c.T, err)
		c.engines[n.Name].reloadTime.Store(int64(500 * time.Millisecond))
	}
}

func (c *clusterWithEngines) reloadsAtOnce() {
	for _, l := range c.engines {
		l.reloadTime.Store(0)
	}
}

// givesUpWaiting has a run wait for the node while another one takes 90 s, and reports whether it was missed.
func (c *clusterWithEngines) givesUpWaiting(n *Node) bool {
	c.run(n, c.task(n, n.Name))
	late := c.task(n, n.Name)
	c.run(n, late)
	state := ""
	c.within(4*time.Minute, "end of a run that waits", func() bool {
		out, err := c.apis[n.Name].Occurrences(c.T.Context(), api.OccurrenceFilter{Task: late, State: "succeeded,missed"})
		if err == nil && len(out.Items) == 1 {
			state = out.Items[0].State
		}
		return state != ""
	})
	return state == "missed"
}

// runsOneByOne runs three tasks on the node, and reports whether they never overlapped.
func (c *clusterWithEngines) runsOneByOne(n *Node) bool {
	l := c.engines[n.Name]
	l.takePeakReloads()
	done := l.reloads.Load() + 3
	tasks := []string{c.task(n, n.Name), c.task(n, n.Name), c.task(n, n.Name)}
	for _, task := range tasks {
		c.run(n, task)
	}
	c.within(10*time.Second, "end of three runs", func() bool { return l.reloads.Load() >= done })
	return l.takePeakReloads() == 1
}
