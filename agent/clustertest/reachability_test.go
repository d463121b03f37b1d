package clustertest

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func statusAt(t *testing.T, n *Node) api.Status {
	t.Helper()
	s, err := n.API().Status(t.Context(), api.Stale())
	testkit.OK(t, err)
	return s
}

// alarmIn returns the warning with the given ID, or the zero Warning.
func alarmIn(s api.Status, id string) api.Warning {
	if i := slices.IndexFunc(s.Alarms, func(w api.Warning) bool { return w.ID == id }); i >= 0 {
		return s.Alarms[i]
	}
	return api.Warning{}
}

// TestUnreachableVoterIsReportedAsFailed changes the address of a running voter. It can still dial out, so gossip regards
// it as alive most of the time, but the central node cannot replicate to it.
func TestUnreachableVoterIsReportedAsFailed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		central := c.WaitCentral()
		others := slices.DeleteFunc(c.Up(), func(n *Node) bool { return n == central })
		follower, moved := others[0], others[1]
		address := moved.Host.IP()
		moved.Host.SetIP("10.0.0.99")
		c.Net.Break(moved.Host, central.Host)
		c.Net.Break(moved.Host, follower.Host)
		time.Sleep(8 * time.Second)
		for range 10 {
			for _, n := range []*Node{central, follower} {
				s := statusAt(t, n)
				if s.Servers.Reachable != 2 || s.Counts.NodesAlive != 2 || alarmIn(s, "node_failed/"+moved.Name).ID == "" ||
					alarmIn(s, api.WarnQuorumAtRisk).ID == "" {
					t.Fatalf("%s reaches %d servers, sees %d nodes and warns %q; want 2, 2, node_failed and quorum_at_risk",
						n.Name, s.Servers.Reachable, s.Counts.NodesAlive, s.Warnings)
				}
				if h, err := n.API().Health(t.Context()); err != nil || h.UnreachableVoters != 1 {
					t.Fatalf("the health of %s is %+v, %v; want one unreachable voter", n.Name, h, err)
				}
				if got := c.metric(n, "usher_agent_missing_nodes"); got != 1 {
					t.Fatalf("usher_agent_missing_nodes of %s is %v, want 1", n.Name, got)
				}
			}
			if s := statusAt(t, moved); alarmIn(s, api.WarnNoQuorum).ID == "" {
				t.Fatalf("the node itself warns %q, want no_quorum", s.Warnings)
			}
			time.Sleep(7 * time.Second)
		}

		// The warnings end when the voter's address is restored.
		moved.Host.SetIP(address)
		c.Eventually(time.Minute, "end of the warnings", func() bool {
			time.Sleep(time.Second)
			return !slices.ContainsFunc(c.Up(), func(n *Node) bool { return len(statusAt(t, n).Warnings) > 0 })
		})
	})
}

// makeUnreachable changes a node's address. It still reaches the others, but they cannot connect to it.
func (c *Cluster) makeUnreachable(moved *Node) {
	moved.Host.SetIP("10.0.0.99")
	for _, n := range c.Up() {
		if n != moved {
			c.Net.Break(moved.Host, n.Host)
			time.Sleep(5 * time.Second) // break one link at a time, so that a central node keeps its majority
		}
	}
}

func TestUnreachableCentralNodeGivesUpItsRole(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		old := c.WaitCentral()
		c.makeUnreachable(old)
		time.Sleep(10 * time.Second)
		term := c.WaitCentral(old).Agent.Status().Term
		for _, n := range slices.DeleteFunc(c.Up(), func(n *Node) bool { return n == old }) {
			set(t, n, "session.scope", "document")
		}
		time.Sleep(70 * time.Second)
		if got := c.WaitCentral(old).Agent.Status().Term; got != term {
			t.Errorf("the term has grown from %d to %d, want no further election", term, got)
		}
	})
}

