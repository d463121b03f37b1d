package clustertest

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestPagesOfSessionsHaveEachSessionOnceAndCountAll(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const sessions = 23
		c := New(t, 2)
		c.Settle()
		for i := range sessions {
			get(t, c.Browser(), c.Node(1+i%2).Door()+"/doc/sales")
		}

		var ids []string
		for cursor, isFirst := "", true; isFirst || cursor != ""; isFirst = false {
			page, err := c.Node(1).API().Sessions(t.Context(), api.SessionFilter{}, api.Page(3, cursor))
			testkit.OK(t, err)
			if page.Totals.All != sessions || page.Totals.Rows != sessions {
				t.Errorf("a page has the totals %+v, want %d sessions", page.Totals, sessions)
			}

			for _, s := range page.Items {
				ids = append(ids, s.ID)
			}
			cursor = page.Next
		}

		if !slices.IsSorted(ids) || len(ids) != sessions || len(slices.Compact(ids)) != sessions {
			t.Errorf("the pages have the sessions %q, want %d different ones in order", ids, sessions)
		}
	})
}
