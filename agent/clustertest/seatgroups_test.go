package clustertest

import (
	"net/http"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
)

// TestSeatsOfMembers: with one named seat the first member of a group who signs in has it, also for sessions at other doors. The
// second one gets it when the first has left the group.
func TestSeatsOfMembers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		provider := signInProvider(t, c)
		ctx, client := t.Context(), c.Node(2).API()
		_, err := client.PutProvider(ctx, "corp", api.ProviderChange{
			ProviderSpec: api.ProviderSpec{Issuer: signInIssuer, ClientID: "usher", Allow: []string{oidc.Everybody}}, Secret: "secret",
		})
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range [][2]string{{"sign_in.url", signInURL}, {"sign_in.provider", "corp"}, {"user.source", "sign-in"}, {"license.assign", "none"}} {
			set(t, c.Node(1), s[0], s[1])
		}
		c.license("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;1")
		c.Settle()
		signIn := func(user string, groups ...string) *signInBrowser {
			t.Helper()
			provider.Lock()
			provider.User = map[string]any{"sub": user, "preferred_username": user, "groups": groups}
			provider.Unlock()
			v := &signInBrowser{c, map[string]string{}}
			v.signIn(provider, "/doc/sales")
			c.WaitSame()
			return v
		}
		opens := func(when string, v *signInBrowser, want int) {
			t.Helper()
			for _, n := range c.Up() {
				if status, code := v.ask(n); status != want {
					t.Errorf("%s, %s: %d %s, want %d", when, n.Name, status, code, want)
				}
			}
		}
		has := func(when, user, by string) {
			t.Helper()
			l, err := client.Seats(ctx, api.SeatFilter{User: user, Kind: "named"})
			if err != nil || len(l.Items) > 1 || (len(l.Items) == 1 && l.Items[0].State != api.SeatReturning && l.Items[0].State != api.SeatReleased) != (by != "") || by != "" && l.Items[0].By != by {
				t.Errorf("%s, %s has %+v, %v; want one by %q", when, user, l.Items, err, by)
			}
		}
		ada := signIn("ada", "finance")
		opens("before the group is assigned", ada, http.StatusPaymentRequired)
		if g, err := client.PutSeatGroup(ctx, "/Finance"); err != nil || g.Group != "finance" || len(g.Warnings) > 0 {
			t.Fatalf("%+v, %v", g, err)
		}
		c.WaitSame()
		signIn("ben", "finance")
		has("the first who comes", "ben", "group:finance") // and has not used it yet
		opens("who had signed in before", ada, http.StatusPaymentRequired)
		signIn("ben", "sales")
		has("who has left the group", "ben", "")
		opens("without another sign-in", ada, http.StatusOK)
		has("who has come next", "ada", "group:finance")
		if g, err := client.RemoveSeatGroup(ctx, "finance"); err != nil || g.Users != 1 || g.InUse != 1 {
			t.Errorf("%+v, %v", g, err)
		}
		has("the group brings none", "ada", "")
	})
}

// TestSeatOfOneOfManyGroups checks that a sign-in cookie that cannot hold all of a user's groups keeps the one that grants a seat.
func TestSeatOfOneOfManyGroups(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2)
		provider := signInProvider(t, c)
		ctx, client := t.Context(), c.Node(2).API()
		_, err := client.PutProvider(ctx, "corp", api.ProviderChange{
			ProviderSpec: api.ProviderSpec{Issuer: signInIssuer, ClientID: "usher", Allow: []string{oidc.Everybody}}, Secret: "secret",
		})
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range [][2]string{{"sign_in.url", signInURL}, {"sign_in.provider", "corp"}, {"user.source", "sign-in"}, {"license.assign", "none"}} {
			set(t, c.Node(1), s[0], s[1])
		}
		c.Settle()
		if _, err := client.PutSeatGroup(ctx, "finance"); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		var groups []string
		for i := range 400 {
			groups = append(groups, "a"+strconv.Itoa(i))
		}
		provider.Lock()
		provider.User = map[string]any{"sub": "ada", "preferred_username": "ada", "groups": append(groups, "finance")}
		provider.Unlock()
		v := &signInBrowser{c, map[string]string{}}
		v.signIn(provider, "/doc/sales")
		c.license("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;1") // applied only now, so that the seat depends on the cookie
		c.Settle()
		if status, code := v.ask(c.Node(1)); status != http.StatusOK {
			t.Errorf("%d %s", status, code)
		}
	})
}
