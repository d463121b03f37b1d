package folder

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
)

// People may write to the folder of some libraries. What they do is found by looking at it, because events get lost, and
// compared with what the disk and the cluster last agreed on:
//
//	Watcher.Look -> Take -> Propose -> (published, or Withdraw) -> PutShared
//
// Whoever writes to a file writes over its bytes, so Watcher.Hold keeps a second copy of each.

// Change is what others have done to a file since the last agreement.
type Change struct {
	Path string
	Gone bool // there is nothing any more
	Stat Stat // of what is there
	Base File // what was agreed on; without a path: nothing
	Was  Stat // of the file when Base was agreed on
}

// Doubtful reports whether only the file's bytes can tell if it has changed, for example after chown or a new hard link.
func (c Change) Doubtful() bool { return c.alike() && c.Stat.Changed == c.Was.Changed }

// alike reports whether the file has the size and mode of the version that was agreed on.
func (c Change) alike() bool {
	return !c.Gone && c.Base.Path != "" && !c.Base.Deleted && c.Stat.Size == c.Base.Size && c.Stat.Executable == c.Base.Executable
}

// Same reports whether two looks found the same.
func (c Change) Same(d Change) bool {
	return c.Path == d.Path && c.Gone == d.Gone && c.Stat == d.Stat && c.Base.Revision == d.Base.Revision
}

// Watcher finds changes. It is for one goroutine; a folder has one at a time.
type Watcher struct {
	f      *Folder
	agreed map[string]Stat // files as they were when they were in place last
	placed []File          // that have no second copy yet, as far as is known
	events notifier
}

// Notified reports whether the system has announced a change since the last call or Look.
func (w *Watcher) Notified() bool { return w.events.drain() }

// Close releases the system's notifications.
func (w *Watcher) Close() { w.events.close() }

// Watch begins to look for changes, those included that were made before. The caller closes the Watcher.
func (f *Folder) Watch() (*Watcher, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	w := &Watcher{f: f, agreed: map[string]Stat{}}
	f.placed = map[string]bool{}
	err := f.idx.each("", func(r record) bool {
		if !r.Deleted {
			w.agreed[r.Path] = r.stat()
			w.placed = append(w.placed, r.File)
		}
		return true
	})
	if err != nil {
		return nil, err
	}
	w.events = newNotifier()
	return w, nil
}

// Look is what a folder was like.
type Look struct {
	Changes []Change // sorted by path
	Rest    int      // files that are as they should be
	Odd     Odd

	Took     time.Duration // by the scan itself, without waiting for locks
	Notifies bool          // the system announces changes in every directory
}

// Look looks twice only at files that are not as they were the last time.
func (w *Watcher) Look(ctx context.Context) (Look, error) {
	out, began := Look{Odd: Odd{}, Notifies: true}, time.Now()
	there := make(map[string]Stat, len(w.agreed))
	s := scan{files: there, odd: out.Odd, dirs: map[string]bool{}, enter: func(dir string) {
		out.Notifies = w.events.add(filepath.Join(w.f.cfg.Dir, dir)) && out.Notifies
	}}
	w.events.drain()
	if err := s.walk(ctx, w.f.root.Root, "."); err != nil {
		return out, err
	}
	for dir, empty := range s.dirs {
		entry := DirEntryOf(dir)
		if _, known := w.agreed[entry]; dir != "." && (empty || known) {
			there[entry] = dirStat()
		}
	}
	out.Took = time.Since(began)
	w.f.mu.Lock() // nothing is half in place
	defer w.f.mu.Unlock()
	doubtful := w.f.placed
	w.f.placed = map[string]bool{}
	for path, is := range there {
		if was, ok := w.agreed[path]; !ok || was != is {
			doubtful[path] = true
		}
	}
	for path := range w.agreed {
		if _, ok := there[path]; !ok {
			doubtful[path] = true
		}
	}
	paths := make([]string, 0, len(doubtful))
	for path := range doubtful {
		if !out.Odd.Hides(path) { // nothing is known of it
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	had, err := w.f.idx.look(paths)
	if err != nil {
		return out, err
	}
	for i, path := range paths {
		switch c, changed := w.f.compare(path, had[i]); {
		case changed && IsDirEntry(path) && !c.Gone && !s.dirs[strings.TrimSuffix(path, "/"+dirEntry)]: // Its entry was deleted, and files keep it here.
			delete(w.agreed, path)
		case changed && (c.Gone || c.Base.Path != ""):
			out.Changes = append(out.Changes, c)
			w.agreed[path] = Stat{} // so that it is looked at again, also when it goes
		case changed:
			out.Changes = append(out.Changes, c)
		case c.Gone:
			delete(w.agreed, path)
		case c.Stat != (Stat{}):
			w.agreed[path] = c.Stat
			w.placed = append(w.placed, c.Base)
		}
	}
	for path, is := range w.agreed {
		if is != (Stat{}) && !IsDirEntry(path) {
			out.Rest++
		}
	}
	return out, nil
}

// compare looks at one path. What cannot be looked at counts as unchanged. The folder is locked.
func (f *Folder) compare(name string, had record) (c Change, changed bool) {
	c = Change{Path: name, Base: had.File, Was: had.stat()}
	if IsDirEntry(name) {
		if c.Gone = !f.isFolder(path.Dir(name)); !c.Gone {
			c.Stat = dirStat()
		}
		return c, c.Gone == (had.Path != "" && !had.Deleted)
	}
	info, err := f.root.Lstat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist), notADirectory(err), err == nil && info.IsDir():
		c.Gone = true
		return c, had.Path != "" && !had.Deleted
	case err != nil, !info.Mode().IsRegular():
		return c, false
	}
	c.Stat = statOf(info)
	return c, had.Path == "" || had.Deleted || !had.describes(info)
}

