package session

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/fsm/peer"
)

// A session of a shared engine changes to the route of its user's door. That door first asks the other routes for the session's History,
// so that the session's reports continue.

// History is what a node knows about an open session beyond its claims. Agents exchange it as JSON.
type History struct {
	Choice    Choice        `json:"choice"`
	Documents []string      `json:"documents,omitempty"`
	Opened    uint16        `json:"opened,omitempty"` // see openedDocuments.known
	Requests  uint64        `json:"requests,omitempty"`
	HadSocket bool          `json:"had_socket,omitempty"`
	Returning bool          `json:"returning,omitempty"`
	Moves     uint16        `json:"moves,omitempty"`
	Left      string        `json:"left,omitempty"`      // see Move.String
	MovedAgo  time.Duration `json:"moved_ago,omitempty"` // since the move in Left
}

// HistoryOf returns the history of a session that this node would serve on an engine, or nil. left is as in a Claim.
func (o *Owner) HistoryOf(id ID, engine string, left Move) *History {
	e := o.Engines()[engine]
	if e == nil || o.table.settle(location{id, e}, &Claim{Left: left}, o.routes()) != "" {
		return nil
	}

	s := o.table.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[id]
	if r == nil || r.Engine != e || r.closing || r.flags&flagHeld != 0 {
		return nil
	}

	h := &History{
		Choice: r.choice.export(), Documents: slices.Clone(r.documents), Opened: r.opened.known, Requests: r.requests,
		HadSocket: r.hadSocket, Returning: r.isReturning(), Moves: r.moves,
	}
	if r.origin != nil {
		h.Left = r.origin.String()
		h.MovedAgo = time.Duration(o.cfg.Now().UnixNano() - r.origin.at)
	}
	return h
}

// inherit completes a session that is not in the table yet. Its documents follow in noteHistory.
func (r *Session) inherit(h *History, now int64) {
	r.choice = choiceOf(h.Choice)
	r.requests = h.Requests
	r.hadSocket = r.hadSocket || h.HadSocket
	r.moves = max(r.moves, h.Moves)
	r.flags |= flagInherited
	if h.Returning {
		r.flags |= flagReturning
	}
	if left := ParseMove(h.Left); left.From != "" {
		r.origin = &origin{Move: left, at: now - int64(h.MovedAgo)}
	}
}

// noteHistory gives a session its earlier documents, so that their openings are not recorded again.
func (t *table) noteHistory(r *Session, c *Claim) {
	for i, document := range c.History.Documents {
		t.Note(r, document, c.Client)
		if c.History.Opened&(1<<i) != 0 {
			t.MarkOpened(r, document)
		}
	}
}

// HasOpenTrace reports whether a session is open on an engine, as far as the traces tell.
func (o *Owner) HasOpenTrace(id ID, e peer.EngineID) bool {
	trace, _ := o.traces.Find(affinity.OfSession(id))
	return trace.Open && trace.Engine == e.Name()
}