// TestUnreachableCentralNodeIsReportedAsFailed uses two nodes, so that no other can be elected.
func TestUnreachableCentralNodeIsReportedAsFailed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2)
		central := c.WaitCentral()
		address := central.Host.IP()
		c.makeUnreachable(central)
		time.Sleep(15 * time.Second)
		for range 10 {
			for _, n := range c.Up() {
				s := statusAt(t, n)
				w := alarmIn(s, "node_failed/"+central.Name)
				if s.Servers.Reachable != 1 || !strings.Contains(w.Text, "is running, but does not respond") {
					t.Fatalf("%s reaches %d servers and warns %q, want 1 and a central node that does not respond",
						n.Name, s.Servers.Reachable, s.Warnings)
				}
				if h, err := n.API().Health(t.Context()); err != nil || h.UnreachableVoters != 1 {
					t.Fatalf("the health of %s is %+v, %v; want one unreachable voter", n.Name, h, err)
				}
			}
			time.Sleep(7 * time.Second)
		}

		// The warnings end when the central node's address is restored.
		central.Host.SetIP(address)
		c.Eventually(time.Minute, "end of the warnings", func() bool {
			time.Sleep(time.Second)
			return !slices.ContainsFunc(c.Up(), func(n *Node) bool { return alarmIn(statusAt(t, n), "node_failed/"+central.Name).ID != "" })
		})
	})
}

// TestDeadNodeIsReportedOnlyAfterStartupGracePeriod restarts a cluster of which one node has died while the cluster was down.
func TestDeadNodeIsReportedOnlyAfterStartupGracePeriod(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		time.Sleep(12 * time.Second) // wait until the state caches are written
		for _, n := range c.Up() {
			n.Crash()
		}
		first := c.Node(1)
		first.Start()
		time.Sleep(2 * time.Second)
		s := statusAt(t, first)
		if w := alarmIn(s, api.WarnNoQuorum); !strings.Contains(w.Text, "is starting") || alarmIn(s, "node_failed/n3").ID != "" {
			t.Errorf("right after the start, the warnings are %q, want \"is starting\" and no failed node", s.Warnings)
		}
		time.Sleep(20 * time.Second)
		w := alarmIn(statusAt(t, first), api.WarnNoQuorum)
		if !strings.HasPrefix(w.Text, "no quorum: 1 of 3") || !strings.Contains(w.Next, "--join") {
			t.Errorf("a node that stays alone warns %q, want no quorum and a hint at --join", w.String())
		}
		c.Node(2).Start()
		time.Sleep(20 * time.Second)
		for _, n := range c.Up() {
			if dead, err := n.API().Node(t.Context(), "n3"); err != nil || dead.Status != peer.StatusFailed {
				t.Errorf("%s sees n3 as %s, %v; want failed", n.Name, dead.Status, err)
			}
			if s := statusAt(t, n); alarmIn(s, "node_failed/n3").ID == "" {
				t.Errorf("%s warns %q, want node_failed/n3", n.Name, s.Warnings)
			}
		}
	})
}

func TestRestartedAgentLearnsThatNodeStoppedGracefully(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.Node(3).Stop()
		time.Sleep(time.Minute)
		c.Node(2).Stop()
		c.Node(2).Start()
		time.Sleep(time.Minute)
		for _, n := range c.Up() {
			if stopped, err := n.API().Node(t.Context(), "n3"); err != nil || stopped.Status != peer.StatusLeft {
				t.Errorf("%s sees n3 as %s, %v; want left", n.Name, stopped.Status, err)
			}
		}
	})
}

// writeCertificateUntil writes a self-signed certificate that expires at the given time.
func writeCertificateUntil(t *testing.T, certFile, keyFile string, ends time.Time) {
	t.Helper()
	pair, _ := testkit.Certificate(t, ends, "bi.example")
	der, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	testkit.OK(t, errors.Join(err,
		os.WriteFile(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Leaf.Raw}), 0o600),
		os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600),
		os.Chtimes(certFile, ends, ends),
	))
}

