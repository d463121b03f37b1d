package membership

import (
	"bytes"
	"crypto/ecdh"
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
	port "github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/memnet"
)

// udpPort differs from packetPort, on which the harness listens instead of a cluster port.
const udpPort = "14749"

type onUDPPort struct{ *port.Datagrams }

func (d onUDPPort) Send(to peer.ID, boot uint64, addr string, payload []byte) {
	d.Datagrams.Send(to, boot, strings.Replace(addr, packetPort, udpPort, 1), payload)
}

// addDatagrams gives a node the real datagrams of package transport.
func (nd *node) addDatagrams(cfg *Config) {
	var err error
	nd.port, err = port.Open(nd.c.t.Context(), port.Config{Network: nd.host, Addr: ":" + udpPort, Log: zerolog.Nop()})
	testkit.OK(nd.c.t, err)

	cfg.WantsDatagrams = nd.wantsUDP.Load
	cfg.StoredAddress = func(id peer.ID) string { return nd.c.byID(id).advertise }
	cfg.Log = zerolog.New(probeCounter{nd})
	cfg.Datagrams = onUDPPort{nd.port.Datagrams(port.DatagramConfig{
		Self: nd.id, Boot: nd.boot, Cluster: "test",
		KeyOf: func(id peer.ID) []byte {
			if key := nd.c.byID(id).key; key != nil {
				return key.PublicKey().Bytes()
			}
			return bytes.Repeat([]byte{9}, 32) // An older agent has a key too.
		},
		Agree: func(public []byte) ([]byte, error) {
			theirs, _ := ecdh.X25519().NewPublicKey(public)
			return nd.key.ECDH(theirs)
		},
	})}
}

func (c *cluster) byID(id peer.ID) *node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[slices.IndexFunc(c.nodes, func(nd *node) bool { return nd.id == id })]
}

// probeCounter counts the failed probes in a node's log.
type probeCounter struct{ *node }

func (p probeCounter) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("no acks received")) {
		p.failedProbes.Add(1)
	}
	return len(line), nil
}

// udpBubble is like bubble for a large cluster that wants datagrams. prepare is called before the nodes start.
func udpBubble(t *testing.T, n int, prepare, fn func(c *cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stop()
		c.net.SetDelay(time.Millisecond)
		for range n {
			nd := c.add()
			nd.large.Store(true)
			nd.wantsUDP.Store(true)

			var err error
			nd.key, err = ecdh.X25519().GenerateKey(rand.Reader)
			testkit.OK(t, err)
		}
		if prepare != nil {
			prepare(c)
		}

		// Agents do not probe in step.
		for _, nd := range c.nodes {
			nd.start()
			nd.m.Report(peer.Load{})
			time.Sleep(probeInterval / time.Duration(n))
		}
		c.settle()
		fn(c)
	})
}

// awaitDatagrams waits until all running nodes use only datagrams.
func (c *cluster) awaitDatagrams() {
	c.t.Helper()
	c.within(2*lastRetry, "datagrams between all nodes", func() bool {
		return !slices.ContainsFunc(c.running(), func(nd *node) bool { return len(nd.m.Ways().ByConnection) > 0 })
	})
}

// watch lets time pass, and fails the test if a node is listed as failed, or as suspect after the grace period.
func (c *cluster) watch(d, grace time.Duration) {
	c.t.Helper()
	for began := time.Now(); time.Since(began) < d; time.Sleep(200 * time.Millisecond) {
		for _, nd := range c.running() {
			for _, p := range nd.m.Peers() {
				isTolerated := p.Status == peer.StatusSuspect && time.Since(began) < grace
				if p.Status != peer.StatusAlive && !isTolerated {
					c.t.Fatalf("after %v, %s lists %s as %s, want alive", time.Since(began), nd.host.Name(), p.Name, p.Status)
				}
			}
		}
	}
}

func (c *cluster) total(counter func(*node) int32) (sum int) {
	for _, nd := range c.nodes {
		sum += int(counter(nd))
	}
	return sum
}

func (c *cluster) packetDials() int { return c.total(func(nd *node) int32 { return nd.dials.Load() }) }

type udpFilter = func(memnet.Datagram) (passes bool, delay time.Duration)

