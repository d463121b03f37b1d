package membership

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// Intervals at which Peers picks up new load reports and the changes for which memberlist has no callback.
const (
	refreshInterval = 200 * time.Millisecond
	idleInterval    = time.Second          // used while no node's status or engines are changing
	refreshPerNode  = 5 * time.Millisecond // lengthens both intervals in a large cluster while only loads change
)

// How long leaving may take when the caller sets no deadline.
const (
	leaveTimeout = 5 * time.Second
	flushTimeout = time.Second
)

// fieldBoot is the log field of a peer's boot.
const fieldBoot = "boot"

// ErrClosed is returned by methods that are called after Close.
var ErrClosed = errors.New("membership is closed")

// Membership is this node's gossip member. Its methods are safe for concurrent
// use.
type Membership struct {
	cfg       Config
	log       zerolog.Logger
	list      *memberlist.Memberlist
	transport *transport
	addresses *addressBook
	reports   *reports
	metrics   *metrics

	peers        atomic.Pointer[[]peer.Peer]
	alive        atomic.Int64     // members that are not failed or left
	refreshNow   chan struct{}    // memberlist reported a change
	joined       chan struct{}    // memberlist reported a new node; see noteJoin
	joinsDue     <-chan time.Time // when new nodes are to be listed; used only by Run
	subs         subscribers
	statusSubs   subscribers
	lastActivity atomic.Int64 // when memberlist last gossiped or reported a status change, in Unix nanoseconds
	queried      queried      // used only by Run

	life lifetime
}

// Open starts responding to other members, but does not contact any until Run is called. If it fails, it closes everything,
// including the listeners.
func Open(cfg Config) (_ *Membership, err error) {
	if err := cfg.check(); err != nil {
		for _, ln := range []net.Listener{cfg.Packets, cfg.Streams} {
			if ln != nil {
				ln.Close()
			}
		}
		return nil, fmt.Errorf("open membership: %w", err)
	}
	metrics, err := newMetrics(cfg.Registerer)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open membership: %w", err), closeAll(cfg.Packets, cfg.Streams))
	}
	m := &Membership{cfg: cfg, log: cfg.Log, metrics: metrics, addresses: newAddressBook()}
	m.refreshNow = make(chan struct{}, 1)
	m.joined = make(chan struct{}, 1)
	m.life.init()
	m.reports = newReports(cfg, func() int { return int(m.alive.Load()) }, metrics)
	m.publish([]peer.Peer{m.selfPeer()})
	m.transport = openTransport(cfg, m.addresses, metrics, m.noteGossip)
	d := &delegate{
		self: cfg.Self, boot: cfg.Boot, meta: encodeMeta(localMeta(cfg)), addresses: m.addresses, reports: m.reports,
		onChange: m.noteChange, onJoin: m.noteJoin, onFailedProbe: m.repairAfterProbe, now: cfg.Now, log: cfg.Log,
	}
	if m.list, err = memberlist.Create(memberlistConfig(cfg, m.transport, d)); err != nil {
		return nil, fmt.Errorf("open membership: %w", errors.Join(err, m.transport.Shutdown(), metrics.Close()))
	}
	return m, nil
}

// selfPeer returns the entry that represents this node until memberlist has been queried.
func (m *Membership) selfPeer() peer.Peer {
	own := localMeta(m.cfg)
	return peer.Peer{ID: m.cfg.Self, Boot: m.cfg.Boot, Name: printable(own.Name, maxNodeName), Addr: m.cfg.Advertise,
		Version: printable(own.Version, maxVersion), Class: m.cfg.Class, API: own.API, Status: peer.StatusAlive,
		Since: m.cfg.Now()}
}

// Run keeps Peers up to date and joins contacts that are not alive members, at
// once and every 15 s. It returns nil when ctx ends or Close is called. It can be run
// again, but returns ErrClosed after Close. It refuses to run twice at the same time.
func (m *Membership) Run(ctx context.Context) error {
	ctx, end, err := m.life.startRun(ctx)
	if err != nil {
		return err
	}
	defer end()
	joins := newJoiner(m)
	joins.wg.Go(func() { joins.run(ctx) })
	joins.wg.Go(func() { m.runRing(ctx) })
	defer joins.wg.Wait()
	for {
		for _, t := range m.refresh(ctx) {
			joins.syncSuspect(ctx, t)
		}
		if !m.awaitRefresh(ctx) {
			return nil
		}
	}
}

