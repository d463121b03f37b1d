package consensus

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/base/logs"
)

// leadership begins and ends the terms in which this node is the leader, and runs the leader's work in them. Its goroutine follows
// Raft's notifications, and starts two more for each term: one prepares the term and keeps its time, and one paces its heartbeats.
//
// A term's context is canceled before the next term begins. A term is ready only once all entries of earlier terms are applied here,
// so the leader's work never sees an outdated state.
type leadership struct {
	local       *replica
	gate        *entryGate
	replication *replication
	handover    *handover
	clock       *clock
	apply       applyFunc

	notify  chan bool // Raft sends true when this node has won leadership, and false when it has lost it
	changes prometheus.Counter
}

// Lead calls fn each time this node becomes leader, once all entries of earlier terms have been applied locally. fn's context is
// canceled when leadership is lost, and calls never overlap. If fn returns while the term lasts, it is called again. An error is
// logged, and delays that by a second. Lead returns when ctx ends.
func (l *leadership) Lead(ctx context.Context, fn func(ctx context.Context, term uint64) error) error {
	for ctx.Err() == nil {
		changed := l.local.terms.changed.listen()
		t := l.local.terms.now()
		if t.ctx == nil {
			select {
			case <-changed:
				continue
			case <-ctx.Done():
				return nil
			case <-l.local.life.stop:
				return nil
			}
		}
		l.serveTerm(ctx, t, fn)
	}
	return nil
}

// serveTerm calls fn once the term is ready. If fn fails, it pauses so that Lead does not call it again at once.
func (l *leadership) serveTerm(ctx context.Context, t term, fn func(context.Context, uint64) error) {
	tctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t.ctx, cancel)()

	select {
	case <-t.ready:
	case <-tctx.Done():
		return
	}

	if err := fn(tctx, t.number); err != nil && tctx.Err() == nil {
		l.local.log.Error().Func(logs.Notify("central work")).Err(err).Uint64(logs.Term, t.number).Msg("the central node's work ended early")
		pause(tctx, time.Second)
	}
}

// run begins and ends a term whenever Raft reports that this node has won or lost leadership, until the store has closed.
func (l *leadership) run() {
	for {
		select {
		case leads := <-l.notify:
			l.changeTerm(leads)
		case <-l.local.life.stop:
			l.local.terms.set(false, 0)
			return
		}
	}
}

func (l *leadership) changeTerm(leads bool) {
	number := l.local.raft.CurrentTerm()
	if leads {
		l.local.log.Info().Uint64(logs.Term, number).Msg("this node is the central node now")
	} else {
		l.local.log.Info().Uint64(logs.Term, number).Msg("this node is no longer the central node")
	}
	l.changes.Inc()

	t := l.local.terms.set(leads, number)
	if leads {
		l.local.life.loops.Go(func() { l.beginTerm(t) })
		l.local.life.loops.Go(func() { l.replication.prefetchHeartbeats(t) })
	} else {
		l.gate.repeats.news.wake() // release delayed requests, because Raft keeps sending heartbeats while one is pending
	}
	l.gate.released.wake() // wake blocked proposals, so that they notice the change of leadership
}

// beginTerm prepares a new term, and then keeps its time until it ends.
func (l *leadership) beginTerm(t term) {
	l.stepDownForClock(t)
	if !l.applyEarlierTerms(t) {
		return
	}

	l.clock.setClock(t.ctx, l.apply)
	close(t.ready)
	l.clock.keepTime(t, l.apply)
}

// applyEarlierTerms commits a barrier, and waits until it is applied. It returns false if the term ends or the store closes first.
func (l *leadership) applyEarlierTerms(t term) bool {
	for t.ctx.Err() == nil && l.gate.calls.beginCall() {
		var barrier raft.Future
		err := l.gate.await(t.ctx, func() raft.Future {
			barrier = l.local.raft.Barrier(barrierTimeout)
			return barrier
		})
		if err == nil {
			if at, ok := barrier.(raft.IndexFuture); ok { // the future of a barrier always has an index
				l.local.applied.advance(at.Index())
			}
			return true
		}

		if t.ctx.Err() == nil && !errors.Is(err, raft.ErrLeadershipLost) && !isNotLeader(err) {
			l.local.log.Warn().Err(err).Msg("barrier at the beginning of a term failed")
		}
		pause(t.ctx, retryFirst)
	}
	return false
}

// stepDownForClock transfers leadership to another voter if the local clock is far off. If no voter takes over, this node stays
// leader and uses the other voters' time.
func (l *leadership) stepDownForClock(t term) {
	wrong := l.clock.WrongClocks()
	off, ok := wrong[l.local.self]
	if !ok || off.Abs() <= clockStepDown {
		return
	}

	l.local.log.Error().Dur("offset", off).
		Msg("this node's clock is far off, so it is giving up the central role: set the clock, preferably with NTP")
	defer l.gate.hold()()
	for _, id := range l.handover.votersByLog() {
		if wrong[id].Abs() > clockStepDown {
			continue // this voter's clock is wrong too, so it would also step down
		}

		ctx, cancel := context.WithTimeout(t.ctx, handoverTimeout)
		err := l.handover.transferTerm(ctx, t, id)
		cancel()
		if err == nil || t.ctx.Err() != nil {
			return
		}
		l.local.log.Warn().Err(err).Str(logs.Peer, string(id)).Msg("a voter did not take the central role")
	}
}
