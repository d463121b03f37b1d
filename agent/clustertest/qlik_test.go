package clustertest

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine/qlik/qliktest"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
)

// senseCluster is a cluster whose three nodes each have a Qlik Sense proxy and engine. The engine of node N holds the app "app-N".
type senseCluster struct {
	*Cluster
	engines   map[string]net.Listener
	saturated atomic.Pointer[Node]
	reloads   chan string // such as "DoSave APP"

	script atomic.Pointer[func(*Node, qliktest.Call)] // if set, it does what the apps' load scripts would
}

func newSenseCluster(t *testing.T) *senseCluster {
	s, site := &senseCluster{engines: map[string]net.Listener{}, reloads: make(chan string, 100)}, qliktest.NewSite(t)
	s.Cluster = New(t, 3, func(n *Node) {
		n.Config.Engines = []string{"sense=http://127.0.0.1:80"}
		n.Config.Engine = config.Engine{Qlik: config.Qlik{Certificates: site.Dir, ServerName: qliktest.ServerName, Hook: "127.0.0.1:14750"}}
		qliktest.Serve(t, n.Host, "127.0.0.1:80", nil, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, n.Name)
		}))
		s.engines[n.Name] = qliktest.Serve(t, n.Host, "127.0.0.1:4747", site.TLS, &qliktest.Engine{
			Takes: 10 * time.Second, Apps: []string{"app-" + n.Name}, Saturated: func() bool { return s.saturated.Load() == n },
			OnCall: func(c qliktest.Call) {
				if script := s.script.Load(); script != nil {
					(*script)(n, c)
				}
				if strings.HasPrefix(c.Method, "Do") {
					s.reloads <- c.Method + " " + c.App
				}
			},
		})
	})
	s.use("loaded-document")
	return s
}

func (s *senseCluster) use(strategy string) {
	s.succeeds(s.Node(1).API().PutApplication(s.T.Context(), "bi", api.ApplicationSpec{
		Hosts: []string{"bi.example"}, Engines: []string{"sense*"}, Settings: map[string]string{
			"engine.driver": "qliksense", "engine.health_probe": "tcp", "door.document_patterns": "/sense/app/{document}",
			"placement.strategy": strategy,
		},
	}))
	time.Sleep(5 * time.Second)
}

func (s *senseCluster) send(c *http.Client, method, url, body string) []byte {
	s.T.Helper()
	req, err := http.NewRequestWithContext(s.T.Context(), method, url, strings.NewReader(body))
	testkit.OK(s.T, err)
	req.Host = "bi.example"
	req.Header.Set("X-Qlik-User", "UserDirectory=CORP; UserId=ada")
	resp, err := c.Do(req)
	testkit.OK(s.T, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		s.T.Fatalf("request %s: status %d, %v, want 200: %s", url, resp.StatusCode, err, b)
	}
	return b
}

// openSessions sends nine new users to an app through all doors, and counts them by node.
func (s *senseCluster) openSessions(app string) map[string]int {
	on := map[string]int{}
	for i := range 9 {
		on[string(s.send(s.Browser(), http.MethodGet, s.Node(i%3+1).Door()+"/sense/app/"+app, ""))]++
	}
	return on
}

// prioritize offers engines to the first node's hook.
func (s *senseCluster) prioritize(app string, hosts ...string) []string {
	c := &http.Client{Transport: &http.Transport{DialContext: s.Node(1).Host.DialContext, DisableKeepAlives: true}}
	body := fmt.Sprintf(`{"AppName":%q,"QlikSenseEngines":["%s"]}`, app, strings.Join(hosts, `","`))
	var got struct{ QlikSenseEngines []string }
	testkit.OK(s.T, json.Unmarshal(s.send(c, http.MethodPost, "http://127.0.0.1:14750/bi/loadbalancing/prioritize", body), &got))
	return got.QlikSenseEngines
}

func (s *senseCluster) wantDoctor(n *Node, verdict api.Verdict, want string) {
	s.T.Helper()
	lines, _ := runDoctor(s.T, n)
	lines = slices.DeleteFunc(lines, func(l api.Line) bool {
		return !strings.HasPrefix(l.Check, "engine sense,") || !strings.Contains(l.Seen+l.Next, want)
	})
	if len(lines) != 1 || lines[0].Verdict != verdict {
		s.T.Errorf("the doctor's lines about %q on %s are %+v, want one with the verdict %s", want, n.Name, lines, verdict)
	}
}

