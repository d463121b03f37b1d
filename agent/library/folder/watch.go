package folder

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
)

// Users may write directly to a shared folder. Because file system events can be lost, their changes are found by scanning the
// folder and comparing each file with the last version on which the disk and the cluster agreed:
//
//	Watcher.Scan -> Take -> Propose -> (published, or Withdraw) -> PutShared
//
// Writing to a file destroys its previous content, so Watcher.Hold keeps a second copy of every file.

// Change describes how a file differs from the last version on which the disk and the cluster agreed.
type Change struct {
	Path string
	Gone bool // the file was deleted
	Stat Stat // current metadata
	Base File // the agreed version; its Path is empty if there is none
	Was  Stat // metadata when Base was recorded
	// Merges is true for a database that Take can copy at any time, together with its write-ahead log. Stat describes only the main file.
	Merges bool
}

// NeedsHash reports whether only the file's bytes can tell if it has changed, for example after chown or a new hard link.
func (c Change) NeedsHash() bool { return c.alike() && c.Stat.Changed == c.Was.Changed }

// alike reports whether the file has the size and mode of the version that was agreed on.
func (c Change) alike() bool {
	agreed := c.Base.Path != "" && !c.Base.Deleted
	return agreed && !c.Gone && !c.Merges && c.Stat.Size == c.Base.Size && c.Stat.Executable == c.Base.Executable
}

// Same reports whether two scans found the same change.
func (c Change) Same(d Change) bool {
	return c.Path == d.Path && c.Gone == d.Gone && c.Stat == d.Stat && c.Merges == d.Merges && c.Base.Origin() == d.Base.Origin()
}

// Watcher finds local changes. It is not safe for concurrent use, and a folder can have only one at a time.
type Watcher struct {
	f      *Folder
	agreed map[string]Stat // metadata of each file when it last matched the index
	placed []File          // installed files that may still need a second copy
	events notifier
	rest   int // number of files in agreed that are unchanged

	// What the scans so far have found. A partial scan updates the part that it examines.
	dirs     map[string]bool // true if the directory is empty
	skipped  Skipped
	notifies bool     // the system announces changes in every directory
	reported []string // the paths of the last scan's changes
}

// forget removes a path from w.agreed.
func (w *Watcher) forget(path string) {
	if w.agreed[path] != (Stat{}) && !IsDirEntry(path) {
		w.rest--
	}
	delete(w.agreed, path)
}

// remember sets a path's metadata in w.agreed. The zero Stat means that the file differs from its record.
func (w *Watcher) remember(path string, is Stat) {
	w.forget(path)
	if w.agreed[path] = is; is != (Stat{}) && !IsDirEntry(path) {
		w.rest++
	}
}

// Notified reports whether the system has announced a change since the last call of Notified or the last scan.
func (w *Watcher) Notified() bool { return w.events.drain() }

// Close releases the system's notifications.
func (w *Watcher) Close() { w.events.close() }

// Watch returns a Watcher, which also finds changes that were made before the call. The caller must close it.
func (f *Folder) Watch() (*Watcher, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	w := &Watcher{f: f, agreed: map[string]Stat{}}
	f.placed = map[string]bool{}
	err := f.idx.each("", func(r record) bool {
		if !r.Deleted {
			w.remember(r.Path, r.stat())
			w.placed = append(w.placed, r.File)
		}
		return true
	})
	if err != nil {
		return nil, err
	}
	w.events = newNotifier(f.cfg.Dir)
	return w, nil
}

// Scan is the result of scanning a folder.
type Scan struct {
	Changes []Change // sorted by path
	Rest    int      // number of unchanged files
	Skipped Skipped

	Took     time.Duration // duration of the scan, excluding waits for locks
	Notifies bool          // the system announces changes in every directory
	Whole    bool          // the scan has examined every path
}

