package clustertest

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"io"
	"log"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const issuedKeyHeader = "Mcp-Session-Id"

// sharedCluster has nodes without engines, and servers without agents. The servers have the names that the application wiki gives them.
type sharedCluster struct {
	*Cluster
	servers []*fakeEngine
	spec    api.ApplicationSpec
}

func newSharedCluster(t *testing.T, nodes, servers int, prepare ...func(*Node)) *sharedCluster {
	bare := func(n *Node) { n.Config.Engines, n.Binary = nil, new(fakeBinary) }
	c := &sharedCluster{Cluster: New(t, nodes, append([]func(*Node){bare}, prepare...)...), spec: wikiAt()}
	for i := 1; i <= servers; i++ {
		name := strings.TrimSuffix(fmt.Sprint("wiki-", i), "-1")
		e := newFakeEngine(t, &Node{Name: name, Host: c.Net.Host(name, fmt.Sprint("10.7.0.", i))})
		c.servers, c.spec.EngineURLs = append(c.servers, e), append(c.spec.EngineURLs, "http://"+e.addr())
	}
	return c
}

// share stores c.spec, and waits until it is in effect.
func (c *sharedCluster) share() {
	c.T.Helper()
	putWiki(c.Cluster, c.spec)
	c.Settle()
	c.awaitRoutes()
}

func (c *sharedCluster) awaitRoutes() {
	c.T.Helper()
	c.Eventually(time.Minute, "every node to know that all reach the servers", func() bool {
		return !slices.ContainsFunc(c.Up(), func(n *Node) bool {
			all := c.enginesAt(n)
			return len(all) != len(c.spec.EngineURLs) || slices.ContainsFunc(all, func(e api.Engine) bool { return len(e.ReachedBy) != len(c.Up()) })
		})
	})
}

// enginesAt returns the engines that a node lists, sorted by name.
func (c *sharedCluster) enginesAt(n *Node) []api.Engine {
	l, err := n.API().Engines(c.T.Context(), api.Stale(), api.OfApplication("wiki"))
	testkit.OK(c.T, err)
	slices.SortFunc(l.Items, func(a, b api.Engine) int { return strings.Compare(a.Name, b.Name) })
	return l.Items
}

// owner returns the owner of the first server, and another node.
func (c *sharedCluster) owner() (owner, other *Node) {
	up := c.Up()
	i := slices.IndexFunc(up, func(n *Node) bool { return n.ID() == c.enginesAt(up[0])[0].Node.ID })
	return up[i], up[(i+1)%len(up)]
}

func (c *sharedCluster) user(door *Node) browser {
	b := c.NewBrowser(door).OnHost("wiki.example")
	b.client.Timeout = time.Minute
	return b
}

// userOn returns a new user who has work on a server.
func (c *sharedCluster) userOn(server string, door *Node) browser {
	c.T.Helper()
	for range 50 {
		b := c.user(door)
		if b.Get("/").Node == server {
			b.session = b.Get("/").session()
			return b
		}
	}
	c.T.Fatalf("no new user reached %s", server)
	return browser{}
}

func (c *sharedCluster) wantServer(when string, b browser, want string) {
	c.T.Helper()
	if got := b.Get("/"); got.status != http.StatusOK || got.Node != want {
		c.T.Errorf("%s, a user got %v from %q, want the response of %s", when, got, got.Node, want)
	}
}

// moveToSecond moves a user's session to the second server.
func (c *sharedCluster) moveToSecond(b browser) {
	c.T.Helper()
	client := c.Up()[0].API()
	l, err := client.Sessions(c.T.Context(), api.SessionFilter{})
	testkit.OK(c.T, err)
	s := l.Items[slices.IndexFunc(l.Items, func(s api.Session) bool { return strings.HasPrefix(s.ID, b.session) })]
	c.succeeds(client.MoveSession(c.T.Context(), s.ID, api.SessionMove{From: s.Engine, To: "wiki-2"}))
}

