package library

import (
	"maps"
	"path"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// A scan sees the replacement of a data set as unrelated deletions and new files. If one half were published alone, other nodes would
// have both sets or neither. So the watcher publishes these changes together, regardless of their author:
//
//   - a deletion in a top-level directory, and what changes there at about the same time, such as a marker or a manifest;
//   - the deletions that needed confirmation, and the changed files of the same kind.

// kindOf returns what the files of a data set have in common: their top-level directory and their extension.
func kindOf(name string) string { return topOf(name) + "/" + path.Ext(name) }

// runWindow is the time in which a run may write to a shared folder. It is guarded by replica.mu.
type runWindow struct {
	began, ended time.Time // ended is zero while the run works
	closed       time.Time // when a whole scan had found all of the run's changes
	direct       bool      // see RunConfig.Direct
	putBack      bool      // an operator has undone changes that were made during the run

	openFiles func() []string // see RunConfig.OpenFiles; it never changes
	hadOpen   map[string]bool // see replica.noteOpen
}

// includes reports whether a change that was first seen at a time may be the run's.
func (run *runWindow) includes(seen time.Time) bool {
	return !seen.Before(run.began) && (run.closed.IsZero() || !seen.After(run.closed))
}

// membership says which other changes a pendingChange is published with.
type membership struct {
	guarded  bool // it is part of a replacement that has needed confirmation
	direct   bool // it was first seen during a direct run, whose results must not wait for the confirmation of earlier deletions
	liveLog  bool // it is a log that is open for writing, or has only grown
	rejected bool // it is about to be set aside
}

// isAlone reports whether a change is never part of a set, because it has rules of its own.
func (s *pendingChange) isAlone() bool {
	return s.rejected || s.withheld != "" || s.document != "" || s.liveLog
}

// markOpen notes which files are open for writing, in the top-level directories with deletions. Only there does it affect other changes.
func (w *watcher) markOpen() {
	deletes := map[string]bool{}
	for path, s := range w.seen {
		deletes[topOf(path)] = deletes[topOf(path)] || s.Gone
	}

	for path, s := range w.seen {
		if deletes[topOf(path)] && !s.Gone && !s.isAlone() && !s.badName && !folder.IsDirEntry(path) {
			s.open = w.writers(path) == folder.SomeWriters
		}
	}
}

// markLogs tells logs from the parts of a data set that are only named like them.
func (w *watcher) markLogs() {
	for path, s := range w.seen {
		if !s.Gone && folder.IsLog(path) {
			grown := !s.isNew() && s.Stat.Inode == s.Was.Inode && s.Stat.Size > s.Was.Size
			s.liveLog = grown || w.writers(path) == folder.SomeWriters
		}
	}
}

// isNew reports whether a change adds a file.
func (s *pendingChange) isNew() bool { return !s.Gone && (s.Base.Path == "" || s.Base.Deleted) }

// changedAt returns when a scan first found the file and its journal in their current state.
func (s *pendingChange) changedAt() time.Time { return later(s.since, s.journalSince) }

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// markRuns records which changes were made during direct runs. whole is when the scan began if it has examined every path, and otherwise
// zero.
func (w *watcher) markRuns(whole, now time.Time) {
	w.r.mu.Lock()
	defer w.r.mu.Unlock()

	for _, run := range w.r.changes.windows {
		if run.closed.IsZero() && !run.ended.IsZero() && whole.After(run.ended) {
			run.closed = now
		}

		// The mark outlasts the run, whose window is removed when it ends.
		for _, s := range w.seen {
			s.direct = s.direct || run.direct && run.includes(s.first)
		}
	}
}

// goesWith reports whether a change belongs with a deletion in its top-level directory that was first seen at a time. A file that is open
// or keeps changing does not, because it could hold back the others for hours.
func (s *pendingChange) goesWith(deleted time.Time) bool {
	return topOf(s.Path) != "" && !s.open && s.since.Sub(deleted).Abs() <= stableDeleted
}

// joinSets joins the changes that replace a data set, unless they exceed one publication.
func joinSets(u unions[*pendingChange], all []*pendingChange) {
	all = slices.DeleteFunc(slices.Clone(all), func(s *pendingChange) bool { return s.isAlone() || s.badName })
	guarded := map[string]bool{}
	for _, s := range all {
		guarded[topOf(s.Path)] = guarded[topOf(s.Path)] || s.guarded
	}

	type key struct {
		dir   string
		apart bool // the changes must not wait for the confirmation that others in the directory need
	}
	keyOf := func(s *pendingChange) key { return key{topOf(s.Path), guarded[topOf(s.Path)] && !s.guarded} }

	deleted := map[key]time.Time{} // when the first deletion was seen
	for _, s := range all {
		at, ok := deleted[keyOf(s)]
		if s.Gone && !s.survives && (!ok || s.first.Before(at)) {
			deleted[keyOf(s)] = s.first
		}
	}

	sets := map[key][]*pendingChange{}
	for _, s := range all {
		at, replaces := deleted[keyOf(s)]
		if s.guarded || replaces && s.goesWith(at) {
			sets[keyOf(s)] = append(sets[keyOf(s)], s)
		}
	}

	for _, set := range sets {
		if len(set) > fsm.MaxPublished {
			continue
		}
		for _, s := range set {
			u.join(s, set[0])
		}
	}
}

// guardReplacement marks the held-back deletions and the changed files that belong with them. It returns the paths of the latter.
func guardReplacement(seen map[string]*pendingChange, lost []string) (others []string) {
	kinds, dirs, renamed := map[string]bool{}, map[string]bool{}, map[string]bool{}
	deleted := map[string]time.Time{} // by top-level directory: when the first deletion was seen
	for _, name := range lost {
		kinds[kindOf(name)] = true
		dirs[path.Dir(name)] = true
		seen[name].guarded = true
		if at, ok := deleted[topOf(name)]; !ok || seen[name].first.Before(at) {
			deleted[topOf(name)] = seen[name].first
		}
	}
	for _, s := range seen {
		renamed[s.movedTo] = renamed[s.movedTo] || s.survives
	}

	for name, s := range seen {
		// A direct run's deletions are published, so its results must be too. Only a file next to the lost ones would double their set.
		isOfSet := kinds[kindOf(name)] && (!s.direct || dirs[path.Dir(name)])
		at, isBeside := deleted[topOf(name)]
		cameWith := isBeside && !s.direct && s.goesWith(at)
		belongs := (isOfSet || cameWith) && !renamed[name] && !s.isAlone()
		if !s.Gone && belongs && !s.NeedsHash() && !folder.IsDirEntry(name) {
			s.guarded = true
			others = append(others, name)
		}
	}
	return others
}

// rejectOvertaken sets aside the new files of a stalled replacement if another node has replaced the same data set meanwhile, as the
// retry of a failed run may. They would otherwise be published next to that node's files. before holds the changes of the previous scan.
func (w *watcher) rejectOvertaken(v fsm.View, before map[string]*pendingChange) {
	deleted, added := w.overtaken(v, before)
	var paths []string
	for path, s := range w.seen {
		// The changes may be people's saves, which a deletion alone must not undo.
		if kind := kindOf(path); deleted[kind] > 0 && !s.Gone && s.guarded && !s.rejected && added[kind] {
			s.rejected, paths = true, append(paths, path)
		}
	}
	w.r.putBackLater(paths)
}

// overtaken returns the kinds in which other nodes have deleted or replaced most of the files whose deletion is stalled here, each with
// the revision of the first deletion. added holds those of them in which other nodes have also published files since.
func (w *watcher) overtaken(v fsm.View, before map[string]*pendingChange) (deleted map[string]uint64, added map[string]bool) {
	deleted, added = map[string]uint64{}, map[string]bool{}
	lead, disk := map[string]int{}, w.r.diskNumber()
	for path, s := range before {
		if !s.Gone || s.survives || !s.guarded {
			continue
		}
		kind, row := kindOf(path), v.File(w.r.id, path)
		if row == nil || fileOf(row).From == disk || fileOf(row).Origin() <= s.Base.Revision {
			lead[kind]--
			continue
		}
		lead[kind]++
		if is := fileOf(row); is.Deleted && (deleted[kind] == 0 || is.Revision < deleted[kind]) {
			deleted[kind] = is.Revision
		}
	}
	maps.DeleteFunc(deleted, func(kind string, _ uint64) bool { return lead[kind] <= 0 })
	for kind, revision := range deleted {
		for row := range v.FilesSince(w.r.id, revision-1) {
			is := fileOf(row)
			isTheirs := !is.Deleted && is.From != disk && is.Origin() >= revision
			added[kind] = added[kind] || isTheirs && kindOf(row.Path) == kind
		}
	}
	return deleted, added
}