// udpBlock is a way in which a network drops UDP. chosen is a random set of hosts, and one is among them.
type udpBlock struct {
	name  string
	drops func(d memnet.Datagram, one *memnet.Host, chosen map[*memnet.Host]bool) bool
}

func udpBlocks() []udpBlock {
	type hosts = map[*memnet.Host]bool
	opened := map[[2]netip.AddrPort]time.Time{}
	return []udpBlock{
		{"everywhere", func(memnet.Datagram, *memnet.Host, hosts) bool { return true }},
		{"for one node", func(d memnet.Datagram, one *memnet.Host, _ hosts) bool { return d.From == one || d.To == one }},
		{"to one node", func(d memnet.Datagram, one *memnet.Host, _ hosts) bool { return d.To == one }},
		{"from one node", func(d memnet.Datagram, one *memnet.Host, _ hosts) bool { return d.From == one }},
		{"between groups", func(d memnet.Datagram, _ *memnet.Host, chosen hosts) bool { return chosen[d.From] != chosen[d.To] }},
		{"into a group", func(d memnet.Datagram, _ *memnet.Host, chosen hosts) bool { return !chosen[d.From] && chosen[d.To] }},
		{"above 1280 bytes", func(d memnet.Datagram, _ *memnet.Host, _ hosts) bool { return len(d.Data)+48 > 1280 }},
		{"by stateful firewalls", func(d memnet.Datagram, _ *memnet.Host, chosen hosts) bool {
			opened[[2]netip.AddrPort{d.Source, d.Destination}] = time.Now()
			isSolicited := time.Since(opened[[2]netip.AddrPort{d.Destination, d.Source}]) < 30*time.Second
			return chosen[d.To] && !isSolicited
		}},
	}
}

// filter returns a filter that applies the block to random nodes, and reorders the datagrams that pass.
func (b udpBlock) filter(c *cluster, rng *mathrand.Rand) udpFilter {
	order, chosen := rng.Perm(len(c.nodes)), map[*memnet.Host]bool{}
	for _, i := range order[:1+rng.IntN(len(order)-1)] {
		chosen[c.nodes[i].host] = true
	}

	one := c.nodes[order[0]].host
	return func(d memnet.Datagram) (bool, time.Duration) {
		return !b.drops(d, one, chosen), time.Duration(rng.IntN(5)) * time.Millisecond
	}
}

// TestBlockedUDPFailsNoNode draws the nodes that a block affects, whether it exists from the start or begins later, and a
// real failure during it.
func TestBlockedUDPFailsNoNode(t *testing.T) {
	blocks := len(udpBlocks())
	for seed := range testtier.Size(blocks, 8*blocks) {
		block, rng := udpBlocks()[seed%blocks], mathrand.New(mathrand.NewPCG(uint64(seed), 142))
		fromStart := rng.IntN(3) == 0

		t.Run(fmt.Sprintf("%s, seed %d", block.name, seed), func(t *testing.T) {
			t.Parallel()
			begin := func(c *cluster) { c.net.SetDatagramFilter(block.filter(c, rng)) }
			prepare := begin
			if !fromStart {
				prepare = nil
			}

			udpBubble(t, testtier.Size(10, DatagramsFrom), prepare, func(c *cluster) {
				if !fromStart {
					c.awaitDatagrams()
					c.overloadBriefly()
					time.Sleep(time.Duration(rng.Int64N(int64(2 * overloadLasts))))
					begin(c)
				}
				c.watch(time.Duration(len(c.nodes)+30)*time.Second, 10*time.Second)

				c.loseANode(rng)

				c.net.SetDatagramFilter(nil)
				c.awaitDatagrams()
			})
		})
	}
}

// overloadBriefly makes acks late, but fails no probe.
func (c *cluster) overloadBriefly() {
	c.net.SetDelay(resendAfter * 3 / 5)
	time.Sleep(3 * probeInterval)
	c.net.SetDelay(time.Millisecond)
}

