package crash

import (
	"cmp"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// Damping is the minimum interval between a voter's crash statements. It keeps a machine that crashes repeatedly from causing
	// constant elections.
	Damping        = 10 * time.Second
	statementValid = 5 * time.Second
)

// Two simultaneous candidates split the vote, and a late candidate deposes the one that has just won. Both cost more time than
// waiting, so:
//
//   - voters are ranked once all reachable voters have made a statement, or statementWait after a majority has;
//   - a voter that receives a vote request restarts its wait, and waits longer if it can grant the vote;
//   - no voter starts an election while there is a new leader.
//
// The delays apply to an election timeout of baseElection; see scaled.
const (
	baseElection  = 400 * time.Millisecond
	statementWait = 20 * time.Millisecond
	// rankDelay is the time that a candidate may need before it requests votes. It first stores its term and its own vote, which
	// takes three disk writes.
	rankDelay = 100 * time.Millisecond
	// voteDelay is the time that the voters may need for the same writes, and the winner to announce itself.
	voteDelay = 150 * time.Millisecond
	// lossDelay separates the voters that start an election after a candidate has probably lost.
	lossDelay = 50 * time.Millisecond
)

// scaled adapts a delay to the election timeout. Operators raise that timeout for slow links or disks, on which every step of an
// election takes longer. The base delays allow no time for the network, so a quarter of the increase is added: statements from other
// sites arrive late, and a candidate needs two round trips to connect before it can request a vote.
func scaled(delay, election time.Duration) time.Duration {
	return time.Duration(float64(delay)*float64(election)/float64(baseElection)) + max(election-baseElection, 0)/4
}

// Statement is a voter's report that the process of a term's leader has exited.
type Statement struct {
	Leader peer.ID
	Term   uint64
	LogEnd disk.Position // the end of the reporting voter's log

	heard time.Time
}

// tally holds the evidence about a leader that may have crashed.
type tally struct {
	self, leader peer.ID
	term         uint64
	voters       []peer.ID
	reached      func(peer.ID) bool
	statements   map[peer.ID]Statement
	now          time.Time
}

// rank returns self's position among the voters that have reported the leader's crash, ordered by newest log and then by ID.
// majority reports whether they form a majority that includes self. complete reports whether every reachable voter has made a
// statement, so that all of them compute the same ranks.
func (t tally) rank() (rank int, complete, majority bool) {
	var agree []peer.ID
	complete = true
	for _, id := range t.voters {
		st, has := t.statements[id]
		switch {
		case id == t.leader:
		case has && st.Leader == t.leader && st.Term == t.term && t.now.Sub(st.heard) < statementValid:
			agree = append(agree, id)
		case id == t.self || t.reached(id):
			complete = false
		}
	}
	if len(agree) < len(t.voters)/2+1 || !slices.Contains(agree, t.self) {
		return 0, false, false
	}
	slices.SortFunc(agree, func(a, b peer.ID) int {
		return cmp.Or(t.statements[b].LogEnd.Compare(t.statements[a].LogEnd), cmp.Compare(a, b))
	})
	return slices.Index(agree, t.self), complete, true
}

// voteRequest is a request for our vote.
type voteRequest struct {
	term      uint64
	candidate peer.ID
	logEnd    disk.Position // the end of the candidate's log
	contested bool          // another candidate requested a vote in the same term
}

// backoff returns how long a node of the given rank waits before starting an election after it has received a vote request. The
// wait is short if that candidate has probably lost, because its log is too old to get our vote or because it has a rival in the
// same term.
func backoff(req voteRequest, own disk.Position, rank int) time.Duration {
	if req.contested || own.Compare(req.logEnd) > 0 {
		return time.Duration(max(rank, 1)) * lossDelay
	}
	return voteDelay + time.Duration(rank)*rankDelay
}

// latestRequest returns the request with the higher term. fresh is false if req has an earlier term and is ignored.
func latestRequest(last, req voteRequest) (latest voteRequest, fresh bool) {
	switch {
	case req.term < last.term:
		return last, false
	case req.term > last.term:
		return req, true
	case req.candidate != last.candidate:
		last.contested = true
	}
	return last, true
}
