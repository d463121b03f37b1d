package clustertest

import (
	"context"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// linkMap holds, for each node, the bits of the nodes to which its link is cut.
type linkMap []uint

// holds reports whether there is a set of nodes outside the set dead, in which each reaches a majority of all nodes, counting itself.
func (cuts linkMap) holds(dead uint) bool {
	for set := uint(0); set < 1<<len(cuts); set++ {
		isConnected := set&dead == 0 && bits.OnesCount(set) > len(cuts)/2
		for i, cut := range cuts {
			isConnected = isConnected && (set>>i&1 == 0 || bits.OnesCount(set&^cut) > len(cuts)/2)
		}
		if isConnected {
			return true
		}
	}
	return false
}

// survives returns the size of the smallest fatal set of nodes, less one.
func (cuts linkMap) survives() int {
	least := len(cuts)
	for dead := uint(0); dead < 1<<len(cuts); dead++ {
		if !cuts.holds(dead) {
			least = min(least, bits.OnesCount(dead))
		}
	}
	return least - 1
}

// cutRandomLinks cuts up to three links, some of them in one direction only.
func cutRandomLinks(c *Cluster, voters int, r *rand.Rand) linkMap {
	cuts := make(linkMap, voters)
	for range r.IntN(voters - 1) {
		pair := r.Perm(voters)[:2]
		from, to := c.Node(pair[0]+1).Host, c.Node(pair[1]+1).Host
		if r.IntN(3) == 0 {
			c.Net.CutOneWay(from, to)
		} else {
			c.Net.Cut(from, to)
		}
		cuts[pair[0]] |= 1 << pair[1]
		cuts[pair[1]] |= 1 << pair[0]
	}
	return cuts
}

// reboot stops or kills the node with an index, and starts it again after up to 20 seconds.
func (cuts linkMap) reboot(c *Cluster, i int, r *rand.Rand) {
	n := c.Node(i + 1)
	if r.IntN(2) == 0 {
		n.Stop()
	} else {
		n.Crash()
	}

	for other := range cuts { // Crash has healed them.
		if cuts[i]>>other&1 != 0 {
			c.Net.Cut(n.Host, c.Node(other+1).Host)
		}
	}
	time.Sleep(time.Duration(r.IntN(20)) * time.Second)
	n.Start()
}

// acceptsChanges reports whether any running node can change a setting.
func acceptsChanges(c *Cluster) bool {
	return slices.ContainsFunc(c.Up(), func(n *Node) bool {
		ctx, cancel := context.WithTimeout(c.T.Context(), 5*time.Second)
		defer cancel()
		_, err := n.API().SetSetting(ctx, "site.title", time.Now().String()[:19])
		return err == nil
	})
}

func TestClusterSurvivesAsManyFailuresAsItSays(t *testing.T) {
	testtier.Cluster(t, "starts a cluster for each seed")
	for seed := range uint64(12) {
		voters := 3 + 2*min(int(seed%3), 1)
		t.Run(fmt.Sprintf("%d voters, seed %d", voters, seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				r := rand.New(rand.NewPCG(seed, 154))
				c := New(t, voters)
				c.WaitVoters(voters)
				cuts := cutRandomLinks(c, voters, r)
				time.Sleep(time.Minute)

				truth := max(cuts.survives(), 0)
				isIntact := !slices.ContainsFunc(cuts, func(cut uint) bool { return cut != 0 })
				ask := func() (said int) {
					for _, n := range c.Up() {
						s := statusAt(t, n)
						said = max(said, s.Servers.Survives)
						if said > truth || isIntact && hasLinkWarning(s) {
							t.Fatalf("with the cuts %05b, %s says %+v and warns %q, want at most %d failures", cuts, n.Name, s.Servers, s.Warnings, truth)
						}
					}
					return said
				}
				ask()

				// No node may forget a cut, not even for a moment, and a restart is no broken link.
				for _, i := range r.Perm(voters) {
					cuts.reboot(c, i, r)
					for range 20 {
						ask()
						time.Sleep(250 * time.Millisecond)
					}
				}
				time.Sleep(time.Minute)

				said := ask()
				if isIntact && said < truth {
					t.Fatalf("without cuts, the cluster is said to survive %d failures, want %d", said, truth)
				}
				if said == 0 {
					return
				}

				// The central node goes first, because the others then need the links that they have not used so far.
				c.Central().Crash()
				for range said - 1 {
					c.Up()[r.IntN(len(c.Up()))].Crash()
				}
				c.Eventually(2*time.Minute, "the remaining nodes accept a change", func() bool { return acceptsChanges(c) })
			})
		})
	}
}

func followersOf(c *Cluster) []*Node {
	central := c.WaitCentral()
	return slices.DeleteFunc(c.Up(), func(n *Node) bool { return n == central })
}

func hasLinkWarning(s api.Status) bool {
	return slices.ContainsFunc(s.Alarms, func(w api.Warning) bool { return w.Code == api.WarnLinkBroken })
}

