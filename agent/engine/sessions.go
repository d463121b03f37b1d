package engine

import (
	"encoding/json"
	"time"
)

// Limits of the calls GET sessions and PUT sessions/ID.
const (
	MaxSessionState = 32 << 10         // bytes of one state, as JSON
	MaxSessionsPage = 4 << 20          // bytes of one response to GET sessions
	MaxCursor       = 4 << 10          // bytes of a cursor
	RestoreTimeout  = 60 * time.Second // for PUT sessions/ID; the engine may have to start a process or load a document
)

// SessionsPage is the response to GET sessions?since=CURSOR.
type SessionsPage struct {
	Cursor   string         `json:"cursor"`         // opaque; the next call passes it as since
	More     bool           `json:"more,omitempty"` // further changes did not fit
	Sessions []SessionState `json:"sessions"`
}

// SessionState is the whole state of one session. It is also the body of PUT sessions/ID.
type SessionState struct {
	ID    string          `json:"id"`    // the value of X-Usher-Session
	State json.RawMessage `json:"state"` // any JSON value; null discards the saved state
}