// awaitRefresh waits until the next refresh is due. It returns false if ctx has ended.
func (m *Membership) awaitRefresh(ctx context.Context) bool {
	least := time.Duration(len(m.Peers())) * refreshPerNode
	// While statuses are changing, refresh at a fixed, short interval. Otherwise refresh slowly, and sooner if a report has news.
	due, news, urgent := cadence.Next(max(idleInterval, least)), m.reports.news, m.reports.urgent
	if m.isActive() {
		due, news, urgent = cadence.Next(min(max(refreshInterval, least/5), idleInterval)), nil, nil
	}

	for {
		select {
		case <-m.joined:
			// A single join is listed at once. A series causes one query per interval.
			m.joinsDue = time.After(min(least, idleInterval) - time.Since(m.queried.at))
		case <-m.joinsDue:
			m.queried = queried{}
			return true
		case <-news:
			due, news = cadence.Next(max(refreshInterval, least)), nil
		case <-urgent:
			due, news, urgent = cadence.Next(refreshInterval), nil, nil
		case <-due:
			return true
		case <-m.refreshNow:
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// refresh rebuilds the list of peers and publishes it if it has changed. It returns the peers whose boot or status changed.
// states.go queries memberlist, and merge.go adds the loads.
func (m *Membership) refresh(ctx context.Context) []transition {
	seen, err := m.states(ctx)
	if err != nil {
		if ctx.Err() == nil {
			m.log.Warn().Err(err).Msg("cannot query the gossip state")
		}
		return nil
	}
	last := m.Peers()
	next := merge(last, seen, m.reports.load, m.cfg.Now())
	keepSuspect(last, next, m.cfg.Delayed)
	if equalPeers(last, next) {
		return nil
	}
	changes := transitions(last, next)
	for _, t := range changes {
		m.logTransition(t)
		m.repairAfter(t, next)
	}
	m.publish(next)
	m.addresses.forget(last, next)
	m.reports.prune(next)
	m.subs.notify()
	if len(changes) > 0 {
		m.statusSubs.notify()
	}
	return changes
}

// repairAfter checks the connection to a peer whose status has changed.
func (m *Membership) repairAfter(t transition, peers []peer.Peer) {
	leftToOthers := t.is.Status == peer.StatusSuspect && !m.attendsTo(peers, t.is.ID)
	failsOrReturns := t.is.Status == peer.StatusFailed || t.was.Status == peer.StatusFailed
	switch {
	case failsOrReturns && !m.reports.onRing.Load():
		// A failed node gets no further probes, so dropIfBroken would not notice a hung proxy.
		m.transport.pool.reconnect(t.is.ID)
	case t.stale() && !leftToOthers:
		m.transport.pool.repair(t.is.ID)
	}
}

// repairAfterProbe checks the connection to a peer that has failed a probe, unless attendsTo leaves that to other nodes. This
// cannot be left to refresh, which may never see the resulting suspicion: the peer can refute it between two refreshes, and memberlist
// ignores it if the peer's incarnation number rose during the probe.
func (m *Membership) repairAfterProbe(id peer.ID) {
	if m.attendsTo(m.Peers(), id) {
		m.transport.pool.repair(id)
	}
}

// attendsTo reports whether this node dials a peer that has become suspect. In a large cluster, only the few nodes before the peer on
// the ring do. The peer may merely be overloaded, and a handshake with every node would make that worse.
func (m *Membership) attendsTo(peers []peer.Peer, suspect peer.ID) bool {
	return !m.reports.onRing.Load() || precedes(peers, m.cfg.Self, suspect)
}

// publish makes peers the current list. They are sorted and must not change any more.
func (m *Membership) publish(peers []peer.Peer) {
	n := 0
	for _, p := range peers {
		if p.Status.Running() {
			n++
		}
	}
	m.alive.Store(int64(n))
	m.metrics.count(peers)
	m.peers.Store(&peers)
}

func (m *Membership) logTransition(t transition) {
	e, msg := m.log.Info(), "peer is alive"
	switch t.is.Status {
	case peer.StatusSuspect:
		msg = "peer is suspect"
	case peer.StatusFailed:
		e, msg = m.log.Warn(), "peer failed"
	case peer.StatusLeft:
		msg = "peer left"
	}
	e.Str(logs.Peer, string(t.is.ID)).Str(logs.NodeName, t.is.Name).Str(logs.Addr, t.is.Addr).
		Uint64(fieldBoot, t.is.Boot).Msg(msg)
}

// Peers returns every node that gossip has known within the last 24 hours, including this one, sorted by ID and with the highest
// boot of each. The caller must not modify the list. Its engine and refusal data lags the newest load report by up to 0.2 s, and
// the other load data by up to a second. Beyond 200 nodes, health may lag by up to a second, and the rest by refreshPerNode per node.
func (m *Membership) Peers() []peer.Peer { return *m.peers.Load() }

// Peer returns one node's entry in Peers, or false if there is none.
func (m *Membership) Peer(id peer.ID) (peer.Peer, bool) { return findPeer(m.Peers(), id) }

// Subscribe returns a channel that receives a value whenever Peers changes, including its loads, until cancel is called. Several
// changes may be coalesced into one value. Each listener needs its own channel. The channel is never closed.
func (m *Membership) Subscribe() (changed <-chan struct{}, cancel func()) { return m.subs.add() }

// SubscribeStatus is like Subscribe, but only for changes of a peer's status or boot.
func (m *Membership) SubscribeStatus() (changed <-chan struct{}, cancel func()) {
	return m.statusSubs.add()
}

// Report gossips our newest load as often as the budget of 20 KB/s per node allows:
// once a second in small clusters. It sets Seq and Received, drops documents beyond
// 4 KiB and engines beyond 16, and never blocks.
func (m *Membership) Report(l peer.Load) { m.reports.publish(l) }

// Leave announces a deliberate departure, so that others show this node as left
// instead of failed, and closes. It takes at most until ctx's deadline, or 5 s, plus
// one second.
func (m *Membership) Leave(ctx context.Context) error {
	err := m.life.exclusive(func() error { return m.leave(ctx) })
	return errors.Join(err, m.Close())
}

func (m *Membership) leave(ctx context.Context) error {
	timeout := leaveTimeout
	if t, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(t))
	}
	if timeout <= 0 || ctx.Err() != nil {
		return fmt.Errorf("leave: %w", context.DeadlineExceeded)
	}
	if err := m.list.Leave(timeout); err != nil {
		return fmt.Errorf("leave: %w", err)
	}
	// memberlist has queued the message; flush it to the connections.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), flushTimeout)
	defer cancel()
	m.transport.pool.flush(ctx)
	return nil
}

// Close ends Run and closes every connection and the listeners without telling other
// members. It may be called more than once, and before or after Leave.
func (m *Membership) Close() error {
	return m.life.close(func() error {
		return errors.Join(m.list.Shutdown(), m.metrics.Close())
	})
}

// placeholderAddr returns an address that memberlist can parse and that is never dialed.
func (m *Membership) placeholderAddr() string {
	return net.JoinHostPort(placeholder().String(), "1")
}

var errRunning = errors.New("membership is already running")

// lifetime coordinates Run, Leave and Close. Only one Run may be active, Close takes effect once and waits for Run to end, and
// Leave fails after Close.
type lifetime struct {
	ctx    context.Context // canceled by close
	cancel context.CancelFunc
	wg     sync.WaitGroup
	leave  sync.Mutex // held while leaving and closing

	mu      sync.Mutex
	running bool
	closed  bool
}

func (l *lifetime) init() { l.ctx, l.cancel = context.WithCancel(context.Background()) }

// startRun starts a run, whose context ends with ctx or with close.
func (l *lifetime) startRun(ctx context.Context) (run context.Context, end func(), err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.closed:
		return nil, nil, ErrClosed
	case l.running:
		return nil, nil, errRunning
	}
	l.running = true
	l.wg.Add(1)
	run, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(l.ctx, cancel)
	return run, func() {
		stop()
		cancel()
		l.mu.Lock()
		l.running = false
		l.mu.Unlock()
		l.wg.Done()
	}, nil
}

