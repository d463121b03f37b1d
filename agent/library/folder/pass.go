package folder

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

// Readers see a mix of old and new files for as long as a change is being installed. So everything slow, and nearly everything that can
// fail, happens before or after one pass that only renames files:
//
//	prepare the new files in swap, sync them, make directories -> the pass -> store the old files, remove empty directories

// step is an exchange in progress.
type step struct {
	exchange
	number uint64
	ready  record // the new file, once it is in swap
	source *step  // for a renamed file, the deletion whose old file becomes the new one
	err    error

	database bool // the file may have a journal
	intact   bool // the old file was still the installed version when it was displaced
	done     bool // the path has its new version
	stored   bool // the old file has left swap, or storing it has failed
}

func (s *step) name() string { return swapName(s.number) }

// isFile reports whether the step installs a file rather than a deletion or a directory.
func (s *step) isFile() bool { return !s.Want.Deleted && !IsDirEntry(s.Want.Path) }

// exchangeAll records the exchanges in the index and carries them out. A change that fails is undone and does not stop the others. If
// exchangeAll returns an error, it has changed nothing.
func (r *putRun) exchangeAll(todo []exchange) error {
	// Deletions come first, because they free their paths. Names such as _SUCCESS and _delta_log come last, because they tell readers that
	// the other files are there.
	rank := func(e exchange) int {
		switch {
		case e.Want.Deleted:
			return 0
		case strings.HasPrefix(path.Base(e.Want.Path), "_"), strings.HasPrefix(path.Base(path.Dir(e.Want.Path)), "_"):
			return 2
		}
		return 1
	}
	slices.SortFunc(todo, func(a, b exchange) int {
		return cmp.Or(cmp.Compare(a.Change, b.Change), cmp.Compare(rank(a), rank(b)), cmp.Compare(a.Want.Path, b.Want.Path))
	})
	if err := r.f.syncArrived(); err != nil { // A power failure must not leave a partial file installed.
		return err
	}
	r.f.cfg.step()
	numbers, err := r.f.idx.begin(todo)
	if err != nil {
		return err
	}
	var changes [][]*step
	for i, e := range todo {
		if i == 0 || e.Change == 0 || e.Change != todo[i-1].Change {
			changes = append(changes, nil)
		}
		changes[len(changes)-1] = append(changes[len(changes)-1], &step{exchange: e, number: numbers[i]})
		r.users[e.Want.Content]++
	}
	errs := make([]error, len(changes))
	for i, change := range changes {
		errs[i] = r.prepareAll(change)
	}
	unsynced := r.f.syncFiles(r.copies)
	for i, change := range changes {
		err := cmp.Or(errs[i], unsynced)
		if err == nil {
			err = r.install(change)
		}
		r.end(change, err)
	}
	return nil
}

// fail records err as the fault of this step, and returns it.
func (s *step) fail(err error) error {
	s.err = err
	return err
}

// prepareAll creates the new files of a change in swap. It leaves out renamed files, which would have to be copied.
func (r *putRun) prepareAll(change []*step) error {
	deleted, checked := map[content.ID]*step{}, map[string]bool{}
	var declared []File
	for _, s := range change {
		if s.Want.Declared && s.isFile() {
			declared = append(declared, s.Want)
		}
		if dir := path.Dir(s.Want.Path); !checked[dir] && !(s.Want.Deleted && r.f.IsGone(s.Want.Path)) {
			for checked[dir] = true; !r.f.isFolder(dir); { // The nearest directory that exists must take the new one.
				dir = path.Dir(dir)
			}
			r.f.makeWritable(dir)
			if isReadOnly(filepath.Join(r.f.cfg.Dir, onDisk(dir))) {
				return s.fail(fmt.Errorf("%w: %s", fs.ErrPermission, r.f.AccessAdvice(dir)))
			}
		}
		if s.Want.Deleted && s.Had.Revision != 0 && !s.Had.Deleted {
			deleted[s.Had.Content] = s
		}
	}
	if len(declared) > 0 { // The run may overwrite these versions, and undoing that needs a copy.
		if _, err := r.f.hold(declared); err != nil {
			return err
		}
	}
	for _, s := range change {
		if !s.isFile() {
			continue
		}
		id := s.Want.Content
		stored := func() bool { return !r.f.IsGone(incoming+"/"+id.String()) || r.f.hasSealed(id) }
		if from := deleted[id]; from != nil && r.users[id] == 1 && !stored() && r.f.untouched(from.Had) {
			s.source = from
		} else if s.ready, s.err = r.prepare(s.name(), s.Want, r.shared); s.err != nil {
			return s.err
		}
	}
	return nil
}

// makeWritable gives the agent full access to a directory that it owns. A task may have copied a read-only one, as rsync -a does.
func (f *Folder) makeWritable(dir string) {
	if info, err := f.root.Lstat(dir); err == nil && info.Mode()&0o700 != 0o700 && isOwnedByAgent(info) {
		_ = f.root.Chmod(dir, info.Mode()&(fs.ModePerm|fs.ModeSetgid)|0o700) // The caller reports a directory that stays read-only.
	}
}

// install installs a prepared change.
func (r *putRun) install(change []*step) error {
	f, tangled := r.f, isTangled(change)
	for _, s := range change {
		name := s.Want.Path
		if r.shared && f.Writers(name) == SomeWriters { // Preparing the change may have taken long.
			return s.fail(errOpened)
		}
		if s.Want.Declared && !f.isUnused(name, s.Had) {
			return s.fail(errOpened)
		}
		if r.shared && r.timed[name] && !f.pristine(s.Had) { // A time alone must not displace a save.
			return s.fail(errOpened)
		}
		s.database = f.isDatabase(name) || f.hasOneWriter(name) || f.HasJournal(name)
	}
	kept := slices.IndexFunc(change, func(s *step) bool { return !s.Want.Deleted })
	if kept < 0 {
		kept = len(change)
	}
	deletions, rest := change[:kept], change[kept:]
	if !tangled {
		if err := r.makeParents(rest); err != nil {
			return err
		}
	}
	if err := r.pass(deletions, r.takeOut); err != nil {
		return err
	}
	if tangled {
		r.prune(deletions)
		if err := r.makeParents(rest); err != nil {
			return err
		}
	}
	return r.pass(rest, r.bringIn)
}

// isTangled reports whether a change needs a name that only its deletions free: a file becomes a directory or the reverse, or a name
// changes its case. The deletions must come first in change.
func isTangled(change []*step) bool {
	freed := map[string]string{} // by folded name; directories end with a slash
	for _, s := range change {
		for name, suffix := s.Want.Path, ""; name != "."; name, suffix = path.Dir(name), "/" {
			if key := fsm.FoldPath(name); s.Want.Deleted {
				freed[key] = name + suffix
			} else if was := freed[key]; was != "" && was != name+suffix {
				return true
			}
		}
	}
	return false
}

// pass calls move for each step, with the directory of its file. That is empty for a deletion whose directory is gone.
func (r *putRun) pass(steps []*step, move func(*step, keptDir) error) error {
	var dir keptDir
	defer func() { dir.close() }() //nolint:errcheck // nothing was written
	for i, s := range steps {
		if at := path.Dir(s.Want.Path); i == 0 || at != path.Dir(steps[i-1].Want.Path) {
			dir.close() //nolint:errcheck // nothing was written
			// A path that leads through a symbolic link names a different file, which must not be removed.
			if dir = (keptDir{}); !s.Want.Deleted || r.f.isFolder(at) {
				if dir, s.err = r.f.root.openDir(at); s.err != nil {
					return s.err
				}
			}
			r.dirs[at] = true
		}
		if s.err = move(s, dir); s.err != nil {
			return s.err
		}
		s.done = true
	}
	return nil
}

