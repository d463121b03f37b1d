package overview

import (
	"fmt"
	"maps"
	"slices"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The evidence that an engine fails its users, from the requests of the last five minutes.
const (
	leastFailures = 5
	leastShare    = 0.05 // of its requests
	mostShare     = 0.5  // above which no comparison is needed
	timesOfOthers = 3    // how much more often than on another engine of its application

	// othersAllowance is how many failures of one client always count for that other engine. It may fail all its users although it has
	// fewer than three.
	othersAllowance = 10
)

// failure is the evidence against an engine that fails its users.
type failure struct {
	peer.Outcomes
	of string // what has failed, in the plural
}

// failingEngines holds the engines that fail their users, by engineKey.
type failingEngines map[peer.EngineID]failure

// engineKey is the same for all routes to a shared engine.
func (s State) engineKey(e peer.EngineID) peer.EngineID {
	if s.Routes().Has(e.Name()) {
		return peer.MakeEngineID("", e.Name())
	}
	return e
}

// String completes a sentence about the engine.
func (f failure) String() string {
	text := fmt.Sprintf("has failed %d of %d %s in the last five minutes", f.Failures, max(f.Requests, f.Failures), f.of)
	switch f.Commonest {
	case 0:
		return text
	case peer.FaultNoResponse:
		return text + ", most often without a response"
	case peer.FaultCut:
		return text + ", most often by breaking off the response"
	case peer.FaultAbandoned, peer.FaultAbandonedData:
		return text + ", most often by taking so long that the user gave up"
	case peer.FaultDeadPage:
		return text + ", most often by closing them as the page started"
	}
	return fmt.Sprintf("%s, most often with status %d", text, f.Commonest)
}

// failingOf applies failsUsers to requests and to WebSockets. They are judged apart, because a dead page still loads its many files.
func failingOf(s State) failingEngines {
	out := failingBy(s, "WebSockets", func(e *peer.EngineLoad) peer.Outcomes { return e.Sockets })
	maps.Copy(out, failingBy(s, "requests", func(e *peer.EngineLoad) peer.Outcomes { return e.Outcomes }))
	return out
}

// failingBy compares the engines of each application by one kind of outcomes.
func failingBy(s State, kind string, outcomesOf func(*peer.EngineLoad) peer.Outcomes) failingEngines {
	parts := map[peer.EngineID][]peer.Outcomes{}
	for _, n := range s.members() {
		// The report of a lost node is obsolete.
		if p := s.Peers.Of(n.ID); p.Status.Running() {
			for i, e := range p.Load.Engines {
				key := s.engineKey(peer.MakeEngineID(n.ID, e.Name))
				parts[key] = append(parts[key], outcomesOf(&p.Load.Engines[i]))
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
				out[key] = failure{o, kind}
			}
		}
	}
	return out
}

// engineAddress returns an engine's host and port in parentheses, or "" if no node reports them.
func (s State) engineAddress(e peer.EngineID) string {
	for _, route := range s.Routes().All(e) {
		if reported, _ := s.Peers.Of(route.Node()).Load.Engine(e.Name()); reported.Address != "" {
			return " (" + reported.Address + ")"
		}
	}
	return ""
}

// failsUsers reports whether one of an application's engines fails several clients, and either most requests or far more than another
// engine does. It alone decides which engines are called failing.
func failsUsers(key peer.EngineID, engines map[peer.EngineID]peer.Outcomes) bool {
	failures, requests := weigh(engines[key], 0)
	if failures < leastFailures || failures < leastShare*requests {
		return false
	}

	// If most requests fail, no comparison is needed, because a deployment may have broken all engines. Abandoned long polls look the
	// same in a quiet application, so they still need one.
	mayBePolls := engines[key].Commonest == peer.FaultAbandonedData
	if failures > mostShare*requests && !mayBePolls {
		return true
	}

	// An engine with hardly any requests says nothing.
	var others []float64
	for other, o := range engines {
		if failed, all := weigh(o, othersAllowance); other != key && all >= leastFailures {
			others = append(others, failed/all)
		}
	}

	if len(others) == 0 {
		return !mayBePolls
	}

	// The best one is the measure, so that two engines which fail do not excuse each other.
	return failures/requests >= timesOfOthers*slices.Min(others)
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

// EngineFailure says how an engine of this node fails its users, as the end of a sentence. It returns "" if the engine does not.
func (h *Service) EngineFailure(name string) string {
	s := h.State(h.Backend.View())
	if f, fails := s.failing()[s.engineKey(peer.MakeEngineID(s.Self, name))]; fails {
		return f.String()
	}
	return ""
}
