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

// Why a question got no good answer.
var (
	// ErrDown means that there is no connection to the server that was asked, or no more.
	ErrDown = errors.New("server is not reached")
	// ErrDeposed means that a server is in a higher term than the one asked about.
	ErrDeposed = errors.New("a server is in a higher term")
	// ErrRefused means that the leader did not confirm a read.
	ErrRefused = errors.New("the leader did not confirm the read")
	// ErrEnded means that the hub has ended.
	ErrEnded = errors.New("pulse ended")
)

// question is a frame with a nonce that was sent to some servers and waits for their answers. Hub.mu guards its
// fields, but whoever asked receives from answers without it.
type question struct {
	frame
	asked   []*link    // those that have not answered yet
	answers chan reply // never blocks: one place for each of asked; closed when the hub ends
}

type reply struct {
	from peer.ID
	frame
}

// answer takes the one answer of a connection on which the question went out.
func (q *question) answer(l *link, f *frame) {
	i := slices.Index(q.asked, l)
	if i < 0 {
		return // it was not asked, or has answered
	}
	q.asked = slices.Delete(q.asked, i, i+1)
	q.answers <- reply{l.peer, *f}
}

// fits reports whether a frame of kind k answers the question.
func (q *question) fits(k kind) bool {
	if q.kind == kindRead {
		return k == kindRevision || k == kindRefused
	}
	return k == kindAnswer
}

// askServers sends a question of a kind to some servers, and says how many it asked; room is how
// many may be asked in all. The caller has to call forgetQuestion.
func (h *Hub) askServers(k kind, to []peer.ID, room int) (q *question, asked int, err error) {
	f := h.frame(k)
	q = &question{frame: f, asked: make([]*link, 0, room), answers: make(chan reply, room)}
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

// askMore sends the same question to further servers.
func (h *Hub) askMore(q *question, to []peer.ID) (asked int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.waiting[q.nonce] != q { // the hub has ended
		return 0
	}
	return h.send(q, to)
}

func (h *Hub) send(q *question, to []peer.ID) (asked int) {
	for _, id := range to {
		if l := h.links[id]; l != nil && !slices.Contains(q.asked, l) && l.send(q.frame) {
			q.asked = append(q.asked, l)
			asked++
		}
	}
	return asked
}

func (h *Hub) forgetQuestion(q *question) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.waiting, q.nonce)
}

func (h *Hub) answered(l *link, f *frame) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if q := h.waiting[f.nonce]; q != nil && q.fits(f.kind) { // else it is too late
		q.answer(l, f)
	}
}

// hedge is how long a round waits for the servers that it asked first before it asks the rest.
const hedge = 5 * time.Millisecond

// ConfirmLeadership asks voters of the leader of term, which we are, whether they know of a higher
// term. It returns nil when a majority of all of them, ourselves counted if we are one,
// said after the call began that they do not: until the call began, nobody else can
// have been elected. As many as are needed are asked at first, those that have answered
// the last round before all, and the rest when one of them cannot answer or takes long.
// It fails with ErrDeposed; with ErrDown as soon as too few are reached, or are left to
// answer; with ErrEnded; or with ctx's error.
func (h *Hub) ConfirmLeadership(ctx context.Context, voters []peer.ID, term uint64) error {
	if own := h.cfg.State().Term; own > term { // our own answer; we may have voted for another
		return fmt.Errorf("%w: we are in %d, and led %d", ErrDeposed, own, term)
	}
	r := roundTally{need: len(voters)/2 + 1, term: term, of: len(voters), notAsked: make([]peer.ID, 0, len(voters))}
	for _, id := range voters {
		if id == h.cfg.Self {
			r.confirmed = 1
			continue
		}
		if !slices.Contains(r.notAsked, id) { // nobody votes twice
			r.notAsked = append(r.notAsked, id)
		}
	}
	if r.confirmed >= r.need {
		return nil
	}
	h.lastAnswered.sortFirst(r.notAsked)
	others := len(r.notAsked)
	r.confirmedBy = make([]peer.ID, 0, others)
	q, open, err := h.askServers(kindAsk, r.nextToAsk(r.need-r.confirmed), others)
	if err != nil {
		return err
	}
	defer h.forgetQuestion(q)
	r.unanswered = open
	late := time.NewTimer(hedge)
	defer late.Stop()
	for r.confirmed < r.need {
		if r.confirmed+r.unanswered < r.need && len(r.notAsked) > 0 {
			r.unanswered += h.askMore(q, r.nextToAsk(len(r.notAsked)))
		}
		if r.confirmed+r.unanswered < r.need {
			return fmt.Errorf("%w: %d of %d voters can answer", ErrDown, r.confirmed+r.unanswered, r.of)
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
			r.unanswered += h.askMore(q, r.nextToAsk(len(r.notAsked)))
		case <-ctx.Done():
			return fmt.Errorf("%d of %d voters answered: %w", r.confirmed, r.of, ctx.Err())
		}
	}
	h.lastAnswered.set(r.confirmedBy)
	return nil
}

