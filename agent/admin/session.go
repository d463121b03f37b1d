package admin

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Each agent knows only the sessions on its own engines. The node that receives the request fetches the same page from all agents
// and merges the results.

// sessionQuery is the query that is sent to every node. In lists of sessions, the state filter is a node name.
type sessionQuery struct {
	rpc.SessionFilter
	findRequest
	before  string                 // rows from this sort key on are counted but not returned; "" for no bound
	only    string                 // if set, the search ends as soon as a node returns this session ID
	partial *progress[api.Session] // receives the partial result; may be nil
}

func sessionFinder() finder[api.Session] {
	return finder[api.Session]{
		key: sessionKey,
		text: func(s api.Session) string {
			return strings.Join(append([]string{s.User, s.Client, s.ID, s.Engine.Name()}, s.Documents...), "\n")
		},
		states: func(api.Session, func(string)) {}, // The collecting node counts sessions by node name.
		columns: map[string]func(api.Session) string{
			"user":     func(s api.Session) string { return s.User },
			"document": func(s api.Session) string { return strings.Join(s.Documents, " ") },
			"node":     func(s api.Session) string { return s.Node.Name },
			"created":  func(s api.Session) string { return timeKey(s.Created) },
			"seen":     func(s api.Session) string { return timeKey(s.LastSeen) },
			"requests": func(s api.Session) string { return numberKey(int64(s.Requests)) },
		},
	}
}

func listSessions(c *call) (api.List[api.Session], error) {
	w, err := c.parseFind()
	if err != nil {
		return api.List[api.Session]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Session]{}, err
	}
	q := sessionQuery{findRequest: w, SessionFilter: rpc.SessionFilter{Search: c.param("search"), Sort: c.param("sort"), Engine: c.param("engine"), Document: documentKey(v, c.param("document")), User: canonicalUser(v, c.param("user"))}}
	node := c.param("node")
	if id := peer.EngineID(q.Engine); id.Valid() {
		if node != "" && node != string(id.Node()) {
			return api.List[api.Session]{}, invalidParameter("engine", q.Engine, "the engine is not on the node given in the parameter node")
		}
		node, q.Engine = string(id.Node()), id.Name()
	}
	nodes := c.clusterState(v).sessionNodes()
	if node != "" {
		n, err := findNode(v, node)
		if err != nil {
			return api.List[api.Session]{}, err
		}
		nodes = []peer.ID{n.ID}
	}
	out, err := c.gatherOrSoon(v, nodes, q)
	if err != nil {
		return out, err
	}
	late := slices.ContainsFunc(out.Missing, func(n api.Ref) bool { return n.Name == q.state })
	if q.state != "" && out.Totals != nil && !late {
		return out, q.checkState(*out.Totals)
	}
	return out, nil
}

// sessionNodes returns the nodes that may have sessions. It omits nodes that have failed or left, except without a quorum, when
// this node may be the one that is cut off.
func (s clusterState) sessionNodes() []peer.ID {
	var out []peer.ID
	for _, n := range s.members() {
		p := s.peers[n.ID]
		gone := p != nil && (p.Status == peer.StatusFailed || p.Status == peer.StatusLeft)
		if n.ID == s.self || !gone || !s.raft.Quorum {
			out = append(out, n.ID)
		}
	}
	return out
}

// gather returns a page of the sessions that the caller may see. For a scoped token it reads as many pages as it takes to fill one,
// because the cursor must not reveal a session outside the scope.
func (c *call) gather(v fsm.View, nodes []peer.ID, q sessionQuery) api.List[api.Session] {
	if c.caller.scope == nil {
		return c.gatherAll(v, nodes, q)
	}
	limit := q.limit
	q.limit = api.MaxPage
	out := api.List[api.Session]{Items: []api.Session{}}
	for {
		part := c.gatherAll(v, nodes, q)
		out.Missing = append(out.Missing, inScope(c.caller.scope, part.Missing, func(r api.Ref) bool { return !slices.Contains(out.Missing, r) })...)
		out.Items = append(out.Items, inScope(c.caller.scope, part.Items, func(s api.Session) bool { return c.caller.scope.includesSession(v, s) })...)
		if len(out.Items) > limit {
			out.Items = out.Items[:limit]
			out.Next = cursorOf(sortKey(q.findRequest, sessionFinder(), out.Items[limit-1]))
			return out
		}
		if part.Next == "" {
			return out
		}
		q.after = sortKey(q.findRequest, sessionFinder(), part.Items[len(part.Items)-1])
	}
}

