package fsm

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Stamp is a point in time as the state stores it: nanoseconds since the Unix
// epoch, UTC, stamped by a leader. Zero means never.
type Stamp int64

// StampOf converts a time to a Stamp. The zero time becomes the zero Stamp. Times out of range (before 1678 or after 2262) are
// clamped.
func StampOf(t time.Time) Stamp {
	switch {
	case t.IsZero():
		return 0
	case t.Year() >= 2262:
		return 1<<63 - 1
	case t.Year() <= 1678:
		return -1 << 63
	}
	return Stamp(t.UnixNano())
}

// Time converts s to a time in UTC. The zero Stamp becomes the zero time.
func (s Stamp) Time() time.Time {
	if s == 0 {
		return time.Time{}
	}
	return time.Unix(0, int64(s)).UTC()
}

// Add returns s moved by d.
func (s Stamp) Add(d time.Duration) Stamp { return s + Stamp(d) }

// Match is a compare-and-set condition on a row. The zero Match always succeeds.
type Match uint64

// Absent requires that the row does not exist. Any other nonzero Match must equal the row's Modified revision.
const Absent Match = 1<<64 - 1

// Meta is embedded in every row. It holds the revisions that created and last modified the row.
type Meta struct {
	Created  uint64
	Modified uint64
}

// CommandID is the 128-bit ID of a command. The proposer generates it randomly and reuses it for every retry.
type CommandID [16]byte

// ActorKind specifies how the requester of a command was authenticated.
type ActorKind uint8

// Commands of tokens, local callers and users are audited; see Actor.Audited.
const (
	ActorNone  ActorKind = iota
	ActorNode            // an agent, by its certificate
	ActorToken           // a caller with an API token
	ActorLocal           // a caller on an agent's own socket
	ActorUser            // a user whom a provider has signed in, from feature level 9 on
)

// Actor is the requester of a command. Commands from people and tokens are recorded in the audit log; those from agents are not.
type Actor struct {
	Kind ActorKind
	ID   string // node ID, token ID, user name on the socket, or PROVIDER/NAME
	Via  peer.ID
	From string // address of a caller who came over TCP; "" below feature level 3
}

// Audited reports whether the actor's commands leave audit rows.
func (a Actor) Audited() bool {
	return a.Kind == ActorToken || a.Kind == ActorLocal || a.Kind == ActorUser
}

// String returns the form shown in the audit log, such as "token:abcd" or "node:xyz".
func (a Actor) String() string {
	switch a.Kind {
	case ActorNode:
		return "node:" + a.ID
	case ActorToken:
		return "token:" + a.ID
	case ActorLocal:
		return "local:" + a.ID
	case ActorUser:
		return "user:" + a.ID
	}
	return "none"
}

// Proposal is one command on its way into the log.
type Proposal struct {
	ID      CommandID // if zero, package consensus generates one
	Known   uint64    // the revision the proposer had seen at its first try
	Actor   Actor
	Command Command
}

// Result is the outcome of a command. It is the same on every node, and for every retry with the same ID. Only the wording of Message
// may differ between releases.
type Result struct {
	Revision uint64 // the revision assigned to the command
	Code     Code   // empty on success
	Message  string // reason for a rejection
	Repeated bool   // this ID had been applied before; nothing was done now
}

// Err returns nil if the command succeeded, and an *Error otherwise.
func (r Result) Err() error {
	if r.Code == "" {
		return nil
	}
	return &Error{Code: r.Code, Message: r.Message, Revision: r.Revision}
}

// Code is a stable, machine-readable reason for a rejection. It appears in the API.
type Code string

// Programs rely on these codes, so their values never change.
const (
	CodeInvalid   Code = "invalid"   // the command is invalid; retrying will not help
	CodeNotFound  Code = "not_found" // the row does not exist
	CodeExists    Code = "exists"    // the name is taken
	CodeConflict  Code = "conflict"  // a compare-and-set failed
	CodeExpired   Code = "expired"   // a token has expired, or a retry is older than the remembered results
	CodeExhausted Code = "exhausted" // used up
	CodeRevoked   Code = "revoked"
	CodeRemoved   Code = "removed" // the node was removed from the cluster
	CodeState     Code = "state"   // the row is not in a state that allows it
	CodeLimit     Code = "limit"   // a limit would be exceeded
	CodeFeature   Code = "feature" // not all nodes support this command yet
	CodeSeat      Code = "no_seat" // the license has no seat for it; the message is for the user
)

// Error is the rejection of a command. It is deterministic: the same command gets the same error until the state changes.
type Error struct {
	Code     Code
	Message  string
	Revision uint64
}

func (e *Error) Error() string { return e.Message }

// IsCode reports whether err is a rejection with the given code.
func IsCode(err error, c Code) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Code == c
}

func refuse(c Code, format string, args ...any) *Error {
	return &Error{Code: c, Message: fmt.Sprintf(format, args...)}
}

// Limits on the state.
const (
	MaxCommandBytes = 64 << 10  // one encoded command
	MaxEntryBytes   = 256 << 10 // one Raft entry
	MaxEntryItems   = 256
	MaxOutputBytes  = 2 << 10 // output of a run that is kept in its row
	MemorySize      = 1 << 17 // commands whose results are remembered
	MaxAudit        = 100_000 // audit rows kept
	MaxNodes        = 1_000
	MaxTasks        = 10_000
	MaxTokens       = 10_000
	MaxNameBytes    = 128
	MaxScope        = 32 // document patterns, task patterns or tags per token
)

// ValuesOf converts pairs to a map. It returns nil if there are none.
func ValuesOf(pairs []Pair) map[string]string {
	if len(pairs) == 0 {
		return nil
	}
	out := make(map[string]string, len(pairs))
	for _, p := range pairs {
		out[p.Key] = p.Value
	}
	return out
}

// PairsOf converts a map to pairs, sorted by key.
func PairsOf(values map[string]string) []Pair {
	var out []Pair
	for _, key := range slices.Sorted(maps.Keys(values)) {
		out = append(out, Pair{Key: key, Value: values[key]})
	}
	return out
}

// Pair is a key and its value.
type Pair struct{ Key, Value string }
