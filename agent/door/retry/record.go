// Package retry chooses what the entry door does after a request has failed.
//
// The door keeps one Record for each request. After each failure it collects the Facts, calls Next, and carries out the Step. Next tries
// the remedies in the order of their cost to the user, and each has its own limit:
//
//	reach the owner again -> wait for the document's home -> another route or a wait -> another engine -> wait for any engine
//
// A request on which an engine may have died gets none of them.
//
// A route is a node that forwards to an engine. Only a shared engine has several. A spare is a route that the request has not tried, on a
// node that seems reachable. The last route is a last resort: the one that most recently reported the engine as working, even if its node
// seems to have failed. The door's DESIGN.md lists all waits with their limits.
package retry

import (
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm/peer"
)

// Record is what a request has been through. The zero value is that of a request that has not failed.
type Record struct {
	Search
	Visit

	follows    int             // the moves that it has followed
	isRepeated bool            // it has been sent again, although an engine may have received it
	refused    session.Refusal // by the last engine that it has left
	anyUntil   time.Time       // the end of its wait for any engine; zero until it has waited for an engine
}

// Search is the part of a Record about one search for an engine. A request searches again if an engine returns while it waits for any.
type Search struct {
	Excluded []peer.EngineID // the engines that it has left, with all their routes
	attempts int             // the visits that have failed
}

// Visit is the part of a Record about the current engine. The door sets Tried and Spare when it takes a route.
type Visit struct {
	Tried     []peer.ID     // the nodes of the routes
	Spare     *routes.Route // what the current route could fall back on when it was taken; may be nil
	WasClosed bool          // the engine has closed a connection on the request
	SeenHung  bool          // a route has found the engine hung

	owner     ownerTries
	isUnread  bool      // the engine seems to have stopped before it read the request
	homeSince time.Time // since when it has waited for the document's home; zero if it does not
	waitUntil time.Time // the end of its wait for the engine on the current route; zero if it does not wait

	// These are set once the request takes its last route.
	last    *routes.Route
	earlier session.Failure
}

// ownerTries is what a request has done since it last reached the owner of its route.
type ownerTries struct {
	since    time.Time // when the first try began
	failed   int       // without those that a stopping owner has refused
	failedAt time.Time // when the last try failed; set only during the check that follows
}

// HasSpare reports whether the current attempt can fall back on another route, and so need not wait for a silent node. A request that
// waits for its engine has chosen its route.
func (v *Visit) HasSpare() bool { return v.Spare != nil && v.last == nil && v.waitUntil.IsZero() }

// IsLastTry reports whether the request is being repeated because its engine has closed a connection, and will not wait for a restart.
func (v *Visit) IsLastTry() bool { return v.WasClosed && !v.isUnread }

// Facts is a failure, and what the door knows at that moment. A failure without a route means that no engine was found.
type Facts struct {
	session.Failure
	Began, Now time.Time // of the attempt

	// The request.
	IsIdempotent bool
	IsIntact     bool // no part of a response has been sent, and no part of a streamed body has been consumed
	HasBody      bool
	IsUpload     bool // the body is streamed
	IsOpening    bool // the session is not open yet, so moving it loses no work
	MayWait      bool // the door has memory for a wait, and is not shutting down

	// The application.
	FailAfter, Hold time.Duration // engine.fail_after and session.hold
	DownSince       time.Time     // since when new users have found all its engines down; zero if they have not

	// The node of the route.
	IsLocal     bool
	IsLost      bool          // the session must leave it
	IsHeld      bool          // it is silent, and the session waits for it
	Heard       time.Time     // when it last sent data
	RestartHold time.Duration // how long the request waits if it says that it stops; 0 if the session does not outlast a restart
	IsDisputed  bool          // it has refused to be the document's home, although this door's state says that it may

	// The engine's routes.
	Routes          []peer.EngineID
	Spare, Last     *routes.Route // neither has been tried; may be nil
	IsBusyElsewhere bool          // another node, even one that has been tried, finds the engine merely slow
}

// Action is a kind of Step.
type Action int

// The actions. Those from Revisit on begin a new Visit.
const (
	GiveUp         Action = iota // send Step.Problem, or nothing if that is nil
	CheckOwner                   // find out whether the route's node is reachable, and present the same failure again
	Resend                       // make another attempt on the same route
	TakeRoute                    // make an attempt on Step.Route
	Revisit                      // start over on the same engine
	AwaitAny                     // place the session if an engine has returned, and otherwise present the same failure again
	MoveSession                  // the session moves, or opens, on another engine
	ReplaceSession               // the session is over: open another one
	OpenBeside                   // the session belongs to another user: open a new one for this user
	Follow                       // go to the engine that the owner has named
)

// Step is what the door does next.
type Step struct {
	Do      Action
	Pause   time.Duration // before the action
	Route   peer.EngineID
	Problem *page.Problem
	Verdict *session.Failure // why the visit to an engine ends with this step; nil if none does
}
