package folder

import "time"

// IsStamp reports whether a version is an empty file, whose modification time is all that it says. A new time alone is a new version of
// such a file. For other files it is not, because identical versions would push the earlier content out of the history.
func (f *Folder) IsStamp(file File) bool {
	return !file.Deleted && file.Size == 0 && !file.Emptied && !IsDirEntry(file.Path) && !f.hasOneWriter(file.Path)
}

// wrongTime returns the modification time of a stamp's file if that differs from the version's, and the file may be replaced to correct
// it. Setting the time in place would need ownership of the file, and would not be part of the version's change.
func (f *Folder) wrongTime(want File) (is time.Time, ok bool) {
	if !f.IsStamp(want) || want.Changed.IsZero() {
		return is, false
	}
	info, err := f.root.Lstat(want.Path)
	// Windows rounds the times from other systems.
	if err != nil || !info.Mode().IsRegular() || info.Size() != 0 || info.ModTime().Sub(want.Changed).Abs() < time.Microsecond {
		return is, false
	}
	// A time is no reason to take a lock from its holder, or to hold up a change until that exits.
	held := f.Writers(want.Path) == SomeWriters || f.locked(want.Path) || f.isFlocked(want.Path) || f.IsSideFile(want.Path)
	return info.ModTime(), !held
}

// needsTime reports whether Put must replace a file that has the content of want.
func (f *Folder) needsTime(want File, had record) bool {
	is, wrong := f.wrongTime(want)
	// Only a version with another time takes a file back. Otherwise the later time is a touch that is not published yet, or one from
	// a run under an earlier release, which did not publish it.
	return wrong && (is.Before(want.Changed) || f.pristine(had) && !had.Changed.Equal(want.Changed))
}
