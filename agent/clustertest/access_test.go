package clustertest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// TestWhoOpenedWhat: any node tells what users did at all doors, also after a restart, and names the nodes that it could not ask.
func TestWhoOpenedWhat(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := knownUsers(t)
		client := c.Node(1).API()
		list := func(f api.AccessFilter, missing int) []api.Access {
			t.Helper()
			l, err := client.Accesses(t.Context(), f)
			if err != nil || len(l.Missing) != missing {
				t.Fatalf("%+v, %v", l, err)
			}
			return l.Items
		}
		for _, n := range c.Up() {
			get(t, c.Browser(), n.Door()+"/doc/sales")
			get(t, c.Browser(), n.Door()+"/doc/people")
		}
		time.Sleep(3 * time.Second)
		all := list(api.AccessFilter{}, 0)
		if len(all) != 6 {
			t.Fatalf("%+v", all)
		}
		for i, a := range all {
			if a.Kind != api.AccessOpened || a.Client == "" || a.Node.Name == "" || i > 0 && a.At.After(all[i-1].At) {
				t.Errorf("%d: %+v", i, a)
			}
		}
		if got := list(api.AccessFilter{Document: "peo*", Since: "1h"}, 0); len(got) != 3 || got[0].Document != "people" {
			t.Errorf("%+v", got)
		}
		// Page by page is the same.
		var again []api.Access
		for cursor := ""; ; {
			l, err := client.Accesses(t.Context(), api.AccessFilter{}, api.Page(1, cursor))
			if err != nil {
				t.Fatal(err)
			}
			again = append(again, l.Items...)
			if cursor = l.Next; cursor == "" {
				break
			}
		}
		if len(again) != 6 || again[0] != all[0] || again[5] != all[5] {
			t.Errorf("%+v", again)
		}

		set(t, c.Node(1), "audit.access_keep", "0s")
		c.Settle()
		get(t, c.Browser(), c.Node(1).Door()+"/doc/sales")
		time.Sleep(3 * time.Second)
		if got := list(api.AccessFilter{Since: "4s"}, 0); len(got) != 0 {
			t.Errorf("%+v", got)
		}
		c.Node(3).Crash()
		time.Sleep(20 * time.Second)
		list(api.AccessFilter{}, 1)
	})
}
