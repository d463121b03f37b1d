package consensus

import (
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus/crash"
	"github.com/ushercluster/usher/fsm/peer"
)

// Raft cannot change its leader lease while it runs, and its other timeouts must not be shorter. So Raft gets a long timeout, and
// this part takes the steps of Raft's timers earlier, after the current election timeout:
//
//	leader without responses from a majority --+
//	follower without requests from its leader -+--> no leader --> random pause --> pre-vote --> election
//
// Raft allows each of these steps at any time, and other nodes see only ordinary Raft requests.

// maxJitter limits the random pause that keeps two voters from starting elections at once.
const maxJitter = 2 * time.Second

// elections replaces a leader that has fallen silent or crashed. Its goroutine enforces the current election timeout, and the crash
// detector or the leader itself can make this node stand earlier.
//
// It only decides when this node forgets its leader and when it stands. Raft's rules decide every election. Except at the start of an only
// voter, all requests to stand pass through standAfter, one at a time.
type elections struct {
	local      *replica
	timing     *timing
	links      *links
	pace       *pace
	heartbeats *heartbeats
	handover   *handover
	trans      *transport

	crash    *crash.Detector
	standing sync.Mutex // held by standAfter

	// Only run uses the fields below.
	seen         tenure
	since        time.Time // when the timeout was last restarted
	nextCampaign time.Time // when the next pre-vote is due; zero if none is planned
	giveWay      time.Time // see giveWayIfSlow
}

// tenure is the part of Raft's state that the timeout applies to.
type tenure struct {
	term   uint64
	leader peer.ID
	voters int
}

// restartsTimeout reports whether there is a new candidate, leader or voter, which needs time to make contact.
func (t tenure) restartsTimeout(was tenure) bool {
	newLeader := t.leader != "" && t.leader != was.leader
	return t.term != was.term || newLeader || t.voters != was.voters
}

// run enforces the election timeout until the store closes. It also detects stalls, because it wakes up often anyway.
func (e *elections) run() {
	for now := time.Now(); ; {
		changed := e.timing.changed.listen()
		wait := e.timing.election
		if !e.timing.fixed {
			wait = max(time.Until(e.check(now)), 0)
		}

		due := time.Now().Add(wait)
		if !waitFor(e.local.life.ctx, changed, wait) {
			return
		}
		now = time.Now()
		e.timing.noteLateTimer(now.Sub(due))
	}
}

// check takes the step that is due, if any, and returns when to check again.
func (e *elections) check(now time.Time) time.Time {
	local := e.local
	term := local.raft.CurrentTerm()
	leader, voters := local.Leader(), local.voters()
	is := tenure{term: term, leader: leader, voters: len(voters)}
	if is.restartsTimeout(e.seen) {
		e.since, e.giveWay = now, time.Time{}
	}
	e.seen = is

	// Find the last contact: with a majority on the leader, and with the leader on any other node.
	next := now.Add(e.timing.election)
	busy := e.trans.busy.Load() // Read this first, because a request counts as contact only when it ends.
	contact := local.raft.LastContact()
	switch {
	case leader == local.self && len(local.servers()) == 1:
		return next
	case leader == local.self:
		signal(e.heartbeats.beating) // Raft's own timers would start heartbeats too late, such as the first ones of a term.
		next = now.Add(e.heartbeats.lastBeatWithin(e.heartbeats.every, now))
		contact = e.links.majorityContact(voters, now)
		e.giveWay = e.handover.giveWayIfSlow(voters, e.giveWay, now)
	case e.trans.catchUp.active.Load(), busy: // While Raft handles one request, heartbeats wait behind it.
		return next
	case e.pace.patient.Load(): // repace ends the slow pace if the leader is silent.
		return now.Add(SlowBeat)
	}

	// After the timeout, take one step of the diagram above in each call.
	timeout := e.timing.electionTimeout()
	expires := later(contact, e.since).Add(timeout)
	switch {
	case now.Before(expires):
		e.nextCampaign = time.Time{}
		return earlier(next, expires)
	case leader != "":
		local.log.Warn().Str(logs.Peer, string(leader)).Uint64(logs.Term, term).Dur("timeout", timeout).
			Msg("the central node has lost contact")
		_ = e.trans.forgetLeader(local.life.ctx, term) // This fails only when the store closes.
		return now
	case !slices.Contains(voters, local.self):
		return next
	case e.nextCampaign.IsZero():
		e.nextCampaign = now.Add(rand.N(min(timeout, maxJitter)))
	case !now.Before(e.nextCampaign):
		// The pre-vote runs in the background, so that stalls are detected meanwhile.
		local.life.loops.Go(func() { e.campaign(term, voters) })
		e.nextCampaign = now.Add(min(timeout, maxJitter) + rand.N(e.timing.election))
	}
	return earlier(next, e.nextCampaign)
}

// leaderResumed is called with the time between two consecutive requests from the leader of a term.
func (e *elections) leaderResumed(silence time.Duration) {
	if e.pace.patient.Load() {
		return
	}

	if at := e.pace.switched.Load(); at != nil { // The silence at the slow pace was agreed, and is no delay.
		silence = min(silence, time.Since(*at))
	}
	e.timing.noteDelay(silence - e.heartbeats.every)
}

// campaign starts an election if a majority would vote for this node, and the given term still has no leader by then.
func (e *elections) campaign(term uint64, voters []peer.ID) {
	ctx, cancel := e.local.life.whileOpen(rpcTimeout)
	defer cancel()
	if !e.preVote(ctx, term+1, voters) || e.local.Leader() != "" {
		return
	}
	if err := e.standAfter(ctx, term); err != nil {
		e.local.log.Debug().Err(err).Msg("cannot start an election")
	}
}

