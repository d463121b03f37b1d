package sessions

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Each agent knows only the sessions on its own engines. The node that receives the request fetches the same page from all agents
// and merges the results.

// sessionQuery is the query that is sent to every node. In lists of sessions, the state filter is a node name.
type sessionQuery struct {
	rpc.SessionFilter
	rest.FindRequest
	before  string                        // rows from this sort key on are counted but not returned; "" for no bound
	only    string                        // if set, the search ends as soon as a node returns this session ID
	partial *fanout.Progress[api.Session] // receives the partial result; may be nil
}

func sessionFinder() rest.Finder[api.Session] {
	return rest.Finder[api.Session]{
		Key: sessionKey,
		Text: func(s api.Session) string {
			return strings.Join(append([]string{s.User, s.Client, s.ID, s.Engine.Name()}, s.Documents...), "\n")
		},
		// A session's state in this list is its node's name. sessionResults.add counts and filters by it, so the finder reports
		// none.
		States: func(api.Session, func(string)) {},
		Columns: map[string]func(api.Session) string{
			"user":     func(s api.Session) string { return s.User },
			"document": func(s api.Session) string { return strings.Join(s.Documents, " ") },
			"node":     func(s api.Session) string { return s.Node.Name },
			"created":  func(s api.Session) string { return rest.TimeKey(s.Created) },
			"seen":     func(s api.Session) string { return rest.TimeKey(s.LastSeen) },
			"requests": func(s api.Session) string { return rest.NumberKey(int64(s.Requests)) },
		},
	}
}

// SessionsOf returns the first page of a user's sessions. Its missing nodes include the failed ones.
func (d Deps) SessionsOf(c *rest.Call, v fsm.View, user string) api.List[api.Session] {
	q := sessionQuery{FindRequest: rest.FindRequest{PageRequest: rest.PageRequest{Limit: api.MaxPage}}}
	q.User = user

	state := d.Overview.State(v)
	out := (&handlers{Deps: d}).gather(c, v, state.SessionNodes(), q)
	out.Missing = append(out.Missing, state.FailedNodes()...)
	return out
}

// gather returns a page of the sessions that the caller may see. For a scoped token it reads as many pages as it takes to fill one,
// because the cursor must not reveal a session outside the scope.
func (h *handlers) gather(c *rest.Call, v fsm.View, nodes []peer.ID, q sessionQuery) api.List[api.Session] {
	if c.Caller.Scope == nil {
		return h.gatherAll(c, v, nodes, q)
	}
	limit := q.Limit
	q.Limit = api.MaxPage
	out := api.List[api.Session]{Items: []api.Session{}}
	for {
		part := h.gatherAll(c, v, nodes, q)
		out.Missing = append(out.Missing,
			rest.InScope(c.Caller.Scope, part.Missing, func(r api.Ref) bool { return !slices.Contains(out.Missing, r) })...)
		out.Items = append(out.Items,
			rest.InScope(c.Caller.Scope, part.Items, func(s api.Session) bool { return c.Caller.Scope.IncludesSession(v, s) })...)
		if len(out.Items) > limit {
			out.Items = out.Items[:limit]
			out.Next = rest.CursorOf(rest.SortKey(q.FindRequest, sessionFinder(), out.Items[limit-1]))
			return out
		}
		if part.Next == "" {
			return out
		}
		q.After = rest.SortKey(q.FindRequest, sessionFinder(), part.Items[len(part.Items)-1])
	}
}

