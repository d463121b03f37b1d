package pulse

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Errors returned by queries.
var (
	// ErrDown means that there is no connection to the queried node, or that the connection ended.
	ErrDown = errors.New("node is unreachable")
	// ErrDeposed means that a node has a higher term than the one being confirmed.
	ErrDeposed = errors.New("a node is in a higher term")
	// ErrRefused means that the leader did not confirm a read.
	ErrRefused = errors.New("the leader did not confirm the read")
	// ErrEnded means that the hub has ended.
	ErrEnded = errors.New("the pulse service has stopped")
)

// query is a frame that was sent to some nodes and awaits their responses. Hub.mu guards its fields, but the caller receives
// from answers without holding it.
type query struct {
	frame
	queried []*link    // links that have not responded yet
	answers chan reply // buffered for one response per link, so sends never block; closed when the hub ends
}

type reply struct {
	from peer.ID
	frame
}

// answer accepts the first response from each link on which the query was sent.
func (q *query) answer(l *link, f *frame) {
	i := slices.Index(q.queried, l)
	if i < 0 {
		return // the link was not queried, or has responded already
	}
	q.queried = slices.Delete(q.queried, i, i+1)
	q.answers <- reply{l.peer, *f}
}

// accepts reports whether a frame of kind k is a valid response to the query.
func (q *query) accepts(k kind) bool {
	if q.kind == kindRead {
		return k == kindRevision || k == kindRefused
	}
	return k == kindAnswer
}

// startQuery sends a query of kind k to the given nodes, and returns the number of nodes that it was sent to. room is the maximum
// number of recipients, including those added by extendQuery. The caller must call endQuery.
func (h *Hub) startQuery(k kind, to []peer.ID, room int) (q *query, queried int, err error) {
	f := h.frame(k)
	q = &query{frame: f, queried: make([]*link, 0, room), answers: make(chan reply, room)}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ended {
		return nil, 0, ErrEnded
	}
	for q.nonce == 0 || h.waiting[q.nonce] != nil {
		q.nonce = rand.Uint64()
	}
	h.waiting[q.nonce] = q
	return q, h.send(q, to), nil
}

// extendQuery sends the same query to more nodes.
func (h *Hub) extendQuery(q *query, to []peer.ID) (queried int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.waiting[q.nonce] != q { // the hub has ended
		return 0
	}
	return h.send(q, to)
}

// send sends q to the connected nodes that do not owe a response already, and returns their number. The caller holds mu.
func (h *Hub) send(q *query, to []peer.ID) (queried int) {
	for _, id := range to {
		if l := h.links[id]; l != nil && !slices.Contains(q.queried, l) && l.send(q.frame) {
			q.queried = append(q.queried, l)
			queried++
		}
	}
	return queried
}

func (h *Hub) endQuery(q *query) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.waiting, q.nonce)
}

func (h *Hub) answered(l *link, f *frame) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if q := h.waiting[f.nonce]; q != nil && q.accepts(f.kind) { // late responses are ignored
		q.answer(l, f)
	}
}

// hedge is how long a round waits for the first voters before it also queries the rest.
const hedge = 5 * time.Millisecond

// ConfirmLeadership checks that this node is still the leader of term. It returns nil if a majority of voters, counting this node
// if it is one, respond after the call began that they know of no higher term. No other leader can then have been elected before
// the call.
//
// It first queries just enough voters, preferring those that responded in the last round, and queries the rest if one is
// unreachable or slow. It fails with ErrDeposed, with ErrDown as soon as a majority is impossible, with ErrEnded, or with ctx's
// error.
func (h *Hub) ConfirmLeadership(ctx context.Context, voters []peer.ID, term uint64) error {
	// If this node is in a later term, it may have voted for another candidate, so it must not count itself as confirming.
	if own := h.cfg.State().Term; own > term {
		return fmt.Errorf("%w: this node is in term %d, and was leader in term %d", ErrDeposed, own, term)
	}
	r := roundTally{need: len(voters)/2 + 1, term: term, of: len(voters), notQueried: make([]peer.ID, 0, len(voters))}
	for _, id := range voters {
		if id == h.cfg.Self {
			r.confirmed = 1
			continue
		}
		if !slices.Contains(r.notQueried, id) { // count each voter only once
			r.notQueried = append(r.notQueried, id)
		}
	}
	if r.confirmed >= r.need {
		return nil
	}
	h.lastAnswered.sortFirst(r.notQueried)
	others := len(r.notQueried)
	r.confirmedBy = make([]peer.ID, 0, others)
	q, open, err := h.startQuery(kindAsk, r.nextToQuery(r.need-r.confirmed), others)
	if err != nil {
		return err
	}
	defer h.endQuery(q)
	r.unanswered = open
	late := time.NewTimer(hedge)
	defer late.Stop()
	for r.confirmed < r.need {
		// The voters that were queried cannot form a majority, so query the rest without waiting for the timer.
		if r.confirmed+r.unanswered < r.need && len(r.notQueried) > 0 {
			r.unanswered += h.extendQuery(q, r.nextToQuery(len(r.notQueried)))
		}
		if r.confirmed+r.unanswered < r.need {
			return fmt.Errorf("%w: %d of %d voters can respond", ErrDown, r.confirmed+r.unanswered, r.of)
		}
		select {
		case a, ok := <-q.answers:
			if !ok {
				return ErrEnded
			}
			if err := r.count(a); err != nil {
				return err
			}
		case <-late.C:
			r.unanswered += h.extendQuery(q, r.nextToQuery(len(r.notQueried)))
		case <-ctx.Done():
			return fmt.Errorf("%d of %d voters responded: %w", r.confirmed, r.of, ctx.Err())
		}
	}
	h.lastAnswered.set(r.confirmedBy)
	return nil
}

