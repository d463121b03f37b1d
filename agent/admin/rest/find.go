package rest

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// FindRequest selects a page of a list that supports searching, sorting and counting.
type FindRequest struct {
	PageRequest
	Words      []string // search terms in lower case; a row must contain all of them
	Column     string   // sort column; "" sorts by key
	descending bool
	State      string // state to filter by; "" matches any
}

// Finder describes how to search, sort and count the rows of a list.
type Finder[R any] struct {
	Key     func(R) string                   // returns a row's unique key
	Text    func(R) string                   // returns the text to search
	Lower   bool                             // the text is already in lower case
	States  func(r R, in func(state string)) // calls in for each state of a row
	Known   []string                         // states that appear in the totals even with a count of zero
	Columns map[string]func(R) string        // the sort key of each column; use NumberKey for numbers
}

// WithFind lets a list be searched and sorted by columns.
func WithFind(columns ...string) Option {
	return func(r *Route) {
		r.Columns = columns
		WithPages(r)
		WithQuery("search", "only items that contain all of these words, ignoring case")(r)
		WithQuery("sort", "column to sort by, with a leading - for descending order: "+strings.Join(columns, ", "))(r)
		WithQuery("state", "only items in this state; the field totals lists the states")(r)
	}
}

// ParseFind parses the query parameters for paging, searching, sorting and filtering by state.
func (c *Call) ParseFind() (FindRequest, error) {
	w, err := c.ParsePage()
	q := FindRequest{PageRequest: w, State: c.Param("state"), Words: strings.Fields(strings.ToLower(c.Param("search")))}
	if err != nil {
		return q, err
	}
	q.Column, q.descending = strings.CutPrefix(c.Param("sort"), "-")
	if q.Column != "" && !slices.Contains(c.Route.Columns, q.Column) {
		return q, InvalidParameter("sort", c.Param("sort"), suggest(q.Column, c.Route.Columns))
	}
	return q, nil
}

// Matches reports whether text contains all search terms, ignoring case.
func (q FindRequest) Matches(text string) bool {
	return len(q.Words) == 0 || q.matchesLower(strings.ToLower(text))
}

func (q FindRequest) matchesLower(text string) bool {
	return !slices.ContainsFunc(q.Words, func(w string) bool { return !strings.Contains(text, w) })
}

// maxSortKey limits the bytes of a column that are compared, to keep cursors short. Rows that are equal up to this length are
// sorted by key.
const maxSortKey = 200

// SortKey returns a unique string for a row. Comparing these strings gives the requested order.
func SortKey[R any](q FindRequest, f Finder[R], r R) string {
	var room [128]byte // Most keys fit in this stack buffer.
	return string(append(appendColumn(room[:0], f.Columns[q.Column], q.descending, r), f.Key(r)...))
}

// appendColumn appends the column's part of a SortKey, which precedes the row's unique key. If column is nil, it appends nothing.
func appendColumn[R any](dst []byte, column func(R) string, descending bool, r R) []byte {
	if column == nil {
		return dst
	}
	text, begin := column(r), len(dst)
	dst = append(append(dst, text[:min(len(text), maxSortKey)]...), 0)
	// Inverting the bytes reverses the order. The terminating zero is inverted too, so a longer text sorts before its prefix.
	for i := begin; descending && i < len(dst); i++ {
		dst[i] = ^dst[i]
	}
	return dst
}

// NumberKey encodes a number so that string order equals numeric order.
func NumberKey(n int64) string {
	return string(binary.BigEndian.AppendUint64(nil, uint64(n)^(1<<63)))
}

var digits = regexp.MustCompile(`\d+`)

// NameKey encodes a name so that the numbers in it sort by their value: n2 before n10. Different names keep different keys.
func NameKey(name string) string {
	return digits.ReplaceAllStringFunc(name, func(number string) string { return fmt.Sprintf("%02d%s", len(number), number) })
}

// LastKey sorts after the key of every other number or time.
const LastKey = "\xff\xff\xff\xff\xff\xff\xff\xff"