// takeOut applies a deletion by moving the file to swap.
func (r *putRun) takeOut(s *step, dir keptDir) error {
	f, base := r.f, baseOnDisk(s.Want.Path)
	info, err := fs.FileInfo(nil), fs.ErrNotExist
	if dir.root != nil {
		info, err = dir.root.Lstat(base)
	}
	if err == nil && !info.IsDir() { // A directory at that path is not the deleted file, so it stays.
		if s.database {
			if err := r.clearJournal(s.exchange); err != nil {
				return err
			}
		}
		f.moving.Lock()
		defer f.moving.Unlock()
		f.cfg.step()
		if err = moveFile(dir.file, base, f.root.kept[swap].file, path.Base(s.name())); errors.Is(err, errors.ErrUnsupported) {
			err = f.root.Rename(s.Want.Path, s.name())
		}
		r.noteDisplaced(s, err == nil && s.Had.isIntact(info))
	}
	if err = ignore(err, fs.ErrNotExist); err != nil {
		return err
	}
	if IsDirEntry(s.Want.Path) {
		r.entries[path.Dir(s.Want.Path)] = false
	}
	r.now = append(r.now, record{File: s.Want})
	return nil
}

// bringIn swaps the new file with the one at its path.
func (r *putRun) bringIn(s *step, dir keptDir) error {
	f, base := r.f, baseOnDisk(s.Want.Path)
	if !s.isFile() {
		r.now, r.entries[path.Dir(s.Want.Path)] = append(r.now, recordOf(s.Want, dirStat())), true
		return nil
	}
	if s.source != nil {
		if err := r.prepareRenamed(s); err != nil {
			return err
		}
	}
	if err := f.copyAccess(s.name(), s.Want.Path); err != nil {
		return err
	}
	if s.database {
		if err := r.clearJournal(s.exchange); err != nil {
			return err
		}
	}
	f.moving.Lock()
	defer f.moving.Unlock()
	old, err := dir.root.Lstat(base)
	if err := f.swapIn(s.name(), s.Want.Path, dir.file); err != nil {
		return err
	}
	is := s.ready
	if info, err := dir.root.Lstat(base); err == nil && is.resembles(info) && statOf(info).Inode == is.Inode {
		is.Touched = statOf(info).Touched // Record the new status change time, which the rename has changed.
	}
	r.now, f.moved[is.Content] = append(r.now, is), is
	r.noteDisplaced(s, err == nil && s.Had.isIntact(old))
	return nil
}

// prepareRenamed makes the file that a deletion has just displaced the new file of s.
func (r *putRun) prepareRenamed(s *step) (err error) {
	r.store(s.source)
	copies := len(r.copies)
	if s.ready, err = r.prepare(s.name(), s.Want, false); err != nil {
		return err
	}
	return r.f.syncFiles(r.copies[copies:])
}

// noteDisplaced lets Open find an old version until it is stored. The caller holds f.moving.
func (r *putRun) noteDisplaced(s *step, intact bool) {
	if s.intact = intact; intact && r.f.moved[s.Had.Content].Path == "" {
		r.f.moved[s.Had.Content] = record{File: File{Path: s.name()}}
	}
}

// store moves the file that a step has displaced out of swap. If that fails, the exchange stays in the index for the next start.
func (r *putRun) store(s *step) {
	if s.stored {
		return
	}
	f := r.f
	f.moving.Lock()
	away := f.keepPast(s.name(), s.Had, s.intact)
	if f.moved[s.Had.Content].Path == s.name() {
		delete(f.moved, s.Had.Content)
	}
	f.moving.Unlock()
	if s.stored = true; !away {
		if err := f.storeDisplaced(s.name(), s.exchange); err != nil {
			r.errs = append(r.errs, fmt.Errorf("%s: store the replaced file: %w", s.Want.Path, err))
			return
		}
	}
	r.numbers = append(r.numbers, s.number)
}

