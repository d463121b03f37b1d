package clustertest

import (
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/fsm"
)

// followers returns the running voters other than the central node, or the non-voters.
func (c *Cluster) followers(voting bool) []*Node {
	st := c.WaitCentral().Agent.Status()
	return slices.DeleteFunc(c.Up(), func(n *Node) bool { return n.ID() == st.Leader || slices.Contains(st.Voters, n.ID()) != voting })
}

// checkIdleAndRevocation checks that the idle central node sends fewer than most messages per second, and that all nodes learn of a
// revoked token quickly.
func (c *Cluster) checkIdleAndRevocation(most int64) {
	c.T.Helper()
	const seconds = 10
	t, central := c.T, c.WaitCentral()
	c.Net.SetDelay(time.Millisecond)
	var sent atomic.Int64
	for _, n := range c.nodes {
		if n != central {
			c.Net.SetLate(central.Host, n.Host, func() time.Duration { sent.Add(1); return 0 })
		}
	}
	time.Sleep(seconds * time.Second)
	rate := sent.Load() / seconds
	if rate == 0 || rate >= most {
		t.Errorf("the idle central node sends %d messages per second, want fewer than %d", rate, most)
	}
	token, err := central.API().CreateToken(t.Context(), api.TokenSpec{Name: "lost", Role: "runner"})
	testkit.OK(t, err)
	// Right after a write, non-voters would get an ordinary write only after almost half a second. The revocation must be faster.
	time.Sleep(pollEvery)
	began := time.Now()
	_, err = central.API().RevokeToken(t.Context(), token.ID)
	testkit.OK(t, err)
	c.Eventually(200*time.Millisecond-pollEvery-time.Since(began), "revocation on every node", func() bool {
		return !slices.ContainsFunc(c.nodes, func(n *Node) bool {
			row := n.Agent.View().Token(token.ID)
			return row == nil || row.Revoked == 0
		})
	})
	t.Logf("%d messages per second; revoked everywhere within %v", rate, time.Since(began))
}

func TestHundredIdleNodesSendFewMessagesAndRevokeTokensQuickly(t *testing.T) {
	testtier.Slow(t, "it runs 100 agents")
	testtier.SkipUnderRace(t, "100 agents need too much memory")
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 100, func(n *Node) { n.Config.Cluster.ElectionTimeout = consensus.DefaultElection })
		time.Sleep(10 * time.Second) // gossip about the joins ends
		c.checkIdleAndRevocation(120)
	})
}

func TestTwelveNodesStayHealthyWithRareHeartbeatsToNonVoters(t *testing.T) {
	testtier.Slow(t, "it runs twelve agents")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 12)
		central := c.WaitCentral()
		term := central.Agent.Status().Term
		c.checkIdleAndRevocation(60)

		// Non-voters see a healthy cluster, although they get few heartbeats.
		for range 6 {
			time.Sleep(900 * time.Millisecond)
			if w, err := c.followers(false)[0].API().Warnings(t.Context()); err != nil || w.Stale || len(w.Items) > 0 {
				t.Fatalf("warnings on a non-voter: %+v, %v; want a fresh, empty list", w, err)
			}
		}
		if lines, _ := runDoctor(t, c.followers(false)[0]); verdicts(lines)["quorum"] != api.VerdictOK {
			t.Errorf("the doctor of a non-voter says %+v, want a quorum", lines)
		}

		// A lost voter is replaced without an election.
		lost := c.followers(true)[0]
		lost.Crash()
		testkit.OK(t, central.API().RemoveNode(t.Context(), lost.Name, false))
		c.WaitVoters(5)
		c.Settle()
		if st := central.Agent.Status(); st.Term != term || !st.IsLeader || len(c.followers(true)) != 4 {
			t.Errorf("replacing a voter in term %d led to %+v, want the same term and five voters", term, st)
		}
	})
}

