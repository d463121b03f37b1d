package placement

import (
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

// Quorum describes the voters of a cluster, and the links between them.
type Quorum struct {
	Voters int          // all of them, including those that are down
	Up     []peer.ID    // the voters that are running
	Broken [][2]peer.ID // pairs in which at least one cannot reach the other
}

// Holds reports whether some running voters each reach enough of one another for a majority. The one of them with the newest log can
// then win an election. A single voter that reaches a majority is not enough, because its log may be the oldest.
func (q Quorum) Holds() bool {
	for _, id := range q.Up {
		reached := slices.DeleteFunc(slices.Clone(q.Up), func(other peer.ID) bool {
			return slices.Contains(q.Broken, [2]peer.ID{id, other}) || slices.Contains(q.Broken, [2]peer.ID{other, id})
		})
		if len(reached) <= q.Voters/2 {
			return q.Without(id).Holds()
		}
	}
	return len(q.Up) > 0
}

// Without returns the quorum after a voter has failed.
func (q Quorum) Without(id peer.ID) Quorum {
	q.Up = slices.DeleteFunc(slices.Clone(q.Up), func(other peer.ID) bool { return other == id })
	return q
}

// Survives returns how many voters may fail, whichever they are, before the quorum no longer holds. It is -1 if that is so already.
func (q Quorum) Survives() int {
	if !q.Holds() {
		return -1
	}

	least := len(q.Up) - q.Voters/2 - 1
	if len(q.Broken) == 0 {
		return least
	}
	for _, id := range q.Up {
		least = min(least, q.Without(id).Survives()+1)
	}
	return least
}