// roundTally counts the responses in one round.
type roundTally struct {
	term        uint64
	need, of    int
	confirmed   int // voters that have confirmed the term, including this node
	unanswered  int // voters that were queried and have not responded
	notQueried  []peer.ID
	confirmedBy []peer.ID
}

// nextToQuery removes and returns up to n voters that have not been queried yet.
func (t *roundTally) nextToQuery(n int) []peer.ID {
	n = min(n, len(t.notQueried))
	out := t.notQueried[:n]
	t.notQueried = t.notQueried[n:]
	return out
}

// count records a response. It returns ErrDeposed if the voter is in a higher term.
func (t *roundTally) count(a reply) error {
	t.unanswered--
	switch {
	case a.kind == kindLost:
	case a.Term > t.term:
		return fmt.Errorf("%w: %s is in term %d, and this node was leader in term %d", ErrDeposed, a.from, a.Term, t.term)
	default:
		t.confirmed++
		t.confirmedBy = append(t.confirmedBy, a.from)
	}
	return nil
}

// lastAnswered holds the voters that responded in the last round. The zero value is ready to use.
type lastAnswered struct{ ids atomic.Pointer[[]peer.ID] }

func (l *lastAnswered) set(ids []peer.ID) {
	if last := l.ids.Load(); last == nil || !slices.Equal(*last, ids) {
		kept := slices.Clone(ids)
		l.ids.Store(&kept)
	}
}

// sortFirst moves the voters that responded in the last round to the front of ids. The sort is stable.
func (l *lastAnswered) sortFirst(ids []peer.ID) {
	if last := l.ids.Load(); last != nil {
		slices.SortStableFunc(ids, func(a, b peer.ID) int {
			return cmp.Compare(after(*last, a), after(*last, b))
		})
	}
}

// after returns the sort key of a voter: 0 if it responded in the last round, and 1 otherwise.
func after(last []peer.ID, id peer.ID) int {
	if slices.Contains(last, id) {
		return 0
	}
	return 1
}

// Ask queries a node for its current state. It fails immediately with ErrDown if the node is unreachable or its connection ends
// before the response. It can also fail with ErrEnded or ctx's error.
func (h *Hub) Ask(ctx context.Context, id peer.ID) (State, error) {
	r, err := h.queryOne(ctx, kindAsk, id)
	return r.State, err
}

// ReadIndex queries the leader for the revision that a linearizable read must reflect. It fails like Ask, or with ErrRefused.
func (h *Hub) ReadIndex(ctx context.Context, leader peer.ID) (revision uint64, err error) {
	r, err := h.queryOne(ctx, kindRead, leader)
	if err != nil {
		return 0, err
	}
	if r.kind != kindRevision {
		return 0, ErrRefused
	}
	return r.argIndex, nil
}

func (h *Hub) queryOne(ctx context.Context, k kind, id peer.ID) (reply, error) {
	q, queried, err := h.startQuery(k, []peer.ID{id}, 1)
	if err != nil {
		return reply{}, err
	}
	defer h.endQuery(q)
	if queried == 0 {
		return reply{}, ErrDown
	}
	select {
	case r, ok := <-q.answers:
		switch {
		case !ok:
			return reply{}, ErrEnded
		case r.kind == kindLost:
			return reply{}, ErrDown
		}
		return r, nil
	case <-ctx.Done():
		return reply{}, ctx.Err()
	}
}
