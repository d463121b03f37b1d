package clustertest

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// resolveAt returns the last bytes of the addresses that a node lists for bi.example.com, or else the response code.
func resolveAt(t *testing.T, n *Node) string {
	t.Helper()
	conn, err := n.c.User.DialContext(t.Context(), "tcp", n.Config.Door.DNS)
	testkit.OK(t, err)
	defer conn.Close()
	m, _, err := new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion("bi.example.com.", dns.TypeA), &dns.Conn{Conn: conn})
	testkit.OK(t, err)
	if m.Rcode != dns.RcodeSuccess {
		return dns.RcodeToString[m.Rcode]
	}
	var doors []string
	for _, r := range m.Answer {
		doors = append(doors, strings.TrimPrefix(dns.Field(r, 1), "10.0.0."))
	}
	slices.Sort(doors)
	return strings.Join(doors, " ")
}

func TestDNSListsHealthyDoors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 4, func(n *Node) { n.Config.Door.DNS = n.Host.IP() + ":53" })
		ctx, admin := t.Context(), c.Node(1).API()
		lists := func(node int, want string) {
			t.Helper()
			c.Eventually(time.Minute, "response "+want, func() bool { return resolveAt(t, c.Node(node)) == want })
		}
		lists(1, "REFUSED")
		_, err := admin.SetSetting(ctx, "dns.names", "a.example,*.example.com")
		if err == nil || !strings.Contains(err.Error(), "wildcard") {
			t.Errorf("set dns.names to a wildcard: %v, want an error about the wildcard", err)
		}
		set(t, c.Node(1), "dns.names", "other.example, BI.example.com.")
		set(t, c.Node(1), "door.shutdown_delay", "2s")
		lists(2, "1 2 3 4")

		// Draining and crashed nodes are left out.
		c.succeeds(admin.Drain(ctx, "n2", api.StateChange{}))
		lists(2, "1 3 4")
		c.succeeds(admin.Activate(ctx, "n2", api.StateChange{}))
		c.Node(4).Crash()
		lists(2, "1 2 3")

		// Each node prefers the doors of its own site.
		c.succeeds(admin.UpdateNode(ctx, "n3", api.NodeUpdate{Tags: &[]string{"site.b"}}))
		lists(1, "1 2")
		lists(3, "3")
		c.Node(3).cancel()
		lists(3, "1 2") // a stopping node omits itself
		c.Node(3).Stop()

		// A node that is cut off lists itself.
		c.Net.Cut(c.Node(1).Host, c.Node(2).Host)
		lists(2, "2") // n2 has no quorum
		c.Node(2).Crash()
		c.Net.Cut(c.Node(1).Host, c.Node(2).Host)
		c.Node(2).Start()
		lists(2, "2") // n2 has only its cached state
	})
}
