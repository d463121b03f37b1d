package library

import (
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
)

// A database file is incomplete while its journal holds changes, so it is not published during that time, unless package folder
// can merge the two. The watcher uses that for a file with one writer, and for the changes that a run waits for.

// withJournaled returns changes plus an entry for each database in which only the journal has changed, so that such a database gets a
// warning like other unpublished changes. journaled holds the databases that have both a changed side file and changes in their journal,
// with the metadata of that journal.
// changes must be sorted by path.
func (w *watcher) withJournaled(changes []folder.Change) (all []folder.Change, journaled map[string]folder.Stat) {
	all, journaled = changes, map[string]folder.Stat{}
	for _, c := range changes {
		path := folder.DatabaseOf(c.Path)
		_, known := journaled[path]
		if path == c.Path || known || !w.f.HasJournal(path) {
			continue
		}
		merges := w.f.CanMerge(path)
		if merges && w.r.hasOneWriter(path) {
			continue
		}

		journaled[path] = w.f.JournalStat(path)
		_, listed := slices.BinarySearchFunc(changes, path, func(c folder.Change, path string) int { return strings.Compare(c.Path, path) })
		// A scan lists a database that can be merged, unless the library already has all of its transactions.
		if !listed && !merges && !w.f.IsGone(path) {
			all = append(all, folder.Change{Path: path})
		}
	}
	return all, journaled
}

// markJournaled withholds the databases that are incomplete without their journals, with a reason that tells the operator what to do.
func (w *watcher) markJournaled(journaled map[string]folder.Stat, now time.Time) {
	for path, journal := range journaled {
		if s := w.seen[path]; s != nil && s.journal != journal {
			s.journal, s.journalSince = journal, now
		}

		switch s := w.seen[path]; {
		// A database that is ignored, already withheld, or deleted needs no reason to be withheld.
		case s == nil, s.withheld != "", s.Gone && s.movedTo == "":
		// A reader's session keeps a job's transactions in the log, and may last much longer than the run.
		case s.Merges && w.r.isFlushing(s.changedAt()):
			s.flushed = true
		case s.Gone:
			s.withheld, s.stranded = "it was renamed without its journal; rename the journal too", true
		case w.writers(path) == folder.SomeWriters:
			s.withheld = "its journal has changes; a program must close the database"
		default:
			s.withheld = "its journal has changes; open and close it on that node, as sqlite3 FILE 'PRAGMA integrity_check' does"
			s.stranded = true
		}
	}
}

// isFlushing reports whether a run whose work has ended waits for the changes that were first seen at a time.
func (r *replica) isFlushing(seen time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.changes.windows, func(run *runWindow) bool { return !run.ended.IsZero() && run.includes(seen) })
}

// journalsAsDatabases replaces each journal that holds changes with its database, and drops all other side files of databases.
func journalsAsDatabases(f *folder.Folder, paths []string) (out []string) {
	for _, path := range paths {
		if database := folder.DatabaseOf(path); !f.IsJournal(path) {
			out = append(out, path)
		} else if f.HasJournal(database) && !f.IsGone(database) {
			out = append(out, database)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// withoutStaleJournals turns the journals in batch into deletions if the library has a later version of their database. Earlier
// releases uploaded journals like other files.
func (r *replica) withoutStaleJournals(f *folder.Folder, batch []folder.File) []folder.File {
	v, out := r.libs.cfg.Node.View(), slices.Clone(batch)
	for i, file := range batch {
		if !f.IsJournal(file.Path) {
			continue
		}
		if row := v.File(r.id, folder.DatabaseOf(file.Path)); row != nil && fileOf(row).Revision > file.Revision {
			out[i] = folder.File{Path: file.Path, Revision: file.Revision, Deleted: true, Change: file.Change, Held: file.Held}
		}
	}
	return out
}
