package membership

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

func alivePeers(n int) (out []peer.Peer) {
	for i := range n {
		id := peer.ID(fmt.Sprintf("aaaaaaaaaaaaa%c%c%c", 'a'+i/100, 'a'+i/10%10, 'a'+i%10))
		out = append(out, peer.Peer{ID: id, Boot: 1, Addr: fmt.Sprintf("n%d:1", i), Status: peer.StatusAlive})
	}
	return out
}

// A load report is forwarded along rings of 10 to 1,000 nodes. One node forwards nothing, although the others consider it alive.
// The report must still reach all other nodes within RingDelay.
func TestReportsForwardedAlongRingReachEveryNode(t *testing.T) {
	for _, n := range []int{10, 16, 17, 100, 257, 1000} {
		peers := alivePeers(n)
		silent, hops := peers[1].ID, map[peer.ID]int{peers[0].ID: 0}
		for queue := []peer.ID{peers[0].ID}; len(queue) > 0; queue = queue[1:] {
			next := neighbors(peers, queue[0])
			if len(next) > 5 || time.Duration(hops[queue[0]])*forwardEvery > RingDelay {
				t.Fatalf("%d nodes: %d neighbors after %d hops, want at most 5, and no more hops than RingDelay allows",
					n, len(next), hops[queue[0]])
			}
			for _, p := range next {
				if _, seen := hops[p.ID]; !seen && p.ID != silent {
					hops[p.ID], queue = hops[queue[0]]+1, append(queue, p.ID)
				}
			}
		}
		if len(hops) != n-1 {
			t.Errorf("a report reaches %d nodes, want %d", len(hops), n-1)
		}
	}
}

func TestOnlyThreeRingPredecessorsContactASuspectNode(t *testing.T) {
	peers := alivePeers(12)
	peers[1].Status, peers[11].Status = peer.StatusSuspect, peer.StatusFailed
	for i, p := range peers {
		if got := precedes(peers, p.ID, peers[1].ID); got != slices.Contains([]int{9, 10, 0}, i) {
			t.Errorf("precedes for node %d = %t, want %t", i, got, !got)
		}
	}
}

func TestSuspectNodeIsDialedByFewNodes(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	bubble(t, 12, func(t *testing.T, c *cluster) {
		for _, nd := range c.nodes {
			nd.large.Store(true)
			nd.allLead.Store(true) // so that each has its own connection
		}
		time.Sleep(time.Minute) // until each node has probed all others
		suspect, others := c.nodes[0], c.nodes[1:]
		dials := func() (n int) {
			for _, nd := range others {
				for conn := range nd.hung.Range {
					if conn.(net.Conn).RemoteAddr().String() == suspect.advertise {
						n++
					}
				}
			}
			return n
		}
		before := dials()
		time.Sleep(time.Millisecond) // Nothing is sent at this moment, so the cut loses nothing.
		c.net.Isolate(suspect.host)
		for _, nd := range others { // as if memberlist had reported a suspicion
			nd.stopRun()
			nd.ran.Wait()
			seen := slices.Clone(nd.m.Peers())
			seen[slices.IndexFunc(seen, func(p peer.Peer) bool { return p.ID == suspect.id })].Status = peer.StatusSuspect
			nd.m.queried = queried{seen, time.Now()}
			nd.m.refresh(t.Context())
		}
		synctest.Wait()
		c.net.HealAll()
		time.Sleep(time.Minute)
		if got := dials() - before; got != 3 {
			t.Errorf("%d nodes dialed the suspect again, want 3", got)
		}
	})
}

