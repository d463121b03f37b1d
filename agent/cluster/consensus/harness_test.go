package consensus

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// Raft's timers are random even in fake time, so limits that wait for them allow for the worst case. Tests of speed assert a median.
const (
	// noticedWithin is how long a node may keep a silent leader, or lead without a majority: a timeout, and two until Raft checks it.
	noticedWithin = 3 * DefaultElection
	// electedWithin allows for two timeouts that faults have lengthened, and for a long series of split votes.
	electedWithin = 2*MaxElection + 20*noticedWithin
	// caughtUpWithin allows for a request that hangs, and for Raft's longest pause between retries, which is about as long.
	caughtUpWithin = 2*rpcTimeout + noticedWithin
)

// group is a cluster of stores on an in-memory network. Commands are forwarded by direct calls.
type group struct {
	t     *testing.T
	net   *memnet.Net
	hosts map[peer.ID]*memnet.Host
	nodes map[peer.ID]*member
	ids   []peer.ID
	mu    sync.Mutex
	open  []dialed
	// budget is the LogBudget of nodes that are started from now on.
	budget int64
	lines  io.Writer // if not nil, receives the log lines of nodes that are started from now on
}

type member struct {
	id      peer.ID
	dir     string
	fsm     *fsm.FSM
	store   *Store
	stores  *disk.Stores
	ln      *tracked
	pulseLn net.Listener
	boot    uint64
	fixed   bool         // its FixedElection from the next start
	ahead   atomic.Int64 // offset of its wall clock
	fatal   atomic.Pointer[error]
	live    atomic.Pointer[Store] // a copy of store for other goroutines; nil while stopped
	dead    atomic.Bool           // it has crashed, so its dials fail
	slow    atomic.Int64          // extra latency of log writes
	slowly  atomic.Int64          // extra latency of term and vote writes
	lives   atomic.Int64          // stable store writes left until a simulated crash; reset at each start
	noPulse atomic.Bool           // its pulse connections fail, but its Raft connections work
	noRaft  atomic.Bool           // its Raft connections fail, but its pulse connections work
	// refused, if not nil, replaces the network probe of Pulse.Refused.
	refused func(to peer.ID) bool
}

// tracked is a listener that closes its accepted connections when it is closed, like the cluster port.
type tracked struct {
	net.Listener
	conns  chan net.Conn
	closed atomic.Bool
}

func (l *tracked) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		if l.conns <- c; l.closed.Load() { // Close may have missed c, and Raft would read it forever
			c.Close()
		}
	}
	return c, err
}

func (l *tracked) Close() error {
	l.closed.Store(true)
	return l.Listener.Close()
}

func id(i int) peer.ID { return peer.ID(fmt.Sprintf("aaaaaaaaaaaaaaa%c", 'a'+i)) }

func newTrio(t *testing.T) *group { return newGroup(t, 3) }

// newGroup starts n voters. The first one creates the cluster.
func newGroup(t *testing.T, n int) *group {
	c := &group{t: t, net: memnet.New(), hosts: map[peer.ID]*memnet.Host{}, nodes: map[peer.ID]*member{}}
	for i := 1; i <= n; i++ {
		c.ids = append(c.ids, id(i))
		c.hosts[id(i)] = c.net.Host(fmt.Sprintf("n%d", i), fmt.Sprintf("10.0.0.%d", i))
		c.nodes[id(i)] = &member{id: id(i), dir: t.TempDir()}
	}
	c.bootstrap()
	for _, i := range c.ids {
		c.start(i)
	}
	l := c.leader("")
	for _, i := range c.ids[1:] {
		testkit.OK(t, l.store.AddVoter(t.Context(), i))
	}
	// Wait until all nodes are up to date. Raft rejects candidates that are not in the voter's latest configuration, and nodes that
	// are catching up do not campaign, so an earlier partition could make an election impossible.
	for _, i := range c.ids {
		s := c.nodes[i].store
		for len(s.Status().Voters) < n || s.Status().LastIndex < l.store.Status().LastIndex || s.trans.catchUp.active.Load() {
			time.Sleep(20 * time.Millisecond)
		}
	}
	return c
}