// gatherAll returns one page of the sessions of many nodes. Each node usually contributes few rows, so the first round fetches only
// a few from each. A second round fetches a full page from the nodes whose rows all made it onto the page. Within a round, later
// queries carry a bound, so that nodes omit rows that sort far after those already received.
func (h *handlers) gatherAll(c *rest.Call, v fsm.View, nodes []peer.ID, q sessionQuery) api.List[api.Session] {
	few := q
	few.Limit = min(q.Limit, 2+4*q.Limit/max(1, len(nodes)))
	results := newSessionResults(rest.RefsOf(v, nodes), 2*q.Limit+1)
	q.partial.Register(func() api.List[api.Session] { return sessionPage(q, results.first(q.Limit+1)) })
	h.queryNodes(c, v, results, few)
	out, last := results.first(q.Limit+1), results.last
	if few.Limit < q.Limit {
		end := ""
		if len(out.Items) >= q.Limit {
			end = rest.SortKey(q.FindRequest, sessionFinder(), out.Items[q.Limit-1])
		}
		maps.DeleteFunc(last, func(_ peer.ID, key string) bool { return end != "" && key >= end })
		if len(last) > 0 {
			again := newSessionResults(rest.RefsOf(v, slices.Collect(maps.Keys(last))), 2*q.Limit+1)
			h.queryNodes(c, v, again, q)
			whole := again.first(q.Limit + 1)
			for _, n := range whole.Missing { // Keep the first-round rows of nodes that failed in the second.
				delete(last, n.ID)
			}
			out = results.firstExcept(q.Limit+1, last) // Drop the rows that were fetched again, because their order may have changed.
			out.Items = append(out.Items, slices.DeleteFunc(whole.Items, func(s api.Session) bool { return last[s.Node.ID] == "" })...)
			sortSessions(q.FindRequest, out.Items)
			if out.Next == "" {
				out.Next = whole.Next
			}
		}
	}
	return sessionPage(q, out)
}

// sessionPage truncates sorted sessions to one page and sets the cursor.
func sessionPage(q sessionQuery, out api.List[api.Session]) api.List[api.Session] {
	if len(out.Items) > q.Limit {
		out.Items, out.Next = out.Items[:q.Limit], "more"
	}
	if out.Next != "" && len(out.Items) > 0 {
		out.Next = rest.CursorOf(rest.SortKey(q.FindRequest, sessionFinder(), out.Items[len(out.Items)-1]))
	}
	out.Items = mergeRoutes(out.Items)
	return out
}

// minStragglerWait is the minimum time to wait for the slowest tenth of the nodes. If the other nodes took longer than this, the slowest
// get that much time again.
const minStragglerWait = 500 * time.Millisecond

// queryNodes queries the nodes of a concurrently, and adds the responses that arrive in time to a.
func (h *handlers) queryNodes(c *rest.Call, v fsm.View, a *sessionResults, q sessionQuery) {
	enough, giveUp := context.WithCancel(c.BoundedContext())
	defer giveUp()
	began, applications, f := time.Now(), v.Applications(), sessionFinder()
	fanout.Each(enough, a.nodes, func(ctx context.Context, node api.Ref) {
		q := q
		q.before = a.bound()
		part, err := h.sessionsOn(ctx, c, node.ID, q)
		rows := make([]rest.Keyed[*api.Session], len(part.Items))
		for i := range part.Items {
			s := &part.Items[i]
			nameNodes(c, v, s, node, applications)
			rows[i] = rest.Keyed[*api.Session]{Key: rest.SortKey(q.FindRequest, f, *s), Row: s}
		}
		if left := a.add(q, node, part, rows, err); len(a.nodes)-left == (9*len(a.nodes)+9)/10 {
			time.AfterFunc(max(time.Since(began), minStragglerWait), giveUp)
		}

		// A session of a shared engine may have connections at further nodes.
		isWhole := func(s api.Session) bool { return s.ID == q.only && !s.Shared }
		if q.only != "" && slices.ContainsFunc(part.Items, isWhole) {
			giveUp()
		}
	})
}

// nameNodes adds node names and the application to a session. It hides nodes that are outside the caller's scope.
func nameNodes(c *rest.Call, v fsm.View, s *api.Session, node api.Ref, applications []*fsm.Application) {
	s.Shared = fsm.OwnerOf(applications, s.Engine.Name()).Shares(s.Engine.Name())
	s.Node, s.Application = node, fsm.ApplicationName(fsm.OwnerOf(applications, s.Engine.Name()))
	if d := s.Door; d != nil {
		s.Door = nil
		if c.Caller.Scope.MatchesNode(v, d.ID) {
			at := rest.RefOf(v, d.ID)
			s.Door = &at
		}
	}
	switch m := s.Moved; {
	case m == nil:
	case c.Caller.Scope.MatchesNode(v, m.From.Node()):
		m.Node = rest.RefOf(v, m.From.Node())
	default:
		s.Moved = nil
	}
}

