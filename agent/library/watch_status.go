package library

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// Deletions need an operator's confirmation if there are at least manyGone of them and they outnumber the remaining files.
const (
	manyGone       = 20
	deletionWindow = 10 * time.Minute // how long published deletions count toward manyGone
)

// GoneError means that so many files were deleted from the folder that an operator must confirm the deletion.
type GoneError struct {
	Gone, Files int
	Others      int // new and changed files that wait with the deletions

	AreServed bool // an application still sends some of the files to its users
}

func (e *GoneError) Error() string {
	text := fmt.Sprintf("%d of %d files are gone from the folder: run usher library confirm to delete them from the library too, or "+
		"add --put-back to restore them", e.Gone, e.Files)
	if e.AreServed {
		text += "; until then, the files are still served to users"
	}
	if e.Others > 0 {
		text += fmt.Sprintf("; %d other changes wait too; a task with --writes needs no confirmation", e.Others)
	}
	return text
}

// Refused is a file in the folder that the library rejects, with the reason.
type Refused struct{ Path, Why string }

// changes summarizes the changes that users have made to a shared folder. It is guarded by replica.mu.
type changes struct {
	scans       int
	differing   []string // up to maxMissing files that a backup would lack, including refused and withheld ones
	sending     []string // files that are being published; replaced, and never modified
	written     []string // changed files with one writer
	refused     []Refused
	delayed     Refused // one of differing that waits for a known reason
	unpublished tally   // changes that are overdue or refused
	err         error   // why scanning or publishing fails
	gone        *GoneError
	lost        []string        // paths of deleted files whose deletion is not published yet
	confirmed   map[string]bool // deletions that an operator has confirmed
	replacing   []string        // new and changed files that wait with the held-back deletions
	putBack     []string        // paths whose local changes are to be undone

	windows    []*runWindow // runs that may write to the folder
	exemptions []*exemption

	documents map[string]Activity // by case-folded name

	byPath  map[string]unpublished // replaced by each scan, and never modified
	scanned time.Time              // when the last whole scan began
}

// watchNotice returns the key of the notice that shows the replica's warnings.
func (r *replica) watchNotice() string { return "folder of library " + r.name }

