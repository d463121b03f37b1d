package consensus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus/crash"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Forwarder sends commands from a follower to the leader. A NotSentError means that the leader certainly did not receive the
// command.
type Forwarder interface {
	// Apply proposes a command on the leader, which authenticates the caller again.
	Apply(ctx context.Context, leader peer.ID, p fsm.Proposal) (fsm.Result, error)
}

// Config holds the parameters of Open.
type Config struct {
	Self     peer.ID
	Stores   *disk.Stores
	FSM      *fsm.FSM
	Cache    string // path of state.cache
	Listener net.Listener
	Dial     func(ctx context.Context, to peer.ID) (net.Conn, error)
	Forward  Forwarder
	// Reachable reports whether gossip considers a node alive. It is used only for messages and may be nil.
	Reachable func(peer.ID) bool
	// Election is the heartbeat, election and leader lease timeout. Delays lengthen it, unless FixedElection is set.
	Election      time.Duration
	FixedElection bool
	// LogBudget is the log growth in bytes that triggers a snapshot. Zero means 64 MiB.
	LogBudget  int64
	Now        func() time.Time // nil means time.Now
	Fatal      func(error)      // called once, from any goroutine, when the process must end
	Log        zerolog.Logger   // the agent's logger; Open derives the raft and pulse loggers from it
	Registerer prometheus.Registerer
	Pulse      Pulse
}

// Pulse configures the connections of package pulse.
type Pulse struct {
	Boot     uint64
	Listener net.Listener
	Remote   func(net.Conn) (peer.ID, bool)
	Dial     func(ctx context.Context, to peer.ID) (net.Conn, error)
	// Refused reports whether a node's host is up but refuses connections, which means that its process has exited. If it is nil,
	// elections wait for Raft's timeouts.
	Refused func(ctx context.Context, to peer.ID) bool
}

// cachedEntries is the number of recent log entries kept in memory. Each takes at most 320 KiB.
const cachedEntries = 128

// Store is this node's replica of the cluster's state. It is safe for concurrent use.
type Store struct {
	cfg       Config
	raft      *raft.Raft
	trans     *transport
	stream    *stream
	diskLog   *disk.Log
	behind    *writeBehind
	overlay   *logOverlay // lets resetLogEnd show Raft a conflicting entry that is not on disk
	snapshots *disk.LimitedSnapshots
	growth    *logGrowth
	log       zerolog.Logger
	metrics   *metrics
	cached    *fsm.View // from state.cache; nil when there was none

	term          terms
	config        sync.Mutex   // serializes reloadRaftConfig
	leaderChanged broadcast    // the leader has changed or was lost
	holds         atomic.Int64 // number of leadership transfers that are blocking proposals
	released      broadcast    // signals that holds or this node's leadership has changed
	raftCalls     callCount    // calls to Raft in progress
	background    callCount    // other work that Close waits for
	queue         chan *pendingCommand
	// committed is the last command entry that this node applied as leader.
	committed    atomic.Pointer[disk.Position]
	commitPushes commitPushes
	clock        clockCache
	time         timekeeper
	reads        rounds // on a follower: read index queries to the leader
	confirms     rounds // on the leader: leadership confirmations
	applied      appliedIndex
	pulse        *pulse.Hub
	lost         sync.Map // set of peer.IDs whose pulse connection has ended
	heartbeats   *heartbeats
	delays       delayRecord // late messages
	pauses       delayRecord // late timers of this process
	stalls       delayRecord // those of the pauses that are reported to operators
	responses    sync.Map    // peer.ID -> time.Time of its last response to a Raft request
	timerChanged broadcast   // the leader or the pace has changed
	standing     sync.Mutex  // held by standAfter
	pace         pace
	watched      watchedMembers
	crash        *crash.Detector
	agreement    agreement
	forked       atomic.Bool // see checkHistory
	handovers    handovers
	yieldedAt    atomic.Pointer[time.Time]
	votersLock   chan struct{}   // held while the set of voters is being changed
	removing     sync.Map        // peer.ID of a node being removed -> the term in which the removal began
	life         context.Context // canceled when Close is called
	end          context.CancelFunc
	stop         chan struct{}
	wg           sync.WaitGroup
	closed       sync.Once
}

