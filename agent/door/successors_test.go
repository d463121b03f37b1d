package door

import (
	"testing"

	"github.com/ushercluster/usher/fsm/peer"
)

// TestLateRequestsFollow checks which requests may reopen a session on the engine from which an operator moved it.
func TestLateRequestsFollow(t *testing.T) {
	e := &ownedEngine{id: "a/x"}
	var s successors
	s.add(stay{SessionID{1}, e}, successor{"b/x", 2})
	for _, c := range []struct {
		name string
		claim
		want peer.EngineID
	}{
		{"by a cookie", claim{}, "b/x"},
		{"another door had moved it here", claim{open: openMove, moves: 2}, "b/x"},
		{"it comes back from another engine that is lost", claim{open: openMove, moves: 4}, ""},
		{"an operator moves it back", claim{open: openMove, moves: 1, attempt: 1}, ""},
		{"a client's key leads here", claim{open: openKey}, ""},
	} {
		if got := s.of(stay{SessionID{1}, e}, c.arrival()); got != c.want {
			t.Errorf("%s: to %q, want %q", c.name, got, c.want)
		}
	}
	if got := s.of(stay{SessionID{1}, &ownedEngine{id: "a/y"}}, 0); got != "" {
		t.Errorf("at another engine of the node: to %q", got)
	}
	for i := range maxEnded + 5 {
		s.add(stay{SessionID{2, byte(i), byte(i >> 8)}, e}, successor{"b/x", 0})
		s.add(stay{SessionID{3}, e}, successor{"b/x", 0}) // keep this entry the newest
	}
	if len(s.to) != maxEnded || len(s.order) != maxEnded || s.of(stay{SessionID{1}, e}, 0) != "" || s.of(stay{SessionID{3}, e}, 0) == "" {
		t.Errorf("%d are kept, %d in order", len(s.to), len(s.order))
	}
}
