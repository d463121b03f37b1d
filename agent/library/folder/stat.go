package folder

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

// Stat is the metadata that shows whether a file may have changed. Programs such as tar and rsync preserve a file's size
// and modification time, but they cannot set its inode number or status change time. Those two are zero on Windows.
type Stat struct {
	Size       int64
	Changed    int64 // modification time, in Unix nanoseconds
	Executable bool
	Inode      uint64
	Touched    int64 // status change time (ctime), in Unix nanoseconds
}

func statOf(info fs.FileInfo) Stat {
	inode, touched, _ := identity(info)
	return Stat{info.Size(), modified(info), info.Mode()&0o100 != 0, inode, touched}
}

// IsCreatedAfter reports whether a file is younger than some metadata, which is then that of another file, even if it has the same inode
// number.
func (f *Folder) IsCreatedAfter(name string, was Stat) bool {
	return createdAt(filepath.Join(f.cfg.Dir, onDisk(name))) > was.Touched
}

// modified returns a file's modification time in Unix nanoseconds, or the nearest time that fits.
func modified(info fs.FileInfo) int64 { return int64(fsm.StampOf(info.ModTime())) }

// recordOf returns the record of a version that is on the disk with the given metadata.
func recordOf(file File, s Stat) record {
	if merged := file.merged; merged != nil {
		file.merged = nil
		return record{File: file, Seen: time.Unix(0, 0), Merged: merged}
	}
	return record{File: file, Seen: time.Unix(0, s.Changed), Inode: s.Inode, Touched: s.Touched}
}

func (r record) stat() Stat {
	return Stat{r.Size, r.Seen.UnixNano(), r.Executable, r.Inode, r.Touched}
}

// resembles reports whether a file has the recorded size and modification time.
func (r record) resembles(info fs.FileInfo) bool {
	return info.Mode().IsRegular() && info.Size() == r.Size && modified(info) == r.Seen.UnixNano()
}

// describes reports whether the metadata proves that a file is the recorded one. If not, only its bytes can tell.
func (r record) describes(info fs.FileInfo) bool {
	inode, touched, _ := identity(info)
	return r.resembles(info) && inode == r.Inode && touched == r.Touched
}

// untouched reports whether a file is as it was when it was recorded. It hashes a file that only resembles its record.
// A deleted file counts as untouched even if a directory now has its name.
func (f *Folder) untouched(r record) bool {
	if IsDirEntry(r.Path) {
		return r.Deleted || f.isFolder(path.Dir(r.Path))
	}
	info, err := f.root.Lstat(r.Path)
	switch {
	case r.Deleted:
		return errors.Is(err, fs.ErrNotExist) || notADirectory(err) || err == nil && info.IsDir()
	case err == nil && r.Merged != nil && f.HasJournal(r.Path):
		return f.isMergeOf(r)
	case err != nil || r.Merged == nil && !r.resembles(info):
		return false
	case r.describes(info):
		return true
	}
	is, err := f.read(r.Path)
	if err == nil && r.Merged != nil { // If a checkpoint has made the file the version, its metadata can describe it from now on.
		f.idx.agree([]record{is}) //nolint:errcheck // the file is only hashed again
	}
	return err == nil && is.is(r.File)
}

// read hashes a file and returns a record without a revision. It fails with content.ErrChanged if the file changes
// meanwhile or is not a regular file.
func (f *Folder) read(name string) (record, error) {
	changed := &fs.PathError{Op: "read", Path: name, Err: content.ErrChanged}
	before, err := f.root.Lstat(name)
	if err != nil {
		return record{}, err
	}
	if !before.Mode().IsRegular() { // Read only regular files, because opening a pipe would block until it has a writer.
		return record{}, changed
	}
	id, err := f.sum(name)
	if err != nil {
		return record{}, asChanged(name, err)
	}
	s := statOf(before)
	if after, err := f.root.Lstat(name); err != nil || statOf(after) != s {
		return record{}, changed
	}
	return recordOf(File{Path: name, Content: id, Size: s.Size, Changed: time.Unix(0, s.Changed), Executable: s.Executable}, s), nil
}

// Listing is what a folder holds, by path.
type Listing struct {
	Files   map[string]Stat
	Dirs    map[string]bool // true if the directory is empty
	Skipped Skipped
	Unfit   map[string]Stat // the metadata of the skipped paths
}

