package admin

import (
	"errors"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// internalRoutes returns the routes for other agents, which are served only on the cluster port. Every agent with a certificate may
// forward commands. The other routes are closed to edge nodes, which are exposed to attacks.
func internalRoutes() []route {
	return []route{
		internalRoute(http.MethodPost, "/v1/internal/apply", "Propose commands at the leader", internalApply, withEdges),
		internalRoute(http.MethodPost, "/v1/internal/move", "Move the central role", internalMove),
		internalRoute(http.MethodPost, "/v1/internal/join", "Admit a joining machine", internalJoin),
		internalRoute(http.MethodPost, "/v1/internal/dialback", "Try to reach a joining machine", internalDialBack),
		internalRoute(http.MethodGet, "/v1/internal/boot", "Show the caller's last recorded start", internalBoot),
		internalRoute(http.MethodPost, "/v1/internal/forget", "Remove the caller, which was rolled back, from Raft", internalForget),
		internalRoute(http.MethodGet, "/v1/internal/clock", "Read this node's wall clock", internalClock),
		internalRoute(http.MethodPost, "/v1/internal/reach", "Try a new connection to the caller", internalReach),
		internalRoute(http.MethodGet, "/v1/internal/audit", "Compute a digest of this node's audit rows", internalAudit, withQuery("from", ""), withQuery("to", "")),
		internalRoute(http.MethodGet, "/v1/internal/output", "Read the output of an attempt on this node", internalOutput, withQuery("fence", ""), withQuery("from", "")),
		internalRoute(http.MethodGet, "/v1/internal/local", "Show this node's local data", internalLocal),
		internalRoute(http.MethodGet, "/v1/internal/figures", "Show the statistics of the last 24 hours", internalStatistics, withQuery("own", ""), withQuery("nodes", ""), withQuery("since", ""), withQuery("step", "")),
		internalRoute(http.MethodGet, "/v1/internal/log", "Read the last lines of this node's log, without secrets", internalLog, logQuery),
		internalRoute(http.MethodPost, "/v1/internal/doctor", "Check this node", runDoctor),
		internalRoute(http.MethodGet, "/v1/internal/turned-away", "List the users who were denied a session at this node's door", internalTurnedAway),
		internalRoute(http.MethodGet, "/v1/internal/access", "Search this node's access log", internalAccesses,
			withQuery("since", ""), withQuery("before", ""), withQuery("kind", ""), withQuery("user", ""), withQuery("document", ""), withQuery("limit", "")),
		internalRoute(http.MethodGet, "/v1/internal/snapshots", "List the snapshots that this node has saved", internalSnapshots),
		internalRoute(http.MethodGet, "/v1/internal/sessions", "List this node's sessions", internalSessions, withFind(slices.Sorted(maps.Keys(sessionFinder().columns))...),
			withQuery("engine", ""), withQuery("document", ""), withQuery("user", ""), withQuery("before", "")),
		internalRoute(http.MethodDelete, "/v1/internal/sessions/{id}", "End one of this node's sessions", internalCloseSession),
		internalRoute(http.MethodPost, "/v1/internal/sessions/{id}/move", "Move one of this node's sessions to another engine, or choose the engine", internalMoveSession),
	}
}

func internalRoute[In, Out any, P answer[Out]](method, pattern, summary string, h func(*call, In) (Out, error), as ...attribute) route {
	return writeRoute[In, Out, P](method, pattern, 0, summary, h, as...)
}

func withEdges(r *route) { r.edges = true }

// admitPeer checks that the caller is an agent of this cluster and may use the route.
func (c *call) admitPeer() error {
	p, ok := c.r.Context().Value(peerKey{}).(peerIdentity)
	switch {
	case !ok || !p.id.Valid():
		return problem(http.StatusForbidden, api.CodeDenied, "only agents of this cluster may use this route", "")
	case c.s.cfg.Backend.View().Removed(p.id):
		return problem(http.StatusForbidden, api.CodeDenied, "the node was removed from the cluster", "")
	case p.class != peer.ClassServer && !c.route.edges:
		return problem(http.StatusForbidden, api.CodeDenied, "edge nodes may not use this route", "")
	}
	c.caller = caller{peer: p.id, class: p.class}
	return nil
}

// checkLeader returns an error unless this node is the leader. Handlers call it before they change anything.
func (c *call) checkLeader() error {
	if c.s.cfg.Backend.Raft().Leader == c.self() {
		return nil
	}
	return notLeader()
}

func notLeader() *api.Problem {
	return problem(http.StatusServiceUnavailable, api.CodeNotLeader, "this node is not the leader", "send the request to the leader")
}

func internalMove(c *call, in rpc.MoveRequest) (api.Nothing, error) {
	if err := c.checkLeader(); err != nil {
		return api.Nothing{}, err
	}
	if in.Token != "" {
		who, why := c.s.checkCredential(c.s.cfg.Backend.View(), in.Token, c.now())
		if why != "" {
			return api.Nothing{}, unauthenticated(why)
		}
		if !who.role.Includes(fsm.RoleOperator) {
			return api.Nothing{}, lacksRole(fsm.RoleOperator, who.role)
		}
		if who.scope != nil {
			return api.Nothing{}, outOfScope(who.scope, "the central role")
		}
	}
	return api.Nothing{}, moveProblem(c.s.cfg.Backend.MoveCentral(c.boundedContext(), in.To))
}

func internalJoin(c *call, in rpc.JoinRequest) (rpc.JoinAnswer, error) {
	if err := c.checkLeader(); err != nil {
		return rpc.JoinAnswer{}, err
	}
	a, refused := c.s.cfg.Backend.Admit(c.boundedContext(), in.Request, c.caller.peer)
	if refused != nil {
		return rpc.JoinAnswer{Error: refused}, nil
	}
	return rpc.JoinAnswer{Answer: &a}, nil
}

func internalDialBack(c *call, in rpc.DialBackRequest) (rpc.DialBackAnswer, error) {
	if err := c.s.cfg.Backend.DialBack(c.boundedContext(), in.Addr, in.Nonce); err != nil {
		return rpc.DialBackAnswer{Error: err.Error()}, nil
	}
	return rpc.DialBackAnswer{}, nil
}

func internalLocal(c *call, _ api.Nothing) (rpc.Local, error) {
	local, count := c.s.cfg.Backend.Local(), c.s.cfg.Backend.Count()
	local.Count = &count
	return local, nil
}

func internalSessions(c *call, _ api.Nothing) (api.List[api.Session], error) {
	w, err := c.parseFind()
	if err != nil {
		return api.List[api.Session]{}, err
	}
	before, err := c.cursorParam("before")
	if err != nil {
		return api.List[api.Session]{}, err
	}
	of := rpc.SessionFilter{Engine: c.param("engine"), Document: c.param("document"), User: c.param("user")}
	return c.s.localSessions(sessionQuery{SessionFilter: of, findRequest: w, before: before}), nil
}

func internalCloseSession(c *call, _ api.Nothing) (api.Nothing, error) {
	id := c.r.PathValue("id")
	if !c.s.cfg.Backend.CloseSession(id) {
		return api.Nothing{}, notFound("the session is not on this node")
	}
	return api.Nothing{}, nil
}

func internalClock(c *call, _ api.Nothing) (rpc.ClockAnswer, error) {
	return rpc.ClockAnswer{Now: c.now()}, nil
}

func internalReach(c *call, _ api.Nothing) (rpc.ReachAnswer, error) {
	if err := c.s.cfg.Debug.Reach(c.boundedContext(), c.caller.peer); err != nil {
		return rpc.ReachAnswer{Error: err.Error()}, nil
	}
	return rpc.ReachAnswer{}, nil
}

// internalBoot returns the calling node's last recorded start, so that the node can detect that its data directory was rolled back.
// The local state is sufficient, because the caller queries every member and uses the newest response.
func internalBoot(c *call, _ api.Nothing) (rpc.Boot, error) {
	v := c.s.cfg.Backend.View()
	c.setView(v)
	var out rpc.Boot
	out.LastIndex, out.LastTerm = c.s.cfg.Backend.LogEnd()
	if n := v.Node(c.caller.peer); n != nil {
		out.Number, out.Nonce = n.Boot, n.Nonce
	}
	return out, nil
}

func internalForget(c *call, in rpc.ForgetRequest) (api.Nothing, error) {
	id := c.caller.peer
	if in.For != "" {
		if err := c.checkLeader(); err != nil { // forwarded by another member
			return api.Nothing{}, err
		}
		id = in.For
	}
	return api.Nothing{}, c.s.cfg.Backend.Forget(c.boundedContext(), id)
}

// internalApply proposes the commands that other agents forward. Each is authorized as if its client had called this node directly.
func internalApply(c *call, in rpc.ApplyRequest) (rpc.ApplyAnswer, error) {
	if err := c.checkLeader(); err != nil {
		return rpc.ApplyAnswer{}, err
	}
	if n := len(in.Items); n == 0 || n > fsm.MaxEntryItems {
		return rpc.ApplyAnswer{}, malformed("a batch must have 1 to 256 items", "")
	}
	v := c.s.cfg.Backend.View()
	out := rpc.ApplyAnswer{Items: make([]rpc.ApplyResult, len(in.Items))}
	ready, place := make([]fsm.Proposal, 0, len(in.Items)), make([]int, 0, len(in.Items))
	confirmed := false
	known := callerCache{}
	for i, it := range in.Items {
		p, refused := c.checkItem(v, it, &known)
		if refused != nil && refused.Status < http.StatusInternalServerError && !confirmed {
			// A newly elected leader's state may still lack the token, or the object that the command refers to.
			if now, err := c.s.cfg.Backend.ReadHere(c.boundedContext()); err == nil {
				v, confirmed = now, true
				known = callerCache{}
				p, refused = c.checkItem(v, it, &known)
			}
		}
		if refused != nil {
			out.Items[i].Problem = refused
			continue
		}
		ready, place = append(ready, p), append(place, i)
	}
	for i, o := range c.s.cfg.Backend.ProposeAll(c.boundedContext(), ready) {
		out.Items[place[i]] = applyResultOf(o)
	}
	c.s.cfg.Backend.PushCommit(c.caller.peer) // The follower needs the commit before it can respond to its client.
	return out, nil
}

func applyResultOf(o consensus.Outcome) rpc.ApplyResult {
	r, err := o.Result, o.Err
	var refused *fsm.Error
	var notSent *consensus.NotSentError
	switch {
	case errors.As(err, &refused):
		return rpc.ApplyResult{Revision: refused.Revision, Code: refused.Code, Message: refused.Message, Repeated: r.Repeated}
	case errors.Is(err, consensus.ErrBusy):
		return rpc.ApplyResult{Problem: busyProblem()}
	case errors.As(err, &notSent):
		return rpc.ApplyResult{Problem: notLeader()}
	case err != nil:
		return rpc.ApplyResult{Problem: problem(http.StatusGatewayTimeout, api.CodeUnknownOutcome, err.Error(), "")}
	}
	return rpc.ApplyResult{Revision: r.Revision, Code: r.Code, Message: r.Message, Repeated: r.Repeated}
}

// checkItem turns an item into a proposal, or refuses it.
func (c *call) checkItem(v fsm.View, it rpc.ApplyItem, known *callerCache) (fsm.Proposal, *api.Problem) {
	cmd, err := fsm.Decode(it.Command)
	if it.ID == (fsm.CommandID{}) || err != nil {
		return fsm.Proposal{}, invalid("the command is malformed, or newer than this usher", "upgrade usher on every node")
	}
	actor, refused := c.s.authorize(v, c.now(), peerIdentity{c.caller.peer, c.caller.class}, it, cmd, known)
	if refused != nil {
		return fsm.Proposal{}, refused
	}
	return fsm.Proposal{ID: it.ID, Known: it.Known, Actor: actor, Command: cmd}, nil
}

// callerCache remembers the result of the last token check in a batch, because most commands in a batch come from one program. It
// is valid for one view of the state.
type callerCache struct {
	text string
	who  caller
	why  string
}

func (k *callerCache) check(s *Server, v fsm.View, text string, now time.Time) (caller, string) {
	if k.text != text {
		k.text = text
		k.who, k.why = s.checkCredential(v, text, now)
	}
	return k.who, k.why
}

// authorize identifies the actor of a forwarded command and checks that it may propose the command. There are three kinds:
//
//	token   the token's owner, checked by role and scope; the sending agent's claims are ignored
//	local   a user of the sending node's socket; the sender is trusted unless it is an edge node
//	node    the sending node, for commands about itself
//
// Nothing else is accepted. Commands that only the leader may propose are never forwarded.
func (s *Server) authorize(v fsm.View, now time.Time, from peerIdentity, it rpc.ApplyItem, cmd fsm.Command, known *callerCache) (fsm.Actor, *api.Problem) {
	kind := fsm.KindOf(cmd)
	byOperator := kind.Proposer() == fsm.ByOperator && kind.Role() != ""
	switch {
	case it.Token != "":
		who, why := known.check(s, v, it.Token, now)
		if why != "" {
			return fsm.Actor{}, unauthenticated(why)
		}
		if byOperator && who.role.Includes(kind.Role()) {
			if refused := checkPermission(v, who, cmd); refused != nil {
				return fsm.Actor{}, refused
			}
			who.from = parseAddress(it.From)
			return who.actor(from.id), nil
		}
	case it.Kind == rpc.ActorLocal:
		if byOperator && from.class == peer.ClassServer && printable(it.Actor) && len(it.Actor) <= fsm.MaxNameBytes {
			return fsm.Actor{Kind: fsm.ActorLocal, ID: it.Actor, Via: from.id}, nil
		}
	case it.Kind == rpc.ActorNode:
		byNode, ok := cmd.(fsm.NodeCommand)
		if ok && kind.Proposer() == fsm.ByAgent && byNode.Sender() == string(from.id) {
			return fsm.Actor{Kind: fsm.ActorNode, ID: string(from.id), Via: from.id}, nil
		}
	}
	return fsm.Actor{}, problem(http.StatusForbidden, api.CodeDenied, "the caller may not propose "+kind.String(), "")
}