// Scan scans the whole folder for changes. It consults the index only for files that have changed since the previous scan.
func (w *Watcher) Scan(ctx context.Context) (Scan, error) {
	began, s := time.Now(), w.newScan(len(w.agreed))
	w.events.restart()
	w.dirs, w.skipped, w.notifies = map[string]bool{}, Skipped{}, true
	if err := s.walk(ctx, w.f.root.Root, "."); err != nil {
		w.notifies = false // The next scan cannot build on this one.
		return Scan{}, err
	}
	w.events.prune()
	out, err := w.compareAll(s, maps.Keys(w.agreed), began)
	out.Whole = true
	return out, err
}

// ScanAnnounced is like Scan, but examines only the paths that the system has announced and those that the previous scan reported.
// It scans the whole folder if it cannot rely on the announcements.
func (w *Watcher) ScanAnnounced(ctx context.Context) (Scan, error) {
	began, s := time.Now(), w.newScan(0)
	in, ok := w.announced()
	if !ok {
		return w.Scan(ctx)
	}
	known, err := w.walkPart(ctx, s, in)
	if err != nil { // A directory has been moved or closed to the agent since the events were read.
		return w.Scan(ctx)
	}
	return w.compareAll(s, slices.Values(append(known, w.reported...)), began)
}

// Dismiss keeps partial scans from examining some of the last scan's changes, unless the system reports them again.
func (w *Watcher) Dismiss(which func(path string) bool) {
	w.reported = slices.DeleteFunc(w.reported, which)
}

func (w *Watcher) newScan(files int) *scan {
	return &scan{files: make(map[string]Stat, files), skipped: Skipped{}, dirs: map[string]bool{}, pathOf: w.pathOf,
		enter: func(dir string) { w.notifies = w.events.add(dir) && w.notifies }}
}

// pathOf is Folder.pathOf with a shortcut for the files that are known.
func (w *Watcher) pathOf(dir, base string) string {
	plain := path.Join(dir, base)
	if _, known := w.agreed[plain]; known && !looksEscaped(dir, base) {
		return plain
	}
	return w.f.pathOf(dir, base)
}

// compareAll finds the changes among the files that s has found and the paths in expected. A path that s has not found is looked up
// on the disk again, so it never counts as deleted merely because s has not examined it.
func (w *Watcher) compareAll(s *scan, expected iter.Seq[string], began time.Time) (Scan, error) {
	maps.Copy(w.dirs, s.dirs)
	maps.Copy(w.skipped, s.skipped)
	out, there := Scan{Skipped: maps.Clone(w.skipped), Notifies: w.notifies}, s.files
	for dir, empty := range s.dirs {
		entry := DirEntryOf(dir)
		// An empty directory gets an entry, and keeps it when it gets files.
		if _, known := w.agreed[entry]; dir != "." && (empty || known) {
			there[entry] = dirStat()
		}
	}
	out.Took = time.Since(began)
	w.f.mu.Lock() // Wait for any Put in progress.
	defer w.f.mu.Unlock()
	began = time.Now()
	doubtful := w.f.placed
	w.f.placed = map[string]bool{}
	for path, is := range there {
		if was, ok := w.agreed[path]; !ok || was != is {
			doubtful[path] = true
		}
	}
	for path := range expected {
		if _, ok := there[path]; !ok {
			doubtful[path] = true
		}
	}
	w.f.withDatabases(doubtful)
	paths, targets := w.f.examinable(doubtful, out.Skipped)
	slices.Sort(paths)
	had, err := w.f.idx.lookup(paths)
	if err != nil {
		w.notifies = false // The events have been consumed, so only a whole scan can find these changes again.
		return out, err
	}
	moved := w.f.movedBehind(targets, had, out.Skipped)
	for i, path := range paths {
		link := out.Skipped.hiderOf(path)
		if link != "" && !moved[link] && !had[i].Deleted {
			continue
		}

		switch c, changed := w.f.compare(path, had[i], link != ""); {
		// The library has deleted the directory's entry, but the directory still contains files, so it must not be reported as new.
		case changed && IsDirEntry(path) && !c.Gone && !w.dirs[strings.TrimSuffix(path, "/"+dirEntry)]:
			w.forget(path)
		case changed && (c.Gone || c.Base.Path != ""):
			out.Changes = append(out.Changes, c)
			w.remember(path, Stat{}) // Compare it again in the next scan, even if it is deleted by then.
		case changed: // The file is new, so it has no agreed version yet.
			out.Changes = append(out.Changes, c)
		case c.Gone:
			w.forget(path)
		case c.Merges: // The metadata does not show when this file changes, so every whole scan must compare it.
			w.remember(path, c.Was)
			w.placed = append(w.placed, c.Base)
		case c.Stat != (Stat{}): // The file matches its record, for example because Put has just installed it.
			w.remember(path, c.Stat)
			w.placed = append(w.placed, c.Base)
		}
	}
	w.reported = nil
	for _, c := range out.Changes {
		w.reported = append(w.reported, c.Path)
	}
	out.Rest, out.Took = w.rest, out.Took+time.Since(began)
	return out, nil
}

