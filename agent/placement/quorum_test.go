package placement

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestQuorumSurvivesTheFailuresThatLeaveAConnectedMajority(t *testing.T) {
	for _, tt := range []struct {
		voters     int
		up, broken string // one letter for each voter
		want       int
	}{
		{1, "a", "", 0},
		{2, "ab", "", 0},
		{2, "ab", "ab", -1},
		{3, "abc", "", 1},
		{3, "ab", "", 0},
		{3, "a", "", -1},
		{3, "abc", "bc", 0},
		{3, "ab", "ba", -1},
		{5, "abcde", "", 2},
		{5, "abcde", "de", 1},
		{5, "abcde", "bd be cd ce de", 0}, // d and e admit only a
		{5, "abcde", "ab cd", 1},
		{5, "abcde", "ab bc cd de ea", 0},
		{5, "abcde", "bc bd be cd ce de", -1}, // Only a reaches a majority, and its log may be the oldest.
		{7, "abcdefg", "ab ac", 2},
	} {
		q := Quorum{Voters: tt.voters}
		for _, id := range tt.up {
			q.Up = append(q.Up, peer.ID(id))
		}
		for pair := range strings.FieldsSeq(tt.broken) {
			q.Broken = append(q.Broken, [2]peer.ID{peer.ID(pair[0]), peer.ID(pair[1])})
		}

		if got := q.Survives(); got != tt.want {
			t.Errorf("%d voters, with %q up and %q broken, survive %d failures, want %d", tt.voters, tt.up, tt.broken, got, tt.want)
		}
	}
}
