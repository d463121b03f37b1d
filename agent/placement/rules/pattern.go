package rules

import (
	"slices"

	"github.com/ushercluster/usher/fsm"
)

// Ignores reports whether one of the patterns that a library ignores fits a path. Paths that differ in the case of letters
// alone are one file in libraries, so case makes no difference here either.
func Ignores(patterns []string, path string) bool {
	folded := fsm.FoldPath(path)
	return slices.ContainsFunc(patterns, func(p string) bool { return Matches(fsm.FoldPath(p), folded) })
}

// Matches reports whether s fits a pattern, in which * stands for any characters, none
// included, and ? for exactly one. Every other character stands for itself, upper and
// lower case told apart. The time is at most len(pattern) times len(s): on a mismatch
// only the last * takes one character more.
func Matches(pattern, s string) bool {
	p, r := []rune(pattern), []rune(s)
	i, j := 0, 0
	star, taken := -1, 0 // where the last * stands, and how far it reached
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