func TestExpiringDoorCertificateWarnsUntilRenewed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cert, key := filepath.Join(t.TempDir(), "door.crt"), filepath.Join(t.TempDir(), "door.key")
		ends := time.Now().Add(48 * time.Hour)
		writeCertificateUntil(t, cert, key, ends)
		c := New(t, 2, func(n *Node) {
			if n.Name == "n2" {
				n.Config.Door.TLSCerts, n.Config.Door.TLSKeys = []string{cert}, []string{key}
			}
		})
		for _, n := range c.Up() {
			if s := statusAt(t, n); !strings.Contains(alarmIn(s, "certificate_ends/n2").Text, ends.UTC().Format("2006-01-02")) {
				t.Errorf("%s warns %q, want certificate_ends/n2 with the date", n.Name, s.Warnings)
			}
		}
		for n, want := range map[*Node]int64{c.Node(1): 0, c.Node(2): ends.Unix()} {
			if got := c.metric(n, "usher_door_certificate_end_timestamp_seconds"); got != float64(want) {
				t.Errorf("the metric of %s is %v, want %d", n.Name, got, want)
			}
		}
		writeCertificateUntil(t, cert, key, ends.AddDate(0, 0, 60))
		time.Sleep(15 * time.Second)
		for _, n := range c.Up() {
			if s := statusAt(t, n); alarmIn(s, "certificate_ends/n2").ID != "" {
				t.Errorf("after the renewal, %s warns %q, want no certificate_ends/n2", n.Name, s.Warnings)
			}
		}
	})
}

// The scheduler recognizes a stopping node by the reason why it refuses users, so no other reason may hide that one.
func TestStoppingDoorIsReportedAsStoppingDespiteExpiredCertificate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cert, key := filepath.Join(t.TempDir(), "door.crt"), filepath.Join(t.TempDir(), "door.key")
		ends := time.Now().Add(time.Minute)
		writeCertificateUntil(t, cert, key, ends)
		c := New(t, 2, func(n *Node) {
			if n.Name == "n2" {
				n.Config.Door.TLSCerts, n.Config.Door.TLSKeys = []string{cert}, []string{key}
			}
		})
		set(t, c.Node(1), "door.shutdown_delay", "20s")
		expect := func(reason string) {
			t.Helper()
			time.Sleep(10 * time.Second)
			if warnings := strings.Join(statusAt(t, c.Node(1)).Warnings, "\n"); !strings.Contains(warnings, reason) {
				t.Errorf("the warnings %q do not contain %q", warnings, reason)
			}
		}
		time.Sleep(time.Until(ends))
		expect("the door's certificate expired at")
		c.Node(2).cancel()
		expect("the door is stopping")
		c.Node(2).Stop()
	})
}

// The central node reports a dead node as unreachable. It must take that back at once, wherever in its second the node returns.
func TestReturningNodeIsListedAsAliveWithoutWaitingForTheNextReport(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		central := c.WaitCentral()
		others := slices.DeleteFunc(c.Up(), func(n *Node) bool { return n == central })
		follower, returning := others[0], others[1]

		for round := range 5 {
			returning.Stop()
			time.Sleep(10*time.Second + time.Duration(round)*200*time.Millisecond)
			returning.Start()

			began := time.Now()
			for _, limit := range []struct {
				at    *Node
				after time.Duration
			}{{central, 300 * time.Millisecond}, {follower, 900 * time.Millisecond}} {
				time.Sleep(time.Until(began.Add(limit.after)))
				if alive := statusAt(t, limit.at).Counts.NodesAlive; alive != 3 {
					t.Errorf("round %d: after %v, %s sees %d nodes, want 3", round, limit.after, limit.at.Name, alive)
				}
			}
			returning.WaitReady()
		}
	})
}