// exclusive calls fn and makes close wait until fn has returned. After close, it returns ErrClosed without calling fn.
func (l *lifetime) exclusive(fn func() error) error {
	l.leave.Lock()
	defer l.leave.Unlock()
	l.mu.Lock()
	closed := l.closed
	l.mu.Unlock()
	if closed {
		return ErrClosed
	}
	return fn()
}

// close runs fn once, after the run has ended. Later calls wait for it.
func (l *lifetime) close(fn func() error) error {
	l.leave.Lock()
	defer l.leave.Unlock()
	l.mu.Lock()
	closed := l.closed
	l.closed = true
	l.mu.Unlock()
	if closed {
		return nil
	}
	l.cancel()
	l.wg.Wait()
	return fn()
}

// subscribers are notified of changes. Each has a channel that holds one
// notification, so a slow subscriber misses none and sees several changes as one.
type subscribers struct {
	mu  sync.Mutex
	all map[chan struct{}]bool
}

// add subscribes. cancel may be called more than once; the channel is not closed.
func (s *subscribers) add() (notices <-chan struct{}, cancel func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ch := make(chan struct{}, 1)
	if s.all == nil {
		s.all = make(map[chan struct{}]bool)
	}
	s.all[ch] = true
	return ch, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.all, ch)
	}
}

func (s *subscribers) notify() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for ch := range s.all {
		signal(ch)
	}
}

// signal sends without blocking: one pending value is enough.
func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
