package clustertest

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

const (
	modelDeadline = 20 * time.Second
	modelJob      = 12 * time.Second
)

// TestPlannedRestartCostsNoUserMoreThanACrash plays the same history twice on unequal nodes. It ends with a crash of an agent, or with
// its planned restart.
func TestPlannedRestartCostsNoUserMoreThanACrash(t *testing.T) {
	for seed := range uint64(testtier.Size(3, 40)) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			var crash, restart map[string]bool
			synctest.Test(t, func(t *testing.T) { crash = playRestartHistory(t, seed, false) })
			synctest.Test(t, func(t *testing.T) { restart = playRestartHistory(t, seed, true) })
			compared := 0
			for outcome, holds := range crash {
				if !holds {
					continue
				}
				if compared++; !restart[outcome] {
					t.Errorf("%s: true with a crash, but not with a planned restart", outcome)
				}
			}
			if compared == 0 {
				t.Errorf("nothing survived the crash, want something to compare: %v", crash)
			}
		})
	}
}

// modelEngine echoes requests and WebSocket messages. /job is an event stream that ends after modelJob.
func modelEngine(n *Node) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/ws":
			new(fakeEngine).websocket(w, r)
		case "/job":
			w.Header().Set("Content-Type", "text/event-stream")
			w.(http.Flusher).Flush()
			pause(r.Context(), modelJob)
			_, _ = io.WriteString(w, "data: done\n\n")
		default:
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(echo{n.Name, r.Header})
		}
	})
}

func startModelEngines(t *testing.T, n *Node) {
	for _, e := range n.Config.Engines {
		_, addr, _ := strings.Cut(e, "//")
		listen(t, n, addr, modelEngine(n))
	}
}

// newUnequalCluster returns three nodes with up to three applications each. n2 has the first, and maybe the others. All users begin on
// n2 if it has their application, because the other nodes are left draining.
func newUnequalCluster(t *testing.T, rng *rand.Rand) (c *Cluster, applications []string) {
	all := []string{"a", "b", "c"}
	c = New(t, 3, func(n *Node) {
		n.Binary, n.Config.Engines = new(fakeBinary), nil
		for i, name := range all {
			if required := n.Name == "n2" && i == 0; rng.IntN(2) == 0 && !required {
				continue
			}
			n.Config.Engines = append(n.Config.Engines, fmt.Sprintf("%s=http://127.0.0.1:%d", name, 3000+i))
			if n.Name == "n2" {
				applications = append(applications, name)
			}
		}
		startModelEngines(t, n)
		if n.Config.Engines == nil {
			n.Config.Engines = []string{"none"}
		}
	})
	oneOf := func(values ...string) string { return values[rng.IntN(len(values))] }
	for _, name := range all {
		c.succeeds(c.Node(1).API().PutApplication(t.Context(), name, api.ApplicationSpec{
			Hosts: []string{name + ".example"}, Engines: []string{name},
			Settings: map[string]string{
				"session.affinity": oneOf("0s", "8h"), "session.hold": oneOf("0s", "10s"), "session.idle_timeout": "1m",
				"engine.health_probe": oneOf("/", "/_stcore/health 200"),
			},
		}))
	}
	c.setStates("draining", "active", "draining")
	return c, applications
}

