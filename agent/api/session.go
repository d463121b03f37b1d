package api

import (
	"context"
	"net/http"

	"github.com/ushercluster/usher/fsm/peer"
)

// SessionMove is the body of POST /v1/sessions/{id}/move.
type SessionMove struct {
	To   string        `json:"to,omitempty"`   // NODE or NODE/ENGINE; if empty, placement chooses another engine
	From peer.EngineID `json:"from,omitempty"` // if set, the move fails unless the session is on this engine
}

// MovedSession is the result of moving a session. The user's next request goes to the new engine.
type MovedSession struct {
	Meta
	ID         string        `json:"id"`
	From       peer.EngineID `json:"from"`
	To         peer.EngineID `json:"to"`
	Node       Ref           `json:"node"`       // the node of that engine
	WebSockets int           `json:"websockets"` // number of WebSockets that were closed
	Requests   int           `json:"requests"`   // number of requests in progress, which get ten seconds to finish
}

// MoveSession moves a session to another engine. The user's in-memory state in the old engine is lost.
func (c *Client) MoveSession(ctx context.Context, id string, m SessionMove, opts ...Option) (MovedSession, error) {
	return exchange[MovedSession](ctx, c, http.MethodPost, "/v1/sessions/"+segment(id)+"/move", m, opts)
}
