package clustertest

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// udpNodes is the smallest cluster whose load reports travel along the ring, which datagrams require.
const udpNodes = 10

func newUDPCluster(t *testing.T, prepare ...func(*Node)) *Cluster {
	c := New(t, udpNodes, append(prepare, func(n *Node) { n.DatagramsFrom = udpNodes })...)
	time.Sleep(15 * time.Second) // gossip about the joins ends
	return c
}

// wantGossipLine checks what the doctor of a node says about gossip.
func wantGossipLine(t *testing.T, n *Node, verdict api.Verdict, text string) {
	t.Helper()
	lines, _ := runDoctor(t, n)
	i := slices.IndexFunc(lines, func(l api.Line) bool { return l.Check == "gossip" })
	if i < 0 || lines[i].Verdict != verdict || !strings.Contains(lines[i].Seen+" "+lines[i].Next, text) {
		t.Errorf("the doctor of %s says %+v, want a line on gossip with the verdict %s and %q", n.Name, lines[max(i, 0)], verdict, text)
	}
}

func TestBlockedUDPMovesNoSessionAndTheDoctorSaysSo(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := new(logLines)
		c := newUDPCluster(t, func(n *Node) { n.Log = log; n.Config.Cluster.TCPOnly = n.Name == "n10" })
		wantGossipLine(t, c.Node(10), api.VerdictOK, "cluster.tcp_only")
		wantGossipLine(t, c.Node(1), api.VerdictWarning, "UDP to 8 nodes, and TCP to n10")
		if open := c.Node(10).Host.Sockets(); open > 0 {
			t.Errorf("a node with cluster.tcp_only has %d UDP sockets, want none", open)
		}

		set(t, c.Node(1), "door.show_node", "true")
		c.Settle()
		user := c.NewBrowser(nil)
		first := user.mustGet(http.StatusOK, c.Node(2))
		c.Net.SetDatagramFilter(func(memnet.Datagram) (bool, time.Duration) { return false, 0 })
		for i := range 20 {
			time.Sleep(time.Second)
			if got := user.mustGet(http.StatusOK, c.Node(1+i%udpNodes)); got.servedBy() != first.servedBy() || got.servedBy() == "" {
				t.Fatalf("after %d s without UDP, the session is on %s, want it to stay on %s", i, got.servedBy(), first.servedBy())
			}
		}

		wantGossipLine(t, c.Node(1), api.VerdictWarning, "open 14747/udp")
		if log.has(0, "peer failed") {
			t.Error("an agent listed a node as failed, want none")
		}
	})
}

func TestOnlyALargeClusterOpensAUDPPort(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, udpNodes-1, func(n *Node) { n.DatagramsFrom = udpNodes })
		time.Sleep(5 * time.Second)
		wantGossipLine(t, c.Node(1), api.VerdictOK, "TCP")
		if open := c.Node(1).Host.Sockets(); open > 0 {
			t.Errorf("a node below the threshold has %d UDP sockets, want none", open)
		}

		last := c.Add()
		c.JoinNode(last)
		time.Sleep(15 * time.Second)
		wantGossipLine(t, c.Node(1), api.VerdictOK, "UDP to 9 nodes")

		testkit.OK(t, c.Node(1).API().RemoveNode(t.Context(), last.Name, false))
		time.Sleep(5 * time.Second)
		if err := last.Ended(); err == nil {
			t.Error("the removed node ended without an error, want its removal")
		}
		wantGossipLine(t, c.Node(1), api.VerdictOK, "TCP")
	})
}

func TestCentralNodeWhoseTCPPortIsClosedYieldsAlthoughUDPWorks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newUDPCluster(t)
		old := c.WaitCentral()
		c.Net.FilterTCP(old.Host, false)
		c.Eventually(20*time.Second, "end of its role", func() bool { return !old.Agent.Status().IsLeader })
		set(t, c.WaitCentral(old), "session.scope", "document")
		c.Net.HealAll()
	})
}

func TestNodeWithoutTCPFailsAlthoughUDPWorks(t *testing.T) {
	testtier.Slow(t, "it runs ten agents for two minutes")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newUDPCluster(t)
		central, lost := c.WaitCentral(), c.followers(false)[0]
		c.Net.FilterTCP(lost.Host, true)

		began := time.Now()
		c.Eventually(2*time.Minute, "the failure", func() bool {
			members, err := central.API().Nodes(t.Context())
			testkit.OK(t, err)
			failed := slices.DeleteFunc(members.Items, func(m api.Node) bool { return m.Status != peer.StatusFailed })
			if len(failed) > 1 || len(failed) == 1 && failed[0].Name != lost.Name {
				t.Fatalf("the failed nodes are %+v, want only %s", failed, lost.Name)
			}
			return len(failed) == 1
		})
		t.Logf("failed after %v", time.Since(began))
		c.Net.HealAll()
	})
}
