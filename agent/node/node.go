// Package node holds what all components of an agent share: the node's ID, its view of the replicated state, a way to propose
// commands, its clock, its logger and the warnings in its status. Components receive a Node, never the agent.
package node

import (
	"context"
	"maps"
	"slices"
	"sync"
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

// noticeLife is how long Set shows a notice.
const noticeLife = time.Minute

// Notices holds the warnings in this node's status about conditions that only this node can detect. The about parameter is a
// notice's key, and a notice replaces an earlier one with the same key. The zero value is ready to use and safe for concurrent use.
type Notices struct {
	mu sync.Mutex
	m  map[string]notice // by key
}

type notice struct {
	text         string
	since, until time.Time
}

// Set shows a notice for one minute from now. A notice with an empty text is not shown, but Age still tracks it.
func (n *Notices) Set(about, text string, now time.Time) {
	n.put(about, text, now, now.Add(noticeLife))
}

// Keep shows a notice until Clear is called.
func (n *Notices) Keep(about, text string, now time.Time) { n.put(about, text, now, time.Time{}) }

func (n *Notices) put(about, text string, now, until time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.m == nil {
		n.m = map[string]notice{}
	}
	since := now
	if old, ok := n.m[about]; ok && old.active(now) {
		since = old.since
	}
	n.m[about] = notice{text, since, until}
}

// Clear removes a notice.
func (n *Notices) Clear(about string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.m, about)
}

// Age returns how long a notice has been active without interruption, or 0 if it is not active.
func (n *Notices) Age(about string, now time.Time) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if old, ok := n.m[about]; ok && old.active(now) {
		return now.Sub(old.since)
	}
	return 0
}

func (n notice) active(now time.Time) bool { return n.until.IsZero() || now.Before(n.until) }

// List returns the texts of the active notices, sorted by key.
func (n *Notices) List(now time.Time) []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := []string{}
	for _, about := range slices.Sorted(maps.Keys(n.m)) {
		switch m := n.m[about]; {
		case !m.active(now):
			delete(n.m, about)
		case m.text != "":
			out = append(out, m.text)
		}
	}
	return out
}
