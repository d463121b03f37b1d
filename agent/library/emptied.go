package library

import (
	"path"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// EntriesToKeep returns entries for the directories that the changes would empty by deleting the named files. A directory normally
// vanishes with its last file. If a task declares that file, it stays, as it would after rm or mv, because the script may rely on it.
func EntriesToKeep(v fsm.View, l *fsm.Library, changes []fsm.FileChange, named []string, now time.Time) (entries []fsm.FileChange) {
	if len(named) == 0 {
		return nil
	}
	changed, filled := map[string]bool{}, parents{}
	for _, change := range changes {
		changed[fsm.FoldPath(change.Path)] = true
		if !change.Deleted {
			filled.add(fsm.FoldPath(change.Path))
		}
	}
	declared := declaredIn(v, l.Name)
	for _, name := range named {
		file := v.File(l.ID(), name)
		if file == nil || !matchesAny(declared, name) {
			continue
		}
		dir := path.Dir(file.Path)
		entry := folder.DirEntryOf(dir)
		switch {
		case dir == ".", filled[fsm.FoldPath(dir)]:
		case changed[fsm.FoldPath(entry)], changed[fsm.FoldPath(dir)]: // The directory itself is removed or replaced.
		case Ignores(l.Ignore, entry), HasOneWriter(v, l.ID(), entry):
		default:
			filled.add(fsm.FoldPath(entry))
			if !hasOtherFiles(v, l.ID(), dir, changed) {
				entries = append(entries, dirEntry(dir, now))
			}
		}
	}
	return entries
}

// hasOtherFiles reports whether a directory has a file that is not among the given case-folded paths.
func hasOtherFiles(v fsm.View, library uint64, dir string, paths map[string]bool) bool {
	for file := range v.FilesBelow(library, dir+"/", "") {
		if _, there := file.Present(); there && !paths[fsm.FoldPath(file.Path)] {
			return true
		}
	}
	return false
}

// dirEntry returns the change that creates a directory.
func dirEntry(dir string, now time.Time) fsm.FileChange {
	return fsm.FileChange{Path: folder.DirEntryOf(dir), Content: fsm.Content(content.New().ID()), Changed: fsm.StampOf(now)}
}