func TestIdleSessionsOfSharedServerCountAfterTheirNodeHasStopped(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 1)
		c.spec.Settings = map[string]string{"engine.max_sessions": "2", "session.idle_timeout": "1m"}
		c.share()
		owner, other := c.owner()
		b := c.userOn("wiki", owner)
		c.userOn("wiki", owner)
		expect := func(when string, sessions, absent int) {
			t.Helper()
			time.Sleep(4 * time.Second)
			if e := c.enginesAt(other)[0]; e.Sessions != sessions || e.AbsentSessions != absent {
				t.Errorf("%s, there are %d sessions, of which %d are absent; want %d and %d", when, e.Sessions, e.AbsentSessions, sessions, absent)
			}
		}
		owner.Stop()
		expect("without their node", 2, 2)
		owner.Start()
		c.awaitRoutes()
		c.wantServer("after the restart", b, "wiki")
		expect("after one has returned", 2, 1)
		if got := c.user(other).Get("/"); got.status != http.StatusServiceUnavailable {
			t.Errorf("a third user got %v, want 503, because the server is full", got)
		}
		time.Sleep(90 * time.Second)
		expect("after the idle timeout", 0, 0)
	})
}

func TestMoveTakesASessionFromAllRoutesToItsServer(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{2, 3} {
		synctest.Test(t, func(t *testing.T) {
			c := newSharedCluster(t, nodes, 2)
			c.share()
			owner, other := c.owner()
			b := c.userOn("wiki", other)
			first, _ := b.dialEcho()
			defer first.CloseNow()
			c.succeeds(other.API().Drain(t.Context(), owner.Name, api.StateChange{}))
			c.Settle()
			second, _ := b.dialEcho()
			defer second.CloseNow()
			c.moveToSecond(b)
			for i, ws := range []*websocket.Conn{first, second} {
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				if _, _, err := ws.Read(ctx); ctx.Err() != nil {
					t.Errorf("%d nodes: WebSocket %d is still open (%v), want it closed by the move", nodes, i, err)
				}
				cancel()
			}
			c.wantServer("after the move", b, "wiki-2")
		})
	}
}

func TestSharedServerCountsOnceWhileItsSessionsChangeRoutes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, ctx := newSharedCluster(t, 3, 1), t.Context()
		c.license("NUMBER_OF_CLUSTER_NODES;1\nSESSION_CALS;9")
		c.spec.Seats, c.spec.Settings = true, map[string]string{"engine.max_sessions": "3"}
		c.share()
		owner, other := c.owner()
		active, watching := c.userOn("wiki", other), c.userOn("wiki", other)
		c.userOn("wiki", other)
		ws, _ := watching.dialEcho()
		defer ws.CloseNow()
		c.succeeds(other.API().Drain(ctx, owner.Name, api.StateChange{Deadline: api.Duration(time.Second)}))
		c.Settle()
		c.wantServer("during the drain", active, "wiki")
		time.Sleep(4 * time.Second)
		if all := c.enginesAt(owner); len(all) != 1 || all[0].Sessions != 3 || all[0].Node.Name == owner.Name {
			t.Errorf("the engines are %+v, want one with 3 sessions, and another owner than the drained %s", all, owner.Name)
		}
		if got := c.user(other).Get("/"); got.status != http.StatusServiceUnavailable {
			t.Errorf("a fourth user got %v, want 503, because the server is full", got)
		}
		c.wantServer("beside a WebSocket on the former route", watching, "wiki")
		if l, err := other.API().Sessions(ctx, api.SessionFilter{Node: owner.Name, Engine: "wiki"}); err != nil || len(l.Items) != 3 {
			t.Errorf("the sessions are %+v (%v), want 3", l.Items, err)
		}
		testkit.OK(t, ws.Write(ctx, websocket.MessageText, []byte("still here")))
		if _, _, err := ws.Read(ctx); err != nil {
			t.Errorf("the drain has ended a WebSocket: %v", err)
		}
		gauges := 0.0
		for _, n := range c.Up() {
			gauges += max(c.metric(n, `usher_engine_health{engine="wiki",health="healthy"}`), 0)
		}
		if seats, nodes := c.seatsTaken(), other.Agent.View().ServingNodes(); seats != 3 || nodes != 1 || gauges != 1 {
			t.Errorf("there are %d seats, %d licensed nodes and %v gauges of health, want 3, 1 and 1", seats, nodes, gauges)
		}
	})
}

