package consensus

import (
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// A follower learns what has been committed with the next entries, or within 50 to
// 100 ms when there are none. A node that forwarded a write waits for that, to answer
// from its own state. So the leader tells it at once, in a request of Raft's own that
// holds no entry: it is as true as any other that this leader could send, and a
// follower that lacks the entry, or is in a later term, refuses it. All servers are told
// of commands that they act upon.

// commitPushes limits the requests under way to one for each server. Its zero value is ready.
type commitPushes struct {
	mu   sync.Mutex
	busy map[peer.ID]bool // true: send once more after the present request
}

// beginPush reports whether the caller is to send; otherwise whoever is sending sends again.
func (p *commitPushes) beginPush(id peer.ID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, sending := p.busy[id]; sending {
		p.busy[id] = true
		return false
	}
	if p.busy == nil {
		p.busy = map[peer.ID]bool{}
	}
	p.busy[id] = false
	return true
}

// pushAgain reports whether to send again, and ends the push if not.
func (p *commitPushes) pushAgain(id peer.ID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	more := p.busy[id]
	if more {
		p.busy[id] = false
	} else {
		delete(p.busy, id)
	}
	return more
}

// A follower that lacks the entry was not among those that made it count, and gets it within
// moments: it is told again then, at first after pushRetryFirst, then after twice as long each time.
const (
	pushRetryFirst = time.Millisecond
	pushRetryMax   = 32 * time.Millisecond
)

// isAwaited reports whether other servers have to know of a command at once: it revokes somebody's rights, or limits
// everybody's, or files wait for it.
func isAwaited(cmd fsm.Command) bool {
	switch c := cmd.(type) {
	case *fsm.RevokeToken, *fsm.SignOut, *fsm.RevokeJoinToken, *fsm.ApplyLicense,
		*fsm.SignOutUser, *fsm.EndPass, *fsm.LogOut, *fsm.CreateUserToken, *fsm.RevokeUserToken, *fsm.PutProvider, *fsm.UnsetSetting, *fsm.ImportSettings,
		*fsm.StageFiles, *fsm.PublishFiles, *fsm.PublishFound, *fsm.PublishRun:
		return true
	case *fsm.SetSetting:
		return strings.HasPrefix(c.Key, "sign_in.")
	case *fsm.IssueToken:
		return c.Replaces != ""
	}
	return false
}

func (s *Store) pushCommitToAll() {
	for _, id := range s.otherServers() {
		s.PushCommit(id)
	}
}

// PushCommit tells a follower what this leader has committed. It does not wait.
func (s *Store) PushCommit(id peer.ID) {
	if id == s.cfg.Self || !s.commitPushes.beginPush(id) {
		return
	}
	sent := s.spawn(func() {
		for more := true; more; more = s.commitPushes.pushAgain(id) {
			for wait := pushRetryFirst; s.sendCommit(id) && wait <= pushRetryMax; wait *= 2 {
				select {
				case <-time.After(wait):
				case <-s.stop:
				}
			}
		}
	})
	if !sent {
		s.commitPushes.pushAgain(id)
	}
}

// sendCommit sends the commit index, and reports whether the follower lacks that entry.
func (s *Store) sendCommit(id peer.ID) (lacks bool) {
	end := s.committed.Load()
	if end == nil || s.raft.State() != raft.Leader || s.raft.CurrentTerm() != end.Term || !s.pulse.Alive(id) {
		return false
	}
	self := []byte(s.cfg.Self)
	var resp raft.AppendEntriesResponse
	err := s.trans.NetworkTransport.AppendEntries(raft.ServerID(id), raft.ServerAddress(id), &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: self, Addr: self},
		Term:      end.Term, PrevLogEntry: end.Index, PrevLogTerm: end.Term, LeaderCommitIndex: end.Index,
	}, &resp)
	if err != nil {
		s.log.Debug().Err(err).Msg("a follower was not told what is committed")
		return false
	}
	return !resp.Success && resp.Term <= end.Term
}
