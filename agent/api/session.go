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

// MoveSession moves a session to another engine. The user's in-memory state in the old engine is lost unless it is saved.
func (c *Client) MoveSession(ctx context.Context, id string, m SessionMove, opts ...Option) (MovedSession, error) {
	return c.exchange[MovedSession](ctx, http.MethodPost, "/v1/sessions/"+segment(id)+"/move", m, opts)
}

// SessionState reports whether a session's state is saved and was restored. The API never returns the state itself.
type SessionState struct {
	Save    string `json:"save"`              // saved, incomplete, none, too_large, unsupported or failed
	Bytes   int    `json:"bytes,omitempty"`   // the size of the saved state
	Keeper  string `json:"keeper,omitempty"`  // name of the node that keeps a copy; empty if there is none
	Restore string `json:"restore,omitempty"` // after a move: pending, restored, not_found, too_large, refused, failed or denied
}

// Values of SessionState.Save and SessionState.Restore.
const (
	StateSaved       = "saved"
	StateIncomplete  = "incomplete"  // saved without some values, which the engine could not encode
	StateNone        = "none"        // the engine has reported no state
	StateUnsupported = "unsupported" // the engine does not hand over states
	StateTooLarge    = "too_large"   // the state exceeds 32 KiB
	StateFailed      = "failed"      // the call to the engine failed
	StatePending     = "pending"     // the state is restored before the user's next request
	StateRestored    = "restored"
	StateNotFound    = "not_found" // no state was saved, or its keeper was lost too
	StateRefused     = "refused"   // the new engine did not accept the state
	StateDenied      = "denied"    // the state belongs to another user or application, or its user has signed out
)

// Saved reports whether the session has a state that moves with it. s may be nil.
func (s *SessionState) Saved() bool { return s != nil && s.Save == StateSaved }
