package admin

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// moveSession works in three steps: the session's node chooses an engine, the move is recorded in the audit log, and the session is
// moved. This order ensures that every move is audited.
func moveSession(c *call, in api.SessionMove) (api.MovedSession, error) {
	v := c.s.cfg.Backend.View()
	s, err := c.sessionIn(v, c.r.PathValue("id"))
	if err != nil {
		return api.MovedSession{}, err
	}
	out := api.MovedSession{ID: s.ID, From: s.Engine}
	if in.From != "" && in.From != s.Engine {
		return out, problem(http.StatusConflict, api.CodeConflict, "the session has already moved to "+engineName(v, s.Engine), "check the session before you move it again")
	}
	choice := rpc.SessionMove{Choose: true}
	if in.To != "" {
		if choice.Among, err = enginesNamed(v, in.To); err != nil {
			return out, err
		}
	}
	chosen, err := c.moveOn(s, choice)
	if err != nil {
		return out, err
	}
	if !c.caller.scope.matchesNode(v, chosen.To.Node()) {
		return out, outOfScope(c.caller.scope, "node "+refOf(v, chosen.To.Node()).Name)
	}
	if _, err := c.propose(&fsm.MoveSession{
		Session: s.ID[:min(len(s.ID), 16)], User: s.User, From: engineName(v, s.Engine), To: engineName(v, chosen.To),
	}); err != nil {
		return out, err
	}
	done, err := c.moveOn(s, rpc.SessionMove{Among: []peer.EngineID{chosen.To}})
	c.s.sessions.forget(s.ID)
	out.To, out.Node, out.WebSockets, out.Requests = done.To, refOf(v, done.To.Node()), done.WebSockets, done.Requests
	return out, err
}

func (c *call) moveOn(s api.Session, m rpc.SessionMove) (rpc.SessionMoved, error) {
	node := s.Engine.Node()
	if node == c.self() {
		return c.moveHere(s.ID, m)
	}
	return c.s.cfg.Peers.MoveSession(c.boundedContext(), node, s.ID, m)
}

func internalMoveSession(c *call, in rpc.SessionMove) (rpc.SessionMoved, error) {
	return c.moveHere(c.r.PathValue("id"), in)
}

// SessionStaysError explains why a session was not moved. None of its connections were closed.
type SessionStaysError struct {
	Text string
	Gone bool // there is no such session
}

func (e *SessionStaysError) Error() string { return e.Text }

// moveHere moves a session of this node.
func (c *call) moveHere(id string, m rpc.SessionMove) (rpc.SessionMoved, error) {
	out, err := c.s.cfg.Backend.MoveSession(c.boundedContext(), id, m)
	var stays *SessionStaysError
	switch {
	case !errors.As(err, &stays):
		return out, err
	case stays.Gone:
		return out, notFound("%s", stays.Text)
	}
	return out, problem(http.StatusConflict, api.CodeConflict, stays.Text, "the session continues on its current engine")
}

// engineName formats an engine as NODE/ENGINE, with the node's name instead of its ID.
func engineName(v fsm.View, id peer.EngineID) string {
	return refOf(v, id.Node()).Name + "/" + id.Name()
}

// enginesNamed returns the engines that NODE or NODE/ENGINE refers to.
func enginesNamed(v fsm.View, name string) ([]peer.EngineID, error) {
	node, engine, one := strings.Cut(name, "/")
	n, err := findNode(v, node)
	if err != nil {
		return nil, err
	}
	there := strings.Join(n.Engines, ", ")
	switch {
	case len(n.Engines) == 0:
		return nil, invalid("node "+n.Name+" has no engine", "choose another node")
	case one && !slices.Contains(n.Engines, engine):
		return nil, invalid(fmt.Sprintf("node %s has no engine %q", n.Name, truncate(engine, 64)), "its engines are: "+there)
	case one:
		return []peer.EngineID{peer.MakeEngineID(n.ID, engine)}, nil
	}
	var all []peer.EngineID
	for _, e := range n.Engines {
		all = append(all, peer.MakeEngineID(n.ID, e))
	}
	return all, nil
}
