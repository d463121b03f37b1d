package rules

import (
	"slices"

	"github.com/ushercluster/usher/fsm"
)

// Ignores reports whether a path matches one of a library's ignore patterns. Like library paths, the match is case-insensitive.
func Ignores(patterns []string, path string) bool {
	folded := fsm.FoldPath(path)
	return slices.ContainsFunc(patterns, func(p string) bool { return Matches(fsm.FoldPath(p), folded) })
}

// Matches reports whether s matches a pattern, in which * matches zero or more characters and ? exactly one. All other characters
// match literally and case-sensitively. It takes at most len(pattern)*len(s) steps, because only the last * backtracks.
func Matches(pattern, s string) bool {
	p, r := []rune(pattern), []rune(s)
	i, j := 0, 0
	star, taken := -1, 0 // index of the last * in p, and the end of its match in r
	for j < len(r) {
		switch {
		case i < len(p) && p[i] == '*':
			star, taken = i, j
			i++
		case i < len(p) && (p[i] == '?' || p[i] == r[j]):
			i++
			j++
		case star >= 0:
			taken++
			i, j = star+1, taken
		default:
			return false
		}
	}
	for i < len(p) && p[i] == '*' {
		i++
	}
	return i == len(p)
}
