package grant

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/fsm"
)

func TestSummaryVariesOnlyIfAGrantCoversAPartOfItsPattern(t *testing.T) {
	rows := []*fsm.Grant{{Document: "fin*"}, {Document: "finance"}, {Document: "s*"}, {Path: "/reports/*"}}
	s := New(rows, "", Names{Document: strings.ToLower, User: strings.ToLower})
	for pattern, want := range map[[2]string]bool{
		{"*"}: true, {"fin*"}: true, {"finance"}: false, {"sales*"}: false, {"", "/reports/*"}: false, {"", "/*"}: true,
	} {
		if got := s.Varies(pattern[0], pattern[1]); got != want {
			t.Errorf("Varies(%q) = %v, want %v", pattern, got, want)
		}
	}
}
