package overview

import (
	"fmt"
	"testing"

	"github.com/ushercluster/usher/fsm/peer"
)

// outcomes returns an engine's requests with the failures of each client.
func outcomes(requests int, clients ...int) peer.Outcomes {
	failures, byClient := 0, map[uint16]int{}
	for i, n := range clients {
		failures += n
		byClient[uint16(i)] = n
	}
	return peer.NewOutcomes(requests, failures, byClient)
}

func TestEngineIsNamedIfSeveralClientsFailFarMoreOftenThanElsewhere(t *testing.T) {
	bad, worse, good := outcomes(120, 20, 20, 10, 6), outcomes(91, 20, 20, 10, 6), outcomes(100)
	polls := outcomes(60, 20, 20, 20)
	polls.Commonest = peer.FaultAbandonedData

	for name, c := range map[string]struct {
		engines []peer.Outcomes // the first is judged
		want    bool
	}{
		"the other works":                  {[]peer.Outcomes{bad, good}, true},
		"there is no other":                {[]peer.Outcomes{bad}, true},
		"the other is idle":                {[]peer.Outcomes{bad, {}}, true},
		"two of three fail":                {[]peer.Outcomes{bad, bad, good}, true},
		"a scanner is on the other":        {[]peer.Outcomes{bad, outcomes(1100, 1000)}, true},
		"all fail some requests":           {[]peer.Outcomes{bad, bad}, false},
		"all fail most requests":           {[]peer.Outcomes{worse, worse}, true},
		"all fail one user":                {[]peer.Outcomes{outcomes(500, 500), outcomes(500, 500)}, false},
		"the other fails its two users":    {[]peer.Outcomes{bad, outcomes(40, 20, 20)}, false},
		"all hold long polls":              {[]peer.Outcomes{polls, polls}, false},
		"the only one does":                {[]peer.Outcomes{polls}, false},
		"the other serves its data":        {[]peer.Outcomes{polls, good}, true},
		"one user":                         {[]peer.Outcomes{outcomes(500, 500), good}, false},
		"two users":                        {[]peer.Outcomes{outcomes(500, 250, 250), good}, false},
		"a scanner and two stray failures": {[]peer.Outcomes{outcomes(1010, 1000, 1, 1), good}, false},
		"too few failures":                 {[]peer.Outcomes{outcomes(4, 2, 1, 1), good}, false},
		"a small share":                    {[]peer.Outcomes{outcomes(1000, 10, 10, 10), good}, false},
		"one user through three nodes":     {[]peer.Outcomes{peer.SumOutcomes([]peer.Outcomes{outcomes(9, 9), outcomes(9, 9), outcomes(9, 9)})}, false},
	} {
		engines := map[peer.EngineID]peer.Outcomes{}
		for i, o := range c.engines {
			engines[peer.EngineID(fmt.Sprint(i))] = o
		}
		if got := failsUsers("0", engines); got != c.want {
			t.Errorf("%s: failsUsers() = %v, want %v", name, got, c.want)
		}
	}
}
