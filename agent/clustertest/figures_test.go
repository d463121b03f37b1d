package clustertest

import (
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// TestEveryNodeHasClusterWideStatistics checks that each node, even a newly started one, has the whole cluster's statistics and reports
// its own.
func TestEveryNodeHasClusterWideStatistics(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute + 5*time.Second)))
		minute := time.Now().Truncate(time.Minute).UTC()
		for i, requests := range []int{1, 2, 4} {
			for range requests {
				get(t, c.Browser(), c.Node(i+1).Door()+"/doc/sales")
			}
		}
		time.Sleep(time.Until(minute.Add(80 * time.Second)))
		figures := func(n *Node, f api.FiguresFilter) api.Figures {
			t.Helper()
			f.Since = minute.Format(time.RFC3339)
			got, err := n.API().Figures(t.Context(), f)
			testkit.OK(t, err)
			return got
		}
		expect := func(when string) {
			t.Helper()
			for _, n := range c.Up() {
				got := figures(n, api.FiguresFilter{})
				if !got.From.Equal(minute) || got.Requests[0] != 7 || got.Sessions[0] != 7 || got.Nodes[0] != 3 || got.Memory[0] != 500 ||
					got.AnswerP95[0] < 0 {
					t.Errorf("%s, %s has %+v; want 7 requests, 7 sessions, 3 nodes and a memory of 500", when, n.Name, got)
				}
			}
		}
		expect("after the minute")
		got := figures(c.Node(1), api.FiguresFilter{Node: "n3"})
		if got.Node == nil || got.Node.Name != "n3" || !slices.Equal(got.Requests, []int{4}) || got.Nodes[0] != 1 {
			t.Errorf("the statistics of n3 are %+v, want 4 requests on one node", got)
		}
		c.Node(2).Stop()
		c.Node(2).Start()
		c.Node(2).WaitReady()
		time.Sleep(10 * time.Second)
		expect("after a restart")
	})
}

func TestStatisticsOfAnApplicationAddUpItsRequestsAtAllDoors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		wiki := api.ApplicationSpec{Hosts: []string{"wiki.test"}, Engines: []string{"wiki"}}
		_, err := c.Node(1).API().PutApplication(t.Context(), "wiki", wiki)
		testkit.OK(t, err)
		time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute + 10*time.Second)))
		minute := time.Now().Truncate(time.Minute).UTC()
		for _, n := range c.Up() {
			get(t, c.Browser(), n.Door()+"/doc/sales")
			get(t, c.Browser(), n.Door()+"/doc/sales")
			r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, n.Door(), nil)
			testkit.OK(t, err)
			r.Host = "wiki.test" // It has no engine, so the request fails.
			resp, err := c.Browser().Do(r)
			testkit.OK(t, err)
			testkit.OK(t, resp.Body.Close())
		}
		time.Sleep(time.Until(minute.Add(80 * time.Second)))
		expect := func(application string, requests, failures, missing int) {
			t.Helper()
			filter := api.FiguresFilter{Application: application, Since: minute.Format(time.RFC3339)}
			got, err := c.Node(1).API().Figures(t.Context(), filter)
			testkit.OK(t, err)
			if got.Requests[0] != requests || got.Failures[0] != failures || len(got.Missing) != missing {
				t.Errorf("%s has %+v, want %d requests, %d failures and %d missing nodes", application, got, requests, failures, missing)
			}
		}
		expect("default", 6, 0, 0)
		expect("wiki", 3, 3, 0)
		c.Node(3).Stop()
		expect("wiki", 2, 2, 1)
	})
}
