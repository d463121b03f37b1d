// Package node holds what all components of an agent share: the node's ID, its view of the replicated state, a way to propose
// commands, its clock, its logger and the warnings in its status. Components receive a Node, never the agent.
package node

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// State gives access to the replicated state. consensus.Store implements it.
type State interface {
	View() fsm.View
	Apply(context.Context, fsm.Proposal) (fsm.Result, error)
}

// Node represents the local node. It is safe for concurrent use.
type Node struct {
	Self    peer.ID
	Log     zerolog.Logger
	Now     func() time.Time
	Notices *Notices

	cached fsm.View
	state  atomic.Pointer[State]
}

// New returns a Node whose View is cached until UseState is called.
func New(self peer.ID, cached fsm.View, now func() time.Time, log zerolog.Logger) *Node {
	return &Node{Self: self, Log: log, Now: now, Notices: new(Notices), cached: cached}
}

// UseState connects View and Propose to the live state.
func (n *Node) UseState(s State) { n.state.Store(&s) }

// View returns this node's live state once Raft is running, and the cached state until then.
func (n *Node) View() fsm.View {
	if s := n.state.Load(); s != nil {
		return (*s).View()
	}
	return n.cached
}

// Propose applies a command with this node as the actor. Before UseState, it fails with fsm.ErrNoState.
func (n *Node) Propose(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	s := n.state.Load()
	if s == nil {
		return fsm.Result{}, fsm.ErrNoState
	}
	return (*s).Apply(ctx, fsm.Proposal{Actor: fsm.Actor{Kind: fsm.ActorNode, ID: string(n.Self), Via: n.Self}, Command: c})
}

// Name returns the node's name in the replicated state, or its short ID if the state does not list it.
func (n *Node) Name() string {
	if row := n.View().Node(n.Self); row != nil {
		return row.Name
	}
	return n.Self.Short()
}