func TestSharedServerIsDrainedAndEmptiedThroughAnyNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, ctx := newSharedCluster(t, 3, 2), t.Context()
		c.share()
		owner, other := c.owner()
		stays, moves, idle := c.userOn("wiki", other), c.userOn("wiki", other), c.userOn("wiki", other)
		c.succeeds(other.API().DrainEngine(ctx, peer.MakeEngineID(other.ID(), "wiki"), api.StateChange{}))
		c.moveToSecond(moves)
		c.moveToSecond(idle)
		c.wantServer("after the move", moves, "wiki-2")
		testkit.OK(t, other.API().RemoveNode(ctx, owner.Name, false))
		owner.Crash()
		c.Settle()
		c.wantServer("without the owner", stays, "wiki")
		c.wantServer("after the move, without the owner", moves, "wiki-2")
		c.wantServer("with the cookie from before the move, without the owner", idle, "wiki-2")
		for range 10 {
			c.wantServer("while wiki drains", c.user(other), "wiki-2")
		}
	})
}

func TestDeadSharedServerLosesItsUsersAndBlocksNoRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 2)
		c.share()
		owner, other := c.owner()
		b := c.userOn("wiki", other)
		c.servers[0].down()
		time.AfterFunc(2*time.Second, c.servers[0].up)
		c.wantServer("while its server restarts", b, "wiki")
		c.awaitRoutes()
		c.servers[0].down()
		c.wantServer("after its server has died", b, "wiki-2")
		other.expectWarning("with a dead server", "engine_unhealthy/wiki", api.SeverityWarning)
		c.succeeds(other.API().Restart(t.Context(), owner.Name, api.RestartSpec{Deadline: api.Duration(time.Hour)}))
		testkit.OK(t, owner.Ended())
		owner.Start()
		awaitStates(c.Cluster, other, time.Minute, "n1 active, n2 active")
	})
}

func TestApplicationThatIsTiedToOneNodeIsConvertedWithoutLoss(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 2)
		n1, n2 := c.Node(1), c.Node(2)
		c.license("NUMBER_OF_CLUSTER_NODES;2")
		c.spec.EngineNodes, c.spec.Settings = []string{"n2"}, map[string]string{"door.client_key_header": "X-Key"}
		putWiki(c.Cluster, c.spec)
		awaitEngines(c.Cluster, "n2/wiki cluster http://10.7.0.1:9000 healthy", "n2/wiki-2 cluster http://10.7.0.2:9000 healthy")
		c.Settle()
		n1.expectWarning("with --node", "single_route/wiki", api.SeverityWarning)
		program := c.user(n1).With("X-Key", "k")
		server := program.Get("/").Node
		b := c.userOn(server, n1)
		c.succeeds(n1.API().DrainEngine(t.Context(), peer.MakeEngineID(n2.ID(), server), api.StateChange{}))
		c.spec.EngineNodes = nil
		c.share()
		time.Sleep(2 * time.Second)
		n1.expectWarning("after the conversion", "single_route/wiki", "")
		awaitStates(c.Cluster, n1, time.Second, "n1 active, n2 active")
		c.Net.Cut(n2.Host, c.servers[1].node.Host)
		time.Sleep(17 * time.Second)
		n1.expectWarning("while n2 cannot reach a server", "single_route/wiki-2", api.SeverityWarning)
		n2.Crash()
		c.wantServer("without its former node", b, server)
		c.wantServer("with a key, without its former node", program, server)
		if got := c.user(n1).Get("/"); got.status != http.StatusOK || got.Node == server {
			t.Errorf("a new user got %v from %q, want the server that is not drained", got, got.Node)
		}
	})
}

func TestReloadReachesEachSharedServerOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 3, 1)
		c.share()
		spec := api.TaskSpec{Document: "d", Engine: "wiki", Spread: "at-once", Every: api.Duration(time.Hour), Start: time.Now().Add(time.Hour)}
		c.succeeds(c.Node(1).API().PutTask(t.Context(), "all", spec))
		c.succeeds(c.Node(1).API().RunTask(t.Context(), "all"))
		time.Sleep(10 * time.Second)
		if got := c.servers[0].reloads.Load(); got != 1 {
			t.Errorf("the server has reloaded %d times, want once", got)
		}
		_, other := c.owner()
		spec.Tag = "etl"
		c.succeeds(other.API().UpdateNode(t.Context(), other.Name, api.NodeUpdate{Tags: &[]string{"etl"}}))
		c.succeeds(other.API().PutTask(t.Context(), "all", spec))
		c.Settle()
		c.succeeds(other.API().RunTask(t.Context(), "all"))
		time.Sleep(10 * time.Second)
		other.expectWarning("with a tag that the owner lacks", "task_impossible/all", "")
		if got := c.servers[0].reloads.Load(); got != 2 {
			t.Errorf("with a tag that the owner lacks, the server has reloaded %d times in all, want twice", got)
		}
	})
}