// TestLastingSuspicionIsVerifiedWithAnotherNode checks that a node of a large cluster asks a third node, once, whether it has missed a
// refutation.
func TestLastingSuspicionIsVerifiedWithAnotherNode(t *testing.T) {
	for _, tc := range []struct {
		large bool
		lasts time.Duration
		want  int
	}{{true, 2 * time.Second, 0}, {true, 5 * time.Second, 1}, {true, time.Minute, 1}, {false, time.Minute, 0}} {
		bubble(t, 3, func(t *testing.T, c *cluster) {
			c.settle()
			nd, suspect, third := c.nodes[0], c.nodes[1], c.nodes[2]
			nd.stopRun() // Only the joiner runs from here on, so the suspicion stays.
			nd.ran.Wait()
			seen := slices.Clone(nd.m.Peers())
			p := &seen[slices.IndexFunc(seen, func(p peer.Peer) bool { return p.ID == suspect.id })]
			p.Status, p.Since = peer.StatusSuspect, time.Now()
			nd.m.publish(seen)
			nd.m.reports.onRing.Store(tc.large)
			var asked []peer.ID
			nd.m.cfg.Dial = func(ctx context.Context, to peer.ID, addr string, stream bool) (net.Conn, error) {
				asked = append(asked, to)
				return nd.dial(ctx, to, addr, stream)
			}
			ctx, cancel := context.WithTimeout(t.Context(), tc.lasts)
			defer cancel()
			newJoiner(nd.m).run(ctx)
			if want := slices.Repeat([]peer.ID{third.id}, tc.want); !slices.Equal(asked, want) {
				t.Errorf("%+v: exchanged state with %v, want %v", tc, asked, want)
			}
		})
	}
}

func TestCompoundPacketsFitAndKeepAllReports(t *testing.T) {
	for _, size := range []int{1, smallestReport, maxReport} {
		var reports, got [][]byte
		for i := range 600 {
			reports = append(reports, bytes.Repeat([]byte{byte(i)}, size))
		}
		for _, packet := range compound(reports) {
			if len(packet) > packetSize || !isPlainPacket(packet) {
				t.Fatalf("compound returned a packet of %d bytes that a receiver would drop, want a plain one within packetSize",
					len(packet))
			}
			for _, m := range messagesIn(packet) {
				got = append(got, m[1:])
			}
		}
		if !slices.EqualFunc(reports, got, bytes.Equal) {
			t.Errorf("the packets hold %d reports of %d bytes, want the 600 that were given, unchanged", len(got), size)
		}
	}
}

func TestReportsSpreadWhetherAllOrSomeNodesUseTheRing(t *testing.T) {
	bubble(t, 12, func(t *testing.T, c *cluster) {
		c.settle()
		from, sessions := c.nodes[0], 0
		spreads := func(limit time.Duration, health peer.Health) {
			t.Helper()
			sessions++
			from.m.Report(peer.Load{Engines: []peer.EngineLoad{{Name: "e", Health: health, Sessions: sessions}}})
			c.within(limit, "reported everywhere", func() bool {
				return !slices.ContainsFunc(c.nodes, func(nd *node) bool {
					p, _ := nd.m.Peer(from.id)
					return len(p.Load.Engines) == 0 || p.Load.Engines[0].Sessions != sessions
				})
			})
		}
		for _, large := range []int{12, 6, 0} {
			for i, nd := range c.nodes {
				nd.large.Store(i < large)
			}
			time.Sleep(2 * forwardEvery)
			if large < len(c.nodes) {
				spreads(gossipLimit, peer.Healthy) // random gossip may miss a node, which then has to wait for a state exchange
				continue
			}
			spreads(800*time.Millisecond, peer.Healthy)
			spreads(800*time.Millisecond, peer.Dead)
			if slices.ContainsFunc(c.nodes, func(nd *node) bool { return nd.m.reports.queue.NumQueued() > 0 }) {
				t.Error("a report is in memberlist's queue, want all on the ring")
			}
			spreads(8*forwardEvery, peer.Dead)
		}
	})
}

func TestLargeClusterRefreshesRarelyForLoadChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, peers := &Membership{reports: newReports(Config{Now: time.Now}, nil, nil)}, alivePeers(1000)
		m.peers.Store(&peers)
		for i, want := range []time.Duration{refreshInterval, 5*time.Second - refreshInterval, 5 * time.Second} {
			began := time.Now()
			m.Report(peer.Load{Engines: []peer.EngineLoad{{Name: "e", Health: peer.Healthy, Sessions: i}}})
			if m.awaitRefresh(t.Context()); time.Since(began) != want {
				t.Errorf("report %d was picked up after %v, want %v", i, time.Since(began), want)
			}
		}
	})
}

func TestLargerClusterRefreshesLessOftenAfterStatusChange(t *testing.T) {
	for nodes, want := range map[int]int{3: 51, 100: 20, 1000: 6} {
		synctest.Test(t, func(t *testing.T) {
			m, peers := &Membership{reports: newReports(Config{}, nil, nil), refreshNow: make(chan struct{}, 1)}, alivePeers(nodes)
			m.peers.Store(&peers)
			m.reports.onRing.Store(nodes >= 10)
			m.noteActivity()
			got := 0
			for began := time.Now(); time.Since(began) < 10*time.Second; got++ {
				m.awaitRefresh(t.Context())
			}
			if got != want {
				t.Errorf("%d nodes: %d refreshes in ten seconds, want %d", nodes, got, want)
			}
			if m.noteActivity(); nodes >= 10 && len(m.refreshNow) == 0 {
				t.Errorf("%d nodes: the next change triggered no refresh, want one at once", nodes)
			}
		})
	}
}

