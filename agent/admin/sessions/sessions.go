// Package sessions serves the routes for sessions, the documents that they use, and the rules that place them.
package sessions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/applications"
	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/inventory"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Deps holds the dependencies of this package. All are required. admin.Config describes those that the agent provides.
type Deps struct {
	Overview        *overview.Service
	DescribeSession func(*api.Session)
	SessionsFrom    func(id string, n int) (page []api.Session, others int)
	TurnedAway      func() []api.TurnedAway
	ValidateRule    func(resource, condition string) error
	PageLife        func(fsm.View, *fsm.Application) func(documents []string) time.Duration // may be nil
	Inventory       *inventory.Inventory
	Engines         func() []*engine.Engine
}

type handlers struct {
	Deps
	sessions   fanout.Cache[api.Session]
	turnedAway fanout.Cache[api.TurnedAway]
}

// Routes returns the routes of this package.
func Routes(d Deps) []rest.Route {
	h := &handlers{Deps: d}
	return slices.Concat(h.sessionRoutes(), h.listingRoutes(), catalogueRoutes(), h.ruleRoutes())
}

func (h *handlers) sessionRoutes() []rest.Route {
	return []rest.Route{
		rest.FindRoute("/v1/sessions", fsm.RoleViewer, "List the sessions of all nodes", h.listSessions, rest.WithScope, rest.WithFallback,
			rest.WithFind("user", "document", "node", "created", "seen", "requests"), rest.WithQuery("node", "only sessions on this node"),
			rest.WithQuery("engine", "only sessions on this engine, given as NAME or NODE-ID/NAME"), rest.WithQuery("document",
				"only sessions that use this document"), rest.WithQuery("user", "only those of this user"),
			rest.WithQuery("application", "only those of this application"), fanout.WithSoon),
		rest.ShowRoute("/v1/sessions/{id}", fsm.RoleViewer, "Show a session", h.showSession, rest.WithScope, rest.WithFallback),
		rest.ActionRoute(http.MethodDelete, "/v1/sessions/{id}", fsm.RoleOperator, "End a session", h.closeSession, rest.WithScope),
		rest.WriteRoute(http.MethodPost, "/v1/sessions/{id}/move", fsm.KindMoveSession,
			"Move a session to another engine, with its state if that is saved", h.moveSession, rest.WithScope,
			rest.WithOptionalBody),
		rest.FindRoute("/v1/documents", fsm.RoleViewer, "List the documents that engines offer or tasks reload",
			h.listDocuments, rest.WithScope, rest.WithFallback, rest.WithFind("key", "engines")),
		rest.ReadRoute("/v1/documents/{key}", fsm.RoleViewer, "Show a document and its sessions", h.showDocument, rest.WithScope,
			rest.WithFallback, fanout.WithSoon, rest.WithQuery("limit", "maximum number of sessions, 1 to 1000; 1000 by default")),
		rest.ReadRoute("/v1/turned-away", fsm.RoleViewer, "List the users who were denied a session in the last 24 hours, latest first",
			h.listTurnedAway, rest.WithFallback, fanout.WithSoon,
			rest.WithQuery("limit", "maximum number of items, 1 to 1000; 1000 by default")),
		rest.InternalRoute(http.MethodGet, "/v1/internal/turned-away", "List the users who were denied a session at this node's door",
			h.internalTurnedAway),
		rest.InternalRoute(http.MethodGet, "/v1/internal/sessions", "List this node's sessions", h.internalSessions,
			rest.WithFind(slices.Sorted(maps.Keys(sessionFinder().Columns))...), rest.WithQuery("engine", ""),
			rest.WithQuery("document", ""), rest.WithQuery("user", ""), rest.WithQuery("before", ""), rest.WithQuery("application", ""),
			rest.WithQuery("open_pages", "")),
		rest.InternalRoute(http.MethodDelete, "/v1/internal/sessions/{id}", "End one of this node's sessions", internalCloseSession),
		rest.InternalRoute(http.MethodPost, "/v1/internal/sessions/{id}/move",
			"Move one of this node's sessions to another engine, or choose the engine", internalMoveSession),
	}
}

