package files

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// pathOf returns the library's path for one below the source. It escapes invalid names, and those that usher file get has restored,
// which the destination has in escaped form.
func (w *walker) pathOf(rel string) string {
	out := w.folder
	if rel == "." {
		return path.Clean(out)
	}
	for name := range strings.SplitSeq(rel, "/") {
		escaped := folder.EscapeIn(path.Clean(out), name)
		if w.spelled[fsm.FoldPath(escaped)] != "" {
			out = escaped
		} else {
			out = pathIn(w.library.Name, out, name)
		}
	}
	return out
}

// emptyDirs returns entries for the source's directories in which the library has no file after the upload, and the directories whose
// names it cannot have.
func (p uploadPlan) emptyDirs(w *walker) (out []fileChange, invalid []string) {
	after, deleted := spellings{}, selection{files: p.toDelete}.byPath()
	for _, f := range p.existing.files {
		if deleted[fsm.FoldPath(f.Path)] == nil {
			after.add(p.renames.of(f.Path))
		}
	}
	for _, f := range p.files {
		after.add(f.path)
	}
	for _, rel := range slices.Backward(w.dirs) { // A directory comes before its parent.
		dir := after.of(w.pathOf(rel))
		switch entry := folder.DirEntryOf(dir); {
		case dir == ".", after[fsm.FoldPath(dir)] != "", ignores(p.library, entry):
		case fsm.CheckPath(entry) != nil:
			invalid = append(invalid, dir)
		default:
			after.add(entry)
			out = append(out, newDirectory(dir))
		}
	}
	return out, invalid
}

func newDirectory(dir string) fileChange {
	entry := api.FileChange{Path: folder.DirEntryOf(dir), Content: content.New().ID().String()}
	return fileChange{Does: changeAdd, Path: entry.Path, changes: []api.FileChange{entry}}
}

// planEmptyDirs sets p.dirs, and says which directories it has skipped.
func (p *uploadPlan) planEmptyDirs(c *command.Call, w *walker) {
	dirs, invalid := p.emptyDirs(w)
	if len(invalid) > 0 {
		fmt.Fprintf(c.Stderr, "skipped, because the name of this empty directory is invalid: %s%s\n", output.Printable(invalid[0]),
			andMore(len(invalid)-1))
	}
	p.dirs = dirs
}

// applyWithDirs is applyBatch for changes and directory entries. It leaves the latter out if the token covers only some files.
func applyWithDirs(c *command.Call, out *changeResult, changes, dirs []fileChange) error {
	before := *out
	err := applyBatch(c, out, slices.Concat(dirs, changes))
	if len(dirs) == 0 || !command.IsCode(err, api.CodeDenied) {
		return err
	}
	fmt.Fprintln(c.Stderr, "skipped the empty directories, because the token may not create them")
	*out = before
	return applyBatch(c, out, changes)
}
