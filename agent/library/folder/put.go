package folder

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
)

// MaxPut is the maximum number of versions in one call of Put.
const MaxPut = 1_000

// Put durably installs up to MaxPut versions, which must have different paths. It returns the versions that it could not install,
// because their content is missing, because a program holds the old file open (Waits), or for the reason in err.
func (f *Folder) Put(files []File) (left []File, err error) { return f.put(files, 0) }

// put implements Put if disk is zero, and PutShared if it is this folder's disk number.
func (f *Folder) put(files []File, disk uint64) (left []File, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	paths := make([]string, len(files))
	for i := range files {
		paths[i] = files[i].Path
	}
	had, err := f.idx.lookup(paths)
	if err != nil {
		return files, err
	}
	if disk != 0 {
		if err := f.adopt(files, had, disk); err != nil {
			return files, err
		}
	}
	run := putRun{f: f, dirs: map[string]bool{swap: true, past: true}, users: map[content.ID]int{}, released: map[string]bool{}}
	run.shared = disk != 0
	var todo []exchange
	for i, want := range files {
		if was, ok := f.inPlaceAs(want, had[i], disk != 0); ok {
			was.File = want // The version is already installed, so only the revision in its record is updated.
			run.now = append(run.now, was)
			continue
		}
		// Leave a file for later if a program has it open. In a shared folder, the program may be writing it. On Windows, even a reader
		// can block the exchange.
		if want.Waits = disk != 0 && f.inUse(want.Path, had[i]) || f.locked(want.Path); want.Waits {
			left = append(left, want)
			continue
		}
		if !want.Deleted {
			if !f.Has(want.Content) {
				left = append(left, want)
				continue
			}
			run.users[want.Content]++
		}
		todo = append(todo, exchange{want, had[i]})
	}
	// Deletions come first: they free their paths, and a renamed file's content can then be taken from past.
	slices.SortStableFunc(todo, func(a, b exchange) int { return cmp.Compare(deletedFirst(a), deletedFirst(b)) })
	if err := f.syncArrived(); err != nil { // A power failure must not leave a partial file installed.
		return append(left, wanted(todo)...), err
	}
	f.cfg.step()
	if run.numbers, err = f.idx.begin(todo); err != nil {
		return append(left, wanted(todo)...), err
	}
	lost, err := run.exchangeAll(todo)
	left = append(left, lost...)
	if e := run.settle(); e != nil {
		for _, is := range run.now { // Report these versions as left over: they may be installed, but the index has not recorded them.
			left = append(left, is.File)
		}
		err = errors.Join(err, e)
	}
	return left, err
}

// adopt finds the versions in files that this disk has published itself, and replaces their entries in had with the records that Propose
// stored. Such versions then count as installed. had holds the index record of each file, and disk is this folder's number.
func (f *Folder) adopt(files []File, had []record, disk uint64) error {
	keys := make([]string, len(files))
	for i := range files {
		keys[i] = proposalKey(files[i])
	}
	proposed, err := f.idx.lookupIn(bucketProposed, keys)
	for i := range proposed {
		if files[i].From == disk && proposed[i].is(files[i]) {
			had[i] = proposed[i]
		}
	}
	return err
}

func deletedFirst(e exchange) int {
	if e.Want.Deleted {
		return 0
	}
	return 1
}

func wanted(todo []exchange) (out []File) {
	for _, e := range todo {
		out = append(out, e.Want)
	}
	return out
}

// is reports whether r describes the version want, ignoring the revision.
func (r record) is(want File) bool {
	return r.Path == want.Path && r.Deleted == want.Deleted && r.Content == want.Content && r.Executable == want.Executable
}

// inPlaceAs reports whether a version is already installed, and returns its record. In a shared folder, the version counts as
// installed even if a user has changed the file since.
func (f *Folder) inPlaceAs(want File, had record, shared bool) (record, bool) {
	if !want.Deleted {
		f.moving.RLock()
		// The version was installed but the index update failed, so the record in f.moved is the true one.
		if is := f.moved[want.Content]; is.Path == want.Path {
			had = is
		}
		f.moving.RUnlock()
	}
	return had, had.is(want) && (shared || f.pristine(had))
}