// examinable leaves out the paths whose state is unknown, because a scan has skipped them. A link to another place in the folder does not
// hide what has moved there, or the old names would stay outdated on other nodes. targets has the result of innerTarget by skipped path.
func (f *Folder) examinable(all map[string]bool, skipped Skipped) (paths []string, targets map[string]string) {
	targets = map[string]string{}
	for name := range all {
		hider := skipped.hiderOf(name)
		if _, isKnown := targets[hider]; !isKnown && skipped[hider] == NotRegular {
			targets[hider] = f.innerTarget(hider)
		}
		if hider == "" || targets[hider] != "" {
			paths = append(paths, name)
		}
	}
	return paths, targets
}

// innerTarget returns the library's path to which a symbolic link leads, or "" unless that is another place in the folder.
func (f *Folder) innerTarget(name string) string {
	top, errTop := filepath.EvalSymlinks(f.cfg.Dir)
	link := filepath.Join(top, onDisk(name))
	target, errTarget := filepath.EvalSymlinks(link)
	rel, isInside := strings.CutPrefix(target, top+string(filepath.Separator))
	if errTop != nil || errTarget != nil || !isInside || target == link {
		return ""
	}
	return f.pathFromDisk(filepath.ToSlash(rel))
}

// movedBehind returns the links whose target has one of the recorded files that they hide. A link to other files does not count, because
// tools replace duplicates with such links. Nor does one to an ignored place, because other nodes would then have neither name.
func (f *Folder) movedBehind(targets map[string]string, records []record, skipped Skipped) map[string]bool {
	moved := map[string]bool{}
	for _, r := range records {
		link := skipped.hiderOf(path.Clean(r.Path))
		if link == "" || moved[link] || r.Inode == 0 {
			continue
		}

		to := targets[link] + strings.TrimPrefix(r.Path, link)
		info, err := f.root.Lstat(to)
		isIgnored := f.cfg.Ignores != nil && f.cfg.Ignores(to)
		isSame := err == nil && statOf(info).Inode == r.Inode && !f.IsCreatedAfter(to, r.stat()) // A new file may reuse the number.
		moved[link] = isSame && !isIgnored
	}
	return moved
}

// compare compares a path with its record. A path that cannot be examined counts as unchanged. isMoved means that a link has replaced the
// file or one of its parents. The caller holds f.mu.
func (f *Folder) compare(name string, had record, isMoved bool) (c Change, changed bool) {
	c = Change{Path: name, Base: had.File, Was: had.stat()}
	if IsDirEntry(name) {
		if c.Gone = !f.isFolder(path.Dir(name)); !c.Gone {
			c.Stat = dirStat()
		}
		return c, c.Gone == (had.Path != "" && !had.Deleted)
	}
	info, err := f.root.Lstat(name)
	switch {
	case isMoved, errors.Is(err, fs.ErrNotExist), notADirectory(err), err == nil && info.IsDir():
		c.Gone = true
		return c, had.Path != "" && !had.Deleted
	case err != nil, !info.Mode().IsRegular():
		return c, false
	}
	if c.Stat, c.Merges = statOf(info), f.CanMerge(name); c.Merges {
		return c, !f.isMergeOf(had)
	}
	return c, had.Path == "" || had.Deleted || !had.describes(info)
}