// Open starts Raft on the given stores. If they are empty, the node waits for a leader to add it. The caller remains responsible
// for closing the stores.
func Open(cfg Config) (*Store, error) {
	if cfg.Election <= 0 {
		cfg.Election = DefaultElection
	}
	if cfg.LogBudget == 0 {
		cfg.LogBudget = logBudget
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	cfg.Fatal = once(cfg.Fatal)
	s := &Store{
		cfg: cfg, log: logs.For(cfg.Log, "raft"), cached: readCache(cfg.Cache, cfg.Log),
		stop: make(chan struct{}), votersLock: make(chan struct{}, 1), queue: make(chan *pendingCommand, queueLength),
		stream: &stream{Listener: cfg.Listener, dial: cfg.Dial, senders: &senderFilter{remote: cfg.Pulse.Remote}},
	}
	s.life, s.end = context.WithCancel(context.Background())
	s.crash = crash.New(crash.Config{Self: cfg.Self, Node: crashNode{s}, Election: cfg.Election, Context: s.life, Go: s.spawn, Log: s.log})
	s.pace.changed = make(chan struct{}, 1)
	s.pulse = s.newPulse()
	notify := make(chan bool, 16)
	if err := s.openRaft(notify); err != nil {
		return nil, err
	}
	s.metrics = newMetrics(cfg.Registerer, s)
	s.wg.Go(func() { s.watchLeadership(notify) })
	s.wg.Go(s.watchLeader)
	s.wg.Go(s.packEntries)
	s.wg.Go(func() {
		if err := cfg.Stores.KeepMark(s.stop); err != nil {
			cfg.Fatal(err)
		}
	})
	s.wg.Go(s.compact)
	s.wg.Go(s.keepPulse)
	s.wg.Go(s.keepPace)
	s.wg.Go(s.keepElectionTimer)
	s.wg.Go(s.compareStates)
	if cfg.Cache != "" {
		s.wg.Go(s.keepCache)
	}
	if st := s.Status(); len(st.Voters) == 1 && st.Voters[0] == cfg.Self {
		s.wg.Go(s.standAsOnlyVoter)
	}
	return s, nil
}

// openRaft assembles the log, the transport and the state machine, and starts Raft on them.
func (s *Store) openRaft(notify chan<- bool) error {
	// A missing entry is normal for a node that joins, which then gets a snapshot. Where it is not, Raft panics with that error.
	hl := logs.HCLog(s.log, raft.ErrTransportShutdown, raft.ErrRaftShutdown, raft.ErrLogNotFound)
	rc := raft.DefaultConfig()
	rc.LocalID = raft.ServerID(s.cfg.Self)
	rc.HeartbeatTimeout, rc.ElectionTimeout, rc.LeaderLeaseTimeout = s.raftTimeout(), s.raftTimeout(), s.raftTimeout()
	rc.MaxAppendEntries = maxAppend
	rc.NotifyCh = notify
	rc.NoLegacyTelemetry = true
	rc.Logger = hl
	rc.ShutdownOnRemove = false // the agent decides what a removed node does
	s.growth = newLogGrowth(max(s.cfg.LogBudget, s.newestSnapshot().Size))
	s.diskLog = disk.NewLog(s.cfg.Stores, s.growth.add, s.log, s.cfg.Fatal)
	s.heartbeats = newHeartbeats(s.cfg.Election)
	s.behind = &writeBehind{below: s.diskLog, leads: s.leadsOthers}
	s.trans = newTransport(s.cfg.Self, s.stream, hl, s, s.behind)
	term := disk.GuardStable(s.cfg.Stores.Stable, s.cfg.Fatal)
	err := s.cfg.Stores.LoadCommitted()
	if err != nil {
		return fmt.Errorf("open raft: %w", errors.Join(err, s.trans.Close()))
	}
	if s.trans.catchUp, err = openCatchUp(s.cfg.Stores, term); err != nil {
		return fmt.Errorf("open raft: %w", errors.Join(err, s.trans.Close()))
	}
	s.trans.catchUp.done = func() {
		s.reloadRaftConfig(func(rc *raft.ReloadableConfig) {
			rc.HeartbeatTimeout, rc.ElectionTimeout = s.raftTimeout(), s.raftTimeout()
		})
	}
	s.trans.catchUp.wasNeeded = s.trans.catchUp.active.Load()
	if s.trans.catchUp.wasNeeded {
		rc.HeartbeatTimeout, rc.ElectionTimeout = catchUpTimeout, catchUpTimeout
	}
	snapshotRate := func() int64 { return fsm.RaftSnapshotRate.In(s.cfg.FSM.View()) }
	s.snapshots = disk.LimitSnapshots(s.cfg.Stores.Snapshots, s.life.Done(), snapshotRate)
	// Serve recent entries from memory when they are replicated and applied.
	cache, err := raft.NewLogCache(cachedEntries, s.behind)
	if err != nil {
		return fmt.Errorf("open raft: %w", err)
	}
	s.overlay = &logOverlay{LogStore: cache}
	machine := stateMachine{fsm.Raft{FSM: s.cfg.FSM}, s.membersChanged, s.followTime, &s.applied, s.cfg.Stores.NoteCommitted}
	r, err := raft.NewRaft(rc, machine, s.overlay, disk.NewVoteStore(term), s.snapshots, s.trans)
	if err != nil {
		s.end()
		return errors.Join(fmt.Errorf("open raft: %w", err), s.trans.Close())
	}
	s.raft = r
	accepts := s.acceptsSender
	s.stream.senders.accepts.Store(&accepts)
	s.trans.start(s.stop)
	return nil
}

// standAsOnlyVoter makes a cluster's only voter start an election immediately, since there is no other leader to wait for.
func (s *Store) standAsOnlyVoter() {
	ctx, cancel := context.WithTimeout(context.Background(), s.cfg.Election)
	defer cancel()
	if err := s.trans.stand(ctx, raft.ServerID(s.cfg.Self)); err != nil {
		s.log.Debug().Err(err).Msg("cannot start an election now; waiting for the election timeout")
	}
}

// Close stops Raft and the store's goroutines. The listener's connections must be closed first, because Raft reads from them
// without a deadline.
func (s *Store) Close() error {
	var err error
	s.closed.Do(func() {
		s.end()
		s.drainCalls(&s.raftCalls)
		s.drainCalls(&s.background)
		s.trans.repeats.beginEntry() // release delayed requests, which Shutdown waits for
		err = s.raft.Shutdown().Error()
		_ = s.behind.await() // any error was already passed to Fatal
		close(s.stop)
		s.wg.Wait()
		if merr := s.cfg.Stores.UpdateMark(); merr != nil {
			s.log.Warn().Err(merr).Msg("cannot record the end of the log")
		}
		err = errors.Join(err, s.trans.Close())
		<-s.trans.done
		s.metrics.close()
	})
	return err
}

// View returns this node's current state, which may be stale by the replication delay. It returns the view from state.cache as long
// as that is newer than the live state.
func (s *Store) View() fsm.View {
	v := s.cfg.FSM.View()
	if s.cached != nil && v.Revision() < s.cached.Revision() {
		return s.cached.WithNewer(v.Newer())
	}
	return v
}

// Status is this node's Raft status.
type Status struct {
	Leader       peer.ID // "" when none is known
	IsLeader     bool
	State        string // follower, candidate, leader, shutdown
	Term         uint64
	LastIndex    uint64
	CommitIndex  uint64
	AppliedIndex uint64
	Voters       []peer.ID
	Nonvoters    []peer.ID
	LastContact  time.Duration // time since the last contact with a leader; -1 if there was none
	Slow         bool          // this node is a non-voter in a large cluster, so a LastContact of up to SlowBeat is normal
}

// LogEnd returns the index and term of this node's newest log entry, whether or not it is committed.
func (s *Store) LogEnd() (index, term uint64) {
	end := s.logEnd()
	return end.Index, end.Term
}

// Quorum reports whether this node has had recent contact with a leader.
func (s Status) Quorum() bool { return s.Leader != "" }

// Status reads Raft's counters. It never blocks on the network.
func (s *Store) Status() Status {
	_, leader := s.raft.LeaderWithID()
	st := Status{
		Leader: peer.ID(leader), IsLeader: s.raft.State() == raft.Leader, State: stateName(s.state()),
		Term: s.raft.CurrentTerm(), LastIndex: s.raft.LastIndex(), CommitIndex: s.raft.CommitIndex(),
		AppliedIndex: s.raft.AppliedIndex(), LastContact: -1,
	}
	if t := s.raft.LastContact(); !t.IsZero() {
		st.LastContact = time.Since(t)
	}
	if st.IsLeader {
		st.LastContact = s.majoritySilence()
	}
	for _, srv := range s.servers() {
		if srv.Suffrage == raft.Voter {
			st.Voters = append(st.Voters, peer.ID(srv.ID))
		} else {
			st.Nonvoters = append(st.Nonvoters, peer.ID(srv.ID))
		}
	}
	st.Slow = !slices.Contains(st.Voters, s.cfg.Self) && Large(s.cfg.FSM.View(), len(st.Voters)+len(st.Nonvoters))
	return st
}

// AwaitLeader waits until a leader is known. Like a write, it gives up with ErrNoQuorum after leaderlessWait.
func (s *Store) AwaitLeader(ctx context.Context) (Status, error) {
	for began := time.Now(); ; {
		if st := s.Status(); st.Leader != "" {
			return st, nil
		}
		if time.Since(began) >= leaderlessWait+s.ExtraTime() || !pause(ctx, retryFirst) {
			return Status{}, s.giveUpError(ctx, false, nil)
		}
	}
}

func (s *Store) servers() []raft.Server {
	f := s.raft.GetConfiguration()
	if f.Error() != nil {
		return nil
	}
	return f.Configuration().Servers
}

func stateName(s raft.RaftState) string {
	switch s {
	case raft.Leader:
		return "leader"
	case raft.Candidate:
		return "candidate"
	case raft.Follower:
		return "follower"
	}
	return "shutdown"
}

// once returns a function that calls f at most once. It is safe for concurrent use.
func once(f func(error)) func(error) {
	var o sync.Once
	return func(err error) { o.Do(func() { f(err) }) }
}

// VotesWith reports whether both this node and other are voters.
func (s *Store) VotesWith(other peer.ID) bool {
	voters := s.voters()
	return slices.Contains(voters, s.cfg.Self) && slices.Contains(voters, other)
}

func (s *Store) voters() []peer.ID {
	var out []peer.ID
	for _, srv := range s.servers() {
		if srv.Suffrage == raft.Voter {
			out = append(out, peer.ID(srv.ID))
		}
	}
	return out
}

// stateMachine wraps the FSM for Raft. It also reports configuration changes and tracks the applied index.
type stateMachine struct {
	fsm.Raft
	reconfigured func()
	moved        func() // called after the state has changed
	applied      *appliedIndex
	committed    func(disk.Position)
}

// ApplyBatch implements raft.BatchingFSM.
func (m stateMachine) ApplyBatch(entries []*raft.Log) []any {
	for _, e := range entries {
		if e.Type == raft.LogConfiguration {
			m.reconfigured()
		}
	}
	if hold := m.applied.hold.Load(); hold != nil {
		(*hold)()
	}
	last := entries[len(entries)-1]
	m.committed(disk.Position{Index: last.Index, Term: last.Term})
	out := m.Raft.ApplyBatch(entries)
	m.moved()
	m.applied.advance(last.Index)
	return out
}

// appliedIndex is the log index up to which all entries have been applied to the state. Raft's AppliedIndex is not enough, because
// it includes entries that are only queued for the FSM. Barriers and a term's initial no-op never reach the FSM, so the code that
// waits for a barrier advances the index. The zero value is ready to use.
type appliedIndex struct {
	index atomic.Uint64
	moved broadcast
	hold  atomic.Pointer[func()] // lets tests delay the state machine
}

func (p *appliedIndex) advance(index uint64) {
	for old := p.index.Load(); index > old; old = p.index.Load() {
		if p.index.CompareAndSwap(old, index) {
			p.moved.wake()
			return
		}
	}
}

// wait returns when everything up to an index has been applied.
func (p *appliedIndex) wait(ctx context.Context, index uint64) error {
	for p.index.Load() < index { // the index has usually been applied already
		moved := p.moved.listen()
		if p.index.Load() >= index {
			return nil
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return fmt.Errorf("wait until entry %d is applied: %w", index, ctx.Err())
		}
	}
	return nil
}

// Restore implements raft.FSM.
func (m stateMachine) Restore(r io.ReadCloser) error {
	disk.Unlimit(r)
	defer m.moved()
	return m.Raft.Restore(r)
}

type metrics struct {
	reg           prometheus.Registerer
	all           []prometheus.Collector
	proposals     *prometheus.CounterVec
	applySeconds  prometheus.Histogram
	entryCommands prometheus.Histogram
	leaderChanges prometheus.Counter
}

func newMetrics(reg prometheus.Registerer, s *Store) *metrics {
	gauge := func(name, help string, f func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, f)
	}
	st := &metrics{
		reg: reg,
		proposals: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_raft_proposals_total", Help: "Commands proposed by this node as leader, by result.",
		}, []string{"result"}),
		applySeconds: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "usher_raft_apply_seconds", Help: "Time from proposing a command to its being applied, on the leader.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 2, 15),
		}),
		entryCommands: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "usher_raft_entry_commands", Help: "Commands that were packed into one Raft entry, on the leader.",
			Buckets: prometheus.ExponentialBuckets(1, 2, 9),
		}),
		leaderChanges: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "usher_raft_leadership_changes_total", Help: "Times this node won or lost leadership.",
		}),
	}
	st.all = []prometheus.Collector{
		st.proposals, st.applySeconds, st.entryCommands, st.leaderChanges,
		gauge("usher_raft_term", "Raft term.", func() float64 { return float64(s.raft.CurrentTerm()) }),
		gauge("usher_raft_last_index", "Index of the last log entry on this node.", func() float64 { return float64(s.raft.LastIndex()) }),
		gauge("usher_raft_commit_index", "Commit index known to this node.", func() float64 { return float64(s.raft.CommitIndex()) }),
		gauge("usher_raft_leader", "1 while this node is the leader (the central node).", func() float64 {
			if s.raft.State() == raft.Leader {
				return 1
			}
			return 0
		}),
		gauge("usher_raft_snapshot_limit_bytes", "Rate limit for writing, sending and receiving snapshots, in bytes per second.",
			func() float64 { return float64(s.snapshots.Rate()) }),
		gauge("usher_state_differs", "Nodes whose replicated state differs from this node's at the same revision; should always be 0.",
			func() float64 { return float64(len(s.Differing())) }),
		gauge("usher_state_revision", "Revision of the replicated state on this node.", func() float64 { return float64(s.View().Revision()) }),
	}
	if reg != nil {
		reg.MustRegister(st.all...)
	}
	return st
}

func (st *metrics) close() {
	if st.reg == nil {
		return
	}
	for _, c := range st.all {
		st.reg.Unregister(c)
	}
}
