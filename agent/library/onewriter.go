package library

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/doclock"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// This file handles files with one writer: databases and other files that only their document's home node may change. Package home
// decides which node that is.

const (
	writePause  = 2 * time.Second // how long the writes to an open file must pause before it is published
	publishRate = 1 << 20         // bytes per second; every version is a whole copy, so large files are published less often
)

// hasOneWriter reports whether a path is a file with one writer, or a side file of one.
func (r *replica) hasOneWriter(path string) bool { return r.documentOf(path) != "" }

// documentOf returns the document of a file for which hasOneWriter is true, and otherwise "".
func (r *replica) documentOf(path string) string {
	return r.libs.cfg.Node.View().DocumentOf(r.id, folder.DatabaseOf(path))
}

// noteWritten records which files with one writer a scan has found changed.
func (w *watcher) noteWritten(v fsm.View, changes []folder.Change) {
	var written []string
	if v.OneWriter(w.r.id) != nil {
		for _, c := range changes {
			if v.DocumentOf(w.r.id, c.Path) != "" && checkName(c.Path) == nil && folder.DatabaseOf(c.Path) == c.Path {
				written = append(written, c.Path)
			}
		}
	}
	w.r.mu.Lock()
	defer w.r.mu.Unlock()
	w.r.changes.written = written
}

// markWritten withholds the changed files with one writer whose home is not this node.
func (w *watcher) markWritten(v fsm.View) {
	for path, s := range w.seen {
		document := v.DocumentOf(w.r.id, path)
		switch s.document, s.withheld, s.stranded = fsm.FoldPath(document), "", false; {
		case document == "":
		case s.NeedsHash() && !w.f.IsModified(path): // Any node may record that only the metadata has changed.
		case !v.Home(w.r.id, document).IsAt(w.r.libs.cfg.Node.Self):
			s.withheld = "this node is not the home of " + document
		}
	}
}

// paused reports whether a change to a file with one writer is ready to be published. The writing program may never close the file, so a
// pause in its writes is enough, and a write-ahead log needs none. paused also records in s whether the file is open for writing.
func (s *pendingChange) paused(now time.Time, who folder.Writers) bool {
	s.open = who == folder.SomeWriters
	size := s.Stat.Size
	if s.Merges { // Most of the database may be in its log.
		size = max(size, s.Base.Size)
	}
	interval := min(max(time.Duration(size/publishRate)*time.Second, writePause), maxUnstable)
	return s.hurried && who == folder.NoWriters ||
		now.Sub(s.first) >= interval && (who == folder.NoWriters || s.Merges || now.Sub(s.since) >= writePause)
}

// commit returns the function that proposes the publication of the given local changes. If files with one writer were copied while they
// were open for writing, the proposed command lists them.
func (w *watcher) commit(all []proposal) Commit {
	var open []string
	for _, p := range all {
		if p.document != "" && p.open && !p.file.Closed {
			open = append(open, p.Path)
		}
	}
	return func(ctx context.Context, is fsm.Publication) (fsm.Result, error) {
		n := w.r.libs.cfg.Node
		found := fsm.PublishFound{Node: n.Self, Library: w.r.id, Publication: is}
		if len(open) > 0 {
			return n.Propose(ctx, &fsm.PublishOpen{Found: found, Open: open})
		}
		return n.Propose(ctx, &found)
	}
}

func (r *replica) writtenFiles() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changes.written
}

// revertForeign undoes local changes to closed files whose home is another node, and all changes of a process that has had outdated data.
// Publishing those to which no other node has made a change would mix two states of the data.
func (r *replica) revertForeign(f *folder.Folder) error {
	r.reverting.Lock()
	defer r.reverting.Unlock()
	v := r.libs.cfg.Node.View()
	for _, path := range r.writtenFiles() {
		h := v.Home(r.id, v.DocumentOf(r.id, path))
		if h != nil && h.Node != r.libs.cfg.Node.Self && !doclock.IsShared(r.dir, fsm.FoldPath(h.Document)) {
			if err := r.revert(f, v, path); err != nil {
				return err
			}
		}
	}
	for document := range r.stale {
		if doclock.IsShared(r.dir, document) {
			continue
		}
		paths, err := r.filesOf(f, document)
		for _, path := range paths {
			err = cmp.Or(err, r.revert(f, v, path))
		}
		if err != nil {
			return err
		}
		delete(r.stale, document)
	}
	return nil
}

