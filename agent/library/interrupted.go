package library

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// After a direct run was interrupted, its group waits until this node has published what the run had left; see fsm.Interruption. If an
// operator has released the group, other nodes have repeated that work. Then the node publishes none of its changes, because half of
// them, such as an importer's deletions, would do more harm than none.

// endInterruptions deals with this node's interruptions until ctx ends.
func (l *Libraries) endInterruptions(ctx context.Context) {
	for ctx.Err() == nil {
		v := l.cfg.Node.View()
		var libraries []uint64
		for _, i := range v.InterruptionsOn(l.cfg.Node.Self) {
			libraries = append(libraries, i.Libraries...)
		}

		for _, id := range slices.Compact(slices.Sorted(slices.Values(libraries))) {
			l.endInterruptionsIn(ctx, id)
		}

		if len(libraries) > 0 {
			_ = cadence.Sleep(ctx, time.Second) // The loop checks ctx.
			continue
		}
		select {
		case <-v.Newer():
		case <-ctx.Done():
		}
	}
}

// endInterruptionsIn makes one attempt for a library. It has a time limit, so that a stalled library does not hold up the others.
func (l *Libraries) endInterruptionsIn(ctx context.Context, library uint64) {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()

	// A replica has caught up only once the state is current. An earlier one could show a release that was dealt with long ago.
	r, err := l.replicaOf(library)
	hasCaughtUp := err == nil && r.synced.Load() == r.folder.Load()

	n := l.cfg.Node
	v := n.View()
	isWritable := v.Carrier(library, n.Self) != nil && v.LibraryByID(library).Mode == fsm.ModeFolder
	if isWritable && !hasCaughtUp {
		return
	}
	if isWritable {
		err := r.settleChanges(ctx, earliestStart(v, n.Self), v.IsReleased(n.Self, library))
		if err != nil { // The caller tries again in a second.
			return
		}
	}

	if _, err := n.Propose(ctx, &fsm.EndInterruptions{Node: n.Self, Library: library, Seen: v.Revision()}); err != nil {
		n.Log.Debug().Err(err).Msg("cannot report yet that an interrupted run has left nothing to publish")
	}
}

// earliestStart returns a time before any of a node's interrupted runs began. It allows for a central node whose clock is ahead.
func earliestStart(v fsm.View, node peer.ID) time.Time {
	earliest := v.At()
	for _, i := range v.InterruptionsOn(node) {
		if started := i.Started.Time(); started.Before(earliest) {
			earliest = started
		}
	}
	return earliest.Add(-time.Minute)
}

// settleChanges waits until the changes that the folder has now are published, or cannot be. If discard is set, it undoes them instead.
// started is as in isPublishing.
func (r *replica) settleChanges(ctx context.Context, started time.Time, discard bool) error {
	var made map[string]unpublished
	for began, isFirst := time.Now(), true; ; isFirst = false {
		for asked := time.Now(); !r.scannedAfter(asked); {
			if err := poll(ctx, began); err != nil {
				return err
			}
		}
		if isFirst {
			made = r.unpublishedChanges()
		}

		isDone := !r.isPublishing(made, started)
		if discard {
			isDone = r.discard(made)
		}
		if isDone {
			return nil
		}
		if err := cadence.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
}

// isPublishing reports whether one of the changes in made, which an earlier scan has found, is still on its way. One that the library
// refuses is not, or a forgotten file would keep a group on its node. A journal that was written after started counts, because it may
// hold the only copy of what the run has consumed. So does a change since then that waits for free space.
func (r *replica) isPublishing(made map[string]unpublished, started time.Time) bool {
	for path, is := range r.unpublishedChanges() {
		was, isMade := made[path]
		isLeftJournal := is.stranded.After(started)
		isOnItsWay := verdictOn(was, is, true, false, closeGrace).why == ""

		// The file system's clock is coarse, and may lag a little.
		isRecent := !is.since.Before(started) && (is.deleted || is.touched.After(started.Add(-time.Second)))
		awaitsSpace := is.noSpace != "" && isRecent
		isAwaited := isLeftJournal || isOnItsWay || awaitsSpace
		if isMade && isAwaited {
			return true
		}
	}
	return false
}

// discard has the changes in made undone, and reports whether none of them can be published anymore.
func (r *replica) discard(made map[string]unpublished) (isDone bool) {
	var left []string
	isDone = true
	for path, is := range r.unpublishedChanges() {
		was, isMade := made[path]
		isUnchanged := isMade && is.since.Equal(was.since)
		isPublishable := !is.special && checkName(path) == nil
		if isUnchanged && isPublishable {
			left = append(left, path)
			isDone = isDone && is.open // A file cannot be taken from a program that is still writing it.
		}
	}
	r.putBackLater(left)

	// The cluster refuses a publication that is under way only for as long as the release is recorded.
	r.mu.Lock()
	defer r.mu.Unlock()
	return isDone && len(r.changes.sending) == 0
}

// LeftChanges reports whether Flush has given up on changes that are still going to be published.
func (run *Run) LeftChanges() bool { return run.leftChanges }
