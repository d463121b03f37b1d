package consensus

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
)

// After installing a snapshot, hashicorp/raft 1.7.3 has three bugs:
//
//   - It looks for the snapshot's last entry only in the log, which does not contain it. Unless the log ends there, it therefore
//     rejects the entries that follow the snapshot: those resent after a lost response, and those that should replace a deposed
//     leader's entries.
//   - The leader then sends the snapshot again, and installing it deletes the entries that follow it, even acknowledged ones.
//   - Installing a snapshot empties the log but does not reset Raft's cached last index. If that index is beyond the snapshot,
//     Raft keeps using it (raft#697), rejects the entries that follow the snapshot, and campaigns with entries that it does not have.
//
// Some requests are therefore checked and rewritten before Raft sees them, while Raft is handling no other network request.

// installer makes those checks. It has no state of its own, and only the transport's pump calls it.
type installer struct {
	local   *replica
	overlay *logOverlay // lets resetLogEnd show Raft a conflicting entry that is not on disk
}

// limitCommit caps a request's commit index at its last entry (Ongaro's thesis, figure 3.1: "index of last new entry").
// hashicorp/raft would commit up to the end of its own log, which may differ from the leader's.
func limitCommit(req *raft.AppendEntriesRequest) {
	last := req.PrevLogEntry
	if n := len(req.Entries); n > 0 {
		last = req.Entries[n-1].Index
	}
	req.LeaderCommitIndex = min(req.LeaderCommitIndex, last)
}

// skipKnownEntries rewrites a request that starts at the end of our snapshot so that it starts after the entries that our log
// already has. The new request still describes the leader's log correctly, and Raft checks it as usual.
func (in installer) skipKnownEntries(req *raft.AppendEntriesRequest) {
	if len(req.Entries) == 0 || req.PrevLogEntry == 0 {
		return
	}
	before := disk.Position{Index: req.PrevLogEntry, Term: req.PrevLogTerm}
	if in.local.diskLog.EndsAt(before) || in.local.diskLog.Has(before.Index, before.Term) {
		return // our log has the preceding entry, so Raft can handle the request unchanged
	}
	if first := req.Entries[0]; !in.local.diskLog.Has(first.Index, first.Term) {
		in.allowConflict(req)
		return
	}
	for len(req.Entries) > 0 {
		e := req.Entries[0]
		if !in.local.diskLog.Has(e.Index, e.Term) {
			return
		}
		req.PrevLogEntry, req.PrevLogTerm, req.Entries = e.Index, e.Term, req.Entries[1:]
	}
}

// allowConflict handles a request that starts at the end of our snapshot and whose first entry conflicts with ours. Having matched
// the request's previous entry against the snapshot, it clears that field, so that Raft accepts the request and truncates our
// conflicting entries as usual. A snapshot holds only committed entries, so the match stays valid whatever happens before Raft
// handles the request.
func (in installer) allowConflict(req *raft.AppendEntriesRequest) {
	if snap, ok := in.snapshotEnd(); ok && snap == (disk.Position{Index: req.PrevLogEntry, Term: req.PrevLogTerm}) {
		req.PrevLogEntry, req.PrevLogTerm = 0, 0
	}
}

// snapshotEnd returns the position of our newest snapshot. It returns false if there is none, or if the log does not continue from
// it. Such a log came from a deposed leader and was about to be deleted when the process ended.
func (in installer) snapshotEnd() (disk.Position, bool) {
	snaps, err := in.local.stores.Snapshots.List()
	if err != nil || len(snaps) == 0 {
		return disk.Position{}, false
	}
	end := disk.Position{Index: snaps[0].Index, Term: snaps[0].Term}
	first, err := in.local.diskLog.FirstIndex()
	return end, err == nil && (first == 0 || first == end.Index+1 || in.local.diskLog.Has(end.Index, end.Term))
}

// obsoleteSnapshot reports whether our log and snapshot already cover an incoming snapshot. If so, the entries that follow it must
// be kept (Ongaro's thesis, figure 5.3, rule 6). A snapshot older than ours can arrive late on an abandoned connection.
func (in installer) obsoleteSnapshot(req *raft.InstallSnapshotRequest) (term uint64, yes bool) {
	term = in.local.raft.CurrentTerm()
	if req.Term != term || in.local.raft.LastIndex() <= req.LastLogIndex {
		return term, false
	}
	if in.local.diskLog.Has(req.LastLogIndex, req.LastLogTerm) {
		return term, true
	}
	snap, ok := in.snapshotEnd()
	return term, ok && (snap.Index > req.LastLogIndex || snap == disk.Position{Index: req.LastLogIndex, Term: req.LastLogTerm})
}

// hasIndex reports whether Raft's last index is at least index.
func (in installer) hasIndex(index uint64) bool { return in.local.raft.LastIndex() >= index }

// resetLogEnd sets Raft's cached last index to the end of the snapshot that it has just installed. Raft updates that index only
// when it stores an entry, so it is sent the snapshot's last entry; logOverlay keeps this from changing the real log.
func (in installer) resetLogEnd(req *raft.InstallSnapshotRequest, call func(command any) raft.RPCResponse) {
	in.overlay.entry.Store(&disk.Position{Index: req.LastLogIndex, Term: req.LastLogTerm})
	defer in.overlay.entry.Store(nil)
	resp := call(&raft.AppendEntriesRequest{
		RPCHeader: req.RPCHeader, Term: req.Term,
		Entries: []*raft.Log{{Index: req.LastLogIndex, Term: req.LastLogTerm, Type: raft.LogNoop}},
	})
	r, ok := resp.Response.(*raft.AppendEntriesResponse)
	if ok && r.Success || errors.Is(resp.Error, raft.ErrTransportShutdown) || errors.Is(resp.Error, raft.ErrRaftShutdown) {
		return
	}
	// End the process, because Raft could otherwise become leader with a gap in its log. A restart corrects Raft's last index.
	in.local.fatal(fmt.Errorf("install snapshot of entry %d: raft still reports the deleted entry %d as its last: %w",
		req.LastLogIndex, in.local.raft.LastIndex(), errors.Join(resp.Error, errLogEndKept)))
}

var errLogEndKept = errors.New("raft's last log index was not reset")

// logOverlay sits between Raft and its log. While entry is set, that index appears to be in the log with a different term, and
// storing it or deleting from it has no effect.
type logOverlay struct {
	raft.LogStore
	entry atomic.Pointer[disk.Position]
}

var _ raft.MonotonicLogStore = (*logOverlay)(nil)

// IsMonotonic implements raft.MonotonicLogStore by delegating to the underlying store.
func (o *logOverlay) IsMonotonic() bool {
	m, ok := o.LogStore.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

func (o *logOverlay) covers(index uint64) bool {
	at := o.entry.Load()
	return at != nil && at.Index == index
}

// GetLog implements raft.LogStore.
func (o *logOverlay) GetLog(index uint64, l *raft.Log) error {
	if index == noEntry {
		return raft.ErrTransportShutdown // see forgetLeader; this error does not get logged
	}
	if o.covers(index) {
		*l = raft.Log{Index: index}
		return nil
	}
	return o.LogStore.GetLog(index, l)
}

// StoreLogs implements raft.LogStore.
func (o *logOverlay) StoreLogs(ls []*raft.Log) error {
	if len(ls) == 1 && o.covers(ls[0].Index) {
		return nil
	}
	return o.LogStore.StoreLogs(ls)
}

// DeleteRange implements raft.LogStore.
func (o *logOverlay) DeleteRange(from, to uint64) error {
	if o.covers(from) {
		return nil
	}
	return o.LogStore.DeleteRange(from, to)
}
