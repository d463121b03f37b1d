package balancer

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// A session that has lost its engine may have requests waiting at several doors, and each of them chooses a new engine. So every
// door proposes its choice to the session's arbiter, an agent that all doors derive from the session ID. The first proposal wins.
// The same applies to the first requests with a new client key.

// arbiterTimeout limits the wait for an arbiter. It is much longer than that of a placement query, because a late response can split
// a session, and the machines are busiest when all sessions of a lost node move at once.
const arbiterTimeout = session.CallTimeout

// maxProposals limits the proposals that an arbiter remembers.
const maxProposals = 1 << 16

// Proposal is the engine that a door has chosen for a session that moves, or for a new client key.
type Proposal struct {
	From  peer.EngineID `json:"from"`
	Moves uint32        `json:"moves"` // including this one
	To    peer.EngineID `json:"to"`
}

// arbiter remembers the first proposal for each move. The zero value is ready to use.
type arbiter struct {
	mu    sync.Mutex
	first map[moveKey]acceptedMove
}

type acceptedMove struct {
	to peer.EngineID
	at time.Time
}

// decide returns the engine of the first proposal for the same move.
func (a *arbiter) decide(id session.ID, p Proposal, now time.Time) peer.EngineID {
	a.mu.Lock()
	defer a.mu.Unlock()
	key := moveKey{id, p.From, p.Moves}
	if m, ok := a.first[key]; ok {
		return m.to
	}
	if a.first == nil {
		a.first = map[moveKey]acceptedMove{}
	}
	if len(a.first) >= maxProposals {
		for other := range a.first {
			delete(a.first, other)
			break
		}
	}
	a.first[key] = acceptedMove{p.To, now}
	return p.To
}

func (a *arbiter) sweep(now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.first, func(_ moveKey, m acceptedMove) bool { return now.Sub(m.at) > moveMemory })
}

// arbiterOf returns an engine of the node that decides between the proposals for a session. It ignores load and this door's own
// checks, because those differ between doors.
func arbiterOf(id session.ID, p Proposal, engines []placement.Candidate, app Application) peer.EngineID {
	// Doors learn of a loss at different times, so the node that the session leaves is never a candidate.
	cs := slices.DeleteFunc(slices.Clone(engines), func(c placement.Candidate) bool {
		return c.Status != peer.StatusAlive || c.Engine.Node() == p.From.Node() || !app.Has(c.Engine)
	})
	if len(cs) == 0 { // the session moves between the engines of one node
		return p.To
	}
	placement.Rendezvous(id[:], cs)
	return cs[0].Engine
}

// agree returns b with the engine that another door has already chosen for the same move, if that engine is in f. It returns b
// unchanged if the arbiter does not respond.
func (lb *Balancer) agree(ctx context.Context, w Request, f *candidateSet, b Binding) Binding {
	p := Proposal{From: w.Left.From, Moves: w.Moves, To: b.Engine}
	first, arbiter := lb.propose(ctx, w, p)
	// A key names no engine that it leaves. So its arbiter may be the lost node, or may remember a choice that has failed since.
	if w.Open == session.OpenKey && !f.contains(first) {
		p.From = cmp.Or(first, arbiter)
		first, _ = lb.propose(ctx, w, p)
	}
	if first == b.Engine || !f.contains(first) {
		return b
	}
	lb.Undo(b)
	lb.release(w.Session, b.Engine)
	b.Engine, b.Decided = first, 0
	return b
}

// propose returns the engine of the first proposal, or "" if the arbiter does not tell, and an engine of the arbiter.
func (lb *Balancer) propose(ctx context.Context, w Request, p Proposal) (first, arbiter peer.EngineID) {
	arbiter = arbiterOf(w.Session, p, lb.cfg.Directory().Engines, w.App)
	if arbiter.Node() == lb.cfg.Self {
		return lb.arbiter.decide(w.Session, p, lb.cfg.Now()), arbiter
	}
	ctx, cancel := context.WithTimeout(ctx, arbiterTimeout)
	defer cancel()
	r, err := lb.queryOrRelay(ctx, arbiter.Node(), Query{Session: w.Session.String(), Proposal: &p})
	if err != nil {
		lb.cfg.OnArbiterFailure()
		return "", arbiter
	}
	return r.MovesTo, arbiter
}
