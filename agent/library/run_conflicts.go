package library

import (
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
)

// If a file is changed or moved elsewhere while it has unpublished changes here, those changes are set aside. They may be a person's, so
// that fails a direct run only if its task has declared the file, or its processes had the file open when the other version arrived.

// noteOpen tells the runs in a shared folder which of the versions that could not be installed are for files that they have open.
func (r *replica) noteOpen(f *folder.Folder, left []folder.File) {
	waiting := slices.DeleteFunc(slices.Clone(left), func(file folder.File) bool { return !file.Waits })
	if len(waiting) == 0 {
		return
	}

	r.mu.Lock()
	windows := slices.Clone(r.changes.windows)
	r.mu.Unlock()

	dir, err := filepath.EvalSymlinks(f.Dir())
	if err != nil { // The folder is gone, and its replica reports that.
		return
	}

	for _, run := range windows {
		if run.openFiles == nil {
			continue
		}

		open := run.openFiles()
		r.mu.Lock()
		for _, file := range waiting {
			if slices.Contains(open, filepath.Join(dir, folder.OnDisk(file.Path))) {
				run.hadOpen[file.Path] = true
			}
		}
		r.mu.Unlock()
	}
}

// isOwn reports whether the run has declared a file, or was seen to have it open.
func (w watchedFolder) isOwn(path string) bool {
	w.r.mu.Lock()
	defer w.r.mu.Unlock()
	return w.window.hadOpen[path] || matchesAny(w.writes, path)
}

// setAside returns the files that the folder has set aside since the run began.
func (w watchedFolder) setAside() []folder.Aside {
	all, _ := w.f.Aside() //nolint:errcheck // Status reports it
	began := w.r.libs.cfg.Node.Now().Add(-time.Since(w.window.began)).Truncate(time.Second)
	return slices.DeleteFunc(all, func(a folder.Aside) bool { return a.At.Before(began) || slices.Contains(w.justAside, a) })
}

// conflicts returns a line about each file that the run may have changed, and that has lost against another change. own is the line about
// the first one that is the run's own, or "". made holds the changes that were unpublished when the work ended, and delayed those for
// which the run has waited because they lacked space.
func (w watchedFolder) conflicts(made map[string]unpublished, delayed map[string]bool) (lines []string, own string) {
	v := w.r.libs.cfg.Node.View()
	for _, a := range w.setAside() {
		// An app may append to the same log on every node. But a program's own results may only be named like logs.
		isOwn := w.isOwn(a.Path) || delayed[a.Path]
		isOthersLog := folder.IsLog(a.Path) && (!isOwn || w.isReload)
		if !w.answersFor(a.Path) || w.r.hasOneWriter(a.Path) || isOthersLog {
			continue
		}

		_, isOvertaken := made[a.Path]
		if row := v.File(w.r.id, a.Path); row != nil {
			isOvertaken = fileOf(row).Revision > w.complete && fileOf(row).From != w.r.diskNumber()
		}

		// The run may have written its own file again since, so the library's latest version proves nothing.
		if !isOvertaken && !isOwn {
			continue
		}

		line := withoutEntries(fmt.Sprintf("%q was set aside, because another node changed it at the same time", a.Path))
		lines = append(lines, line)
		if isOwn && own == "" {
			own = line
		}
	}
	return lines, own
}
