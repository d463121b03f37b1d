package door

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// Queries for the same agent are batched without adding delay. If fewer than maxAskCalls calls are in progress, a query starts one.
// Otherwise it waits and joins the next call. Without batching, a burst of a thousand users would spend its first second opening
// one connection per user.
const (
	maxAskCalls  = 2
	maxQuestions = 64 // per call
)

// askBatcher queues placement queries by node. The zero value is ready to use.
type askBatcher struct {
	mu     sync.Mutex
	queues map[peer.ID]*askQueue
}

type askQueue struct {
	waiting []*question
	calls   int
}

// question is a queued query. It receives nil if the call fails.
type question struct {
	askRequest
	answered chan []placement.Answer // has a buffer of one
}

var errNoAnswer = errors.New("the agent did not respond")

// enqueue queues a query and reports whether the caller must start a call.
func (a *askBatcher) enqueue(node peer.ID, q *question) (send bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	l := a.queues[node]
	if l == nil {
		l = new(askQueue)
		if a.queues == nil {
			a.queues = map[peer.ID]*askQueue{}
		}
		a.queues[node] = l
	}
	l.waiting = append(l.waiting, q)
	if l.calls >= maxAskCalls {
		return false
	}
	l.calls++
	return true
}

// nextBatch dequeues the next batch. If the queue is empty, it frees the caller's call slot.
func (a *askBatcher) nextBatch(node peer.ID) []*question {
	a.mu.Lock()
	defer a.mu.Unlock()
	l := a.queues[node]
	n := min(len(l.waiting), maxQuestions)
	batch := slices.Clone(l.waiting[:n])
	l.waiting = slices.Delete(l.waiting, 0, n)
	if n == 0 {
		if l.calls--; l.calls == 0 {
			delete(a.queues, node)
		}
	}
	return batch
}

// askNode sends a placement query to one agent and waits for the response until ctx is done. The call itself may continue; see
// session.CallTimeout.
func (d *Door) askNode(ctx context.Context, node peer.ID, r askRequest) ([]placement.Answer, error) {
	q := &question{askRequest: r, answered: make(chan []placement.Answer, 1)}
	d.sendQuestion(node, q)
	select {
	case as := <-q.answered:
		if as == nil {
			return nil, errNoAnswer
		}
		return as, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// sendQuestion queues a query and starts a call if fewer than maxAskCalls are in progress. It does not wait for the response.
func (d *Door) sendQuestion(node peer.ID, q *question) {
	if d.askBatcher.enqueue(node, q) {
		d.spawn(func() { d.sendBatches(node) })
	}
}

// sendBatches makes calls until the node's queue is empty.
func (d *Door) sendBatches(node peer.ID) {
	for batch := d.askBatcher.nextBatch(node); len(batch) > 0; batch = d.askBatcher.nextBatch(node) {
		d.sendBatch(node, batch)
	}
}

func (d *Door) sendBatch(node peer.ID, batch []*question) {
	ctx, cancel := context.WithTimeout(d.life.ctx, session.CallTimeout)
	defer cancel()
	in := askBatch{Questions: make([]askRequest, len(batch))}
	for i, q := range batch {
		in.Questions[i] = q.askRequest
	}
	var out answerBatch
	err := d.peers.Call(ctx, node, peers.QueryPath, in, &out)
	if err != nil {
		d.log.Debug().Str("peer", string(node)).Err(err).Msg("no response to a batch of placement queries")
	}
	for i, q := range batch {
		if err != nil || i >= len(out.Answers) { // ignore a partly decoded response
			q.answered <- nil
			continue
		}
		as := make([]placement.Answer, 0, len(out.Answers[i].Engines))
		for _, o := range out.Answers[i].Engines {
			as = append(as, o.answer(node))
		}
		q.answered <- as
	}
}