func (h *handlers) listSessions(c *rest.Call, v fsm.View, w rest.FindRequest) (api.List[api.Session], error) {
	q := sessionQuery{
		FindRequest: w, SessionFilter: rpc.SessionFilter{Search: c.Param("search"), Sort: c.Param("sort"), Engine: c.Param("engine"),
			Document: rest.DocumentKey(v, c.Param("document")), User: rest.CanonicalUser(v, c.Param("user"))},
	}
	if q.Application = c.Param("application"); q.Application != "" && q.Application != fsm.DefaultApplication && c.Caller.Scope == nil {
		if _, err := applications.Find(v, q.Application); err != nil {
			return api.List[api.Session]{}, err
		}
	}
	node := c.Param("node")
	if id := peer.EngineID(q.Engine); id.Valid() {
		if node != "" && node != string(id.Node()) {
			return api.List[api.Session]{}, rest.InvalidParameter("engine", q.Engine,
				"the engine is not on the node given in the parameter node")
		}
		node, q.Engine = string(id.Node()), id.Name()
	}
	nodes := h.Overview.State(v).SessionNodes()
	if node != "" {
		n, err := rest.FindNode(v, node)
		if err != nil {
			return api.List[api.Session]{}, err
		}
		if !v.IsShared(q.Engine) { // Any node stands for all routes to a shared engine.
			nodes = []peer.ID{n.ID}
		}
	}
	out, err := h.gatherOrSoon(c, v, nodes, q)
	if err != nil {
		return out, err
	}
	late := slices.ContainsFunc(out.Missing, func(n api.Ref) bool { return n.Name == q.State })
	if q.State != "" && out.Totals != nil && !late {
		return out, q.CheckState(*out.Totals)
	}
	return out, nil
}

// showSession finds a session by requesting from every node a one-row page that starts at its ID.
func (h *handlers) showSession(c *rest.Call, v fsm.View) (api.Session, error) {
	return h.sessionIn(c, v, c.Request.PathValue("id"))
}

// sessionIn finds a session by querying the nodes in v.
func (h *handlers) sessionIn(c *rest.Call, v fsm.View, id string) (api.Session, error) {
	q := sessionQuery{only: id, FindRequest: rest.FindRequest{PageRequest: rest.PageRequest{Limit: 1, After: id}}}
	nodes := h.Overview.State(v).SessionNodes()
	if v.SharedServers() > 0 { // Each route may have a row of the session.
		q.Limit = max(len(nodes), 1)
	}

	search := [][]peer.ID{nodes}
	if cached, ok := h.sessions.Lookup(hasID(id)); ok && !cached.Shared && slices.Contains(nodes, cached.Node.ID) {
		search = [][]peer.ID{{cached.Node.ID}, nodes}
	}
	var missing []api.Ref
	for _, some := range search {
		found := h.gatherAll(c, v, some, q)
		for _, s := range found.Items {
			switch {
			case s.ID != id:
			case c.Caller.Scope.IncludesSession(v, s):
				return s, nil
			default: // The session is out of scope, so report it as nonexistent. List no missing nodes, because the search ended early.
				return api.Session{}, noSession(id, nil)
			}
		}
		missing = found.Missing
	}
	return api.Session{}, noSession(id, append(missing, h.Overview.State(v).FailedNodes()...))
}

func noSession(id string, missing []api.Ref) *api.Problem {
	if len(missing) == 0 {
		return rest.NotFound("there is no session %q", excerpt.Of(id, 64))
	}
	var names []string
	for _, r := range missing {
		names = append(names, r.Name)
	}
	return rest.NewProblem(http.StatusBadGateway, api.CodeUnreachable,
		"the session was not found, but these nodes did not respond: "+strings.Join(names, ", "), "try again when they are back")
}

func hasID(id string) func(api.Session) bool {
	return func(s api.Session) bool { return s.ID == id }
}

func (h *handlers) closeSession(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	id := c.Request.PathValue("id")
	b := c.Backend()
	v := b.View()
	// Without a scope, the lookup only finds the user for the audit log, so its failure must not keep the session open.
	s, err := h.sessionIn(c, v, id)
	if err != nil && c.Caller.Scope != nil {
		return api.Nothing{}, err
	}

	c.RestartTimeout()
	closed := b.CloseSession(id)
	var mu sync.Mutex
	var missing []api.Ref

	// Other nodes may have the session too: the routes of a shared engine, or the node of a hung engine that it has left.
	others := slices.DeleteFunc(h.Overview.State(v).SessionNodes(), func(n peer.ID) bool { return n == c.Self() })
	fanout.Each(c.BoundedContext(), rest.RefsOf(v, others), func(ctx context.Context, n api.Ref) {
		ok, err := c.Peers().CloseSession(ctx, n.ID, id)
		mu.Lock()
		defer mu.Unlock()
		closed = closed || ok
		if err != nil {
			missing = append(missing, n)
		}
	})
	if !closed {
		return api.Nothing{}, noSession(id, append(missing, h.Overview.State(v).FailedNodes()...))
	}
	h.sessions.Forget(hasID(id))

	// The log has the actor even if the audit log cannot be written.
	err = auditClosing(c, id, s.User)
	c.Log().Info().Str("actor", c.Caller.Actor("").String()).Str(logs.Session, excerpt.Of(id, 64)).AnErr("audit_error", err).
		Msg("session closed by request")
	return api.Nothing{}, nil
}

