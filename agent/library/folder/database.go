package folder

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/journal"
)

// A database and its journal make sense only together. The main file is therefore never copied alone while a journal holds changes,
// and a journal never stays next to another version, to which SQLite would apply it.

// ErrJournal means that a database cannot be copied, because it is incomplete without its journal.
var ErrJournal = errors.New("its journal has changes; a program must open and close the database")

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

// head returns the first bytes of a regular file.
func (f *Folder) head(name string) string {
	// Read only regular files, because opening a pipe would block until it has a writer.
	if info, err := f.root.Lstat(name); err != nil || !info.Mode().IsRegular() {
		return ""
	}
	file, _ := f.openRegular(name)
	if file == nil {
		return ""
	}
	defer file.Close()
	b, _ := io.ReadAll(io.LimitReader(file, 16)) //nolint:errcheck // what cannot be read has no known header
	return string(b)
}

// isDatabase reports whether a file has the extension or the header of a SQLite or DuckDB database.
func (f *Folder) isDatabase(name string) bool {
	if slices.Contains([]string{".db", ".sqlite", ".sqlite3", ".duckdb"}, strings.ToLower(path.Ext(name))) {
		return true
	}
	head := f.head(name)
	return head == sqliteMagic || len(head) >= 12 && head[8:12] == "DUCK"
}

// IsJournal reports whether a path is certainly a journal or the shared memory of a database. If the database is encrypted or gone,
// the journal's own header shows that.
func (f *Folder) IsJournal(name string) bool {
	database := DatabaseOf(name)
	if database == name || f.isDatabase(database) {
		return database != name
	}
	head := f.head(name)
	// These are the magic numbers of SQLite's rollback journal and, in both byte orders, of its write-ahead log.
	return slices.ContainsFunc([]string{"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7", "\x37\x7f\x06\x82", "\x37\x7f\x06\x83"},
		func(magic string) bool { return strings.HasPrefix(head, magic) })
}

// IsSideFile reports whether a path is probably a database's journal or shared memory. Besides what IsJournal accepts, that is any file
// named like a side file of an existing file that is empty or has an extension. So "travel-journal" next to a nonempty "travel" is an
// ordinary file. A side file belongs to the processes of one machine, and would damage the database on any other.
func (f *Folder) IsSideFile(name string) bool {
	database := DatabaseOf(name)
	if database == name || f.IsJournal(name) {
		return database != name
	}
	info, err := f.root.Lstat(database)
	return err == nil && info.Mode().IsRegular() && (path.Ext(database) != "" || info.Size() == 0)
}

// IsUsableWhileOpen reports whether a file is a log, or belongs to a database, whose journal shows whether it is complete.
func (f *Folder) IsUsableWhileOpen(name string) bool {
	return IsLog(name) || f.isDatabase(DatabaseOf(name))
}

// HasJournal reports whether a database is incomplete without its journal or write-ahead log.
func (f *Folder) HasJournal(name string) bool { return f.journalOf(name) != "" }

// JournalStat returns the size and modification time of the side file that holds changes to a database, or zeros. SQLite changes the
// other metadata even when it only reads.
func (f *Folder) JournalStat(name string) Stat {
	info, err := f.root.Lstat(f.journalOf(name))
	if err != nil {
		return Stat{}
	}
	return Stat{Size: info.Size(), Changed: info.ModTime().UnixNano()}
}

// journalOf returns the side file that holds changes to a database, or "".
func (f *Folder) journalOf(name string) string {
	for _, suffix := range journal.Suffixes() {
		switch side := name + suffix; {
		case !journal.HasChanges(f.root, side):
		case f.hasOneWriter(name) && f.IsSideFile(side), f.IsJournal(side):
			return side
		}
	}
	return ""
}

func (f *Folder) hasOneWriter(name string) bool {
	return f.cfg.Document != nil && f.cfg.Document(name) != ""
}

// IsDatabase reports whether a file outside a library has the extension or the header of a SQLite or DuckDB database.
func IsDatabase(name string) bool {
	root, err := os.OpenRoot(filepath.Dir(name))
	if err != nil {
		return false
	}
	defer root.Close()
	return (&Folder{root: &tree{Root: root}}).isDatabase(filepath.Base(name))
}

// Journaled reports whether a file outside a library is a database's journal (see IsJournal), and whether it is a database that is
// incomplete without its journal (see HasJournal). Both results are false if the file's directory cannot be read.
func Journaled(name string) (isJournal, hasJournal bool) {
	if target, err := filepath.EvalSymlinks(name); err == nil { // SQLite keeps the journal next to a link's target.
		name = target
	}
	root, err := os.OpenRoot(filepath.Dir(name))
	if err != nil {
		return false, false
	}
	defer root.Close()
	f := &Folder{root: &tree{Root: root}}
	return f.IsJournal(filepath.Base(name)), f.HasJournal(filepath.Base(name))
}

