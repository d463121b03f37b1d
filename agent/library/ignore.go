package library

import (
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/fsm"
)

// Ignores reports whether a path matches one of a library's ignore patterns. Like library paths, the match is case-insensitive.
func Ignores(patterns []string, path string) bool {
	folded := make([]string, len(patterns))
	for i, pattern := range patterns {
		folded[i] = fsm.FoldPath(pattern)
	}
	return matchesAny(folded, path)
}

// ignores implements folder.Config.Ignores.
func (r *replica) ignores(path string) bool {
	row := r.libs.cfg.Node.View().LibraryByID(r.id)
	return row == nil || Ignores(row.Ignore, path) || glob.Generated(path)
}