func TestQlikSenseUsersGoWhereTheirAppIsLoaded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSenseCluster(t)
		for _, n := range s.Up() {
			if on := s.openSessions("app-" + n.Name); on[n.Name] != 9 {
				t.Errorf("users of the app on %s: %v, want all 9 there", n.Name, on)
			}
		}
		s.wantDoctor(s.Node(1), api.VerdictOK, "engine 12.2015.0")
		s.wantDoctor(s.Node(1), api.VerdictOK, "37 %, from the driver qliksense")

		// Saturated and unreachable engines are avoided.
		s.saturated.Store(s.Node(2))
		testkit.OK(t, s.engines["n3"].Close()) // the engine goes down, but the proxy in front of it still responds
		time.Sleep(12 * time.Second)
		for _, app := range []string{"app-n2", "app-n3"} {
			if on := s.openSessions(app); on["n1"] != 9 {
				t.Errorf("users of %s while n2 is saturated and the engine of n3 is down: %v, want all 9 on n1", app, on)
			}
		}
		if got := fmt.Sprint(s.prioritize("app-n2", "n3", "other", "n2", "n1")); got != "[n1 n2 other n3]" {
			t.Errorf("the hook returns %s, want [n1 n2 other n3]", got)
		}
		s.wantDoctor(s.Node(3), api.VerdictWarning, "no response from 127.0.0.1:4747")

		// A node without credentials still gets users.
		n := s.Node(1)
		n.Stop()
		n.Config.Engine.Qlik = config.Qlik{}
		n.Start()
		n.WaitReady()
		time.Sleep(12 * time.Second)
		if on := s.openSessions("new"); on["n1"] != 9 {
			t.Errorf("users while n1 has no credentials: %v, want all 9 on n1", on)
		}
		s.wantDoctor(n, api.VerdictWarning, "set engine.qlik_certificates")
	})
}

func TestQlikSenseBalancingHookRanksEnginesLikeTheDoor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSenseCluster(t)
		for _, n := range s.Up() {
			if got := s.prioritize("app-"+n.Name, "n1", "n2", "n3"); len(got) != 3 || got[0] != n.Name {
				t.Errorf("for the app on %s, the hook returns %v, want three engines with that one first", n.Name, got)
			}
		}
		rule := api.RuleSpec{Resource: "bi:app-n2", Condition: `node.name == "n3" && user.name endsWith "ada"`}
		s.succeeds(s.Node(1).API().PutRule(t.Context(), "pinned", rule))
		s.Settle()
		if got := fmt.Sprint(s.prioritize("app-n2", "n1", "n2", "n3"), s.prioritize("app-n2", "n1", "n2")); got != "[n3] []" {
			t.Errorf("with a rule, the hook returns %s, want [n3] []", got)
		}
		for _, strategy := range []string{"round-robin", "least-loaded"} {
			s.use(strategy)
			first := map[string]int{}
			for range 30 {
				first[s.prioritize("new", "n2", "n3")[0]]++
			}
			if first["n2"] < 12 || first["n3"] < 12 {
				t.Errorf("%s spreads a burst as %v, want at least 12 on each", strategy, first)
			}
		}
	})
}

// The central node is killed while it runs the second task of a chain that usher import qliksense wrote.
func TestImportedQlikSenseTaskChainSurvivesLeaderCrash(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(5*time.Hour + 29*time.Minute) // the chain starts at 06:30 in Paris
		s, ctx := newSenseCluster(t), t.Context()
		text, err := os.ReadFile("../../cmd/usher/internal/migrate/testdata/chain.yaml")
		testkit.OK(t, err)
		file, err := taskspec.ParseFile(text)
		testkit.OK(t, err)
		central := s.WaitCentral()
		s.succeeds(central.API().PutRule(ctx, "central", api.RuleSpec{Action: "run", Resource: "Transform", Condition: "node.is_central"}))
		chain := []string{"Extract", "Transform", "Sales Report"}
		for _, name := range chain {
			s.succeeds(central.API().PutTask(ctx, name, file.Tasks[name]))
		}
		expect := func(task string, methods ...string) {
			t.Helper()
			for _, method := range methods {
				s.Eventually(5*time.Minute, method+" for "+task, func() bool { return len(s.reloads) > 0 })
				if got := <-s.reloads; got != method+" "+file.Tasks[task].Document {
					t.Fatalf("got %s, want %s for %s", got, method, task)
				}
			}
		}
		expect("Extract", "DoReloadEx", "DoSave")
		expect("Transform", "DoReloadEx")
		central.Crash()
		expect("Transform", "DoReloadEx", "DoSave")
		expect("Sales Report", "DoReloadEx", "DoSave")
		time.Sleep(15 * time.Second)
		for _, name := range chain {
			runs, err := s.WaitCentral(central).API().TaskOccurrences(ctx, name)
			if err != nil || len(runs.Items) != 1 || runs.Items[0].State != "succeeded" || len(s.reloads) > 0 {
				t.Errorf("the runs of %s: %+v, %v, with %d further calls; want one success and no call",
					name, runs.Items, err, len(s.reloads))
			}
		}
	})
}
