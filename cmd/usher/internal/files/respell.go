package files

import (
	"path"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// spellings holds the capitalization of paths, by case-folded path. A library takes names that differ only in case for the same file.
type spellings map[string]string

// add records a path and its folders.
func (s spellings) add(name string) {
	for ; name != "."; name = path.Dir(name) {
		s[fsm.FoldPath(name)] = name
	}
}

// of returns name with the recorded capitalization of itself, or else of its nearest recorded folder.
func (s spellings) of(name string) string {
	rest := ""
	for at := name; at != "."; at, rest = path.Dir(at), "/"+path.Base(at)+rest {
		if as, ok := s[fsm.FoldPath(at)]; ok {
			return as + rest
		}
	}
	return name
}

// withRenames extends changes so that all existing files get the wanted capitalization. A folder can change its capitalization only
// as a whole, so this includes the files that an upload otherwise leaves alone.
func withRenames(changes []fileChange, existing []api.File, want spellings) []fileChange {
	changed := map[string]int{}
	for i, ch := range changes {
		changed[fsm.FoldPath(ch.Path)] = i
	}
	for _, f := range existing {
		to := want.of(f.Path)
		switch i, ok := changed[fsm.FoldPath(f.Path)]; {
		case to == f.Path:
		case !ok:
			changes = append(changes, fileChange{
				Does: changeMove, Path: to, Size: f.Size, From: f.Path,
				changes: append(deletion(f).changes, api.FileChange{Path: to, From: f.Path}),
			})
		case changes[i].Does != changeDelete:
			changes[i].changes = slices.Concat(deletion(f).changes, changes[i].changes)
		}
	}
	return changes
}
