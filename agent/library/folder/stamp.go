package folder

import "time"

// IsStamp reports whether a version is an empty file, whose modification time is all that it says. A new time alone is a new version of
// such a file. For other files it is not, because identical versions would push the earlier content out of the history.
func (f *Folder) IsStamp(file File) bool {
	return !file.Deleted && file.Size == 0 && !IsDirEntry(file.Path) && !f.hasOneWriter(file.Path)
}

// needsTime reports whether a file that has the content of want must be replaced to get its modification time. Setting the time in place
// would need ownership of the file, and would not be part of the version's change.
func (f *Folder) needsTime(want File, had record) bool {
	// Windows rounds the times from other systems.
	if !f.IsStamp(want) || want.Changed.IsZero() || had.Seen.Sub(want.Changed).Abs() < time.Microsecond {
		return false
	}
	// A time is no reason to displace a user's newer save, to take a lock from its holder, or to hold up a change until that exits.
	return f.pristine(had) && !f.inUse(want.Path, had) && !f.locked(want.Path) && !f.isFlocked(want.Path)
}
