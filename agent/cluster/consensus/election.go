package consensus

import (
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// Raft cannot change its leader lease while it runs, and its other timeouts must not be shorter. So Raft gets a long timeout, and
// an electionTimer takes the steps of Raft's timers earlier, after the current election timeout:
//
//	leader without responses from a majority --+
//	follower without requests from its leader -+--> no leader --> random pause --> pre-vote --> election
//
// Raft allows each of these steps at any time, and other nodes see only ordinary Raft requests.

// maxJitter limits the random pause that keeps two voters from starting elections at once.
const maxJitter = 2 * time.Second

// electionTimer enforces the current election timeout. Only the goroutine of keepElectionTimer uses it.
type electionTimer struct {
	s        *Store
	seen     tenure
	since    time.Time // when the timeout was last restarted
	campaign time.Time // when the next pre-vote is due; zero if none is planned
	giveWay  time.Time // when giveWayIfSlow acts; zero if it has no reason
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

// keepElectionTimer runs until the store closes. It also detects stalls, because it wakes up often anyway.
func (s *Store) keepElectionTimer() {
	t := electionTimer{s: s}
	for now := time.Now(); ; {
		changed := s.timerChanged.listen()
		wait := s.cfg.Election
		if !s.cfg.FixedElection {
			wait = max(time.Until(t.check(now)), 0)
		}
		due := time.Now().Add(wait)
		if !waitFor(s.life, changed, wait) {
			return
		}
		now = time.Now()
		s.noteLateTimer(now.Sub(due))
	}
}

// check takes the step that is due, if any, and returns when to check again.
func (t *electionTimer) check(now time.Time) time.Time {
	s := t.s
	term := s.raft.CurrentTerm()
	leader, voters := s.Leader(), s.voters()
	is := tenure{term: term, leader: leader, voters: len(voters)}
	if is.restartsTimeout(t.seen) {
		t.since, t.giveWay = now, time.Time{}
	}
	t.seen = is
	next := now.Add(s.cfg.Election)
	busy := s.trans.busy.Load() // Read this first, because a request counts as contact only when it ends.
	contact := s.raft.LastContact()
	switch {
	case leader == s.cfg.Self && len(s.servers()) == 1:
		return next
	case leader == s.cfg.Self:
		signal(s.heartbeats.beating) // Raft's own timers would start heartbeats too late, such as the first ones of a term.
		next = now.Add(s.heartbeats.lastBeatWithin(s.heartbeats.every, now))
		contact = s.majorityContact(voters, now)
		t.giveWayIfSlow(voters, now)
	case s.trans.catchUp.active.Load(), busy: // While Raft handles one request, heartbeats wait behind it.
		return next
	case s.pace.patient.Load(): // repace ends the slow pace if the leader is silent.
		return now.Add(SlowBeat)
	}
	expires := later(contact, t.since).Add(s.electionTimeout())
	switch {
	case now.Before(expires):
		t.campaign = time.Time{}
		return earlier(next, expires)
	case leader != "":
		s.log.Warn().Str(logs.Peer, string(leader)).Uint64(logs.Term, term).Dur("timeout", s.electionTimeout()).
			Msg("the central node has lost contact")
		_ = s.trans.forgetLeader(s.life, term) // This fails only when the store closes.
		return now
	case !slices.Contains(voters, s.cfg.Self):
		return next
	case t.campaign.IsZero():
		t.campaign = now.Add(rand.N(min(s.electionTimeout(), maxJitter)))
	case !now.Before(t.campaign):
		// The pre-vote runs in the background, so that stalls are detected meanwhile.
		s.wg.Go(func() { s.campaign(term, voters) })
		t.campaign = now.Add(min(s.electionTimeout(), maxJitter) + rand.N(s.cfg.Election))
	}
	return earlier(next, t.campaign)
}

// majorityContact returns the latest time since which a majority of the voters has responded to this leader.
func (s *Store) majorityContact(voters []peer.ID, now time.Time) time.Time {
	times := []time.Time{now}
	for _, id := range voters {
		if id != s.cfg.Self {
			at, _ := s.responses.Load(id)
			last, _ := at.(time.Time)
			times = append(times, last)
		}
	}
	slices.SortFunc(times, func(a, b time.Time) int { return b.Compare(a) })
	return times[len(times)/2]
}

// majoritySilence returns how long this leader has had no response from a majority, or 0 if that is within the shortest timeout. A leader
// that waits longer may have been replaced, so its state is no longer known to be current.
func (s *Store) majoritySilence() time.Duration {
	now := time.Now()
	silence := min(now.Sub(s.majorityContact(s.voters(), now)), s.electionTimeout())
	if silence <= s.cfg.Election {
		return 0
	}
	return silence
}

// responded is called when a node has responded to a Raft request that was sent at the given time.
func (s *Store) responded(id raft.ServerID, sent time.Time) {
	s.responses.Store(peer.ID(id), time.Now())
	if took := time.Since(sent); took >= s.minDelay() && s.VotesWith(peer.ID(id)) {
		s.noteDelay(took)
	}
}

// leaderResumed is called with the time between two consecutive requests from the leader of a term.
func (s *Store) leaderResumed(silence time.Duration) {
	if s.pace.patient.Load() {
		return
	}
	if at := s.pace.switched.Load(); at != nil { // The silence at the slow pace was agreed, and is no delay.
		silence = min(silence, time.Since(*at))
	}
	s.noteDelay(silence - s.heartbeats.every)
}

// campaign starts an election if a majority would vote for this node, and the given term still has no leader by then.
func (s *Store) campaign(term uint64, voters []peer.ID) {
	ctx, cancel := s.whileOpen(rpcTimeout)
	defer cancel()
	if !s.preVote(ctx, term+1, voters) || s.Leader() != "" {
		return
	}
	if err := s.standAfter(ctx, term); err != nil {
		s.log.Debug().Err(err).Msg("cannot start an election")
	}
}

// preVote reports whether a majority would elect this node in a term. A voter refuses as long as it has a leader, so a node that is
// cut off or stalls does not depose a working one.
func (s *Store) preVote(ctx context.Context, term uint64, voters []peer.ID) bool {
	end := s.logEnd()
	req := raft.RequestPreVoteRequest{RPCHeader: rpcHeader(s.cfg.Self), Term: term, LastLogIndex: end.Index, LastLogTerm: end.Term}
	responses := make(chan raft.RequestPreVoteResponse, len(voters))
	for _, id := range voters {
		s.wg.Go(func() {
			resp := raft.RequestPreVoteResponse{Granted: id == s.cfg.Self}
			if id != s.cfg.Self {
				_ = s.trans.RequestPreVote(raft.ServerID(id), raft.ServerAddress(id), &req, &resp) // A failure counts as a refusal.
			}
			responses <- resp
		})
	}
	missing := len(voters)/2 + 1
	for left := len(voters); missing > 0 && left > 0; left-- {
		select {
		case resp := <-responses:
			if resp.Term > term { // Adopt the later term, or this voter would refuse every time.
				if resp.Term > s.raft.CurrentTerm() {
					_ = s.trans.forgetLeader(ctx, resp.Term)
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
func (s *Store) standAfter(ctx context.Context, term uint64) error {
	if !s.standing.TryLock() { // The responses to several pre-votes can arrive together.
		return nil
	}
	defer s.standing.Unlock()
	// Raft ignores term 0, so this only waits until it has handled earlier requests, such as a rival's vote request.
	if err := s.trans.forgetLeader(ctx, 0); err != nil || s.raft.CurrentTerm() != term {
		return err
	}
	state := s.raft.State()
	if state == raft.Leader { // A late vote has won the term after all.
		return nil
	}
	if state == raft.Candidate {
		if err := s.trans.forgetLeader(ctx, term+1); err != nil {
			return err
		}
	}
	return s.trans.stand(ctx, raft.ServerID(s.cfg.Self))
}

// state returns this node's role. A node that has lost an election that stand started follows the winner, although Raft calls it a
// candidate until its timeout.
func (s *Store) state() raft.RaftState {
	state := s.raft.State()
	if state == raft.Candidate && s.Leader() != "" {
		return raft.Follower
	}
	return state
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
