package consensus

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus/crash"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm/peer"
)

// The pulse (package pulse) reports Raft's progress to the other members and tracks which of them are reachable.

const (
	membersEvery  = time.Second // how often the pulse reloads the list of members
	redialFirst   = 500 * time.Millisecond
	redialMax     = 4 * time.Second
	redialTimeout = time.Second
	heartbeatPoll = 50 * time.Millisecond // initial interval between checks for a heartbeat response
)

func (s *Store) newPulse() *pulse.Hub {
	return pulse.New(pulse.Config{
		Self: s.cfg.Self, Boot: s.cfg.Pulse.Boot, Listener: s.cfg.Pulse.Listener, Remote: s.cfg.Pulse.Remote, Dial: s.cfg.Pulse.Dial,
		Peers: s.otherMembers, Needed: s.pulseNeeded, State: s.pulseState, Now: s.cfg.Now,
		Read: s.confirmHere, Crashed: s.crashStated, Stand: s.standOnRequest, Up: s.connected, Down: s.disconnected,
		Restarted: s.crash.Restarted, Paced: s.pace.review, Behind: s.PushCommit, ExtraTime: s.ExtraTime,
		Log: logs.For(s.cfg.Log, "pulse"), Registerer: s.cfg.Registerer,
	})
}

// keepPulse runs the pulse and makes it reload the list of members periodically, because installing a snapshot can change that
// list.
func (s *Store) keepPulse() {
	s.wg.Go(func() {
		for {
			select {
			case <-cadence.Next(membersEvery):
				s.membersChanged()
			case <-s.stop:
				return
			}
		}
	})
	if err := s.pulse.Run(s.life); err != nil {
		s.cfg.Fatal(err)
	}
}

// membersChanged is called when the members, their votes or the leader may have changed.
func (s *Store) membersChanged() {
	s.pulse.PeersChanged()
	s.pace.review()
}

// otherMembers returns all members of Raft's configuration except this node.
func (s *Store) otherMembers() []peer.ID {
	var out []peer.ID
	for _, srv := range s.servers() {
		if id := peer.ID(srv.ID); id != s.cfg.Self {
			out = append(out, id)
		}
	}
	return out
}

// pulseNeeded returns the members to which this node needs a pulse connection. Voters need each other for elections, reads and
// clock checks, and the leader needs every member for replication. A non-voter therefore needs only the leader.
func (s *Store) pulseNeeded() []peer.ID {
	leader := s.Leader()
	needed := pulseNeeds(s.cfg.Self, leader, s.servers())
	if leader != s.cfg.Self {
		return needed
	}

	// A node refuses the pulse until it has learned the members.
	return slices.DeleteFunc(needed, s.isAwaited)
}

// isAwaited reports whether Awaited is true for a member.
func (s *Store) isAwaited(id peer.ID) bool {
	v := s.cfg.FSM.View()
	return Awaited(v, v.Node(id), len(s.servers()))
}

func pulseNeeds(self, leader peer.ID, servers []raft.Server) []peer.ID {
	votes := func(srv raft.Server) bool { return srv.Suffrage == raft.Voter }
	weVote := slices.ContainsFunc(servers, func(srv raft.Server) bool { return peer.ID(srv.ID) == self && votes(srv) })
	var out []peer.ID
	for _, srv := range servers {
		id := peer.ID(srv.ID)
		if id != self && (self == leader || id == leader || weVote && votes(srv)) {
			out = append(out, id)
		}
	}
	return out
}

// pulseState returns this node's progress. It reads the log position before the term, so that a response never shows a term older
// than its log.
func (s *Store) pulseState() pulse.State {
	end, v := s.logEnd(), s.cfg.FSM.View()
	return pulse.State{
		Term: s.raft.CurrentTerm(), LastTerm: end.Term, LastIndex: end.Index,
		Revision: v.Revision(), Chain: chainSum(v.ChainSum()), Whole: s.agreement.wholeSum(), Stalls: s.stalls.recent().repeated,
	}
}

// logEnd returns the position of the log's last entry, or of the snapshot if that is later.
func (s *Store) logEnd() disk.Position {
	end, err := s.diskLog.Last(s.behind.written(s.raft.LastIndex()))
	if err != nil {
		s.log.Warn().Err(err).Msg("the end of the log cannot be read")
	}
	return end
}

