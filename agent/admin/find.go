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

// findRequest is a page of a list that is searched, sorted and counted.
type findRequest struct {
	pageRequest
	words      []string // in lower case; each must be in a row's text
	column     string   // "": the order of the keys
	descending bool
	state      string // "": any
}

// finder says how to find rows of a list.
type finder[R any] struct {
	key     func(R) string                   // unique
	text    func(R) string                   // that is searched
	lower   bool                             // that text is in lower case
	states  func(r R, in func(state string)) // calls in for each state of a row
	known   []string                         // states that are counted even if nothing is in them
	columns map[string]func(R) string        // keys by which to sort: see numberKey for numbers
}

// withFind lets a list be searched and sorted by columns.
func withFind(columns ...string) attribute {
	return func(r *route) {
		r.columns = columns
		withPages(r)
		withQuery("search", "only those in which each of these words stands, in any case")(r)
		withQuery("sort", "by this column, with - before it the highest first: "+strings.Join(columns, ", "))(r)
		withQuery("state", "only those in this one of the states that totals counts")(r)
	}
}

// parseFind reads the page with its search, order and state.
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

// maxSortKey keeps cursors short: what is the same up to here is in the order of the keys.
const maxSortKey = 200

// sortKey is a text by which rows compare as they are to be sorted, and unique.
func sortKey[R any](q findRequest, f finder[R], r R) string {
	var room [128]byte // for most keys, on the stack
	return string(append(appendColumn(room[:0], f.columns[q.column], q.descending, r), f.key(r)...))
}

// appendColumn appends what comes before a row's own key in its sortKey. column is nil for the order of the keys.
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

// numberKey is a text by which numbers compare as they do.
func numberKey(n int64) string {
	return string(binary.BigEndian.AppendUint64(nil, uint64(n)^(1<<63)))
}

// lastKey is behind that of every other number or time.
const lastKey = "\xff\xff\xff\xff\xff\xff\xff\xff"

// timeKey is the same for times; the zero time is the earliest.
func timeKey(t time.Time) string {
	if t.IsZero() {
		return numberKey(math.MinInt64)
	}
	return numberKey(t.UnixNano())
}

// keyed is a row with what it is sorted by.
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

// match counts the rows that match, and returns those of the page in the order that is wanted, with one more if there is another page.
func match[R any](q findRequest, rows []R, f finder[R]) ([]keyed[R], api.Totals) {
	totals := api.Totals{States: map[string]int{}}
	for _, s := range f.known {
		totals.States[s] = 0
	}
	page := firstOf[keyed[R]]{most: q.limit + 1, compare: byKey[R]}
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
			continue // as most do: their keys take no memory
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
