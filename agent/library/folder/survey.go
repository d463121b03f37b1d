package folder

import (
	"context"
	"encoding/binary"
	"errors"
	"io/fs"
	"unicode/utf8"

	"go.etcd.io/bbolt"

	"github.com/ushercluster/usher/agent/library/content"
)

// Complete returns the revision up to which all versions are installed.
func (f *Folder) Complete() uint64 { return f.idx.revision(complete) }

// SetComplete stores the revision that Complete returns.
func (f *Folder) SetComplete(rev uint64) error { return f.idx.setRevision(complete, rev) }

// Unknown reports whether the folder may contain files that are not in the index, because the index was lost or the folder was
// adopted.
func (f *Folder) Unknown() bool { return f.idx.revision(unknown) != 0 }

// Files returns up to n indexed versions whose paths sort later than after, in order, including deletions. Files that were
// discovered rather than installed have no revision.
func (f *Folder) Files(after string, n int) (out []File, err error) {
	err = f.idx.each(after, func(r record) bool {
		out = append(out, r.File)
		return len(out) < n
	})
	return out, err
}

// Given reports whether the unindexed files are new files that an operator is adding to the library. Otherwise they may be files
// that the library deleted long ago.
func (f *Folder) Given() bool { return f.idx.revision(unknown) == isGiven }

// Forget removes paths from the index.
func (f *Folder) Forget(paths []string) error {
	if len(paths) == 0 {
		return nil
	}
	return f.idx.forget(paths)
}

// Disown marks files as not belonging to the library, so that they are set aside when a version replaces or deletes them.
func (f *Folder) Disown(paths []string) error {
	if len(paths) == 0 {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.idx.disown(paths)
}

// surveySize is the number of files that Survey records per transaction.
const surveySize = 500

// Survey finds and hashes the files that are not in the index, and records those that satisfy matches.
func (f *Folder) Survey(ctx context.Context, matches func(File) bool) error {
	var found []record
	note := func() error {
		err := f.idx.end(nil, found)
		found = nil
		return err
	}
	err := fs.WalkDir(f.root.FS(), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case d.IsDir() && (name == own || name == "lost+found"):
			return fs.SkipDir
		// Skip such a directory: fs.WalkDir cannot list it, and libraries do not allow its paths.
		case d.IsDir() && !utf8.ValidString(name):
			return fs.SkipDir
		case !d.Type().IsRegular():
			return nil
		}
		r, err := f.examine(f.pathFromDisk(name))
		switch {
		case errors.Is(err, content.ErrChanged), errors.Is(err, fs.ErrPermission), errors.Is(err, fs.ErrNotExist):
			f.cfg.Log.Warn().Err(err).Msg("cannot read a file in the library's folder; it will be set aside if a version replaces it")
			return nil
		case err != nil:
			return err
		}
		if !matches(r.File) {
			return nil
		}
		if found = append(found, r); len(found) < surveySize {
			return nil
		}
		return note()
	})
	if err == nil {
		err = note()
	}
	if err != nil {
		return err
	}
	return f.idx.update(func(t *bbolt.Tx) error {
		return t.Bucket(bucketRevisions).Put(unknown, binary.BigEndian.AppendUint64(nil, 0))
	})
}

// examine returns a record for the file on disk. The record has a revision only if the file is unchanged since it was installed.
func (f *Folder) examine(name string) (record, error) {
	had, err := f.idx.lookup([]string{name})
	if err != nil {
		return record{}, err
	}
	if had[0].Path != "" && f.untouched(had[0]) {
		return had[0], nil
	}
	return f.read(name)
}

// Lost returns the installed files that no longer exist or that a program has changed, with their present metadata. It leaves out those
// that are still open for writing.
func (f *Folder) Lost(ctx context.Context) (map[string]Stat, error) {
	lost := map[string]Stat{}
	var touched []record // files whose content is intact, and that need not be hashed again
	err := f.idx.each("", func(r record) bool {
		if r.Deleted || IsDirEntry(r.Path) {
			return true
		}
		switch info, err := f.root.Lstat(r.Path); {
		case errors.Is(err, fs.ErrNotExist), notADirectory(err):
			lost[r.Path] = Stat{}
		case err != nil, !info.Mode().IsRegular(), r.describes(info), f.Writers(r.Path) == SomeWriters:
		case info.Size() != r.Size:
			lost[r.Path] = statOf(info)
		default:
			if is, err := f.read(r.Path); err == nil && is.Content != r.Content {
				lost[r.Path] = statOf(info)
			} else if err == nil {
				is.Executable = r.Executable
				touched = append(touched, is)
			}
		}
		return ctx.Err() == nil
	})
	f.agree(touched) //nolint:errcheck // the files are only hashed again, and a full disk must not stop the sweep that follows
	return lost, err
}