// settled starts n voters with 1 ms of latency, waits for their pulse connections, and returns the group and its leader.
func settled(t *testing.T, n int) (*group, *member) {
	c := newGroup(t, n)
	c.net.SetDelay(time.Millisecond)
	l := c.leader("")
	time.Sleep(2 * time.Second)
	return c, l
}

func (c *group) bootstrap() {
	m := c.nodes[c.ids[0]]
	stores, err := disk.Open(filepath.Join(m.dir, "raft"), zerolog.Nop())
	testkit.OK(c.t, err)
	f := fsm.New(fsm.Options{})
	cmd, _ := fsm.Encode(&fsm.InitCluster{UUID: "u", Name: "c",
		Node:      fsm.Node{ID: m.id, Name: "n1", Class: peer.ClassServer, Weight: 100},
		JoinToken: fsm.JoinToken{ID: "jjjj"}, Token: fsm.Token{ID: "tttt"}, DataKey: fsm.DataKey{ID: 1}})
	entry, _ := fsm.EncodeEntry(fsm.Entry{Now: 1, Items: []fsm.Item{{ID: fsm.CommandID{1}, Command: cmd}}})
	if res, err := f.Apply(entry); err != nil || res[0].Err() != nil {
		c.t.Fatalf("Apply(InitCluster) = %v, %v, want success", res, err)
	}
	snap, _ := f.Snapshot()
	testkit.OK(c.t, errors.Join(stores.Bootstrap(string(m.id), snap), stores.Close()))
}

func (c *group) start(i peer.ID) {
	c.t.Helper()
	m := c.nodes[i]
	var err error
	m.stores, err = disk.Open(filepath.Join(m.dir, "raft"), zerolog.Nop())
	testkit.OK(c.t, err)
	m.stores.Logs = slowLog{m.stores.Logs, &m.slow}
	m.stores.Stable = slowStable{dying{m.stores.Stable, &m.lives}, &m.slowly}
	m.lives.Store(math.MaxInt64)
	ln, err := c.hosts[i].Listen(c.t.Context(), "tcp", ":14747")
	testkit.OK(c.t, err)
	m.ln = &tracked{Listener: ln, conns: make(chan net.Conn, 1000)}
	m.pulseLn, err = c.hosts[i].Listen(c.t.Context(), "tcp", pulsePort)
	testkit.OK(c.t, err)
	m.fsm = fsm.New(fsm.Options{})
	m.boot++
	m.store, err = Open(Config{
		Self: i, Stores: m.stores, FSM: m.fsm, Cache: filepath.Join(m.dir, "state.cache"), Listener: m.ln,
		Dial: func(ctx context.Context, to peer.ID) (net.Conn, error) {
			muted := func() bool { return m.noRaft.Load() || c.nodes[to].noRaft.Load() }
			if muted() {
				return nil, syscall.EHOSTUNREACH
			}
			conn, err := c.dial(ctx, i, to, ":14747")
			if err == nil && muted() { // muteRaft was called during the dial
				return nil, errors.Join(syscall.EHOSTUNREACH, conn.Close())
			}
			return conn, err
		},
		Pulse: Pulse{
			Boot: m.boot, Listener: m.pulseLn, Remote: c.remote,
			Dial: func(ctx context.Context, to peer.ID) (net.Conn, error) {
				if m.noPulse.Load() || c.nodes[to].noPulse.Load() {
					return nil, syscall.EHOSTUNREACH
				}
				return c.dial(ctx, i, to, pulsePort)
			},
			Refused: func(ctx context.Context, to peer.ID) bool {
				if m.refused != nil {
					return m.refused(to)
				}
				conn, err := c.dial(ctx, i, to, pulsePort)
				if err == nil {
					conn.Close()
				}
				return errors.Is(err, syscall.ECONNREFUSED)
			},
		},
		LogBudget: c.budget, FixedElection: m.fixed,
		Now: c.clock(i), Forward: forwarder{c, i}, Fatal: func(err error) { m.fatal.Store(&err) }, Log: c.log(i),
	})
	testkit.OK(c.t, err)
	m.dead.Store(false)
	m.live.Store(m.store)
}

