package door

import (
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
)

// These aliases let other packages configure and use the door without importing its parts.

// Types of package session.
type (
	Engine        = session.Engine
	Opening       = session.Opening
	NoSeat        = session.NoSeat
	DocumentLimit = session.DocumentLimit
	SessionID     = session.ID
	SessionInfo   = session.Info
	Departure     = session.Departure
)

// MovedOnRequest is the reason for a move that an operator requested.
const MovedOnRequest = session.MovedOnRequest

// ParseSessionID parses the output of SessionID.String.
func ParseSessionID(s string) (SessionID, error) { return session.ParseID(s) }

// Types of package peers.
type (
	Directory = peers.Directory
	NodeInfo  = peers.NodeInfo
)

// Types of package balancer.
type (
	PlaceSettings = balancer.Settings
	Rules         = balancer.Rules
	FilterRequest = balancer.FilterRequest
)

// Types of package signin.
type (
	SignInSettings = signin.Settings
	Provider       = signin.Provider
	Accounts       = signin.Accounts
	Tickets        = signin.Tickets
	FaultReporter  = signin.FaultReporter
	Programs       = signin.Programs
	Program        = signin.Program
	Membership     = signin.Membership
)

// ParseFrames parses the origins for SignInSettings.Frames. It returns nil for an empty list.
func ParseFrames(list []string) (*signin.FrameSettings, error) { return signin.ParseFrames(list) }