// preVote reports whether a majority would elect this node in a term. A voter refuses as long as it has a leader, so a node that is
// cut off or stalls does not depose a working one.
func (e *elections) preVote(ctx context.Context, term uint64, voters []peer.ID) bool {
	end := e.local.logEnd()
	req := raft.RequestPreVoteRequest{RPCHeader: rpcHeader(e.local.self), Term: term, LastLogIndex: end.Index, LastLogTerm: end.Term}
	responses := make(chan raft.RequestPreVoteResponse, len(voters))
	for _, id := range voters {
		e.local.life.loops.Go(func() {
			resp := raft.RequestPreVoteResponse{Granted: id == e.local.self}
			if id != e.local.self {
				_ = e.trans.RequestPreVote(raft.ServerID(id), raft.ServerAddress(id), &req, &resp) // A failure counts as a refusal.
			}
			responses <- resp
		})
	}

	missing := len(voters)/2 + 1
	for left := len(voters); missing > 0 && left > 0; left-- {
		select {
		case resp := <-responses:
			if resp.Term > term { // Adopt the later term, or this voter would refuse every time.
				if resp.Term > e.local.raft.CurrentTerm() {
					_ = e.trans.forgetLeader(ctx, resp.Term)
				}
				return false
			}
			if resp.Granted {
				missing--
			}
		case <-ctx.Done():
			return false
		}
	}
	return missing == 0
}

// standAfter starts an election, unless the given term is over. A candidate would ignore that until Raft's timeout, so it first
// moves on to the next term, which ends its candidacy.
func (e *elections) standAfter(ctx context.Context, term uint64) error {
	if !e.standing.TryLock() { // The responses to several pre-votes can arrive together.
		return nil
	}
	defer e.standing.Unlock()

	// Raft ignores term 0, so this only waits until it has handled earlier requests, such as a rival's vote request.
	if err := e.trans.forgetLeader(ctx, 0); err != nil || e.local.raft.CurrentTerm() != term {
		return err
	}

	state := e.local.raft.State()
	if state == raft.Leader { // A late vote has won the term after all.
		return nil
	}
	if state == raft.Candidate {
		if err := e.trans.forgetLeader(ctx, term+1); err != nil {
			return err
		}
	}
	return e.trans.stand(ctx, raft.ServerID(e.local.self))
}

// standAsOnlyVoter makes a cluster's only voter start an election immediately, since there is no other leader to wait for.
func (e *elections) standAsOnlyVoter() {
	ctx, cancel := context.WithTimeout(context.Background(), e.timing.election)
	defer cancel()
	if err := e.trans.stand(ctx, raft.ServerID(e.local.self)); err != nil {
		e.local.log.Debug().Err(err).Msg("cannot start an election now; waiting for the election timeout")
	}
}

// standOnRequest starts an election at another node's request. It does so only if the request comes from the current leader in the
// current term and this node has the leader's entire log. It waits briefly if no leader is known, because a new leader's request
// may arrive before its first heartbeat.
func (e *elections) standOnRequest(from peer.ID, term, index uint64) {
	e.local.life.spawn(func() {
		ctx, cancel := e.local.life.whileOpen(e.timing.electionTimeout())
		defer cancel()

		for {
			changed := e.local.leaderChanged.listen()
			leader, now, ok := e.local.following()
			isFromLeader := ok && from == leader && now == term
			if isFromLeader && e.local.raft.LastIndex() >= index {
				break
			}
			if leader != "" || now > term || !waitFor(ctx, changed, e.timing.electionTimeout()) {
				e.local.log.Warn().Str(logs.Peer, string(from)).Uint64(logs.Term, term).Msg("ignoring a request to start an election")
				return
			}
		}

		if err := e.standAfter(ctx, term); err != nil {
			e.local.log.Warn().Err(err).Msg("cannot start an election")
		}
	})
}

// acceptsSender reports whether requests from an authenticated node may be passed to Raft.
//
// A removed node that is still a Raft member is accepted, because it may be a leader that is transferring leadership. An unknown
// node may have been added and elected while this node was down, so it is accepted unless this node is the leader or follows a
// different one.
func (e *elections) acceptsSender(from peer.ID) bool {
	if e.local.isMember(from) {
		return true
	}
	if !e.local.View().Removed(from) && (e.local.Leader() == from || !e.hasLeader()) {
		return true
	}
	e.local.log.Debug().Str(logs.Peer, string(from)).Msg("ignoring a raft request from a node that is not a member")
	return false
}

// hasLeader reports whether this node is the leader or has had contact with one within leaderTimeout.
func (e *elections) hasLeader() bool {
	return e.local.isLeader() || e.local.Leader() != "" && time.Since(e.local.raft.LastContact()) < e.pace.leaderTimeout()
}

// noEntry is an index that no log has.
const noEntry = math.MaxUint64

// forgetLeader leaves the local Raft in the given term without a leader, unless it is in a later term. A leader steps down. Raft takes
// the term and the leader from any AppendEntries request, so it is sent one without a sender. It then rejects the request because of
// noEntry, which leaves its log, its vote and its time of last contact unchanged.
func (t *transport) forgetLeader(ctx context.Context, term uint64) error {
	return t.inject(ctx, &raft.AppendEntriesRequest{RPCHeader: rpcHeader(""), Term: term, PrevLogEntry: noEntry})
}

func earlier(a, b time.Time) time.Time { return slices.MinFunc([]time.Time{a, b}, time.Time.Compare) }
func later(a, b time.Time) time.Time   { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }
