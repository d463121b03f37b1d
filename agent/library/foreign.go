package library

import (
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// In a library that is not writable, other programs may still create files in a node's folder. Most are harmless, such as an engine's
// caches. But among the parts of a data set, they make that node read other data than the rest.

// isForeign reports whether a file in the folder could be part of the library, but is not, and is not on its way in or out either.
func (r *replica) isForeign(f *folder.Folder, v fsm.View, name string) bool {
	row := v.LibraryByID(r.id)
	if _, there := v.FileInAnyCase(r.id, name).Present(); there || row == nil || Ignores(row.Ignore, name) || glob.Generated(name) {
		return false
	}
	had, err := f.Installed(name)
	return err == nil && (had.Path == "" || had.Deleted) && checkName(name) == nil && !f.IsGone(name) && !f.IsSideFile(name) &&
		f.Writers(name) != folder.SomeWriters
}

// sweepForeign handles the foreign files that have the extension of a library file in the same top-level directory, or that a task
// declares. If one is beside a file with its extension that is being put back, it has probably replaced that file, and sweepForeign
// returns a deletion that sets it aside. The others cause a warning. now is the result of Folder.Stats. The caller holds r.runsMu.
func (r *replica) sweepForeign(f *folder.Folder, v fsm.View, now map[string]folder.Stat, putBack []*pending) (out []*pending) {
	type kind struct{ dir, extension string }
	replaced, known := map[kind]bool{}, map[kind]bool{}
	for _, p := range putBack {
		// Without another replica, the deleted file may never come back, and engines would have neither.
		if _, there := now[p.Path]; !there && len(v.Carriers(r.id)) > 1 {
			replaced[kind{path.Dir(p.Path), path.Ext(p.Path)}] = true
		}
	}
	for row := range v.FilesSince(r.id, 0) {
		if _, there := row.Present(); there {
			known[kind{topOf(row.Path), path.Ext(row.Path)}] = true
		}
	}
	r.loop.foreign = nil
	declared := declaredIn(v, r.name) // A task that skips existing files would never publish those.
	for name, is := range now {
		switch {
		case !known[kind{topOf(name), path.Ext(name)}] && !matchesAny(declared, name):
		case r.changedDuringRun(name, is), r.isWritten(name, nil), !r.isForeign(f, v, name):
		case replaced[kind{path.Dir(name), path.Ext(name)}]:
			out = append(out, &pending{File: folder.File{Path: name, Revision: v.Revision(), Deleted: true}, floor: v.Revision()})
		default:
			r.loop.foreign = append(r.loop.foreign, name)
		}
	}
	slices.Sort(r.loop.foreign)
	return out
}

// foreignFiles counts the files of which the last sweep warns. It checks only the first ones again, which is enough to end the warning.
func (r *replica) foreignFiles(f *folder.Folder) tally {
	for v := r.libs.cfg.Node.View(); len(r.loop.foreign) > 0 && !r.shared.Load(); r.loop.foreign = r.loop.foreign[1:] {
		if name := r.loop.foreign[0]; r.isForeign(f, v, name) {
			return tally{len(r.loop.foreign), name,
				"the library is not writable; use usher file put or --ignore, or delete such files and let a task with --writes create them"}
		}
	}
	return tally{}
}

// declaredIn returns the case-folded patterns of the files in a library that tasks declare as their output.
func declaredIn(v fsm.View, library string) (patterns []string) {
	for _, t := range v.Tasks() {
		declared, _ := v.DeclaredFiles(t.Name)
		for _, w := range declared {
			if pattern, ok := strings.CutPrefix(w, library+"/"); ok {
				patterns = append(patterns, fsm.FoldPath(pattern))
			}
		}
	}
	return patterns
}

// matchesAny reports whether a path matches one of some case-folded patterns, as it is stored or as its writer has named it.
func matchesAny(patterns []string, name string) bool {
	if original := folder.Original(name); original != name && matchesOne(patterns, original) {
		return true
	}
	return matchesOne(patterns, name)
}

func matchesOne(patterns []string, name string) bool {
	name = fsm.FoldPath(name)
	return slices.ContainsFunc(patterns, func(pattern string) bool { return glob.Matches(pattern, name) })
}
