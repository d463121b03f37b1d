package consensus

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus/crash"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// cachedEntries is the number of recent log entries kept in memory. Each takes at most 320 KiB.
const cachedEntries = 128

// Open starts Raft on the given stores. If they are empty, the node waits for a leader to add it. The caller remains responsible
// for closing the stores.
func Open(cfg Config) (*Store, error) {
	cfg = cfg.withDefaults()
	s := &Store{}
	s.life.begin()
	s.timing = timing{election: cfg.Election, fixed: cfg.FixedElection, log: logs.For(cfg.Log, "raft")}
	s.replica = replica{
		self: cfg.Self, state: cfg.FSM, stores: cfg.Stores, cached: readCache(cfg.Cache, cfg.Log), life: &s.life,
		reachable: cfg.Reachable, fatal: cfg.Fatal, log: logs.For(cfg.Log, "raft"),
	}

	// The log and the transport come first, because the other parts and Raft use them. The transport passes on no incoming request
	// until it is started, but Raft may call the parts as soon as startRaft begins.
	compaction := newCompactor(&s.replica, cfg.LogBudget)
	s.replica.diskLog = disk.NewLog(cfg.Stores, compaction.growth.add, s.replica.log, cfg.Fatal)
	s.replica.behind = &writeBehind{below: s.replica.diskLog, leads: s.leadsOthers}
	overlay := &logOverlay{}
	conns := &stream{Listener: cfg.Listener, dial: cfg.Dial, senders: &senderFilter{remote: cfg.Pulse.Remote}}
	hooks := transportHooks{&s.replica, &s.history, &s.links, &s.replication, &s.handover, &s.elections, installer{&s.replica, overlay}}
	s.trans = newTransport(cfg.Self, conns, s.raftLogger(), hooks, s.replica.behind)

	stable := disk.GuardStable(cfg.Stores.Stable, cfg.Fatal)
	err := s.openCatchUp(stable)
	if err == nil {
		s.connectParts(cfg, conns)
		err = s.startRaft(overlay, stable)
	}
	if err != nil {
		s.life.end()
		return nil, errors.Join(fmt.Errorf("open raft: %w", err), s.trans.Close())
	}

	accepts := s.acceptsSender
	conns.senders.accepts.Store(&accepts)
	s.trans.start(s.life.stop)
	s.metrics.register(cfg.Registerer)
	s.startLoops(cfg, compaction)
	return s, nil
}

func (c Config) withDefaults() Config {
	if c.Election <= 0 {
		c.Election = DefaultElection
	}
	if c.LogBudget == 0 {
		c.LogBudget = logBudget
	}
	if c.Now == nil {
		c.Now = time.Now
	}

	fatal := c.Fatal
	var once sync.Once
	c.Fatal = func(err error) { once.Do(func() { fatal(err) }) }
	return c
}

// transportHooks implements localNode with the parts that the transport calls.
type transportHooks struct {
	*replica
	*history
	*links
	*replication
	*handover
	*elections
	installer
}

// connectParts gives each part the parts that it uses.
func (s *Store) connectParts(cfg Config, conns *stream) {
	local, times, gate, peers := &s.replica, &s.timing, &s.entryGate, &s.links
	s.metrics = newMetrics(local, &s.agreement)
	detector := crash.New(crash.Config{
		Self: cfg.Self, Node: crashNode{&s.elections, cfg.Pulse.Refused}, Election: cfg.Election,
		Context: s.life.ctx, Go: s.life.spawn, Log: local.log,
	})
	hub := s.newPulse(cfg, detector)

	s.history.local = local
	s.entryGate = entryGate{local: local, repeats: &s.trans.repeats}

	s.links = links{local: local, timing: times, hub: hub, conns: conns, wall: cfg.Now}
	s.pace = pace{local: local, timing: times, links: peers, catchUp: s.trans.catchUp, changed: make(chan struct{}, 1)}
	s.replication = replication{
		local: local, timing: times, links: peers, pace: &s.pace, repeats: &s.trans.repeats, heartbeats: newHeartbeats(cfg.Election),
	}
	s.agreement = agreement{local: local, hub: hub}

	s.handover = handover{local: local, timing: times, gate: gate, links: peers}
	s.elections = elections{
		local: local, timing: times, links: peers, pace: &s.pace, heartbeats: s.replication.heartbeats, handover: &s.handover,
		trans: s.trans, crash: detector,
	}
	s.voterSet = voterSet{
		local: local, timing: times, gate: gate, links: peers, pace: &s.pace, handover: &s.handover, lock: make(chan struct{}, 1),
	}

	s.clock = clock{local: local, links: peers, pace: &s.pace, wall: cfg.Now}
	s.proposer = proposer{
		local: local, timing: times, gate: gate, members: &s.voterSet, clock: &s.clock, forward: cfg.Forward, metrics: s.metrics,
		queue:        make(chan *pendingCommand, queueLength),
		commitPusher: commitPusher{local: local, hub: hub, pace: &s.pace, trans: s.trans.NetworkTransport},
	}
	s.reader = reader{local: local, timing: times, hub: hub}
	s.leadership = leadership{
		local: local, gate: gate, replication: &s.replication, handover: &s.handover, clock: &s.clock, apply: s.Apply,
		changes: s.metrics.leaderChanges, notify: make(chan bool, 16),
	}
}

