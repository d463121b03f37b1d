package membership

import (
	"context"
	"crypto/ecdh"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/memberlist"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	port "github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/memnet"
)

// cluster is a number of nodes on an in-memory network. Connections are plain: the address
// identifies the other end.
type cluster struct {
	t     *testing.T
	net   *memnet.Net
	mu    sync.Mutex // a node may be added while others run
	nodes []*node
}

// node is one machine with at most one Membership.
type node struct {
	c         *cluster
	host      *memnet.Host
	id        peer.ID
	boot      uint64
	advertise string
	contacts  []string
	stateWait time.Duration
	m         *Membership
	stopRun   context.CancelFunc
	ran       sync.WaitGroup
	joins     atomic.Int32  // number of dials made by address only, without a node ID
	ahead     atomic.Int64  // offset from synctest's clock
	large     atomic.Bool   // the result of Config.Large
	getsState chan struct{} // if not nil, the node is joining until this is closed
	allLead   atomic.Bool   // the result of Config.Leads
	dials     atomic.Int32  // for packets
	exchanges atomic.Int32  // dials for streams
	hung      sync.Map      // the connections whose writes are dropped after a call of hang

	key          *ecdh.PrivateKey // if not nil, the node can use datagrams
	wantsUDP     atomic.Bool      // the result of Config.WantsDatagrams
	port         *port.Port       // provides the datagrams
	failedProbes atomic.Int32
}

const (
	packetPort = "14747" // the one that is advertised
	streamPort = "14748"
)

// bubble calls fn in a synctest bubble with n running nodes, each of which has all the others as contacts. It stops the nodes
// afterwards.
func bubble(t *testing.T, n int, fn func(t *testing.T, c *cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stop() // also after Fatal, or synctest's leak panic would hide the message
		for range n {
			c.add()
		}
		for _, nd := range c.nodes {
			nd.start()
		}
		fn(t, c)
	})
}

func newCluster(t *testing.T) *cluster { return &cluster{t: t, net: memnet.New()} }

// stop stops every node and checks for leaked connections. synctest checks for leaked goroutines.
func (c *cluster) stop() {
	c.t.Helper()
	for _, nd := range c.nodes {
		nd.stop()
	}
	if open := c.net.Conns(); open != 0 {
		c.t.Errorf("%d connection ends are still open, want 0", open)
	}
	time.Sleep(ProbeTimeout)
}

// add creates a machine, and makes it and the existing machines contacts of each other.
func (c *cluster) add() *node {
	i := len(c.nodes) + 1
	id, err := peer.NewID(rand.Reader)
	testkit.OK(c.t, err)
	nd := &node{c: c, id: id, boot: 1, host: c.net.Host(fmt.Sprintf("node-%d", i), fmt.Sprintf("10.0.0.%d", i))}
	nd.advertise = net.JoinHostPort(nd.host.IP(), packetPort)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes = append(c.nodes, nd)
	for _, other := range c.nodes {
		other.contacts = nil
		for _, contact := range c.nodes {
			other.contacts = append(other.contacts, contact.advertise)
		}
	}
	return nd
}

func (nd *node) known() []string {
	nd.c.mu.Lock()
	defer nd.c.mu.Unlock()
	return nd.contacts // safe to share: the slice is replaced, never modified
}

func (nd *node) joining() <-chan struct{} {
	select {
	case <-nd.getsState:
		return nil
	default:
		return nd.getsState
	}
}

func (nd *node) config() Config {
	listen := func(port string) net.Listener {
		ln, err := nd.host.Listen(nd.c.t.Context(), "tcp", ":"+port)
		testkit.OK(nd.c.t, err)
		return ln
	}
	return Config{
		Self: nd.id, Boot: nd.boot, Name: nd.host.Name(), Version: "1.2.3", Class: peer.ClassServer,
		Advertise: nd.advertise, Packets: listen(packetPort), Streams: listen(streamPort),
		Dial: nd.dial, PeerOf: nd.c.peerOf, Contacts: nd.known, Large: nd.large.Load, Joining: nd.joining, StateWait: nd.stateWait,
		Delivers: delivers, Leads: func(peer.ID) bool { return nd.allLead.Load() },
		Now: func() time.Time { return time.Now().Add(time.Duration(nd.ahead.Load())) },
		Log: zerolog.Nop(),
	}
}

