package consensus

import (
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm/peer"
)

// votes asks the follower for its vote, and reports whether the candidate gets it.
func (r *receiver) votes(candidate peer.ID, term uint64, end disk.Position) bool {
	r.t.Helper()
	req := &raft.RequestVoteRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(candidate), Addr: []byte(candidate)},
		Term:      term, LastLogIndex: end.Index, LastLogTerm: end.Term,
		LeadershipTransfer: true, // otherwise the follower would refuse because it has a leader
	}
	var resp raft.RequestVoteResponse
	if err := withFreshConn(func() error {
		return r.send.RequestVote(raft.ServerID(r.m.id), raft.ServerAddress(r.m.id), req, &resp)
	}); err != nil {
		r.t.Fatal(err)
	}
	return resp.Granted
}

// candidates are the two other members.
func (r *receiver) candidates() (one, other peer.ID) {
	for _, i := range r.c.ids {
		if i != r.m.id && i != r.from {
			one = i
		}
	}
	return one, r.from
}

// TestCrashDuringVoteNeverElectsOutdatedCandidate crashes a voter before each of the writes of a vote. In the same term, it then
// gets a request from a candidate that it voted for earlier and that now lacks entries that the voter has acknowledged.
func TestCrashDuringVoteNeverElectsOutdatedCandidate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFollower(t)
		defer r.close()
		before, now := r.candidates()
		whole, short := disk.Position{Index: 54, Term: 3}, disk.Position{Index: 53, Term: 3}
		for writes := range int64(4) {
			term := 10 * uint64(writes+1)
			if !r.votes(before, term, whole) {
				t.Fatal("an up-to-date candidate was denied the vote, want it granted")
			}
			r.m.lives.Store(writes)
			r.votes(now, term+1, whole)
			r.c.stop(r.m.id)
			r.c.start(r.m.id)
			if r.votes(before, term+1, short) {
				t.Errorf("crash after %d writes: a candidate that lacks an entry got the vote, want it denied", writes)
			}
			if !r.votes(now, term+2, whole) {
				t.Errorf("crash after %d writes: the vote in the next term was denied, want it granted", writes)
			}
		}
	})
}

// TestVoteLeftHalfWrittenByOlderVersionIsIgnored starts from a half-written vote left by a crash of an earlier version.
func TestVoteLeftHalfWrittenByOlderVersionIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFollower(t)
		defer r.close()
		before, now := r.candidates()
		if !r.votes(before, 10, disk.Position{Index: 54, Term: 3}) {
			t.Fatal("an up-to-date candidate was denied the vote, want it granted")
		}
		r.c.stop(r.m.id)
		left, err := disk.Open(filepath.Join(r.m.dir, "raft"), zerolog.Nop())
		testkit.OK(t, err)
		for _, key := range []string{"CurrentTerm", "LastVoteTerm"} {
			testkit.OK(t, left.Stable.SetUint64([]byte(key), 11))
		}
		testkit.OK(t, left.Close())
		r.c.start(r.m.id)
		if r.votes(before, 11, disk.Position{Index: 53, Term: 3}) {
			t.Error("a candidate that lacks an entry got the vote, want it denied")
		}
		if !r.votes(now, 12, disk.Position{Index: 54, Term: 3}) {
			t.Error("the vote in the next term was denied, want it granted")
		}
	})
}

// TestVoterGrantsOneVotePerTerm requests a vote for two candidates in one term. Raft distinguishes them by their transport address,
// which must therefore not be their listen address.
func TestVoterGrantsOneVotePerTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		voter := c.others(l)[0]
		st := voter.store.Status()
		granted := 0
		for _, m := range []*member{l, c.others(l)[1]} {
			tr := m.store.trans
			addr := tr.EncodePeer(raft.ServerID(m.id), tr.LocalAddr())
			req := &raft.RequestVoteRequest{
				RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(m.id), Addr: addr},
				Term:      st.Term + 1, LastLogIndex: st.LastIndex + 1, LastLogTerm: st.Term, LeadershipTransfer: true,
			}
			var resp raft.RequestVoteResponse
			testkit.OK(t, tr.RequestVote(raft.ServerID(voter.id), raft.ServerAddress(voter.id), req, &resp))
			if resp.Granted {
				granted++
			}
		}
		if granted != 1 {
			t.Errorf("the voter granted %d votes in one term, want 1", granted)
		}
	})
}