// gatherAll returns one page of the sessions of many nodes. Each node usually contributes few rows, so the first round fetches only
// a few from each. A second round fetches a full page from the nodes whose rows all made it onto the page. Within a round, later
// queries carry a bound, so that nodes omit rows that sort far after those already received.
func (c *call) gatherAll(v fsm.View, nodes []peer.ID, q sessionQuery) api.List[api.Session] {
	few := q
	few.limit = min(q.limit, 2+4*q.limit/max(1, len(nodes)))
	results := newSessionResults(refsOf(v, nodes), 2*q.limit+1)
	q.partial.register(func() api.List[api.Session] { return sessionPage(q, results.first(q.limit+1)) })
	c.queryNodes(v, results, few)
	out, last := results.first(q.limit+1), results.last
	if few.limit < q.limit {
		end := ""
		if len(out.Items) >= q.limit {
			end = sortKey(q.findRequest, sessionFinder(), out.Items[q.limit-1])
		}
		maps.DeleteFunc(last, func(_ peer.ID, key string) bool { return end != "" && key >= end })
		if len(last) > 0 {
			again := newSessionResults(refsOf(v, slices.Collect(maps.Keys(last))), 2*q.limit+1)
			c.queryNodes(v, again, q)
			whole := again.first(q.limit + 1)
			for _, n := range whole.Missing { // Keep the first-round rows of nodes that failed in the second.
				delete(last, n.ID)
			}
			out = results.firstExcept(q.limit+1, last) // Drop the rows that were fetched again, because their order may have changed.
			out.Items = append(out.Items, slices.DeleteFunc(whole.Items, func(s api.Session) bool { return last[s.Node.ID] == "" })...)
			sortSessions(q.findRequest, out.Items)
			if out.Next == "" {
				out.Next = whole.Next
			}
		}
	}
	return sessionPage(q, out)
}

// sessionPage truncates sorted sessions to one page and sets the cursor.
func sessionPage(q sessionQuery, out api.List[api.Session]) api.List[api.Session] {
	if len(out.Items) > q.limit {
		out.Items, out.Next = out.Items[:q.limit], "more"
	}
	if out.Next != "" && len(out.Items) > 0 {
		out.Next = cursorOf(sortKey(q.findRequest, sessionFinder(), out.Items[len(out.Items)-1]))
	}
	return out
}

// minStragglerWait is the minimum time to wait for the slowest tenth of the nodes. If the other nodes took longer than this, the slowest
// get that much time again.
const minStragglerWait = 500 * time.Millisecond

// queryNodes queries the nodes of a concurrently, and adds the responses that arrive in time to a.
func (c *call) queryNodes(v fsm.View, a *sessionResults, q sessionQuery) {
	enough, giveUp := context.WithCancel(c.boundedContext())
	defer giveUp()
	began, applications, f := time.Now(), v.Applications(), sessionFinder()
	fanOut(enough, a.nodes, func(ctx context.Context, node api.Ref) {
		q := q
		q.before = a.bound()
		part, err := c.sessionsOn(ctx, node.ID, q)
		rows := make([]keyed[*api.Session], len(part.Items))
		for i := range part.Items {
			s := &part.Items[i]
			c.nameNodes(v, s, node, applications)
			rows[i] = keyed[*api.Session]{sortKey(q.findRequest, f, *s), s}
		}
		if left := a.add(q, node, part, rows, err); len(a.nodes)-left == (9*len(a.nodes)+9)/10 {
			time.AfterFunc(max(time.Since(began), minStragglerWait), giveUp)
		}
		if q.only != "" && slices.ContainsFunc(part.Items, func(s api.Session) bool { return s.ID == q.only }) {
			giveUp()
		}
	})
}

// nameNodes adds node names and the application to a session. It hides nodes that are outside the caller's scope.
func (c *call) nameNodes(v fsm.View, s *api.Session, node api.Ref, applications []*fsm.Application) {
	s.Node, s.Application = node, applicationName(fsm.OwnerOf(applications, s.Engine.Name()))
	if d := s.Door; d != nil {
		s.Door = nil
		if c.caller.scope.matchesNode(v, d.ID) {
			at := refOf(v, d.ID)
			s.Door = &at
		}
	}
	switch m := s.Moved; {
	case m == nil:
	case c.caller.scope.matchesNode(v, m.From.Node()):
		m.Node = refOf(v, m.From.Node())
	default:
		s.Moved = nil
	}
}

func (c *call) sessionsOn(ctx context.Context, id peer.ID, q sessionQuery) (api.List[api.Session], error) {
	if id == c.self() {
		q.state = "" // The collecting side applies this filter.
		return c.s.localSessions(q), nil
	}
	cursor := ""
	if q.hasCursor() {
		cursor = cursorOf(q.after)
	}
	q.Before = cursorOf(q.before)
	return c.s.cfg.Peers.Sessions(ctx, id, q.SessionFilter, q.limit, cursor)
}