// putRun holds the state of one call of Put.
type putRun struct {
	f       *Folder
	shared  bool
	numbers []uint64
	now     []record           // versions installed so far
	dirs    map[string]bool    // directories that need a sync
	users   map[content.ID]int // number of files that still need each content
	copies  []string           // new files in swap that were not synced

	released map[string]bool // directories whose entries this call has deleted
}

// maxErrors limits how many errors one call of Put returns.
const maxErrors = 3

// exchangeAll carries out the exchanges that index.begin has recorded. A failed exchange is undone and does not stop the others. If
// undoing fails too, the exchange stays in the index for recovery at the next start.
func (r *putRun) exchangeAll(todo []exchange) (left []File, err error) {
	var done []uint64
	var errs []error
	fail := func(i int, err error) {
		todo[i].Want.Waits = isSharingViolation(err) || errors.Is(err, errOpened) // A program has opened the file since the check.
		left = append(left, todo[i].Want)
		undone := r.f.undo(r.numbers[i], todo[i])
		if undone == nil {
			done = append(done, r.numbers[i])
		}
		if undone == nil && todo[i].Want.Waits { // Waiting for an open file is not an error.
			return
		}
		if errors.Is(err, syscall.EXDEV) {
			err = errors.New("it is not on the same file system as the library's folder: unmount that file system, " +
				"or make it a separate library")
		}
		if undone != nil || todo[i].Want.Deleted || r.f.Has(todo[i].Want.Content) { // Missing content is not an error: it is fetched again.
			errs = append(errs, fmt.Errorf("%s: %w", todo[i].Want.Path, errors.Join(err, undone)))
		}
	}
	end := func(i int, away bool, err error) {
		if err != nil {
			fail(i, err)
			return
		}
		if !away {
			// The new version stays installed even if the old file cannot be stored.
			if err := r.f.storeDisplaced(swapName(r.numbers[i]), todo[i]); err != nil {
				errs = append(errs, fmt.Errorf("%s: store the replaced file: %w", todo[i].Want.Path, err))
				return
			}
		}
		done = append(done, r.numbers[i])
	}
	// Apply the deletions, prepare and sync all new files, and only then exchange them in quick succession.
	ready := make([]record, len(todo))
	for i, e := range todo {
		if !e.Want.Deleted {
			continue
		}
		away, err := r.remove(swapName(r.numbers[i]), e)
		end(i, away, err)
	}
	for i, e := range todo {
		if e.Want.Deleted {
			continue
		}
		if IsDirEntry(e.Want.Path) {
			end(i, true, r.makeDirectory(e.Want))
			continue
		}
		if ready[i], err = r.prepare(swapName(r.numbers[i]), e.Want); err != nil {
			fail(i, err)
		}
	}
	if err := r.f.syncFiles(r.copies); err != nil {
		for i := range todo {
			if ready[i].Path != "" && slices.Contains(r.copies, swapName(r.numbers[i])) {
				fail(i, err)
				ready[i] = record{}
			}
		}
	}
	for i, e := range todo {
		if ready[i].Path == "" {
			continue
		}
		away, err := r.exchange(swapName(r.numbers[i]), e, ready[i])
		end(i, away, err)
	}
	r.numbers = done
	return left, errors.Join(errs[:min(len(errs), maxErrors)]...)
}

