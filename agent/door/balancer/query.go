package balancer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	maxQueryEngines = 16 // maximum number of engines in one query
	otherSiteFactor = 10 // multiplies the timeout of a query to another site
)

// QueryBatch is the body of a call that carries several placement queries.
type QueryBatch struct {
	Questions []Query `json:"questions"`
}

// ResponseBatch holds the responses to a batch, in the order of the queries.
type ResponseBatch struct {
	Answers []queryResponse `json:"answers"`
}

// Query asks an owner to reserve room for a session on some of its engines and to report their load.
type Query struct {
	Session  string   `json:"session"`
	Engines  []string `json:"engines"`
	Document string   `json:"document,omitempty"`
	// Since is a time on the querying door's clock. The owner leaves the sessions that this door placed after Since out of its reported
	// count, because the door adds them itself and they must not count twice.
	Since session.Stamp `json:"since,omitempty"`
	// Busy means that a slow engine is acceptable, because no other is available.
	Busy bool `json:"busy,omitempty"`
	// Release cancels the session's reservations on the engines, because the session was placed elsewhere. The response is empty.
	Release bool `json:"release,omitempty"`
	// Withdrawn, together with Release, cancels a move attempt that may have opened the session on the engines.
	Withdrawn session.MoveAttempt `json:"withdrawn,omitempty"`
	// Key asks whether the one named engine would refuse a session derived from a client key. The engine may already have that
	// session.
	Key bool `json:"key,omitempty"`
	// Proposal asks the session's arbiter where the session moves. Such a query names no engines.
	Proposal *Proposal `json:"proposal,omitempty"`
	// Trace asks for the trace with this name. Such a query names no session.
	Trace []byte `json:"trace,omitempty"`
	// Replace, together with Trace, is described at session.Owner.Find.
	Replace bool `json:"replace,omitempty"`
	// Ended asks whether the session has ended on the one named engine.
	Ended bool `json:"ended,omitempty"`
}

type queryResponse struct {
	Engines []offer `json:"engines"`
	Refuses bool    `json:"refuses,omitempty"` // with Query.Key or Query.Ended: the owner would refuse the session

	MovesTo peer.EngineID  `json:"moves_to,omitempty"` // with Query.Proposal: the engine of the first proposal
	Found   *session.Found `json:"found,omitempty"`    // with Query.Trace: the trace, if there is one
}

// offer is a placement.Answer on the wire.
type offer struct {
	Name        string `json:"name"`
	OK          bool   `json:"ok"`
	Reason      string `json:"reason,omitempty"`
	Sessions    int    `json:"sessions"` // sessions that were open session.CountLag ago
	Permille    int    `json:"load_permille"`
	CPUPermille int    `json:"cpu_permille"`
	MemFree     uint64 `json:"memory_free_bytes"`
	MemTotal    uint64 `json:"memory_total_bytes"`

	Usage peer.Usage `json:"usage,omitzero"`
}

func offerOf(name string, a placement.Answer) offer {
	l := a.Load
	return offer{name, a.OK, string(a.Reason), l.Sessions, l.Permille, l.CPUPermille, l.MemFreeBytes, l.MemTotalBytes, l.Usage}
}

func (o offer) answer(node peer.ID) placement.Answer {
	return placement.Answer{
		Engine: peer.MakeEngineID(node, o.Name), OK: o.OK, Reason: placement.Reason(o.Reason),
		Load: placement.Load{
			Sessions: o.Sessions, Permille: o.Permille, CPUPermille: o.CPUPermille,
			MemFreeBytes: o.MemFree, MemTotalBytes: o.MemTotal, Usage: o.Usage,
		},
	}
}

