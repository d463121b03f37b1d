package clustertest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/fsm"
)

// multiSiteCluster is a cluster that spans several sites.
type multiSiteCluster struct {
	*Cluster
	rtt  time.Duration
	site map[string]string // by node name
}

// acrossSites runs a test with a round trip of 200 ms between sites, and in the slow tier also with 80 ms. layout has the site of
// each node, as in "aabbw". Site w has no engines.
func acrossSites(t *testing.T, layout string, election time.Duration, test func(*testing.T, multiSiteCluster)) {
	t.Helper()
	for _, rtt := range []time.Duration{200 * time.Millisecond, 80 * time.Millisecond}[:testtier.Size(1, 2)] {
		t.Run(rtt.String(), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { test(t, newMultiSiteCluster(t, layout, rtt, election)) })
		})
	}
}

func newMultiSiteCluster(t *testing.T, layout string, rtt, election time.Duration) multiSiteCluster {
	t.Helper()
	site := map[string]string{}
	w := multiSiteCluster{rtt: rtt, site: site, Cluster: New(t, len(layout), func(n *Node) {
		n.Config.Cluster.ElectionTimeout = election
		if site[n.Name] = string(layout[len(site)]); site[n.Name] == "w" {
			n.Config.Engines = []string{"none"}
		}
	})}
	set(t, w.Node(1), "door.show_node", "true")
	for _, n := range w.nodes {
		w.tag(n, site[n.Name])
	}
	var mu sync.Mutex
	rng := rand.New(rand.NewPCG(1, 2))
	oneWay := func() time.Duration {
		mu.Lock()
		defer mu.Unlock()
		return time.Duration(float64(rtt) * (0.4 + 0.2*rng.Float64()))
	}
	for i, a := range w.nodes {
		// This host stands in for a dead agent, and has the same latency.
		a.machine = w.Net.Host("machine of "+a.Name, fmt.Sprint("10.8.0.", i+1))
		for _, b := range w.nodes {
			if site[a.Name] != site[b.Name] {
				w.Net.SetLate(a.Host, b.Host, oneWay)
				w.Net.SetLate(a.machine, b.Host, oneWay)
				w.Net.SetLate(b.Host, a.machine, oneWay)
			}
		}
	}
	// Remove the latency at the end, so that the nodes' last packets arrive before the check for open connections.
	t.Cleanup(func() {
		for _, a := range w.nodes {
			for _, b := range w.nodes {
				w.Net.SetLate(a.Host, b.Host, nil)
			}
		}
	})
	w.Settle()
	return w
}

func (w multiSiteCluster) tag(n *Node, site string) {
	w.T.Helper()
	w.site[n.Name] = site
	_, err := n.API().UpdateNode(w.T.Context(), n.Name, api.NodeUpdate{Tags: &[]string{fsm.SiteTagPrefix + site}})
	testkit.OK(w.T, err)
}

// cutOff cuts all links of a site, and returns a node outside it.
func (w multiSiteCluster) cutOff(site string) (outside *Node) {
	for _, a := range w.nodes {
		for _, b := range w.nodes {
			if w.site[a.Name] == site && w.site[b.Name] != site {
				w.Net.Cut(a.Host, b.Host)
				outside = b
			}
		}
	}
	return outside
}

// kill is like the function kill, but lets the resets reach the other sites. Otherwise they would see a machine that has vanished.
func (w multiSiteCluster) kill(n *Node) (end func()) {
	w.Net.Reset(n.Host)
	for _, other := range w.nodes {
		if other != n {
			w.Net.CutOneWay(other.Host, n.Host) // the dying agent must not connect again
		}
	}
	time.Sleep(w.rtt * 6 / 10)
	return kill(w.Cluster, n)
}

// awaitVoters waits until a node sees voters in one of the given layouts, such as "aabbw".
func (w multiSiteCluster) awaitVoters(at *Node, want ...string) {
	w.T.Helper()
	w.Eventually(2*time.Minute, fmt.Sprint("voters in ", want), func() bool {
		var got []string
		for _, id := range at.Agent.Status().Voters {
			got = append(got, at.Agent.View().Node(id).Site())
		}
		slices.Sort(got)
		return slices.Contains(want, strings.Join(got, ""))
	})
}

