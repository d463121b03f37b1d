package fsm

import (
	"crypto/sha256"
	"iter"
	"slices"
)

// journal holds the audit rows, oldest first. Rows are appended in revision order, dropped from the front and never modified, so a
// slice is enough and no tree is needed. A journal value is immutable, but values share their backing array, so add may be called
// only on the newest one.
type journal struct{ rows []*Audit }

// add appends a row. Dropped rows are freed when append next reallocates the array.
func (j journal) add(row *Audit) journal { return journal{append(j.rows, row)} }

// drop removes the oldest row and returns it.
func (j journal) drop() (journal, *Audit) { return journal{j.rows[1:]}, j.rows[0] }

func (j journal) size() int { return len(j.rows) }

// first returns the revision of the oldest row, or 0 if there are no rows.
func (j journal) first() uint64 {
	if len(j.rows) == 0 {
		return 0
	}
	return j.rows[0].Revision
}

// last returns the revision of the newest row, or 0 if there are no rows.
func (j journal) last() uint64 {
	if len(j.rows) == 0 {
		return 0
	}
	return j.rows[len(j.rows)-1].Revision
}

// from iterates over the rows at or after rev, oldest first.
func (j journal) from(rev uint64) iter.Seq[*Audit] {
	return slices.Values(j.rows[j.find(rev):])
}

// before iterates over the rows before rev, newest first.
func (j journal) before(rev uint64) iter.Seq[*Audit] {
	return func(yield func(*Audit) bool) {
		for _, row := range slices.Backward(j.rows[:j.find(rev)]) {
			if !yield(row) {
				return
			}
		}
	}
}

// find returns the index of the first row at or after rev.
func (j journal) find(rev uint64) int {
	i, _ := slices.BinarySearchFunc(j.rows, rev, func(a *Audit, rev uint64) int {
		switch {
		case a.Revision < rev:
			return -1
		case a.Revision > rev:
			return 1
		}
		return 0
	})
	return i
}

// AuditLevel is the feature level at which the fields of audit rows last changed. Digests from nodes with different values of it
// cannot be compared.
const AuditLevel = 5

// AuditDigest summarizes a range of one node's audit rows, for comparison with other nodes.
type AuditDigest struct {
	Since uint64 // the node has all rows from this revision on; 0 if it has never dropped a row
	First uint64 // First and Last are the revisions of the first and last row in the range; 0 if it is empty
	Last  uint64
	Rows  int
	Sum   [sha256.Size]byte // hash of the rows in the range, encoded as in a snapshot
}

// AuditDigest summarizes the audit rows with revisions in [from, to]. Two nodes that both hold that whole range return the same
// sum, unless the rows of one differ from what was committed.
func (v View) AuditDigest(from, to uint64) AuditDigest {
	var d AuditDigest
	if v.log.size() >= MaxAudit {
		d.Since = v.log.first()
	}
	h := sha256.New()
	w := newRowWriter(h)
	for row := range v.log.from(from) {
		if row.Revision > to {
			break
		}
		if d.Rows == 0 {
			d.First = row.Revision
		}
		d.Last = row.Revision
		d.Rows++
		w.row(0, row) // the table number is irrelevant, because all rows are audit rows
	}
	if w.err != nil {
		panic(w.err) // encoding a row that was decoded here cannot fail
	}
	h.Sum(d.Sum[:0])
	return d
}