// auditWait limits the wait for a quorum, which closing a session does not need.
const auditWait = 3 * time.Second

func auditClosing(c *rest.Call, id, user string) error {
	p, err := c.Proposal(&fsm.CloseSession{Session: id[:min(len(id), 16)], User: user})
	if err != nil {
		return err
	}

	c.RestartTimeout() // Nodes that did not respond may have used it up.
	ctx, cancel := context.WithTimeout(c.ContextWithCredential(), auditWait)
	defer cancel()
	_, err = c.AwaitApplied(c.Backend().Apply(ctx, p))
	return err
}

func internalCloseSession(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	id := c.Request.PathValue("id")
	if !c.Backend().CloseSession(id) {
		return api.Nothing{}, rest.NotFound("the session is not on this node")
	}
	return api.Nothing{}, nil
}

// moveSession works in three steps: the session's node chooses an engine, the move is recorded in the audit log, and the session is
// moved. This order ensures that every move is audited.
func (h *handlers) moveSession(c *rest.Call, in api.SessionMove) (api.MovedSession, error) {
	v := c.Backend().View()
	s, err := h.sessionIn(c, v, c.Request.PathValue("id"))
	if err != nil {
		return api.MovedSession{}, err
	}
	out := api.MovedSession{ID: s.ID, From: s.Engine}
	shared := h.Overview.State(v).Routes()
	if in.From != "" && !shared.Same(in.From, s.Engine) {
		return out, rest.NewProblem(http.StatusConflict, api.CodeConflict, "the session has already moved to "+engineName(v, s.Engine),
			"check the session before you move it again")
	}
	choice := rpc.SessionMove{Choose: true}
	if in.To != "" {
		if choice.Among, err = enginesNamed(v, in.To); err != nil {
			return out, err
		}
	}
	chosen, err := moveOn(c, s, choice)
	if err != nil {
		return out, err
	}
	if !c.Caller.Scope.MatchesNode(v, chosen.To.Node()) {
		return out, rest.OutOfScope(c.Caller.Scope, "node "+rest.RefOf(v, chosen.To.Node()).Name)
	}
	if _, err := c.Propose(&fsm.MoveSession{
		Session: s.ID[:min(len(s.ID), 16)], User: s.User, From: engineName(v, s.Engine), To: engineName(v, chosen.To),
	}); err != nil {
		return out, err
	}
	done, err := moveOnAllRoutes(c, s, shared[s.Engine.Name()], chosen.To)
	h.sessions.Forget(hasID(s.ID))
	out.To, out.Node, out.WebSockets, out.Requests = done.To, rest.RefOf(v, done.To.Node()), done.WebSockets, done.Requests
	return out, err
}

// moveOnAllRoutes moves a session, which may still be open at further routes to its shared engine. Most routes do not have it, so their
// errors are ignored.
func moveOnAllRoutes(c *rest.Call, s api.Session, all []routes.Route, to peer.EngineID) (rpc.SessionMoved, error) {
	move := rpc.SessionMove{Among: []peer.EngineID{to}}
	moveAt := func(ctx context.Context, n api.Ref) {
		if n.ID == c.Self() {
			_, _ = c.Backend().MoveSession(ctx, s.ID, move)
		} else {
			_, _ = c.Peers().MoveSession(ctx, n.ID, s.ID, move)
		}
	}

	var others []api.Ref
	for _, r := range all {
		switch node := (api.Ref{ID: r.Node.ID}); {
		case r.Gone(), r.Engine == s.Engine:
		case node.ID == to.Node(): // This comes first, because the arriving session would replace this one without closing its WebSockets.
			moveAt(c.BoundedContext(), node)
		default:
			others = append(others, node)
		}
	}

	done, err := moveOn(c, s, move)
	if err == nil {
		fanout.Each(c.BoundedContext(), others, moveAt)
	}
	return done, err
}

