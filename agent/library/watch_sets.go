package library

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// A scan sees the replacement of a data set as unrelated deletions and new files. If one half were published alone, other nodes would
// have both sets or neither. So the watcher publishes together:
//
//   - what changes during a run that does not declare its files, once that run's work has ended, except for deliveries that
//     replace nothing;
//   - the deletions that needed confirmation, and the changed files of the same kind;
//   - any other deletion in a directory, and the files of the same kind that change at about the same time.

// maxDeliveryWait lets a delivery that replaces nothing reach other nodes within a minute.
const maxDeliveryWait = 50 * time.Second

// kindOf returns what the files of a data set have in common: their top-level directory and their extension.
func kindOf(name string) string { return topOf(name) + "/" + path.Ext(name) }

// runWindow is the time in which a run may write files that it has not declared. It is guarded by replica.mu.
type runWindow struct {
	began, ended time.Time // ended is zero while the run works
	closed       time.Time // when a whole scan had found all of the run's changes
	task         string
	program      bool // see RunConfig.Program
	direct       bool // see RunConfig.Direct; only deletions wait for the run
	free         bool // see Run.writesFreely
	chained      bool // other tasks depend on the run
	putBack      bool // an operator has undone changes that were made during the run
}

// includes reports whether a change that was first seen at a time may be the run's.
func (run *runWindow) includes(seen time.Time) bool {
	return !seen.Before(run.began) && (run.closed.IsZero() || !seen.After(run.closed))
}

// membership says which other changes a pendingChange is published with.
type membership struct {
	reserved bool      // a run has declared the file, and publishes it itself
	run      time.Time // when the first run began during which it was made; zero if there was none
	held     bool      // it waits for a run that is still working
	heldFor  string    // the task of that run
	delivery bool      // it is a new file of another owner, made while only programs ran
	replaces bool      // it would be a delivery, but waits for the deletions that came with it
	heldAt   time.Time // when it was last held
	foreign  bool      // no run that has ended waits for it
	guarded  bool      // it is part of a replacement that has needed confirmation
	direct   bool      // it was first seen during a direct run
	blocked  string    // a file of its set whose name the library refuses
	liveLog  bool      // it is a log that is open for writing, or has only grown
	rejected bool      // it is about to be set aside
}