// settle syncs the changed directories and records the installed versions in the index.
func (r *putRun) settle() error {
	if len(r.now)+len(r.numbers) == 0 {
		return nil
	}
	err := errors.ErrUnsupported
	if len(r.dirs) >= syncTogether {
		err = syncSystem(r.f.cfg.Dir)
	}
	if errors.Is(err, errors.ErrUnsupported) {
		err = nil
		for dir := range r.dirs {
			// A missing directory is not an error, because it was removed with its last file.
			if e := r.f.syncDir(dir); !errors.Is(e, fs.ErrNotExist) {
				err = errors.Join(err, e)
			}
		}
	}
	if r.f.placed != nil {
		for _, is := range r.now {
			r.f.placed[is.Path] = true
		}
	}
	r.f.cfg.step()
	if err = errors.Join(err, r.f.idx.end(r.numbers, r.now)); err == nil {
		r.f.moving.Lock()
		defer r.f.moving.Unlock()
		for _, is := range r.now {
			if r.f.moved[is.Content].Path == is.Path {
				delete(r.f.moved, is.Content)
			}
		}
	}
	return err
}

// makeDirectory creates the directory that a directory entry stands for.
func (r *putRun) makeDirectory(want File) error {
	if err := r.f.makeFolders(path.Dir(want.Path)); err != nil {
		return err
	}
	r.now = append(r.now, recordOf(want, dirStat()))
	return nil
}

// keepsDirectory reports whether the library has an entry for a directory. Such a directory stays when its last file is deleted.
func (r *putRun) keepsDirectory(dir string) bool {
	had, err := r.f.idx.lookup([]string{DirEntryOf(dir)})
	return err != nil || had[0].Path != "" && !had[0].Deleted && !r.released[dir]
}

// remove applies a deletion by moving the file to name, below swap. away reports that nothing is left at name to clean up.
func (r *putRun) remove(name string, e exchange) (away bool, err error) {
	f, to := r.f, e.Want.Path
	info, err := f.root.Lstat(to)
	switch {
	// There is nothing to remove if the file is already gone. A directory at that path is not the deleted file, so it stays.
	case errors.Is(err, fs.ErrNotExist), notADirectory(err), err == nil && info.IsDir():
		away = true
	case err != nil:
		return false, err
	case !f.isFolder(path.Dir(to)): // The path leads through a symbolic link to a different file, which must not be removed.
		away = true
	default:
		if err := r.clearJournal(e); err != nil {
			return false, err
		}
		if away, err = f.takeOut(name, e); err != nil {
			return false, err
		}
	}
	dir := path.Dir(to)
	r.dirs[dir] = true
	if IsDirEntry(to) {
		r.released[dir] = true
	}
	for ; dir != "." && !r.keepsDirectory(dir) && f.removeFolder(dir); dir = path.Dir(dir) { // Remove empty parents.
		r.dirs[path.Dir(dir)] = true
	}
	r.now = append(r.now, record{File: e.Want})
	return away, nil
}

// isFolder reports whether dir and all its parents are real directories rather than symbolic links.
func (f *Folder) isFolder(dir string) bool {
	for ; dir != "."; dir = path.Dir(dir) {
		if info, err := f.root.Lstat(dir); err != nil || !info.IsDir() {
			return false
		}
	}
	return true
}

func (f *Folder) takeOut(name string, e exchange) (away bool, err error) {
	f.moving.Lock()
	defer f.moving.Unlock()
	intact := f.isIntact(e.Had)
	if err := f.rename(e.Want.Path, name); err != nil {
		return errors.Is(err, fs.ErrNotExist), ignore(err, fs.ErrNotExist)
	}
	return f.keepPast(name, e.Had, intact), nil
}

func ignore(err, target error) error {
	if errors.Is(err, target) {
		return nil
	}
	return err
}

// removeFolder removes name if it is an empty directory, and reports whether it did. A directory with permissions of its own stays,
// because it would come back without them.
func (f *Folder) removeFolder(name string) bool {
	info, err := f.root.Lstat(name)
	return err == nil && info.IsDir() && !HasOwnAccess(filepath.Join(f.cfg.Dir, name)) && f.remove(name) == nil
}