func TestLicenseCountsSharedServersAsNodes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 2)
		c.spec.Seats = true
		c.share()
		b := c.userOn("wiki-2", c.Node(1))
		set(t, c.Node(1), "license.grace", "10m")
		c.license("NUMBER_OF_CLUSTER_NODES;1\nSESSION_CALS;90")
		wantRefused(c.Cluster, wikiAt(append(c.spec.EngineURLs, "http://10.7.0.3")...), api.Code(fsm.CodeLimit), "allows 1, but 3",
			api.Accept(api.CodeEngineUnreachable))
		time.Sleep(65 * time.Second) // The nodes lease seats once a minute.
		c.Node(2).Crash()
		c.wantServer("beyond the license", b, "wiki-2")
		for range 6 {
			c.wantServer("without a quorum, and with a license for one server", c.user(c.Node(1)), "wiki")
		}
	})
}

func TestNameOfSharedServerMeansOneURLOnAllNodes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 2, func(n *Node) {
			if n.Name == "n2" {
				n.Config.Engines, n.Unhealthy = []string{"wiki=http://10.7.0.1:9000"}, []string{"wiki"}
			}
		})
		wantRefused(c.Cluster, wikiAt(c.spec.EngineURLs[1]), api.CodeInvalid, "node n2 has an engine wiki at http://10.7.0.1:9000")
		c.share() // With the same URL, the entry is a route.
		n2 := c.Node(2)
		b := c.userOn("wiki", n2)
		n2.Config.Engines = []string{"wiki=http://10.7.0.2:9000"}
		n2.reconfigure()
		if got := n2.statusWarnings(); !strings.Contains(got, "wiki as its configuration has it") {
			t.Errorf("the warnings are %q, want one of the conflict", got)
		}
		c.Node(1).Crash()
		c.wantServer("through a node that has the name for another URL", b, "wiki")
	})
}

// issuedCertificate returns a certificate for a host, and that of its CA in base64.
func issuedCertificate(t *testing.T, host string) (tls.Certificate, string) {
	cert, _ := testkit.Certificate(t, time.Now().Add(time.Hour), host)
	ca := &x509.Certificate{NotAfter: cert.Leaf.NotAfter, IsCA: true, BasicConstraintsValid: true}
	ca.Subject.CommonName = "ca"

	root, err := x509.CreateCertificate(rand.Reader, ca, ca, cert.Leaf.PublicKey, cert.PrivateKey)
	testkit.OK(t, err)
	cert.Certificate[0], err = x509.CreateCertificate(rand.Reader, cert.Leaf, ca, cert.Leaf.PublicKey, cert.PrivateKey)
	testkit.OK(t, err)
	return cert, base64.StdEncoding.EncodeToString(root)
}

func TestHTTPSServerIsTrustedByItsApplicationOrByTheNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 1, 0)
		n := c.Node(1)
		cert, ca := issuedCertificate(t, "bi.example")
		ln, err := c.Net.Host("bi", "10.7.0.1").Listen(t.Context(), "tcp", "10.7.0.1:443")
		testkit.OK(t, err)
		server := &http.Server{Handler: http.NotFoundHandler(), ErrorLog: log.New(io.Discard, "", 0)}
		go func() { _ = server.Serve(tls.NewListener(ln, &tls.Config{Certificates: []tls.Certificate{cert}})) }() // until Close
		defer server.Close()
		for _, tt := range []struct {
			authorities, names string
			inFile             []string
			wantError          string
		}{
			{"", "bi.example", nil, "give its application --engine-ca"},
			{ca, "", nil, "give its application --engine-tls-name"},
			{base64.StdEncoding.EncodeToString(cert.Certificate[0]), "", nil, ""},
			{ca, "other.example,wiki=bi.example", nil, ""},
			{ca, "", []string{"wiki=bi.example"}, ""},
			{ca, "", []string{"bi.example"}, ""},
			{ca, "", []string{"wikki=bi.example"}, "give its application --engine-tls-name"},
		} {
			spec := wikiAt("https://10.7.0.1")
			spec.Settings = map[string]string{string(fsm.EngineCertificateAuthorities): tt.authorities, string(fsm.EngineCertificateNames): tt.names}
			n.Config.Engine.TLSNames = tt.inFile
			n.reconfigure()
			if tt.wantError != "" && tt.inFile == nil {
				wantRefused(c.Cluster, spec, api.CodeEngineUnreachable, tt.wantError)
			}
			putWiki(c.Cluster, spec, api.Accept(api.CodeEngineUnreachable))
			time.Sleep(10 * time.Second)
			if e := c.enginesAt(n)[0]; !strings.Contains(e.Error, tt.wantError) || (e.Health == peer.Healthy) != (tt.wantError == "") {
				t.Errorf("with the names %q and %q, the engine is %s with the error %q, want the error %q", tt.names, tt.inFile, e.Health, e.Error, tt.wantError)
			}
		}
		if got := n.statusWarnings(); !strings.Contains(got, "does not have (wikki)") {
			t.Errorf("the warnings are %q, want one of the misspelled name", got)
		}
	})
}