// playRestartHistory returns what the users of n2 have experienced, as statements that are true if all went well.
func playRestartHistory(t *testing.T, seed uint64, planned bool) map[string]bool {
	rng := rand.New(rand.NewPCG(seed, 95))
	c, applications := newUnequalCluster(t, rng)
	n1, n2 := c.Node(1), c.Node(2)
	newUser := func(application string) browser {
		b := c.NewBrowser(c.Node(1 + 2*rng.IntN(2))).OnHost(application + ".example")
		b.client.Timeout = time.Minute
		return b
	}
	users, outcomes := map[string]browser{}, map[string]bool{}
	begin := func(habit string, do func(name string, b browser)) {
		for _, application := range applications {
			name, b := habit+" user of "+application, newUser(application)
			if b.Get("/"); b.Get("/").echo.Node != "n2" {
				t.Fatalf("the %s did not begin on n2", name)
			}
			b.session = b.Get("/").session()
			users[name] = b
			do(name, b)
		}
	}
	begin("absent", func(string, browser) {})
	begin("returning", func(string, browser) {})
	time.Sleep(65 * time.Second)
	begin("idle", func(string, browser) {})
	pages := 0
	var reconnects sync.WaitGroup
	begin("watching", func(_ string, b browser) {
		if seed%3 == 0 { // Without an open page, only the jobs delay the restart.
			return
		}
		ws, _ := b.dialEcho()
		reconnects.Go(func() { // as a page does as soon as its WebSocket closes
			<-ws.CloseRead(t.Context()).Done()
			b.Get("/")
		})
		pages++
	})
	jobs := make(chan bool, len(applications))
	begin("computing", func(_ string, b browser) { go func() { jobs <- b.Get("/job").text == "data: done\n\n" }() })
	c.setStates("active", "active", "active")

	if planned {
		c.succeeds(n1.API().Restart(t.Context(), "n2", api.RestartSpec{Deadline: api.Duration(modelDeadline)}))
	}
	time.Sleep(3 * time.Second)
	// Without an affinity, a user whose session has expired is placed at random.
	hasWork := func(name string) bool {
		a := n1.Agent.View().Application(name[len(name)-1:])
		expired := strings.HasPrefix(name, "absent") || strings.HasPrefix(name, "returning")
		return !expired || fsm.SessionAffinity.In(n1.Agent.View().For(a)) > 0
	}
	for _, application := range applications {
		outcomes["a new user of "+application+" is served meanwhile"] = newUser(application).Get("/").status == http.StatusOK
		users["returning user of "+application].Get("/")
	}
	finished := true
	for range applications {
		finished = <-jobs && finished
	}
	outcomes["the jobs finish"] = finished
	if planned {
		testkit.OK(t, n2.Ended())
	} else {
		n2.Crash()
		startModelEngines(t, n2) // Crash closes all listeners of the machine, but here only the agent has died.
	}
	time.Sleep(time.Second)
	n2.Start()
	n2.WaitReady()
	reconnects.Wait()
	awaitStates(c, n1, time.Minute, "n1 active, n2 active, n3 active")
	c.Settle()
	if got, err := n1.API().Installation(t.Context(), "n2"); planned && (err != nil || got.Disconnected != pages) {
		t.Errorf("the restart counted %d disconnected pages (%v), want %d", got.Disconnected, err, pages)
	}
	for name, b := range users {
		got := b.Get("/")
		outcomes["the "+name+" reaches their work"] = hasWork(name) && got.echo.Node == "n2"

		// A door that moves a session keeps its ID, because only the missing agent knows that the session has expired.
		movedAfterExpiry := strings.HasPrefix(name, "absent") && got.echo.Node != "n2"
		// A new session would often be placed on n2 too, because that is then the least loaded.
		outcomes["the "+name+" keeps their session"] = got.session() == b.session && !movedAfterExpiry
	}
	return outcomes
}

func TestDrainTakesBackReturningUsersOnlyWhileItWaits(t *testing.T) {
	t.Parallel()
	for _, what := range []string{"node", "engine"} {
		synctest.Test(t, func(t *testing.T) {
			c := newClusterWithEngines(t, 2)
			n1, ctx := c.Node(1), t.Context()
			set(t, n1, "session.idle_timeout", "1m")
			c.setStates("draining", "active")
			early, late, colleague := c.NewBrowser(n1), c.NewBrowser(n1), c.NewBrowser(n1)
			for _, b := range []browser{early, early, late, late} {
				b.Get("/")
			}
			time.Sleep(65 * time.Second)
			colleague.Get("/")
			c.setStates("active", "active")
			if what == "node" {
				c.succeeds(n1.API().Drain(ctx, "n2", api.StateChange{Deadline: api.Duration(time.Hour)}))
			} else {
				c.succeeds(n1.API().DrainEngine(ctx, c.ids["n2"], api.StateChange{}))
			}
			time.Sleep(3 * time.Second)
			if back, other := early.Get("/").echo.Node, c.NewBrowser(n1).Get("/").echo.Node; back != "n2" || other != "n1" {
				t.Errorf("while the %s drains, a returning user reached %s and a new one %s, want n2 and n1", what, back, other)
			}
			time.Sleep(65 * time.Second)
			if n, err := n1.API().Node(ctx, "n2", api.Counted()); err != nil || n.Count.Sessions != 0 || n.Count.Expired < 2 {
				t.Fatalf("the drained %s counts %+v (%v), want no open sessions, but expired ones", what, n.Count, err)
			}
			ws, _ := c.NewBrowser(c.Node(2)).dialEcho() // A stream through its door must not reopen a drain that has ended.
			defer ws.CloseNow()
			c.succeeds(n1.API().UpdateNode(ctx, "n2", api.NodeUpdate{Tags: &[]string{"patched"}}))
			time.Sleep(time.Second)
			if got := late.Get("/").echo.Node; got != "n1" {
				t.Errorf("after the drain of the %s, a returning user reached %s, want n1", what, got)
			}
		})
	}
}
