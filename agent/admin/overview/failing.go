package overview

import (
	"fmt"
	"slices"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The evidence that an engine fails its users, from the requests of the last five minutes.
const (
	leastFailures = 5
	leastShare    = 0.05 // of its requests
	timesOfOthers = 3    // how much more often than on another engine of its application

	// othersAllowance is how many failures of one client always count for that other engine. It may fail all its users although it has
	// fewer than three.
	othersAllowance = 10
)

// failingEngines holds the outcomes of the engines that fail their users, by engineKey.
type failingEngines map[peer.EngineID]peer.Outcomes

// engineKey is the same for all routes to a shared engine.
func (s State) engineKey(e peer.EngineID) peer.EngineID {
	if s.Routes().Has(e.Name()) {
		return peer.MakeEngineID("", e.Name())
	}
	return e
}

// failureText says how an engine that is marked as failing fails its users.
func (s State) failureText(e peer.EngineID) string {
	if o, ok := s.failing()[s.engineKey(e)]; ok {
		return fmt.Sprintf("has failed %d of %d requests in the last five minutes", o.Failures, o.Requests)
	}
	return "responds to most new users with 404, 410, 429 or 5xx"
}

// failingOf compares the engines of each application.
func failingOf(s State) failingEngines {
	parts := map[peer.EngineID][]peer.Outcomes{}
	for _, n := range s.members() {
		// The report of a lost node is obsolete.
		if p := s.Peers.Of(n.ID); p.Status.Running() {
			for _, e := range p.Load.Engines {
				key := s.engineKey(peer.MakeEngineID(n.ID, e.Name))
				parts[key] = append(parts[key], e.Outcomes)
			}
		}
	}

	owners, byApplication := s.View.Owners(), map[string]map[peer.EngineID]peer.Outcomes{}
	for key, all := range parts {
		name := fsm.ApplicationName(fsm.OwnerOf(owners, key.Name()))
		if byApplication[name] == nil {
			byApplication[name] = map[peer.EngineID]peer.Outcomes{}
		}
		byApplication[name][key] = peer.SumOutcomes(all)
	}

	out := failingEngines{}
	for _, engines := range byApplication {
		for key, o := range engines {
			if failsUsers(key, engines) {
				out[key] = o
			}
		}
	}
	return out
}

// failsUsers reports whether one of an application's engines fails several clients, and far more often than another engine does.
func failsUsers(key peer.EngineID, engines map[peer.EngineID]peer.Outcomes) bool {
	failures, requests := weigh(engines[key], 0)
	if failures < leastFailures || failures < leastShare*requests {
		return false
	}

	// An engine with hardly any requests says nothing.
	var others []float64
	for other, o := range engines {
		if failed, all := weigh(o, othersAllowance); other != key && all >= leastFailures {
			others = append(others, failed/all)
		}
	}

	// The best one is the measure, so that two engines which fail do not excuse each other.
	return len(others) == 0 || failures/requests >= timesOfOthers*slices.Min(others)
}

// weigh returns the failures and requests without what one or two clients have added: neither counts more failures than the third worst
// client has, or than allowance.
func weigh(o peer.Outcomes, allowance int) (failures, requests float64) {
	limit, excess := max(o.Worst[len(o.Worst)-1].Failures, allowance), 0
	for _, c := range o.Worst {
		excess += max(c.Failures-limit, 0)
	}
	return float64(o.Failures - excess), float64(o.Requests - excess)
}