func TestApplicationBelowAPrefixGetsTheRootAndTheOriginalURL(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 1)
		c.spec.Hosts = []string{"wiki.example/rsc/"}
		c.spec.RequestHeaders = map[string]string{"X-Copied": "$scheme://$host", "X-Price": "$5"}
		if got := putWiki(c.Cluster, c.spec).HostProblems; len(got) != 1 || !strings.Contains(got[0], "X-Copied is sent with the text $scheme") {
			t.Errorf("the problems are %q, want only the variable in X-Copied", got)
		}
		c.Settle()
		if got := c.user(c.Node(1)).Get("/"); got.status != http.StatusNotFound {
			t.Errorf("without door.redirect_root, / gives %v, want 404", got)
		}
		c.spec.Settings = map[string]string{"door.url_header": "Host"}
		wantRefused(c.Cluster, c.spec, api.CodeInvalid, "header Host is reserved")
		c.spec.Settings = map[string]string{"door.url_header": "X-RSC-Request", "door.redirect_root": "true", "door.strip_prefix": "true"}
		c.share()
		for _, n := range c.Up() {
			b := c.user(n)
			if got := b.Get("/?a=1"); got.status != http.StatusFound || got.location() != "/rsc/?a=1" {
				t.Errorf("/ gives %v to %q, want 302 to the prefix", got, got.location())
			}
			if got := b.OnHost("other.example").Get("/"); got.status != http.StatusNotFound {
				t.Errorf("/ at another host gives %v, want 404", got)
			}
			for _, path := range []string{"slow", "fast"} {
				got := b.Get("/rsc/a%20b?c=d", "x-rsc-request", "forged").echo.Header.Values("X-Rsc-Request")
				if want := "http://wiki.example/rsc/a%20b?c=d"; !slices.Equal(got, []string{want}) {
					t.Errorf("on the %s path of %s, the engine got the URL %q, want %s", path, n.Name, got, want)
				}
			}
		}
	})
}

func TestClosingTheSessionsOfADrainingServerIncludesThoseWhoseNodeHasStopped(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 3, 2)
		c.share()
		owner, other := c.owner()
		early := c.userOn("wiki", owner)
		late := c.userOn("wiki", owner)
		owner.Stop()
		time.Sleep(4 * time.Second)

		e, client := c.enginesAt(other)[0], other.API()
		if err := client.CloseEngineSessions(t.Context(), e.ID); err == nil || e.AbsentSessions == 0 {
			t.Fatalf("closing the %d absent sessions of an active server returned %v, want some, and an error", e.AbsentSessions, err)
		}
		c.succeeds(client.DrainEngine(t.Context(), e.ID, api.StateChange{}))
		time.Sleep(time.Second)
		testkit.OK(t, client.CloseEngineSessions(t.Context(), e.ID))
		c.wantServer("while their node is down", early.At(other), "wiki-2")

		owner.Start()
		c.awaitRoutes()
		time.Sleep(4 * time.Second)
		if e := c.enginesAt(other)[0]; e.Sessions != 0 {
			t.Errorf("the server has %d sessions after their node has returned, want 0", e.Sessions)
		}
		c.wantServer("after their node has returned", late, "wiki-2")
	})
}
