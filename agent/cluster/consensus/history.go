package consensus

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/node/config"
)

// Raft guarantees that a leader has every entry that was committed up to its term, and so a follower obeys it without checking. If most
// voters were rolled back, the guarantee does not hold, and the follower would delete the only copy of committed changes. The check
// below never fails while the guarantee holds. See ADR 0091.

// ErrForked means that this node and another one have committed different entries.
var ErrForked = config.Permanent(errors.New(
	"this node has committed changes that other nodes lack, because most voters were reset to older copies of their disks"))

// history checks the requests of leaders against this node's committed entries. Once it has found a fork, it rejects every request.
type history struct {
	local *replica

	forked    atomic.Bool
	handovers handovers
}

// checkHistory stops this node if a leader's request contradicts an entry that is known to be committed.
func (h *history) checkHistory(request any) error {
	if h.forked.Load() {
		return ErrForked
	}
	if req, ok := request.(*raft.AppendEntriesRequest); ok {
		h.handovers.note(req.Term, req.ID, h.local.stores.Committed().Index)
	}

	term, index := h.contradiction(request)
	// A deposed leader may lack committed entries. The term is read last, so it is at least the one in which they were committed.
	if index == 0 || term < h.local.raft.CurrentTerm() {
		return nil
	}

	err := fmt.Errorf("%w: the central node's log differs at index %d", ErrForked, index)
	h.StopForked(err)
	return err
}

// StopForked stops this node permanently. err must wrap ErrForked.
func (h *history) StopForked(err error) {
	h.forked.Store(true)
	h.local.fatal(errors.Join(err, h.local.stores.SetVerdict(disk.Forked)))
}

// handovers records how far this node had committed when each of its recent leaders first called. If both sides of a fork have used the
// same term, a new leader appends to the other side's log without a conflict, and only the entries up to that point differ.
type handovers struct {
	mu        sync.Mutex
	term      uint64
	leader    string
	committed []uint64
}

const maxHandovers = 8

func (h *handovers) note(term uint64, leader []byte, committed uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if term != h.term || string(leader) != h.leader {
		h.term, h.leader = term, string(leader)
		h.committed = slices.Compact(append(h.committed[max(len(h.committed)+1-maxHandovers, 0):], committed))
	}
}

// Handovers returns the indexes at which this node's log may differ from that of a leader that it has accepted.
func (h *history) Handovers() []uint64 {
	h.handovers.mu.Lock()
	defer h.handovers.mu.Unlock()
	return slices.Clone(h.handovers.committed)
}

// contradiction returns the term of a request, and an index at which its sender's log contradicts our committed entries, or 0.
func (h *history) contradiction(request any) (term, index uint64) {
	stores := h.local.stores
	switch req := request.(type) {
	case *raft.InstallSnapshotRequest:
		if contradicts(stores, disk.Position{Index: req.LastLogIndex, Term: req.LastLogTerm}) {
			return req.Term, req.LastLogIndex
		}
	case *raft.AppendEntriesRequest:
		if contradicts(stores, disk.Position{Index: req.PrevLogEntry, Term: req.PrevLogTerm}) {
			return req.Term, req.PrevLogEntry
		}
		for _, e := range req.Entries {
			if contradicts(stores, disk.Position{Index: e.Index, Term: e.Term}) {
				return req.Term, e.Index
			}
			if e.Index > stores.Committed().Index {
				break
			}
			if own := stores.CommittedEntry(e.Index); own.Index == e.Index && own != disk.FingerprintOf(e) {
				return req.Term, e.Index
			}
		}
	}
	return 0, 0
}

// contradicts reports whether a log with an entry at the position theirs must lack one of our committed entries. It relies on the fact
// that the terms in a log never decrease.
func contradicts(stores *disk.Stores, theirs disk.Position) bool {
	ours := stores.Committed()
	switch {
	case theirs.Index == 0:
		return false
	case theirs.Index > ours.Index:
		return theirs.Term < ours.Term
	case theirs.Index == ours.Index, theirs.Term > ours.Term:
		return theirs.Term != ours.Term
	}
	own := stores.CommittedEntry(theirs.Index)
	return own.Index == theirs.Index && own.Term != theirs.Term
}

// CommittedEntry returns the newest entry up to index that this node knows to be committed, or zero if its log no longer has it.
func (h *history) CommittedEntry(index uint64) disk.Fingerprint {
	return h.local.stores.CommittedEntry(index)
}
