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

// Complete is the revision up to which every version is in place.
func (f *Folder) Complete() uint64 { return f.idx.revision(complete) }

// SetComplete notes it.
func (f *Folder) SetComplete(rev uint64) error { return f.idx.setRevision(complete, rev) }

// Unknown reports whether there may be files of which the index knows nothing: it was lost, or the folder was taken over.
func (f *Folder) Unknown() bool { return f.idx.revision(unknown) != 0 }

// Files are up to n versions that were put in place or found there, deleted ones included, sorted by path from the one
// behind after on. What was found has no revision.
func (f *Folder) Files(after string, n int) (out []File, err error) {
	err = f.idx.each(after, func(r record) bool {
		out = append(out, r.File)
		return len(out) < n
	})
	return out, err
}

// Given reports whether the unknown files are new ones that an operator gives to the library: else they may have been deleted
// long ago.
func (f *Folder) Given() bool { return f.idx.revision(unknown) == isGiven }

// Forget drops what is known of paths.
func (f *Folder) Forget(paths []string) error {
	if len(paths) == 0 {
		return nil
	}
	return f.idx.forget(paths)
}

// Disown makes files strangers that no version replaces or deletes silently: they go aside then.
func (f *Folder) Disown(paths []string) error {
	if len(paths) == 0 {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.idx.disown(paths)
}

// surveySize is how many files Survey notes at once.
const surveySize = 500

// Survey finds the files of which the index knows nothing, names their bytes, and notes those that fit.
func (f *Folder) Survey(ctx context.Context, fits func(File) bool) error {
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
		case d.IsDir() && !utf8.ValidString(name): // it cannot be listed, and no library has such a path
			return fs.SkipDir
		case !d.Type().IsRegular():
			return nil
		}
		r, err := f.look(name)
		switch {
		case errors.Is(err, content.ErrChanged), errors.Is(err, fs.ErrPermission), errors.Is(err, fs.ErrNotExist):
			f.cfg.Log.Warn().Err(err).Msg("a file in a library's folder cannot be looked at: when a version replaces it, it is set aside")
			return nil
		case err != nil:
			return err
		}
		if !fits(r.File) {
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

// look is a file as it is on the disk; with the revision that it has if it is as it was put there.
func (f *Folder) look(name string) (record, error) {
	had, err := f.idx.look([]string{name})
	if err != nil {
		return record{}, err
	}
	if had[0].Path != "" && f.untouched(had[0]) {
		return had[0], nil
	}
	return f.read(name)
}

// Lost returns the paths of files that were put in place and no longer exist.
func (f *Folder) Lost(ctx context.Context) (lost []string, err error) {
	err = f.idx.each("", func(r record) bool {
		if !r.Deleted && !IsDirEntry(r.Path) && f.IsGone(r.Path) {
			lost = append(lost, r.Path)
		}
		return ctx.Err() == nil
	})
	return lost, err
}
