package folder

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Undoing a run deletes no content, because a file that the run wrote may be the only copy of what it has fetched. Files that are certainly
// the run's go below undone, where they expire. A task may fail every minute, so they also have a limit of space. The others are set
// aside, and do not expire. A warning reports both.

const (
	keepUndoneFor = 7 * 24 * time.Hour
	undoneShare   = 10       // undone may use one in this many of the bytes that would be free without it
	leastUndone   = 64 << 10 // the size with which a smaller file counts, which limits the number of files

	incomplete = ".usher" // an empty directory that marks a run's files if one of them was deleted for lack of space
)

// Keeping names the directories for the files that undoing one run takes back. They are values for File.KeepIn.
type Keeping struct {
	Aside  string // for files that only an operator may delete
	Undone string // for declared files outside shared folders, which expire
}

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

// Undone describes the latest of the runs whose output was taken back, and has not expired.
type Undone struct {
	Runs  int       // how many there are
	Dir   string    // relative to the folder
	File  string    // the library's path of one of its files, or "" if they have all been deleted
	Until time.Time // when the directory expires
}

// Undone returns what the folder keeps of failed runs, as far as it can be listed.
func (f *Folder) Undone() (last Undone) {
	dirs, _ := fs.ReadDir(f.root.FS(), undone)
	for _, dir := range dirs {
		if at, ok := timeOfAside(dir.Name()); ok {
			last = Undone{Runs: last.Runs + 1, Dir: undone + "/" + dir.Name(), Until: at.Add(keepUndoneFor)}
		}
	}
	if last.Runs == 0 {
		return last
	}

	_ = fs.WalkDir(f.root.FS(), last.Dir, func(name string, d fs.DirEntry, err error) error { // It returns no error.
		if err != nil || d.IsDir() {
			return nil //nolint:nilerr // Another directory may have a file.
		}
		last.File = strings.TrimPrefix(name, last.Dir+"/")
		return fs.SkipAll
	})
	return last
}

// undoneFile is a file that counts toward the limit of space.
type undoneFile struct {
	name string
	size int64
}

// ExpireUndone deletes the output of failed runs that is older than a week, or that exceeds its share of the disk.
func (f *Folder) ExpireUndone() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	expiring, err := fs.Glob(f.root.FS(), undone+"/*")
	if err != nil {
		return err
	}

	var files []undoneFile
	for _, dir := range expiring {
		if at, ok := timeOfAside(path.Base(dir)); ok && f.cfg.Now().Sub(at) > keepUndoneFor {
			f.cfg.Log.Info().Str("kept", dir).Msg("deleting the files of a run that failed a week ago")
			err = errors.Join(err, f.root.RemoveAll(dir))
			continue
		}
		files = append(files, f.undoneIn(dir)...)
	}

	for _, file := range beyondShare(files, f.FreeSpace()) {
		f.cfg.Log.Warn().Str("kept", file.name).Msg("deleting a file of a failed run, because such files use too much of the disk")
		run, _, _ := strings.Cut(strings.TrimPrefix(file.name, undone+"/"), "/")
		err = errors.Join(err, f.root.Root.Remove(file.name), f.root.MkdirAll(path.Join(undone, run, incomplete), 0o700))
	}
	return err
}

// DropRedundantUndone deletes the output of each failed run of which nothing is lost: every file is empty, or is the beginning of its
// version in published. A later success alone proves nothing, because the failed run may have consumed its input.
func (f *Folder) DropRedundantUndone(ctx context.Context, published map[string]File) (err error) {
	dirs, _ := fs.Glob(f.root.FS(), undone+"/*") // The pattern is valid.
	for _, dir := range dirs {
		files := f.undoneIn(dir)
		mayBeOnlyCopy := func(file undoneFile) bool {
			if info, err := f.root.Root.Lstat(file.name); err == nil && info.Size() == 0 {
				return false
			}
			name := strings.TrimPrefix(file.name, dir+"/")
			_, isPublished := published[name]
			return !isPublished || !f.beginsWith(ctx, name, file.name)
		}
		if len(files) == 0 || slices.ContainsFunc(files, mayBeOnlyCopy) {
			continue
		}

		// The comparison is too slow for the lock, and the directory's run may still have been adding files.
		f.mu.Lock()
		if f.IsGone(path.Join(dir, incomplete)) && slices.Equal(files, f.undoneIn(dir)) {
			f.cfg.Log.Info().Str("kept", dir).Msg("deleting the files of a failed run, because each is empty or begins a published file")
			err = errors.Join(err, f.root.RemoveAll(dir))
		}
		f.mu.Unlock()
	}
	return err
}

// beginsWith reports whether the file name begins with the content of the file prefix. It returns false after any error.
func (f *Folder) beginsWith(ctx context.Context, name, prefix string) bool {
	whole, err := f.root.Root.Open(name)
	if err != nil {
		return false
	}
	defer whole.Close()

	part, err := f.root.Root.Open(prefix)
	if err != nil {
		return false
	}
	defer part.Close()

	want, got := make([]byte, 64<<10), make([]byte, 64<<10)
	for ctx.Err() == nil {
		n, err := part.Read(want)
		if err != nil {
			return errors.Is(err, io.EOF)
		}
		if _, err := io.ReadFull(whole, got[:n]); err != nil || !bytes.Equal(got[:n], want[:n]) {
			return false
		}
	}
	return false
}

// undoneIn returns the files below dir, as far as they can be listed.
func (f *Folder) undoneIn(dir string) (files []undoneFile) {
	entries, _ := fs.ReadDir(f.root.FS(), dir)
	for _, e := range entries {
		name := dir + "/" + e.Name()
		if e.IsDir() {
			files = append(files, f.undoneIn(name)...)
		} else if info, err := e.Info(); err == nil {
			files = append(files, undoneFile{name, max(info.Size(), leastUndone)})
		}
	}
	return files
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