// TimeKey is like NumberKey, but for times. The zero time sorts first.
func TimeKey(t time.Time) string {
	if t.IsZero() {
		return NumberKey(math.MinInt64)
	}
	return NumberKey(t.UnixNano())
}

// Keyed is a row with its sort key.
type Keyed[R any] struct {
	Key string
	Row R
}

// ByKey compares rows by sort key.
func ByKey[R any](a, b Keyed[R]) int { return strings.Compare(a.Key, b.Key) }

// Find returns a page of the rows that match, and counts them all.
func Find[R, T any](q FindRequest, rows []R, f Finder[R], convert func(R) T) (api.List[T], error) {
	found, totals := Match(q, rows, f)
	if err := q.CheckState(totals); err != nil {
		return api.List[T]{}, err
	}
	out := ListOf(q.PageRequest, found, func(r Keyed[R]) string { return r.Key }, func(r Keyed[R]) T { return convert(r.Row) })
	out.Totals = &totals
	return out, nil
}

// Match counts all matching rows and returns those of the requested page, sorted. If another page follows, it returns one extra
// row.
func Match[R any](q FindRequest, rows []R, f Finder[R]) ([]Keyed[R], api.Totals) {
	totals := api.Totals{States: map[string]int{}}
	for _, s := range f.Known {
		totals.States[s] = 0
	}
	page := TopN[Keyed[R]]{Limit: q.Limit + 1, Compare: ByKey[R]}
	var wanted bool
	count := func(state string) {
		totals.States[state]++
		wanted = wanted || state == q.State
	}
	column, key, matches := f.Columns[q.Column], []byte(nil), q.Matches
	if f.Lower {
		matches = q.matchesLower
	}
	for _, r := range rows {
		if len(q.Words) > 0 && !matches(f.Text(r)) {
			continue
		}
		totals.All++
		wanted = q.State == ""
		f.States(r, count)
		if !wanted {
			continue
		}
		totals.Rows++
		key = append(appendColumn(key[:0], column, q.descending, r), f.Key(r)...)
		if last, full := page.Last(); full && string(key) >= last.Key || q.HasCursor() && string(key) <= q.After {
			continue // The row is not on this page. Most rows are skipped here, before their keys are allocated.
		}
		page.Add(Keyed[R]{string(key), r})
	}
	return page.Sorted(), totals
}

// CheckState returns an error if the request filters by a state that the totals do not list.
func (q FindRequest) CheckState(t api.Totals) error {
	if _, known := t.States[q.State]; q.State == "" || known {
		return nil
	}
	return InvalidParameter("state", q.State, suggest(q.State, slices.Sorted(maps.Keys(t.States))))
}

// TopN keeps the first N of many rows in sort order. Most rows are discarded after one comparison, which is cheaper than sorting
// them all.
type TopN[R any] struct {
	Limit   int
	Compare func(a, b R) int
	rows    []R
	full    bool // at least Limit rows have been sorted, so rows[Limit-1] is the cutoff
}

// Last returns the cutoff: rows that sort after it are discarded. full is false while there is no cutoff yet.
func (f *TopN[R]) Last() (r R, full bool) {
	if f.full {
		r = f.rows[f.Limit-1]
	}
	return r, f.full
}

// Add offers a row, which is kept only if it may be among the first N.
func (f *TopN[R]) Add(r R) {
	if last, full := f.Last(); full && f.Compare(r, last) >= 0 {
		return
	}
	if f.rows = append(f.rows, r); len(f.rows) == 2*f.Limit {
		f.Sorted()
	}
}

// Tighten brings the cutoff up to date. Adding rows updates it only occasionally.
func (f *TopN[R]) Tighten() {
	if len(f.rows) > f.Limit {
		f.Sorted()
	}
}

// Sorted returns the first N rows in order.
func (f *TopN[R]) Sorted() []R {
	slices.SortFunc(f.rows, f.Compare)
	if len(f.rows) >= f.Limit {
		f.rows, f.full = f.rows[:f.Limit], true
	}
	return f.rows
}
