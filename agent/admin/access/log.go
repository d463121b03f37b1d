package access

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	record "github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/library/logarchive"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (h *handlers) accessLogRoutes() []rest.Route {
	return []rest.Route{
		rest.ReadRoute("/v1/audit/access", fsm.RoleOperator,
			"List sign-ins, opened documents, denied requests and endings at all doors, newest first", h.listAccesses,
			rest.WithFallback, rest.WithPages, fanout.WithSoon, rest.WithQuery("since",
				"start time, in RFC 3339 format or as a duration before now, such as 720h"),
			rest.WithQuery("until", "end time (exclusive), in the same formats as since"),
			rest.WithQuery("kind", "only opened, signed-in, refused, ended or lost"), rest.WithQuery("user", "only this user"),
			rest.WithQuery("document", "only this document; a trailing * matches a prefix")),
		rest.InternalRoute(http.MethodGet, "/v1/internal/access", "Search this node's access log", h.internalAccesses,
			rest.WithQuery("since", ""), rest.WithQuery("before", ""), rest.WithQuery("kind", ""), rest.WithQuery("user", ""),
			rest.WithQuery("document", ""), rest.WithQuery("limit", "")),
	}
}

// Each node keeps its own access log. The node that receives the request queries all nodes for their newest records before a
// position, and merges the results. A position is a time plus a node ID, which orders records with the same time.

// accessPoint is the position where a page ended. The next page has the records that are older, or that have the same time and a
// lower node ID.
type accessPoint struct {
	at   time.Time
	node peer.ID
}

func (p accessPoint) cursor() string {
	return rest.CursorOf(strconv.FormatInt(p.at.UnixNano(), 10) + " " + string(p.node))
}

func parseAccessPoint(text string) (accessPoint, bool) {
	at, node, ok := strings.Cut(text, " ")
	n, err := strconv.ParseInt(at, 10, 64)
	return accessPoint{time.Unix(0, n), peer.ID(node)}, ok && err == nil
}

// before returns the exclusive upper time limit for the query to a node.
func (p accessPoint) before(node peer.ID) time.Time {
	if node < p.node {
		return p.at.Add(1)
	}
	return p.at
}

func (h *handlers) listAccesses(c *rest.Call) (api.List[api.Access], error) {
	none := api.List[api.Access]{}
	w, err := c.ParsePage()
	if err != nil {
		return none, err
	}
	q, err := accessQuery(c)
	if err != nil {
		return none, err
	}
	var from accessPoint
	if from.at, err = c.TimeParam("until"); err != nil {
		return none, err
	}
	if w.HasCursor() {
		var ok bool
		if from, ok = parseAccessPoint(w.After); !ok {
			return none, rest.InvalidParameter("cursor", c.Param("cursor"), "pass the field next of the previous page unchanged")
		}
	}
	v, err := c.Read()
	if err != nil {
		return none, err
	}
	q.User, q.Document, q.Most = rest.CanonicalUser(v, q.User), rest.DocumentKey(v, q.Document), w.Limit
	nodes := h.Overview.State(v).SessionNodes()
	archived := archivedNodes(v, nodes)
	return h.accesses.Get(c, func(c *rest.Call, partial *fanout.Progress[api.Access]) api.List[api.Access] {
		newest := newNewestTimes(w.Limit + 1)
		query := func(ctx context.Context, n api.Ref) (api.FoundAccesses, error) {
			q := q
			q.Since = newest.since(q.Since)
			if !from.at.IsZero() {
				q.Before = from.before(n.ID)
			}
			part, err := h.accessesOn(ctx, c, n, slices.Contains(archived, n), q)
			for i := range part.Items {
				part.Items[i].Node = n
			}
			if err == nil {
				newest.add(part.Items)
			}
			return part, err
		}
		// These nodes are not queried, and the archive may lack some of their records, so they are listed as missing.
		skipped := nodesExcept(v, nodes)
		all := append(rest.RefsOf(v, nodes), archived...)
		return fanout.Collect(c, all, partial, query, func(found []api.FoundAccesses) api.List[api.Access] {
			page, next := mergeAccesses(found, w.Limit)
			out := api.List[api.Access]{Items: page, Missing: slices.Clone(skipped)}
			if !next.at.IsZero() {
				out.Next = next.cursor()
			}
			return out
		})
	})
}

// newestTimes tracks the times of the newest records received so far, up to a full page. Nodes that are queried later need not
// search further back than that.
type newestTimes struct {
	mu    sync.Mutex
	first rest.TopN[time.Time]
}

func newNewestTimes(rows int) *newestTimes {
	return &newestTimes{first: rest.TopN[time.Time]{Limit: rows, Compare: func(a, b time.Time) int { return b.Compare(a) }}}
}

func (t *newestTimes) add(rows []api.Access) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range rows {
		t.first.Add(r.At)
	}
	t.first.Tighten()
}

// since returns the time of the oldest record that still fits on the page. While the page is not full, it returns the requested time.
func (t *newestTimes) since(requested time.Time) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	if last, full := t.first.Last(); full {
		return last
	}
	return requested
}