// newPulse returns the pulse, which reports this node's progress to the other members and passes their requests to the parts.
func (s *Store) newPulse(cfg Config, detector *crash.Detector) *pulse.Hub {
	down := func(id peer.ID) {
		s.links.disconnected(id)
		s.pace.review()
		detector.Disconnected(id)
	}

	return pulse.New(pulse.Config{
		Self: cfg.Self, Boot: cfg.Pulse.Boot, Listener: cfg.Pulse.Listener, Remote: cfg.Pulse.Remote, Dial: cfg.Pulse.Dial, Now: cfg.Now,
		Peers: s.replica.otherMembers, Needed: s.links.pulseNeeded, State: s.pulseState, ExtraTime: s.timing.ExtraTime,
		Up: s.links.connected, Down: down, Paced: s.pace.review, Behind: s.proposer.PushCommit, Read: s.reader.confirmHere,
		Crashed: s.elections.crashStated, Restarted: detector.Restarted, Stand: s.elections.standOnRequest,
		Log: logs.For(cfg.Log, "pulse"), Registerer: cfg.Registerer,
	})
}

// pulseState returns this node's progress. It reads the log position before the term, so that a response never shows a term older
// than its log.
func (s *Store) pulseState() pulse.State {
	end, v := s.logEnd(), s.replica.state.View()
	return pulse.State{
		Term: s.replica.raft.CurrentTerm(), LastTerm: end.Term, LastIndex: end.Index,
		Revision: v.Revision(), Chain: chainSum(v.ChainSum()), Whole: s.agreement.wholeSum(), Stalls: s.timing.stallsRepeatedly(),
	}
}

// openCatchUp determines whether this node must stay out of elections for now; see catchUp.
func (s *Store) openCatchUp(stable raft.StableStore) error {
	if err := s.replica.stores.LoadCommitted(); err != nil {
		return err
	}
	c, err := openCatchUp(s.replica.stores, stable)
	if err != nil {
		return err
	}

	c.done = func() { s.setRaftTimeout(s.raftTimeout()) }
	c.wasNeeded = c.active.Load()
	s.trans.catchUp = c
	return nil
}

func (s *Store) raftLogger() hclog.Logger {
	// A missing entry is normal for a node that joins, which then gets a snapshot. Where it is not, Raft panics with that error.
	return logs.HCLog(s.replica.log, raft.ErrTransportShutdown, raft.ErrRaftShutdown, raft.ErrLogNotFound)
}

// startRaft starts Raft on the log, the transport and the state machine.
func (s *Store) startRaft(overlay *logOverlay, stable raft.StableStore) error {
	local := &s.replica
	rc := raft.DefaultConfig()
	rc.LocalID = raft.ServerID(local.self)
	rc.MaxAppendEntries = maxAppend
	rc.NotifyCh = s.leadership.notify
	rc.NoLegacyTelemetry = true
	rc.Logger = s.trans.logger
	rc.ShutdownOnRemove = false // the agent decides what a removed node does
	rc.HeartbeatTimeout, rc.ElectionTimeout, rc.LeaderLeaseTimeout = s.raftTimeout(), s.raftTimeout(), s.raftTimeout()
	if s.trans.catchUp.wasNeeded {
		rc.HeartbeatTimeout, rc.ElectionTimeout = catchUpTimeout, catchUpTimeout
	}

	// Serve recent entries from memory when they are replicated and applied.
	var err error
	overlay.LogStore, err = raft.NewLogCache(cachedEntries, local.behind)
	if err != nil {
		return err
	}

	snapshotRate := func() int64 { return fsm.RaftSnapshotRate.In(local.state.View()) }
	local.snapshots = disk.LimitSnapshots(local.stores.Snapshots, s.life.ctx.Done(), snapshotRate)
	machine := stateMachine{fsm.Raft{FSM: local.state}, s.membersChanged, s.clock.followTime, &local.applied, local.stores.NoteCommitted}
	local.raft, err = raft.NewRaft(rc, machine, overlay, disk.NewVoteStore(stable), local.snapshots, s.trans)
	return err
}

// startLoops starts the goroutines of the parts. Close waits for them.
func (s *Store) startLoops(cfg Config, compaction *compactor) {
	run := s.life.loops.Go
	run(s.leadership.run)
	run(func() { s.replica.watchLeader(s.onLeaderChange) })
	run(s.proposer.run)
	run(s.replica.keepMark)
	run(compaction.run)
	run(func() { s.links.run(s.membersChanged) })
	run(s.pace.run)
	run(s.elections.run)
	run(s.agreement.run)

	if cfg.Cache != "" {
		run((&cacheWriter{local: &s.replica, path: cfg.Cache, boot: cfg.Pulse.Boot}).run)
	}
	if slices.Equal(s.voters(), []peer.ID{cfg.Self}) {
		run(s.elections.standAsOnlyVoter)
	}
}

// onLeaderChange is called when this node has learned of a new leader, or has lost its leader.
func (s *Store) onLeaderChange() {
	s.timing.changed.wake()
	s.membersChanged()
}

// membersChanged is called when the members, their votes or the leader may have changed.
func (s *Store) membersChanged() {
	s.links.hub.PeersChanged()
	s.pace.review()
}
