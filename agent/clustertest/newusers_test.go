package clustertest

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
)

// TestStatusSaysWhoGetsNoSession: whatever keeps new users out is said at every node, by its own reason, and only as
// long as it lasts.
func TestStatusSaysWhoGetsNoSession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2)
		c.WaitSame()
		client := c.Node(1).API()
		all := func(change func(context.Context, string, api.StateChange, ...api.Option) (api.Node, error)) {
			t.Helper()
			for _, n := range c.Up() {
				if _, err := change(t.Context(), n.Name, api.StateChange{}); err != nil {
					t.Fatal(err)
				}
			}
		}
		expect := func(when, reason string) {
			t.Helper()
			c.Settle()
			for _, n := range c.Up() {
				s, err := n.API().Status(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				told := strings.Contains(strings.Join(s.Warnings, "\n"), "no new user gets in: ")
				if refused := reason != ""; s.NewUsers.Admitted == refused || told != refused || refused && !strings.Contains(s.NewUsers.Refused[0].Reason, reason) {
					t.Errorf("%s, %s says %+v and warns %q", when, n.Name, s.NewUsers, s.Warnings)
				}
				h, err := n.API().Health(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				if h.Status != api.HealthOK || (h.NewUsers == api.NewUsersRefused) != (reason != "") || !strings.Contains(h.Reason, reason) {
					t.Errorf("%s, the health of %s is %+v", when, n.Name, h)
				}
				if got := c.metric(n, "usher_agent_new_users_refused"); (got == 1) != (reason != "") {
					t.Errorf("%s, the metric of %s is %v", when, n.Name, got)
				}
			}
		}
		expect("at first", "")
		all(client.Drain)
		expect("while all nodes drain", "2 draining")
		all(client.Activate)
		expect("afterwards", "")
		set(t, c.Node(1), "license.required", "true")
		expect("without the license that is required", "No license")
	})
}