// revert drops a changed file from the index, so that follow sets it aside and installs the published version.
func (r *replica) revert(f *folder.Folder, v fsm.View, path string) error {
	// follow replaces an outdated file anyway, and an open file must not be taken from its program.
	if !r.isCurrent(f, v, path) || f.Writers(path) == folder.SomeWriters || !f.IsModified(path) || f.Interrupted() {
		return nil
	}
	if _, published := v.File(r.id, path).Present(); published {
		return r.reinstall(f, []string{path})
	}
	return f.SetAsideDatabase(path)
}

// noteStale records the documents whose processes keep newer versions from being installed.
func (r *replica) noteStale(left []folder.File) {
	for _, file := range left {
		if document := fsm.FoldPath(r.documentOf(file.Path)); file.Waits && document != "" && doclock.IsShared(r.dir, document) {
			r.reverting.Lock()
			r.stale[document] = true
			r.reverting.Unlock()
		}
	}
}

// isCurrent reports whether a local file is the version that v lists, or a local change to that version.
func (r *replica) isCurrent(f *folder.Folder, v fsm.View, path string) bool {
	base, err := f.Installed(path)
	return err == nil && !outdated(base, v.File(r.id, path))
}

// Written returns the documents that have no home, although their files with one writer have been changed on this node.
func (l *Libraries) Written(library uint64) (documents []string) {
	r, err := l.replicaOf(library)
	if err != nil {
		return nil
	}
	v, f := l.cfg.Node.View(), r.folder.Load()
	for _, path := range r.writtenFiles() {
		if document := v.DocumentOf(library, path); document != "" && f != nil && v.Home(library, document) == nil && f.IsModified(path) {
			documents = append(documents, document)
		}
	}
	return documents
}

// Condition describes this node's copies of a document's files with one writer.
type Condition struct {
	Current   bool   // all copies are based on their latest versions
	Unsettled string // one of the current copies that has a writer or unpublished changes, or ""
}

// Inspect examines a document's files on the disk. It fails until the replica has caught up with the cluster after a start.
func (l *Libraries) Inspect(library uint64, document string) (Condition, error) {
	r, err := l.replicaOf(library)
	if err != nil {
		return Condition{}, err
	}
	f := r.synced.Load()
	if f == nil || f != r.folder.Load() || !r.shared.Load() {
		return Condition{}, ErrNotHere
	}
	paths, err := r.filesOf(f, document)
	if err != nil {
		return Condition{}, err
	}
	r.reverting.Lock()
	defer r.reverting.Unlock()
	v, out := l.cfg.Node.View(), Condition{Current: !r.stale[fsm.FoldPath(document)]}
	for _, path := range paths {
		if !r.isCurrent(f, v, path) {
			out.Current = false
		} else if f.Writers(path) == folder.SomeWriters || f.IsModified(path) {
			out.Unsettled = path
		}
	}
	return out, nil
}

// filesOf returns a document's files with one writer, on the disk and in the state. It leaves out side files, which belong to their
// databases, and generated files that the watcher does not publish.
func (r *replica) filesOf(f *folder.Folder, document string) ([]string, error) {
	folded := fsm.FoldPath(document)
	// Enter only the directories above and below the document.
	paths, err := f.List(func(dir string) bool {
		dir = fsm.FoldPath(dir) + "/"
		return strings.HasPrefix(folded, dir) || strings.HasPrefix(dir, folded+"/")
	})
	v := r.libs.cfg.Node.View()
	for row := range v.FilesBelow(r.id, document, "") {
		paths = append(paths, row.Path)
	}
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(paths))), func(path string) bool {
		other := !strings.HasPrefix(fsm.FoldPath(path), folded) || fsm.FoldPath(v.DocumentOf(r.id, path)) != folded
		return other || f.IsSideFile(path) || glob.Generated(path) && v.File(r.id, path) == nil
	}), err
}

// MayHold guesses from the disk whether a library has files of a document. It serves a starting node, whose state lists no files yet.
func (l *Libraries) MayHold(library, document string) bool {
	top, _, _ := strings.Cut(fsm.FoldPath(document), "/")
	all, _ := os.ReadDir(cmp.Or(l.cfg.Folders[library], filepath.Join(l.cfg.Dir, library))) //nolint:errcheck // then no file matches
	return top != "" && slices.ContainsFunc(all, func(e os.DirEntry) bool { return strings.HasPrefix(fsm.FoldPath(e.Name())+".", top+".") })
}