// roundTally counts the answers of one round.
type roundTally struct {
	term        uint64
	need, of    int
	confirmed   int // how many have confirmed the term, ourselves counted
	unanswered  int // how many were asked and have not answered
	notAsked    []peer.ID
	confirmedBy []peer.ID
}

// nextToAsk are the next n to ask.
func (t *roundTally) nextToAsk(n int) []peer.ID {
	n = min(n, len(t.notAsked))
	out := t.notAsked[:n]
	t.notAsked = t.notAsked[n:]
	return out
}

func (t *roundTally) count(a reply) error {
	t.unanswered--
	switch {
	case a.kind == kindLost:
	case a.Term > t.term:
		return fmt.Errorf("%w: %s is in %d, we led %d", ErrDeposed, a.from, a.Term, t.term)
	default:
		t.confirmed++
		t.confirmedBy = append(t.confirmedBy, a.from)
	}
	return nil
}

// lastAnswered is the servers that answered the last round. Its zero value is ready.
type lastAnswered struct{ ids atomic.Pointer[[]peer.ID] }

func (l *lastAnswered) set(ids []peer.ID) {
	if last := l.ids.Load(); last == nil || !slices.Equal(*last, ids) {
		kept := slices.Clone(ids)
		l.ids.Store(&kept)
	}
}

// sortFirst sorts the servers of the last round to the front, and keeps the order otherwise.
func (l *lastAnswered) sortFirst(ids []peer.ID) {
	if last := l.ids.Load(); last != nil {
		slices.SortStableFunc(ids, func(a, b peer.ID) int {
			return cmp.Compare(after(*last, a), after(*last, b))
		})
	}
}

func after(last []peer.ID, id peer.ID) int {
	if slices.Contains(last, id) {
		return 0
	}
	return 1
}

// Ask makes one server say how far it is now. It fails with ErrDown at once when the
// server is not reached, or its connection ends before the answer came; with ErrEnded;
// or with ctx's error.
func (h *Hub) Ask(ctx context.Context, id peer.ID) (State, error) {
	r, err := h.askOne(ctx, kindAsk, id)
	return r.State, err
}

// ReadIndex asks the leader for the revision that a linearizable read has to show. It
// fails as Ask does, and with ErrRefused.
func (h *Hub) ReadIndex(ctx context.Context, leader peer.ID) (revision uint64, err error) {
	r, err := h.askOne(ctx, kindRead, leader)
	if err != nil {
		return 0, err
	}
	if r.kind != kindRevision {
		return 0, ErrRefused
	}
	return r.argIndex, nil
}

func (h *Hub) askOne(ctx context.Context, k kind, id peer.ID) (reply, error) {
	q, asked, err := h.askServers(k, []peer.ID{id}, 1)
	if err != nil {
		return reply{}, err
	}
	defer h.forgetQuestion(q)
	if asked == 0 {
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