// loseANode kills or isolates a random node, waits until all others list it as failed, and brings it back.
func (c *cluster) loseANode(rng *mathrand.Rand) {
	c.t.Helper()
	lost, isKilled := c.nodes[rng.IntN(len(c.nodes))], rng.IntN(2) == 0
	if isKilled {
		lost.kill()
	} else {
		c.net.Isolate(lost.host)
	}
	c.within(c.failureLimit(), "all list the node as failed", func() bool {
		return !slices.ContainsFunc(c.nodes, func(nd *node) bool { return nd != lost && nd.status(lost) != peer.StatusFailed })
	})

	if isKilled {
		lost.boot++
		lost.start()
	}
	c.net.HealAll()
	c.settle()
}

func TestNodeThatTheLeaderReportsIsJudgedByItsConnections(t *testing.T) {
	udpBubble(t, 10, nil, func(c *cluster) {
		c.awaitDatagrams()
		reporter, slow := c.nodes[0], c.nodes[1]
		reporter.m.Report(peer.Load{Unreachable: []peer.ID{slow.id}})
		c.watch(5*time.Second, 0)
		c.awaitDatagrams() // A follower's report does not count.

		// A node whose TCP works after all stays alive, also across a restart.
		for _, nd := range c.nodes {
			nd.allLead.Store(true)
		}
		c.within(2*maintainEvery, "the node is barred", func() bool { return slices.Contains(reporter.m.Ways().ByConnection, slow.id) })
		slow.kill()
		slow.boot++
		slow.start()
		c.settle()
		c.watch(20*time.Second, 5*time.Second)

		// Without TCP it fails, and takes no other node with it.
		c.net.FilterTCP(slow.host, true)
		c.within(c.failureLimit(), "the failure", func() bool { return reporter.status(slow) == peer.StatusFailed })
		for _, p := range reporter.m.Peers() {
			if p.ID != slow.id && p.Status == peer.StatusFailed {
				t.Errorf("%s is listed as failed, want only %s", p.Name, slow.host.Name())
			}
		}
		c.net.HealAll()
	})
}

func TestReportThatFitsNoDatagramKeepsItsConnections(t *testing.T) {
	udpBubble(t, 10, nil, func(c *cluster) {
		c.awaitDatagrams()
		var documents []string
		for i := range 40 {
			documents = append(documents, fmt.Sprintf("%060d", i))
		}

		dials := 0
		for round := range 3 {
			dials = c.packetDials()
			c.nodes[0].m.Report(peer.Load{Engines: []peer.EngineLoad{{Name: "e", Sessions: round, Documents: documents}}})
			c.watch(4*surplusIdle, 0)
			if p, _ := c.nodes[5].m.Peer(c.nodes[0].id); len(p.Load.Engines) != 1 || p.Load.Engines[0].Sessions != round {
				t.Fatalf("round %d: another node has the load %+v, want the large report", round, p.Load)
			}
		}
		if got := c.packetDials() - dials; got >= len(c.nodes) {
			t.Errorf("the third large report cost %d dials, want the ring's connections to be kept", got)
		}
	})
}

func TestBlockInACalmClusterCausesNoSuspicionAndEndsAllProofs(t *testing.T) {
	udpBubble(t, 10, nil, func(c *cluster) {
		c.awaitDatagrams()
		time.Sleep(2 * overloadLasts)

		c.net.SetDatagramFilter(func(memnet.Datagram) (bool, time.Duration) { return false, 0 })
		c.watch(2*blockedLimit+3*maintainEvery+probeInterval, 0)
		for _, nd := range c.nodes {
			if w := nd.m.Ways(); w.ByDatagram > 0 {
				t.Errorf("%s still sends datagrams to %d nodes, want all paths checked after the first block", nd.host.Name(), w.ByDatagram)
			}
		}
	})
}

func TestIdleNodesWithDatagramsKeepNoConnections(t *testing.T) {
	udpBubble(t, 10, nil, func(c *cluster) {
		c.awaitDatagrams()
		time.Sleep(2 * surplusIdle)

		dials := c.packetDials()
		c.nodes[0].m.Report(peer.Load{CPUPermille: 777})
		c.watch(time.Minute, 0)
		if got := c.packetDials() - dials; got > 0 {
			t.Errorf("an idle cluster dialed %d times for packets, want never", got)
		}

		for _, nd := range c.nodes {
			if p, _ := nd.m.Peer(c.nodes[0].id); p.Load.CPUPermille != 777 {
				t.Errorf("%s has the load %d, want the report that the datagrams carried", nd.host.Name(), p.Load.CPUPermille)
			}
		}
		c.within(exchangeInterval, "no connection is open", func() bool { return c.net.Conns() == 0 })
	})
}

