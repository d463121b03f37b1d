package consensus

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	membersEvery  = time.Second // how often the pulse reloads the list of members
	redialFirst   = 500 * time.Millisecond
	redialMax     = 4 * time.Second
	redialTimeout = time.Second
	heartbeatPoll = 50 * time.Millisecond // initial interval between checks for a heartbeat response
)

// links knows which members respond. Its sources are the pulse (package pulse), which it runs, the responses to Raft's requests, and
// dials.
//
// All of that is a hint: it makes this node wait, warn or refuse a change, but no guarantee of Raft depends on it. The reader uses
// the same pulse to confirm the leadership, which is not a hint.
type links struct {
	local  *replica
	timing *timing
	hub    *pulse.Hub
	conns  *stream
	wall   func() time.Time // see Config.Now

	lost      sync.Map // set of peer.IDs whose pulse connection has ended
	responses sync.Map // peer.ID -> time.Time of its last response to a Raft request
	beats     sync.Map // raft.ServerID -> time.Time of its last response to a heartbeat
	watched   watchedMembers
}

// run runs the pulse until the store closes. It calls membersChanged periodically, because installing a snapshot can change the members.
func (l *links) run(membersChanged func()) {
	life := l.local.life
	life.loops.Go(func() {
		for {
			select {
			case <-cadence.Next(membersEvery):
				membersChanged()
			case <-life.stop:
				return
			}
		}
	})

	if err := l.hub.Run(life.ctx); err != nil {
		l.local.fatal(err)
	}
}

// pulseNeeded returns the members to which this node needs a pulse connection. Voters need each other for elections, reads and
// clock checks, and the leader needs every member for replication. A non-voter therefore needs only the leader.
func (l *links) pulseNeeded() []peer.ID {
	leader := l.local.Leader()
	needed := pulseNeeds(l.local.self, leader, l.local.servers())
	if leader != l.local.self {
		return needed
	}

	// A node refuses the pulse until it has learned the members.
	return slices.DeleteFunc(needed, l.isAwaited)
}

// isAwaited reports whether Awaited is true for a member.
func (l *links) isAwaited(id peer.ID) bool {
	return Awaited(l.local.state.View().Node(id), len(l.local.servers()))
}

func pulseNeeds(self, leader peer.ID, servers []raft.Server) []peer.ID {
	votes := func(srv raft.Server) bool { return srv.Suffrage == raft.Voter }
	weVote := slices.ContainsFunc(servers, func(srv raft.Server) bool { return peer.ID(srv.ID) == self && votes(srv) })
	var out []peer.ID
	for _, srv := range servers {
		id := peer.ID(srv.ID)
		isEitherLeader := self == leader || id == leader
		doBothVote := weVote && votes(srv)
		if id != self && (isEitherLeader || doBothVote) {
			out = append(out, id)
		}
	}
	return out
}

// connected is called when a pulse connection opens. If the node was unreachable before, it closes Raft's old connections to it,
// which may be stuck in TCP retransmission although the network has recovered.
func (l *links) connected(id peer.ID) {
	if _, lost := l.lost.LoadAndDelete(id); lost {
		l.local.life.spawn(func() { l.conns.hangUp(id) })
	}
}

// disconnected is called when the pulse connection to a node ends.
func (l *links) disconnected(id peer.ID) { l.lost.Store(id, true) }

// responded is called when a node has responded to a Raft request that was sent at the given time.
func (l *links) responded(id raft.ServerID, sent time.Time) {
	l.responses.Store(peer.ID(id), time.Now())
	if took := time.Since(sent); took >= l.timing.minDelay() && l.local.VotesWith(peer.ID(id)) {
		l.timing.noteDelay(took)
	}
}

// majorityContact returns the latest time since which a majority of the voters has responded to this leader.
func (l *links) majorityContact(voters []peer.ID, now time.Time) time.Time {
	times := []time.Time{now}
	for _, id := range voters {
		if id != l.local.self {
			at, _ := l.responses.Load(id)
			last, _ := at.(time.Time)
			times = append(times, last)
		}
	}
	slices.SortFunc(times, func(a, b time.Time) int { return b.Compare(a) })
	return times[len(times)/2]
}

// majoritySilence returns how long this leader has had no response from a majority, or 0 if that is within the shortest timeout. A leader
// that waits longer may have been replaced, so its state is no longer known to be current.
func (l *links) majoritySilence() time.Duration {
	now := time.Now()
	silence := min(now.Sub(l.majorityContact(l.local.voters(), now)), l.timing.electionTimeout())
	if silence <= l.timing.election {
		return 0
	}
	return silence
}

