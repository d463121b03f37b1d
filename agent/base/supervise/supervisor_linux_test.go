package supervise

import "testing"

func TestParentPIDIsReadDespiteOddProcessNames(t *testing.T) {
	for stat, want := range map[string]int{"12 (sh) S 7 12 12": 7, "12 (a) S 9 (b) R 7 12": 7, "": 0, "12 (sh) S": 0} {
		if got := parentIn(stat); got != want {
			t.Errorf("parentIn(%q) = %d, want %d", stat, got, want)
		}
	}
}