// Skipped maps the paths that a scan had to skip, such as links and unreadable directories, to the reason. The state of the files below
// them is unknown.
type Skipped map[string]string

// Hides reports whether name is a skipped path or lies below one.
func (o Skipped) Hides(name string) bool { return o.hiderOf(name) != "" }

// hiderOf returns the skipped path that hides name, or "".
func (o Skipped) hiderOf(name string) string {
	for ; len(o) > 0 && name != "."; name = path.Dir(name) {
		if o[name] != "" {
			return name
		}
	}
	return ""
}

// Writers says whether any process has a file open for writing.
type Writers int

// The results of checking a file for writers.
const (
	UnknownWriters Writers = iota // the system does not provide this information
	NoWriters
	SomeWriters
	DeniedWriters // unknown, because Linux has refused a lease on the file
)

// Writers checks whether any process has a file open for writing.
func (f *Folder) Writers(path string) Writers {
	file, _ := f.openRegular(path)
	if file == nil && f.locked(path) { // A program keeps even readers out of the file, so it is probably writing.
		return SomeWriters
	}
	if file == nil {
		return UnknownWriters
	}
	defer file.Close()
	return f.cfg.Writers(file)
}

// SawWriter reports whether the system has announced a write to a file, but no close after it. Unlike Folder.Writers it needs no
// privilege, but it misses a program that has not written since the file's directory was first scanned.
func (w *Watcher) SawWriter(path string) bool {
	return w.events.isUnclosed(path)
}

// Propose syncs locally changed files and records that they are about to be published. Call it before sending them to the cluster.
// When the published version comes back, PutShared recognizes that it originated on this disk.
func (f *Folder) Propose(files []File) error {
	all := make([]record, len(files))
	var names []string
	for i, file := range files {
		all[i] = recordOf(file, file.Taken)
		if !file.Deleted {
			names = append(names, file.Path)
		}
	}
	if err := f.syncOthers(names); err != nil {
		return err
	}
	return f.idx.propose(all)
}

// syncOthers syncs files that may belong to other users.
func (f *Folder) syncOthers(names []string) error {
	if len(names) >= syncTogether {
		if err := syncSystem(f.cfg.Dir); !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
	}
	for _, name := range names {
		file, _ := f.openRegular(name)
		if file == nil { // The file has been deleted and needs no sync. The deletion is published as a separate change.
			continue
		}
		err := file.Sync()
		file.Close()
		if err != nil && !errors.Is(err, fs.ErrPermission) { // A denied sync is ignored, because Windows requires write access for it.
			return fmt.Errorf("sync %s: %w", name, err)
		}
	}
	return nil
}

// Withdraw undoes Propose for files that will never be published.
func (f *Folder) Withdraw(files []File) error { return f.idx.withdraw(files) }

// Verify hashes the changed files that may still be the agreed versions. It records those that are, and returns their paths. For those
// that have only a new time, it returns what Take would, so that they need no copy.
func (f *Folder) Verify(changes []Change) (same map[string]bool, touched map[string]File, _ error) {
	same, touched = map[string]bool{}, map[string]File{}
	var records []record
	for _, c := range changes {
		if !c.alike() {
			continue
		}
		switch is, err := f.read(c.Path); {
		case err != nil || !is.is(c.Base): // Take reports errors when it copies the file.
		case f.IsTouched(c.Base, c.Was, is.stat()):
			is.Taken = is.stat()
			touched[c.Path] = is.File
		default:
			same[c.Path], records = true, append(records, is)
		}
	}
	return same, touched, f.idx.agree(records)
}