// hasForeignJournal reports whether the journal next to a database holds changes that are not part of the given version. A journal can
// be part of a version, because earlier releases uploaded journals. placed lists installed versions that are not in the index yet.
func (f *Folder) hasForeignJournal(version File, placed []record) bool {
	side := f.journalOf(version.Path)
	if side == "" {
		return false
	}
	had, err := f.idx.lookup([]string{side})
	return err != nil || !slices.ContainsFunc(append(had, placed...), func(r record) bool {
		return r.Path == side && !r.Deleted && r.Revision >= max(version.Revision, 1) && f.untouched(r)
	})
}

// pristine is like untouched, but a database also counts as changed if only its journal has changed.
func (f *Folder) pristine(r record) bool {
	return f.untouched(r) && (r.Deleted || !f.hasForeignJournal(r.File, nil))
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
	had, err := f.idx.lookup([]string{name})
	if f.HasJournal(name) && !f.IsGone(name) { // Check this first, because a checkpoint moves data from the journal to the file.
		return err != nil || !f.isMergeOf(had[0])
	}
	if err == nil && had[0].Path == "" {
		return !f.IsGone(name)
	}
	return err != nil || !f.untouched(had[0])
}

// IsDenied reports whether the agent may not read a file or its write-ahead log.
func (f *Folder) IsDenied(name string) bool {
	return slices.ContainsFunc([]string{name, name + walSuffix}, func(name string) bool {
		if info, err := f.root.Lstat(name); err != nil || !info.Mode().IsRegular() {
			return false
		}
		file, err := f.root.Open(name)
		if err == nil {
			file.Close()
		}
		return errors.Is(err, fs.ErrPermission)
	})
}

// List returns the regular files in the directories that enter accepts.
func (f *Folder) List(enter func(dir string) bool) (names []string, err error) {
	err = fs.WalkDir(f.root.FS(), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return ignore(err, fs.ErrNotExist)
		case d.IsDir() && name != "." && (name == own || !enter(f.pathFromDisk(name))):
			return fs.SkipDir
		case d.Type().IsRegular():
			names = append(names, f.pathFromDisk(name))
		}
		return nil
	})
	return names, err
}

// SetAsideDatabase moves a database and its side files to one directory below aside, where they can be opened together.
func (f *Folder) SetAsideDatabase(name string) error { return f.setAsideDatabase(name, "") }

// setAsideDatabase is SetAsideDatabase with a File.KeepIn. It uses Keeping.Aside, because a limit could delete only the journal.
func (f *Folder) setAsideDatabase(name, keepIn string) error {
	to := asideName(f.cfg.Now(), name)
	if keepIn != "" {
		to = path.Join(aside, path.Base(keepIn), name)
	}
	if err := f.root.MkdirAll(path.Dir(to), 0o700); err != nil {
		return err
	}
	// The database moves before its side files, so that a crash cannot leave it in the folder without its journal.
	for _, suffix := range append([]string{""}, sideSuffixes()...) {
		if err := ignore(f.rename(name+suffix, to+suffix), fs.ErrNotExist); err != nil {
			return err
		}
	}
	f.cfg.Log.Warn().Str("file", name).Str("kept", to).Msg("set aside a database with unpublished changes")
	return errors.Join(f.syncDir(path.Dir(to)), f.syncDir(path.Dir(name)))
}

// errOpened means that a program has opened a file for writing just before it would have been replaced.
var errOpened = errors.New("a program has opened the file")

// clearJournal ensures that no side file outlives a database that is about to be replaced or deleted. It must be called at the last
// moment, because preparing the new version may have taken long.
func (r *putRun) clearJournal(e exchange) error {
	f, name := r.f, e.Want.Path
	if r.shared && f.Writers(name) == SomeWriters {
		return errOpened
	}
	if removed, err := f.removeMerged(e.Had); removed || err != nil {
		return err
	}
	if f.hasForeignJournal(e.Want, r.now) {
		// Keep the main file as a past version before it is set aside, because it may be the only copy of that version.
		if f.isIntact(e.Had) {
			if _, err := f.hold([]File{e.Had.File}); err != nil {
				f.cfg.Log.Warn().Err(err).Str("file", name).Msg("cannot keep the past version of a database that is set aside")
			}
		}
		return f.setAsideDatabase(name, e.Want.KeepIn)
	}
	// Remove an empty write-ahead log. Otherwise a connection to the old version would write to the log that readers of the new version
	// use.
	if info, err := f.root.Lstat(name + "-wal"); err == nil && info.Size() == 0 && f.IsJournal(name+"-wal") {
		return errors.Join(ignore(f.remove(name+"-wal"), fs.ErrNotExist), ignore(f.remove(name+"-shm"), fs.ErrNotExist))
	}
	return nil
}