// QueryEngines requests a reservation from the owner of each engine, with one call per remote node. It returns the responses that
// arrived in time and the nodes that were late. A node whose call failed is not late.
func (lb *Balancer) QueryEngines(ctx context.Context, w Request, cs []placement.Candidate) (answers []Response, late []peer.ID) {
	began := lb.cfg.Now()
	since := session.StampAt(began.Add(-session.CountLag))
	remote := map[peer.ID][]string{}
	for _, c := range cs {
		if node := c.Engine.Node(); node != lb.cfg.Self {
			remote[node] = append(remote[node], c.Engine.Name())
			continue
		}
		name := c.Engine.Name()
		a := lb.cfg.Owner.Offer(w.Session, name, lb.ownLoad(name), session.Querier{Door: lb.cfg.Self, Since: since, Busy: w.busy})
		a.Engine = c.Engine
		answers = append(answers, Response{Answer: a, Since: since})
	}
	if len(remote) == 0 {
		return answers, nil
	}
	type reply struct {
		node    peer.ID
		answers []placement.Answer
	}
	got := make(chan reply, len(remote))
	for node, names := range remote {
		lb.cfg.Go(func() {
			ctx, cancel := context.WithTimeout(lb.ctx, session.CallTimeout)
			defer cancel()
			as, err := lb.QueryNode(ctx, node, Query{
				Session: w.Session.String(), Engines: names, Document: w.Filter.Document, Since: since, Busy: w.busy,
			})
			if err != nil {
				lb.cfg.Log.Debug().Str("peer", string(node)).Err(err).Msg("no response to a placement query")
			}
			got <- reply{node, as}
		})
	}
	timeout := w.App.Place.AskTimeout
	dir := lb.cfg.Directory()
	if slices.ContainsFunc(cs, func(c placement.Candidate) bool { return dir.SitesDiffer(lb.cfg.Self, c.Engine.Node()) }) {
		timeout *= otherSiteFactor
	}
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	for len(remote) > 0 {
		select {
		case r := <-got:
			for _, a := range r.answers {
				answers = append(answers, Response{Answer: a, Since: since})
			}
			delete(remote, r.node)
			continue
		case <-timer.C:
		case <-ctx.Done():
		}
		break
	}
	lb.cfg.OnQuery(lb.cfg.Now().Sub(began))
	return answers, slices.Collect(maps.Keys(remote))
}

// refusesKey reports whether e's owner says that e does not have the session and would not open it.
func (lb *Balancer) refusesKey(ctx context.Context, w Request, e peer.EngineID) bool {
	ctx, cancel := context.WithTimeout(ctx, session.CallTimeout)
	defer cancel()
	var out ResponseBatch
	q := Query{Session: w.Session.String(), Engines: []string{e.Name()}, Busy: true, Key: true}
	return lb.cfg.Peers.Call(ctx, e.Node(), peers.QueryPath, QueryBatch{[]Query{q}}, &out) == nil && len(out.Answers) == 1 &&
		out.Answers[0].Refuses
}

// HasEnded reports whether a remote owner says that a session has ended.
func (lb *Balancer) HasEnded(ctx context.Context, b Binding) bool {
	dir := lb.cfg.Directory()
	node := lb.cfg.Peers.Route(dir, b.Engine).Node()
	if dir == nil || node == lb.cfg.Self || lb.cfg.Peers.IsLost(dir, node) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, session.CallTimeout)
	defer cancel()
	r, err := lb.queryOrRelay(ctx, node, Query{Session: b.Session.String(), Engines: []string{b.Engine.Name()}, Ended: true})
	return err == nil && r.Refuses
}

// Withdraw tells the owner of e that a move attempt is canceled, and releases the session's reservation there.
func (lb *Balancer) Withdraw(ctx context.Context, id session.ID, e peer.EngineID, attempt session.MoveAttempt) error {
	q := Query{Session: id.String(), Engines: []string{e.Name()}, Release: true, Withdrawn: attempt}
	return lb.cfg.Peers.Call(ctx, e.Node(), peers.QueryPath, QueryBatch{[]Query{q}}, new(ResponseBatch))
}