// remote returns the ID of the node that dialed conn.
func (c *group) remote(conn net.Conn) (peer.ID, bool) {
	host, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
	for id, h := range c.hosts {
		if h.IP() == host {
			return id, true
		}
	}
	return "", false
}

// clock is a node's wall clock, which a test may set.
func (c *group) clock(i peer.ID) func() time.Time {
	m := c.nodes[i]
	return func() time.Time { return time.Now().Add(time.Duration(m.ahead.Load())) }
}

func (c *group) stop(i peer.ID) {
	c.t.Helper()
	m := c.nodes[i]
	m.live.Store(nil)
	m.ln.Close()
	for len(m.ln.conns) > 0 {
		(<-m.ln.conns).Close()
	}
	testkit.OK(c.t, m.store.Close())
	testkit.OK(c.t, m.stores.Close())
	m.store = nil
}

func (c *group) stopAll() {
	for _, i := range c.ids {
		if c.nodes[i].store != nil {
			c.stop(i)
		}
	}
}

// others returns the running members except l.
func (c *group) others(l *member) []*member {
	var out []*member
	for _, i := range c.ids {
		if m := c.nodes[i]; m != l && m.store != nil {
			out = append(out, m)
		}
	}
	return out
}

// stand makes a member start an election immediately.
func (c *group) stand(m *member) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
	defer cancel()
	testkit.OK(c.t, m.store.trans.stand(ctx, raft.ServerID(m.id)))
}

// within waits up to d for a condition, and fails the test otherwise.
func (c *group) within(d time.Duration, what string, so func() bool) {
	c.t.Helper()
	for began := time.Now(); !so(); time.Sleep(time.Millisecond) {
		if time.Since(began) > d {
			c.t.Fatalf("waited %v in vain for this condition: %s", d, what)
		}
	}
}

// agree waits until all members have the same state.
func (c *group) agree() {
	c.t.Helper()
	l := c.leader("")
	_, err := l.store.Read(c.t.Context())
	testkit.OK(c.t, err)
	for _, m := range c.others(l) {
		// Entries may still be in flight, even of canceled writes, so keep the first two views that match.
		a, b := m.fsm.View(), l.fsm.View()
		for i := 0; i < 100 && (a.Revision() != b.Revision() || a.Hash() != b.Hash()); i++ {
			time.Sleep(50 * time.Millisecond)
			a, b = m.fsm.View(), l.fsm.View()
		}
		if a.Hash() != b.Hash() {
			c.t.Fatalf("node %s is at revision %d with hash %.8s, want the state of leader %s, at %d with %.8s",
				m.id, a.Revision(), a.Hash(), l.id, b.Revision(), b.Hash())
		}
		if err := m.fatal.Load(); err != nil {
			c.t.Fatalf("the store reported the fatal error %v, want none", *err)
		}
	}
}

// leader waits for a leader other than skip.
func (c *group) leader(skip peer.ID) *member {
	c.t.Helper()
	for began := time.Now(); time.Since(began) < electedWithin; {
		for _, i := range c.ids {
			if m := c.nodes[i]; i != skip && m.store != nil && m.store.Status().IsLeader {
				return m
			}
		}
		time.Sleep(50 * time.Millisecond)
	}
	c.t.Fatalf("no node became leader in %v, want one", electedWithin)
	return nil
}

// forwarder calls the leader's store directly, unless the network is cut.
type forwarder struct {
	c  *group
	me peer.ID
}

func (f forwarder) reach(ctx context.Context, to peer.ID) (*Store, error) {
	// Dialing a closed port shows whether the host is reachable.
	if _, err := f.c.dial(ctx, f.me, to, ":1"); !errors.Is(err, syscall.ECONNREFUSED) {
		return nil, &NotSentError{err}
	}
	if s := f.c.nodes[to].live.Load(); s != nil {
		return s, nil
	}
	return nil, &NotSentError{ErrClosed}
}

func (f forwarder) Apply(ctx context.Context, leader peer.ID, p fsm.Proposal) (fsm.Result, error) {
	s, err := f.reach(ctx, leader)
	if err != nil {
		return fsm.Result{}, err
	}
	return s.Propose(ctx, p)
}

