package ending

import (
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestReferenceHasOneRowForEachReason(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/endings.md")
	testkit.OK(t, err)
	section := regexp.MustCompile(`(?s)\n## Sessions and connections\n.*?\n## `).Find(page)
	var rows, codes []string
	for _, found := range regexp.MustCompile("(?m)^\\| `([a-z-]+)` \\|").FindAllSubmatch(section, -1) {
		rows = append(rows, string(found[1]))
	}
	for _, r := range All() {
		codes = append(codes, r.String())
	}
	slices.Sort(rows)
	if slices.Sort(codes); !slices.Equal(rows, codes) {
		t.Errorf("docs/reference/endings.md has rows for\n%q, want\n%q", rows, codes)
	}
}

func TestReasonOfALaterReleaseIsShownAsItsCode(t *testing.T) {
	for code, want := range map[string]string{"agent-stopped": "The agent stopped.", "new-reason": "new-reason"} {
		if got := Text(code, locale.Locale{}); got != want {
			t.Errorf("Text(%q) = %q, want %q", code, got, want)
		}
	}
}
