package seats

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// queue holds the session changes that have not been reported to the cluster yet.
type queue struct {
	moved  []fsm.SeatAt
	ended  []fsm.SessionID
	unused []fsm.SessionID
}

const (
	// maxQueue limits the queue. reconcile later finds anything that is dropped.
	maxQueue          = 100_000
	retryDelay        = time.Second // after a failure
	checkInterval     = time.Second
	reconcileInterval = 5 * time.Second
	sendTimeout       = 10 * time.Second
)

// reconcilePause returns the time between two calls of reconcile, which visits every session. Beyond 5,000 sessions it grows, so that
// the share of CPU time does not. It stays well below activeWithin, and short if usage passes are in use, which must be renewed in time.
func reconcilePause(sessions, passes int) time.Duration {
	if passes > 0 {
		return reconcileInterval
	}
	return min(max(reconcileInterval, time.Duration(sessions)*time.Millisecond), activeWithin/2)
}

// SessionEnded queues the report that a session has ended; unused means that it never started. It
// does not block.
func (a *Allocator) SessionEnded(id fsm.SessionID, unused bool) {
	a.enqueue(func(q *queue) {
		if unused {
			q.unused = append(q.unused, id)
		} else {
			q.ended = append(q.ended, id)
		}
	})
}

func (a *Allocator) enqueue(f func(*queue)) {
	a.mu.Lock()
	if len(a.queue.moved)+len(a.queue.ended)+len(a.queue.unused) < maxQueue {
		f(&a.queue)
	}
	a.mu.Unlock()
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

// Run reports the changes of sessions and keeps seats and sessions consistent, until ctx ends.
func (a *Allocator) Run(ctx context.Context) error {
	var settled time.Time
	for {
		if err := a.flush(ctx); err != nil && ctx.Err() == nil {
			a.cfg.Log.Debug().Err(err).Msg("seats cannot be given back yet")
			select {
			case <-time.After(retryDelay):
			case <-ctx.Done():
			}
		}
		if v := a.cfg.View(); a.checkReachable() && !v.Cached() {
			if err := a.renewLease(ctx, v); err != nil && ctx.Err() == nil {
				a.cfg.Log.Debug().Err(err).Msg("no seats can be leased now")
			}
			if now := a.cfg.Now(); now.Sub(settled) >= reconcilePause(len(a.open), v.SeatCount(a.now()).Usage) {
				a.reconcile(ctx)
				settled = now
			}
		}
		select {
		case <-a.wake:
		case <-cadence.Next(checkInterval):
		case <-ctx.Done():
			return nil
		}
	}
}

// flush reports the queued moves and ends of sessions to the cluster. Reports that fail are queued again. Moves are sent first, because
// only the node that has a seat can release it.
func (a *Allocator) flush(ctx context.Context) error {
	a.mu.Lock()
	q := a.queue
	a.queue = queue{}
	a.mu.Unlock()
	v := a.cfg.View()
	limited := v.SeatsLimited()
	needless := func(id fsm.SessionID) bool {
		seat := v.Seat(id)
		// There is no seat to give back. The seat is checked even without a limit, because it may remain from an earlier license.
		if seat == nil && !limited {
			return true
		}
		// A session that was opened again with the same ID keeps its seat.
		return a.cfg.Open(id) && (seat == nil || v.TakesSeats(seat.Engine))
	}
	q.ended, q.unused = slices.DeleteFunc(q.ended, needless), slices.DeleteFunc(q.unused, needless)
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	err := sendInBatches(&q.moved, func(part []fsm.SeatAt) error {
		return a.cfg.Apply(ctx, &fsm.MoveSeats{Node: a.cfg.Self, Seats: part})
	})
	for _, l := range []struct {
		ids    *[]fsm.SessionID
		unused bool
	}{{&q.ended, false}, {&q.unused, true}} {
		if err == nil {
			err = sendInBatches(l.ids, func(part []fsm.SessionID) error {
				return a.cfg.Apply(ctx, &fsm.LeaveSeats{Node: a.cfg.Self, Sessions: part, Unused: l.unused})
			})
		}
	}
	if err != nil {
		a.enqueue(func(now *queue) {
			now.moved, now.ended, now.unused = append(q.moved, now.moved...), append(q.ended, now.ended...), append(q.unused, now.unused...)
		})
	}
	return err
}

// sendInBatches sends a list in batches and removes what was received.
func sendInBatches[T any](all *[]T, send func([]T) error) error {
	for len(*all) > 0 {
		n := min(len(*all), fsm.MaxSeatItems)
		if err := send((*all)[:n:n]); err != nil {
			return err
		}
		*all = (*all)[n:]
	}
	return nil
}

// reconcile repairs differences between this node's sessions and their seats. It releases a seat without a session after the idle
// timeout, or immediately if the engine now belongs to an application that needs no seats. It also handles sessions without a seat,
// sessions whose seat is on another node, and expired usage passes.
func (a *Allocator) reconcile(ctx context.Context) {
	open := a.cfg.Sessions(a.open[:0])
	a.open = open
	byID := make(map[fsm.SessionID]*Session, len(open))
	for i := range open {
		byID[open[i].ID] = &open[i]
	}

	v := a.cfg.View() // Read the view after the sessions, so that it has their seats: a session gets its seat before it opens.
	now, limited := a.cfg.Now(), v.SeatsLimited()
	keptFor := map[string]time.Duration{} // by engine; after a restart, every seat is without a session
	empty := map[fsm.SessionID]time.Time{}
	var passes []*fsm.Seat
	for seat := range v.Seats() {
		s := byID[seat.Session]
		if s != nil {
			s.seat = seat
		}
		if seat.Node != a.cfg.Self {
			continue
		}
		if s != nil {
			if limited && v.PassEnds(seat, fsm.StampOf(now)) {
				passes = append(passes, seat)
			}
			continue
		}
		since, ok := a.orphans[seat.Session]
		if !ok {
			since = now
		}
		if _, isKnown := keptFor[seat.Engine]; !isKnown {
			keptFor[seat.Engine] = orphansKeptFor(v, seat.Engine)
		}
		if now.Sub(since) >= keptFor[seat.Engine] {
			a.SessionEnded(seat.Session, false)
		}
		empty[seat.Session] = since
	}
	a.orphans = empty

	a.fetchSeats(open)
	maps.DeleteFunc(a.fetched, func(id fsm.SessionID, _ bool) bool { return byID[id] == nil })

	ctx, cancel := context.WithTimeout(ctx, sendTimeout) // Work that is not finished in time is left for the next call.
	defer cancel()
	a.renewPasses(ctx, passes)
	if limited {
		a.requestSeats(ctx, v, open)
		a.endLeases(byID)
		a.followSessions(ctx, v, open)
	}
}

// orphansKeptFor returns how long a seat on an engine outlasts its session.
func orphansKeptFor(v fsm.View, engine string) time.Duration {
	if !v.TakesSeats(engine) {
		return 0
	}
	return fsm.SessionIdleTimeout.In(v.For(fsm.OwnerOf(v.Applications(), engine)))
}

// fetchSeats handles sessions that are open here while their seats are on another node. It moves such a seat here if the session has been
// used here since the mismatch was first noticed. After a partition, two nodes may have the same session open and their reports can
// arrive in any order, so only actual use shows where the user is. Both nodes may also hold a WebSocket, so an open connection alone
// moves a seat only once.
func (a *Allocator) fetchSeats(open []Session) {
	strays := map[fsm.SessionID]time.Time{}
	for _, s := range open {
		if s.seat == nil || s.seat.Node == a.cfg.Self {
			continue
		}
		switch since, ok := a.strays[s.ID]; {
		case !ok:
			strays[s.ID] = a.cfg.Now()
		case s.Seen.After(since), s.Busy && !a.fetched[s.ID]:
			a.fetched[s.ID] = true
			a.reportMove(s)
		default:
			strays[s.ID] = since
		}
	}
	a.strays = strays
}

// renewPasses gets the next usage pass for sessions that continue, and closes those for which there
// is none.
func (a *Allocator) renewPasses(ctx context.Context, passes []*fsm.Seat) {
	for _, seat := range passes {
		err := a.cfg.Apply(ctx, &fsm.RenewPass{Session: seat.Session, Node: a.cfg.Self})
		if fsm.IsCode(err, fsm.CodeSeat) {
			a.cfg.Log.Info().Err(err).Msg("ending a session: its usage pass has expired and no other pass is free")
			a.cfg.End(seat.Session)
		}
	}
}

const (
	activeWithin = time.Minute // no seat is requested for a session that has been idle for longer, because its user may have moved
	maxParallel  = 32
)

// requestSeats requests seats for active sessions without one.
func (a *Allocator) requestSeats(ctx context.Context, v fsm.View, open []Session) {
	var wg sync.WaitGroup
	places := make(chan struct{}, maxParallel)
	without := 0
	for _, s := range open {
		if s.seat != nil || !s.Busy && a.cfg.Now().Sub(s.Seen) > activeWithin {
			continue
		}
		if a.refusalIn(v, s) != nil {
			without++
			continue
		}
		places <- struct{}{}
		wg.Go(func() {
			defer func() { <-places }()
			if err := a.cfg.Apply(ctx, a.takeCommand(s, machineOf(v, s))); err != nil {
				a.cfg.Log.Debug().Err(err).Msg("a session has no seat yet")
			}
		})
	}
	wg.Wait()
	a.metrics.without.Set(float64(without))
}

// endLeases frees the leased seats of the sessions that have ended, or whose seat the state has by now.
func (a *Allocator) endLeases(open map[fsm.SessionID]*Session) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.lease.used, func(id fsm.SessionID, _ bool) bool { return open[id] == nil || open[id].seat != nil })
}

