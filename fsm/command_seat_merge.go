package fsm

import (
	"fmt"
	"slices"
	"strings"
)

// MergeSeats renames users and documents in all seats to their current normalized spelling, and merges seats that then have the
// same holder. The command carries both the old and the new names, because normalization depends on Unicode tables that may differ
// between nodes.
type MergeSeats struct {
	Users     []Pair // old name, new name
	Documents []Pair
}

func (*MergeSeats) kind() Kind { return KindMergeSeats }

func (c *MergeSeats) auditSummary() (string, string) {
	return "", fmt.Sprintf("%d users, %d documents", len(c.Users), len(c.Documents))
}

func (c *MergeSeats) apply(t *tx) *Error {
	if n := len(c.Users) + len(c.Documents); n == 0 || n > MaxSeatItems {
		return refuse(CodeInvalid, "%d names at once: use 1 to %d", n, MaxSeatItems)
	}
	for _, p := range slices.Concat(c.Users, c.Documents) {
		if p.Key == "" || p.Value == "" || len(p.Value) > maxUserBytes || strings.Contains(p.Value, "\x00") {
			return refuse(CodeInvalid, "%q cannot become %q: a user or document is known by 1 to %d bytes, none of them zero", clip(p.Key, 64), clip(p.Value, 64), maxUserBytes)
		}
	}
	t.expireSeats()
	r := renames{ValuesOf(c.Users), ValuesOf(c.Documents)}
	t.mergeAssignments(r)
	for _, old := range all[*Seat](t.txn, tableSeats) {
		if user, document, changed := r.of(old.User, old.Document); changed {
			row := *old
			row.Modified, row.User, row.Document = t.rev, user, document
			t.put(tableSeats, &row)
		}
	}
	for _, old := range all[*Pass](t.txn, tablePasses) {
		if user, document, changed := r.of(old.User, old.Document); changed {
			row := *old
			row.Modified, row.User, row.Document = t.rev, user, document
			t.put(tablePasses, &row)
		}
	}
	for _, old := range all[*HeldSeat](t.txn, tableHeldSeats) {
		user, known := strings.CutPrefix(old.Client, "u\x00")
		if user, _, changed := r.of(user, ""); known && changed {
			row := *old
			row.Modified, row.Client = t.rev, clientOf(user, "")
			t.put(tableHeldSeats, &row)
		}
	}
	return nil
}

// renames maps old names to new ones.
type renames struct{ users, documents map[string]string }

func (r renames) of(user, document string) (newUser, newDocument string, changed bool) {
	newUser, newDocument = user, document
	if to, ok := r.users[user]; ok {
		newUser = to
	}
	if to, ok := r.documents[document]; ok {
		newDocument = to
	}
	return newUser, newDocument, newUser != user || newDocument != document
}

// mergeAssignments renames and merges assignments. It deletes all affected rows first, because one row's new key may be another's
// old key.
func (t *tx) mergeAssignments(r renames) {
	var moving []Assignment
	for _, old := range all[*Assignment](t.txn, tableAssignments) {
		if user, document, changed := r.of(old.User, old.Document); changed {
			row := *old
			row.Modified, row.User, row.Document = t.rev, user, document
			moving = append(moving, row)
			t.del(tableAssignments, old)
		}
	}
	for _, row := range moving {
		if existing := get[*Assignment](t.txn, tableAssignments, assignmentKey(row.Kind, row.User, row.Document)); existing != nil {
			row = existing.mergedWith(row)
			row.Modified = t.rev
			t.addCount(row.Kind, -1)
		}
		t.put(tableAssignments, &row)
	}
}

// mergedWith merges two seats of the same holder in the user's favor. The result is released only if both seats were, and it becomes free
// at the later of the two times.
func (a *Assignment) mergedWith(b Assignment) Assignment {
	out, other := *a, b
	if out.Released != 0 && other.Released == 0 {
		out, other = other, out
	}
	if out.Open == 0 && (other.Open > 0 || other.Used > out.Used) {
		out.Machine = other.Machine
	}
	if out.By == "" && other.Released == 0 {
		out.By = other.By
	}
	out.Created, out.Since = min(a.Created, b.Created), min(a.Since, b.Since)
	out.Open, out.Used = a.Open+b.Open, max(a.Used, b.Used)
	if out.Released != 0 {
		out.Released, out.Gone = max(a.Released, b.Released), a.Gone && b.Gone
		if out.Free = max(a.Free, b.Free); out.Open > 0 {
			out.Free = 0
		}
	}
	return out
}
