package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestKilledNodeFailsAndIsAliveAfterRestart(t *testing.T) {
	for _, n := range []int{2, 3, 5} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			bubble(t, n, func(t *testing.T, c *cluster) {
				c.settle()
				victim, rest := c.nodes[n-1], c.nodes[:n-1]
				victim.kill()
				suspected := false
				took := c.within(c.failureLimit(), "failed everywhere", func() bool {
					failed := true
					for _, nd := range rest {
						s := nd.status(victim)
						suspected = suspected || s == peer.StatusSuspect
						failed = failed && s == peer.StatusFailed
					}
					return failed
				})
				t.Logf("failed after %v", took)
				if !suspected {
					t.Error("the node failed without being suspect, want it suspect first")
				}
				if !c.agree(rest) {
					t.Error("the other nodes do not all see each other alive, want them unaffected")
				}
				victim.boot++
				victim.start()
				took = c.spread("back", func() bool { return c.agree(c.nodes) })
				t.Logf("back after %v", took)
			})
		})
	}
}

// The other tests allow for the worst of gossip's random choices, so they would not notice that it had become slow. About one
// sample in fifty exceeds its limit, so the test checks medians.
func TestGossipIsUsuallyFast(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	bubble(t, 5, func(t *testing.T, c *cluster) {
		c.settle()
		victim, rest := c.nodes[4], c.nodes[:4]
		seenAs := func(ok func(peer.Peer) bool) func() bool {
			return func() bool {
				return !slices.ContainsFunc(rest, func(nd *node) bool {
					p, _ := nd.m.Peer(victim.id)
					return !ok(p)
				})
			}
		}

		// The reports are timed before the restarts, because one in six misses a node right after a restart.
		var reports []time.Duration
		for cpu := 1; cpu <= 31; cpu++ {
			time.Sleep(minReportInterval)
			victim.m.Report(peer.Load{CPUPermille: cpu})
			reports = append(reports, c.spread("reported", seenAs(func(p peer.Peer) bool { return p.Load.CPUPermille == cpu })))
		}

		var failures, restarts []time.Duration
		for range 15 {
			victim.kill()
			failed := seenAs(func(p peer.Peer) bool { return p.Status == peer.StatusFailed })
			failures = append(failures, c.within(c.failureLimit(), "failed", failed))
			victim.boot++
			victim.start()
			restarts = append(restarts, c.settle())
		}

		checkMedian(t, "spreading a report", reports, 2*time.Second)
		checkMedian(t, "detecting a failure", failures, 12*time.Second)
		checkMedian(t, "spreading a restart", restarts, time.Second)
	})
}

// A restart is often noticed before the old process is suspected.
func TestQuicklyRestartedNodeIsNeverShownAsFailed(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster) {
		c.settle()
		c.nodes[2].kill()
		c.nodes[2].boot = 7
		c.nodes[2].start()
		synctest.Wait() // the restarted node joins at least one peer without any time passing
		if !c.agree([]*node{c.nodes[0], c.nodes[2]}) && !c.agree([]*node{c.nodes[1], c.nodes[2]}) {
			t.Errorf("peers right after the restart = %v, want the new boot alive", c.nodes[0].describe())
		}
		c.spread("new boot alive everywhere", func() bool { return c.agree(c.nodes) })
		for range 600 { // the old boot is declared failed during this time, which must not be visible
			time.Sleep(100 * time.Millisecond)
			if !c.agree(c.nodes) {
				t.Fatalf("peers = %v, want all nodes to stay alive", c.nodes[0].describe())
			}
		}
		c.nodes[0].checkList()
	})
}

func TestRestartedNodeIsFoundAtNewAddress(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster) {
		c.settle()
		mover := c.nodes[1]
		mover.kill()
		mover.host.SetIP("10.9.9.9")
		mover.boot++
		mover.advertise = "10.9.9.9:" + packetPort
		mover.start()
		c.spread("alive at the new address", func() bool {
			p, _ := c.nodes[0].m.Peer(mover.id)
			return c.agree(c.nodes) && p.Addr == "10.9.9.9:14747"
		})
	})
}

func TestNodeThatLeavesIsNotReportedAsFailed(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster) {
		c.settle()
		leaver := c.nodes[2]
		// The message must get out over connections that are slow to open.
		c.net.SetDelay(300 * time.Millisecond)
		for _, nd := range c.nodes {
			leaver.m.transport.pool.reconnect(nd.id)
		}
		synctest.Wait()
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		testkit.OK(t, leaver.m.Leave(ctx))
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("Leave took %v, want at most 2s", took)
		}
		c.net.SetDelay(0)
		c.spread("left everywhere", func() bool {
			return c.nodes[0].status(leaver) == peer.StatusLeft && c.nodes[1].status(leaver) == peer.StatusLeft
		})
		time.Sleep(2 * time.Minute) // memberlist forgets the node, but Peers must not
		if got := c.nodes[0].status(leaver); got != peer.StatusLeft {
			t.Errorf("status after two minutes = %s, want left", got)
		}
		if err := leaver.m.Leave(ctx); !errors.Is(err, ErrClosed) {
			t.Errorf("second Leave = %v, want ErrClosed", err)
		}
		leaver.stop()
		leaver.boot++
		leaver.start()
		c.settle()
	})
}

