package fsm

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// DefaultKeepDeleted is how long a new library keeps the past versions of deleted files.
const DefaultKeepDeleted = 30 * 24 * time.Hour

// expiryPause is how long nothing expires after the state was restored. Once a row is purged, returning replicas no longer republish the
// files that the restored state lacks.
const expiryPause = 7 * 24 * time.Hour

// Retention says how far back a library's history reaches. The fields cannot be in Library, because nodes below feature level 12 also
// store that row. A library from before that level may have none.
type Retention struct {
	Meta
	Library     uint64
	KeepDeleted time.Duration // how long deleted files keep their past versions; 0 for no limit

	// The fields below change without updating Modified.
	Purged Stamp // files that were deleted up to this time may have no row
	Paused Stamp // nothing expires before this time
}

// Retention returns a copy of a library's row, or the values that apply if it has none.
func (v View) Retention(l *Library) Retention {
	if row := get[*Retention](v.txn, tableRetention, bigEndian(l.ID())); row != nil {
		return *row
	}
	out := Retention{Library: l.ID()}
	if l.Cleaned != 0 { // The time of that purge was not recorded, but it was no later than any change since.
		out.Purged = v.now
		for f := range v.FilesSince(l.ID(), l.Cleaned-1) {
			out.Purged = unpackFirst(f.Packed).At
			break
		}
	}
	return out
}

// changeRetention updates a library's row, from feature level 12. l is the library before the command.
func (t *tx) changeRetention(l *Library, change func(*Retention)) {
	if levelIn(t.txn) < levelHistory {
		return
	}
	row := View{txn: t.txn, now: t.now}.Retention(l)
	if row.Created == 0 {
		row.Meta = t.fresh()
	}
	change(&row)
	t.put(tableRetention, &row)
}

func (r *Retention) auditFields() []auditField {
	return []auditField{{"keep_deleted", r.KeepDeleted.String()}}
}

// PutExpiringLibrary is like PutLibrary or, if it has patterns, PutOneWriterLibrary. It also sets how long deleted files are kept, which
// those commands leave as it is.
type PutExpiringLibrary struct {
	Library     PutLibrary
	Patterns    []string
	KeepDeleted time.Duration
}

func (*PutExpiringLibrary) kind() Kind                       { return KindPutExpiringLibrary }
func (c *PutExpiringLibrary) auditSummary() (string, string) { return c.Library.auditSummary() }

func (c *PutExpiringLibrary) apply(t *tx) *Error {
	const longest = 100 * 365 * 24 * time.Hour
	if c.KeepDeleted < 0 || c.KeepDeleted > longest {
		return refuse(CodeInvalid, "deleted files can be kept for up to 100 years, or without a limit with 0s")
	}
	var put Command = &c.Library
	if len(c.Patterns) > 0 {
		put = &PutOneWriterLibrary{c.Library, c.Patterns}
	}
	if err := put.apply(t); err != nil {
		return err
	}
	t.changeRetention(get[*Library](t.txn, tableLibraries, c.Library.Name), func(r *Retention) {
		r.Meta, r.KeepDeleted = t.changed(r.Meta), c.KeepDeleted
	})
	return nil
}

// ExpireFiles deletes the rows of files that were deleted longer ago than their library keeps them. See View.ExpiredFiles.
type ExpireFiles struct {
	Library string
	Paths   []string
}

func (*ExpireFiles) kind() Kind { return KindExpireFiles }
func (c *ExpireFiles) auditSummary() (string, string) {
	return c.Library, fmt.Sprintf("%d files", len(c.Paths))
}

func (c *ExpireFiles) apply(t *tx) *Error {
	v := View{txn: t.txn, now: t.now}
	l := v.Library(c.Library)
	if l == nil {
		return noLibrary(c.Library)
	}
	before := v.Retention(l).expiresBefore(t.now)
	paths := slices.DeleteFunc(slices.Clone(c.Paths), func(path string) bool {
		f := v.File(l.ID(), path)
		is, there := f.Present()
		return f == nil || there || is.At >= before || v.isDeployed(l, f)
	})
	if len(paths) == 0 {
		return refuse(CodeState, "none of these files of library %s has expired", l.Name)
	}
	return (&CleanFiles{Library: l.Name, Paths: paths, Before: before}).apply(t)
}

// expiresBefore returns the time before which a file must have been deleted to expire, or 0 if none does.
func (r Retention) expiresBefore(now Stamp) Stamp {
	if r.KeepDeleted == 0 || now < r.Paused {
		return 0
	}
	return now.Add(-r.KeepDeleted)
}

// ExpiredFiles returns a command for as many expired files as fit into one, or nil if there are none.
func (v View) ExpiredFiles(now Stamp) *ExpireFiles {
	for _, l := range v.Libraries() {
		c, size, before := &ExpireFiles{Library: l.Name}, 0, v.Retention(l).expiresBefore(now)
		for f := range v.FilesSince(l.ID(), 0) {
			is, there := f.Present()
			if l.Rows == l.Files || is.At >= before || size > MaxCommandBytes/2 || len(c.Paths) == sweepSize {
				break
			}
			if !there && !v.isDeployed(l, f) {
				c.Paths, size = append(c.Paths, f.Path), size+len(f.Path)+3
			}
		}
		if len(c.Paths) > 0 {
			return c
		}
	}
	return nil
}

