package placement

import (
	"cmp"
	"slices"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// MaxVoters limits the voters of a cluster: five survive two losses, and each further one slows down every write.
const MaxVoters = 5

// Server is a node that stores the Raft log.
type Server struct {
	ID     peer.ID
	Voter  bool
	Leader bool
	Alive  bool
	Silent bool // does not respond, although it may still count as alive
	Site   string
	Since  time.Time // when the node became alive; earlier is preferred
}

// Voters returns the sorted IDs of the nodes that should be voters. Their number is the largest odd number of live nodes up to
// MaxVoters, except that two nodes are both voters. A dead voter stays until a live node can replace it, or until the cluster
// would tolerate more failures without it. Restarting one node therefore changes nothing.
//
// Voters are spread over the sites. A live voter is replaced only if that reduces the largest site's share, and only while all
// voters respond. If three voters would survive the loss of any site and five would not, there are three.
func Voters(servers []Server) []peer.ID {
	live := make([]Server, 0, len(servers))
	var voters []Server
	deadVoters := 0
	for _, s := range servers {
		if s.Alive {
			live = append(live, s)
		}
		if s.Voter {
			voters = append(voters, s)
			if !s.Alive {
				deadVoters++
			}
		}
	}
	intact := !slices.ContainsFunc(voters, func(s Server) bool { return !s.Alive || s.Silent })
	count, perSite := voterCount(len(live)), MaxVoters
	// Going down to three voters gains nothing until each of the three sites has a voter.
	mayShrink := len(voters)-deadVoters <= 3 || intact && leastPerSite(voters, 3) == 1
	// Use three voters instead of five if one site would hold the majority of five, while three can be spread over three sites.
	if count == 5 && leastPerSite(live, 5) > 2 && leastPerSite(live, 3) == 1 && mayShrink {
		count = 3
	}
	if intact { // While a voter is down, there is no limit per site, so that no live voter is replaced.
		perSite = leastPerSite(live, count)
	}
	want := pickVoters(live, count, perSite)
	newcomers := slices.ContainsFunc(want, func(s Server) bool { return !s.Voter })
	// Keep the dead voters if dropping them would not let the cluster survive more failures.
	if deadVoters > 0 && !newcomers && tolerance(len(voters), deadVoters) >= tolerance(len(want), 0) {
		want = voters
		// Drop only the dead voters for now, because demoting a live voter first could cost the quorum.
	} else if deadVoters > 0 && len(voters)-deadVoters > count {
		want = slices.DeleteFunc(voters, func(s Server) bool { return !s.Alive })
	}
	return sortedIDs(want)
}

// leastPerSite returns how many of count voters the largest site must have. count must not exceed len(live).
func leastPerSite(live []Server, count int) int {
	sizes := map[string]int{}
	for _, s := range live {
		sizes[s.Site]++
	}
	rounds := 0
	for ; count > 0; rounds++ { // each round takes one node from every site that has one left
		for _, size := range sizes {
			if size > rounds {
				count--
			}
		}
	}
	return rounds
}

// pickVoters picks count nodes, at most perSite from each site. It prefers the current voters, and takes the sites in turn. It
// modifies live.
func pickVoters(live []Server, count, perSite int) (picked []Server) {
	taken := map[string]int{}
	for range count {
		next := slices.MinFunc(live, func(a, b Server) int { return comparePreference(a, b, taken) })
		picked = append(picked, next)
		taken[next.Site]++
		live = slices.DeleteFunc(live, func(s Server) bool { return s.ID == next.ID || taken[s.Site] == perSite })
	}
	return picked
}

// voterCount returns how many of n live nodes should be voters.
func voterCount(n int) int {
	if n >= MaxVoters {
		return MaxVoters
	}
	if n <= 2 || n%2 == 1 {
		return n
	}
	return n - 1
}

// tolerance returns how many more voters can fail without losing the quorum. It is negative if the quorum is already lost.
func tolerance(voters, dead int) int { return (voters-1)/2 - dead }

// comparePreference orders nodes by how much they are preferred as voters. taken counts the voters picked so far, by site.
func comparePreference(a, b Server, taken map[string]int) int {
	rank := func(s Server) int {
		switch {
		case s.Leader:
			return 0
		case s.Voter && !s.Silent:
			return 1
		case s.Voter:
			return 2
		}
		return 3
	}
	return cmp.Or(rank(a)-rank(b), taken[a.Site]-taken[b.Site], a.Since.Compare(b.Since), cmp.Compare(a.ID, b.ID))
}

func sortedIDs(servers []Server) []peer.ID {
	ids := make([]peer.ID, len(servers))
	for i, s := range servers {
		ids[i] = s.ID
	}
	slices.Sort(ids)
	return ids
}

// VoterChange is one change of Raft's configuration.
type VoterChange struct {
	ID      peer.ID
	Promote bool // to voter; otherwise demote to non-voter
}

// NextVoterChange returns the next single change from the current voters to the desired ones, or false if none is possible now.
// Both lists must be sorted. It first promotes nodes that have caught up with the log. It then demotes voters, but never below the
// desired number, so that a replacement never weakens the cluster.
func NextVoterChange(current, want []peer.ID, caughtUp func(peer.ID) bool) (VoterChange, bool) {
	for _, id := range want {
		if !slices.Contains(current, id) && caughtUp(id) {
			return VoterChange{ID: id, Promote: true}, true
		}
	}
	if len(want) == 0 || len(current) <= len(want) {
		return VoterChange{}, false
	}
	for _, id := range slices.Backward(current) {
		if !slices.Contains(want, id) {
			return VoterChange{ID: id}, true
		}
	}
	return VoterChange{}, false
}

// FirstVoters returns the two nodes that a cluster with one voter promotes without observing them first, or nil. Such a cluster
// survives no failure, so waiting protects it less than three voters do. One node is not enough, because a cluster with two voters
// stops if either fails.
func FirstVoters(current, want []peer.ID, hasWholeLog func(peer.ID) bool) []peer.ID {
	if len(current) != 1 || len(want) < 3 {
		return nil
	}

	var ready []peer.ID
	for _, id := range want {
		if id != current[0] && hasWholeLog(id) {
			ready = append(ready, id)
		}
		if len(ready) == 2 {
			return ready
		}
	}
	return nil
}