// isAlone reports whether a change is never part of a set, because it has rules of its own.
func (s *pendingChange) isAlone() bool {
	isExcluded := s.reserved || s.rejected || s.withheld != ""
	return isExcluded || s.document != "" || s.liveLog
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

// runOutput identifies what one run has changed in one top-level directory. It is held back whole, because a file of another kind, such
// as a manifest, may describe the set.
type runOutput struct {
	dir string
	run time.Time
}

// output returns false for a change outside runs, and for one outside all directories, which is more likely a person's save.
func (s *pendingChange) output() (runOutput, bool) {
	if s.run.IsZero() || topOf(s.Path) == "" {
		return runOutput{}, false
	}
	return runOutput{topOf(s.Path), s.run}, true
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

// markRuns records which changes belong to runs, and holds back those of runs that are still working. whole is when the scan began if
// it has examined every path, and otherwise zero.
func (w *watcher) markRuns(whole, now time.Time) {
	r := w.r
	r.runsMu.RLock()
	defer r.runsMu.RUnlock()
	r.mu.Lock()
	defer r.mu.Unlock()

	var holding []*runWindow // the runs for which changes are held back
	for _, run := range r.changes.windows {
		if run.closed.IsZero() && !run.ended.IsZero() && whole.After(run.ended) {
			run.closed = now
		}
		if !run.direct {
			holding = append(holding, run)
		}
	}

	var deliveries []*pendingChange // those that may be part of a data set
	for path, s := range w.seen {
		// Each scan decides again whether a change waits.
		s.reserved = r.isReserved(path)
		s.held = false
		s.foreign = s.Gone && s.isOfWorkingRun(r.changes.windows)

		// The mark outlasts the run, whose window is removed when it ends.
		for _, run := range r.changes.windows {
			s.direct = s.direct || run.direct && run.includes(s.first)
		}

		// A run that is about to overwrite a file cannot begin until that is published.
		isAwaited := slices.ContainsFunc(r.changes.starting, func(p *runFiles) bool { return p.mayWrite(path) })
		w.assignRun(s, holding, isAwaited)

		// A declared run can put back only what is published, so a delivery to its paths never waits.
		if s.mayReplace() && !isAwaited && !r.isWritten(path, nil) {
			deliveries = append(deliveries, s)
		}
	}
	holdReplacements(deliveries, w.seen, holding, now)

	byDir := map[string][]*pendingChange{}
	for path, s := range w.seen {
		if !s.run.IsZero() {
			byDir[topOf(path)] = append(byDir[topOf(path)], s)
		}
	}
	for _, all := range byDir {
		holdForRuns(all, r.changes.windows, now)
	}
}

// assignRun records during which run a change was made, unless it must not wait for that run.
func (w *watcher) assignRun(s *pendingChange, windows []*runWindow, isAwaited bool) {
	first := slices.IndexFunc(windows, func(run *runWindow) bool { return run.includes(s.since) })
	isUnassigned := first >= 0 && s.run.IsZero()

	// An engine may run as any user, so a file's owner means nothing during a reload.
	duringReload := slices.ContainsFunc(windows, func(run *runWindow) bool { return run.includes(s.since) && !run.program })
	if isUnassigned && s.isNew() && !duringReload {
		_, s.delivery = w.f.OfOtherOwner(s.Path)
	}

	switch {
	case s.isAlone(), s.delivery, isAwaited:
		s.run = time.Time{}
	case isUnassigned:
		s.run = windows[first].began
	}
}

// mayReplace reports whether a change is a delivery that can be part of a data set.
func (s *pendingChange) mayReplace() bool { return s.delivery && !s.isAlone() && !s.badName }

// replacedUntil returns the time until which new files of the same kind belong with a change that waits for a run, or zero.
func (s *pendingChange) replacedUntil() time.Time {
	switch {
	case s.run.IsZero():
	case s.replaces:
		return s.since.Add(stableDeleted)
	case s.Gone && s.scans > 1 && !s.survives: // The first scan has not looked for a rename yet.
		return s.since.Add(maxUnstable)
	}
	return time.Time{}
}

// holdReplacements keeps a data set whole if a person replaces it during a run. A deletion has no owner, so it waits for the run. The
// deliveries of the same kind and about the same time must then wait with it, or other nodes would have both sets.
func holdReplacements(deliveries []*pendingChange, seen map[string]*pendingChange, windows []*runWindow, now time.Time) {
	type activity struct {
		delivered     time.Time // when the latest delivery was seen
		replacedUntil time.Time // the latest of its changes' replacedUntil
		run           time.Time // the run of that change
	}

	kinds := map[string]*activity{}
	for _, s := range deliveries {
		kind := cmp.Or(kinds[kindOf(s.Path)], &activity{})
		kind.delivered = later(kind.delivered, s.since)
		kinds[kindOf(s.Path)] = kind
	}

	for path, s := range seen {
		kind := kinds[kindOf(path)]
		if kind != nil && s.replacedUntil().After(kind.replacedUntil) {
			kind.replacedUntil = s.replacedUntil()
			kind.run = s.run
		}
	}

	working := slices.IndexFunc(windows, func(run *runWindow) bool { return run.ended.IsZero() })
	for _, s := range deliveries {
		kind := kinds[kindOf(s.Path)]
		deletionsMayFollow := now.Sub(kind.delivered) < stableDeleted && now.Sub(s.first) < maxDeliveryWait
		switch {
		// It has come with a deletion, so it belongs to the same run from now on.
		case s.first.Before(kind.replacedUntil):
			s.delivery = false
			s.replaces = true
			s.run = kind.run
		// The person may copy the new files first, and delete the old ones afterward.
		case working >= 0 && deletionsMayFollow:
			s.held = true
			s.heldAt = now
			s.heldFor = windows[working].task
		}
	}
}

// holdForRuns decides whether the changes that runs may have made in one top-level directory must wait for a run that is still working.
// They may also be those of people or of several runs, so the wait is limited where that does the least harm.
func holdForRuns(all []*pendingChange, windows []*runWindow, now time.Time) {
	first, last, reshaped := now, time.Time{}, false
	for _, s := range all {
		if last = later(last, s.since); s.first.Before(first) {
			first = s.first
		}
		reshaped = reshaped || s.Gone || s.isNew()
	}
	var working *runWindow
	awaited, late := false, false
	for _, run := range windows {
		during := func(s *pendingChange) bool { return !s.since.Before(run.began) && !s.since.After(run.closed) }
		switch {
		case last.Before(run.began):
		// Nothing waits for a direct run. Once it has ended, its changes must get past the runs that are still working.
		case run.direct && run.closed.IsZero():
		case run.closed.IsZero():
			working = run
		// Any change during the run may be its output. If a file has changed before and after the run, only a chain must be sure.
		case slices.ContainsFunc(all, during), !first.After(run.closed) && (run.chained || !first.Before(run.began)):
			awaited, late = true, late || now.Sub(run.closed) >= maxUnstable
		}
	}
	quiet := now.Sub(last)
	hold := reshaped || quiet < maxUnstable
	if awaited {
		hold = quiet < stableDeleted && !late
	}
	for _, s := range all {
		s.held = working != nil && (hold || now.Sub(s.since) < stableDeleted)
		if s.held {
			s.heldAt, s.heldFor, s.foreign = now, working.task, !awaited
		}
	}
}

// joinSets joins the changes that replace a data set. all includes the files with names that the library refuses.
func joinSets(u unions[*pendingChange], all []*pendingChange) {
	deleted := map[string]time.Time{} // by kind: when the first deletion was seen
	guarded := map[string]bool{}      // by kind
	for _, s := range all {
		if s.guarded {
			guarded[kindOf(s.Path)] = true
		}
		if at, ok := deleted[kindOf(s.Path)]; s.Gone && !s.survives && !s.isAlone() && (!ok || s.first.Before(at)) {
			deleted[kindOf(s.Path)] = s.first
		}
	}
	type key struct {
		kind  string
		run   time.Time
		apart bool // the changes must not wait for the confirmation that others of their kind need
	}
	sets := map[key][]*pendingChange{}
	for _, s := range all {
		k := key{kind: kindOf(s.Path)}
		k.apart = s.direct && !s.guarded && guarded[k.kind]
		at, replaces := deleted[k.kind]
		s.blocked = ""
		switch {
		case s.isAlone(), s.held, s.delivery:
			continue
		case !s.run.IsZero() && !replaces: // Files that an earlier run has left unpublished must not hold back those of later runs.
			k.run = s.run
		case !s.run.IsZero(), s.guarded:
		case !replaces, topOf(s.Path) == "", s.badName, s.first.Sub(at).Abs() > stableDeleted, s.since.Sub(s.first) >= maxUnstable:
			continue
		}
		sets[k] = append(sets[k], s)
	}
	blocked := map[runOutput]string{}
	for _, set := range sets {
		if bad := blockerOf(set); bad != nil {
			if out, ok := bad.output(); ok {
				blocked[out] = max(blocked[out], bad.Path)
			}
		}
	}
	var output []*pendingChange // of runs, in all sets that have no trouble
	for _, set := range sets {
		if blockerOf(set) == nil {
			set = slices.DeleteFunc(set, func(s *pendingChange) bool {
				out, _ := s.output()
				s.blocked = blocked[out]
				return s.blocked != ""
			})
		}
		if joinSet(u, set) && slices.ContainsFunc(set, func(s *pendingChange) bool { return !s.run.IsZero() }) {
			output = append(output, set...)
		}
	}
	joinSet(u, output)
}

// blockerOf returns a file that the latest run in a set has written with a name that the library refuses, or nil.
func blockerOf(set []*pendingChange) *pendingChange {
	var latest time.Time
	for _, s := range set {
		latest = later(latest, s.run)
	}
	if i := slices.IndexFunc(set, func(s *pendingChange) bool { return s.badName && !latest.IsZero() && s.run.Equal(latest) }); i >= 0 {
		return set[i]
	}
	return nil
}

// joinSet joins changes unless they exceed one publication, or marks them as blocked. It reports whether they have no trouble.
func joinSet(u unions[*pendingChange], set []*pendingChange) (ok bool) {
	if bad := blockerOf(set); bad != nil {
		for _, s := range set {
			s.blocked = bad.Path
		}
		return false
	}
	if len(set) > fsm.MaxPublished {
		return false
	}
	for _, s := range set {
		u.join(s, set[0])
	}
	return !slices.ContainsFunc(set, func(s *pendingChange) bool { return s.tries > 0 })
}

// guardReplacement marks the held-back deletions and the changed files that belong with them. It returns the paths of the latter.
func guardReplacement(seen map[string]*pendingChange, lost []string) (others []string) {
	kinds, outputs, renamed := map[string]bool{}, map[runOutput]bool{}, map[string]bool{}
	dirs := map[string]bool{}
	for _, name := range lost {
		kinds[kindOf(name)] = true
		dirs[path.Dir(name)] = true
		seen[name].guarded = true
		if out, ok := seen[name].output(); ok {
			outputs[out] = true
		}
	}
	for _, s := range seen {
		renamed[s.movedTo] = renamed[s.movedTo] || s.survives
	}

	for name, s := range seen {
		// A direct run's deletions are published, so its results must be too. Only a file next to the lost ones would double their set.
		isOfSet := kinds[kindOf(name)] && (!s.direct || dirs[path.Dir(name)])
		out, _ := s.output()
		belongs := (isOfSet || outputs[out]) && !renamed[name] && !s.isAlone() && !s.delivery
		if !s.Gone && belongs && !s.NeedsHash() && !folder.IsDirEntry(name) {
			s.guarded = true
			others = append(others, name)
		}
	}
	return others
}

// isStalled reports whether a change is part of a replacement that waits for an operator.
func (s *pendingChange) isStalled() bool {
	return !s.held && (s.guarded || s.blocked != "" || !s.run.IsZero() && s.tries > 0)
}

// rejectOvertaken sets aside the new files of a stalled replacement if another node has replaced the same data set meanwhile, as the
// retry of a failed run may. They would otherwise be published next to that node's files. before holds the changes of the previous scan.
func (w *watcher) rejectOvertaken(v fsm.View, before map[string]*pendingChange) {
	deleted, added := w.overtaken(v, before)
	var paths []string
	for path, s := range w.seen {
		// Changes outside runs may be people's saves, which a deletion alone must not undo.
		if kind := kindOf(path); deleted[kind] > 0 && !s.Gone && s.isStalled() && !s.rejected && (added[kind] || !s.run.IsZero()) {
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
		if !s.Gone || s.survives || !s.isStalled() {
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

// whyBlocked says why a change waits for another file of its set, or returns "".
func (s *pendingChange) whyBlocked() string {
	if s.blocked == "" {
		return ""
	}
	return fmt.Sprintf("it belongs with %q, whose name is invalid", clip(s.blocked, 80))
}
