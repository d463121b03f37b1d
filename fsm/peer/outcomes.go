package peer

import (
	"cmp"
	"maps"
	"slices"
)

// Outcomes says how an engine's requests of the last five minutes have ended. It feeds only reports, never placement.
type Outcomes struct {
	Requests, Failures int
	// Worst holds the clients with the most failures, in descending order. Unused entries are zero.
	Worst [3]ClientFailures
	// Commonest is the fault of the most failures, or 0 if it is unknown.
	Commonest Fault
}

// ClientFailures counts the failed requests of one client: a user, or else a session cookie, or else an address.
type ClientFailures struct {
	Client   uint16 // a hash that all nodes compute alike
	Failures int
}

// Fault says how a request has failed. It is the status of the response, or one of the constants, which are below 100.
type Fault uint16

// The faults that have no status. Their values are part of the load reports.
const (
	FaultNoResponse Fault = iota + 1 // the engine closed the connection, timed out, or did not speak HTTP
	FaultCut                         // the engine broke off its response
	FaultAbandoned                   // the user gave up waiting for a page
	FaultDeadPage                    // the engine closed a page's WebSocket as the page started
	// FaultAbandonedData means that a client gave up waiting for data, which may have been a long poll. It is Commonest only if there are hardly
	// any other faults.
	FaultAbandonedData
)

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
	requests, failures, byClient, byFault := 0, 0, map[uint16]int{}, map[Fault]int{}
	for _, o := range parts {
		requests += o.Requests
		failures += o.Failures
		byFault[o.Commonest] += o.Failures
		for _, c := range o.Worst {
			byClient[c.Client] += c.Failures
		}
	}

	out := NewOutcomes(requests, failures, byClient)
	out.Commonest, _ = MostFrequent(byFault)
	return out
}

// MostFrequent returns the key other than zero that has the highest count, and that count. Among equals it returns the lowest key. Both
// results are zero if there is none.
func MostFrequent[K ~uint16 | ~uint32](counts map[K]int) (key K, count int) {
	for _, k := range slices.Sorted(maps.Keys(counts)) {
		if k != 0 && counts[k] > count {
			key, count = k, counts[k]
		}
	}
	return key, count
}