func TestUnreachableCentralNodeOfALargeClusterGivesUpItsRole(t *testing.T) {
	testtier.Slow(t, "it runs ten agents for a minute")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 10)
		old := c.WaitCentral()
		c.makeUnreachable(old)
		c.Eventually(2*time.Minute, "end of its role", func() bool { return !old.Agent.Status().IsLeader })
		set(t, c.WaitCentral(old), "session.scope", "document")
	})
}

func TestHealthyJoinsLogNoWarning(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := new(logLines)
		New(t, 4, func(n *Node) { n.Log = log }).Settle()
		if !log.has(0, "node joined") {
			t.Fatal("the log has no join, want three")
		}
		log.mu.Lock()
		defer log.mu.Unlock()
		for _, line := range log.all {
			if strings.Contains(line, `"level":"warn"`) || strings.Contains(line, `"level":"error"`) {
				t.Errorf("an agent logged %s, want no warning or error", line)
			}
		}
	})
}

func TestNonVoterRemovesAVoterOnlyIfTheOthersRespond(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 4)
		voters, at := c.followers(true), c.followers(false)[0]
		at.Stop() // A node that has just joined may still have pulse connections to all voters.
		at.Start()
		c.Settle()
		voters[0].Crash()
		if err := at.API().RemoveNode(t.Context(), voters[1].Name, false); err == nil || !strings.Contains(err.Error(), "1 of 2 voters") {
			t.Fatalf("removing a needed voter = %v, want a refusal that counts 1 of 2 voters", err)
		}
		testkit.OK(t, at.API().RemoveNode(t.Context(), voters[0].Name, false))
	})
}

// A partitioned non-voter trusts its leader for 15 s. That must not let it hand out a seat or confirm a read.
func TestPartitionedNonVoterGrantsNoSeatAndConfirmsNoRead(t *testing.T) {
	testtier.Slow(t, "it runs twelve agents for two minutes")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 12, func(n *Node) { n.Delay = func(string) time.Duration { return 40 * time.Second } })
		central, cut := c.WaitCentral(), c.followers(false)[0]
		ctx, client, term := t.Context(), central.API(), central.Agent.Status().Term
		c.license("NUMBER_OF_CLUSTER_NODES;12\nSESSION_CALS;1")
		_, err := client.PutTask(ctx, "long", api.TaskSpec{Document: "sales", Triggers: []string{"external"}})
		testkit.OK(t, err)
		var runs []api.Occurrence
		run := func(lasts time.Duration) {
			o, err := client.RunTaskOn(ctx, "long", cut.Name, nil)
			if runs = append(runs, o); err != nil {
				t.Fatal(err)
			}
			time.Sleep(lasts)
		}

		// One run finishes on the non-voter, and a second one is in progress when it is cut off.
		c.followers(true)[0].Crash() // a non-voter replaces this voter after a minute
		run(45 * time.Second)
		run(2 * time.Second)
		for _, n := range c.nodes {
			if n != cut {
				c.Net.Cut(n.Host, cut.Host)
			}
		}

		// Only the majority confirms reads and grants the seat.
		if s, err := cut.API().Setting(ctx, "session.scope"); err == nil && !s.Stale {
			t.Error("the partitioned node confirmed a read, want an error or a stale result")
		}
		if r := c.NewBrowser(cut).Get("/doc/sales"); r.err != nil || r.status == http.StatusOK {
			t.Errorf("a new user at the partitioned node: %v, want a refusal", r)
		}
		c.NewBrowser(nil).mustGet(http.StatusOK, central)
		time.Sleep(50 * time.Second)
		for i, r := range runs {
			if o, err := client.Occurrence(ctx, r.ID); err != nil || (o.State == string(fsm.OccurrenceSucceeded)) != (i == 0) {
				t.Errorf("run %d: %+v, %v; want only the first to succeed", i, o, err)
			}
		}
		if st := central.Agent.Status(); st.Term != term || len(c.followers(true)) != 4 || cut.Agent.Status().Quorum() {
			t.Errorf("the central node of term %d has %+v, want the same term and five voters; the partitioned one has %+v, want no quorum",
				term, st, cut.Agent.Status())
		}
	})
}