func (w multiSiteCluster) awaitWrite(at *Node) {
	w.T.Helper()
	client, began := at.API(), time.Now()
	w.Eventually(30*time.Second, "write at "+at.Name, func() bool {
		_, err := client.SetSetting(w.T.Context(), "session.idle_timeout", fmt.Sprintf("%dm", 30+at.Agent.View().Revision()))
		return err == nil
	})
	w.T.Logf("%s accepted a write after %v", at.Name, time.Since(began))
}

func TestSessionsStayInTheirSite(t *testing.T) {
	t.Parallel()
	acrossSites(t, "aabbw", consensus.DefaultElection, func(t *testing.T, w multiSiteCluster) {
		set(t, w.Node(1), "engine.max_sessions", "6")
		w.Settle()
		var revisits []func()
		open := func(at *Node, want string) {
			t.Helper()
			node, cookies := session(t, w.Cluster, at)
			if w.site[node] != want {
				t.Fatalf("session %d, from %s, is on %s, want site %s", len(revisits)+1, at.Name, node, want)
			}
			revisits = append(revisits, func() {
				if status, now, _ := get(t, w.Browser(), at.Door()+"/doc/sales", cookies...); status != http.StatusOK || now != node {
					t.Fatalf("a session of %s got status %d from %q, want 200 from its node", node, status, now)
				}
			})
		}

		// Sessions open in their door's site.
		for i := range 6 { // site a fills up while site b is half empty
			open(w.Node(1), "a")
			open(w.Node(2), "a")
			open(w.Node(3+i%2), "b")
		}

		// Both sites keep serving while they are separated.
		w.cutOff("a")
		for range 5 {
			time.Sleep(4 * time.Second)
			for _, revisit := range revisits {
				revisit()
			}
		}
		open(w.Node(3), "b")

		// A door uses another site only if its own has no capacity.
		w.Net.HealAll()
		w.Settle()
		open(w.Node(1), "b") // its own site is full
		open(w.Node(5), "b") // its own site has no engines

		set(t, w.Node(1), "engine.max_sessions", "0")
		w.Settle()
		r, err := w.Node(1).API().ExplainRoute(t.Context(), api.RouteQuery{}, "")
		order := r.Site + ":"
		for _, e := range r.Engines {
			order += e.Site
		}
		if err != nil || order != "a:aabbw" || !strings.Contains(r.Verdict, "other sites") {
			t.Errorf("the door's site and those of its candidates are %s: %s, %v; want a:aabbw and a verdict about other sites",
				order, r.Verdict, err)
		}
		w.tag(w.Node(5), "a") // takes effect without a restart
		w.Settle()
		open(w.Node(5), "a")
		w.checkSiteHoldsQuorum()
	})
}

func (w multiSiteCluster) checkSiteHoldsQuorum() {
	t, client := w.T, w.Node(3).API()
	const text = "if site a fails, the cluster loses its quorum"
	s, err := client.Status(t.Context())
	if err != nil || len(s.Sites) != 2 || s.Sites[0].Voters != 3 || alarmIn(s, api.WarnSiteHoldsQuorum).Text != text {
		t.Errorf("sites %+v, warnings %q, %v; want two sites, three voters in the first, and %q", s.Sites, s.Warnings, err, text)
	}
	d, err := client.Doctor(t.Context())
	got := fmt.Sprint(d)
	if err != nil || !strings.Contains(got, "this node is in site b") || !strings.Contains(got, "3 in a, 2 in b; "+text) {
		t.Errorf("doctor: %s, %v; want the node's site and the voters by site", got, err)
	}
}

func TestMovedSessionsStayInTheirSite(t *testing.T) {
	t.Parallel()
	acrossSites(t, "baa", consensus.DefaultElection, func(t *testing.T, w multiSiteCluster) {
		var lost [][]*http.Cookie
		for range 20 {
			if node, cookies := session(t, w.Cluster, w.Node(2)); node == "n3" {
				lost = append(lost, cookies)
			}
		}
		if len(lost) == 0 {
			t.Fatal("n3 got no sessions, want some to move")
		}
		w.Node(3).Crash()
		time.Sleep(10 * time.Second)
		for _, cookies := range lost {
			if status, node, _ := get(t, w.Browser(), w.Node(2).Door()+"/doc/sales", cookies...); status != http.StatusOK || node != "n2" {
				t.Fatalf("a session of n3 got status %d from %q, want n2", status, node)
			}
		}
	})
}

