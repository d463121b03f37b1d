package crash

import (
	"cmp"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// Damping is how long a voter makes no second statement, so that a machine that crashes again
	// and again does not keep the cluster voting.
	Damping        = 10 * time.Second
	statementValid = 5 * time.Second
)

// Two that stand for election at once split the votes, and one that stands while another has just
// won deposes it: either costs more than waiting. So
//
//   - ranks are taken when all whom the pulse reaches have made a statement, or statementWait after
//     a majority has;
//   - whoever is asked for a vote begins to wait anew, and longer if it can give it;
//   - nobody stands while another leads.
const (
	statementWait = 20 * time.Millisecond
	// rankDelay is what a candidate may take until it asks: it writes its term and its
	// own vote to the disk before, three times in all.
	rankDelay = 100 * time.Millisecond
	// voteDelay is what the voters may take, who write as much, and the winner to tell.
	voteDelay = 150 * time.Millisecond
	// lossDelay is between those who stand after a candidate that has likely lost.
	lossDelay = 50 * time.Millisecond
)

// Statement is what a voter says: the process that led a term has ended.
type Statement struct {
	Leader peer.ID
	Term   uint64
	LogEnd disk.Position // of the voter's own log

	heard time.Time
}

// tally is what is known of a leader that may have crashed.
type tally struct {
	self, leader peer.ID
	term         uint64
	voters       []peer.ID
	reached      func(peer.ID) bool
	statements   map[peer.ID]Statement
	now          time.Time
}

// rank says whether a majority of the voters has stated that the leader has crashed, self among
// them, and the rank of self among all who have, by (last log term, last index, ID). complete
// means that nobody else is likely to: whoever is reached has made a statement, so that the ranks
// are the same everywhere.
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
	logEnd    disk.Position // the candidate's
	contested bool          // another candidate asked in the same term
}

// backoff is how long a node of a rank waits before it stands, after a candidate has asked for its vote. The wait is
// short when that candidate has likely lost: its log ends before ours, so it does not get our vote, or another
// one stands in the same term.
func backoff(req voteRequest, own disk.Position, rank int) time.Duration {
	if req.contested || own.Compare(req.logEnd) > 0 {
		return time.Duration(max(rank, 1)) * lossDelay
	}
	return voteDelay + time.Duration(rank)*rankDelay
}

// latestRequest returns which of two requests counts, the one of the higher term. fresh is false when req is
// of an earlier term and changes nothing.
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