// ServeQueries serves a batch of placement queries on the owner. Reservations made for earlier queries count toward the session limit
// for later ones.
func (lb *Balancer) ServeQueries(from peer.ID, b QueryBatch) (ResponseBatch, error) {
	if len(b.Questions) > maxBatch {
		return ResponseBatch{}, fmt.Errorf("too many queries in one call: %d", len(b.Questions))
	}
	var out ResponseBatch
	for _, q := range b.Questions {
		a, err := lb.serveQuery(from, q)
		if err != nil {
			return ResponseBatch{}, err
		}
		out.Answers = append(out.Answers, a)
	}
	return out, nil
}

func (lb *Balancer) serveQuery(from peer.ID, q Query) (queryResponse, error) {
	if len(q.Trace) == len(affinity.Name{}) {
		return queryResponse{Found: lb.cfg.Owner.Find(affinity.Name(q.Trace), q.Replace)}, nil
	}
	if len(q.Engines) == 0 && q.Proposal == nil {
		return queryResponse{}, nil // an empty query only opens a connection
	}
	id, err := session.ParseID(q.Session)
	if err != nil {
		return queryResponse{}, err
	}
	if q.Proposal != nil {
		return queryResponse{MovesTo: lb.arbiter.decide(id, *q.Proposal, lb.cfg.Now())}, nil
	}
	if len(q.Engines) > maxQueryEngines {
		return queryResponse{}, fmt.Errorf("too many engines in one query: %d", len(q.Engines))
	}
	var out queryResponse
	if q.Release {
		for _, name := range q.Engines {
			lb.cfg.Owner.Release(id, name)
		}
		if q.Withdrawn != 0 {
			lb.cfg.Owner.Withdraw(id, from, q.Withdrawn)
		}
		return out, nil
	}
	if q.Ended {
		f := lb.cfg.Owner.Departed(session.Claim{Session: id, Engine: q.Engines[0]})
		return queryResponse{Refuses: f != nil && f.Refusal == session.RefusedEnded}, nil
	}
	if name := q.Engines[0]; q.Key {
		// An engine that already has the session serves it even if it accepts no new ones.
		out.Refuses = !lb.cfg.Owner.IsOn(id, lb.cfg.Owner.Engines()[name]) &&
			!lb.cfg.Owner.Offer(id, name, placement.Load{}, session.Querier{Door: from, Since: q.Since, Busy: q.Busy}).OK
		return out, nil
	}
	for _, name := range q.Engines {
		a := lb.cfg.Owner.Offer(id, name, lb.ownLoad(name), session.Querier{Door: from, Since: q.Since, Busy: q.Busy})
		out.Engines = append(out.Engines, offerOf(name, a))
	}
	return out, nil
}

// ownLoad returns the load that this node last reported for a local engine.
func (lb *Balancer) ownLoad(name string) placement.Load {
	if dir := lb.cfg.Directory(); dir != nil {
		id := peer.MakeEngineID(lb.cfg.Self, name)
		if c, shared := dir.Shared[id]; shared {
			return c.Load
		}
		for _, c := range dir.Engines {
			if c.Engine == id {
				return c.Load
			}
		}
	}
	return placement.Load{Permille: -1}
}

// Queries for the same agent are batched without adding delay. If fewer than maxCalls calls are in progress, a query starts one.
// Otherwise it waits and joins the next call. Without batching, a burst of a thousand users would spend its first second opening
// one connection per user.
const (
	maxCalls = 2
	maxBatch = 64 // per call
)

// batcher queues placement queries by node. The zero value is ready to use.
type batcher struct {
	mu     sync.Mutex
	queues map[peer.ID]*queryQueue
}

type queryQueue struct {
	waiting []*pendingQuery
	calls   int
}

// pendingQuery is a queued query. It receives nil if the call fails.
type pendingQuery struct {
	Query
	answered chan *queryResponse // has a buffer of one
}

func newPendingQuery(q Query) *pendingQuery {
	return &pendingQuery{Query: q, answered: make(chan *queryResponse, 1)}
}

// ErrNoResponse means that a query failed or got an invalid response.
var ErrNoResponse = errors.New("the agent did not respond")

