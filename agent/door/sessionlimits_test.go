package door

import (
	"strings"
	"testing"
	"time"
)

func TestLimitsOfDocuments(t *testing.T) {
	begins := func(prefix string) func(string) bool {
		return func(s string) bool { return strings.HasPrefix(s, prefix) }
	}
	set := &SessionSettings{
		IdleTimeout: 30 * time.Minute, MaxLife: 24 * time.Hour,
		IdleByDocument: []DocumentLimit{{begins("kiosk"), 5 * time.Minute}, {begins("k"), time.Hour}},
		LifeByDocument: []DocumentLimit{{begins("kiosk"), time.Hour}},
	}
	for _, c := range []struct {
		documents  string
		idle, life time.Duration
	}{
		{"", 30 * time.Minute, 24 * time.Hour},
		{"sales", 30 * time.Minute, 24 * time.Hour},
		{"kiosk1", 5 * time.Minute, time.Hour},
		{"kitchen", time.Hour, 24 * time.Hour},
		{"kiosk1 kiosk2", 5 * time.Minute, time.Hour},
		{"kiosk1 sales", 30 * time.Minute, 24 * time.Hour},
		{"sales kiosk1 kitchen", time.Hour, 24 * time.Hour},
	} {
		for range 2 { // first computed, then cached
			if got := set.limits().of(strings.Fields(c.documents)); got != (sessionLimit{c.idle, c.life}) {
				t.Errorf("%q: %v, want %v and %v", c.documents, got, c.idle, c.life)
			}
		}
	}
	never := &SessionSettings{LifeByDocument: []DocumentLimit{{begins("a"), time.Hour}}}
	if got := never.limits().of([]string{"a1", "b"}); got.life != 0 {
		t.Errorf("without a limit for all documents: %v", got)
	}
	if got := never.limits().of([]string{"a1"}); got.life != time.Hour {
		t.Errorf("of the document alone: %v", got)
	}
}

// TestLimitsCountNothingWhereThereAreNone checks that without per-document limits, a sweep does no work per document.
func TestLimitsCountNothingWhereThereAreNone(t *testing.T) {
	l := (&SessionSettings{IdleTimeout: time.Minute}).limits()
	documents := []string{"a", "b"}
	if n := testing.AllocsPerRun(100, func() { l.of(documents) }); n > 0 || len(l.known) > 0 {
		t.Errorf("%v allocations, %d documents remembered", n, len(l.known))
	}
}
