package library

import "github.com/ushercluster/usher/fsm"

// Ignores reports whether a path matches one of a library's ignore patterns. Like library paths, the match is case-insensitive.
func Ignores(patterns []string, path string) bool {
	folded := make([]string, len(patterns))
	for i, pattern := range patterns {
		folded[i] = fsm.FoldPath(pattern)
	}
	return matchesAny(folded, path)
}
