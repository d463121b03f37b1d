package door

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// Paths of the control calls between agents. Users cannot reach them, because the door refuses all paths under peers.PathPrefix.
const (
	endPath  = peers.PathPrefix + "/end"
	takePath = peers.PathPrefix + "/take"
)

const (
	maxAsked = 16 // maximum number of engines in one query

)

// askBatch is the body of a call that carries several placement queries.
type askBatch struct {
	Questions []askRequest `json:"questions"`
}

// answerBatch holds the responses to a batch, in the order of the queries.
type answerBatch struct {
	Answers []askAnswer `json:"answers"`
}

type askRequest struct {
	Session  string   `json:"session"`
	Engines  []string `json:"engines"`
	Document string   `json:"document,omitempty"`
	// Since is a time on the querying door's clock. The door itself counts the sessions that it placed after that time.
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
}

type askAnswer struct {
	Engines []offer `json:"engines"`
	Refuses bool    `json:"refuses,omitempty"` // the response to Key; older agents never set it
}

// offer is a placement.Answer on the wire.
type offer struct {
	Name        string `json:"name"`
	OK          bool   `json:"ok"`
	Reason      string `json:"reason,omitempty"`
	Sessions    int    `json:"sessions"`  // sessions that were open session.CountLag ago
	InFlight    int    `json:"in_flight"` // an average, for older doors
	Permille    int    `json:"load_permille"`
	CPUPermille int    `json:"cpu_permille"`
	MemFree     uint64 `json:"memory_free_bytes"`
	MemTotal    uint64 `json:"memory_total_bytes"`

	Usage peer.Usage `json:"usage,omitzero"` // older agents send none
}

func offerOf(name string, a placement.Answer) offer {
	l, u := a.Load, a.Load.Usage
	return offer{name, a.OK, string(a.Reason), l.Sessions, (u.Busy + u.Queue + 500) / 1000, l.Permille, l.CPUPermille, l.MemFreeBytes, l.MemTotalBytes, u}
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

// ask requests a reservation from the owner of each engine, with one call per remote node. It returns the responses that arrived in
// time and the nodes that were late. A node whose call failed is not late.
func (d *Door) ask(ctx context.Context, w placeRequest, cs []placement.Candidate) (answers []loadAnswer, late []peer.ID) {
	began := d.cfg.Now()
	since := session.StampAt(began.Add(-session.CountLag))
	remote := map[peer.ID][]string{}
	for _, c := range cs {
		if node := c.Engine.Node(); node != d.cfg.Self {
			remote[node] = append(remote[node], c.Engine.Name())
			continue
		}
		name := c.Engine.Name()
		a := d.owner.Offer(w.session, name, d.ownLoad(name), session.Querier{Door: d.cfg.Self, Since: since, Busy: w.busy})
		a.Engine = c.Engine
		answers = append(answers, loadAnswer{Answer: a, since: since})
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
		d.spawn(func() {
			ctx, cancel := context.WithTimeout(d.life.ctx, session.CallTimeout)
			defer cancel()
			as, err := d.askNode(ctx, node, askRequest{
				Session: w.session.String(), Engines: names, Document: w.request.Document, Since: since, Busy: w.busy,
			})
			if err != nil {
				d.log.Debug().Str("peer", string(node)).Err(err).Msg("no response to a placement query")
			}
			got <- reply{node, as}
		})
	}
	timer := time.NewTimer(w.set.Place.AskTimeout)
	defer timer.Stop()
	for len(remote) > 0 {
		select {
		case r := <-got:
			for _, a := range r.answers {
				answers = append(answers, loadAnswer{Answer: a, since: since})
			}
			delete(remote, r.node)
			continue
		case <-timer.C:
		case <-ctx.Done():
		}
		break
	}
	d.metrics.ask(d.cfg.Now().Sub(began))
	return answers, slices.Collect(maps.Keys(remote))
}

// refusesKey reports whether e's owner says that e does not have the session and would not open it.
func (d *Door) refusesKey(ctx context.Context, w placeRequest, e peer.EngineID) bool {
	ctx, cancel := context.WithTimeout(ctx, session.CallTimeout)
	defer cancel()
	var out answerBatch
	q := askRequest{Session: w.session.String(), Engines: []string{e.Name()}, Busy: true, Key: true}
	return d.peers.Call(ctx, e.Node(), peers.QueryPath, askBatch{[]askRequest{q}}, &out) == nil && len(out.Answers) == 1 && out.Answers[0].Refuses
}

// answerAsks serves a batch of placement queries on the owner. Reservations made for earlier queries count toward the session limit
// for later ones.
func (d *Door) answerAsks(from peer.ID, b askBatch) (answerBatch, error) {
	if len(b.Questions) > maxQuestions {
		return answerBatch{}, fmt.Errorf("too many queries in one call: %d", len(b.Questions))
	}
	var out answerBatch
	for _, q := range b.Questions {
		a, err := d.answerAsk(from, q)
		if err != nil {
			return answerBatch{}, err
		}
		out.Answers = append(out.Answers, a)
	}
	return out, nil
}

func (d *Door) answerAsk(from peer.ID, q askRequest) (askAnswer, error) {
	if len(q.Engines) == 0 {
		return askAnswer{}, nil // an empty query only opens a connection
	}
	id, err := session.ParseID(q.Session)
	if err != nil {
		return askAnswer{}, err
	}
	if len(q.Engines) > maxAsked {
		return askAnswer{}, fmt.Errorf("too many engines in one query: %d", len(q.Engines))
	}
	var out askAnswer
	if q.Release {
		for _, name := range q.Engines {
			d.owner.Release(id, name)
		}
		if q.Withdrawn != 0 {
			d.owner.Withdraw(id, from, q.Withdrawn)
		}
		return out, nil
	}
	if name := q.Engines[0]; q.Key {
		out.Refuses = !d.owner.IsOn(id, d.owner.Engines[name]) && !d.owner.Offer(id, name, placement.Load{}, session.Querier{Door: from, Since: q.Since, Busy: q.Busy}).OK
		return out, nil
	}
	for _, name := range q.Engines {
		a := d.owner.Offer(id, name, d.ownLoad(name), session.Querier{Door: from, Since: q.Since, Busy: q.Busy})
		out.Engines = append(out.Engines, offerOf(name, a))
	}
	return out, nil
}

// ownLoad returns the load that this node last reported for a local engine.
func (d *Door) ownLoad(name string) placement.Load {
	if dir := d.cfg.Directory(); dir != nil {
		id := peer.MakeEngineID(d.cfg.Self, name)
		for _, c := range dir.Engines {
			if c.Engine == id {
				return c.Load
			}
		}
	}
	return placement.Load{Permille: -1}
}