// Agree records that a file which Take has copied is still the agreed version. It does nothing if the content differs.
func (f *Folder) Agree(taken File) error { return f.idx.agree([]record{recordOf(taken, taken.Taken)}) }

// PutShared is Put for a folder that users write to. If the disk has already held a version, the file is left alone, because any
// difference is a newer local change that has yet to be published. A file that a local program has open for writing is also left
// alone, and its version is returned with Waits set. disk is this folder's disk number.
func (f *Folder) PutShared(files []File, disk uint64) (left []File, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.put(files, disk)
}

// Hold makes second copies, below past, of one batch of installed files, and reports whether more remain. It does not block other
// use of the folder.
func (w *Watcher) Hold() (more bool, err error) {
	f, held, bytes := w.f, []string(nil), int64(0)
	if len(w.placed) == 0 {
		w.placed = nil // Free the array, which once held every file.
		return false, nil
	}
	if err := f.syncArrived(); err != nil {
		return true, err
	}
	for len(w.placed) > 0 && len(held) < holdFiles && bytes < holdBytes {
		file := w.placed[len(w.placed)-1]
		w.placed = w.placed[:len(w.placed)-1]
		name := past + "/" + file.Content.String()
		if f.holdArrived(file.Content) {
			held = append(held, name)
			continue
		}
		if _, err := f.root.Lstat(name); err == nil {
			continue
		}
		temp := swap + "/hold-" + file.Content.String() + copying // After a crash, the next start removes it.
		err := f.copyContent(file.Content, temp)
		// A user has changed or deleted the file, so this version can no longer be copied.
		if errors.Is(err, ErrDamaged) || errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			w.placed = append(w.placed, file) // Retry in the next call.
			return true, fmt.Errorf("keep a second copy of %s: %w", file.Path, err)
		}
		f.moving.Lock()
		err = f.toPast(temp, file.Content)
		f.moving.Unlock()
		if err != nil {
			return true, err
		}
		held, bytes = append(held, name), bytes+file.Size
	}
	if len(held) == 0 {
		return len(w.placed) > 0, nil
	}
	return len(w.placed) > 0, errors.Join(f.syncFiles(held), f.syncDir(past))
}

// holdArrived moves content from incoming, where Take copied it for a publication, to past, so that Hold need not copy the file again. It
// reports whether it has done so.
func (f *Folder) holdArrived(id content.ID) bool {
	name := incoming + "/" + id.String()
	if _, err := f.root.Lstat(name); err != nil {
		return false
	}
	f.mu.Lock() // Put may be about to move the same content out of incoming.
	defer f.mu.Unlock()
	f.moving.Lock()
	defer f.moving.Unlock()
	if _, err := f.root.Lstat(past + "/" + id.String()); err == nil && !f.hasSealed(id) {
		return false // An unsealed past version may hold a program's later writes. It must not be replaced before Sweep sets it aside.
	}
	return f.toPast(name, id) == nil
}

// Limits for one call of Hold.
const (
	holdFiles = 100
	holdBytes = 64 << 20
)

// Shared reports whether users may write to the folder, as set by Share.
func (f *Folder) Shared() bool { return f.idx.revision(shared) != 0 }

// Share records whether users may write to the folder. Changes that they made before sharing was enabled must not be published, so
// Share drops the changed files from the index, and the next full update restores them.
func (f *Folder) Share(is bool) error {
	if !is {
		return f.idx.setRevision(shared, 0)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	var changed []string
	err := f.idx.each("", func(r record) bool {
		if !f.untouched(r) || f.HasJournal(r.Path) {
			changed = append(changed, r.Path)
		}
		return true
	})
	if err != nil {
		return err
	}
	if err := f.idx.setRevision(complete, 0); err != nil { // Do this first, or a crash would leave the files unrestored.
		return err
	}
	return errors.Join(f.idx.forget(changed), f.idx.setRevision(shared, 1))
}
