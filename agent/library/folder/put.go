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
	"time"

	"github.com/ushercluster/usher/agent/base/doclock"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

// MaxPut is the number of versions that one call of Put should not exceed, unless they are one change.
const MaxPut = 1_000

// Put durably installs versions, which must have different paths. Those with the same Change are installed together or not at all. Put
// returns the versions that it has not installed, because their content is missing (Lacks), because a program holds the old file open
// (Waits), for the reason in err, or because one of these applies to another version of their change.
func (f *Folder) Put(files []File) (left []File, err error) { return f.PutShared(files, 0) }

// put implements Put if disk is zero, and PutShared if it is this folder's disk number. The caller holds f.mu.
func (f *Folder) put(files []File, disk uint64) (left []File, err error) {
	paths := make([]string, len(files))
	for i := range files {
		paths[i] = files[i].Path
	}
	had, err := f.idx.lookup(paths)
	if err != nil {
		return files, err
	}
	own := map[string]bool{}
	if disk != 0 {
		if own, err = f.adopt(files, had, disk); err != nil {
			return files, err
		}
	}
	run := putRun{
		f: f, shared: disk != 0, dirs: map[string]bool{swap: true, past: true}, users: map[content.ID]int{}, entries: map[string]bool{},
		locks: map[string]func(){}, timed: map[string]bool{},
	}
	defer run.unlock()
	if err := run.exchangeAll(run.plan(files, had, own)); err != nil {
		return files, err
	}
	// A version that happens to be in place stays with its unfinished change, because it may be all that ties two publications together.
	// The exception is this disk's own publication, on which the user's next save builds.
	unfinished := changesOf(run.left)
	run.now = slices.DeleteFunc(run.now, func(is record) bool {
		waits := run.same[is.Path] && unfinished[is.Change] && !own[is.Path]
		if waits {
			run.left = append(run.left, is.File)
		}
		return waits
	})
	run.setTimes()
	err = errors.Join(run.errs[:min(len(run.errs), maxErrors)]...)
	if e := run.settle(); e != nil {
		return files, errors.Join(err, e) // The versions may be installed, but the index has not recorded them.
	}
	if len(run.back) > 0 {
		_, e := f.put(run.back, 0)
		err = errors.Join(err, e)
	}
	return run.left, err
}

// plan returns the exchanges that files need. It leaves out the versions that are in place, and the changes that cannot be installed yet.
// own holds the paths that adopt has returned.
func (r *putRun) plan(files []File, had []record, own map[string]bool) (todo []exchange) {
	f := r.f
	r.same = map[string]bool{}
	for i, want := range files {
		want.Waits, want.Lacks = false, false
		if want.Declared && !want.Held && !own[want.Path] {
			want.Held = !f.isUnused(want.Path, had[i])
		}
		if want.Held {
			r.left = append(r.left, want)
			continue
		}
		was, inPlace := f.inPlaceAs(want, had[i], r.shared)
		if inPlace && !own[want.Path] {
			if was, r.timed[want.Path] = f.needsTime(want, was); r.timed[want.Path] {
				had[i], inPlace = was, f.canSetTime(want.Path)
			}
		}
		if inPlace {
			was.File = want // The version is already installed, so only the revision in its record is updated.
			r.now, r.same[want.Path] = append(r.now, was), true
			continue
		}
		// Leave a file for later if a program has it open. In a shared folder, the program may be writing it. On Windows, even a reader
		// can block the exchange.
		want.Waits = r.shared && (f.inUse(want.Path, had[i]) || !r.lock(want.Path)) || f.locked(want.Path)
		if want.Lacks = !want.Deleted && !f.Has(want.Content); want.Waits || want.Lacks {
			r.left = append(r.left, want)
		} else {
			todo = append(todo, exchange{want, had[i], want.Change})
		}
	}
	blocked := changesOf(r.left)
	return slices.DeleteFunc(todo, func(e exchange) bool {
		if blocked[e.Change] {
			r.left = append(r.left, e.Want)
		}
		return blocked[e.Change]
	})
}

// lock takes the lock of a file's document until unlock, and returns false if an engine has it. A process that has read the old version
// would otherwise overwrite the new one.
func (r *putRun) lock(name string) bool {
	if !r.f.hasOneWriter(name) {
		return true
	}
	document := fsm.FoldPath(r.f.cfg.Document(name))
	if _, tried := r.locks[document]; !tried {
		r.locks[document] = doclock.Take(r.f.cfg.Dir, document)
	}
	return r.locks[document] != nil
}

func (r *putRun) unlock() {
	for _, release := range r.locks {
		if release != nil {
			release()
		}
	}
}