func TestClusterReunitesAfterLongPartition(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	bubble(t, 5, func(t *testing.T, c *cluster) {
		c.settle()
		lost, rest := c.nodes[4], c.nodes[:4]
		c.net.Isolate(lost.host)
		time.Sleep(60 * time.Second)
		for _, nd := range rest {
			if got := nd.status(lost); got != peer.StatusFailed {
				t.Errorf("%s sees the isolated node as %s, want failed", nd.host.Name(), got)
			}
			if got := lost.status(nd); got != peer.StatusFailed {
				t.Errorf("the isolated node sees %s as %s, want failed", nd.host.Name(), got)
			}
			nd.checkList()
		}
		if n := lost.m.list.NumMembers(); n != 1 {
			t.Fatalf("the isolated node's memberlist has %d members, want 1", n)
		}
		c.net.HealAll()
		took := c.within(joinInterval+joinTimeout+gossipLimit, "whole again", func() bool { return c.agree(c.nodes) })
		t.Logf("whole after %v", took)
		for range 300 {
			time.Sleep(100 * time.Millisecond)
			if !c.agree(c.nodes) {
				t.Fatalf("peers after the partition = %v, want all nodes to stay alive", c.nodes[0].describe())
			}
		}
	})
}

// A node that was declared failed at the end of a short partition need not wait for the next round
// of joins.
func TestShortPartitionHealsAtOnce(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	bubble(t, 2, func(t *testing.T, c *cluster) {
		c.settle()
		var took []time.Duration
		for range 21 {
			time.Sleep(7 * time.Second)
			c.net.Isolate(c.nodes[1].host)
			c.within(c.failureLimit(), "failed", func() bool {
				return c.nodes[0].status(c.nodes[1]) == peer.StatusFailed && c.nodes[1].status(c.nodes[0]) == peer.StatusFailed
			})
			c.net.HealAll()
			took = append(took, c.settle())
		}
		checkMedian(t, "healing", took, 3*time.Second)
	})
}

func TestJoinEndsTheBackoffOnBothSides(t *testing.T) {
	bubble(t, 2, func(t *testing.T, c *cluster) {
		c.settle()
		a, b := c.nodes[0], c.nodes[1]
		// No one listens at this port, so each dial starts a backoff.
		dials := func() int32 {
			synctest.Wait()
			before := a.dials.Load() + b.dials.Load()
			for from, to := range map[*node]*node{a: b, b: a} {
				testkit.OK(t, from.m.transport.pool.send(endpoint{to.id, to.host.IP() + ":1"}, []byte("x")))
			}
			synctest.Wait()
			return a.dials.Load() + b.dials.Load() - before
		}
		got := []int32{dials(), dials()}
		testkit.OK(t, newJoiner(a.m).join(t.Context(), b.advertise))
		got = append(got, dials(), dials())
		if want := []int32{2, 0, 2, 0}; !slices.Equal(got, want) {
			t.Errorf("dials for two packets before a join and two after it = %v, want %v", got, want)
		}
	})
}

func TestFailedNodeIsForgottenAfterADay(t *testing.T) {
	bubble(t, 2, func(t *testing.T, c *cluster) {
		c.settle()
		survivor, lost := c.nodes[0], c.nodes[1]
		lost.kill()
		time.Sleep(time.Minute) // by now memberlist has forgotten the failed node
		survivor.ahead.Store(int64(23 * time.Hour))
		time.Sleep(time.Second)
		if got := survivor.status(lost); got != peer.StatusFailed {
			t.Errorf("status after 23 hours = %s, want failed", got)
		}
		survivor.ahead.Store(int64(24 * time.Hour))
		time.Sleep(time.Second)
		if got := survivor.status(lost); got != peer.StatusUnknown {
			t.Errorf("status after 24 hours = %s, want unknown", got)
		}
		if addr, _ := survivor.m.addresses.addr(lost.id, 1); addr != "" {
			t.Errorf("address %s is still known, want it forgotten", addr)
		}
	})
}

