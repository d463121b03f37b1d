package api

import (
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// HTTP headers that are specific to this API.
const (
	HeaderIndex       = "X-Usher-Index"
	HeaderStale       = "X-Usher-Stale"
	HeaderAge         = "X-Usher-Age"  // whole seconds
	HeaderKept        = "X-Usher-Kept" // with Soon: how much longer the list is cached, such as 9.4s
	HeaderIdempotency = "Idempotency-Key"
)

// Option changes one call.
type Option func(*query)

type query struct {
	values url.Values
	header http.Header
	wait   time.Duration
}

func newQuery(opts []Option) query {
	q := query{values: url.Values{}, header: http.Header{}}
	for _, o := range opts {
		o(&q)
	}
	return q
}

// Stale reads the responding node's local state, without consulting a quorum.
func Stale() Option { return func(q *query) { q.values.Set("stale", "") } }

// Counted queries a node directly for its number of sessions: see Node.Count.
func Counted() Option { return func(q *query) { q.values.Set("count", "") } }

// WaitIndex makes a read block until the state is newer than the revision. After wait, which is capped at 60 seconds, the read
// returns the current state anyway.
func WaitIndex(revision uint64, wait time.Duration) Option {
	return func(q *query) {
		q.values.Set("index", strconv.FormatUint(revision, 10))
		q.values.Set("wait", wait.String())
		q.wait = wait
	}
}

// Page requests at most limit items after the cursor. A limit of 0 means 100, and an empty cursor means the first page.
func Page(limit int, cursor string) Option {
	return func(q *query) {
		if limit > 0 {
			q.values.Set("limit", strconv.Itoa(limit))
		}
		if cursor != "" {
			q.values.Set("cursor", cursor)
		}
	}
}

// IfMatch makes a write succeed only if the object still has the given etag.
func IfMatch(etag string) Option {
	return func(q *query) { q.header.Set("If-Match", `"`+etag+`"`) }
}

// IfAbsent makes a write succeed only if the object does not exist.
func IfAbsent() Option { return func(q *query) { q.header.Set("If-None-Match", "*") } }

// Idempotent gives a write a key of 1 to 128 printable characters. Repeating the write with the same key returns the first result
// and has no further effect.
func Idempotent(key string) Option {
	return func(q *query) { q.header.Set(HeaderIdempotency, key) }
}

// param sets a query parameter unless it is empty.
func param(key, value string) Option {
	return func(q *query) {
		if value != "" {
			q.values.Set(key, value)
		}
	}
}

// Before limits an app's log to the lines that were printed before a time, unless that is zero.
func Before(t time.Time) Option {
	if t.IsZero() {
		return param("before", "")
	}
	return param("before", t.Format(time.RFC3339Nano))
}