// setWatchProblem records why local changes cannot be published. Operators see it as a warning, and the replica still counts as
// healthy.
func (r *replica) setWatchProblem(err error) {
	if err != nil {
		err = fmt.Errorf("local changes to the folder are not published yet: %w", err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if (err == nil) != (r.changes.err == nil) {
		r.notify()
	}
	r.changes.err = err
}

// watchProblem returns the error that keeps local changes from being published, if any.
func (r *replica) watchProblem() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.changes.gone == nil {
		return r.changes.err
	}
	gone := *r.changes.gone
	return &gone
}

// isExempt reports whether a deletion needs no confirmation, because it was made while an app or a run could be expected to delete files.
func (s *pendingChange) isExempt() bool { return s.byProcess || s.exempt != nil }

// noteChanges updates r.changes after a scan and returns due without the replacements that need confirmation. rest is the number of
// unchanged files, and deleted the number of recently published deletions.
func (r *replica) noteChanges(seen map[string]*pendingChange, rest int, due [][]*pendingChange, deleted int) [][]*pendingChange {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &r.changes
	c.scans++
	c.lost, c.replacing = nil, nil
	for path, s := range seen {
		// Scans count only unchanged files as remaining. Those that a run or an app deletes remain too, because they need no confirmation.
		isFree := s.isExempt()
		if (!s.Gone || isFree) && !s.badName && !folder.IsDirEntry(path) {
			rest++
		}
		if s.Gone && !s.survives && !isFree { // A file that was only renamed does not count as lost.
			c.lost = append(c.lost, path)
		}
	}
	maps.DeleteFunc(c.confirmed, func(path string, _ bool) bool { return seen[path] == nil || !seen[path].Gone || seen[path].survives })
	asked := c.gone != nil
	c.gone = nil

	// Recently published deletions count too, or removing the files slowly would never need confirmation.
	n := len(c.lost) - len(c.confirmed) + deleted
	// The output of a run must not outweigh the deletions that were waiting before it.
	isPinned := slices.ContainsFunc(c.lost, func(path string) bool { return seen[path].pinned && !c.confirmed[path] })
	if len(c.lost) > len(c.confirmed) && n >= manyGone && (n > rest || isPinned) {
		c.replacing = guardReplacement(seen, c.lost)
		c.gone = &GoneError{Gone: n, Files: n + max(rest-len(c.replacing), 0), Others: len(c.replacing)}
		c.gone.AreServed = areServed(r.libs.cfg.Node.View(), r.name, c.lost)
		due = slices.DeleteFunc(due, func(group []*pendingChange) bool {
			return slices.ContainsFunc(group, func(s *pendingChange) bool { return s.guarded })
		})
	}
	if asked != (c.gone != nil) {
		r.notify()
	}
	return due
}

// areServed reports whether an application serves a folder with any of a library's paths.
func areServed(v fsm.View, library string, paths []string) bool {
	return slices.ContainsFunc(v.Applications(), func(a *fsm.Application) bool {
		name, dir := a.Library()
		isInside := func(path string) bool { return strings.HasPrefix(folder.Original(path), folder.Original(dir)) }
		return name == library && slices.ContainsFunc(paths, isInside)
	})
}

// noteUnpublished records the rejected files and counts the overdue ones. since holds the time at which each path in skipped was first
// seen.
func (r *replica) noteUnpublished(seen map[string]*pendingChange, skipped folder.Skipped, since map[string]time.Time) {
	var refused []Refused
	var late tally
	var delayed Refused
	differing := slices.Collect(maps.Keys(skipped))
	for path, why := range skipped {
		if refused = append(refused, Refused{path, why}); time.Since(since[path]) >= overdue {
			late.add(path, why)
		}
	}
	for path, s := range seen {
		if s.refused != "" && !s.Gone {
			refused = append(refused, Refused{path, s.refused})
		}
		why, limit := s.refused, overdue
		if why == "" && s.withheld != "" {
			why, limit = s.withheld, overdueOpen
		}
		if why == "" && s.wasted.copies > 0 {
			why, limit = "it changes during every copy; pause the program that writes it, or let it write a copy", overdueOpen
		}
		if why == "" && (s.open || s.since != s.first) {
			why, limit = "a program is still writing it", overdueOpen
		}
		// Do not warn of skipped changes, the old name of a renamed file, or a file that has probably only been touched.
		counts := s.withheld != "" || !s.idle && s.movedTo == "" && (s.refused != "" || !s.NeedsHash())
		if counts && !folder.IsDirEntry(path) {
			differing = append(differing, path)
			if why != "" && path > delayed.Path {
				delayed = Refused{path, why}
			}
		}
		if counts && time.Since(s.first) >= limit {
			late.add(path, why)
		}
	}
	slices.SortFunc(refused, func(a, b Refused) int { return strings.Compare(a.Path, b.Path) })
	r.mu.Lock()
	defer r.mu.Unlock()
	r.changes.delayed = delayed
	r.changes.differing = differing[:min(len(differing), maxMissing)]
	r.changes.refused, r.changes.unpublished = refused[:min(len(refused), maxMissing)], late
}

func (r *replica) isConfirmed(path string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changes.confirmed[path]
}

// resolveMassDeletion applies an operator's decision on a mass deletion: it confirms the deletion, or restores the files if putBack is set.
func (r *replica) resolveMassDeletion(putBack bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &r.changes
	switch {
	case c.gone == nil: // No deletion awaits confirmation.
		return
	case putBack:
		c.putBack = slices.Concat(c.putBack, c.lost, c.replacing)
		for _, run := range c.windows {
			during := func(path string) bool { return !c.byPath[path].since.Before(run.began) }
			run.putBack = run.putBack || slices.ContainsFunc(c.putBack, during)
		}
	default:
		c.confirmed = map[string]bool{}
		for _, path := range c.lost {
			c.confirmed[path] = true
		}
		r.requestScan()
	}
	r.notify()
}

// putBackLater makes the run goroutine undo the local changes to some paths.
func (r *replica) putBackLater(paths []string) {
	if len(paths) == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.changes.putBack = append(r.changes.putBack, paths...)
	r.notify()
}

// bringBack undoes local changes. It sets aside the new files, and arranges for follow to reinstall the others.
func (r *replica) bringBack(f *folder.Folder) error {
	r.mu.Lock()
	paths := r.changes.putBack
	r.changes.putBack = nil
	r.mu.Unlock()
	if len(paths) == 0 {
		return nil
	}
	v := r.libs.cfg.Node.View()
	var added []folder.File
	paths = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(paths))), func(path string) bool {
		_, published := v.File(r.id, path).Present()
		if !published {
			added = append(added, folder.File{Path: path, Revision: v.Revision(), Deleted: true})
		}
		return !published
	})
	if _, err := f.Put(added); err != nil { // Restoring the old files next to these would double the data set.
		return err
	}
	return r.reinstall(f, paths)
}

// reinstall makes follow install the current versions of some files, whatever is at their paths.
func (r *replica) reinstall(f *folder.Folder, paths []string) error {
	if err := f.SetComplete(0); err != nil { // Do this first, or a crash would leave the files missing.
		return err
	}
	r.setApplied(0)
	return f.Forget(paths)
}

// publishTimeout is how long a run waits for files that it probably does not need.
const publishTimeout = 30 * time.Second
