package clustertest

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

const wikiURL = "http://127.0.0.1:3000"

// wikiAt returns an application whose engines the cluster defines.
func wikiAt(urls ...string) api.ApplicationSpec {
	return api.ApplicationSpec{Hosts: []string{"wiki.example"}, EngineURLs: append([]string{}, urls...)}
}

// serveAt runs a web server on a simulated machine. The result counts the requests that had an Authorization header.
func serveAt(t *testing.T, h *memnet.Host, addr string) *atomic.Int64 {
	t.Helper()
	ln, err := h.Listen(t.Context(), "tcp", addr)
	testkit.OK(t, err)
	var authorized atomic.Int64
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "" {
			authorized.Add(1)
		}
		w.Header().Set("X-Server", addr)
	})}
	go func() { _ = s.Serve(ln) }() // Serve returns when the cleanup closes the server
	t.Cleanup(func() { _ = s.Close() })
	return &authorized
}

// withWiki prepares machines that have no engine in their configuration, and a web server at wikiURL.
func withWiki(t *testing.T) func(*Node) {
	return func(n *Node) {
		n.Config.Engines = nil
		serveAt(t, n.Host, "127.0.0.1:3000")
	}
}

func putWiki(c *Cluster, spec api.ApplicationSpec, opts ...api.Option) api.Application {
	c.T.Helper()
	a, err := c.Up()[0].API().PutApplication(c.T.Context(), "wiki", spec, opts...)
	testkit.OK(c.T, err)
	return a
}

// awaitEngines waits until the first running node lists exactly these engines of the application wiki.
func awaitEngines(c *Cluster, want ...string) {
	c.T.Helper()
	client := c.Up()[0].API()
	var got []string
	for range 100 {
		time.Sleep(100 * time.Millisecond)
		l, err := client.Engines(c.T.Context(), api.OfApplication("wiki"), api.WithDetails())
		testkit.OK(c.T, err)
		got = nil
		for _, e := range l.Items {
			got = append(got, fmt.Sprintf("%s/%s %s %s %s", e.Node.Name, e.Name, e.Origin, strings.TrimPrefix(e.URL, "http://127.0.0.1"), e.Health))
		}
		if slices.Equal(got, want) {
			return
		}
	}
	c.T.Fatalf("the engines of wiki are %q, want %q", got, want)
}

// wantRefused checks that a change of the application wiki fails with a code and a text, and that it changes nothing.
func wantRefused(c *Cluster, spec api.ApplicationSpec, code api.Code, text string, opts ...api.Option) {
	c.T.Helper()
	n := c.Up()[0]
	before := n.Agent.View().ConfigurationVersion()
	_, err := n.API().PutApplication(c.T.Context(), "wiki", spec, opts...)
	if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != code || !strings.Contains(p.Detail, text) {
		c.T.Errorf("storing %v on %v %v: %v, want %s with %q", spec.EngineURLs, spec.EngineNodes, spec.EngineTags, err, code, text)
	}
	if n.Agent.View().ConfigurationVersion() != before {
		c.T.Errorf("storing %v changed the configuration, want no change", spec.EngineURLs)
	}
}

func TestEngineURLRunsOnSelectedNodesAndOnThoseThatJoinLater(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 5, withWiki(t), func(n *Node) {
			switch n.Name {
			case "n3":
				n.Config.Engines = []string{config.NoEngine}
			case "n4":
				n.Config.Engine.IgnoreCluster = true
			case "n5":
				n.Config.Engines = []string{"wiki=http://127.0.0.1:4000"}
				serveAt(t, n.Host, "127.0.0.1:4000")
			}
		})
		const own = "n5/wiki file :4000 healthy"
		if a := putWiki(c, wikiAt(wikiURL)); len(a.EngineChecks) != 3 {
			t.Errorf("the checks are %v, want those of n1, n2 and n5", a.EngineChecks)
		}
		awaitEngines(c, "n1/wiki cluster :3000 healthy", "n2/wiki cluster :3000 healthy", own)
		c.JoinNode(c.Add())
		awaitEngines(c, "n1/wiki cluster :3000 healthy", "n2/wiki cluster :3000 healthy", own, "n6/wiki cluster :3000 healthy")
		c.Settle()
		for _, n := range c.Up() {
			if status, _, code := ask(t, c, n, "wiki.example", "/"); status != http.StatusOK {
				t.Errorf("the door of %s responds with %d %s, want 200", n.Name, status, code)
			}
		}

		spec := wikiAt(wikiURL)
		spec.EngineNodes, spec.EngineTags = []string{"n1"}, []string{"web"}
		putWiki(c, spec)
		awaitEngines(c, "n1/wiki cluster :3000 healthy", own)
		_, err := c.Node(1).API().UpdateNode(t.Context(), "n6", api.NodeUpdate{Tags: &[]string{"web"}})
		testkit.OK(t, err)
		awaitEngines(c, "n1/wiki cluster :3000 healthy", own, "n6/wiki cluster :3000 healthy")

		c.Node(6).Config.Engine.IgnoreCluster = true
		_, err = c.Node(6).Agent.Reload(t.Context())
		testkit.OK(t, err)
		putWiki(c, api.ApplicationSpec{Hosts: spec.Hosts, Engines: []string{"wiki"}, Seats: true}) // as a released client sends it
		awaitEngines(c, "n1/wiki cluster :3000 healthy", own)

		spec = wikiAt()
		spec.Engines = []string{"wiki"}
		putWiki(c, spec)
		awaitEngines(c, own)
	})
}