// Odd are places in a folder that a library cannot have, and why: nothing is known of the files there.
type Odd map[string]string

// Hides reports whether a path is at or below such a place.
func (o Odd) Hides(name string) bool {
	if len(o) == 0 {
		return false
	}
	for ; name != "."; name = path.Dir(name) {
		if o[name] != "" {
			return true
		}
	}
	return false
}

// Writers says whether somebody has a file open to write to it.
type Writers int

// What the system says of writers.
const (
	UnknownWriters Writers = iota // the system does not tell
	NoWriters
	SomeWriters
)

// Writers looks for those of a file.
func (f *Folder) Writers(path string) Writers {
	file, _ := f.openRegular(path)
	if file == nil {
		return UnknownWriters
	}
	defer file.Close()
	return writersOf(file)
}

// Propose notes what is about to be published of what others have written, before the cluster hears of it, and sees to it that a
// power cut does not take it away. When that version comes, PutShared knows that the disk has had it.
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
		if file == nil { // it has gone: that is a change of its own
			continue
		}
		err := file.Sync()
		file.Close()
		if err != nil && !errors.Is(err, fs.ErrPermission) { // Windows syncs only what one may write
			return fmt.Errorf("write %s to the disk: %w", name, err)
		}
	}
	return nil
}

// Withdraw forgets what Propose noted, because it will never be published.
func (f *Folder) Withdraw(files []File) error { return f.idx.withdraw(files) }

// Verify hashes the changed files that may still be the agreed versions. It records those that are, and returns their paths.
func (f *Folder) Verify(changes []Change) (map[string]bool, error) {
	same := map[string]bool{}
	var records []record
	for _, c := range changes {
		if !c.alike() {
			continue
		}
		if is, err := f.read(c.Path); err == nil && is.is(c.Base) { // Take reports any error.
			same[c.Path], records = true, append(records, is)
		}
	}
	return same, f.idx.agree(records)
}

// PutShared is Put in a folder that people write to. A version that the disk has had before stays as it is by now: what has
// become of it since is a change that is still to be published. A file that a local program has open for writing
// stays too: its version is returned with Waits set. disk is the number of this folder's disk.
func (f *Folder) PutShared(files []File, disk uint64) (left []File, err error) {
	return f.put(files, disk)
}

// Hold keeps second copies of some files that are in place, below past. It reports whether there are more. Others use the
// folder meanwhile.
func (w *Watcher) Hold() (more bool, err error) {
	f, held, bytes := w.f, []string(nil), int64(0)
	if len(w.placed) == 0 {
		w.placed = nil // The array once held every file.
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
		temp := swap + "/hold-" + file.Content.String() + copying // removed at the next start, if it comes to that
		err := f.copyContent(file.Content, temp)
		if errors.Is(err, ErrDamaged) || errors.Is(err, fs.ErrNotExist) { // somebody has written to it
			continue
		}
		if err != nil {
			w.placed = append(w.placed, file) // for the next time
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

// holdArrived turns the copy that Take made for a publication into the second copy, and reports whether there was one.
func (f *Folder) holdArrived(id content.ID) bool {
	name := incoming + "/" + id.String()
	if _, err := f.root.Lstat(name); err != nil {
		return false
	}
	f.mu.Lock() // Put may be about to take it.
	defer f.mu.Unlock()
	f.moving.Lock()
	defer f.moving.Unlock()
	if _, err := f.root.Lstat(past + "/" + id.String()); err == nil && !f.hasSealed(id) {
		return false // It may hold what a program wrote later, which Sweep sets aside.
	}
	return f.toPast(name, id) == nil
}

// How much Hold copies at once.
const (
	holdFiles = 100
	holdBytes = 64 << 20
)

// Shared reports whether Share was called for this folder.
func (f *Folder) Shared() bool { return f.idx.revision(shared) != 0 }

// Share notes whether people may write to the folder from now on. What they have done to files before does not count: the
// index forgets these, so that whoever puts all versions in place after it brings them back.
func (f *Folder) Share(is bool) error {
	if !is {
		return f.idx.setRevision(shared, 0)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	var changed []string
	err := f.idx.each("", func(r record) bool {
		if !f.untouched(r) {
			changed = append(changed, r.Path)
		}
		return true
	})
	if err != nil {
		return err
	}
	if err := f.idx.setRevision(complete, 0); err != nil { // first: else a crash would leave them as they are
		return err
	}
	return errors.Join(f.idx.forget(changed), f.idx.setRevision(shared, 1))
}
