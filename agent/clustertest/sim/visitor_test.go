package sim

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// visitor simulates a user's browser and the agents that act for it. It holds several sessions, and retries each command until its
// result is known.
type visitor struct {
	run   *seatRun
	i     int
	rng   *rand.Rand
	known uint64 // the last revision that it has seen
	open  []seatedSession
}

// seatedSession is a session with a seat, and the node that has it.
type seatedSession struct {
	n    int // the session's number in the ledger
	node peer.ID
}

const (
	users       = 400
	documents   = 40
	maxSessions = 6 // sessions of a visitor
)

// work acts until all operations are done, a violation is found, or ctx ends.
func (v *visitor) work(ctx context.Context) {
	s := v.run
	for s.left.Load() > 0 && !s.failed() && pause(ctx, burst-time.Since(s.began)%burst) {
		s.left.Add(-int64(v.act()))
	}
}

// act performs one random action and returns the number of seats involved.
func (v *visitor) act() int {
	what := v.rng.IntN(100)
	switch {
	case what >= 99:
		return v.lease()
	case what >= 94:
		return v.manage()
	case len(v.open) == 0, len(v.open) < maxSessions && what < 75:
		return v.take()
	case what >= 91:
		return v.move()
	case what >= 87:
		return v.renew()
	}
	return v.leave()
}

// propose retries a command with the same ID through random nodes until its result is known. One in twenty is also sent through
// a second node at the same time.
func (v *visitor) propose(c fsm.Command) fsm.Result {
	p := fsm.Proposal{Known: max(v.known, 1), Actor: fsm.Actor{Kind: fsm.ActorNode, ID: "a"}, Command: c}
	binary.BigEndian.PutUint64(p.ID[:], v.rng.Uint64())
	binary.BigEndian.PutUint64(p.ID[8:], v.run.values.Add(1))
	var all sync.WaitGroup
	defer all.Wait()
	if v.rng.IntN(20) == 0 {
		if l := v.any(); l != nil {
			all.Go(func() { v.once(l, p) })
		}
	}
	for {
		if l := v.any(); l != nil {
			if r, ok := v.once(l, p); ok {
				v.known = max(v.known, r.Revision)
				return r
			}
		}
		if !pause(v.run.ctx, 200*time.Millisecond) {
			return fsm.Result{Code: fsm.CodeState, Message: "the run is over"}
		}
	}
}

// once proposes a command once. It returns false if the outcome is unknown, for example because the process died.
func (v *visitor) once(l *process, p fsm.Proposal) (fsm.Result, bool) {
	r, err := l.store.Apply(context.Background(), p)
	if _, refused := refusal(err); err != nil && !refused || l.dead.Load() {
		return r, false
	}
	v.run.ledger.addResult(result{r.Revision, command{p.ID, r.Code}})
	return r, true
}

func (v *visitor) any() *process { return pickOne(v.rng, v.run.nodes).live.Load() }

func (v *visitor) node() peer.ID { return pickOne(v.rng, v.run.nodes).id }

// user picks one of a few hundred users and one of that user's documents. Every fourth visit is anonymous.
func (v *visitor) user() (user, document string) {
	n := v.rng.IntN(users)
	document = fmt.Sprintf("d%d", (n+v.rng.IntN(3))%documents)
	if v.rng.IntN(4) == 0 {
		return "", document
	}
	return fmt.Sprintf("u%d", n), document
}

// take requests a seat for a new session. One in twenty granted seats is released unused, as if its session had never begun.
func (v *visitor) take() int {
	b := v.run.ledger
	user, document := v.user()
	machine := "10.1.0." + user
	if user == "" || v.rng.IntN(20) == 0 {
		machine = fmt.Sprintf("10.2.0.%d", v.rng.IntN(users))
	}
	s := seatedSession{b.addSession(v.rng.Uint64()), v.node()}
	r := v.propose(&fsm.TakeSeat{Session: b.id(s.n), Node: s.node, Engine: "builtin", User: user, Document: document, Machine: machine})
	if r.Code != "" {
		b.gone(r.Revision, s)
		b.count("refused", 1)
		return 1
	}
	b.seated(r.Revision, s)
	b.count("granted", 1)
	if v.rng.IntN(20) == 0 {
		v.leaves(true, s)
		return 2
	}
	v.open = append(v.open, s)
	return 1
}

