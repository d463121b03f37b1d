package fsm

import (
	"fmt"
	"slices"
	"strings"
)

// A list of users gets seats in one command. A list that is too long for that is staged in parts first, like a transaction.

// NewSeatList returns the commands to propose, in order, to assign seats to all of some users. No name may have a line break.
func NewSeatList(kind SeatKind, document string, users []string) (stages []Command, commit Command) {
	parts, hashes, rest := splitParts([]byte(strings.Join(users, "\n")))
	for _, part := range parts {
		stages = append(stages, (*StageSeats)(part))
	}
	return stages, &AssignSeats{Kind: kind, Document: document, Count: len(users), Parts: hashes, Data: rest}
}

// StageSeats is StageTransaction for those who may only assign seats.
type StageSeats StageTransaction

func (*StageSeats) kind() Kind { return KindStageSeats }
func (c *StageSeats) auditSummary() (string, string) {
	return "seats", fmt.Sprintf("%d bytes", len(c.Data))
}
func (c *StageSeats) apply(t *tx) *Error { return (*StageTransaction)(c).apply(t) }

// AssignSeats is AssignSeat for all of some users, or for none. It passes over those who have the seat already.
type AssignSeats struct {
	Kind     SeatKind
	Document string
	Count    int      // of the users
	Parts    [][]byte // the hashes of the staged parts; with Data, these have a name on each line
	Data     []byte
}

func (*AssignSeats) kind() Kind { return KindAssignSeats }
func (c *AssignSeats) auditSummary() (string, string) {
	return seatTarget(c.Kind, fmt.Sprintf("%d users", c.Count), c.Document)
}

func (c *AssignSeats) apply(t *tx) *Error {
	list, isWhole := joinParts(t.txn, c.Parts, c.Data)
	users := slices.Compact(slices.Sorted(strings.SplitSeq(string(list), "\n")))
	if !isWhole {
		return refuse(CodeConflict, "the list of users is incomplete, so no seat was assigned: try again")
	}
	for _, user := range users {
		if err := checkAssignment(c.Kind, user, c.Document); err != nil {
			return err
		}
	}

	s, needed := t.expireSeats(), 0
	for _, user := range users {
		if s.assignment(c.Kind, user, c.Document) == nil {
			needed++
		}
	}
	switch free := max(0, s.owned.room(c.Kind, &s.count)); {
	case s.license == nil:
		return refuse(CodeState, "no license was applied: there are no seats to give")
	case needed > free:
		return refuse(CodeSeat, "%d of the users need a %s seat, but %d are free, so none was assigned", needed, c.Kind, free)
	}

	for _, user := range users {
		_ = (&AssignSeat{Kind: c.Kind, User: user, Document: c.Document}).apply(t) // It now refuses only a user who has the seat.
	}
	for _, hash := range c.Parts {
		if part := get[*TransactionPart](t.txn, tableTransactions, string(hash)); part != nil {
			t.del(tableTransactions, part)
		}
	}
	return nil
}
