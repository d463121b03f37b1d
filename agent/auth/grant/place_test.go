package grant

import (
	"slices"
	"testing"

	"github.com/ushercluster/usher/agent/base/glob"
)

// wordsOf returns all texts of up to n of some letters.
func wordsOf(letters string, n int) []string {
	all := []string{""}
	for i := 0; len(all[i]) < n; i++ {
		for _, letter := range letters {
			all = append(all, all[i]+string(letter))
		}
	}
	return all
}

func TestOverlapMatchesOnlyWhatBothPatternsDo(t *testing.T) {
	patterns, texts := wordsOf("ab*?", 3), wordsOf("ab", 5)
	for _, a := range patterns {
		for _, b := range patterns {
			inBoth := func(text string) bool { return glob.Matches(a, text) && glob.Matches(b, text) }
			overlap, ok := Overlap(a, b)
			if want := slices.ContainsFunc(texts, inBoth); ok != want {
				t.Errorf("Overlap(%q, %q) finds one: %t, want %t", a, b, ok, want)
			}
			if i := slices.IndexFunc(texts, func(text string) bool { return ok && glob.Matches(overlap, text) && !inBoth(text) }); i >= 0 {
				t.Errorf("Overlap(%q, %q) = %q, which matches %q; want only what both match", a, b, overlap, texts[i])
			}
		}
	}
}