func set(key, value string) fsm.Proposal {
	return fsm.Proposal{Actor: fsm.Actor{Kind: fsm.ActorToken, ID: "t"}, Command: &fsm.SetSetting{Key: key, Value: value}}
}

// log writes to the test's log when USHER_TEST_LOG is set.
func (c *group) log(i peer.ID) zerolog.Logger {
	if c.lines != nil {
		return zerolog.New(c.lines)
	}
	if os.Getenv("USHER_TEST_LOG") == "" {
		return zerolog.Nop()
	}
	now := func() time.Time { return time.Now() }
	l, err := logs.New(zerolog.NewTestWriter(c.t), logs.JSON, logs.NewLevel(zerolog.DebugLevel), now)
	testkit.OK(c.t, err)
	return l.With().Str(logs.Node, string(i[15:])).Logger()
}

// locked is a buffer that Raft's goroutines may still write to while it is read.
type locked struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *locked) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *locked) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// slowLog is a log on a slow disk.
type slowLog struct {
	raft.LogStore
	takes *atomic.Int64
}

func (l slowLog) IsMonotonic() bool {
	m, ok := l.LogStore.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

func (l slowLog) StoreLogs(logs []*raft.Log) error {
	if d := time.Duration(l.takes.Load()); d > 0 {
		time.Sleep(d)
	}
	return l.LogStore.StoreLogs(logs)
}

// slowStable is a stable store on a slow disk.
type slowStable struct {
	raft.StableStore
	takes *atomic.Int64
}

func (s slowStable) Set(k, v []byte) error {
	time.Sleep(time.Duration(s.takes.Load()))
	return s.StableStore.Set(k, v)
}

func (s slowStable) SetUint64(k []byte, v uint64) error {
	time.Sleep(time.Duration(s.takes.Load()))
	return s.StableStore.SetUint64(k, v)
}

// dying is a stable store that simulates a crash between two writes by silently dropping all later ones.
type dying struct {
	raft.StableStore
	left *atomic.Int64 // writes left until the crash
}

func (d dying) write(f func() error) error {
	if d.left.Add(-1) < 0 {
		return nil
	}
	return f()
}

func (d dying) Set(k, v []byte) error {
	return d.write(func() error { return d.StableStore.Set(k, v) })
}

func (d dying) SetUint64(k []byte, v uint64) error {
	return d.write(func() error { return d.StableStore.SetUint64(k, v) })
}

func (c *group) dial(ctx context.Context, from, to peer.ID, port string) (net.Conn, error) {
	if c.nodes[from].dead.Load() {
		return nil, syscall.ENETDOWN
	}
	conn, err := c.hosts[from].DialContext(ctx, "tcp", c.hosts[to].IP()+port)
	if err == nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.open = append(c.open, dialed{conn, from, to, port == pulsePort})
	}
	return conn, err
}

// dialed is the dialing end of a connection between two members.
type dialed struct {
	net.Conn
	from, to peer.ID
	pulse    bool
}

const pulsePort = ":14746"

// breakOff closes the connections between a node and the given others, or all others if none is given. New connections are still
// accepted.
func (c *group) breakOff(i peer.ID, others ...peer.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	with := func(id peer.ID) bool { return len(others) == 0 || slices.Contains(others, id) }
	c.open = slices.DeleteFunc(c.open, func(d dialed) bool {
		ours := d.from == i && with(d.to) || d.to == i && with(d.from)
		if ours {
			d.Close()
		}
		return ours
	})
}

// muteRaft blocks a node's Raft connections until unmute is called. Its pulse connections keep working.
func (c *group) muteRaft(i peer.ID) {
	c.nodes[i].noRaft.Store(true)
	for _, other := range c.ids {
		if other != i && c.nodes[other].store != nil {
			c.nodes[other].store.conns.hangUp(i)
			c.nodes[i].store.conns.hangUp(other)
		}
	}
}

// cutPulse blocks or unblocks a node's pulse connections. Its Raft connections keep working.
func (c *group) cutPulse(i peer.ID, cut bool) {
	c.nodes[i].noPulse.Store(cut)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range c.open {
		if cut && d.pulse && (d.from == i || d.to == i) {
			d.Close()
		}
	}
}

