package admin

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	record "github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Each node keeps its own access log. The node that receives the request queries all nodes for their newest records before a
// position, and merges the results. A position is a time plus a node ID, which orders records with the same time.

// accessPoint is the position where a page ended. The next page has the records that are older, or that have the same time and a
// lower node ID.
type accessPoint struct {
	at   time.Time
	node peer.ID
}

func (p accessPoint) cursor() string {
	return cursorOf(strconv.FormatInt(p.at.UnixNano(), 10) + " " + string(p.node))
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

func listAccesses(c *call) (api.List[api.Access], error) {
	none := api.List[api.Access]{}
	w, err := c.parsePage()
	if err != nil {
		return none, err
	}
	q, err := c.accessQuery()
	if err != nil {
		return none, err
	}
	var from accessPoint
	if from.at, err = c.timeParam("until"); err != nil {
		return none, err
	}
	if w.hasCursor() {
		var ok bool
		if from, ok = parseAccessPoint(w.after); !ok {
			return none, invalidParameter("cursor", c.param("cursor"), "pass the field next of the previous page unchanged")
		}
	}
	v, err := c.read()
	if err != nil {
		return none, err
	}
	q.User, q.Document, q.Most = canonicalUser(v, q.User), documentKey(v, q.Document), w.limit
	nodes := c.clusterState(v).sessionNodes()
	return c.s.accesses.answer(c, func(c *call, partial *progress[api.Access]) api.List[api.Access] {
		newest := newNewestTimes(w.limit + 1)
		query := func(ctx context.Context, n api.Ref) (api.FoundAccesses, error) {
			q := q
			q.Since = newest.since(q.Since)
			if !from.at.IsZero() {
				q.Before = from.before(n.ID)
			}
			part, err := c.accessesOn(ctx, n.ID, q)
			for i := range part.Items {
				part.Items[i].Node = n
			}
			if err == nil {
				newest.add(part.Items)
			}
			return part, err
		}
		skipped := nodesExcept(v, nodes) // These nodes are not queried, so their records are missing.
		return gatherParts(c, refsOf(v, nodes), partial, query, func(found []api.FoundAccesses) api.List[api.Access] {
			page, next := mergeAccesses(found, w.limit)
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
	first topN[time.Time]
}

func newNewestTimes(rows int) *newestTimes {
	return &newestTimes{first: topN[time.Time]{limit: rows, compare: func(a, b time.Time) int { return b.Compare(a) }}}
}

func (t *newestTimes) add(rows []api.Access) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range rows {
		t.first.add(r.At)
	}
	t.first.tighten()
}

// since returns the oldest time that still fits on the page. While the page is not full, it returns the requested time.
func (t *newestTimes) since(requested time.Time) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	if last, full := t.first.last(); full {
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
	first := topN[*api.Access]{limit: limit + 1, compare: func(a, b *api.Access) int { return cmp.Or(b.At.Compare(a.At), cmp.Compare(b.Node.ID, a.Node.ID)) }}
	for _, part := range found {
		for i := range part.Items {
			if a := &part.Items[i]; !a.At.Before(next.at) {
				first.add(a)
			}
		}
	}
	page = []api.Access{}
	for _, a := range first.sorted() {
		page = append(page, *a)
	}
	if len(page) > limit {
		page = page[:limit]
		last := page[limit-1]
		next = accessPoint{last.At, last.Node.ID}
	}
	return page, next
}

func (c *call) accessesOn(ctx context.Context, id peer.ID, q record.Query) (api.FoundAccesses, error) {
	if id == c.self() {
		return c.localAccesses(q)
	}
	return c.s.cfg.Peers.Accesses(ctx, id, q)
}

func internalAccesses(c *call, _ api.Nothing) (api.FoundAccesses, error) {
	q, err := c.accessQuery()
	if err != nil {
		return api.FoundAccesses{}, err
	}
	if q.Before, err = c.timeParam("before"); err != nil {
		return api.FoundAccesses{}, err
	}
	limit, err := c.intParam("limit", api.MaxPage)
	if err != nil {
		return api.FoundAccesses{}, err
	}
	q.Most = int(max(limit, 1))
	return c.localAccesses(q)
}

// accessQuery parses the parameters that the public and the internal route share.
func (c *call) accessQuery() (q record.Query, err error) {
	if q.Since, err = c.sinceParam(); err != nil {
		return q, err
	}
	if q.Kind, err = record.CheckKind(c.param("kind")); err != nil {
		return q, invalidParameter("kind", c.param("kind"), "use opened, signed-in, refused or lost")
	}
	q.User, q.Document = c.param("user"), c.param("document")
	return q, nil
}

// localAccesses searches the local access log.
func (c *call) localAccesses(q record.Query) (api.FoundAccesses, error) {
	found, err := c.s.cfg.Accesses(q)
	if err != nil {
		return api.FoundAccesses{}, problem(http.StatusInternalServerError, api.CodeInternal, "cannot read the access log: "+err.Error(), "")
	}
	out := api.FoundAccesses{Items: make([]api.Access, 0, len(found.Records)), Reached: found.Reached}
	for _, r := range found.Records {
		out.Items = append(out.Items, api.Access{
			At: r.At, Kind: string(r.Kind), User: r.User, Document: r.Document, Application: cmp.Or(r.Application, fsm.DefaultApplication),
			Client: r.Client, Session: r.Session, Reason: r.Reason,
		})
	}
	return out, nil
}
