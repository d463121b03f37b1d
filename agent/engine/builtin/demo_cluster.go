package builtin

import (
	"context"
	"slices"
	"time"
)

// DemoFunc returns the demo's cluster as this node sees it now, or nil if it cannot tell. session is the door's ID of the visitor's
// session, or "".
type DemoFunc func(ctx context.Context, session string) *Demo

// Demo describes the cluster of usher demo.
type Demo struct {
	Nodes   []DemoNode
	Env     string      // the command that points a terminal at a running node; "" if none is needed
	Limited bool        // the license limits seats
	Seated  bool        // the visitor's session has a seat
	Events  []DemoEvent // newest first
}

// DemoNode is one node of a Demo.
type DemoNode struct {
	Name               string
	Door               string // the URL of its door, without a path
	Start, Kill        string // the commands that restart and kill it; Kill is "" unless it responds
	Up, Voter, Central bool
	Load               string       // of its engine, as in "62% (requests)"; "" if that takes no new sessions
	Score              int64        // by which a door chooses an engine; lower is better
	Replica            *DemoReplica // nil if it does not respond
}

// DemoReplica is what one node has in its own copy of the replicated state.
type DemoReplica struct {
	License            string // its standing, such as none or valid
	Seats, InUse, Held int    // session seats: in the license, of open sessions, and of ended ones
	Setting            string // the value of session.idle_timeout
	IsSet              bool   // that value is not the default
}

// DemoEvent is a run of the demo's task, or the election of the central node.
type DemoEvent struct {
	At      time.Time // when the run was due, or when the elected node began to schedule
	Node    string    // "" if the run has no node yet
	State   string    // of the run; "" for the election
	Attempt int
}

func (d *Demo) where(keep func(DemoNode) bool) []DemoNode {
	return slices.DeleteFunc(slices.Clone(d.Nodes), func(n DemoNode) bool { return !keep(n) })
}

// Up returns the nodes that gossip reports as alive.
func (d *Demo) Up() []DemoNode { return d.where(func(n DemoNode) bool { return n.Up }) }

// Down returns the other nodes.
func (d *Demo) Down() []DemoNode { return d.where(func(n DemoNode) bool { return !n.Up }) }

func (d *Demo) allRespond() bool {
	return !slices.ContainsFunc(d.Nodes, func(n DemoNode) bool { return n.Replica == nil })
}

// Voters returns the nodes that vote in Raft.
func (d *Demo) Voters() []DemoNode { return d.where(func(n DemoNode) bool { return n.Voter }) }

// VotersUp returns the voters that are alive.
func (d *Demo) VotersUp() []DemoNode {
	return d.where(func(n DemoNode) bool { return n.Voter && n.Up })
}

// Quorum reports whether a majority of the voters is alive.
func (d *Demo) Quorum() bool { return 2*len(d.VotersUp()) > len(d.Voters()) }

// Central returns the name of the central node, or "" if there is none.
func (d *Demo) Central() string {
	if found := d.where(func(n DemoNode) bool { return n.Central && n.Up }); len(found) > 0 && d.Quorum() {
		return found[0].Name
	}
	return ""
}

// Named returns the node with that name, or the zero value.
func (d *Demo) Named(name string) DemoNode {
	if found := d.where(func(n DemoNode) bool { return n.Name == name }); len(found) > 0 {
		return found[0]
	}
	return DemoNode{}
}