func TestLargeClusterLimitsNumberOfIdleSenders(t *testing.T) {
	testPool(t, func(t *testing.T, b *poolTest) {
		b.pool.large.Store(true)
		for range 2 {
			for _, p := range alivePeers(200) {
				b.to = endpoint{p.ID, "10.0.0.2:2"}
				b.send(t, "probe")
			}
			for _, step := range []struct {
				after time.Duration
				want  int
			}{{surplusIdle + time.Second, keptSenders}, {keptIdle - time.Minute, keptSenders}, {time.Minute, 0}} {
				time.Sleep(step.after)
				b.pool.mu.Lock()
				if n := len(b.pool.senders); n != step.want {
					t.Errorf("%d senders after another %v, want %d", n, step.after, step.want)
				}
				b.pool.mu.Unlock()
			}
		}
	})
}

// BenchmarkGoalThousandNodes measures this package's share of the 20 ms per second that periodic work may take with 1,000 nodes.
func BenchmarkGoalThousandNodes(b *testing.B) {
	const seconds, goal = 150, 8 * time.Millisecond
	var contacts []string
	var states []nodeState
	peers := alivePeers(1000)
	for _, p := range peers {
		contacts = append(contacts, p.Addr)
		states = append(states, nodeState{nodeName(p.ID, 1), net.IPv4zero, 1, encodeMeta(meta{Addr: p.Addr}), memberlist.StateAlive})
	}
	m := &Membership{cfg: Config{Contacts: func() []string { return contacts }}, reports: newReports(Config{}, nil, nil)}
	j := newJoiner(m)
	for b.Loop() {
		for second := range seconds {
			if second%5 == 0 {
				next := merge(peers, peersFromStates(states), m.reports.load, time.Now())
				transitions(peers, next)
				m.peers.Store(&next)
			}
			if second%15 == 0 {
				j.round(b.Context())
			}
			j.newcomers()
			neighbors(peers, peers[0].ID)
		}
	}
	took := b.Elapsed() / time.Duration(b.N*seconds)
	if b.ReportMetric(took.Seconds()*1000, "ms/s"); took > goal {
		b.Errorf("%v per second, want at most %v", took, goal)
	}
}

func TestOnlyAnIdleNonvoterOfALargeClusterReportsLessOften(t *testing.T) {
	idle := func(i int) peer.Load { return peer.Load{CPUPermille: i % 3} }
	for name, tc := range map[string]struct {
		small, votes bool
		load         func(second int) peer.Load
		want         int
	}{
		"idle":          {load: idle, want: 3},
		"voter":         {votes: true, load: idle, want: 12},
		"small cluster": {small: true, load: idle, want: 12},
		"rising CPU":    {load: func(i int) peer.Load { return peer.Load{CPUPermille: 30 * i} }, want: 6},
		"memory":        {load: func(i int) peer.Load { return peer.Load{MemFreeBytes: uint64(i), MemTotalBytes: 12} }, want: 12},
		"requests":      {load: func(i int) peer.Load { return peer.Load{Minute: peer.Minute{Requests: i}} }, want: 12},
		"sessions":      {load: func(i int) peer.Load { return peer.Load{Engines: []peer.EngineLoad{{Name: "e", Sessions: i}}} }, want: 12},
	} {
		m, err := newMetrics(nil)
		testkit.OK(t, err)
		now := time.Unix(1e9, 0)
		cfg := Config{Self: ownID, Boot: 1, Now: func() time.Time { return now }, Votes: func() bool { return tc.votes }}
		r := newReports(cfg, func() int { return 40 }, m)
		r.onRing.Store(!tc.small)
		for second := range 12 {
			r.publish(tc.load(second))
			r.queueOwn()
			now = now.Add(time.Second)
		}
		if got := value(t, m.reportsSent); got != tc.want {
			t.Errorf("%s: %d reports in 12 seconds, want %d", name, got, tc.want)
		}
	}
}