// awaitReachable delays replication to an unreachable node until it is reachable or the term ends. A node that has not learned its
// peers yet has no pulse connection, so a heartbeat response or a successful dial also counts. Dials cost a handshake, so they back
// off.
func (s *Store) awaitReachable(id raft.ServerID) {
	t := s.term.now()
	if t.ctx == nil {
		return
	}
	ctx, end := context.WithCancel(t.ctx)
	defer end()
	defer context.AfterFunc(s.life, end)()
	redial, pause := time.Now().Add(redialFirst), redialFirst
	for poll := heartbeatPoll; ctx.Err() == nil; poll = min(2*poll, redialFirst) {
		up, cancel := s.pulse.AwaitUp(peer.ID(id))
		if up == nil || s.answersHeartbeats(id) {
			cancel()
			return
		}
		// A new node has no old connection on which its heartbeats could hang, so their dials are enough.
		if !time.Now().Before(redial) && !s.isAwaited(peer.ID(id)) {
			if s.canDial(ctx, peer.ID(id)) {
				cancel()
				return
			}
			pause = min(2*pause, redialMax)
			redial = time.Now().Add(pause)
		}
		waitFor(ctx, up, poll)
		cancel()
	}
}

func (s *Store) canDial(ctx context.Context, id peer.ID) bool {
	ctx, cancel := context.WithTimeout(ctx, redialTimeout)
	defer cancel()
	c, err := s.cfg.Dial(ctx, id)
	if err != nil {
		return false
	}
	c.Close()
	return true
}

// connected is called when a pulse connection opens. If the node was unreachable before, it closes Raft's old connections to it,
// which may be stuck in TCP retransmission although the network has recovered.
func (s *Store) connected(id peer.ID) {
	if _, lost := s.lost.LoadAndDelete(id); lost {
		s.spawn(func() { s.stream.hangUp(id) })
	}
}

// disconnected is called when the pulse connection to a node ends.
func (s *Store) disconnected(id peer.ID) {
	s.lost.Store(id, true)
	s.pace.review()
	s.crash.Disconnected(id)
}

// Progress queries a node for the index of its last log entry. It also returns the node to the fast pace for a while, because under
// many writes a slow node would never seem to have caught up.
func (s *Store) Progress(ctx context.Context, id peer.ID) (uint64, error) {
	s.pace.quicken(id)
	at, err := s.pulse.Ask(ctx, id)
	return at.LastIndex, err
}

// following returns the current leader and term. ok is false unless this node is a voter that follows a leader.
func (s *Store) following() (leader peer.ID, term uint64, ok bool) {
	term = s.raft.CurrentTerm()
	leader = s.Leader()
	ok = leader != "" && leader != s.cfg.Self && s.state() == raft.Follower && slices.Contains(s.voters(), s.cfg.Self)
	return leader, term, ok
}

// crashStated passes another node's report of a crashed leader to the detector.
func (s *Store) crashStated(from, leader peer.ID, term uint64, at pulse.State) {
	s.crash.Heard(from, crash.Statement{Leader: leader, Term: term, LogEnd: disk.Position{Index: at.LastIndex, Term: at.LastTerm}})
}

// voteRequested is called when a candidate requests this node's vote.
func (s *Store) voteRequested(req *raft.RequestVoteRequest) {
	s.crash.VoteRequested(peer.ID(req.ID), req.Term, disk.Position{Index: req.LastLogIndex, Term: req.LastLogTerm})
}

// crashNode adapts a Store to crash.Node.
type crashNode struct{ s *Store }

// Following implements crash.Node.
func (n crashNode) Following() (leader peer.ID, term uint64, ok bool) {
	return n.s.following()
}

// Term implements crash.Node.
func (n crashNode) Term() uint64 { return n.s.raft.CurrentTerm() }

// Voters implements crash.Node.
func (n crashNode) Voters() []peer.ID { return n.s.voters() }

// Reaches implements crash.Node.
func (n crashNode) Reaches(id peer.ID) bool { return n.s.pulse.Alive(id) }

// LogEnd implements crash.Node.
func (n crashNode) LogEnd() disk.Position { return n.s.logEnd() }

// Refuses implements crash.Node.
func (n crashNode) Refuses(ctx context.Context, id peer.ID) bool {
	return n.s.cfg.Pulse.Refused != nil && n.s.cfg.Pulse.Refused(ctx, id)
}

// Announce implements crash.Node.
func (n crashNode) Announce(leader peer.ID, term uint64) disk.Position {
	at := n.s.pulse.AnnounceCrash(leader, term)
	return disk.Position{Index: at.LastIndex, Term: at.LastTerm}
}

// Succeeded implements crash.Node. It is also true if the same leader was reelected in a later term.
func (n crashNode) Succeeded(leader peer.ID, term uint64) bool {
	now := n.s.Leader()
	return n.s.raft.State() == raft.Leader || now != "" && (now != leader || n.s.raft.CurrentTerm() > term)
}

// Stand implements crash.Node.
func (n crashNode) Stand(ctx context.Context) error {
	if n.s.state() == raft.Candidate {
		return nil // Raft would not respond until the election ends
	}
	return n.s.standAfter(ctx, n.Term())
}
