package admin

import (
	"slices"
)

// topN keeps the first N of many rows in sort order. Most rows are discarded after one comparison, which is cheaper than sorting
// them all.
type topN[R any] struct {
	limit   int
	compare func(a, b R) int
	rows    []R
	full    bool // N rows have been sorted, so the Nth one is the cutoff
}

// last returns the cutoff: rows that sort after it are discarded. full is false while there is no cutoff yet.
func (f *topN[R]) last() (r R, full bool) {
	if f.full {
		r = f.rows[f.limit-1]
	}
	return r, f.full
}

func (f *topN[R]) add(r R) {
	if last, full := f.last(); full && f.compare(r, last) >= 0 {
		return
	}
	if f.rows = append(f.rows, r); len(f.rows) == 2*f.limit {
		f.sorted()
	}
}

// tighten brings the cutoff up to date. Adding rows updates it only occasionally.
func (f *topN[R]) tighten() {
	if len(f.rows) > f.limit {
		f.sorted()
	}
}

// sorted returns the first N rows in order.
func (f *topN[R]) sorted() []R {
	slices.SortFunc(f.rows, f.compare)
	if len(f.rows) >= f.limit {
		f.rows, f.full = f.rows[:f.limit], true
	}
	return f.rows
}