// leave ends some sessions that are on one node.
func (v *visitor) leave() int {
	v.rng.Shuffle(len(v.open), func(i, k int) { v.open[i], v.open[k] = v.open[k], v.open[i] })
	node := v.open[0].node
	var here []seatedSession
	v.open = slices.DeleteFunc(v.open, func(s seatedSession) bool {
		if s.node != node || len(here) > 0 && v.rng.IntN(5) == 0 {
			return false
		}
		here = append(here, s)
		return true
	})
	v.leaves(false, here...)
	return len(here)
}

// leaves releases the seats of sessions that are all on one node.
func (v *visitor) leaves(unused bool, all ...seatedSession) {
	b := v.run.ledger
	b.leaving(all...)
	r := v.propose(&fsm.LeaveSeats{Node: all[0].node, Sessions: b.ids(all), Unused: unused})
	b.gone(r.Revision, all...)
	b.count("released", len(all))
}

func (v *visitor) leaveAll() {
	for len(v.open) > 0 {
		v.leave()
	}
}

// move moves all sessions to one node. In half of the cases, the old node then reports that they have ended.
func (v *visitor) move() int {
	b, to := v.run.ledger, v.node()
	c := &fsm.MoveSeats{Node: to}
	before := slices.Clone(v.open)
	b.leaving(v.open...)
	for i, s := range v.open {
		c.Seats = append(c.Seats, fsm.SeatAt{Session: b.id(s.n), Engine: "builtin"})
		v.open[i].node = to
	}
	r := v.propose(c)
	b.seated(r.Revision, v.open...)
	b.count("moved", len(v.open))
	if old := before[0]; old.node != to && v.rng.IntN(2) == 0 {
		v.propose(&fsm.LeaveSeats{Node: old.node, Sessions: b.ids(before)})
	}
	return 0
}

// renew takes the next pass for a session that has one.
func (v *visitor) renew() int {
	s := pickOne(v.rng, v.open)
	r := v.propose(&fsm.RenewPass{Session: v.run.ledger.id(s.n), Node: s.node})
	if r.Code == fsm.CodeNotFound {
		v.run.fail("a session on %s has no seat there: %v", s.node, r.Err())
	}
	v.run.ledger.count("renewed", 1)
	return 1
}

// manage performs a random operator action.
func (v *visitor) manage() int {
	user, document := v.user()
	kind, what := fsm.SeatDocument, v.rng.IntN(20)
	if v.rng.IntN(2) == 0 {
		kind, document = fsm.SeatNamed, ""
	}
	switch {
	case what == 0:
		v.propose(&fsm.FreeDocument{Document: fmt.Sprintf("d%d", v.rng.IntN(documents))})
		v.run.ledger.count("documents freed", 1)
	case what < 10:
		v.propose(&fsm.AssignSeat{Kind: kind, User: user, Document: document})
		v.run.ledger.count("assigned", 1)
	default:
		v.propose(&fsm.ReleaseSeat{Kind: kind, User: user, Document: document})
		v.run.ledger.count("taken away", 1)
	}
	return 1
}

// lease sets the number of seats that a node has leased to a random value.
func (v *visitor) lease() int {
	v.propose(&fsm.LeaseSeats{
		Node: v.node(), Session: v.rng.IntN(30), Usage: v.rng.IntN(30), For: time.Duration(v.rng.IntN(25*60)) * time.Minute,
	})
	v.run.ledger.count("leased", 1)
	return 1
}