// end cleans up after a change, which has failed if err is not nil.
func (r *putRun) end(change []*step, err error) {
	for _, s := range change {
		if s.done {
			r.store(s)
		}
		switch {
		case err == nil:
		case s.done:
			back := s.Had.File
			back.Path, back.Deleted = s.Want.Path, back.Deleted || back.Path == ""
			r.left, r.back = append(r.left, s.Want), append(r.back, back)
		default:
			r.abandon(s)
		}
	}
	if err != nil && !slices.ContainsFunc(change, func(s *step) bool { return s.err != nil }) {
		r.errs = append(r.errs, err)
	}
	// After a success, the deletions may have emptied directories. After a failure, the new files' directories may be empty.
	r.prune(slices.DeleteFunc(slices.Clone(change), func(s *step) bool { return s.Want.Deleted != (err == nil) }))
}

// abandon undoes an unfinished step. If that fails too, the exchange stays in the index for recovery at the next start.
func (r *putRun) abandon(s *step) {
	undone, err, want := r.f.undo(s.number, s.exchange), s.err, s.Want
	if undone == nil {
		r.numbers = append(r.numbers, s.number)
	}
	// Neither of these is an error: a program has opened the file since the check, or the content must be fetched again.
	want.Waits, want.Lacks = isSharingViolation(err) || errors.Is(err, errOpened), err != nil && !want.Deleted && !r.f.Has(want.Content)
	r.left = append(r.left, want)
	if errors.Is(err, syscall.EXDEV) {
		err = errors.New("it is not on the same file system as the library's folder: unmount that file system, " +
			"or make it a separate library")
	}
	if undone != nil || err != nil && !want.Waits && !want.Lacks {
		r.errs = append(r.errs, fmt.Errorf("%s: %w", want.Path, errors.Join(err, undone)))
	}
}

// makeParents creates the directories of the steps' files.
func (r *putRun) makeParents(steps []*step) error {
	for _, s := range steps {
		if s.err = r.makeFolders(path.Dir(s.Want.Path)); s.err != nil {
			return s.err
		}
	}
	return nil
}

// makeFolders creates dir and its parents. It sets aside any file that is in the way.
func (r *putRun) makeFolders(dir string) error {
	f := r.f
	if dir == "." {
		return nil
	}
	if info, err := f.root.Lstat(dir); err == nil && info.IsDir() {
		return nil
	}
	if err := r.makeFolders(path.Dir(dir)); err != nil {
		return err
	}
	if info, err := f.root.Lstat(dir); err == nil && !info.IsDir() {
		if err := f.setAside(dir, dir); err != nil {
			return err
		}
	}
	r.dirs[path.Dir(dir)] = true
	err := f.root.Mkdir(onDisk(dir), 0o777)
	if err == nil {
		return f.share(dir) // A parent that was moved in from elsewhere lacks the default ACL.
	}
	return ignore(err, fs.ErrExist)
}

// prune removes the directories of the steps' files, and their parents, if they are empty.
func (r *putRun) prune(steps []*step) {
	tried := map[string]bool{}
	for _, s := range steps {
		dir := path.Dir(s.Want.Path)
		if tried[dir] || s.Want.Declared { // A run may be about to write there.
			continue
		}
		for tried[dir] = true; dir != "." && !r.keepsDirectory(dir) && r.f.removeFolder(dir); dir = path.Dir(dir) {
			r.dirs[path.Dir(dir)] = true
		}
	}
}

// keepsDirectory reports whether the library has an entry for a directory. Such a directory stays when its last file is deleted.
func (r *putRun) keepsDirectory(dir string) bool {
	if has, changed := r.entries[dir]; changed {
		return has
	}
	had, err := r.f.idx.lookup([]string{DirEntryOf(dir)})
	return err != nil || had[0].Path != "" && !had[0].Deleted
}
