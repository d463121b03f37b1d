package excerpt

import "testing"

func TestOfCutsOnlyLongTextAndKeepsCharactersWhole(t *testing.T) {
	for in, want := range map[string]string{"": "", "abcd": "abcd", "abcde": "abcd…", "abcö": "abc…"} {
		if got := Of(in, 4); got != want {
			t.Errorf("Of(%q, 4) = %q, want %q", in, got, want)
		}
	}
}
