package history

import (
	"fmt"
	"slices"
	"time"
)

// afterKill is how long a door may keep sending to a killed node. It is short, because connections are refused immediately.
const afterKill = 100 * time.Millisecond

// requests checks that the only failed requests were in flight to a lost node.
func (e *evidence) requests() (verdict, []Failure) {
	v := verdict{Verdict{Name: VerdictRequests}}
	var failures []Failure
	for _, o := range e.ops {
		if o.Kind != Request && o.Kind != Message {
			continue
		}
		v.Checked++
		if o.Outcome == OK {
			continue
		}
		f := Failure{Op: *o, Excuse: e.excuse(o)}
		failures = append(failures, f)
		if f.Excuse != "" {
			v.Excused++
			continue
		}
		v.violation(o.String())
	}
	return v, failures
}

// excuse returns the node loss that explains a failed request, or "" if none does. A request travels from the user to a door, and
// from there to the session's owner.
func (e *evidence) excuse(o *Op) string {
	for _, l := range e.losses {
		switch {
		case l.Node == o.Node && e.doorLost(l, o):
			return fmt.Sprintf("its door %s was %s", o.Node, l.Kind)
		case l.Node == o.Owner && o.Owner != o.Node && e.wireLost(l, o):
			return fmt.Sprintf("on the wire to %s when that was %s", o.Owner, l.Kind)
		case o.Owner == "" && e.wireLost(l, o):
			return fmt.Sprintf("it had no owner yet, and %s was %s", l.Node, l.Kind)
		case l.Node != o.Owner && e.moving(o) && e.wireLost(l, o):
			return fmt.Sprintf("%s was lost, and it may have been moved to %s when that was %s", o.Owner, l.Node, l.Kind)
		case l.Kind == LossDrained && o.Kind == Message && (l.Node == o.Owner || l.Node == o.Node) && l.overlaps(o.Begin, o.End, 0):
			return fmt.Sprintf("%s was drained, and closed it", l.Node)
		case e.relayed(o) && e.wireLost(l, o):
			return fmt.Sprintf("opened while %s was not reached, it may lead through %s, which was %s", o.Owner, l.Node, l.Kind)
		}
	}
	if e.beyondTolerance(o.Begin, o.End) {
		return "more nodes were lost than the cluster survives"
	}
	return ""
}

// moving reports whether the node that owned o's session was killed, paused or cut off during o, so that the doors may have been moving
// the session to another node.
func (e *evidence) moving(o *Op) bool {
	return o.Owner != "" && slices.ContainsFunc(e.losses, func(l Loss) bool {
		return l.Node == o.Owner && l.is(LossKilled, LossPaused, LossCut) && l.overlaps(o.Begin, o.End, 0)
	})
}

// relayed reports whether a message's WebSocket was opened while its owner was lost. A door that cannot reach the owner relays through
// a third node, and the WebSocket keeps that route.
func (e *evidence) relayed(o *Op) bool {
	if o.Kind != Message || o.Owner == o.Node {
		return false
	}
	var opened *Op
	for _, s := range e.sockets[o.Key] {
		if s.End <= o.Begin {
			opened = s
		}
	}
	return opened != nil && slices.ContainsFunc(e.losses, func(l Loss) bool {
		return l.Node == o.Owner && l.overlaps(opened.Begin, opened.End, e.in.Limits.Settle)
	})
}

// doorLost reports whether the loss of o's door can explain its failure. A door that is only cut off must still serve its local
// sessions.
func (e *evidence) doorLost(l Loss, o *Op) bool {
	if !l.overlaps(o.Begin, o.End, e.in.Limits.Settle) {
		return false
	}
	return l.is(LossKilled, LossPaused) || l.is(LossCut) && o.Owner != o.Node
}

// wireLost reports whether o was in flight at the time of the loss, or was sent before the doors could have detected it.
func (e *evidence) wireLost(l Loss, o *Op) bool {
	known := afterKill
	switch {
	case l.Kind == LossShaky && o.Kind == Message:
		// Doors notice the node's silence with a delay, so messages may still fail for that long after the fault.
		known = l.over() - l.At + e.in.Limits.Detect
	case l.Kind == LossRestarted, l.Kind == LossShaky, l.Kind == LossStarved:
		known = l.over() - l.At
	case l.is(LossPaused, LossCut):
		known = e.in.Limits.Detect
	}
	return l.is(LossKilled, LossPaused, LossCut) && o.Begin <= l.At+known && o.End >= l.At
}