// exchange swaps the new file at name with the file at the target path. away reports that the old file has already been dealt with,
// so nothing is left at name.
func (r *putRun) exchange(name string, e exchange, is record) (away bool, err error) {
	f := r.f
	if err := f.makeFolders(path.Dir(e.Want.Path)); err != nil {
		return false, err
	}
	if err := f.copyAccess(name, e.Want.Path); err != nil {
		return false, err
	}
	if err := r.clearJournal(e); err != nil {
		return false, err
	}
	f.moving.Lock()
	defer f.moving.Unlock()
	intact := f.isIntact(e.Had)
	if err := f.swapIn(name, e.Want.Path); err != nil {
		return false, err
	}
	if info, err := f.root.Lstat(is.Path); err == nil && is.resembles(info) && statOf(info).Inode == is.Inode {
		is.Touched = statOf(info).Touched // Record the new status change time, which the rename has changed.
	}
	r.dirs[path.Dir(e.Want.Path)] = true
	r.now = append(r.now, is)
	f.moved[is.Content] = is
	return f.keepPast(name, e.Had, intact), nil
}

func swapName(n uint64) string { return swap + "/" + strconv.FormatUint(n, 10) }

// prepare creates the new file below swap and sets its modification time and mode. It returns the record to store once the file is
// installed.
func (r *putRun) prepare(name string, want File) (record, error) {
	f := r.f
	r.users[want.Content]--
	err := fs.ErrNotExist
	if r.users[want.Content] == 0 { // The last file that needs this content can move it instead of copying it.
		if err = f.take(incoming+"/"+want.Content.String(), name, want.Content); errors.Is(err, fs.ErrNotExist) {
			err = f.takePast(want.Content, name)
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		if err = f.copyContent(want.Content, name); err == nil && want.Size < syncAlone {
			r.copies = append(r.copies, name)
		}
	}
	if err != nil {
		return record{}, err
	}
	err = cmp.Or(f.mayChangeAccess(name), f.root.Chtimes(name, time.Time{}, want.Changed))
	if errors.Is(err, fs.ErrPermission) { // The engine's user owns the file, so make a copy that the agent owns.
		if err := f.copyContent(want.Content, name); err != nil {
			return record{}, err
		}
		if want.Size < syncAlone {
			r.copies = append(r.copies, name)
		}
		err = f.root.Chtimes(name, time.Time{}, want.Changed)
	}
	if err != nil {
		return record{}, err
	}
	info, err := f.root.Lstat(name)
	if err != nil {
		return record{}, err
	}
	mode := info.Mode().Perm() &^ 0o111
	if want.Executable {
		mode |= mode & 0o444 >> 2 // Anyone who may read the file may execute it.
	}
	if mode != info.Mode().Perm() {
		if err := f.root.Chmod(name, mode); err != nil {
			return record{}, err
		}
	}
	return recordOf(want, statOf(info)), nil
}

// take moves content to swap and records its location, so that Open still finds it.
func (f *Folder) take(from, name string, id content.ID) error {
	f.moving.Lock()
	defer f.moving.Unlock()
	if err := f.rename(from, name); err != nil {
		return err
	}
	f.moved[id] = record{File: File{Path: name}}
	return nil
}

// copyStep is the number of bytes copied between checks for Interrupt.
const copyStep = 256 << 20

// copyContent copies content from elsewhere in the folder to name. It verifies the copy, because another program may have changed
// the source.
func (f *Folder) copyContent(id content.ID, name string) error {
	from, err := f.Open(id)
	if err != nil {
		return err
	}
	defer from.Close()
	defer Yield(from)()
	if err = f.copyFile(from, id, name); errors.Is(err, fs.ErrClosed) { // Another program has claimed the source.
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return err
}

// copyFile copies an open file to name. It fails with ErrDamaged if the bytes are not the given content.
func (f *Folder) copyFile(from *os.File, id content.ID, name string) error {
	info, err := from.Stat()
	if err != nil {
		return err
	}
	if err := f.checkSpace(info.Size()); err != nil {
		return err
	}
	temp := name + copying
	to, err := f.root.OpenFile(temp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o666)
	if err != nil {
		return err
	}
	for err == nil { // The kernel does the copying, and shares blocks if the file system can.
		if _, err = io.CopyN(to, from, copyStep); f.interrupted.Load() {
			err = errInterrupted
		}
	}
	if errors.Is(err, io.EOF) {
		_, err = to.Seek(0, io.SeekStart)
	}
	if err == nil {
		var is content.ID
		if is, _, err = content.Sum(reader{to, f}); err == nil && is != id {
			err = ErrDamaged
		}
	}
	if err == nil && info.Size() >= syncAlone { // Small files are synced in batches.
		err = to.Sync()
	}
	err = errors.Join(err, to.Close())
	if err == nil {
		err = f.rename(temp, name)
	}
	if err != nil {
		return errors.Join(err, f.remove(temp))
	}
	return nil
}

// makeFolders creates dir and its parents. It sets aside any file that is in the way.
func (f *Folder) makeFolders(dir string) error {
	if dir == "." {
		return nil
	}
	if info, err := f.root.Lstat(dir); err == nil && info.IsDir() {
		return nil
	}
	if err := f.makeFolders(path.Dir(dir)); err != nil {
		return err
	}
	if info, err := f.root.Lstat(dir); err == nil && !info.IsDir() {
		if err := f.setAside(dir, dir); err != nil {
			return err
		}
	}
	if err := f.root.Mkdir(dir, 0o777); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return f.syncDir(path.Dir(dir))
}

func (f *Folder) sum(name string) (content.ID, error) {
	file, err := f.root.Open(name)
	if err != nil {
		return content.ID{}, err
	}
	defer file.Close()
	defer Yield(file)()
	id, _, err := content.Sum(reader{file, f})
	return id, err
}

// swapIn exchanges the file at name, below swap, with the file at to. It never overwrites anything: a file that another program
// creates at the same moment ends up at name, and is eventually set aside.
func (f *Folder) swapIn(name, to string) error {
	if f.cfg.steps {
		return f.swapInSteps(name, to)
	}
	if done, err := f.replaceLinked(name, to); done || err != nil {
		return err
	}
	from := f.root.kept[path.Dir(name)].file
	dir, err := f.root.Open(path.Dir(to)) // os.Root keeps symbolic links from escaping the folder.
	if err != nil {
		return err
	}
	defer dir.Close()
	for range 100 {
		f.cfg.step()
		err = moveNew(from, path.Base(name), dir, path.Base(to))
		if !errors.Is(err, fs.ErrExist) {
			break
		}
		f.cfg.step()
		err = exchangeFiles(from, path.Base(name), dir, path.Base(to))
		if !errors.Is(err, fs.ErrNotExist) { // Retry if the target was deleted between the two calls.
			break
		}
	}
	if errors.Is(err, errors.ErrUnsupported) {
		return f.swapInSteps(name, to)
	}
	return err
}

// swapInSteps is the fallback for systems without an atomic exchange. The target path is briefly missing.
func (f *Folder) swapInSteps(name, to string) error {
	old := name + replaced
	if err := f.rename(to, old); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := f.linkIn(name, to); err != nil {
		return errors.Join(err, f.restoreOld(old, to))
	}
	if err := f.rename(old, name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// linkIn moves a file to a path that should be free. If another program has just created a file there, that file is set aside.
func (f *Folder) linkIn(name, to string) error {
	for range 100 {
		f.cfg.step()
		err := f.root.Link(name, to) // Unlike a rename, this never replaces a file.
		switch {
		case err == nil:
			return f.remove(name)
		case errors.Is(err, fs.ErrExist):
			if err := f.setAside(to, to); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		case errors.Is(err, fs.ErrNotExist):
			return err
		default: // The file system has no hard links, so fall back to a rename.
			return f.rename(name, to)
		}
	}
	return fs.ErrExist
}

// replaced is the suffix that swapInSteps gives the old file until the new one is installed.
const replaced = ".old"

func (f *Folder) restoreOld(old, to string) error {
	if _, err := f.root.Lstat(old); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return f.rename(old, to)
}
