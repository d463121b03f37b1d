package folder

import (
	"cmp"
	"errors"
	"slices"
	"time"
)

// Origin returns the revision from which the file has had this version's content.
func (file File) Origin() uint64 { return cmp.Or(file.Since, file.Revision) }

// TracksTime reports whether a new modification time alone is a change of a version.
func (f *Folder) TracksTime(file File) bool {
	return !file.Deleted && !IsDirEntry(file.Path) && !f.hasOneWriter(file.Path)
}

// IsTouched reports whether a file with the content of base has a time to publish, now that its metadata has changed from was to is.
// A time that an earlier release has left unpublished is in was, and so does not count.
func (f *Folder) IsTouched(base File, was, is Stat) bool {
	return is.Changed != was.Changed && !sameTime(time.Unix(0, is.Changed), base.Changed) && f.TracksTime(base)
}

// sameTime allows for Windows, which rounds the times from other systems.
func sameTime(a, b time.Time) bool { return a.Sub(b).Abs() < time.Microsecond }

// agree is index.agree, except that it does not hide a new time from the watcher or from a run, which must publish or undo it.
func (f *Folder) agree(all []record) error {
	if len(all) == 0 {
		return nil
	}
	if begun, err := f.BegunRuns(); err != nil || len(begun) > 0 || f.Shared() {
		all = slices.DeleteFunc(all, func(is record) bool {
			had, err := f.idx.lookup([]string{is.Path})
			return err != nil || f.IsTouched(had[0].File, had[0].stat(), is.stat())
		})
	}
	return f.idx.agree(all)
}

// needsTime reports whether the file that had records has the content of want, and must get its time. If so, it returns the file's
// present record.
func (f *Folder) needsTime(want File, had record) (record, bool) {
	if want.Changed.IsZero() || !f.TracksTime(want) {
		return had, false
	}
	info, err := f.root.Lstat(want.Path)
	if err != nil || !info.Mode().IsRegular() || sameTime(info.ModTime(), want.Changed) {
		return had, false
	}
	// Only a version with another time takes a file back. Otherwise the later time is a touch that is not published yet, or one from
	// a run under an earlier release, which did not publish it.
	takesBack := had.resembles(info) && !had.Changed.Equal(want.Changed)
	if info.ModTime().After(want.Changed) && !takesBack || f.isHeld(want.Path) {
		return had, false
	}
	return f.withContent(had)
}

// isHeld reports whether a program is using a file. A time is no reason to disturb that program, or to hold up a change until it exits.
func (f *Folder) isHeld(name string) bool {
	isOpen := f.Writers(name) == SomeWriters || f.locked(name) || f.isFlocked(name)
	return isOpen || f.IsSideFile(name) || f.HasJournal(name)
}

// withContent reports whether a file still has its recorded content. If so, it returns the record with the file's present metadata.
func (f *Folder) withContent(had record) (record, bool) {
	switch info, err := f.root.Lstat(had.Path); {
	case err != nil || info.Size() != had.Size:
		return had, false
	case had.describes(info):
		return had, true
	}
	is, err := f.read(had.Path)
	if err != nil || is.Content != had.Content {
		return had, false
	}
	return recordOf(had.File, is.stat()), true
}

// canSetTime reports whether the agent may change a file's time in place. If not, Put replaces the file with a copy.
func (f *Folder) canSetTime(name string) bool {
	info, err := f.root.Lstat(name)
	return err == nil && isOwnedByAgent(info) && !f.isLinked(name)
}

// setTimes completes the versions whose content was in place. It comes after the rest of their changes, because a new time may tell
// readers that the other files are there.
func (r *putRun) setTimes() {
	var names []string
	var err error
	for i := range r.now {
		if is := &r.now[i]; r.timed[is.Path] && r.same[is.Path] {
			names = append(names, is.Path)
			err = cmp.Or(r.setTime(is), err)
		}
	}
	if err = errors.Join(err, r.f.syncOthers(names)); err != nil {
		r.f.cfg.Log.Warn().Err(err).Msg("cannot set a file's modification time")
	}
}

// setTime gives a file the time of its version, unless a program has changed it since it was recorded, and updates the record.
func (r *putRun) setTime(is *record) error {
	if info, err := r.f.root.Lstat(is.Path); err != nil || !is.describes(info) {
		return nil
	}
	r.f.cfg.step()
	err := r.f.root.Chtimes(is.Path, time.Time{}, is.Changed)
	info, statErr := r.f.root.Lstat(is.Path)
	if err := errors.Join(err, statErr); err != nil {
		return err
	}
	// The new time would hide a user's write in the same instant, so the watcher must hash the file.
	if *is = recordOf(is.File, statOf(info)); r.shared {
		is.Touched = 0
	}
	return nil
}