func TestSmallClusterOpensNoUDPPortAndALargeOneStopsWhenItShrinks(t *testing.T) {
	sent := 0
	setWanted := func(c *cluster, on bool) {
		for _, nd := range c.nodes {
			nd.wantsUDP.Store(on)
		}
	}

	udpBubble(t, 4, func(c *cluster) { setWanted(c, false) }, func(c *cluster) {
		c.watch(10*time.Second, 0)
		if open := c.nodes[0].host.Sockets(); open > 0 {
			t.Errorf("a node of a small cluster has %d UDP sockets, want none", open)
		}

		setWanted(c, true)
		c.awaitDatagrams()

		setWanted(c, false)
		c.watch(2*maintainEvery, 0)
		c.net.SetDatagramFilter(func(memnet.Datagram) (bool, time.Duration) { sent++; return true, 0 })
		c.watch(20*time.Second, 0)
		c.net.SetDatagramFilter(nil)
		if sent > 0 {
			t.Errorf("a cluster that has shrunk sent %d datagrams, want none", sent)
		}
	})
}

func TestNodesWithoutDatagramsGetConnections(t *testing.T) {
	var taken net.PacketConn
	prepare := func(c *cluster) {
		c.nodes[0].key = nil // an older agent, or one with cluster.tcp_only

		var err error
		taken, err = c.nodes[1].host.ListenPacket(t.Context(), ":"+udpPort)
		testkit.OK(t, err)
	}

	udpBubble(t, 10, prepare, func(c *cluster) {
		c.watch(30*time.Second, 0)
		if w := c.nodes[2].m.Ways(); w.ByDatagram != 7 || len(w.ByConnection) != 2 {
			t.Errorf("the ways of another node are %+v, want connections to two nodes and datagrams to seven", w)
		}
		if w := c.nodes[1].m.Ways(); w.Err == nil || w.ByDatagram > 0 {
			t.Errorf("the ways of a node whose port is taken are %+v, want that error", w)
		}

		testkit.OK(t, taken.Close())
		c.within(bindEvery+2*maintainEvery, "the port is open", func() bool { return c.nodes[1].m.Ways().ByDatagram == 8 })
	})
}

func TestDatagramsFollowANameAndARestart(t *testing.T) {
	byName := func(c *cluster) { c.nodes[0].advertise = net.JoinHostPort(c.nodes[0].host.Name(), packetPort) }
	udpBubble(t, 4, byName, func(c *cluster) {
		c.awaitDatagrams()

		nd := c.nodes[0]
		nd.kill()
		nd.host.SetIP("10.0.0.99")
		nd.boot++
		nd.start()
		c.settle()
		c.awaitDatagrams()
		c.watch(10*time.Second, 0)
	})
}

func TestOverloadCausesAtMostOneDialForEachFailedProbe(t *testing.T) {
	udpBubble(t, 12, nil, func(c *cluster) {
		c.awaitDatagrams()
		time.Sleep(2 * overloadLasts)

		// Everything is late, some probes fail, and nothing is lost.
		dials, rng := c.packetDials(), mathrand.New(mathrand.NewPCG(1, 2))
		var drawing sync.Mutex
		late := func() time.Duration {
			drawing.Lock()
			defer drawing.Unlock()
			return time.Duration(150+rng.IntN(900)) * time.Millisecond
		}
		for _, from := range c.nodes {
			for _, to := range c.nodes {
				c.net.SetLate(from.host, to.host, late)
			}
		}
		time.Sleep(time.Minute)

		// Each node may dial once before it has noticed the overload.
		dials = c.packetDials() - dials
		failed := c.total(func(nd *node) int32 { return nd.failedProbes.Load() })
		t.Logf("%d dials, %d failed probes", dials, failed)
		if failed == 0 || dials > failed+len(c.nodes) {
			t.Errorf("the nodes dialed %d times for %d failed probes, want some failures, and no more dials", dials, failed)
		}
	})
}

