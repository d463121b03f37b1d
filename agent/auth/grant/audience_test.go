package grant

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/fsm"
)

func TestSummaryVariesOnlyIfAGrantCoversAPartOfItsPattern(t *testing.T) {
	rows := grantsOf("a fin* group:a", "b finance group:b", "c s* signed-in", "d stock group:b", "e /reports/* group:a")
	s := New(rows, fsm.DefaultApplication, Names{Document: strings.ToLower, User: strings.ToLower})
	for pattern, want := range map[[2]string]bool{
		{"*"}: true, {"fin*"}: true, {"finance"}: false, {"sales*"}: false, {"", "/reports/*"}: false, {"", "/*"}: true,
		{"s*"}: false,
	} {
		if got := s.Varies(pattern[0], pattern[1]); got != want {
			t.Errorf("Varies(%q) = %v, want %v", pattern, got, want)
		}
	}
}
