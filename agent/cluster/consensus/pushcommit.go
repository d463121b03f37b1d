package consensus

import (
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// A follower normally learns the commit index with the next entries, or after 50 to 100 ms if there are none. A node that forwarded
// a write waits for that, because it responds from its own state. So the leader notifies it immediately with an empty AppendEntries
// request. That is an ordinary, valid Raft request, which a follower rejects if it lacks the entry or has a later term. For
// commands that every node must act on, all followers are notified.

// commitPusher sends those notifications, with at most one in flight per follower.
type commitPusher struct {
	local *replica
	hub   *pulse.Hub
	pace  *pace
	trans *raft.NetworkTransport // without the delays of the transport's wrapper

	committed atomic.Pointer[disk.Position] // the last command entry that this node applied as leader

	mu   sync.Mutex
	busy map[peer.ID]bool // has a key while a request is in flight; true if another must follow
}

// beginPush reports whether the caller should send. If a send is in progress, it schedules another one and returns false.
func (p *commitPusher) beginPush(id peer.ID) bool {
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
func (p *commitPusher) pushAgain(id peer.ID) bool {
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
		*fsm.RemoveAppGrants, *fsm.EndConsoleSignIn,
		*fsm.StageFiles, *fsm.PublishFiles, *fsm.PublishApps, *fsm.PublishFound, *fsm.PublishRun, *fsm.PublishOpen, *fsm.HandOverHome:
		return true
	case *fsm.SetSetting:
		return strings.HasPrefix(c.Key, "sign_in.")
	}
	return false
}

func (p *commitPusher) pushCommitToAll() {
	for _, id := range p.local.otherMembers() {
		p.PushCommit(id)
	}
}

// PushCommit sends this leader's commit index to a follower. It does not block.
func (p *commitPusher) PushCommit(id peer.ID) {
	if id == p.local.self || p.pace.hurry(id) || !p.beginPush(id) {
		return
	}

	sent := p.local.life.spawn(func() {
		for more := true; more; more = p.pushAgain(id) {
			for wait := pushRetryFirst; p.sendCommit(id) && wait <= pushRetryMax; wait *= 2 {
				select {
				case <-time.After(wait):
				case <-p.local.life.stop:
				}
			}
		}
	})
	if !sent {
		p.pushAgain(id)
	}
}

// sendCommit sends the commit index, and reports whether the follower lacks that entry.
func (p *commitPusher) sendCommit(id peer.ID) (lacks bool) {
	end := p.committed.Load()
	isOfThisTerm := end != nil && p.local.isLeader() && p.local.raft.CurrentTerm() == end.Term
	if !isOfThisTerm || !p.hub.Alive(id) {
		return false
	}

	var resp raft.AppendEntriesResponse
	err := p.trans.AppendEntries(raft.ServerID(id), raft.ServerAddress(id), &raft.AppendEntriesRequest{
		RPCHeader: rpcHeader(p.local.self),
		Term:      end.Term, PrevLogEntry: end.Index, PrevLogTerm: end.Term, LeaderCommitIndex: end.Index,
	}, &resp)
	if err != nil {
		p.local.log.Debug().Err(err).Msg("cannot send the commit index to a follower")
		return false
	}
	return !resp.Success && resp.Term <= end.Term
}