func (h *handlers) sessionsOn(ctx context.Context, c *rest.Call, id peer.ID, q sessionQuery) (api.List[api.Session], error) {
	if id == c.Self() {
		q.State = "" // State names a node, and sessionResults.add applies that filter.
		return h.localSessions(c, q), nil
	}
	cursor := ""
	if q.HasCursor() {
		cursor = rest.CursorOf(q.After)
	}
	q.Before = rest.CursorOf(q.before)
	return c.Peers().Sessions(ctx, id, q.SessionFilter, q.Limit, cursor)
}

// localSessions returns this node's part of a list of sessions.
func (h *handlers) localSessions(c *rest.Call, q sessionQuery) api.List[api.Session] {
	applications := c.Backend().View().Applications()
	all, others := h.candidates(c, q)
	all = slices.DeleteFunc(all, func(s api.Session) bool {
		return q.Engine != "" && s.Engine.Name() != q.Engine || q.Document != "" && !slices.Contains(s.Documents, q.Document) ||
			q.User != "" && s.User != q.User || q.OpenPages && s.OpenPages() == 0 ||
			q.Application != "" && fsm.ApplicationName(fsm.OwnerOf(applications, s.Engine.Name())) != q.Application
	})
	for i := range all {
		all[i].Documents = rest.NonNil(all[i].Documents)
	}
	found, totals := rest.Match(q.FindRequest, all, sessionFinder())
	totals.All, totals.Rows = totals.All+others, totals.Rows+others
	if q.before != "" {
		found = slices.DeleteFunc(found, func(r rest.Keyed[api.Session]) bool { return r.Key >= q.before })
	}
	out := rest.ListOf(q.PageRequest, found, func(r rest.Keyed[api.Session]) string { return r.Key },
		func(r rest.Keyed[api.Session]) api.Session {
			h.DescribeSession(&r.Row)
			return r.Row
		})
	out.Totals = &totals
	return out
}

// candidates returns at least the local sessions of a query's page, and the number of further ones that match.
func (h *handlers) candidates(c *rest.Call, q sessionQuery) (sessions []api.Session, others int) {
	isPlain := q.SessionFilter == rpc.SessionFilter{} && len(q.Words) == 0 && q.Column == "" && q.State == ""
	if !isPlain || h.SessionsFrom == nil {
		return c.Backend().Sessions(q.SessionFilter), 0
	}

	// The cursor's own session comes first, and one more shows that another page follows.
	id, _, _ := strings.Cut(q.After, "\x00")
	return h.SessionsFrom(id, q.Limit+2)
}

// sessionKey returns a unique key for a session. It includes the engine, because a session that has just moved may still be listed
// on its old engine.
func sessionKey(s api.Session) string { return s.ID + "\x00" + string(s.Engine) }

func sortSessions(q rest.FindRequest, ss []api.Session) {
	f, rows := sessionFinder(), make([]rest.Keyed[api.Session], len(ss))
	for i, s := range ss {
		rows[i] = rest.Keyed[api.Session]{Key: rest.SortKey(q, f, s), Row: s}
	}
	slices.SortFunc(rows, rest.ByKey)
	for i, r := range rows {
		ss[i] = r.Row
	}
}

func (h *handlers) internalSessions(c *rest.Call, _ api.Nothing) (api.List[api.Session], error) {
	w, err := c.ParseFind()
	if err != nil {
		return api.List[api.Session]{}, err
	}
	before, err := c.CursorParam("before")
	if err != nil {
		return api.List[api.Session]{}, err
	}
	of := rpc.SessionFilter{Engine: c.Param("engine"), Document: c.Param("document"), User: c.Param("user")}
	of.Application, of.OpenPages = c.Param("application"), c.Param("open_pages") != ""
	return h.localSessions(c, sessionQuery{SessionFilter: of, FindRequest: w, before: before}), nil
}

// gatherOrSoon collects a page of sessions. With ?soon, it returns whatever is available after a short wait.
func (h *handlers) gatherOrSoon(c *rest.Call, v fsm.View, nodes []peer.ID, q sessionQuery) (api.List[api.Session], error) {
	return h.sessions.Get(c, func(c *rest.Call, partial *fanout.Progress[api.Session]) api.List[api.Session] {
		q.partial = partial
		return h.gather(c, v, nodes, q)
	})
}

