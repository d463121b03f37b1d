package balancer

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// moveMemory is how long a door remembers where it moved a session. A browser sends
// half a dozen requests at a time with the old cookie; all of them must follow the
// first one to the same new engine.
const moveMemory = time.Minute

// moveKey identifies a session on an engine after a given number of moves. Without that number, two doors that move a session back
// and forth would each follow their own outdated record.
type moveKey struct {
	session session.ID
	from    peer.EngineID
	moves   uint32
}

func keyOf(b Binding) moveKey { return moveKey{b.Session, b.Engine, b.Moves} }

type move struct {
	done    chan struct{} // closed when to or problem is set
	to      Binding
	problem *page.Problem
	at      time.Time
	// nodeLost means that the whole node was lost, so the session may come back with it.
	nodeLost bool
	learned  bool // the browser has sent the new cookie
}

// Moves makes the requests of a session that lost its engine move together: the first one places
// it, and the others wait for the result and follow.
type Moves struct {
	mu   sync.Mutex
	m    map[moveKey]*move // keyed by where the session was
	ends map[moveKey]*move // keyed by where the session is now

	// entries counts those of both maps by their session's hash, so that requests of other sessions need no lock.
	entries [4096]atomic.Int32
}

func (ms *Moves) entriesOf(id session.ID) *atomic.Int32 {
	return &ms.entries[id.Tag()%uint64(len(ms.entries))]
}

// set changes the entry for key in one of the maps. A nil move deletes it. The caller must hold ms.mu.
func (ms *Moves) set(table map[moveKey]*move, key moveKey, m *move) {
	before := len(table)
	if m == nil {
		delete(table, key)
	} else {
		table[key] = m
	}
	ms.entriesOf(key.session).Add(int32(len(table) - before)) //nolint:gosec // -1, 0 or 1
}

// NewMoves returns an empty set of moves.
func NewMoves() *Moves { return &Moves{m: map[moveKey]*move{}, ends: map[moveKey]*move{}} }

// Follow applies this door's recent moves to b and returns the result. The loop ends because each step increases the move count or
// changes the session.
//
// A door that is cut off may move sessions away from healthy nodes without their users ever getting the new cookie. So Follow
// forgets a move away from a node that is no longer lost, unless the browser has sent the new cookie.
func (ms *Moves) Follow(b Binding, lost func(peer.EngineID) bool) Binding {
	for {
		ms.mu.Lock()
		m := ms.m[keyOf(b)]
		ms.mu.Unlock()
		if m == nil {
			return b
		}
		<-m.done // wait for the move in progress, which the timeouts of its queries keep short
		if m.problem != nil || m.nodeLost && !lost(b.Engine) && ms.forget(b, m) {
			return b
		}
		b = m.to
	}
}

// Concern reports whether Follow or Confirm would have an effect for b. For nearly all sessions that have not moved, it takes no lock.
func (ms *Moves) Concern(b Binding) bool {
	if ms.entriesOf(b.Session).Load() == 0 {
		return false
	}

	ms.mu.Lock()
	defer ms.mu.Unlock()
	arrival := ms.ends[keyOf(b)]
	return ms.m[keyOf(b)] != nil || arrival != nil && !arrival.learned
}

// Confirm records that the browser has sent the cookie for b.
func (ms *Moves) Confirm(b Binding) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if len(ms.ends) > 0 && ms.ends[keyOf(b)] != nil {
		ms.ends[keyOf(b)].learned = true
	}
}

// forget drops a move unless the browser has sent its new cookie. It reports whether it dropped the move.
func (ms *Moves) forget(from Binding, m *move) bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if m.learned {
		return false
	}
	ms.drop(keyOf(from), m)
	return true
}

func (ms *Moves) drop(from moveKey, m *move) {
	if ms.m[from] == m {
		ms.set(ms.m, from, nil)
	}
	if end := keyOf(m.to); ms.ends[end] == m {
		ms.set(ms.ends, end, nil)
	}
}

// Do moves a session once, however many requests call it concurrently. The first call runs place, and the others wait for its
// result. Failures are not cached. nodeLost means that this door considers the engine's node lost.
func (ms *Moves) Do(b Binding, now time.Time, nodeLost bool, place func() (Binding, *page.Problem)) (Binding, *page.Problem) {
	key := keyOf(b)
	ms.mu.Lock()
	if m := ms.m[key]; m != nil {
		ms.mu.Unlock()
		<-m.done
		return m.to, m.problem
	}
	// If place panics, the waiting requests get page.Internal.
	m := &move{done: make(chan struct{}), problem: page.Internal, at: now, nodeLost: nodeLost}
	ms.set(ms.m, key, m)
	ms.mu.Unlock()
	defer func() {
		ms.mu.Lock()
		if m.problem != nil {
			ms.set(ms.m, key, nil)
		} else {
			ms.set(ms.ends, keyOf(m.to), m)
		}
		ms.mu.Unlock()
		close(m.done)
	}()
	m.to, m.problem = place()
	return m.to, m.problem
}

// Sweep forgets the moves that are older than moveMemory.
func (ms *Moves) Sweep(now time.Time) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for key, m := range ms.m {
		if now.Sub(m.at) > moveMemory {
			ms.drop(key, m)
		}
	}
}

// ChooseMove chooses a target for a session that an operator moves away from an engine: one of among, or any other engine if among
// is empty. If no engine accepts the session, the error explains why.
func (lb *Balancer) ChooseMove(ctx context.Context, w Request, from peer.EngineID, among []peer.EngineID) (peer.EngineID, error) {
	dir := lb.cfg.Directory()
	if dir == nil {
		return "", errors.New("this node does not know the cluster yet")
	}
	// The candidates name a shared engine by its owner.
	owned := func(e peer.EngineID) peer.EngineID { return cmp.Or(dir.Routes.Owner(e.Name()), e) }
	from, among = owned(from), slices.Clone(among)
	for i, e := range among {
		among[i] = owned(e)
	}
	for _, e := range dir.Engines {
		if e.Engine == from || len(among) > 0 && !slices.Contains(among, e.Engine) {
			w.Exclude = append(w.Exclude, dir.Routes.All(e.Engine)...)
		}
	}
	if home := lb.restrictToHome(&w); home != nil {
		return lb.chooseNextHome(w, home)
	}
	f, pr := lb.candidatesFor(w)
	if pr == nil {
		if to, _, ok := lb.tryGroups(ctx, w, &f, busyEngines); ok { // never move a session to a busy or suspect engine
			return to, nil
		}
	}
	return "", errors.New(lb.whyNot(&f, w.App, from, among))
}

// whyNot explains why none of the wanted engines accepts a session that is on the engine from.
func (lb *Balancer) whyNot(f *candidateSet, set Application, from peer.EngineID, wanted []peer.EngineID) string {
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
		case !set.Has(e):
			words = "belongs to another application"
		case known:
			words = describeReason(reason)
		case f.rule != "":
			words = "is excluded by the rule " + f.rule
		default:
			words = "is not known to the node that has the session"
		}
		all = append(all, lb.cfg.Directory().EngineName(e)+" "+words)
	}
	slices.Sort(all)
	return strings.Join(all, "; ")
}

// describeReason describes why an engine refuses sessions.
func describeReason(r placement.Reason) string {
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

// DescribeRefusal describes why the target engine's agent refused a session.
func (lb *Balancer) DescribeRefusal(to peer.EngineID, f *session.Failure) string {
	name := lb.cfg.Directory().EngineName(to)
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
	return name + " " + describeReason(f.Refusal.Cause())
}