func (c *group) unmute(i peer.ID) { c.nodes[i].noRaft.Store(false) }

// crash simulates killing a node: its connections are reset, and its ports refuse new ones.
func (c *group) crash(i peer.ID) {
	c.t.Helper()
	m := c.nodes[i]
	m.dead.Store(true)
	m.ln.Close()
	m.pulseLn.Close()
	c.net.Reset(c.hosts[i])
	c.stop(i)
}

// put returns a proposal that writes a row with the given name.
func put(name string) fsm.Proposal { return putIf(name, "x", 0) }

func putIf(name, value string, cond fsm.Match) fsm.Proposal {
	var id fsm.CommandID
	_, _ = rand.Read(id[:])
	return fsm.Proposal{ID: id, Actor: fsm.Actor{Kind: fsm.ActorLocal, ID: "root"},
		Command: &fsm.PutSecret{Name: name, KeyID: 1, Sealed: []byte(value), If: cond}}
}

// load is a set of writers, each of which writes rows in sequence, and their results.
type load struct {
	c    *group
	stop context.CancelFunc
	wg   sync.WaitGroup

	mu    sync.Mutex
	acked []string
	at    []time.Time // time of each acknowledgment
	lost  []error     // errors of writes that were rejected or have an unknown outcome
}

// underLoad returns how long a test lets busy writers run: d in the slow tier, and a tenth of it otherwise. Every write
// is synced to a real disk, so writes are what these tests spend their time on.
func underLoad(d time.Duration) time.Duration { return testtier.Size(d/10, d) }

// write starts n writers, spread over the given nodes, that pause for rest between writes.
func (c *group) write(n int, at []*member, rest time.Duration) *load {
	ctx, stop := context.WithCancel(c.t.Context())
	w := &load{c: c, stop: stop}
	for i := range n {
		w.wg.Go(func() {
			for k := 0; ctx.Err() == nil; k++ {
				w.one(ctx, at[(i+k)%len(at)].live.Load(), fmt.Sprintf("w%d-%d", i, k))
				pause(ctx, rest)
			}
		})
	}
	return w
}

func (w *load) one(ctx context.Context, s *Store, name string) {
	if s == nil {
		return
	}
	_, err := s.Apply(ctx, put(name))
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err == nil:
		w.acked = append(w.acked, name)
		w.at = append(w.at, time.Now())
	case !errors.Is(err, context.Canceled) && !errors.Is(err, ErrClosed):
		w.lost = append(w.lost, err)
	}
}

// next waits for the first acknowledgment after since, and returns how much later it came.
func (w *load) next(since time.Time) time.Duration {
	w.c.t.Helper()
	for range electedWithin / time.Millisecond {
		w.mu.Lock()
		i := slices.IndexFunc(w.at, func(t time.Time) bool { return t.After(since) })
		if i >= 0 {
			defer w.mu.Unlock()
			return w.at[i].Sub(since)
		}
		w.mu.Unlock()
		time.Sleep(time.Millisecond)
	}
	w.c.t.Fatalf("no write was acknowledged in %v, want one", electedWithin)
	return 0
}

// gap returns the longest interval without an acknowledgment after since.
func (w *load) gap(since time.Time) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	var most time.Duration
	for _, t := range w.at {
		if t.After(since) {
			most = max(most, t.Sub(since))
			since = t
		}
	}
	return most
}

// end stops the writers and checks that all acknowledged writes are in the state.
func (w *load) end() {
	w.c.t.Helper()
	w.stop()
	w.wg.Wait()
	v, err := w.c.leader("").store.Read(w.c.t.Context())
	testkit.OK(w.c.t, err)
	missing := 0
	for _, name := range w.acked {
		if v.Secret(name) == nil {
			missing++
		}
	}
	if missing > 0 {
		w.c.t.Errorf("%d of %d acknowledged writes are gone, want none", missing, len(w.acked))
	}
	w.c.t.Logf("%d writes were acknowledged, %d failed", len(w.acked), len(w.lost))
}
