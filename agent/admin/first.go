package admin

import "slices"

// firstOf keeps the first rows of many, in an order: most of them are then compared once, and not sorted.
type firstOf[R any] struct {
	most    int
	compare func(a, b R) int
	rows    []R
	full    bool // rows[most-1] is the last that has room
}

// last is a row behind which there is no room; false while there is no such.
func (f *firstOf[R]) last() (r R, full bool) {
	if f.full {
		r = f.rows[f.most-1]
	}
	return r, f.full
}

func (f *firstOf[R]) add(r R) {
	if last, full := f.last(); full && f.compare(r, last) >= 0 {
		return
	}
	if f.rows = append(f.rows, r); len(f.rows) == 2*f.most {
		f.sorted()
	}
}

// tighten makes last exact; add alone lets it lag behind.
func (f *firstOf[R]) tighten() {
	if len(f.rows) > f.most {
		f.sorted()
	}
}

// sorted are those that have room.
func (f *firstOf[R]) sorted() []R {
	slices.SortFunc(f.rows, f.compare)
	if len(f.rows) >= f.most {
		f.rows, f.full = f.rows[:f.most], true
	}
	return f.rows
}
