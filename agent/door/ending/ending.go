// Package ending names the reasons for which a door ends a user's work.
//
// A door ends work only on an order, on proof, or at a stated limit (ADR 0110). Every function that closes a WebSocket or an event
// stream, or that ends or moves a session, takes a Reason. Each reason has a row in docs/reference/endings.md.
package ending

import "github.com/ushercluster/usher/agent/base/locale"

// Reason says why something ended. The zero value means that it has not.
type Reason uint8

// The reasons. Text describes each.
const (
	Closed Reason = iota + 1
	Moved
	Drained
	TabClosed
	Left
	SignedOut
	ProviderChanged
	AccessRemoved
	NetworkDenied
	EngineRemoved
	HomeMoved
	AgentStopped
	EngineDead
	EngineUnavailable
	EngineHung
	EngineOverloaded
	NodeLost
	NoPass
	BadFrame
	Stalled
	SignInExpired
	TokenExpired
	MaxLife
	Idle
	WebSocketIdle
	StreamIdle

	numReasons
)

// All returns all reasons.
func All() (all []Reason) {
	for r := Closed; r < numReasons; r++ {
		all = append(all, r)
	}
	return all
}

// String returns the reason's code. Records and metrics contain it, so it never changes.
func (r Reason) String() string {
	code, _ := r.describe(locale.Locale{})
	return code
}

// Text returns a sentence that explains the reason with the given code. It returns the code itself if a later release has added it.
func Text(code string, l locale.Locale) string {
	for r := Closed; r < numReasons; r++ {
		if own, text := r.describe(l); own == code {
			return text
		}
	}
	return code
}

func (r Reason) describe(l locale.Locale) (code, text string) {
	switch r {
	case Closed:
		return "closed", l.T("An operator closed the session.")
	case Moved:
		return "moved", l.T("An operator moved the session to another engine.")
	case Drained:
		return "drained", l.T("A drain reached its deadline.")
	case TabClosed:
		return "tab-closed", l.T("A drain did not wait for a tab that had been closed.")
	case Left:
		return "left", l.T("The user left the session.")
	case SignedOut:
		return "signed-out", l.T("The user signed out, or was signed out.")
	case ProviderChanged:
		return "provider-changed", l.T("A change of the identity provider signed all users out.")
	case AccessRemoved:
		return "access-removed", l.T("A change of grants or settings removed the user's access.")
	case NetworkDenied:
		return "network-denied", l.T("The user's network is no longer allowed.")
	case EngineRemoved:
		return "engine-removed", l.T("The engine was removed.")
	case HomeMoved:
		return "home-moved", l.T("The document's home moved to another node.")
	case AgentStopped:
		return "agent-stopped", l.T("The agent stopped.")
	case EngineDead:
		return "engine-dead", l.T("The engine refused connections, or its machine was unreachable.")
	case EngineUnavailable:
		return "engine-unavailable", l.T("The engine was unhealthy, draining or full, and could not take the session back.")
	case EngineHung:
		return "engine-hung", l.T("The engine had stopped responding, and the user loaded a page.")
	case EngineOverloaded:
		return "engine-overloaded", l.T("The engine was overloaded or failing, and the user loaded a page.")
	case NodeLost:
		return "node-lost", l.T("The engine's node left the cluster or did not respond.")
	case NoPass:
		return "no-pass", l.T("The usage pass expired, and no other was free.")
	case BadFrame:
		return "bad-frame", l.T("The client or the engine sent an invalid WebSocket frame.")
	case Stalled:
		return "stalled", l.T("The client or the engine stopped accepting data.")
	case SignInExpired:
		return "sign-in-expired", l.T("The sign-in expired.")
	case TokenExpired:
		return "token-expired", l.T("The token expired, and the session had not sent a newer one.")
	case MaxLife:
		return "max-life", l.T("The session reached its maximum lifetime.")
	case Idle:
		return "idle", l.T("The session was idle for too long.")
	case WebSocketIdle:
		return "websocket-idle", l.T("The user sent nothing on the WebSocket for too long.")
	case StreamIdle:
		return "stream-idle", l.T("The engine sent nothing on the event stream for too long.")
	}
	return "", ""
}