func TestRemovingOneEngineURLKeepsTheSessionsOfAnother(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, withWiki(t))
		n := c.Node(1)
		serveAt(t, n.Host, "127.0.0.1:3001")
		putWiki(c, wikiAt(wikiURL, "http://127.0.0.1:3001"))
		awaitEngines(c, "n1/wiki cluster :3000 healthy", "n1/wiki-2 cluster :3001 healthy")
		_, err := n.API().DrainEngine(t.Context(), peer.MakeEngineID(n.ID(), "wiki"), api.StateChange{})
		testkit.OK(t, err)
		c.Settle()
		user := c.NewBrowser(n).OnHost("wiki.example")
		user.Get("/")
		user.Get("/")
		putWiki(c, wikiAt("http://127.0.0.1:3001"))
		awaitEngines(c, "n1/wiki-2 cluster :3001 healthy")
		l, err := n.API().Sessions(t.Context(), api.SessionFilter{})
		testkit.OK(t, err)
		if len(l.Items) != 1 || user.Get("/").status != http.StatusOK {
			t.Errorf("the sessions are %+v, want the one from before, still served", l.Items)
		}
	})
}

func TestUnusableEngineURLIsRefusedAndChangesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, func(n *Node) {
			if n.Name == "n2" {
				n.Config.API.Listen = "127.0.0.1:14748"
			}
		})
		client, force := c.Node(1).API(), api.Accept(api.CodeEngineUnreachable)
		_, err := client.PutApplication(t.Context(), "other", api.ApplicationSpec{Hosts: []string{"other.example"}, Engines: []string{"wiki-?"},
			Settings: map[string]string{"door.https": "true"}})
		testkit.OK(t, err)
		builtin, err := client.Engine(t.Context(), peer.MakeEngineID(c.Node(1).ID(), "builtin"))
		testkit.OK(t, err)
		on := func(node string, urls ...string) api.ApplicationSpec {
			s := wikiAt(urls...)
			s.EngineNodes = []string{node}
			return s
		}
		tagged, taken := wikiAt(wikiURL), wikiAt(wikiURL)
		tagged.EngineTags, taken.Hosts = []string{"nowhere"}, []string{"other.example"}

		wantRefused(c, wikiAt(wikiURL), api.CodeEngineUnreachable, "nothing listens on n1 at port 3000; nothing listens on n2 at port 3000")
		wantRefused(c, on("n9", wikiURL), api.CodeEngineUnreachable, "no node has that name")
		wantRefused(c, tagged, api.CodeEngineUnreachable, "no node would run")
		wantRefused(c, taken, api.Code(fsm.CodeExists), "belongs to application other")
		wantRefused(c, wikiAt(wikiURL, "http://127.0.0.1:3001"), api.Code(fsm.CodeExists), "defines the engine wiki-2")
		for text, spec := range map[string]api.ApplicationSpec{
			"is not an engine URL":         wikiAt("127.0.0.1:3000"),
			"host and port only":           wikiAt(wikiURL + "/wiki"),
			"listed twice":                 wikiAt(wikiURL, wikiURL+"/"),
			"the unspecified address":      wikiAt("http://0.0.0.0:3000"),
			"egress.allow_networks":        on("n1", "http://"+metadataIP),
			"on n2, 127.0.0.1:14748 is":    wikiAt("http://127.0.0.1:14748"),
			"is the admin API":             wikiAt("http://localhost:14748"),
			"is the door,":                 on("n1", "http://10.0.0.1:8080"),
			"port for HTTPS":               on("n1", "https://10.0.0.1"),
			"is the cluster port":          on("n1", "http://n1:14747"),
			"or cluster port of a node":    on("n1", "http://10.0.0.2:8080"),
			"10.0.0.2:443 is the door":     on("n1", "https://10.0.0.2"),
			"10.0.0.2:80 is the door":      on("n1", "http://10.0.0.2"),
			":3900 is the address of the":  wikiAt("http://127.0.0.1:3900"),
			"another engine that runs doc": on("n1", builtin.URL),
		} {
			wantRefused(c, spec, api.CodeInvalid, text, force)
		}

		// An engine that is down on some nodes needs no consent, but opening a port to anonymous users does.
		serveAt(t, c.Node(1).Host, "127.0.0.1:3000")
		wantRefused(c, wikiAt(wikiURL), api.CodeWidensAccess, "anyone who reaches a door can use "+wikiURL, api.Widen(api.WidenNever))
		closed := wikiAt(wikiURL)
		closed.Settings = map[string]string{"sign_in.access": "granted"}
		a := putWiki(c, closed, api.Widen(api.WidenNever))
		if len(a.EngineChecks) != 2 || a.EngineChecks[0].Problem != "" || a.EngineChecks[1].Problem != "nothing listens on n2 at port 3000" {
			t.Errorf("the checks are %+v, want a problem only on n2", a.EngineChecks)
		}
		awaitEngines(c, "n1/wiki cluster :3000 healthy", "n2/wiki cluster :3000 dead")

		// A cluster file is refused for the same URLs, but only warns of an engine that is down.
		file := func(url string) (api.ClusterPlan, error) {
			text := fmt.Sprintf("applications:\n  notes: {hosts: notes.example, engine_urls: %q}\n", url)
			return client.ApplyCluster(t.Context(), api.ClusterApply{File: []byte(text), DryRun: true})
		}
		for _, url := range []string{"http://127.0.0.1:14748", "http://10.0.0.1:8080"} {
			if _, err := file(url); err == nil {
				t.Errorf("a cluster file with %s is accepted, want an error", url)
			}
		}
		if plan, err := file("http://127.0.0.1:3001"); err != nil || len(plan.Widens) != 1 || len(plan.Warnings) != 1 {
			t.Errorf("a cluster file with an engine that is down gives %+v and %v, want one widening and one warning", plan, err)
		}
	})
}