func moveOn(c *rest.Call, s api.Session, m rpc.SessionMove) (rpc.SessionMoved, error) {
	node := s.Engine.Node()
	if node == c.Self() {
		return moveHere(c, s.ID, m)
	}
	return c.Peers().MoveSession(c.BoundedContext(), node, s.ID, m)
}

func internalMoveSession(c *rest.Call, in rpc.SessionMove) (rpc.SessionMoved, error) {
	return moveHere(c, c.Request.PathValue("id"), in)
}

// moveHere moves a session of this node.
func moveHere(c *rest.Call, id string, m rpc.SessionMove) (rpc.SessionMoved, error) {
	out, err := c.Backend().MoveSession(c.BoundedContext(), id, m)
	var stays *rest.SessionStaysError
	switch {
	case !errors.As(err, &stays):
		return out, err
	case stays.Gone:
		return out, rest.NotFound("%s", stays.Text)
	}
	return out, rest.NewProblem(http.StatusConflict, api.CodeConflict, stays.Text, "the session continues on its current engine")
}

// engineName formats an engine as NODE/ENGINE, with the node's name instead of its ID.
func engineName(v fsm.View, id peer.EngineID) string {
	return rest.RefOf(v, id.Node()).Name + "/" + id.Name()
}

// enginesNamed returns the engines that NODE, NODE/ENGINE or the name of a shared engine refers to.
func enginesNamed(v fsm.View, name string) ([]peer.EngineID, error) {
	node, engine, one := strings.Cut(name, "/")
	n, err := rest.FindNode(v, node)
	if err != nil && v.IsShared(name) {
		return []peer.EngineID{peer.MakeEngineID(v.Nodes()[0].ID, name)}, nil
	}
	if err != nil {
		return nil, err
	}
	there := strings.Join(n.Engines, ", ")
	switch {
	case v.IsShared(engine):
		return []peer.EngineID{peer.MakeEngineID(n.ID, engine)}, nil
	case len(n.Engines) == 0:
		return nil, rest.Invalid("node "+n.Name+" has no engine", "choose another node")
	case one && !slices.Contains(n.Engines, engine):
		return nil, rest.Invalid(fmt.Sprintf("node %s has no engine %q", n.Name, excerpt.Of(engine, 64)), "its engines are: "+there)
	case one:
		return []peer.EngineID{peer.MakeEngineID(n.ID, engine)}, nil
	}
	var all []peer.EngineID
	for _, e := range n.Engines {
		all = append(all, peer.MakeEngineID(n.ID, e))
	}
	return all, nil
}

// listTurnedAway collects from all doors the users who were denied a session.
func (h *handlers) listTurnedAway(c *rest.Call) (api.List[api.TurnedAway], error) {
	limit, err := c.LimitOr(api.MaxPage)
	if err != nil {
		return api.List[api.TurnedAway]{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.List[api.TurnedAway]{}, err
	}
	nodes := h.Overview.State(v).SessionNodes()
	return h.turnedAway.Get(c, func(c *rest.Call, partial *fanout.Progress[api.TurnedAway]) api.List[api.TurnedAway] {
		query := func(ctx context.Context, n api.Ref) ([]api.TurnedAway, error) {
			part, err := h.turnedAwayOn(ctx, c, n.ID)
			part.Items = slices.Clone(part.Items)
			for i := range part.Items {
				part.Items[i].Node = n
			}
			return part.Items, err
		}
		return fanout.Collect(c, rest.RefsOf(v, nodes), partial, query, fanout.TopOfParts(limit, func(a, b *api.TurnedAway) int {
			return cmp.Or(b.Last.Compare(a.Last), cmp.Compare(a.Node.Name, b.Node.Name), cmp.Compare(a.User, b.User))
		}))
	})
}

func (h *handlers) turnedAwayOn(ctx context.Context, c *rest.Call, id peer.ID) (api.List[api.TurnedAway], error) {
	if id == c.Self() {
		return h.internalTurnedAway(c, api.Nothing{})
	}
	return c.Peers().TurnedAway(ctx, id)
}

func (h *handlers) internalTurnedAway(c *rest.Call, _ api.Nothing) (api.List[api.TurnedAway], error) {
	return api.List[api.TurnedAway]{Items: rest.NonNil(h.TurnedAway())}, nil
}
