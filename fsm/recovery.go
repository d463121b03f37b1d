package fsm

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

// SkippedRevisions is the gap in the revisions after a recovery. The recovered state may lack the
// latest commands, whose revisions clients already hold as ETags, fencing tokens or indexes; no new
// command may get one of these revisions. The gap is larger than MemorySize, so that a command from
// before the recovery is refused as expired and not carried out a second time.
const SkippedRevisions = 1 << 20

// RecoverAlone turns the state into that of a single-node cluster. It permanently removes all other nodes, returns them, and skips
// SkippedRevisions. It is used after a cluster has permanently lost its quorum, while the agent is stopped.
func (f *FSM) RecoverAlone(self peer.ID, now Stamp, by Actor) ([]Node, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var gone []Node
	until := f.rev
	err := f.changeOffline(now, by, func(t *tx) error {
		if get[*Node](t.txn, tableNodes, string(self)) == nil {
			return fmt.Errorf("this node, %s, is not in the state", self)
		}
		for _, n := range all[*Node](t.txn, tableNodes) {
			if n.ID != self {
				gone = append(gone, *n)
				t.removeNode(n)
			}
		}
		t.noteRestore(until)
		return nil
	}, "cluster.recover", string(self))
	return gone, err
}

// ReasonRestored is the Task.Reason of tasks that a restore has paused.
const ReasonRestored = "restored from a snapshot: it may have run since the snapshot was taken"

// MoveToNewCluster turns a state read from a snapshot into the state of a new cluster. first initializes the new cluster and
// contains all of its secrets. Settings, tasks with their history, API tokens and the audit log are kept. Nodes, join tokens, keys
// and sessions' seats are deleted, as are secrets and secret settings that first does not contain. The tasks named in hold are
// paused with ReasonRestored.
func (f *FSM) MoveToNewCluster(first *InitCluster, now Stamp, by Actor, hold ...string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	until := f.rev
	return f.changeOffline(now, by, func(t *tx) error {
		for _, name := range []string{
			tableCluster, tableNodes, tableDrains, tableRemoved, tableJoinTokens, tableDataKeys, tableSecrets, tableUses, tableAuthority, tableCredentials,
			tableTwins, tableSeatLeases, tableCarriers,
		} {
			for _, row := range all[any](t.txn, name) {
				t.del(name, row)
			}
		}
		for _, s := range all[*Setting](t.txn, tableSettings) {
			if s.Value == SealedValue && !slices.ContainsFunc(first.Secrets, func(k Secret) bool { return k.Name == SettingSecret(s.Key) }) {
				t.del(tableSettings, s)
			}
		}
		t.emptySeats()
		t.noteRestore(until)
		if err := first.apply(t); err != nil {
			return err
		}
		for _, name := range hold {
			pause := PauseTask{Name: name, Paused: true, Reason: ReasonRestored}
			if err := pause.apply(t); err != nil {
				return err
			}
		}
		return nil
	}, "cluster.restore", first.Name)
}

// changeOffline changes the state without Raft, while no agent runs, and skips revisions. When change
// fails, the state stays as it was.
func (f *FSM) changeOffline(now Stamp, by Actor, change func(*tx) error, action, target string) error {
	if f.halt != nil {
		return f.halt
	}
	rev, last := f.rev+SkippedRevisions, f.last
	stamp := max(f.now, now)
	txn := f.db.Txn(true)
	t := &tx{txn: txn, rev: rev, now: stamp, actor: by, last: &last, tasks: &f.tasks}
	if err := change(t); err != nil {
		txn.Abort()
		return err
	}
	txn.Commit()
	f.mem = f.mem.skip(rev, action)
	f.rev, f.now, f.last = rev, stamp, last
	f.log = f.log.add(&Audit{Revision: rev, At: stamp, Actor: by.String(), Via: by.Via, Action: action, Target: clip(target, MaxNameBytes)})
	if f.log.size() > MaxAudit {
		f.log, _ = f.log.drop()
	}
	f.last.set(tableAudit, rev)
	f.publish()
	return nil
}

// skip returns the result memory to use after a gap of SkippedRevisions. It remembers no commands, and all its slots are zero.
func (m *resultMemory) skip(rev uint64, action string) *resultMemory {
	next := newResultMemory()
	next.ids = make([]CommandID, MemorySize)
	sum := sha256.Sum256(append(m.chain[:], action...))
	next.chain = link(sum, CommandID{}, rev, outcome{})
	return next
}