// HasDir reports whether a directory is listed.
func (l Listing) HasDir(dir string) bool {
	_, ok := l.Dirs[dir]
	return ok
}

// Stats lists the folder.
func (f *Folder) Stats(ctx context.Context) (Listing, error) {
	s := scan{files: map[string]Stat{}, skipped: Skipped{}, dirs: map[string]bool{}, enter: func(string) {}, pathOf: f.pathOf}
	if err := s.walk(ctx, f.root.Root, "."); err != nil {
		return Listing{}, err
	}
	delete(s.dirs, ".")
	out := Listing{s.files, s.dirs, s.skipped, map[string]Stat{}}
	for name := range s.skipped {
		if info, err := f.root.Lstat(name); err == nil {
			out.Unfit[name] = statOf(info)
		}
	}
	return out, nil
}

// scan is one pass over the folder.
type scan struct {
	files   map[string]Stat
	dirs    map[string]bool // true if the directory is empty
	skipped Skipped
	enter   func(dir string) // called before a directory is listed
	pathOf  func(dir, base string) string
}

// NotRegular is the reason that Skipped gives for a link, pipe, socket or device.
const NotRegular = "only regular files are replicated, not links or special files"

const deniedAdvice = "; give it the library's group with chgrp -R, and that group access with chmod -R g+rwX"

// IsDenied reports whether a path was skipped because of its mode.
func (o Skipped) IsDenied(name string) bool { return strings.HasSuffix(o[name], deniedAdvice) }

// walk scans a directory. Unlike fs.WalkDir it enters directories whose names are not UTF-8: files that were moved there
// must not look deleted.
func (s *scan) walk(ctx context.Context, parent *os.Root, at string) error {
	s.enter(at)
	dir, err := parent.OpenRoot(baseOnDisk(at))
	if err != nil {
		return err
	}
	defer dir.Close()
	list, err := dir.Open(".")
	if err != nil {
		return err
	}
	names, err := list.Readdirnames(-1)
	if err := errors.Join(err, list.Close(), context.Cause(ctx)); err != nil {
		return err
	}
	s.dirs[at] = len(names) == 0
	for _, base := range names {
		s.visit(ctx, dir, s.pathOf(at, base))
	}
	return context.Cause(ctx)
}

// visit scans a path and everything below it. dir is the directory that contains it.
func (s *scan) visit(ctx context.Context, dir *os.Root, name string) {
	info, err := dir.Lstat(baseOnDisk(name))
	switch {
	case err != nil:
	case info.Mode().IsRegular():
		s.files[name] = statOf(info)
	case !info.IsDir():
		s.skipped[name] = NotRegular
	case name != own && name != "lost+found":
		err = s.walk(ctx, dir, name)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.skipped[name] = "it cannot be read: " + reason(err)
	}
	if errors.Is(err, fs.ErrPermission) && runtime.GOOS != "windows" {
		s.skipped[name] += deniedAdvice
	}
}

// reason returns the text of a system error without its path.
func reason(err error) string {
	if at, ok := errors.AsType[*fs.PathError](err); ok {
		return at.Err.Error()
	}
	return err.Error()
}

// dirEntry is the name of an empty file that stands for its directory. A library has only files, so this is how it records
// a directory that is or was empty. The file exists in the library and never on the disk.
const dirEntry = ".usher-directory"

// dirStat returns the metadata that all directory entries have.
func dirStat() Stat { return Stat{Changed: 1} }

// DirEntryOf returns the path that stands for a directory.
func DirEntryOf(dir string) string { return dir + "/" + dirEntry }

// IsDirEntry reports whether a path stands for the directory that contains it.
func IsDirEntry(name string) bool { return strings.HasSuffix(name, "/"+dirEntry) }

// IsLog reports whether a path is named like a log file. Any beginning of a log is useful, whereas half of a document is not.
func IsLog(name string) bool {
	name = strings.ToLower(name)
	dir := path.Base(path.Dir(name))
	return dir == "log" || dir == "logs" || slices.Contains([]string{".log", ".jsonl", ".ndjson"}, path.Ext(name))
}

// inUse reports whether replacing or deleting a file would take it away from a local program. That includes a journal that
// a crashed program has left, because it may hold committed transactions.
func (f *Folder) inUse(name string, had record) bool {
	info, err := f.root.Lstat(name)
	if err != nil || !info.Mode().IsRegular() {
		return false
	}
	return f.Writers(name) == SomeWriters || f.IsSideFile(name) && !f.untouched(had)
}
