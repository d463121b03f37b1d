package history

import (
	"slices"
	"time"
)

// Moved summarizes what happened to the sessions in a run in which exactly one node was lost. A session's door is the last one that
// it used before the loss.
type Moved struct {
	Sessions int // sessions that were served before the loss
	Owned    int // sessions that the lost node owned
	Moved    int // those of Owned that another engine has served since
	Touched  int // sessions with another owner and another door that failed or moved anyway

	// Sorted times from the loss until another engine first served a session of the lost node. Elsewhere covers users of other
	// doors. AtItsDoor covers users of the lost node's door, who must first notice the failure themselves.
	Elsewhere, AtItsDoor []time.Duration
	// Waited covers both groups, but is measured from the session's first attempt at a working door, or from the loss if that
	// attempt was already in flight.
	Waited []time.Duration

	OnWire int // requests and messages that failed on the way to the lost node's engine
	ByDoor int // those that failed because the user was at the lost door
	Failed int // those that failed for neither reason

	Sockets int // WebSockets that broke, and led to the lost node or through its door
	Opened  int // those of Sockets that are in use again
}

// MovedBy summarizes the operations of a run in which l was the only loss.
func MovedBy(ops []Op, l Loss, limits Limits) Moved {
	e := newEvidence(ops, Input{Losses: []Loss{l}, Limits: limits})
	var m Moved
	_, failures := e.requests()
	for _, f := range failures {
		switch {
		case f.Node == l.Node && f.Excuse != "":
			m.ByDoor++
		case f.Excuse != "":
			m.OnWire++
		default:
			m.Failed++
		}
	}
	for _, s := range e.sessions {
		m.session(e, s, l)
	}
	for _, all := range [][]time.Duration{m.Elsewhere, m.AtItsDoor, m.Waited} {
		slices.Sort(all)
	}
	return m
}

// session adds one session's operations to the summary.
func (m *Moved) session(e *evidence, s []*Op, l Loss) {
	first := slices.IndexFunc(s, func(o *Op) bool { return o.End >= l.At })
	if first < 0 {
		first = len(s)
	}
	var last *Op // the last operation that succeeded before the loss
	for _, o := range s[:first] {
		if o.Outcome == OK {
			last = o
		}
	}
	if last == nil {
		return
	}
	m.Sessions++
	owner, door := last.Value, s[first-1].Node
	m.socket(s[first:], last, l)
	if owner != l.Node {
		if door != l.Node && touched(s[first:], owner, l) {
			m.Touched++
		}
		return
	}
	m.Owned++
	i := slices.IndexFunc(s[first:], func(o *Op) bool { return o.Outcome == OK && o.Value != l.Node })
	if i < 0 {
		return
	}
	m.Moved++
	took := s[first+i].End - l.At
	if door == l.Node || slices.ContainsFunc(s[first:first+i], func(o *Op) bool { return o.Node == l.Node }) {
		m.AtItsDoor = append(m.AtItsDoor, took)
	} else {
		m.Elsewhere = append(m.Elsewhere, took)
	}
	if d, _ := e.served(s, l); d >= 0 {
		m.Waited = append(m.Waited, d)
	}
}

// socket counts the session's WebSocket if it broke with the loss.
func (m *Moved) socket(since []*Op, last *Op, l Loss) {
	if last.Kind != Message || last.Value != l.Node && last.Node != l.Node {
		return
	}
	broke := slices.IndexFunc(since, func(o *Op) bool { return o.Outcome != OK })
	if broke < 0 {
		return
	}
	m.Sockets++
	if slices.ContainsFunc(since[broke:], func(o *Op) bool { return o.Kind == Message && o.Outcome == OK && o.Detail != Opened }) {
		m.Opened++
	}
}

// touched reports whether a session that was unrelated to the lost node failed or moved. Requests that it later sent to the lost
// door are ignored.
func touched(since []*Op, owner string, l Loss) bool {
	return slices.ContainsFunc(since, func(o *Op) bool {
		return o.Node != l.Node && (o.Outcome != OK || o.Value != owner)
	})
}

// Kept summarizes the sessions of a surviving node while other nodes were lost.
type Kept struct {
	Sessions int           // sessions that the node owned at the start
	Asked    int           // their requests at the node's own door
	Failed   int           // those requests that failed
	Last     time.Duration // when the last of the Asked requests was answered
	Left     int           // sessions of this node that another node has answered since
	Taken    int           // sessions of lost nodes that this node has answered since
}

// KeptBy summarizes the requests of node's sessions at its own door after since.
func KeptBy(ops []Op, node string, since time.Duration) Kept {
	e := newEvidence(ops, Input{Losses: []Loss{}})
	var k Kept
	for _, s := range e.sessions {
		owner := ""
		left, taken := false, false
		for _, o := range s {
			switch {
			case o.Begin < since:
				if o.Outcome == OK {
					owner = o.Value
				}
				continue
			case o.Outcome == OK && owner == node && o.Value != node:
				left = true
			case o.Outcome == OK && owner != node && o.Value == node:
				taken = true
			}
			if owner == node && o.Node == node {
				k.Asked++
				if o.Outcome != OK {
					k.Failed++
				} else {
					k.Last = max(k.Last, o.End)
				}
			}
		}
		if owner == node {
			k.Sessions++
		}
		if left {
			k.Left++
		}
		if taken {
			k.Taken++
		}
	}
	return k
}