// sessionResults accumulates the nodes' responses to a session query. A console page may read it while a thousand responses arrive, so
// little work is done under its lock.
type sessionResults struct {
	nodes []api.Ref // sorted by name

	mu       sync.Mutex
	rows     []rest.Keyed[*api.Session] // append-only
	best     rest.TopN[string]          // the lowest sort keys so far
	totals   api.Totals
	more     bool               // some node has more rows
	finished map[peer.ID]bool   // nodes whose query has finished; false if the result was unusable
	last     map[peer.ID]string // the last sort key from each node that has more rows
}

// newSessionResults returns an accumulator for a caller that needs at most the given number of rows.
func newSessionResults(nodes []api.Ref, needed int) *sessionResults {
	slices.SortFunc(nodes, rest.ByName)
	n := len(nodes)
	return &sessionResults{
		nodes: nodes, best: rest.TopN[string]{Limit: needed, Compare: strings.Compare},
		totals: api.Totals{States: make(map[string]int, n)}, finished: make(map[peer.ID]bool, n), last: map[peer.ID]string{},
	}
}

// bound returns the sort key from which on no more rows are needed, or "" while there are too few rows.
func (a *sessionResults) bound() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	key, full := a.best.Last()
	// A node that omits rows because of the bound does not report a next page, so assume that there are more rows once a bound
	// exists.
	a.more = a.more || full
	return key
}

// add records a node's response or error. rows holds the items of part with their sort keys. It returns the number of nodes that
// are still pending.
func (a *sessionResults) add(q sessionQuery, node api.Ref, part api.List[api.Session], rows []rest.Keyed[*api.Session], err error) int {
	usable := err == nil && part.Totals != nil
	a.mu.Lock()
	defer a.mu.Unlock()
	a.finished[node.ID] = usable
	left := len(a.nodes) - len(a.finished)
	if !usable {
		return left
	}
	a.totals.All += part.Totals.All
	a.totals.States[node.Name] += part.Totals.All
	if q.State != "" && q.State != node.Name {
		return left
	}
	a.totals.Rows += part.Totals.Rows
	a.rows = append(a.rows, rows...)
	for _, r := range rows {
		a.best.Add(r.Key)
	}
	a.best.Tighten()
	if n := len(rows); part.Next != "" && n > 0 {
		a.more, a.last[node.ID] = true, rows[n-1].Key
	}
	return left
}

// first returns the first n rows in sort order. Next is not empty if some node has more rows than it sent.
func (a *sessionResults) first(n int) api.List[api.Session] { return a.firstExcept(n, nil) }

// firstExcept is like first, but omits the rows of the given nodes.
func (a *sessionResults) firstExcept(n int, except map[peer.ID]string) api.List[api.Session] {
	out := api.List[api.Session]{Items: []api.Session{}}
	a.mu.Lock()
	rows := a.rows
	for _, node := range a.nodes {
		if !a.finished[node.ID] {
			out.Missing = append(out.Missing, node)
		}
	}
	out.Totals = &api.Totals{All: a.totals.All, Rows: a.totals.Rows, States: maps.Clone(a.totals.States)}
	if a.more {
		out.Next = "more"
	}
	a.mu.Unlock()
	first := rest.TopN[rest.Keyed[*api.Session]]{Limit: max(n, 1), Compare: rest.ByKey[*api.Session]}
	for _, r := range rows {
		if _, left := except[r.Row.Node.ID]; !left {
			first.Add(r)
		}
	}
	for _, r := range first.Sorted() {
		out.Items = append(out.Items, *r.Row)
	}
	return out
}

// mergeRoutes lists a session once if it is open at several routes to its shared engine.
func mergeRoutes(all []api.Session) []api.Session {
	out, index := all[:0:0], map[[2]string]int{}
	for _, s := range all {
		key := [2]string{s.ID, s.Engine.Name()}
		if at, listed := index[key]; listed && s.Shared {
			out[at].WebSockets += s.WebSockets
			out[at].InFlight += s.InFlight
			out[at].Requests = max(out[at].Requests, s.Requests) // A route continues the count of the one before it.
			continue
		}
		index[key] = len(out)
		out = append(out, s)
	}
	return out
}