// Connections that drop all data are replaced before their node is declared failed, without the help of a third node.
func TestHungConnectionsAreReplaced(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	bubble(t, 2, func(t *testing.T, c *cluster) {
		c.settle()
		for range 30 { // hang the connections at different points of the probe cycle
			time.Sleep(7 * time.Second)
			c.nodes[0].hang()
			for tenth := range 120 {
				time.Sleep(100 * time.Millisecond)
				for i, nd := range c.nodes {
					s := nd.status(c.nodes[1-i])
					if s == peer.StatusFailed || s != peer.StatusAlive && tenth > 60 {
						t.Fatalf("%s sees its peer as %s, want never failed, and alive after 6s", nd.host.Name(), s)
					}
				}
			}
		}
	})
}

// A suspicion can end before Run sees it, so a failed probe must be enough to replace a hung connection. This test also fails if
// memberlist rewords the log line that reports the failure.
func TestFailedProbeReplacesTheConnection(t *testing.T) {
	bubble(t, 2, func(t *testing.T, c *cluster) {
		c.settle()
		time.Sleep(7 * time.Second)
		for _, nd := range c.nodes {
			nd.stopRun()
			nd.ran.Wait()
		}
		c.nodes[0].hang()
		c.within(longestProbe, "replaced", c.nodes[0].hasWorkingPacketConn)
	})
}

func TestConnectionThroughAHungProxyIsReplaced(t *testing.T) {
	bubble(t, 2, func(t *testing.T, c *cluster) {
		c.settle()
		time.Sleep(7 * time.Second)
		for conn := range c.nodes[0].hung.Range {
			conn.(*hangingConn).proxied.Store(true)
		}
		c.nodes[0].hang()
		c.within(c.failureLimit(), "replaced", c.nodes[0].hasWorkingPacketConn)
	})
}

func TestOnlyLastingIsolationIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		m := &Membership{log: zerolog.New(&log)}
		m.peers.Store(new([]peer.Peer))
		j := newJoiner(m)
		for round, want := range []int{0, 0, 1, 1} {
			j.warnIfIsolated(1)
			if got := strings.Count(log.String(), "no contact responds"); got != want {
				t.Errorf("%d warnings after round %d, want %d", got, round, want)
			}
			time.Sleep(isolationGrace / 2)
		}
	})
}

func TestUnreachableNodeDoesNotDisturbOthers(t *testing.T) {
	bubble(t, 5, func(t *testing.T, c *cluster) {
		c.settle()
		hole, rest := c.nodes[4], c.nodes[:4]
		c.net.Isolate(hole.host)
		for range 300 {
			time.Sleep(100 * time.Millisecond)
			if !c.agree(rest) {
				t.Fatalf("peers = %v, want the reachable nodes to stay alive", c.nodes[0].describe())
			}
		}
		late := c.add() // must join despite the dead contact
		late.start()
		c.spread("joined", func() bool { return c.agree(append(slices.Clone(rest), late)) })
	})
}

// Two nodes that cannot reach each other stay alive through indirect probes.
func TestNodesThatCannotReachEachOtherStayAliveThroughOthers(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, cut := range map[string]func(c *cluster){
		"both ways": func(c *cluster) { c.net.Cut(c.nodes[0].host, c.nodes[1].host) },
		"one way":   func(c *cluster) { c.net.CutOneWay(c.nodes[0].host, c.nodes[1].host) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 4, func(t *testing.T, c *cluster) {
				c.settle()
				cut(c)
				for range 1200 {
					time.Sleep(100 * time.Millisecond)
					for _, nd := range c.nodes {
						for _, other := range c.nodes {
							if s := nd.status(other); s != peer.StatusAlive && s != peer.StatusSuspect {
								t.Fatalf("%s sees %s as %s, want alive or suspect", nd.host.Name(), other.host.Name(), s)
							}
						}
					}
				}
			})
		})
	}
}

// memberlist still counts the earlier boot as a node, and would wait over eleven seconds for it to confirm the suspicion.
func TestSuspicionAmongThreeNodesIsNotLongerAfterARestart(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster) {
		c.settle()
		nd, victim := c.nodes[0], c.nodes[2]
		victim.kill()
		victim.boot++
		victim.start()
		c.settle()

		victim.kill()
		c.within(c.failureLimit(), "suspect", func() bool { return nd.status(victim) != peer.StatusAlive })
		c.within(smallSuspicion+2*idleInterval, "failed", func() bool { return nd.status(victim) == peer.StatusFailed })
		failed, _ := nd.m.Peer(victim.id)
		time.Sleep(time.Minute)
		if p, _ := nd.m.Peer(victim.id); p.Status != peer.StatusFailed || !p.Since.Equal(failed.Since) {
			t.Errorf("the node is %s since %v, want failed since %v", p.Status, p.Since, failed.Since)
		}
	})
}