// reclaimAfter is how long the seats of a lost node are kept for sessions that are held or move to other nodes. The setting
// session.hold cannot be longer than this.
const reclaimAfter = 5 * time.Minute

// Reclaim runs on the central node: it releases the seats of lost nodes, until ctx ends. gone
// returns since when a node has been lost, and false if it is not.
func (a *Allocator) Reclaim(ctx context.Context, gone func(peer.ID) (time.Time, bool)) error {
	t := time.NewTicker(reconcileInterval)
	defer t.Stop()

	var byNode map[peer.ID][]fsm.SessionID
	var readAt uint64 // the last change of a seat that byNode includes
	for {
		select {
		case <-t.C:
		case <-ctx.Done():
			return nil
		}

		if v := a.cfg.View(); v.LastChange(fsm.InSeats) != readAt {
			byNode, readAt = map[peer.ID][]fsm.SessionID{}, v.LastChange(fsm.InSeats)
			for seat := range v.Seats() {
				byNode[seat.Node] = append(byNode[seat.Node], seat.Session)
			}
		}

		for node, ids := range byNode {
			if since, isGone := gone(node); !isGone || a.cfg.Now().Sub(since) < reclaimAfter {
				continue
			}

			err := sendInBatches(&ids, func(part []fsm.SessionID) error {
				return a.cfg.Apply(ctx, &fsm.LeaveSeats{Node: node, Sessions: part})
			})
			if err != nil && ctx.Err() == nil {
				a.cfg.Log.Warn().Err(err).Msg("the seats of a lost node cannot be given back yet")
			}
		}
	}
}