// localSessions returns this node's part of a list of sessions.
func (s *Server) localSessions(q sessionQuery) api.List[api.Session] {
	all := slices.DeleteFunc(slices.Clone(s.cfg.Backend.Sessions(q.SessionFilter)), func(s api.Session) bool {
		return q.Engine != "" && s.Engine.Name() != q.Engine || q.Document != "" && !slices.Contains(s.Documents, q.Document) ||
			q.User != "" && s.User != q.User
	})
	for i := range all {
		all[i].Documents = list(all[i].Documents)
	}
	found, totals := match(q.findRequest, all, sessionFinder())
	if q.before != "" {
		found = slices.DeleteFunc(found, func(r keyed[api.Session]) bool { return r.key >= q.before })
	}
	out := listOf(q.pageRequest, found, func(r keyed[api.Session]) string { return r.key }, func(r keyed[api.Session]) api.Session {
		s.cfg.DescribeSession(&r.row)
		return r.row
	})
	out.Totals = &totals
	return out
}

// sessionKey returns a unique key for a session. It includes the engine, because a session that has just moved may still be listed
// on its old engine.
func sessionKey(s api.Session) string { return s.ID + "\x00" + string(s.Engine) }

func sortSessions(q findRequest, ss []api.Session) {
	f, rows := sessionFinder(), make([]keyed[api.Session], len(ss))
	for i, s := range ss {
		rows[i] = keyed[api.Session]{sortKey(q, f, s), s}
	}
	slices.SortFunc(rows, byKey)
	for i, r := range rows {
		ss[i] = r.row
	}
}

// showSession finds a session by requesting from every node a one-row page that starts at its ID.
func showSession(c *call) (api.Session, error) {
	v, err := c.read()
	if err != nil {
		return api.Session{}, err
	}
	return c.sessionIn(v, c.r.PathValue("id"))
}

// sessionIn finds a session by querying the nodes in v.
func (c *call) sessionIn(v fsm.View, id string) (api.Session, error) {
	q := sessionQuery{only: id, findRequest: findRequest{pageRequest: pageRequest{limit: 1, after: id}}}
	nodes := c.clusterState(v).sessionNodes()
	search := [][]peer.ID{nodes}
	if n := c.s.sessions.nodeOf(id); slices.Contains(nodes, n) {
		search = [][]peer.ID{{n}, nodes}
	}
	var missing []api.Ref
	for _, some := range search {
		found := c.gatherAll(v, some, q)
		for _, s := range found.Items {
			switch {
			case s.ID != id:
			case c.caller.scope.includesSession(v, s):
				return s, nil
			default: // Report it as nonexistent. The search ended early, so list no missing nodes.
				return api.Session{}, noSession(id, nil)
			}
		}
		missing = found.Missing
	}
	return api.Session{}, noSession(id, missing)
}

func noSession(id string, missing []api.Ref) *api.Problem {
	if len(missing) == 0 {
		return notFound("there is no session %q", truncate(id, 64))
	}
	var names []string
	for _, r := range missing {
		names = append(names, r.Name)
	}
	return problem(http.StatusBadGateway, api.CodeUnreachable,
		"the session was not found, but these nodes did not respond: "+strings.Join(names, ", "), "try again when they are back")
}

func closeSession(c *call, _ api.Nothing) (api.Nothing, error) {
	id := c.r.PathValue("id")
	b := c.s.cfg.Backend
	v := b.View()
	if c.caller.scope != nil {
		if _, err := c.sessionIn(v, id); err != nil {
			return api.Nothing{}, err
		}
	}
	closed := b.CloseSession(id)
	var mu sync.Mutex
	var missing []api.Ref
	if !closed {
		others := slices.DeleteFunc(c.clusterState(v).sessionNodes(), func(n peer.ID) bool { return n == c.self() })
		fanOut(c.boundedContext(), refsOf(v, others), func(ctx context.Context, n api.Ref) {
			ok, err := c.s.cfg.Peers.CloseSession(ctx, n.ID, id)
			mu.Lock()
			defer mu.Unlock()
			closed = closed || ok
			if err != nil {
				missing = append(missing, n)
			}
		})
	}
	if !closed {
		return api.Nothing{}, noSession(id, missing)
	}
	c.s.sessions.forget(id)
	// Closing a session is not a Raft command and leaves no audit row, so log it.
	c.s.log.Info().Str("actor", c.caller.actor("").String()).Str(logs.Session, truncate(id, 64)).Msg("session closed by request")
	return api.Nothing{}, nil
}