func TestHTTPSDoesNotTakeThePortOfAnEngineOnAnotherNode(t *testing.T) {
	t.Parallel()
	for url, node := range map[string]string{"http://127.0.0.1": "n2", "http://10.0.0.2:80": "n1"} {
		synctest.Test(t, func(t *testing.T) {
			c := New(t, 2)
			serveAt(t, c.Node(2).Host, ":80")
			spec := wikiAt(url)
			spec.EngineNodes = []string{node}
			putWiki(c, spec)
			time.Sleep(10 * time.Second) // The node reports its new engine.
			spec.Settings = map[string]string{"door.https": "true"}
			wantRefused(c, spec, api.CodeInvalid, "port 80, where application wiki has its engine "+url)

			_, err := c.Node(1).API().SetSetting(t.Context(), "door.http_port", "0")
			testkit.OK(t, err)
			putWiki(c, spec)
		})
	}
}

func TestNodeThatJoinsLaterRefusesAnEngineURLThatNamesItsAdminAPI(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		serveAt(t, c.Node(1).Host, "127.0.0.1:3000")
		putWiki(c, wikiAt(wikiURL))
		late := c.Add()
		late.Config.API.Listen = "127.0.0.1:3000"
		c.JoinNode(late)
		time.Sleep(10 * time.Second)
		e, err := late.API().Engine(t.Context(), peer.MakeEngineID(late.ID(), "wiki"))
		if err != nil || e.Health == peer.Healthy || !strings.Contains(e.Error, "is the admin API") {
			t.Errorf("the engine is %s (%q, %v), want it unhealthy because of its address", e.Health, e.Error, err)
		}
	})
}

func TestOnlyAdministratorsChangeEngineURLsOrWhereTheyRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, withWiki(t), func(n *Node) { n.Config.API.Listen = "127.0.0.1:14748" })
		n, ctx := c.Node(1), t.Context()
		putWiki(c, wikiAt(wikiURL))
		for _, role := range []fsm.Role{fsm.RoleViewer, fsm.RoleRunner, fsm.RoleOperator, fsm.RoleScheduler, fsm.RoleAuthor, fsm.RoleLicense} {
			token, err := n.API().CreateToken(ctx, api.TokenSpec{Name: string(role), Role: string(role)})
			testkit.OK(t, err)
			client, err := api.NewClient(api.ClientConfig{Address: "http://127.0.0.1:14748", Token: token.Secret, Dial: n.Host.DialContext})
			testkit.OK(t, err)
			var errs [4]error
			_, errs[0] = client.PutApplication(ctx, "wiki", wikiAt("http://127.0.0.1:3001"))
			_, errs[1] = client.ApplyCluster(ctx, api.ClusterApply{File: []byte("applications: {}"), DryRun: true})
			_, errs[2] = client.UpdateNode(ctx, "n1", api.NodeUpdate{Tags: &[]string{"web"}})
			_, errs[3] = client.SetSetting(ctx, "engine.health_probe", "/other")
			for i, err := range errs {
				if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodeDenied {
					t.Errorf("change %d with the role %s: %v, want it denied", i, role, err)
				}
			}
			client.Close()
		}
	})
}

