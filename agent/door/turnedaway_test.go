package door

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestTurnedAway(t *testing.T) {
	var all turnedAway
	now := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	all.add("ada", "sales", "no seat", now)
	all.add("ada", "sales", "no seat", now.Add(time.Minute))
	all.add("ada", "sales", "no engine", now)
	all.add("bob", strings.Repeat("ü", maxTurnedText), "no seat", now.Add(time.Hour))
	got := all.list(now.Add(time.Hour))
	if len(got) != 3 || got[0].User != "bob" || len(got[0].Document) > maxTurnedText || got[1].Count != 2 || !got[1].First.Equal(now) {
		t.Errorf("%+v", got)
	}
	if got := all.list(now.Add(turnedAwayFor + 30*time.Minute)); len(got) != 1 {
		t.Errorf("a day later %+v", got)
	}
	for i := range maxTurnedAway + 5 {
		all.add(fmt.Sprint("user-", i), "", "no seat", now.Add(2*time.Hour+time.Duration(i)*time.Second))
	}
	if got := all.list(now.Add(3 * time.Hour)); len(got) != maxTurnedAway || got[len(got)-1].User != "user-5" {
		t.Errorf("%d rows, the oldest %+v", len(got), got[len(got)-1])
	}
}
