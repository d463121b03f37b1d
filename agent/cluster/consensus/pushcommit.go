package consensus

import (
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// A follower normally learns the commit index with the next entries, or after 50 to 100 ms if there are none. A node that forwarded
// a write waits for that, because it responds from its own state. So the leader notifies it immediately with an empty AppendEntries
// request. That is an ordinary, valid Raft request, which a follower rejects if it lacks the entry or has a later term. For
// commands that every node must act on, all followers are notified.

// commitPushes allows only one commit notification in flight per follower. The zero value is ready to use.
type commitPushes struct {
	mu   sync.Mutex
	busy map[peer.ID]bool // has a key while a request is in flight; true if another must follow
}

// beginPush reports whether the caller should send. If a send is in progress, it schedules another one and returns false.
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

// A follower that lacks the entry was not part of the majority that committed it, and will receive it shortly. The notification is
// retried after a delay that doubles from pushRetryFirst up to pushRetryMax.
const (
	pushRetryFirst = time.Millisecond
	pushRetryMax   = 32 * time.Millisecond
)

// isUrgent reports whether all nodes must learn of cmd immediately, because it changes who has access or because file
// replication or a moving session waits for it.
func isUrgent(cmd fsm.Command) bool {
	switch c := cmd.(type) {
	case *fsm.CreateToken, *fsm.IssueToken, *fsm.RevokeToken, *fsm.SignOut, *fsm.RevokeJoinToken, *fsm.RemoveNode, *fsm.ApplyLicense,
		*fsm.SignOutUser, *fsm.EndPass, *fsm.LogOut, *fsm.CreateUserToken, *fsm.RevokeUserToken, *fsm.ChangePassword,
		*fsm.PutProvider, *fsm.UnsetSetting, *fsm.ImportSettings,
		*fsm.PutGrant, *fsm.RemoveGrant, *fsm.PutUser, *fsm.RemoveUser, *fsm.RemoveProvider, *fsm.CommitTransaction,
		*fsm.StageFiles, *fsm.PublishFiles, *fsm.PublishApps, *fsm.PublishFound, *fsm.PublishRun, *fsm.PublishOpen, *fsm.HandOverHome:
		return true
	case *fsm.SetSetting:
		return strings.HasPrefix(c.Key, "sign_in.")
	}
	return false
}

func (s *Store) pushCommitToAll() {
	for _, id := range s.otherMembers() {
		s.PushCommit(id)
	}
}

// PushCommit sends this leader's commit index to a follower. It does not block.
func (s *Store) PushCommit(id peer.ID) {
	if id == s.cfg.Self || s.hurry(id) || !s.commitPushes.beginPush(id) {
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
	var resp raft.AppendEntriesResponse
	err := s.trans.NetworkTransport.AppendEntries(raft.ServerID(id), raft.ServerAddress(id), &raft.AppendEntriesRequest{
		RPCHeader: rpcHeader(s.cfg.Self),
		Term:      end.Term, PrevLogEntry: end.Index, PrevLogTerm: end.Term, LeaderCommitIndex: end.Index,
	}, &resp)
	if err != nil {
		s.log.Debug().Err(err).Msg("cannot send the commit index to a follower")
		return false
	}
	return !resp.Success && resp.Term <= end.Term
}