func TestFailuresAndHealingAreNoticedAsFastWithDatagrams(t *testing.T) {
	testtier.Cluster(t, "it runs many clusters")
	trial := func(wantsUDP bool) (failed, healed time.Duration) {
		prepare := func(c *cluster) {
			for _, nd := range c.nodes {
				nd.wantsUDP.Store(wantsUDP)
			}
		}
		udpBubble(t, 10, prepare, func(c *cluster) {
			time.Sleep(2 * overloadLasts)
			lost := c.nodes[0]
			c.net.Isolate(lost.host)
			failed = c.within(c.failureLimit(), "the failure", func() bool { return c.nodes[1].status(lost) == peer.StatusFailed })

			time.Sleep(time.Minute)
			c.net.HealAll()
			healed = c.settle()
		})
		return failed, healed
	}

	var failed, healed [2][]time.Duration
	for range 11 {
		for i, wantsUDP := range []bool{false, true} {
			f, h := trial(wantsUDP)
			failed[i] = append(failed[i], f)
			healed[i] = append(healed[i], h)
		}
	}

	median := func(all []time.Duration) time.Duration { return slices.Sorted(slices.Values(all))[len(all)/2] }
	t.Logf("failed after %v and %v, healed after %v and %v", median(failed[0]), median(failed[1]), median(healed[0]), median(healed[1]))
	checkMedian(t, "noticing a failure", failed[1], median(failed[0])+3*probeInterval) // The first probe comes at a random time.
	checkMedian(t, "healing", healed[1], median(healed[0])+joinInterval)
}

func TestChoiceOfWay(t *testing.T) {
	seven, eight, now := probe{7, true}, probe{8, true}, time.Now()
	ordinary, response := sending{fits: true}, sending{fits: true, responds: seven}
	busy, busyProbe := sending{fits: true, isBusy: true, now: now}, sending{fits: true, isBusy: true, isOwnProbe: true, now: now}

	for name, c := range map[string]struct {
		path    path
		sending sending
		want    way
	}{
		"unproven":                    {path{}, ordinary, byConnection},
		"proven":                      {path{proven: true}, ordinary, byDatagram},
		"too large":                   {path{proven: true}, sending{}, byConnection},
		"unreachable by TCP":          {path{proven: true, barred: true}, ordinary, byConnection},
		"response to such a node":     {path{proven: true, barred: true, owedByDatagram: seven}, response, byDatagram},
		"response to a connection":    {path{proven: true, owedByConnection: seven}, response, byConnection},
		"response to a datagram":      {path{owedByDatagram: seven}, response, byDatagram},
		"response to a repeated ping": {path{proven: true, owedByDatagram: seven, owedByConnection: seven}, response, byConnection},
		"response to another probe":   {path{proven: true, owedByConnection: eight}, response, byDatagram},
		"untried in a busy cluster":   {path{askedAt: now}, busy, byDatagram},
		"a probe there":               {path{askedAt: now}, busyProbe, byConnection},
		"blocked in a busy cluster":   {path{askedAt: now.Add(-silenceLimit)}, busy, byConnection},
	} {
		if got := chooseWay(c.path, c.sending); got != c.want {
			t.Errorf("%s: the way is %s, want %s", name, got, c.want)
		}
	}
}

func TestSplitKeepsAllMessagesInOrder(t *testing.T) {
	rng := mathrand.New(mathrand.NewPCG(3, 4))
	for range 200 {
		var messages [][]byte
		for i := range 1 + rng.IntN(7) {
			messages = append(messages, append([]byte{typeUser}, bytes.Repeat([]byte{byte(i)}, 1+rng.IntN(maxPart+20))...))
		}
		whole, _ := pack(messages, maxFrame)
		parts, fits := split(whole[0])

		var got [][]byte
		for _, part := range parts {
			if len(part) > maxPart || !isPlainPacket(part) {
				t.Fatalf("a part has %d bytes, want a plain packet of at most %d", len(part), maxPart)
			}
			got = append(got, messagesIn(part)...)
		}
		tooLarge := slices.ContainsFunc(messages, func(m []byte) bool { return len(m)+4 > maxPart })
		if fits == tooLarge || fits && !slices.EqualFunc(got, messages, bytes.Equal) {
			t.Fatalf("split gave %d messages and %t for %d, of which one is too large: %t", len(got), fits, len(messages), tooLarge)
		}
	}
}