func TestBrokenLinkBetweenFollowersIsReportedUntilItHeals(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.WaitVoters(3)
		pair := followersOf(c)
		c.Net.Cut(pair[0].Host, pair[1].Host)
		time.Sleep(time.Minute)

		want := fmt.Sprintf("the link between the voters %s and %s is broken", pair[0].Name, pair[1].Name)
		for _, n := range c.Up() {
			if s := statusAt(t, n); s.Servers.Survives != 0 || !strings.Contains(fmt.Sprint(s.Warnings), want) {
				t.Errorf("%s says %+v and warns %q, want no spare voter and %q", n.Name, s.Servers, s.Warnings, want)
			}
		}

		central, err := c.Central().API().Central(t.Context())
		testkit.OK(t, err)
		for _, voter := range *central.Voters {
			isFollower := voter.ID != central.Node.ID
			if voter.Lag == nil || voter.LastContact == nil || (len(voter.CannotReach) == 1) != isFollower {
				t.Errorf("the central node lists %+v, want its lag, its last contact, and one broken link only for a follower", voter)
			}
		}

		c.Net.HealAll()
		c.Eventually(30*time.Second, "the warning ends", func() bool {
			s := statusAt(t, c.Central())
			return !hasLinkWarning(s) && s.Servers.Survives == 1
		})
	})
}

func TestFiveVotersWithTwoSeparateBrokenLinksSurviveTheCentralNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 5)
		c.WaitVoters(5)
		central, others := c.Central(), followersOf(c)
		c.Net.Cut(others[0].Host, others[1].Host)
		c.Net.Cut(others[2].Host, others[3].Host)
		time.Sleep(time.Minute)
		if s := statusAt(t, central); !hasLinkWarning(s) || s.Servers.Survives != 1 {
			t.Errorf("the status is %+v and warns %q, want one spare voter and the links", s.Servers, s.Warnings)
		}

		central.Crash()
		c.Eventually(time.Minute, "another node leads", func() bool { return c.Central() != nil && c.Central() != central })
		time.Sleep(time.Minute)
		_, err := c.WaitCentral().API().SetSetting(t.Context(), "session.idle_timeout", "1h")
		testkit.OK(t, err)
	})
}

func TestBrokenLinkIsKnownAtOnceAfterARestartOfAllNodes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.WaitVoters(3)
		pair := followersOf(c)
		c.Net.Cut(pair[0].Host, pair[1].Host)
		time.Sleep(time.Minute)

		for _, n := range c.Up() {
			n.Stop()
		}
		for _, n := range c.nodes {
			n.Start()
		}
		c.WaitCentral()
		c.Eventually(10*time.Second, "the link is reported again", func() bool { return hasLinkWarning(statusAt(t, c.WaitCentral())) })
	})
}

func TestFollowerWithABrokenLinkCompletesItsPlannedRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) { n.Binary = new(fakeBinary) })
		c.WaitVoters(3)
		pair := followersOf(c)
		c.Net.Cut(pair[0].Host, pair[1].Host)
		time.Sleep(time.Minute)

		began := time.Now()
		_, err := c.Central().API().Restart(t.Context(), pair[0].Name, api.RestartSpec{})
		testkit.OK(t, err)
		_ = pair[0].Ended() // The error asks the supervisor for the restart.
		if took := time.Since(began); took > time.Minute {
			t.Errorf("the agent exits after %s, want at most a minute", took)
		}
	})
}

func TestVoterThatIsDownForAWhileRaisesNoWarningOfItsLinks(t *testing.T) {
	testtier.Cluster(t, "watches a cluster for minutes")
	for name, outage := range map[string]func(*Cluster, *Node) (end func()){
		"stopped": func(_ *Cluster, n *Node) func() { n.Stop(); return n.Start },
		"killed":  func(_ *Cluster, n *Node) func() { n.Crash(); return n.Start },
		"silent":  func(c *Cluster, n *Node) func() { c.Net.Isolate(n.Host); return c.Net.HealAll },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := New(t, 3)
				c.WaitVoters(3)
				victim, witness := followersOf(c)[0], followersOf(c)[1]
				watch := func(d time.Duration) {
					for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
						if s := statusAt(t, witness); hasLinkWarning(s) {
							t.Fatalf("the warnings are %q, want none of a link", s.Warnings)
						}
					}
				}

				for _, away := range []time.Duration{5 * time.Second, 18 * time.Second, 50 * time.Second} {
					end := outage(c, victim)
					watch(away)
					end()
					watch(25 * time.Second)
				}
			})
		})
	}
}

func TestBlockingReadOfTheNodesWakesForAStatusButNotForLoad(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.WaitVoters(3)
		time.Sleep(time.Minute)
		client := c.Central().API()
		blocksFor := func() time.Duration {
			began := time.Now()
			_, err := client.Nodes(t.Context(), api.WaitIndex(1<<40, 30*time.Second))
			testkit.OK(t, err)
			return time.Since(began)
		}

		if d := blocksFor(); d < 30*time.Second {
			t.Errorf("in an idle cluster, the read returns after %s, want 30s", d)
		}
		c.Net.Isolate(followersOf(c)[0].Host)
		if d := blocksFor(); d > 5*time.Second {
			t.Errorf("after a node's failure, the read returns after %s, want at most 5s", d)
		}
	})
}

func TestResumedEventStreamReportsAFailureDuringItsGap(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.WaitVoters(3)
		followersOf(c)[0].Crash()
		time.Sleep(20 * time.Second)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var tables []string
		_ = c.Central().API().Events(ctx, c.Central().Agent.View().Revision(), func(e api.Event) error { // It ends with ctx.
			tables = append(tables, e.Tables...)
			return nil
		})
		if !slices.Equal(tables, []string{"nodes"}) {
			t.Errorf("a stream that resumes at the latest revision reports %q, want nodes", tables)
		}
	})
}
