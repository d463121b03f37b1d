package admin

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// findRequest selects a page of a list that supports searching, sorting and counting.
type findRequest struct {
	pageRequest
	words      []string // search terms in lower case; a row must contain all of them
	column     string   // sort column; "" sorts by key
	descending bool
	state      string // state to filter by; "" matches any
}

// finder describes how to search, sort and count the rows of a list.
type finder[R any] struct {
	key     func(R) string                   // returns a row's unique key
	text    func(R) string                   // returns the text to search
	lower   bool                             // the text is already in lower case
	states  func(r R, in func(state string)) // calls in for each state of a row
	known   []string                         // states that appear in the totals even with a count of zero
	columns map[string]func(R) string        // the sort key of each column; use numberKey for numbers
}

// withFind lets a list be searched and sorted by columns.
func withFind(columns ...string) attribute {
	return func(r *route) {
		r.columns = columns
		withPages(r)
		withQuery("search", "only items that contain all of these words, ignoring case")(r)
		withQuery("sort", "column to sort by, with a leading - for descending order: "+strings.Join(columns, ", "))(r)
		withQuery("state", "only items in this state; the field totals lists the states")(r)
	}
}

// parseFind parses the query parameters for paging, searching, sorting and filtering by state.
func (c *call) parseFind() (findRequest, error) {
	w, err := c.parsePage()
	q := findRequest{pageRequest: w, state: c.param("state"), words: strings.Fields(strings.ToLower(c.param("search")))}
	if err != nil {
		return q, err
	}
	q.column, q.descending = strings.CutPrefix(c.param("sort"), "-")
	if q.column != "" && !slices.Contains(c.route.columns, q.column) {
		return q, invalidParameter("sort", c.param("sort"), suggest(q.column, c.route.columns))
	}
	return q, nil
}

func (q findRequest) matches(text string) bool {
	return len(q.words) == 0 || q.matchesLower(strings.ToLower(text))
}

func (q findRequest) matchesLower(text string) bool {
	return !slices.ContainsFunc(q.words, func(w string) bool { return !strings.Contains(text, w) })
}

// maxSortKey limits the bytes of a column that are compared, to keep cursors short. Rows that are equal up to this length are
// sorted by key.
const maxSortKey = 200

// sortKey returns a unique string for a row. Comparing these strings gives the requested order.
func sortKey[R any](q findRequest, f finder[R], r R) string {
	var room [128]byte // Most keys fit in this stack buffer.
	return string(append(appendColumn(room[:0], f.columns[q.column], q.descending, r), f.key(r)...))
}

// appendColumn appends the column's part of a sortKey, which precedes the row's unique key. If column is nil, it appends nothing.
func appendColumn[R any](dst []byte, column func(R) string, descending bool, r R) []byte {
	if column == nil {
		return dst
	}
	text, begin := column(r), len(dst)
	dst = append(append(dst, text[:min(len(text), maxSortKey)]...), 0)
	for i := begin; descending && i < len(dst); i++ {
		dst[i] = ^dst[i]
	}
	return dst
}

// numberKey encodes a number so that string order equals numeric order.
func numberKey(n int64) string {
	return string(binary.BigEndian.AppendUint64(nil, uint64(n)^(1<<63)))
}

// lastKey sorts after the key of every other number or time.
const lastKey = "\xff\xff\xff\xff\xff\xff\xff\xff"

// timeKey is like numberKey, but for times. The zero time sorts first.
func timeKey(t time.Time) string {
	if t.IsZero() {
		return numberKey(math.MinInt64)
	}
	return numberKey(t.UnixNano())
}

// keyed is a row with its sort key.
type keyed[R any] struct {
	key string
	row R
}

func byKey[R any](a, b keyed[R]) int { return strings.Compare(a.key, b.key) }

// find returns a page of the rows that match, and counts them all.
func find[R, T any](q findRequest, rows []R, f finder[R], convert func(R) T) (api.List[T], error) {
	found, totals := match(q, rows, f)
	if err := q.checkState(totals); err != nil {
		return api.List[T]{}, err
	}
	out := listOf(q.pageRequest, found, func(r keyed[R]) string { return r.key }, func(r keyed[R]) T { return convert(r.row) })
	out.Totals = &totals
	return out, nil
}

// match counts all matching rows and returns those of the requested page, sorted. If another page follows, it returns one extra
// row.
func match[R any](q findRequest, rows []R, f finder[R]) ([]keyed[R], api.Totals) {
	totals := api.Totals{States: map[string]int{}}
	for _, s := range f.known {
		totals.States[s] = 0
	}
	page := topN[keyed[R]]{limit: q.limit + 1, compare: byKey[R]}
	var wanted bool
	count := func(state string) {
		totals.States[state]++
		wanted = wanted || state == q.state
	}
	column, key, matches := f.columns[q.column], []byte(nil), q.matches
	if f.lower {
		matches = q.matchesLower
	}
	for _, r := range rows {
		if len(q.words) > 0 && !matches(f.text(r)) {
			continue
		}
		totals.All++
		wanted = q.state == ""
		if f.states(r, count); !wanted {
			continue
		}
		totals.Rows++
		key = append(appendColumn(key[:0], column, q.descending, r), f.key(r)...)
		if last, full := page.last(); full && string(key) >= last.key || q.hasCursor() && string(key) <= q.after {
			continue // Most rows are skipped here, without allocating their keys.
		}
		page.add(keyed[R]{string(key), r})
	}
	return page.sorted(), totals
}

func (q findRequest) checkState(t api.Totals) error {
	if _, known := t.States[q.state]; q.state == "" || known {
		return nil
	}
	return invalidParameter("state", q.state, suggest(q.state, slices.Sorted(maps.Keys(t.States))))
}
