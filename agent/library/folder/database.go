package folder

import (
	"errors"
	"io"
	"io/fs"
	"path"
	"strings"
)

func sideSuffixes() []string { return []string{"-wal", "-shm", "-journal", ".wal"} }

// DatabaseOf returns the database that a side file is named after. It returns any other path unchanged.
func DatabaseOf(name string) string {
	for _, suffix := range sideSuffixes() {
		if database, ok := strings.CutSuffix(name, suffix); ok {
			return database
		}
	}
	return name
}

// HasJournal reports whether a database is incomplete without its journal or write-ahead log. In some modes, SQLite ends a
// transaction by emptying the journal or by zeroing its header.
func (f *Folder) HasJournal(name string) bool {
	filled := func(suffix string) bool {
		info, err := f.root.Lstat(name + suffix)
		return err == nil && info.Size() > 0
	}
	if logged := filled("-wal") || filled(".wal"); logged || !filled("-journal") {
		return logged
	}
	journal, _ := f.openRegular(name + "-journal")
	if journal == nil {
		return true
	}
	defer journal.Close()
	var head [8]byte
	_, err := io.ReadFull(journal, head[:])
	return err != nil || head != [8]byte{}
}

// IsCommitted reports whether a copy from Take shows a database between two transactions. It reads the file again, because writes
// within one tick of the file system's clock leave the same metadata.
func (f *Folder) IsCommitted(taken File) bool {
	if f.HasJournal(taken.Path) {
		return false
	}
	is, err := f.read(taken.Path)
	return err == nil && is.is(taken) && is.stat() == taken.Taken
}

// Installed returns the last version of a file on which the disk and the cluster agreed. Its Path is empty if there is none.
func (f *Folder) Installed(name string) (File, error) {
	had, err := f.idx.lookup([]string{name})
	if err != nil {
		return File{}, err
	}
	return had[0].File, nil
}

// IsModified reports whether a database or its journal may hold something that the installed version lacks.
func (f *Folder) IsModified(name string) bool {
	if f.HasJournal(name) && !f.IsGone(name) { // Check this first, because a checkpoint moves data from the journal to the file.
		return true
	}
	had, err := f.idx.lookup([]string{name})
	if err == nil && had[0].Path == "" {
		return !f.IsGone(name)
	}
	return err != nil || !f.untouched(had[0])
}

// List returns the regular files in the directories that enter accepts.
func (f *Folder) List(enter func(dir string) bool) (names []string, err error) {
	err = fs.WalkDir(f.root.FS(), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return ignore(err, fs.ErrNotExist)
		case d.IsDir() && name != "." && (name == own || !enter(name)):
			return fs.SkipDir
		case d.Type().IsRegular():
			names = append(names, name)
		}
		return nil
	})
	return names, err
}

// SetAsideDatabase moves a database and its side files to one directory below aside, where they can be opened together.
func (f *Folder) SetAsideDatabase(name string) error {
	to := asideName(f.cfg.Now(), name)
	if err := f.root.MkdirAll(path.Dir(to), 0o700); err != nil {
		return err
	}
	for _, suffix := range append([]string{""}, sideSuffixes()...) { // After a crash, a database must not be left without its journal.
		if err := ignore(f.rename(name+suffix, to+suffix), fs.ErrNotExist); err != nil {
			return err
		}
	}
	f.cfg.Log.Warn().Str("file", name).Str("kept", to).Msg("set aside unpublished changes to a file with one writer")
	return errors.Join(f.syncDir(path.Dir(to)), f.syncDir(path.Dir(name)))
}

// clearJournals sets aside the databases with journals that are about to be replaced. SQLite would apply the old journal to the new
// version, and corrupt it.
func (f *Folder) clearJournals(todo []exchange) error {
	for i := range todo {
		if name := todo[i].Want.Path; f.cfg.OneWriter != nil && f.cfg.OneWriter(name) && f.HasJournal(name) {
			if err := f.SetAsideDatabase(name); err != nil {
				return err
			}
		}
	}
	return nil
}
