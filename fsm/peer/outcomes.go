package peer

import (
	"cmp"
	"slices"
)

// Outcomes says how an engine's requests of the last five minutes have ended. It feeds only reports, never placement.
type Outcomes struct {
	Requests, Failures int
	// Worst holds the clients with the most failures, in descending order. Unused entries are zero.
	Worst [3]ClientFailures
}

// ClientFailures counts the failed requests of one user, or of one address for anonymous users.
type ClientFailures struct {
	Client   uint16 // a hash that all nodes compute alike
	Failures int
}

// NewOutcomes returns the totals with the worst of the given clients.
func NewOutcomes(requests, failures int, byClient map[uint16]int) Outcomes {
	var all []ClientFailures
	for client, n := range byClient {
		if n > 0 {
			all = append(all, ClientFailures{client, n})
		}
	}
	slices.SortFunc(all, func(a, b ClientFailures) int { return cmp.Or(b.Failures-a.Failures, cmp.Compare(a.Client, b.Client)) })

	out := Outcomes{Requests: requests, Failures: failures}
	copy(out.Worst[:], all)
	return out
}

// SumOutcomes adds up what several nodes have seen of one engine. A client that uses several of them stays one client.
func SumOutcomes(parts []Outcomes) Outcomes {
	requests, failures, byClient := 0, 0, map[uint16]int{}
	for _, o := range parts {
		requests += o.Requests
		failures += o.Failures
		for _, c := range o.Worst {
			byClient[c.Client] += c.Failures
		}
	}
	return NewOutcomes(requests, failures, byClient)
}
