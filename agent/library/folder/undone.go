package folder

import (
	"cmp"
	"errors"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"time"
)

// Undoing a run deletes nothing, because a file that the run wrote may be the only copy of what it has fetched. Files that are certainly
// the run's go below undone, where they expire. Those that may be a person's are set aside, and stay until an operator deletes them.

const (
	keepUndoneFor = 7 * 24 * time.Hour
	undoneShare   = 10       // undone may use one in this many of the bytes that would be free without it
	leastUndone   = 64 << 10 // the size with which a smaller file counts, which limits the number of files
)

// Keeping names the directories for the files that undoing one run takes back. They are values for File.KeepIn.
type Keeping struct{ Aside, Undone string }

// NewKeeping returns unused directories. They are created with their first file.
func (f *Folder) NewKeeping() Keeping {
	dir := asideName(f.cfg.Now(), "")
	return Keeping{Aside: dir, Undone: path.Join(undone, path.Base(dir))}
}

// Place returns the path on this machine of one of a Keeping's directories, or "" if it has no files.
func (f *Folder) Place(dir string) string {
	if f.IsGone(dir) {
		return ""
	}
	return filepath.Join(f.Dir(), dir)
}

// undoneFile is a file below undone.
type undoneFile struct {
	name string
	size int64
}

// ExpireUndone deletes the output of failed runs that is older than a week, or that exceeds its share of the disk.
func (f *Folder) ExpireUndone() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	dirs, err := fs.ReadDir(f.root.FS(), undone)
	if err != nil {
		return ignore(err, fs.ErrNotExist)
	}
	var files []undoneFile
	for _, dir := range dirs {
		name := undone + "/" + dir.Name()
		if at, ok := timeOfAside(dir.Name()); ok && f.cfg.Now().Sub(at) > keepUndoneFor {
			f.cfg.Log.Info().Str("kept", name).Msg("deleting the files of a run that failed a week ago")
			err = errors.Join(err, f.root.RemoveAll(name))
			continue
		}
		err = errors.Join(err, fs.WalkDir(f.root.FS(), name, func(name string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return nil //nolint:nilerr // what cannot be listed is deleted with its directory
			}
			info, err := d.Info()
			if err == nil {
				files = append(files, undoneFile{name, max(info.Size(), leastUndone)})
			}
			return ignore(err, fs.ErrNotExist)
		}))
	}
	for _, file := range beyondShare(files, f.FreeSpace()) {
		f.cfg.Log.Warn().Str("kept", file.name).Msg("deleting a file of a failed run, because such files use too much of the disk")
		err = errors.Join(err, f.root.Root.Remove(file.name))
	}
	return err
}

// beyondShare returns the files that must go, given in order of age. The largest go first, so that one failing export cannot push out
// the small files of all other tasks.
func beyondShare(files []undoneFile, free int64) []undoneFile {
	used := int64(0)
	for _, file := range files {
		used += file.size
	}
	slices.SortStableFunc(files, func(a, b undoneFile) int { return cmp.Compare(b.size, a.size) })
	n := 0
	for limit := free/undoneShare + used/undoneShare; used > limit; n++ {
		used -= files[n].size
	}
	return files[:n]
}