func TestNodeSendsItsEngineSecretOnlyToEngineURLsOnLoopback(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		secret := filepath.Join(t.TempDir(), "secret")
		testkit.OK(t, os.WriteFile(secret, []byte("0123456789abcdef0123456789abcdef"), 0o600))
		c := New(t, 1, func(n *Node) { n.Config.Engines, n.Config.Engine.SecretFile = nil, secret })
		local, remote := serveAt(t, c.Node(1).Host, "127.0.0.1:3000"), serveAt(t, c.Net.Host("other", "10.5.5.5"), "10.5.5.5:3000")
		spec := wikiAt(wikiURL, "http://10.5.5.5:3000")
		spec.EngineNodes = []string{"n1"}
		putWiki(c, spec)
		awaitEngines(c, "n1/wiki cluster :3000 healthy", "n1/wiki-2 cluster http://10.5.5.5:3000 healthy")
		time.Sleep(10 * time.Second)
		if local.Load() == 0 || remote.Load() != 0 {
			t.Errorf("the local engine got the secret %d times and the remote one %d times, want only the local one", local.Load(), remote.Load())
		}
	})
}

func TestEngineURLThatExceedsTheLicenseNeedsConsent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, withWiki(t))
		c.license("NUMBER_OF_CLUSTER_NODES;2")
		wantRefused(c, wikiAt(wikiURL), api.CodeExceedsLicense, "(n1, n2, n3), 1 would go on standby")
		two := wikiAt(wikiURL)
		two.EngineNodes = []string{"n1", "n2"}
		putWiki(c, two)
		awaitEngines(c, "n1/wiki cluster :3000 healthy", "n2/wiki cluster :3000 healthy")
		wantRefused(c, wikiAt(wikiURL), api.CodeExceedsLicense, "(n3), 1 would go on standby")
		putWiki(c, wikiAt(wikiURL), api.Accept(api.CodeExceedsLicense))
		awaitStates(c, c.Node(1), 5*time.Second, "n1 active, n2 active, n3 standby (license)")
	})
}

func TestFullNodeTakesNoMoreEngineURLs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, withWiki(t))
		putWiki(c, wikiAt(wikiURL))
		full := c.Add()
		for i := range fsm.MaxEngines {
			full.Config.Engines = append(full.Config.Engines, fmt.Sprintf("e%d=%s", i, wikiURL))
		}
		c.JoinNode(full)
		c.Settle()
		s, err := full.API().Status(t.Context())
		if err != nil || !strings.Contains(fmt.Sprint(s.Warnings), "n2 cannot run these engines of applications: wiki") {
			t.Errorf("the warnings are %q (%v), want one about wiki", s.Warnings, err)
		}
		awaitEngines(c, "n1/wiki cluster :3000 healthy")
		wantRefused(c, wikiAt(wikiURL, "http://127.0.0.1:3001"), api.CodeInvalid, "n2 would have 18 engines")
	})
}

// TestRestartWithoutAQuorumKeepsEngineURLsToTheirApplication also starts a node that has missed the application. Its door must not take
// the unknown engine for one of the default application.
func TestRestartWithoutAQuorumKeepsEngineURLsToTheirApplication(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 5, withWiki(t))
		informed, behind := c.Node(1), c.Node(5)
		behind.Stop()
		c.Settle()
		putWiki(c, wikiAt(wikiURL))
		time.Sleep(3 * time.Second)
		for _, n := range c.Up() {
			n.Crash()
		}
		serveAt(t, informed.Host, "127.0.0.1:3000") // The crash has closed all listeners of the machine.
		informed.Start()
		behind.Start()
		c.Eventually(30*time.Second, "the restarted door to serve wiki", func() bool {
			return c.NewBrowser(informed).OnHost("wiki.example").Get("/").status == http.StatusOK
		})
		c.Eventually(30*time.Second, "the other door to get a load report", func() bool {
			e, err := behind.API().Engine(t.Context(), peer.MakeEngineID(informed.ID(), "wiki"), api.Stale())
			return err == nil && e.Health == peer.Healthy
		})
		time.Sleep(time.Second)
		if status, _, _ := ask(t, c, behind, "other.example", "/"); status != http.StatusServiceUnavailable {
			t.Errorf("a door that lacks the application responds with %d for another host, want 503", status)
		}
	})
}
