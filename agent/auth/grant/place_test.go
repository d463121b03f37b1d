package grant

import (
	"slices"
	"strings"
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

func TestOnlyUnmistakableListsAndExpressionsAreRefused(t *testing.T) {
	for place, want := range map[Place]bool{
		{Path: "/hr/*,/pay/*"}: true, {Path: "/hr/*, /pay/*"}: true, {Path: "/hr/* /pay/*"}: true, {Path: "/hr/*;/pay/*"}: true,
		{Path: "/hr/*, pay/*"}: true, {Document: "hr*, pay*"}: true, {Document: "hr*,pay*"}: true, {Document: "/hr/*, /pay/*"}: true,
		{Path: "/(fin|legal)/*"}: true, {Path: "/{a,b}/*"}: true, {Path: "/hr/.*"}: true, {Path: "/hr/(.*)"}: true, {Path: "/hr.+"}: true,
		{Path: "/hr/[a-z]*"}: true, {Path: "/hr/[^/]*"}: true,

		{Path: "/report.*"}: false, {Path: "/.well-known/*"}: false, {Document: "Sales [2029-2030]"}: false, {Document: "C++ (old)"}: false,
		{Path: "/Pay, 2030/*"}: false, {Path: "/Human Resources/*"}: false, {Path: "/rcs/*,v"}: false, {Path: "/*;jsessionid*"}: false,
		{Path: "/ends in a space?/*"}: false, {Document: "Sales, North"}: false, {Document: "Sales / North"}: false,
	} {
		if why, _ := ListAdvice(place); (why != "") != want {
			t.Errorf("ListAdvice(%+v) = %q, want a reason: %t", place, why, want)
		}
	}
}

func TestAdvisedPatternForHiddenFilesReservesThemWithoutAWarning(t *testing.T) {
	if _, next := ListAdvice(Place{Path: "/repo/.*"}); !strings.Contains(next, " /.?* ") {
		t.Fatalf("the advice for /repo/.* is %q, want it to name /.?*", next)
	}

	advised := Place{Path: "/repo/.?*"}
	if why, _ := ListAdvice(advised); why != "" || advised.LikelyQuery() != "" {
		t.Errorf("%s is refused with %q, or taken for the query %q", advised.Path, why, advised.LikelyQuery())
	}
	if !glob.Matches(advised.Path, "/repo/.git/config") || glob.Matches(advised.Path, "/repo/readme") {
		t.Errorf("%s does not match exactly the hidden files", advised.Path)
	}
	if got := (Place{Path: "/index?*"}).LikelyQuery(); got != "?*" {
		t.Errorf("the likely query of /index?* is %q, want ?*", got)
	}
}
