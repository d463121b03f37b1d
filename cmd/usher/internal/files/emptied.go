package files

import (
	"path"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm"
)

// publishKeepingDirs is like publish, for changes that take the named files away. A directory normally vanishes with its last file. If a
// task writes there, it stays, as it would after rm or mv, because the task's script may rely on it.
func publishKeepingDirs(c *command.Call, out changeResult, named []string) error {
	changes, gone := out.Changes, map[string]bool{}
	for _, change := range changes {
		for _, part := range change.changes {
			gone[part.Path] = part.Delete
		}
	}
	var entries []fileChange
	for _, dir := range declaredDirs(c, out.Library, named) {
		there, err := findCurrent(c, location{library: out.Library, path: dir})
		emptied := err == nil && !slices.ContainsFunc(there.files, func(f api.File) bool { return !gone[f.Path] })
		if emptied && !gone[folder.DirEntryOf(dir)] && supportsTrees(c) {
			entries = append(entries, newDirectory(dir))
		}
	}
	out.Changes = nil
	if err := applyWithDirs(c, &out, changes, entries); err != nil {
		return err
	}
	return emitChanged(c, out)
}

// declaredDirs returns the directories of those files that a task declares.
func declaredDirs(c *command.Call, library string, files []string) (dirs []string) {
	files = slices.DeleteFunc(files, func(name string) bool { return path.Dir(name) == "." })
	if len(files) == 0 {
		return nil
	}
	tasks, _ := command.ListAll(c, c.API.Tasks) // An author's token may not read them.
	for _, name := range files {
		covers := func(pattern string) bool {
			pattern, file := fsm.FoldPath(path.Clean(pattern)), fsm.FoldPath(library+"/"+name)
			return glob.Matches(pattern, file) || glob.Matches(pattern+"/*", file)
		}
		if slices.ContainsFunc(tasks.Items, func(t api.Task) bool { return slices.ContainsFunc(t.Writes, covers) }) {
			dirs = append(dirs, path.Dir(name))
		}
	}
	slices.Sort(dirs)
	return slices.Compact(dirs)
}
