package door

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// NotMovedError explains why a session was not moved. None of its connections were closed.
type NotMovedError struct {
	Text string
	Gone bool // there is no such session here
}

func (e *NotMovedError) Error() string { return e.Text }

func notMoved(format string, args ...any) error {
	return &NotMovedError{Text: fmt.Sprintf(format, args...)}
}

// engineName returns NODE/ENGINE with the node's name instead of its ID.
func (d *Door) engineName(id peer.EngineID) string { return d.nodeName(id.Node()) + "/" + id.Name() }

// whyNot explains why none of the wanted engines accepts a session that is on the engine from.
func (d *Door) whyNot(f *candidateSet, set *Settings, from peer.EngineID, wanted []peer.EngineID) string {
	if len(wanted) == 0 {
		delete(f.closed, from) // it does not matter whether the current engine accepts sessions
		why := f.closed.String()
		switch {
		case f.rule != "":
			return "the rule " + f.rule + " excludes all other engines for the session"
		case why == "":
			return "there is no other engine for the session"
		}
		return "no other engine accepts the session: " + why
	}
	var all []string
	for _, e := range wanted {
		words := ""
		switch reason, known := f.closed[e]; {
		case e == from:
			words = "already has the session"
		case !set.has(e):
			words = "belongs to another application"
		case known:
			words = closedWords(reason)
		case f.rule != "":
			words = "is excluded by the rule " + f.rule
		default:
			words = "is not known to the node that has the session"
		}
		all = append(all, d.engineName(e)+" "+words)
	}
	slices.Sort(all)
	return strings.Join(all, "; ")
}

// closedWords describes why an engine refuses sessions.
func closedWords(r placement.Reason) string {
	switch r {
	case placement.NodeDraining:
		return "is draining"
	case placement.NodeStandby:
		return "is on standby"
	case placement.Full:
		return "is full"
	case placement.Busy, placement.Unhealthy, placement.CircuitOpen:
		return "is not responding correctly"
	case placement.Dead:
		return "is not running"
	}
	return "is unreachable"
}

// refusedWords describes why the target engine's agent refused a session.
func (d *Door) refusedWords(to peer.EngineID, f *session.Failure) string {
	name := d.engineName(to)
	switch {
	case f.Seat != nil:
		return "the session has no license seat and cannot get one: " + f.Seat.Text
	case f.Refusal == session.RefusedNoSeat:
		return "the session has no license seat and cannot get one"
	case f.Refusal == session.RefusedOtherUser:
		return "the session began before sign-in was required, so it can only be ended"
	case f.Refusal == session.RefusedEnded:
		return "the session has reached session.max_life"
	case f.Refusal == session.RefusedNotHere:
		return name + " does not exist"
	}
	return name + " " + closedWords(f.Refusal.Cause())
}