func TestQuorumSurvivesLossOfAnySite(t *testing.T) {
	t.Parallel()
	acrossSites(t, "aaabbbw", consensus.DefaultElection, func(t *testing.T, w multiSiteCluster) {
		for _, site := range []string{"a", "b", "w"} {
			for _, n := range w.nodes {
				w.awaitVoters(n, "aabbw")
			}
			w.awaitWrite(w.cutOff(site))
			w.Net.HealAll()
			w.Settle()
		}
		if s, err := w.Node(1).API().Status(t.Context()); err != nil || alarmIn(s, api.WarnSiteHoldsQuorum).ID != "" {
			t.Errorf("warnings %q, %v; want none about a site that holds the quorum", s.Warnings, err)
		}
	})
}

func TestSiteGetsItsVotersBackAfterOutage(t *testing.T) {
	t.Parallel()
	testtier.Slow(t, "seven nodes run for minutes")
	acrossSites(t, "aaabbbw", consensus.DefaultElection, func(_ *testing.T, w multiSiteCluster) {
		w.awaitVoters(w.Node(7), "aabbw")
		// Either set of voters is valid. Which one results depends on whether both voters of site a are found lost at the same time.
		w.awaitVoters(w.cutOff("a"), "bbw", "abbbw")
		w.Net.HealAll()
		w.awaitVoters(w.Node(7), "aabbw")
		w.Settle()
		w.awaitWrite(w.cutOff("b"))
	})
}

// Votes can split in any election, so only the median is limited.
func TestElectionAcrossSitesUsuallyTakesAtMostTwoTerms(t *testing.T) {
	t.Parallel()
	acrossSites(t, "aabbw", 1500*time.Millisecond, func(t *testing.T, w multiSiteCluster) {
		var all []uint64
		for left := testtier.Size(5, 9); left > 0; left-- {
			old := w.WaitCentral()
			term, began := old.Agent.Status().Term, time.Now()
			end := w.kill(old)
			central := w.WaitCentral(old)
			took := time.Since(began)
			w.awaitWrite(central)
			terms := central.Agent.Status().Term - term
			t.Logf("replacing %s took %d terms and %v", old.Name, terms, took)
			all = append(all, terms)
			end()
			w.Net.HealAll()
			if left > 1 {
				old.Start()
				time.Sleep(12 * time.Second) // longer than crash.Damping
				w.Settle()
			}
		}

		slices.Sort(all)
		if all[len(all)/2] > 2 {
			t.Errorf("the elections took %v terms, want a median of at most 2", all)
		}
	})
}

// When a site's engines fail, all of its WebSockets reconnect at once, and each needs a connection to the other site.
func TestWebSocketsReconnectToAnotherSite(t *testing.T) {
	t.Parallel()
	acrossSites(t, "aw", consensus.DefaultElection, func(t *testing.T, w multiSiteCluster) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		users, began := testtier.Size(200, 500), time.Now()
		var failed atomic.Int64
		var wg sync.WaitGroup
		for range users {
			wg.Go(func() {
				ws, _, err := websocket.Dial(ctx, w.Node(2).Door()+"/doc/sales/ws", &websocket.DialOptions{HTTPClient: w.Browser()})
				if err != nil {
					failed.Add(1)
					return
				}
				context.AfterFunc(ctx, func() { _ = ws.CloseNow() })
			})
		}
		wg.Wait()
		took := time.Since(began)
		t.Logf("%d of %d WebSockets failed, and the last attempt ended after %v", failed.Load(), users, took)
		if limit := time.Duration(10+users/25) * w.rtt; failed.Load() > 0 || took > limit {
			t.Errorf("%d WebSockets failed in %v, want none, and at most %v", failed.Load(), took, limit)
		}
	})
}

func TestServersWithoutAnAgentBelongToASiteOnlyIfAllTheirNodesDo(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 6) // With six, each node almost certainly owns some.
		for i, n := range c.Up() {
			n.tagForEdge(fmt.Sprint(fsm.SiteTagPrefix, i))
		}
		c.share()

		used := map[string]bool{}
		for range 120 {
			used[c.user(c.Node(1)).Get("/").Node] = true
		}
		if len(used) != len(c.servers) {
			t.Errorf("the new users of one door reached %v, want all %d servers", used, len(c.servers))
		}
	})
}
