package clustertest

import (
	"net/http"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// With one named seat, the first member who signs in has it at all doors. The second one gets it when the first has left the group.
func TestNamedSeatFollowsGroupMembership(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		provider := c.EnableSignIn("license.assign", "none")
		ctx, client := t.Context(), c.Node(2).API()
		c.license("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;1")
		c.Settle()
		signIn := func(user string, groups ...string) browser {
			t.Helper()
			provider.Lock()
			provider.User = map[string]any{"sub": user, "preferred_username": user, "groups": groups}
			provider.Unlock()
			b := c.NewBrowser(nil)
			b.SignIn(provider, "/doc/sales")
			c.WaitSame()
			return b
		}
		opens := func(when string, b browser, want int) {
			t.Helper()
			for _, n := range c.Up() {
				if r := b.At(n).IgnoringNewCookies().Get("/doc/sales"); r.status != want {
					t.Errorf("%s: GET at %s: %v, want %d", when, n.Name, r, want)
				}
			}
		}
		has := func(when, user, by string) {
			t.Helper()
			l, err := client.Seats(ctx, api.SeatFilter{User: user, Kind: "named"})
			holds := len(l.Items) == 1 && l.Items[0].State != api.SeatReturning && l.Items[0].State != api.SeatReleased
			if err != nil || len(l.Items) > 1 || holds != (by != "") || by != "" && l.Items[0].By != by {
				t.Errorf("%s, %s has %+v, %v; want one by %q", when, user, l.Items, err, by)
			}
		}

		// The first member who signs in after the assignment gets the seat.
		ada := signIn("ada", "finance")
		opens("before the group is assigned", ada, http.StatusPaymentRequired)
		if g, err := client.PutSeatGroup(ctx, "/Finance"); err != nil || g.Group != "finance" || len(g.Warnings) > 0 {
			t.Fatalf("PutSeatGroup() = %+v, %v; want the group finance without warnings", g, err)
		}
		c.WaitSame()
		signIn("ben", "finance")
		has("the first who comes", "ben", "group:finance") // Ben has the seat although he has not opened a document yet.
		opens("who had signed in before", ada, http.StatusPaymentRequired)

		// Ben leaves the group, and Ada gets his seat.
		signIn("ben", "sales")
		has("who has left the group", "ben", "")
		opens("without another sign-in", ada, http.StatusOK)
		has("who has come next", "ada", "group:finance")
		if g, err := client.RemoveSeatGroup(ctx, "finance"); err != nil || g.Users != 1 || g.InUse != 1 {
			t.Errorf("RemoveSeatGroup() = %+v, %v; want one user with a seat in use", g, err)
		}
		has("the group brings none", "ada", "")
	})
}

func TestSignInCookieKeepsGroupThatGrantsSeat(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2)
		provider := c.EnableSignIn("license.assign", "none")
		ctx, client := t.Context(), c.Node(2).API()
		_, err := client.PutSeatGroup(ctx, "finance")
		testkit.OK(t, err)
		c.Settle()
		// The cookie cannot hold all of these groups.
		var groups []string
		for i := range 400 {
			groups = append(groups, "a"+strconv.Itoa(i))
		}
		provider.Lock()
		provider.User = map[string]any{"sub": "ada", "preferred_username": "ada", "groups": append(groups, "finance")}
		provider.Unlock()
		ada := c.NewBrowser(c.Node(1))
		ada.SignIn(provider, "/doc/sales")
		c.license("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;1") // applied only now, so that the seat depends on the cookie
		c.Settle()
		if r := ada.Get("/doc/sales"); r.status != http.StatusOK {
			t.Errorf("GET as a member of 401 groups: %v, want 200", r)
		}
	})
}