// heartbeatAnswered is called when a follower has responded to a heartbeat.
func (l *links) heartbeatAnswered(id raft.ServerID) { l.beats.Store(id, time.Now()) }

// lastHeartbeat returns when a follower last responded to a heartbeat, or the zero time if it never has.
func (l *links) lastHeartbeat(id raft.ServerID) time.Time {
	at, _ := l.beats.Load(id)
	last, _ := at.(time.Time)
	return last
}

// answersHeartbeats reports whether a follower has responded to a heartbeat within the last election timeout.
func (l *links) answersHeartbeats(id raft.ServerID) bool {
	return time.Since(l.lastHeartbeat(id)) < l.timing.electionTimeout()
}

// awaitReachable delays replication to an unreachable node until it is reachable or the term ends. A node that has not learned its
// peers yet has no pulse connection, so a heartbeat response or a successful dial also counts. Dials cost a handshake, so they back
// off.
func (l *links) awaitReachable(id raft.ServerID) {
	t := l.local.terms.now()
	if t.ctx == nil {
		return
	}

	ctx, end := context.WithCancel(t.ctx)
	defer end()
	defer context.AfterFunc(l.local.life.ctx, end)()

	redial, pause := time.Now().Add(redialFirst), redialFirst
	for poll := heartbeatPoll; ctx.Err() == nil; poll = min(2*poll, redialFirst) {
		up, cancel := l.hub.AwaitUp(peer.ID(id))
		if up == nil || l.answersHeartbeats(id) {
			cancel()
			return
		}

		// A new node has no old connection on which its heartbeats could hang, so their dials are enough.
		if !time.Now().Before(redial) && !l.isAwaited(peer.ID(id)) {
			if l.canDial(ctx, peer.ID(id)) {
				cancel()
				return
			}
			pause = min(2*pause, redialMax)
			redial = time.Now().Add(pause)
		}

		select {
		case <-l.hub.AwaitRetry(peer.ID(id)):
			redial = time.Now()
		case <-up:
		case <-time.After(poll):
		case <-ctx.Done():
		}
		cancel()
	}
}

// Redial makes replication and the pulse dial a node now, if they are pausing after a failed attempt. Each call may cost handshakes.
func (l *links) Redial(id peer.ID) { l.hub.Retry(id) }

func (l *links) canDial(ctx context.Context, id peer.ID) bool {
	ctx, cancel := context.WithTimeout(ctx, redialTimeout)
	defer cancel()
	c, err := l.conns.dial(ctx, id)
	if err != nil {
		return false
	}
	c.Close()
	return true
}

// Answering returns how many of the given nodes respond right now; this node always counts. Gossip would notice a failure only
// seconds later. Unresponsive nodes are retried for one election timeout, because their connections may still be opening.
func (l *links) Answering(ctx context.Context, ids []peer.ID) int {
	ctx, cancel := context.WithTimeout(ctx, l.timing.electionTimeout())
	defer cancel()

	var wg sync.WaitGroup
	var answer atomic.Int64
	for _, id := range ids {
		wg.Go(func() {
			for id != l.local.self && !l.responds(ctx, id) {
				if !pause(ctx, retryFirst) {
					return
				}
			}
			answer.Add(1)
		})
	}
	wg.Wait()
	return int(answer.Load())
}

func (l *links) responds(ctx context.Context, id peer.ID) bool {
	// A non-voter exchanges pulses only with the leader.
	if !slices.Contains(l.pulseNeeded(), id) {
		return l.canDial(ctx, id)
	}
	_, err := l.hub.Ask(ctx, id)
	return err == nil
}

// Stalling returns the nodes that are running but have stalled repeatedly within about a minute. It covers this node and those with
// which it exchanges pulses.
func (l *links) Stalling() []peer.ID {
	out := slices.DeleteFunc(l.local.otherMembers(), func(id peer.ID) bool {
		beat, _ := l.hub.Latest(id)
		running := l.hub.Alive(id) && l.wall().Sub(beat.Received) < stallsHeldFor
		return !running || !beat.Stalls
	})
	if l.timing.stallsRepeatedly() {
		out = append(out, l.local.self)
	}
	return out
}

// Delayed reports whether a node still sends pulses, and delays on either side explain why it misses short deadlines.
func (l *links) Delayed(id peer.ID) bool {
	beat, _ := l.hub.Latest(id)
	return l.hub.Alive(id) && (beat.Stalls || l.timing.isDelayed())
}
