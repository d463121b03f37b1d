package consensus

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
)

// Behind an installed snapshot hashicorp/raft 1.7.3 goes astray in three ways.
//
//   - It looks for the last entry of the snapshot in the log alone, where it is not. So
//     entries that follow the snapshot are refused, unless the log ends there: those
//     that are sent again because the answer was lost, and those that should replace
//     entries of a leader that was deposed.
//   - It then is sent the snapshot again, and installing it drops the entries that
//     follow, though they may have been acknowledged.
//   - Installing empties the log, but Raft's memory of the log's end stays. If that was
//     later than the snapshot's, it goes on to believe in it (raft#697), refuses what
//     follows the snapshot, and stands for election with entries that it does not have.
//
// So some requests are checked, and changed, before Raft sees them, while it does nothing else
// that came from the network.

// limitCommit keeps a request from committing more than it holds (Ongaro's thesis, figure
// 3.1: the index of the last new entry). Raft commits up to the end of its own log, and what is
// there need not be the leader's.
func limitCommit(req *raft.AppendEntriesRequest) {
	last := req.PrevLogEntry
	if n := len(req.Entries); n > 0 {
		last = req.Entries[n-1].Index
	}
	req.LeaderCommitIndex = min(req.LeaderCommitIndex, last)
}

// skipKnownEntries moves a request that begins at the end of our snapshot past the entries that
// are in our log. What it then says is as true of the leader's log as before, and Raft
// checks it as any other.
func (s *Store) skipKnownEntries(req *raft.AppendEntriesRequest) {
	if len(req.Entries) == 0 || req.PrevLogEntry == 0 {
		return
	}
	before := disk.Position{Index: req.PrevLogEntry, Term: req.PrevLogTerm}
	if s.diskLog.EndsAt(before) || s.diskLog.Has(before.Index, before.Term) {
		return // as nearly always
	}
	if first := req.Entries[0]; !s.diskLog.Has(first.Index, first.Term) {
		s.allowConflict(req)
		return
	}
	for len(req.Entries) > 0 {
		e := req.Entries[0]
		if !s.diskLog.Has(e.Index, e.Term) {
			return
		}
		req.PrevLogEntry, req.PrevLogTerm, req.Entries = e.Index, e.Term, req.Entries[1:]
	}
}

// allowConflict lets a request through that begins at the end of our snapshot, and whose
// first entry is another one than ours. A request that names no entry before its own is
// not refused, and we have found in the snapshot the one that it names. Raft then cuts
// our entries off, as always. What is in a snapshot is committed, so the request stays
// right whatever happens before Raft looks at it.
func (s *Store) allowConflict(req *raft.AppendEntriesRequest) {
	if snap, ok := s.snapshotEnd(); ok && snap == (disk.Position{Index: req.PrevLogEntry, Term: req.PrevLogTerm}) {
		req.PrevLogEntry, req.PrevLogTerm = 0, 0
	}
}

// snapshotEnd is where our newest snapshot ends, and false when the log does not go on
// from there: then it is of a leader that was deposed, and was to be dropped when the
// process ended.
func (s *Store) snapshotEnd() (disk.Position, bool) {
	snaps, err := s.cfg.Stores.Snapshots.List()
	if err != nil || len(snaps) == 0 {
		return disk.Position{}, false
	}
	end := disk.Position{Index: snaps[0].Index, Term: snaps[0].Term}
	first, err := s.diskLog.FirstIndex()
	return end, err == nil && (first == 0 || first == end.Index+1 || s.diskLog.Has(end.Index, end.Term))
}

// obsoleteSnapshot reports whether a snapshot ends at an entry that our log holds or goes on
// from, or before that: Raft keeps what follows then (Ongaro's thesis, figure 5.3, rule
// 6). An older one than ours may come late, on a connection that was given up.
func (s *Store) obsoleteSnapshot(req *raft.InstallSnapshotRequest) (term uint64, yes bool) {
	term = s.raft.CurrentTerm()
	if req.Term != term || s.raft.LastIndex() <= req.LastLogIndex {
		return term, false
	}
	if s.diskLog.Has(req.LastLogIndex, req.LastLogTerm) {
		return term, true
	}
	snap, ok := s.snapshotEnd()
	return term, ok && (snap.Index > req.LastLogIndex || snap == disk.Position{Index: req.LastLogIndex, Term: req.LastLogTerm})
}

// hasIndex reports whether Raft knows of an entry of this index or a later one.
func (s *Store) hasIndex(index uint64) bool { return s.raft.LastIndex() >= index }

// diskHangs reports whether this server's disk hangs.
func (s *Store) diskHangs() bool { return s.diskLog.Hangs() }

// resetLogEnd makes Raft take the end of a snapshot that it has installed for the end of its
// log. All that changes this is an entry that is stored, so it is given the snapshot's
// last entry to store, which changes nothing in the log: see logOverlay.
func (s *Store) resetLogEnd(req *raft.InstallSnapshotRequest, ask func(command any) raft.RPCResponse) {
	s.overlay.entry.Store(&disk.Position{Index: req.LastLogIndex, Term: req.LastLogTerm})
	defer s.overlay.entry.Store(nil)
	resp := ask(&raft.AppendEntriesRequest{
		RPCHeader: req.RPCHeader, Term: req.Term,
		Entries: []*raft.Log{{Index: req.LastLogIndex, Term: req.LastLogTerm, Type: raft.LogNoop}},
	})
	r, ok := resp.Response.(*raft.AppendEntriesResponse)
	if ok && r.Success || errors.Is(resp.Error, raft.ErrTransportShutdown) || errors.Is(resp.Error, raft.ErrRaftShutdown) {
		return
	}
	// After a restart Raft knows the true end. If it went on, it could lead with a log that has a gap.
	s.cfg.Fatal(fmt.Errorf("install snapshot of entry %d: raft goes on to believe in entry %d, which is gone: %w",
		req.LastLogIndex, s.raft.LastIndex(), errors.Join(resp.Error, errLogEndKept)))
}

var errLogEndKept = errors.New("the end of its log was not set back")

// logOverlay stands between Raft and its log. While entry is set, it seems to be in the log with
// another term, and storing it and deleting what follows changes nothing.
type logOverlay struct {
	raft.LogStore
	entry atomic.Pointer[disk.Position]
}

var _ raft.MonotonicLogStore = (*logOverlay)(nil)

// IsMonotonic implements raft.MonotonicLogStore for the store below.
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