// moves checks that a session changes its owner only if the owner or the door was lost, and that a lost node's sessions are served
// again in time.
func (e *evidence) moves() (verdict, []Figure) {
	v := verdict{Verdict{Name: VerdictMoves}}
	var took []time.Duration
	moved := 0
	for _, s := range e.sessions {
		var last *Op // the last operation that succeeded
		for _, o := range s {
			if o.Outcome != OK {
				continue
			}
			if o.Value == "" {
				v.violation("it does not say who answered: " + o.String())
				continue
			}
			if last == nil {
				v.Checked++
			} else if last.Value != o.Value {
				moved++
				if !e.mayMove(last, o) {
					v.violation(fmt.Sprintf("session %s left %s without a loss: %s; then %s", o.Key, last.Value, last, o))
				}
			}
			last = o
		}
		for _, l := range e.losses {
			d, why := e.served(s, l)
			if why != "" {
				v.violation(why)
			}
			if d >= 0 {
				took = append(took, d)
			}
		}
	}
	slices.Sort(took)
	figures := []Figure{{"sessions that moved", "", float64(moved)}, {"sessions of lost nodes that asked again", "", float64(len(took))}}
	for _, q := range []struct {
		name string
		of   float64
	}{{"median", 0.5}, {"99th percentile", 0.99}, {"longest", 1}} {
		if len(took) > 0 {
			at := took[min(len(took)-1, int(q.of*float64(len(took))))]
			figures = append(figures, Figure{"until the session of a lost node was served: " + q.name, "s", at.Seconds()})
		}
	}
	return v, figures
}

// mayMove reports whether a loss explains that b was answered by another node than a.
func (e *evidence) mayMove(a, b *Op) bool {
	return slices.ContainsFunc(e.losses, func(l Loss) bool {
		mine := l.Node == a.Value || l.Node == b.Node && l.Kind != LossDrained
		return mine && l.overlaps(a.Begin, b.End, e.in.Limits.Settle)
	})
}

// served returns how long a session of the lost node waited for a response, counted from its first attempt at a working door, or
// from the loss if that attempt was in flight. It excludes attempts at lost doors, and those that failed while another node's link
// was shaky. took is -1 if there was no such attempt, and why describes any violation.
func (e *evidence) served(s []*Op, l Loss) (took time.Duration, why string) {
	if l.Kind == LossDrained || l.Kind == LossRestarted {
		return -1, ""
	}
	if l.Kind == LossShaky {
		return -1, "" // the node is still running, so its sessions need not move
	}
	limit := e.in.Limits.Move
	if l.is(LossPaused, LossCut) { // This includes an unknown loss, such as a black hole, whose sessions may be held.
		limit = e.in.Limits.MoveHung
	}
	if l.Kind == LossStarved {
		limit *= 2
	}
	var first *Op
	var elsewhere time.Duration // time spent on attempts that do not count as waiting
	owner := ""
	for _, o := range s {
		gone := false
		switch {
		case o.Outcome == OK && o.End < l.At:
			owner = o.Value
			continue
		case o.End < l.At || owner != l.Node:
			continue
		case first == nil && o.Begin > l.over():
			return -1, "" // the session sent nothing while the node was lost
		case e.doorGone(o):
			gone = true
		case first == nil:
			first = o
		}
		if first == nil {
			if o.Outcome == OK {
				return -1, "" // the session's lost door recovered and served it, so there is no wait to measure
			}
			continue
		}
		if gone || o.Outcome != OK && e.shakyBeside(l.Node, o.Begin, o.End) {
			// This attempt went to a lost door, or may have gone to another faulty node, so its time is not counted as waiting.
			elsewhere += o.End - o.Begin
		}
		if o.Outcome != OK {
			continue
		}
		took = o.End - max(first.waiting(), l.At) - elsewhere
		if e.shaky(o.Value, first.waiting(), o.End) {
			limit *= 2 // the session's new node was faulty too, so allow a second failover
		}
		if took > limit && !e.beyondTolerance(first.waiting(), o.End) {
			why = fmt.Sprintf("session %s of %s (%s) was served again after %s: %s; then %s",
				o.Key, l.Node, l.Kind, took.Round(time.Millisecond), first, o)
		}
		return took, why
	}
	if first != nil && e.end-max(first.waiting(), l.At)-elsewhere > limit {
		return -1, fmt.Sprintf("session %s of %s (%s) was never served again: %s", first.Key, l.Node, l.Kind, first)
	}
	return -1, ""
}

// shaky reports whether node had an unreliable link at any time in [begin, end].
func (e *evidence) shaky(node string, begin, end time.Duration) bool {
	return slices.ContainsFunc(e.losses, func(l Loss) bool {
		return l.Node == node && l.Kind == LossShaky && l.overlaps(begin, end, 0)
	})
}

// shakyBeside is like shaky, for any node other than lost.
func (e *evidence) shakyBeside(lost string, begin, end time.Duration) bool {
	return slices.ContainsFunc(e.losses, func(l Loss) bool { return l.Node != lost && e.shaky(l.Node, begin, end) })
}

// waiting returns the time at which the user began to wait for the operation.
func (o *Op) waiting() time.Duration { return max(o.Begin, o.Sent) }

// doorGone reports whether o's door was lost when o began, or while it was in progress.
func (e *evidence) doorGone(o *Op) bool {
	return slices.ContainsFunc(e.losses, func(l Loss) bool { return l.Node == o.Node && e.doorLost(l, o) })
}
