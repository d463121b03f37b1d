package membership

import (
	"cmp"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// largeBubble is like bubble for a large cluster in which every node has probed all others.
func largeBubble(t *testing.T, n int, fn func(t *testing.T, c *cluster)) {
	t.Helper()
	bubble(t, 0, func(t *testing.T, c *cluster) {
		for range n {
			c.add().large.Store(true)
		}
		for _, nd := range c.nodes {
			nd.start()
		}
		c.settle()
		c.probeAll()
		fn(t, c)
	})
}

// probeAll waits for two whole rounds of probes, and for the rest of the current one.
func (c *cluster) probeAll() {
	synctest.Sleep(3 * time.Duration(len(c.nodes)) * probeInterval)
}

func TestDelayedPacketsCauseFewNewConnections(t *testing.T) {
	testtier.Cluster(t, "it runs sixteen nodes for minutes")
	const lasts = time.Minute
	largeBubble(t, 16, func(t *testing.T, c *cluster) {
		for _, nd := range c.nodes {
			nd.dials.Store(0)
			nd.exchanges.Store(0)
			nd.joins.Store(0)
		}
		c.net.SetDelay(1200 * time.Millisecond)
		time.Sleep(lasts - c.within(lasts, "a suspicion", func() bool { return !c.agree(c.nodes) }))
		periodic := int32(lasts/exchangeInterval) + 1
		for _, nd := range c.nodes {
			if got := nd.dials.Load(); got != 0 {
				t.Errorf("%s opened %d connections for packets, want none", nd.host.Name(), got)
			}
			// Joins go to nodes that were declared failed, at a fixed rate.
			if got, most := nd.exchanges.Load()-nd.joins.Load(), 2*periodic+suspicionBurst; got > most {
				t.Errorf("%s opened %d streams, want at most %d", nd.host.Name(), got, most)
			}
		}
		c.net.SetDelay(0)
		c.settle()
	})
}

func TestPairSharesOneConnectionExceptTowardTheLeader(t *testing.T) {
	const n = 4
	largeBubble(t, n, func(t *testing.T, c *cluster) {
		for _, perPair := range []int{1, 2, 1} {
			for _, nd := range c.nodes {
				nd.allLead.Store(perPair == 2)
			}
			c.probeAll()
			if got, want := c.net.Conns(), perPair*n*(n-1); got != want || !c.agree(c.nodes) {
				t.Errorf("%d connection ends and the peers %v, want %d and all alive", got, c.nodes[0].describe(), want)
			}
		}
	})
}

// An older agent closes a dialed connection when anything arrives on it.
func TestOnlyAnOfferedConnectionThatWorksIsShared(t *testing.T) {
	largeBubble(t, 1, func(t *testing.T, c *cluster) {
		nd, other := c.nodes[0], c.add()
		conn := nd.dialAs(t, other, packetPort)
		for _, step := range []struct {
			name string
			do   func()
			want bool
		}{
			{"without an offer", func() {}, false},
			{"after an offer", func() { _, _ = conn.Write(appendFrame(nil, []byte(offerPacket))) }, true},
			{"during a cut", func() { c.net.Isolate(other.host) }, false},
			{"after the cut", c.net.HealAll, true},
			{"after its end", func() { conn.Close() }, false},
		} {
			step.do()
			synctest.Wait()
			if got := nd.m.transport.pool.offeredBy(other.id) != nil; got != step.want {
				t.Errorf("%s: shared = %t, want %t", step.name, got, step.want)
			}
		}
	})
}

func TestHungConnectionGivesWayToAnOfferedOne(t *testing.T) {
	largeBubble(t, 2, func(t *testing.T, c *cluster) {
		lower := slices.MinFunc(c.nodes, func(a, b *node) int { return cmp.Compare(a.id, b.id) })
		for _, nd := range c.nodes {
			nd.allLead.Store(true) // so that both dial
		}
		c.probeAll()
		lower.allLead.Store(false)
		lower.hang()
		for range 50 {
			time.Sleep(100 * time.Millisecond)
			if score := lower.m.list.GetHealthScore(); score != 0 {
				t.Fatalf("%d probes have failed, want none", score)
			}
		}
	})
}

func TestNewsOpensFewConnections(t *testing.T) {
	testPool(t, func(t *testing.T, b *poolTest) {
		b.pool.large.Store(true)
		for _, p := range alivePeers(50) {
			b.to = b.pool.recipient(endpoint{p.ID, b.to.addr})
			b.send(t, "news")
			synctest.Wait()
		}
		if got, sent := b.dials.Load(), value(t, b.metrics.packets.WithLabelValues(directionOut)); got != minRecipients || sent != 50 {
			t.Errorf("%d packets were sent on %d connections, want 50 on %d", sent, got, minRecipients)
		}
	})
}

func TestLargeClusterHealsAfterPartition(t *testing.T) {
	testtier.Cluster(t, "it runs ten nodes for a minute")
	largeBubble(t, 10, func(t *testing.T, c *cluster) {
		lost, rest := c.nodes[0], c.nodes[1:]
		c.net.Isolate(lost.host)
		c.within(c.failureLimit(), "failed everywhere", func() bool {
			return !slices.ContainsFunc(rest, func(nd *node) bool { return nd.status(lost) != peer.StatusFailed })
		})
		c.net.HealAll()
		c.settle()
	})
}