// changesOf returns the changes that files belong to.
func changesOf(files []File) map[int]bool {
	out := map[int]bool{}
	for _, file := range files {
		out[file.Change] = file.Change != 0
	}
	return out
}

// adopt finds the versions in files that this disk has published itself, and replaces their entries in had with the records that Propose
// stored. Such versions then count as installed, and adopt returns their paths. had holds the index record of each file, and disk is this
// folder's number.
func (f *Folder) adopt(files []File, had []record, disk uint64) (map[string]bool, error) {
	keys := make([]string, len(files))
	for i := range files {
		keys[i] = proposalKey(files[i])
	}
	own := map[string]bool{}
	proposed, err := f.idx.lookupIn(bucketProposed, keys)
	for i := range proposed {
		// Another disk may have touched the file before this one has recorded its own publication.
		if isOwn := files[i].From == disk; (isOwn || files[i].Since > had[i].Revision) && proposed[i].is(files[i]) {
			had[i], own[files[i].Path] = proposed[i], isOwn
		}
	}
	return own, err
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
	f      *Folder
	shared bool

	numbers []uint64        // the exchanges that have ended
	now     []record        // versions installed so far
	same    map[string]bool // paths whose versions were in place from the start
	timed   map[string]bool // paths that lack only the time of their versions
	left    []File          // versions that are not installed
	back    []File          // the previous versions of the files that a failed change has replaced
	errs    []error

	dirs    map[string]bool    // directories that need a sync
	users   map[content.ID]int // number of files that still need each content
	copies  []string           // new files in swap that were not synced
	entries map[string]bool    // directories whose entries this call has added (true) or deleted (false)
	locks   map[string]func()  // by document; see doclock.Take
}

// maxErrors limits how many errors one call of Put returns.
const maxErrors = 3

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
			if e := r.f.syncDir(dir); !errors.Is(e, fs.ErrNotExist) && !notADirectory(e) {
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

// isFolder reports whether dir and all its parents are real directories rather than symbolic links.
func (f *Folder) isFolder(dir string) bool {
	for ; dir != "."; dir = path.Dir(dir) {
		if info, err := f.root.Lstat(dir); err != nil || !info.IsDir() {
			return false
		}
	}
	return true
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

func swapName(n uint64) string { return swap + "/" + strconv.FormatUint(n, 10) }

// prepare creates the new file below swap and sets its modification time and mode. It returns the record to store once the file is
// installed. If spare is set and there is room, the stored content stays as the second copy, because a user may overwrite the file at once.
func (r *putRun) prepare(name string, want File, spare bool) (record, error) {
	f := r.f
	r.users[want.Content]--
	err := fs.ErrNotExist
	// The last file that needs this content can move it instead of copying it.
	if r.users[want.Content] == 0 && !want.Declared && (!spare || f.checkSpace(want.Size) != nil) {
		if err = f.take(incoming+"/"+want.Content.String(), name, want.Content); errors.Is(err, fs.ErrNotExist) {
			err = f.takePast(want.Content, name)
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		if err = f.copyArrived(want.Content, name); err == nil && want.Size < syncAlone {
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

// copyArrived is copyContent for a caller that holds f.mu. Content in incoming was verified when it arrived, and no program can have
// changed it, so its copy is not hashed again.
func (f *Folder) copyArrived(id content.ID, name string) error {
	from, _ := f.openRegular(incoming + "/" + id.String())
	if from == nil {
		return f.copyContent(id, name)
	}
	defer from.Close()
	return f.copyFile(from, content.ID{}, name)
}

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

// copyFile copies an open file to name. It fails with ErrDamaged if the bytes are not the given content, unless id is zero.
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
		if _, err = io.CopyN(to, from, writeOutEvery); err == nil {
			startWriteOut(to)
		}
		if f.interrupted.Load() {
			err = errInterrupted
		}
	}
	if errors.Is(err, io.EOF) {
		_, err = to.Seek(0, io.SeekStart)
	}
	if err == nil && id != (content.ID{}) {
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
// creates at the same moment ends up at name, and is eventually set aside. dir is the directory that contains to.
func (f *Folder) swapIn(name, to string, dir *os.File) (err error) {
	if f.cfg.steps {
		return f.swapInSteps(name, to)
	}
	if done, err := f.replaceLinked(name, to); done || err != nil {
		return err
	}
	from := f.root.kept[path.Dir(name)].file
	for range 100 {
		f.cfg.step()
		err = moveNew(from, path.Base(name), dir, baseOnDisk(to))
		if !errors.Is(err, fs.ErrExist) {
			break
		}
		f.cfg.step()
		err = exchangeFiles(from, path.Base(name), dir, baseOnDisk(to))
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
		err := f.root.Link(name, onDisk(to)) // Unlike a rename, this never replaces a file.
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
