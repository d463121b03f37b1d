package membership

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

func (c *cluster) forgetContacts(nd *node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	nd.contacts = nil
}

func TestLargeClusterDialsOneNewcomerAtATime(t *testing.T) {
	largeBubble(t, 3, func(t *testing.T, c *cluster) {
		const watched = 2 * joinInterval / 3
		nd := c.nodes[0]
		before := nd.exchanges.Load()
		for range 30 {
			c.add()
		}
		time.Sleep(watched)

		// The periodic round may try the same ones again, and memberlist has an exchange of its own.
		most := int32(2*watched/newcomerDelay + 1)
		if got := nd.exchanges.Load() - before; got == 0 || got > most {
			t.Errorf("30 new contacts caused %d dials in %v, want 1 to %d", got, watched, most)
		}
	})
}

func TestLargeClusterFindsANewcomerThatDoesNotAnnounceItself(t *testing.T) {
	largeBubble(t, 3, func(t *testing.T, c *cluster) {
		silent := c.add()
		c.forgetContacts(silent)
		silent.start()
		c.within(newcomerDelay+2*contactCheckInterval, "newcomer listed", func() bool {
			return slices.ContainsFunc(c.nodes[:3], func(nd *node) bool { return nd.status(silent) == peer.StatusAlive })
		})
	})
}

// A round must not leave failed nodes to gossip, or a partition with many nodes down would heal slowly.
func TestLargeClusterRetriesEveryFailedNodeInEachRound(t *testing.T) {
	largeBubble(t, 2, func(t *testing.T, c *cluster) {
		const down = 6
		for range down {
			c.add().start()
		}
		c.settle()
		time.Sleep(2 * contactCheckInterval)
		for _, nd := range c.nodes[2:] {
			nd.kill()
		}
		nd := c.nodes[0]
		c.within(down*c.failureLimit(), "all failed", func() bool {
			return !slices.ContainsFunc(c.nodes[2:], func(other *node) bool { return nd.status(other) != peer.StatusFailed })
		})

		before := nd.exchanges.Load()
		time.Sleep(joinInterval + contactCheckInterval)
		if got := nd.exchanges.Load() - before; got < down {
			t.Errorf("%d dials in one round, want one for each of the %d failed nodes", got, down)
		}
	})
}

func TestLargeClusterListsJoinsInBatchesAndOtherChangesAtOnce(t *testing.T) {
	const nodes, interval = 100, 100 * refreshPerNode
	for name, tc := range map[string]struct {
		note func(*Membership)
		want time.Duration
	}{
		"a join":         {func(m *Membership) { m.noteJoin("zzzzzzzzzzzzzzzz", 1) }, interval},
		"a restart":      {func(m *Membership) { m.noteJoin("zzzzzzzzzzzzzzzz", 2) }, 0},
		"news of a join": {func(m *Membership) { m.noteGossip([]byte{typeAlive, 0}) }, idleInterval},
		"a return":       {func(m *Membership) { m.noteJoin(m.Peers()[1].ID, 1) }, 0},
		"a suspicion":    {func(m *Membership) { m.noteGossip([]byte{typeSuspect, 0}) }, 0},
		"a failure":      {func(m *Membership) { m.noteGossip([]byte{typeDead, 0}) }, 0},
		"a refutation": {func(m *Membership) {
			m.Peers()[1].Status = peer.StatusSuspect
			m.noteGossip([]byte{typeAlive, 0})
		}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := &Membership{reports: newReports(Config{}, nil, nil), refreshNow: make(chan struct{}, 1), joined: make(chan struct{}, 1)}
			m.peers.Store(new(alivePeers(nodes)))
			m.reports.onRing.Store(true)
			began := time.Now()
			m.queried.at = began

			tc.note(m)
			m.awaitRefresh(t.Context())
			if got := time.Since(began); got != tc.want {
				t.Errorf("%s caused a refresh after %v, want %v", name, got, tc.want)
			}
		})
	}
}

// While a node joins, its reports take the ring, on which the other nodes of a small cluster do not pass them on.
func TestJoiningNodeGossipsItsReportOnceItsClusterTurnsOutSmall(t *testing.T) {
	bubble(t, 2, func(t *testing.T, c *cluster) {
		c.settle()
		nd := c.add()
		nd.getsState = make(chan struct{})
		nd.start()
		c.settle()
		nd.m.Report(peer.Load{CPUPermille: 7})
		synctest.Sleep(forwardEvery + urgentPause/2)
		if sent := value(t, nd.m.metrics.reportsSent); sent != 1 || !nd.m.transport.pool.large.Load() {
			t.Fatalf("the joining node has sent %d reports, want one, as in a large cluster", sent)
		}

		due := nd.m.reports.nextSend
		close(nd.getsState)
		synctest.Wait()
		if queued := nd.m.reports.queue.NumQueued(); queued != 1 || nd.m.reports.onRing.Load() {
			t.Errorf("%d reports are queued for gossip, want the node's own, and the ring left", queued)
		}
		if got := nd.m.reports.nextSend; !got.Equal(due) {
			t.Errorf("the next report is due at %v, want it still at %v", got, due)
		}
	})
}

func TestJoiningNodeContactsNobodyUntilItHasTheStateOrHasWaitedLongEnough(t *testing.T) {
	for _, arrives := range []time.Duration{10 * time.Second, time.Hour} {
		bubble(t, 0, func(t *testing.T, c *cluster) {
			const limit = time.Minute
			c.add()
			nd := c.add()
			nd.getsState = make(chan struct{})
			nd.stateWait = limit
			defer time.AfterFunc(arrives, func() { close(nd.getsState) }).Stop()

			nd.start()
			took := c.within(2*limit, "contact", func() bool { return nd.exchanges.Load() > 0 })
			if want := min(arrives, limit); took < want || took > want+time.Second {
				t.Errorf("with a state after %v, the first contact came after %v, want %v", arrives, took, want)
			}
		})
	}
}