// VersionAt returns the version that was current at a time. It is a deletion if the file did not exist then. known is false if the
// history no longer shows that. If it lacks only a touch, the result is an earlier version with that content, whose Until has passed.
func (f *File) VersionAt(at Stamp) (_ Version, known bool) {
	all := f.Versions()
	i := slices.IndexFunc(all, func(v Version) bool { return v.At <= at })
	switch {
	case i < 0:
		return Version{Deleted: true}, all[len(all)-1].Revision == f.Created || all[0].Born > at
	case i <= newestPast, all[i-1].Continues(all[i].Revision):
		return all[i], true
	case all[i].Until != 0:
		return all[i], at < all[i].Until
	}
	// Below feature level 12, retainedVersions may have dropped the earlier versions from the day of the next one.
	return all[i], at < all[i-1].At-all[i-1].At%Stamp(24*time.Hour) && !all[i-1].Open
}

// recordSuccession notes in a file's versions, of which the first is new, what VersionAt needs after some of them have been dropped.
// created is the revision of the file's first version.
func recordSuccession(all []Version, created uint64) {
	if len(all) < 2 {
		return
	}
	for i := 1; i <= min(newestPast+1, len(all)-1); i++ { // These were the newest versions, between which none is missing.
		all[i].Until = all[i-1].At
	}
	all[0].Born, all[1].Born = all[1].Born, 0
	if oldest := all[len(all)-1]; oldest.Revision == created {
		all[0].Born = oldest.At
	}
}

// A task that declares no files writes them like a user, and its failed attempts are published too. So that they cannot push the last
// good version out of the history, every version that a node finds while it runs such a task is provisional until that run succeeds.

// withLastConfirmed adds to retained the version from before the latest provisional ones.
func withLastConfirmed(retained, all []Version) []Version {
	first := slices.IndexFunc(all, func(v Version) bool { return v.Provisional })
	if first < 0 {
		return retained
	}
	return withVersion(retained, all, slices.IndexFunc(all, func(v Version) bool { return !v.Provisional && v.Revision < all[first].Revision }))
}

// writesUndeclared reports whether a task may write files in a node's folders that a failure does not take back.
func (t *tx) writesUndeclared(task string) bool {
	row := get[*Task](t.txn, tableTasks, task)
	files := t.taskFiles(task)
	namesNoFiles := files == nil || len(files.Writes) == 0 || writesDirect(files.Writes)

	// From this level on, nothing takes back what a failed run has written to the paths that it declares in a writable library.
	isShared := !namesNoFiles && levelIn(t.txn) >= LevelInterruptions && slices.ContainsFunc(files.Writes, func(pattern string) bool {
		name, _, isPath := strings.Cut(pattern, "/")
		l := get[*Library](t.txn, tableLibraries, name)
		return isPath && l != nil && l.Mode == ModeFolder
	})
	return row != nil && (row.Action != ActionHTTP && namesNoFiles || isShared)
}

// unsuccessfulAttempts returns the attempts of some runs on a node that may write undeclared files and have not succeeded, or not yet.
func (t *tx) unsuccessfulAttempts(node peer.ID, runs []*Occurrence) (out []Attempt) {
	for _, o := range runs {
		all := slices.Clone(o.History)
		if o.State.Terminal() && o.State != OccurrenceSucceeded {
			all = append(all, Attempt{Node: o.Node, Fence: o.Fence, Started: o.Started, Ended: o.Ended})
		} else if o.State == OccurrenceStarted {
			all = append(all, Attempt{Node: o.Node, Fence: o.Fence, Started: o.Started, Ended: t.now})
		}
		all = slices.DeleteFunc(all, func(a Attempt) bool { return a.Node != node || a.Started == 0 })
		if len(all) > 0 && t.writesUndeclared(o.Task) {
			out = append(out, all...)
		}
	}
	return out
}

// isProvisional reports whether the files that a node finds in its folder now may be the output of a run that has not succeeded.
func (t *tx) isProvisional(l *Library, node peer.ID) bool {
	return levelIn(t.txn) >= levelHistory && l.Mode == ModeFolder && len(t.unsuccessfulAttempts(node, viewOf(t.txn).OpenOccurrences())) > 0
}

// confirmVersions clears Provisional in the versions that a node has published during a run that has just succeeded, unless another run
// there may have written them.
func (t *tx) confirmVersions(o *Occurrence) {
	v := viewOf(t.txn)
	if levelIn(t.txn) < levelHistory || !t.writesUndeclared(o.Task) {
		return
	}
	var rows []*File
	for _, l := range v.Libraries() {
		c := v.Carrier(l.ID(), o.Node)
		if c == nil || l.Mode != ModeFolder || l.Latest < o.Fence {
			continue
		}
		others := t.unsuccessfulAttempts(o.Node, slices.AppendSeq(v.OpenOccurrences(), v.EndedSince(o.Started.Time())))
		for f := range v.FilesSince(l.ID(), o.Fence) {
			all, changed := f.Versions(), false
			for i, is := range all {
				doubted := slices.ContainsFunc(others, func(a Attempt) bool { return is.Revision > a.Fence && is.At <= a.Ended })
				if is.Provisional && is.Revision > o.Fence && is.Disks[0] == c.Number && !doubted {
					all[i].Provisional, changed = false, true
				}
			}
			if changed {
				rows = append(rows, &File{Meta: f.Meta, Library: f.Library, Path: f.Path, Packed: packVersions(all)})
			}
		}
	}
	t.withoutChanges(func() {
		for _, row := range rows {
			t.put(tableFiles, row)
		}
	})
}
