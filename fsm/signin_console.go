package fsm

import (
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

// maxConsoleSignOuts is the number of ended sign-ins that are kept for each actor.
const maxConsoleSignOuts = 64

// ConsoleSignOuts records which sign-ins to the console have ended for an API token or a user of a socket. Such a sign-in is identified by
// the time at which it began. SignOuts covers the users of a provider.
type ConsoleSignOuts struct {
	Meta
	Actor string  // as Actor.String returns it
	Began []Stamp // ascending; if the list is full, all earlier sign-ins have ended too, so that none is revived by being forgotten
	At    Stamp   // time of the latest sign-out
}

// ConsoleSignInEnded reports whether the sign-in of an actor that began at a time has ended.
func (v View) ConsoleSignInEnded(actor string, began Stamp) bool {
	row := get[*ConsoleSignOuts](v.txn, tableConsoleSignOuts, actor)
	if row == nil {
		return false
	}

	mayBeForgotten := len(row.Began) == maxConsoleSignOuts && began < row.Began[0]
	return mayBeForgotten || slices.Contains(row.Began, began)
}

// EndConsoleSignIn ends one sign-in to the console, because its browser has signed out.
type EndConsoleSignIn struct {
	Node  peer.ID // the node that received the request
	Actor string
	Began Stamp
}

func (*EndConsoleSignIn) kind() Kind                       { return KindEndConsoleSignIn }
func (c *EndConsoleSignIn) auditSummary() (string, string) { return clip(c.Actor, 256), "" }

// Sender implements NodeCommand.
func (c *EndConsoleSignIn) Sender() string { return string(c.Node) }

func (c *EndConsoleSignIn) apply(t *tx) *Error {
	if c.Actor == "" || !isLine(c.Actor, maxUserBytes) {
		return refuse(CodeInvalid, "a sign-out names its actor in 1 to %d bytes", maxUserBytes)
	}

	row := ConsoleSignOuts{Actor: c.Actor}
	isOld := func(s *ConsoleSignOuts) bool { return s.At.Add(LongestSignIn) <= t.now }
	if old := get[*ConsoleSignOuts](t.txn, tableConsoleSignOuts, c.Actor); old != nil {
		row = *old
	} else if !forgetOld(t, tableConsoleSignOuts, MaxTokens, isOld) {
		return refuse(CodeLimit, "%d tokens have signed out of the console within a week, which is the limit", MaxTokens)
	}

	began := slices.Compact(slices.Sorted(slices.Values(append(slices.Clone(row.Began), c.Began))))
	row.Began = began[max(0, len(began)-maxConsoleSignOuts):]
	row.Meta, row.At = t.changed(row.Meta), t.now
	t.put(tableConsoleSignOuts, &row)
	return nil
}
