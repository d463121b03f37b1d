package overview

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func (s State) engineWarnings(n api.Node, load peer.Load) []api.Warning {
	var out []api.Warning
	for _, e := range n.Engines {
		object := api.WarningObject{Kind: "engine", Name: n.Name + "/" + e.Name}
		what, drain := "engine "+e.Name+" on node "+n.Name, "usher node drain "+n.Name+" --engine "+e.Name
		if e.Shared { // The warning must stay the same if the owner changes.
			object.Name, what, drain = e.Name, "engine "+e.Name, "usher node drain --engine "+e.Name
		}

		reported, _ := load.Engine(e.Name)
		if ends := reported.CertificateEnds; ends != 0 {
			out = append(out, NewWarning(api.WarnCertificateEnds, object,
				"the certificate of "+what+" is valid only until "+time.Unix(ends, 0).UTC().Format(TimeFormat),
				"renew it on the server, which gets no users without a valid one"))
		}

		failed, failsUsers := s.failing()[s.engineKey(e.ID)]
		warn := func(code, is, next string) {
			if failsUsers && !e.Failing { // It gets no other warning that says so.
				is += ", and " + failed.String()
			}
			out = append(out, NewWarning(code, object, what+s.engineAddress(e.ID)+" "+is, next))
		}
		if e.Failing {
			warn(api.WarnEngineFailing, "passes its health probe, but "+failed.String(),
				"check the engine's log"+s.ifSpared(e, "; to keep new users away, run "+drain))
		}

		// Only a person can tell a hung engine from one that is computing.
		ifHung := "; if it is hung, move its users with " + drain + " --move, and activate it again after the repair"
		isTripped := reported.Tripped || e.Shared && s.Routes().IsTripped(e.Name)
		switch {
		case e.Health == peer.Unhealthy && isTripped:
			warn(api.WarnEngineUnhealthy, "is unhealthy: it does not respond to requests",
				"usher engine list shows its errors, and where its circuit is open"+s.ifSpared(e, ifHung))
		case e.Busy:
			cause, next := saturationText(peer.SignalProbe)
			warn(api.WarnEngineUnhealthy, "is busy: "+cause, next+s.ifSpared(e, ifHung))
		case e.Health == peer.Dead || e.Health == peer.Unhealthy:
			warn(api.WarnEngineUnhealthy, "is "+string(e.Health), "usher node show "+n.Name+" shows the result of the last health probe")
		case reported.Usage.Lasting:
			cause, next := saturationText(reported.Usage.Signal)
			if reported.Usage.Signal == peer.SignalProbe {
				next += s.ifSpared(e, ifHung)
			}
			warn(api.WarnEngineSaturated, "is saturated: "+cause, next)
		}
	}
	return out
}

// ifSpared returns the advice to drain e if another engine could serve its users, and otherwise "".
func (s State) ifSpared(e api.Engine, advice string) string {
	isSpare := func(other api.Engine) bool {
		isActive := other.NodeState == peer.StateActive && other.State != peer.StateDraining
		isSibling := other.ID != e.ID && other.Application == e.Application
		return isSibling && isActive && other.Condition() == api.ConditionHealthy
	}
	if slices.ContainsFunc(s.Nodes(), func(n api.Node) bool { return slices.ContainsFunc(n.Engines, isSpare) }) {
		return advice
	}
	return ""
}

func saturationText(signal peer.Signal) (cause, next string) {
	next = "find out what keeps it busy, or add engines"
	switch signal {
	case peer.SignalMemory:
		return "its machine has less free memory than placement.memory_reserve", "free some memory, add nodes, or lower that setting"
	case peer.SignalProbe:
		return "it does not respond to health probes in time", next
	case peer.SignalProcess:
		return "its process uses all the CPU time available to it", next
	}
	return "it reports full load", next
}
