package session

import (
	"testing"
	"time"
)

func TestEngineReleasesOneSessionInTwoSecondsAndEachOnceAMinute(t *testing.T) {
	var turns Turns
	began := time.Unix(1_800_000_000, 0)
	for _, c := range []struct {
		second   int
		session  byte
		mayBegin bool
		want     Turn
	}{
		{0, 1, false, NoTurn}, {0, 1, true, FirstTurn}, {1, 2, true, NoTurn}, {1, 1, false, SecondTurn}, {2, 1, true, NoTurn},
		{2, 2, true, FirstTurn}, {8, 2, true, NoTurn}, {59, 1, true, NoTurn}, {60, 1, true, FirstTurn},
	} {
		if got := turns.Take(ID{c.session}, began.Add(time.Duration(c.second)*time.Second), c.mayBegin); got != c.want {
			t.Errorf("session %d gets the turn %d after %d s, want %d", c.session, got, c.second, c.want)
		}
	}
}