// enqueue queues a query and reports whether the caller must start a call.
func (a *batcher) enqueue(node peer.ID, q *pendingQuery) (send bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	l := a.queues[node]
	if l == nil {
		l = new(queryQueue)
		if a.queues == nil {
			a.queues = map[peer.ID]*queryQueue{}
		}
		a.queues[node] = l
	}
	l.waiting = append(l.waiting, q)
	if l.calls >= maxCalls {
		return false
	}
	l.calls++
	return true
}

// nextBatch dequeues the next batch. If the queue is empty, it frees the caller's call slot.
func (a *batcher) nextBatch(node peer.ID) []*pendingQuery {
	a.mu.Lock()
	defer a.mu.Unlock()
	l := a.queues[node]
	n := min(len(l.waiting), maxBatch)
	batch := slices.Clone(l.waiting[:n])
	l.waiting = slices.Delete(l.waiting, 0, n)
	if n == 0 {
		if l.calls--; l.calls == 0 {
			delete(a.queues, node)
		}
	}
	return batch
}

// QueryNode sends a placement query to one agent and waits for the response until ctx is done. The call itself may continue; see
// session.CallTimeout.
func (lb *Balancer) QueryNode(ctx context.Context, node peer.ID, r Query) ([]placement.Answer, error) {
	resp, err := lb.query(ctx, node, r)
	if err != nil {
		return nil, err
	}
	as := make([]placement.Answer, 0, len(resp.Engines))
	for _, o := range resp.Engines {
		as = append(as, o.answer(node))
	}
	return as, nil
}

// query is like QueryNode, but returns the response as it arrived.
func (lb *Balancer) query(ctx context.Context, node peer.ID, r Query) (*queryResponse, error) {
	q := newPendingQuery(r)
	lb.sendQuery(node, q)
	select {
	case resp := <-q.answered:
		if resp == nil {
			return nil, ErrNoResponse
		}
		return resp, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// queryOrRelay is like query, but sends the query through another agent if only that one can reach the node.
func (lb *Balancer) queryOrRelay(ctx context.Context, node peer.ID, q Query) (*queryResponse, error) {
	reach, via := lb.cfg.Peers.Reach(node)
	if reach != peers.Relayed {
		return lb.query(ctx, node, q)
	}
	var out ResponseBatch
	if err := lb.cfg.Peers.CallVia(ctx, node, via, peers.QueryPath, QueryBatch{[]Query{q}}, &out); err != nil {
		return nil, err
	}
	if len(out.Answers) != 1 {
		return nil, ErrNoResponse
	}
	return &out.Answers[0], nil
}

// sendQuery queues a query and starts a call if fewer than maxCalls are in progress. It does not wait for the response.
func (lb *Balancer) sendQuery(node peer.ID, q *pendingQuery) {
	if lb.batcher.enqueue(node, q) {
		lb.cfg.Go(func() { lb.sendBatches(node) })
	}
}

// sendBatches makes calls until the node's queue is empty.
func (lb *Balancer) sendBatches(node peer.ID) {
	for batch := lb.batcher.nextBatch(node); len(batch) > 0; batch = lb.batcher.nextBatch(node) {
		lb.sendBatch(node, batch)
	}
}

func (lb *Balancer) sendBatch(node peer.ID, batch []*pendingQuery) {
	ctx, cancel := context.WithTimeout(lb.ctx, session.CallTimeout)
	defer cancel()
	in := QueryBatch{Questions: make([]Query, len(batch))}
	for i, q := range batch {
		in.Questions[i] = q.Query
	}
	var out ResponseBatch
	err := lb.cfg.Peers.Call(ctx, node, peers.QueryPath, in, &out)
	if err != nil {
		lb.cfg.Log.Debug().Str("peer", string(node)).Err(err).Msg("no response to a batch of placement queries")
	}
	for i, q := range batch {
		if err != nil || i >= len(out.Answers) { // ignore a partly decoded response
			q.answered <- nil
			continue
		}
		q.answered <- &out.Answers[i]
	}
}
