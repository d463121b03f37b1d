package rest

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// FindNode returns the node that s identifies: s is a name, an ID, or an unambiguous prefix of an ID. The error has status 410 if s
// is the ID of a removed node.
func FindNode(v fsm.View, s string) (*fsm.Node, error) {
	if n := v.FindNode(s); n != nil {
		return n, nil
	}
	for _, r := range v.RemovedNodes() {
		if string(r.ID) == s {
			return nil, NewProblem(http.StatusGone, api.CodeRemoved, "node "+s+" was removed from the cluster", "")
		}
	}
	return nil, UnknownNode(s)
}

// UnknownNode returns the problem for a node that does not exist.
func UnknownNode(s string) *api.Problem {
	p := NotFound("there is no node %q", excerpt.Of(s, 64))
	p.Next = "run usher node list to see names and IDs"
	return p
}

// PeerTimeout limits the duration of a call to another node.
const PeerTimeout = 2 * time.Second

// CallNode calls another node that the client has named, and converts a failure to a problem that names the node.
func (c *Call) CallNode(name string, timeout time.Duration, query func(context.Context, *rpc.Client) error) error {
	ctx, cancel := context.WithTimeout(c.BoundedContext(), timeout)
	defer cancel()
	err := query(ctx, c.s.cfg.Peers)
	var p *api.Problem
	switch {
	case err == nil:
		return nil
	case errors.As(err, &p):
		return p
	}
	return NewProblem(http.StatusBadGateway, api.CodeUnreachable, "node "+name+" does not respond",
		"try again when it is back: usher node show "+name)
}

// admitPeer checks that the caller is an agent of this cluster and may use the route.
func (c *Call) admitPeer() error {
	p, ok := c.Request.Context().Value(peerKey{}).(peerIdentity)
	switch {
	case !ok || !p.id.Valid():
		return NewProblem(http.StatusForbidden, api.CodeDenied, "only agents of this cluster may use this route", "")
	case c.s.cfg.Backend.View().Removed(p.id):
		return NewProblem(http.StatusForbidden, api.CodeDenied, "the node was removed from the cluster", "")
	case p.class != peer.ClassServer && !c.Route.edges:
		return NewProblem(http.StatusForbidden, api.CodeDenied, "edge nodes may not use this route", "")
	}
	c.Caller = Caller{Peer: p.id, class: p.class}
	return nil
}

// CheckLeader returns an error unless this node is the leader. Handlers call it before they change anything.
func (c *Call) CheckLeader() error {
	if c.s.cfg.Backend.Raft().Leader == c.Self() {
		return nil
	}
	return notLeader()
}

func notLeader() *api.Problem {
	return NewProblem(http.StatusServiceUnavailable, api.CodeNotLeader, "this node is not the leader", "send the request to the leader")
}

// internalApply proposes the commands that other agents forward. Each is authorized as if its client had called this node directly.
func internalApply(c *Call, in rpc.ApplyRequest) (rpc.ApplyAnswer, error) {
	if err := c.CheckLeader(); err != nil {
		return rpc.ApplyAnswer{}, err
	}
	if n := len(in.Items); n == 0 || n > fsm.MaxEntryItems {
		return rpc.ApplyAnswer{}, Malformed("a batch must have 1 to 256 items", "")
	}
	v := c.s.cfg.Backend.View()
	out := rpc.ApplyAnswer{Items: make([]rpc.ApplyResult, len(in.Items))}
	ready, place := make([]fsm.Proposal, 0, len(in.Items)), make([]int, 0, len(in.Items))
	confirmed := false
	known := callerCache{}
	for i, it := range in.Items {
		p, refused := c.checkItem(v, it, &known)
		if refused != nil && refused.Status < http.StatusInternalServerError && !confirmed {
			// A newly elected leader's state may still lack the token, or the object that the command refers to. So check the
			// command again in a confirmed state before refusing it.
			if now, err := c.s.cfg.Backend.ReadHere(c.BoundedContext()); err == nil {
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
	for i, o := range c.s.cfg.Backend.ProposeAll(c.BoundedContext(), ready) {
		out.Items[place[i]] = applyResultOf(o)
	}
	c.s.cfg.Backend.PushCommit(c.Caller.Peer) // The follower needs the commit before it can respond to its client.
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
		return rpc.ApplyResult{Problem: BusyProblem()}
	case errors.As(err, &notSent):
		return rpc.ApplyResult{Problem: notLeader()}
	case err != nil:
		return rpc.ApplyResult{Problem: NewProblem(http.StatusGatewayTimeout, api.CodeUnknownOutcome, err.Error(), "")}
	}
	return rpc.ApplyResult{Revision: r.Revision, Code: r.Code, Message: r.Message, Repeated: r.Repeated}
}

// checkItem decodes and authorizes one command that another agent has forwarded. It returns the proposal for the command, or the
// problem with which the command is refused.
func (c *Call) checkItem(v fsm.View, it rpc.ApplyItem, known *callerCache) (fsm.Proposal, *api.Problem) {
	cmd, err := fsm.Decode(it.Command)
	if it.ID == (fsm.CommandID{}) || err != nil {
		return fsm.Proposal{}, Invalid("the command is malformed, or newer than this usher", "upgrade usher on every node")
	}
	actor, refused := c.s.authorize(v, c.Now(), peerIdentity{c.Caller.Peer, c.Caller.class}, it, cmd, known)
	if refused != nil {
		return fsm.Proposal{}, refused
	}
	return fsm.Proposal{ID: it.ID, Known: it.Known, Actor: actor, Command: cmd}, nil
}

// callerCache remembers the result of the last token check in a batch, because most commands in a batch come from one program. It
// is valid for one view of the state.
type callerCache struct {
	text string
	who  Caller
	why  string
}

func (k *callerCache) check(s *Server, v fsm.View, text string, now time.Time) (Caller, string) {
	if k.text != text {
		k.text = text
		k.who, k.why = s.CheckCredential(v, text, now)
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
func (s *Server) authorize(
	v fsm.View, now time.Time, from peerIdentity, it rpc.ApplyItem, cmd fsm.Command, known *callerCache,
) (fsm.Actor, *api.Problem) {
	kind := fsm.KindOf(cmd)
	byOperator := kind.Proposer() == fsm.ByOperator && kind.Role() != ""
	switch {
	case it.Token != "":
		who, why := known.check(s, v, it.Token, now)
		if why != "" {
			return fsm.Actor{}, Unauthenticated(why)
		}
		hasRight := who.Role.Includes(kind.Role()) || controlsOwnTask(v, who, cmd) || setsAppSecret(who, cmd)
		if byOperator && hasRight {
			if refused := checkPermission(v, who, cmd); refused != nil {
				return fsm.Actor{}, refused
			}
			who.from = parseAddress(it.From)
			return who.Actor(from.id), nil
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
	return fsm.Actor{}, NewProblem(http.StatusForbidden, api.CodeDenied, "the caller may not propose "+kind.String(), "")
}

// AuthorizeForwarded checks that a credential which another agent has forwarded has the role and no scope. what names the
// protected object in the error.
func (c *Call) AuthorizeForwarded(credential string, role fsm.Role, what string) error {
	v, err := c.ViewForCredentials()
	if err != nil {
		return err
	}

	who, why := c.s.CheckCredential(v, credential, c.Now())
	if why != "" {
		return Unauthenticated(why)
	}
	if !who.Role.Includes(role) {
		return lacksRole(role, who.Role)
	}
	if who.Scope != nil {
		return OutOfScope(who.Scope, what)
	}
	return nil
}