// start opens and runs the node's Membership.
func (nd *node) start() {
	nd.c.t.Helper()
	cfg := nd.config()
	if nd.key != nil {
		nd.addDatagrams(&cfg)
	}
	m, err := Open(cfg)
	testkit.OK(nd.c.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	nd.m, nd.stopRun = m, cancel
	nd.ran.Go(func() {
		if err := m.Run(ctx); err != nil && !errors.Is(err, ErrClosed) { // ErrClosed: closed before Run began
			nd.c.t.Errorf("Run = %v, want nil or ErrClosed", err)
		}
	})
}

// stop closes without telling other nodes.
func (nd *node) stop() {
	if nd.m == nil {
		return
	}
	nd.stopRun()
	if err := nd.m.Close(); err != nil {
		nd.c.t.Errorf("Close = %v, want success", err)
	}
	nd.ran.Wait()
	nd.m = nil
	if nd.port != nil {
		_ = nd.port.Close()
	}
}

// kill ends the process: connections are reset, and other nodes are not told.
func (nd *node) kill() {
	nd.c.net.Reset(nd.host)
	nd.stop()
}

// dial connects to the port for packets or streams, and checks the identity of the other side.
func (nd *node) dial(ctx context.Context, to peer.ID, addr string, stream bool) (net.Conn, error) {
	asked := addr
	if stream {
		host, _, err := net.SplitHostPort(addr)
		if err != nil {
			return nil, err
		}
		addr = net.JoinHostPort(host, streamPort)
		nd.exchanges.Add(1)
	} else {
		nd.dials.Add(1)
	}
	conn, err := nd.host.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	if to == "" {
		nd.joins.Add(1)
		if !stream || !slices.Contains(nd.known(), asked) {
			nd.c.t.Errorf("%s dialed %s without a node ID, want that only for a stream to a contact", nd.host.Name(), asked)
		}
	}
	if got, _ := nd.c.peerOf(conn); to != "" && got != to {
		conn.Close()
		return nil, fmt.Errorf("met %s instead of %s", got, to)
	}
	hanging := &hangingConn{Conn: conn}
	nd.hung.Store(hanging, nil)
	return hanging, nil
}

// hang makes the node's open connections lose everything from now on, as if a firewall had dropped
// their state. New ones work.
func (nd *node) hang() {
	nd.hung.Range(func(conn, _ any) bool {
		conn.(*hangingConn).hung.Store(true)
		return true
	})
}

// hasWorkingPacketConn reports whether the node has dialed a connection for packets since the last call of hang.
func (nd *node) hasWorkingPacketConn() bool {
	for key := range nd.hung.Range {
		conn := key.(*hangingConn)
		if _, port, _ := net.SplitHostPort(conn.RemoteAddr().String()); port == packetPort && !conn.hung.Load() {
			return true
		}
	}
	return false
}

type hangingConn struct {
	net.Conn
	hung    atomic.Bool
	proxied atomic.Bool // lost data is acknowledged anyway
}

func (h *hangingConn) Delivers() bool {
	return (h.proxied.Load() || !h.hung.Load()) && delivers(h.Conn)
}

func delivers(conn net.Conn) bool { return conn.(interface{ Delivers() bool }).Delivers() }

func (h *hangingConn) Write(p []byte) (int, error) {
	if h.hung.Load() {
		return len(p), nil
	}
	return h.Conn.Write(p)
}

func (c *cluster) peerOf(conn net.Conn) (peer.ID, bool) {
	host, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, nd := range c.nodes {
		if nd.host.IP() == host {
			return nd.id, true
		}
	}
	return "", false
}

// status returns the status of other as seen by nd.
func (nd *node) status(other *node) peer.Status {
	p, ok := nd.m.Peer(other.id)
	if !ok {
		return peer.StatusUnknown
	}
	return p.Status
}

// within waits until ok is true, at most d of virtual time, and returns how long it took. It polls
// ten times a second.
func (c *cluster) within(d time.Duration, what string, ok func() bool) time.Duration {
	c.t.Helper()
	began := time.Now()
	for !ok() {
		if time.Since(began) >= d {
			for _, nd := range c.running() {
				c.t.Logf("%s: %v", nd.host.Name(), nd.describe())
			}
			c.t.Fatalf("waited %v in vain for this condition: %s", d, what)
		}
		time.Sleep(100 * time.Millisecond)
	}
	return time.Since(began)
}

// gossipLimit is how long news may take to reach every node. memberlist chooses at random even in fake time, so gossip can miss a node.
// That node learns from an exchange of states, whose random partner may be dead or uninformed too, but not twenty times in a row.
const gossipLimit = 20 * exchangeInterval

// spread waits for a condition that gossip brings about, and returns how long it took.
func (c *cluster) spread(what string, ok func() bool) time.Duration {
	c.t.Helper()
	return c.within(gossipLimit, what, ok)
}

// failureLimit is how long a node may take to declare a dead one failed without the help of gossip. It shuffles its probes in each
// round, and waits longest if no other node confirms its suspicion.
func (c *cluster) failureLimit() time.Duration {
	defaults := memberlist.DefaultLANConfig()
	probes := 2 * time.Duration(len(c.nodes)) * longestProbe
	return probes + time.Duration(defaults.SuspicionMult*defaults.SuspicionMaxTimeoutMult)*probeInterval
}

// settle waits until all running nodes see each other as alive, and returns how long it took.
func (c *cluster) settle() time.Duration {
	c.t.Helper()
	return c.spread("settled", func() bool { return c.agree(c.running()) })
}

func checkMedian(t *testing.T, what string, took []time.Duration, limit time.Duration) {
	t.Helper()
	if slices.Sort(took); took[len(took)/2] > limit {
		t.Errorf("%s took %v, want a median of at most %v", what, took, limit)
	}
}

// agree reports whether each of nodes sees all of them alive.
func (c *cluster) agree(nodes []*node) bool {
	return !slices.ContainsFunc(nodes, func(a *node) bool {
		return slices.ContainsFunc(nodes, func(b *node) bool {
			p, _ := a.m.Peer(b.id)
			return p.Status != peer.StatusAlive || p.Boot != b.boot
		})
	})
}

func (c *cluster) running() []*node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(nd *node) bool { return nd.m == nil })
}

func (nd *node) describe() []string {
	var out []string
	for _, p := range nd.m.Peers() {
		out = append(out, fmt.Sprintf("%s.%d %s %s", p.Name, p.Boot, p.Status, p.Addr))
	}
	return out
}

// checkList fails unless the list is sorted, complete and without duplicates.
func (nd *node) checkList() {
	nd.c.t.Helper()
	peers := nd.m.Peers()
	ids := make([]peer.ID, 0, len(peers))
	for _, p := range peers {
		ids = append(ids, p.ID)
	}
	want := make([]peer.ID, 0, len(nd.c.nodes))
	for _, other := range nd.c.nodes {
		want = append(want, other.id)
	}
	slices.Sort(want)
	if diff := cmp.Diff(want, ids); diff != "" {
		nd.c.t.Errorf("%s lists (-want +got):\n%s", nd.host.Name(), diff)
	}
}

// goldenDump compares bytes on the wire with testdata/name.golden, as a hex dump.
func goldenDump(t *testing.T, name string, got []byte) {
	t.Helper()
	testkit.Golden(t, filepath.Join("testdata", name+".golden"), hex.Dump(got))
}
