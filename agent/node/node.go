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

	"github.com/ushercluster/usher/agent/base/logs"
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
	n := &Node{Self: self, Now: now, Notices: new(Notices), cached: cached}
	n.Log = logs.OnNotify(log, func(about, message string) {
		text := "this node has logged an error: " + message + "; usher node log NODE --level error shows the details"
		n.Notices.put(Notice{About: about, Text: text}, now(), now().Add(loggedLife))
	})
	return n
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

const (
	noticeLife = time.Minute      // how long Set shows a notice
	loggedLife = 10 * time.Minute // how long a log line that logs.Notify has marked is shown as a notice
)

// Notice describes a problem that needs an operator.
type Notice struct {
	// About names the problem in a few words, such as "library sales". It becomes part of the warning's ID, which silences refer to,
	// so it must not change while the problem lasts, nor between releases.
	About    string
	Text     string
	Critical bool   // users are locked out, no changes are possible, or data is at risk
	Node     string // the name of the node that has the problem, if it is not the one that reports it
}

// Texts returns the texts of notices.
func Texts(all []Notice) []string {
	out := make([]string, len(all))
	for i, n := range all {
		out[i] = n.Text
	}
	return out
}

// Notices holds the warnings in this node's status about conditions that only this node can detect. A notice replaces an earlier one
// with the same Notice.About. The zero value is ready to use and safe for concurrent use.
type Notices struct {
	mu sync.Mutex
	m  map[string]notice // by About
}

type notice struct {
	Notice
	since, until time.Time
}

// Set shows a notice for one minute from now. A notice with an empty text is not shown, but Age still tracks it.
func (n *Notices) Set(about, text string, now time.Time) {
	n.put(Notice{About: about, Text: text}, now, now.Add(noticeLife))
}

// SetCritical is Set for a critical problem.
func (n *Notices) SetCritical(about, text string, now time.Time) {
	n.put(Notice{About: about, Text: text, Critical: true}, now, now.Add(noticeLife))
}

// Keep shows a notice until Clear is called.
func (n *Notices) Keep(about, text string, now time.Time) {
	n.put(Notice{About: about, Text: text}, now, time.Time{})
}

// KeepCritical is Keep for a critical problem.
func (n *Notices) KeepCritical(about, text string, now time.Time) {
	n.put(Notice{About: about, Text: text, Critical: true}, now, time.Time{})
}

func (n *Notices) put(what Notice, now, until time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.m == nil {
		n.m = map[string]notice{}
	}
	since := now
	if old, ok := n.m[what.About]; ok && old.active(now) {
		since = old.since
	}
	n.m[what.About] = notice{what, since, until}
}

// Replace shows the notices in next until they are cleared. It clears each notice in old whose About does not occur in next.
func (n *Notices) Replace(old, next []Notice, now time.Time) {
	for _, what := range next {
		n.put(what, now, time.Time{})
	}
	for _, what := range old {
		if !slices.ContainsFunc(next, func(n Notice) bool { return n.About == what.About }) {
			n.Clear(what.About)
		}
	}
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

// List returns the texts of All.
func (n *Notices) List(now time.Time) []string { return Texts(n.All(now)) }

// All returns the active notices, sorted by About.
func (n *Notices) All(now time.Time) (out []Notice) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, about := range slices.Sorted(maps.Keys(n.m)) {
		switch m := n.m[about]; {
		case !m.active(now):
			delete(n.m, about)
		case m.Text != "":
			out = append(out, m.Notice)
		}
	}
	return out
}