// nodesExcept returns all nodes except the given ones.
func nodesExcept(v fsm.View, some []peer.ID) (out []api.Ref) {
	some = slices.Sorted(slices.Values(some))
	for _, n := range v.Nodes() {
		if _, found := slices.BinarySearch(some, n.ID); !found {
			out = append(out, api.Ref{ID: n.ID, Name: n.Name})
		}
	}
	return out
}

// mergeAccesses merges the nodes' records into one page. next is where the following page begins, or zero on the last page. If a
// node stopped searching at some time, the page ends there, because that node may have more records before that time.
func mergeAccesses(found []api.FoundAccesses, limit int) (page []api.Access, next accessPoint) {
	for _, part := range found {
		if part.Reached.After(next.at) {
			next.at = part.Reached
		}
	}
	first := rest.TopN[*api.Access]{
		Limit: limit + 1, Compare: func(a, b *api.Access) int { return cmp.Or(b.At.Compare(a.At), cmp.Compare(b.Node.ID, a.Node.ID)) },
	}
	for _, part := range found {
		for i := range part.Items {
			if a := &part.Items[i]; !a.At.Before(next.at) {
				first.Add(a)
			}
		}
	}
	page = []api.Access{}
	for _, a := range first.Sorted() {
		page = append(page, *a)
	}
	if len(page) > limit {
		page = page[:limit]
		last := page[limit-1]
		next = accessPoint{last.At, last.Node.ID}
	}
	return page, next
}

// archivedNodes returns the nodes that are down or removed, and have archived access records.
func archivedNodes(v fsm.View, up []peer.ID) []api.Ref {
	gone := nodesExcept(v, up)
	for _, r := range v.RemovedNodes() {
		gone = append(gone, api.Ref{ID: r.ID, Name: r.Name})
	}
	return slices.DeleteFunc(gone, func(n api.Ref) bool { return len(logarchive.List(v, n, logarchive.Access)) == 0 })
}

func (h *handlers) accessesOn(ctx context.Context, c *rest.Call, n api.Ref, archived bool, q record.Query) (api.FoundAccesses, error) {
	switch {
	case archived:
		return foundAccesses(h.findArchived(ctx, logarchive.List(c.Backend().View(), n, logarchive.Access), q))
	case n.ID == c.Self():
		return foundAccesses(h.Accesses(q))
	}
	return c.Peers().Accesses(ctx, n.ID, q)
}

func (h *handlers) findArchived(ctx context.Context, files []logarchive.File, q record.Query) (out record.Found, err error) {
	scanned := 0
	for _, f := range slices.Backward(files) {
		if !q.Before.IsZero() && !f.Hour.Before(q.Before) || f.Hour.Add(time.Hour).Before(q.Since) {
			continue
		}
		text, err := f.Read(ctx, h.Files)
		if err != nil {
			return out, err
		}
		part, err := record.FindIn(text, q)
		out.Records, out.Reached, q.Most = append(out.Records, part.Records...), part.Reached, q.Most-len(part.Records)
		if scanned += len(text); scanned > logarchive.MaxScan {
			out.Reached = cmp.Or(out.Reached, f.Hour)
		}
		if err != nil || !out.Reached.IsZero() {
			return out, err
		}
	}
	return out, nil
}

func (h *handlers) internalAccesses(c *rest.Call, _ api.Nothing) (api.FoundAccesses, error) {
	q, err := accessQuery(c)
	if err != nil {
		return api.FoundAccesses{}, err
	}
	if q.Before, err = c.TimeParam("before"); err != nil {
		return api.FoundAccesses{}, err
	}
	limit, err := c.IntParam("limit", api.MaxPage)
	if err != nil {
		return api.FoundAccesses{}, err
	}
	q.Most = int(max(limit, 1))
	return foundAccesses(h.Accesses(q))
}

// accessQuery parses the parameters that the public and the internal route share.
func accessQuery(c *rest.Call) (q record.Query, err error) {
	if q.Since, err = c.SinceParam(); err != nil {
		return q, err
	}
	if q.Kind, err = record.CheckKind(c.Param("kind")); err != nil {
		return q, rest.InvalidParameter("kind", c.Param("kind"), "use opened, signed-in, refused, ended or lost")
	}
	q.User, q.Document = c.Param("user"), c.Param("document")
	return q, nil
}

// foundAccesses converts the result of searching an access log to its API form.
func foundAccesses(found record.Found, err error) (api.FoundAccesses, error) {
	if err != nil {
		return api.FoundAccesses{}, rest.NewProblem(http.StatusInternalServerError, api.CodeInternal,
			"cannot read the access log: "+err.Error(), "")
	}
	out := api.FoundAccesses{Items: make([]api.Access, 0, len(found.Records)), Reached: found.Reached}
	for _, r := range found.Records {
		a := api.Access{
			At: r.At, Kind: string(r.Kind), User: r.User, Document: r.Document, Application: cmp.Or(r.Application, fsm.DefaultApplication),
			Client: r.Client, Session: r.Session, Reason: r.Reason,
		}
		if r.Kind == record.Ended {
			a.Explanation = ending.Text(r.Reason, locale.Locale{})
		}
		out.Items = append(out.Items, a)
	}
	return out, nil
}
