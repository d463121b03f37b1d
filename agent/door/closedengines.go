package door

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// closedEngines maps the engines that refuse new sessions to their reasons.
type closedEngines map[peer.EngineID]placement.Reason

// without returns cs without the engines that responded, and records the reasons of those that refused. It modifies neither slice.
func (s closedEngines) without(cs []placement.Candidate, answers []loadAnswer) []placement.Candidate {
	for _, a := range answers {
		if !a.OK {
			s[a.Engine] = a.Reason
		}
	}
	return slices.DeleteFunc(slices.Clone(cs), func(c placement.Candidate) bool {
		return slices.ContainsFunc(answers, func(a loadAnswer) bool { return a.Engine == c.Engine })
	})
}

// String summarizes the reasons for users, as in "2 draining, 1 full". It returns "" if there are none.
func (s closedEngines) String() string {
	words := []string{"draining", "standby", "full", "busy", "unhealthy", "dead", "unreachable"}
	counts := make([]int, len(words))
	for _, reason := range s {
		if i := slices.Index(words, reasonWord(reason)); i >= 0 {
			counts[i]++
		}
	}
	var parts []string
	for i, n := range counts {
		if n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, words[i]))
		}
	}
	return strings.Join(parts, ", ")
}

// reasonWord returns the word that users see for a reason, or "" if the reason applies to only one request.
func reasonWord(r placement.Reason) string {
	switch r {
	case placement.NodeDraining:
		return "draining"
	case placement.NodeStandby:
		return "standby"
	case placement.Full:
		return "full"
	case placement.Busy:
		return "busy"
	case placement.Unhealthy, placement.CircuitOpen:
		return "unhealthy"
	case placement.Dead:
		return "dead"
	case placement.NodeSuspect, placement.NodeLost, placement.NodeUnknown:
		return "unreachable"
	}
	return ""
}

// problemNoPlace is page.NoEngine with the reason.
func problemNoPlace(s closedEngines) *page.Problem {
	p := *page.NoEngine
	if why := s.String(); why != "" {
		p.Title = "No engine accepts new sessions: " + why + ". Please try again."
	}
	return &p
}
