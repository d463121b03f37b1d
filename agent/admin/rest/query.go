package rest

import (
	"encoding/base64"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/agnivade/levenshtein"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
)

// Query returns the parsed query and skips malformed parts. checkQuery is what rejects them.
func (c *Call) Query() url.Values {
	if c.values == nil && c.Request.URL.RawQuery != "" {
		c.values = c.Request.URL.Query()
	}
	return c.values
}

// parameters returns the query parameters that the route accepts.
func (r *Route) parameters() []parameter {
	var out []parameter
	if r.Method == http.MethodGet && r.Out != nil && !r.Open {
		out = append(out,
			parameter{"stale", "respond from this node's local state, without consulting a quorum"},
			parameter{"index", "block until the data is newer than this revision, or until wait has elapsed"},
			parameter{"wait", "how long to block with index, at most 60s"},
		)
	}
	if r.list {
		out = append(out, parameter{"limit", "items per page, 1 to 1000, 100 by default"},
			parameter{"cursor", "the field next of the previous page"})
	}
	return append(out, r.query...)
}

// checkQuery refuses unknown parameters: ignoring a mistyped filter would show the wrong rows, or
// close the wrong sessions.
func (c *Call) checkQuery() error {
	if c.Request.URL.RawQuery == "" {
		return nil
	}
	known := c.Route.parameters()
	given, err := url.ParseQuery(c.Request.URL.RawQuery)
	if err != nil {
		return Malformed("the query is malformed", "")
	}
	for _, name := range slices.Sorted(maps.Keys(given)) {
		values := given[name]
		if !slices.ContainsFunc(known, func(p parameter) bool { return p.name == name }) {
			return Malformed("there is no parameter "+excerpt.Of(name, 64)+" here", suggest(name, parameterNames(known)))
		}
		if len(values) > 1 {
			return Malformed("the parameter "+name+" is given more than once", "")
		}
	}
	return nil
}

func parameterNames(ps []parameter) []string {
	out := make([]string, len(ps))
	for i, p := range ps {
		out[i] = p.name
	}
	slices.Sort(out)
	return out
}

// BoolParam parses a boolean query parameter. A parameter without a value, such as ?stale, is true, and an absent one is false.
func (c *Call) BoolParam(name string) (bool, error) {
	q := c.Query()
	if !q.Has(name) {
		return false, nil
	}
	switch v := q.Get(name); v {
	case "", "true", "1":
		return true, nil
	case "false", "0":
		return false, nil
	default:
		return false, InvalidParameter(name, v, "use true or false")
	}
}

// Param returns a query parameter, or "" if it is absent.
func (c *Call) Param(name string) string { return c.Query().Get(name) }

// SinceParam parses ?since. It returns the zero time if the parameter is absent.
func (c *Call) SinceParam() (time.Time, error) { return c.TimeParam("since") }

// TimeParam parses a time or a duration before now. It returns the zero time if the parameter is absent.
func (c *Call) TimeParam(name string) (time.Time, error) {
	at, err := api.ParseSince(c.Param(name), c.Now())
	if err != nil {
		return at, InvalidParameter(name, c.Param(name), "use a time such as 2030-01-02T03:04:05Z, or a duration before now, such as 2h")
	}
	return at, nil
}

// suggest returns advice for a mistyped name: the closest known name or, if none is close, all of them.
func suggest(got string, known []string) string {
	got = strings.ToLower(got[:min(len(got), 64)]) // The comparison takes time, and no known name is longer.
	best, least := "", 3
	for _, k := range known {
		if d := levenshtein.ComputeDistance(got, k); d < least {
			best, least = k, d
		}
	}
	switch {
	case best != "":
		return "did you mean " + best + "?"
	case len(known) == 0:
		return "leave it out"
	}
	return "valid names are: " + strings.Join(known, ", ")
}

const defaultLimit = 100

// PageRequest is the requested page: at most Limit items after the key After. Keys are compared as text, in the order of the
// list.
type PageRequest struct {
	Limit int
	After string
}

// HasCursor reports whether the request is for a page after the first.
func (w PageRequest) HasCursor() bool { return w.After != "" }

// ParsePage parses ?limit and ?cursor.
func (c *Call) ParsePage() (PageRequest, error) {
	w := PageRequest{Limit: defaultLimit}
	q := c.Query()
	if q.Has("limit") {
		n, err := strconv.Atoi(q.Get("limit"))
		if err != nil || n < 1 || n > api.MaxPage {
			return w, InvalidParameter("limit", q.Get("limit"), "use 1 to 1000")
		}
		w.Limit = n
	}
	var err error
	w.After, err = c.CursorParam("cursor")
	return w, err
}

// CursorParam decodes a cursor parameter to a row key. It returns "" if the parameter is absent.
func (c *Call) CursorParam(name string) (string, error) {
	if !c.Query().Has(name) {
		return "", nil
	}
	b, err := base64.RawURLEncoding.DecodeString(c.Param(name))
	if err != nil || len(b) == 0 || len(b) > 1024 {
		return "", InvalidParameter(name, c.Param(name), "pass the field next of the previous page unchanged")
	}
	return string(b), nil
}

// LimitOr parses ?limit for a list without pages. If the parameter is absent, it returns its argument.
func (c *Call) LimitOr(all int) (int, error) {
	if !c.Query().Has("limit") {
		return all, nil
	}
	w, err := c.ParsePage()
	return w.Limit, err
}

// CursorOf returns the cursor of the page that follows the row with the given key.
func CursorOf(key string) string { return base64.RawURLEncoding.EncodeToString([]byte(key)) }

// pageOf returns the requested page of rows sorted by key, ascending, and the cursor of the next
// page. The cursor names the last item, so that pages stay correct while rows come and go.
func pageOf[T any](w PageRequest, rows []T, key func(T) string) (page []T, next string) {
	if w.HasCursor() {
		rows = rows[sort.Search(len(rows), func(i int) bool { return key(rows[i]) > w.After }):]
	}
	if len(rows) <= w.Limit {
		return rows, ""
	}
	return rows[:w.Limit], CursorOf(key(rows[w.Limit-1]))
}

// ListOf selects the requested page of sorted rows and converts them to an api.List.
func ListOf[R, T any](w PageRequest, rows []R, key func(R) string, convert func(R) T) api.List[T] {
	page, next := pageOf(w, rows, key)
	out := api.List[T]{Items: make([]T, 0, len(page)), Next: next}
	for _, r := range page {
		out.Items = append(out.Items, convert(r))
	}
	return out
}

// IntParam parses a number between 0 and the given maximum. It returns 0 if the parameter is absent.
func (c *Call) IntParam(name string, limit int64) (int64, error) {
	text := c.Param(name)
	if text == "" {
		return 0, nil
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n < 0 || n > limit {
		return 0, InvalidParameter(name, text, "use a number from 0 to "+strconv.FormatInt(limit, 10))
	}
	return n, nil
}
