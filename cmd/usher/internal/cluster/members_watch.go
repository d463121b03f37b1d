package cluster

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm/peer"
)

// memberEvent is one line of usher members --watch.
type memberEvent struct {
	Time  time.Time `json:"time"`
	Event string    `json:"event"`
	Node  string    `json:"node,omitempty"`  // absent for the quorum
	Other string    `json:"other,omitempty"` // the other end of a link
	Text  string    `json:"text"`
}

// membership is what usher members --watch has last reported.
type membership struct {
	nodes   map[peer.ID]api.Node
	broken  map[link]bool
	central peer.ID
	term    uint64
	quorum  bool
}

// advance returns the events that lead from m to the agent's present knowledge, and records that. The events have no time yet.
func (m *membership) advance(s api.Status, nodes []api.Node) (events []memberEvent) {
	former := m.nodes
	m.nodes = map[peer.ID]api.Node{}
	for _, n := range nodes {
		old, isKnown := former[n.ID]
		delete(former, n.ID)

		// An agent that has just started knows nothing about the others, which is no news.
		if isKnown && n.Status == peer.StatusUnknown {
			n.Status, n.Boot = old.Status, old.Boot
		}
		m.nodes[n.ID] = n

		if isKnown {
			events = append(events, nodeEvents(old, n)...)
		} else {
			events = append(events, memberEvent{Event: "joined", Node: n.Name, Text: n.Name + " has joined"})
			events = append(events, nodeEvents(api.Node{Status: n.Status, State: n.State}, n)...) // It may already have its vote.
		}
	}
	for _, n := range slices.SortedFunc(maps.Values(former), func(a, b api.Node) int { return strings.Compare(a.Name, b.Name) }) {
		events = append(events, memberEvent{Event: "removed", Node: n.Name, Text: n.Name + " is removed"})
	}

	events = append(events, m.linkEvents(nodes)...)

	// Neither an ordinary election nor the agent's own start is a lost quorum.
	isLost := !s.Starting && slices.ContainsFunc(s.Alarms, func(w api.Warning) bool { return w.Code == api.WarnNoQuorum })
	switch {
	case m.quorum && isLost:
		m.quorum = false
		events = append(events, memberEvent{Event: "quorum_lost", Text: "the quorum is lost"})
	case !m.quorum && s.Quorum:
		m.quorum = true
		events = append(events, memberEvent{Event: "quorum_regained", Text: "the quorum is regained"})
	}

	if s.Central != nil && (s.Central.ID != m.central || s.Raft.Term != m.term) {
		m.central, m.term = s.Central.ID, s.Raft.Term
		text := fmt.Sprintf("%s is elected as the central node, in term %d", s.Central.Name, m.term)
		events = append(events, memberEvent{Event: "elected", Node: s.Central.Name, Text: text})
	}
	return events
}

// link holds the names of two voters, sorted.
type link [2]string

// linkEvents returns the links that have broken or been repaired, and records the broken ones.
func (m *membership) linkEvents(nodes []api.Node) (events []memberEvent) {
	former := m.broken
	m.broken = map[link]bool{}
	isVoter, isReporting := map[string]bool{}, map[string]bool{}
	for _, n := range nodes {
		isVoter[n.Name], isReporting[n.Name] = n.Voter, n.Status == peer.StatusAlive && n.Load.ReportAge != 0
		for _, other := range n.CannotReach {
			m.broken[link{min(n.Name, other.Name), max(n.Name, other.Name)}] = true
		}
	}

	all := slices.Concat(slices.Collect(maps.Keys(former)), slices.Collect(maps.Keys(m.broken)))
	slices.SortFunc(all, func(a, b link) int { return slices.Compare(a[:], b[:]) })
	for _, l := range all {
		add := func(event, is string) {
			text := fmt.Sprintf("the link between %s and %s is %s", l[0], l[1], is)
			events = append(events, memberEvent{Event: event, Node: l[0], Other: l[1], Text: text})
		}

		switch {
		case !former[l]:
			add("link_broken", "broken")
		case m.broken[l]:
		case !isVoter[l[0]] || !isVoter[l[1]]: // No one checks this link any more.
		case !isReporting[l[0]] || !isReporting[l[1]]: // A link is not repaired because one of its ends is down.
			m.broken[l] = true
		default:
			add("link_repaired", "repaired")
		}
	}
	return events
}

// nodeEvents compares two descriptions of one node.
func nodeEvents(old, n api.Node) (events []memberEvent) {
	add := func(event, text string) {
		events = append(events, memberEvent{Event: event, Node: n.Name, Text: n.Name + " " + text})
	}

	switch {
	case n.Status == old.Status && n.Boot > old.Boot && n.Status == peer.StatusAlive && old.Boot > 0: // No one has missed it.
		add("restarted", "has restarted")
	case n.Status == old.Status:
	case n.Status == peer.StatusSuspect:
		add("suspected", "is suspected")
	case n.Status == peer.StatusFailed:
		add("failed", "has failed")
	case n.Status == peer.StatusLeft:
		add(api.StatusStopped, "has stopped")
	case n.Status == peer.StatusAlive && old.Status != peer.StatusUnknown: // A new node has been reported as joined.
		add("returned", "has returned")
	}

	switch {
	case n.Voter && !old.Voter:
		add("promoted", "has become a voter")
	case old.Voter && !n.Voter:
		add("demoted", "is no longer a voter")
	}

	if n.State != old.State {
		text := "is " + string(n.State)
		if n.State == peer.StateStandby {
			text = "is on standby"
		}
		if n.StateReason != "" && n.State != peer.StateActive {
			text += ": " + n.StateReason
		}
		add(string(n.State), text)
	}
	return events
}

// watchMembers prints events until the command is interrupted. Only its first connection to the agent must succeed.
func watchMembers(c *command.Call) error {
	for _, name := range []string{"search", "sort", "state", "status", "role", "tag", "wide"} {
		if c.CLI.IsSet(name) {
			return command.Usage("omit --"+name, "--watch shows the events of all nodes, one on each line")
		}
	}

	w := &memberWatch{c: c}
	for {
		// No event has this ID, so the stream begins with one, and nothing is missed between the first reading and the stream.
		err := c.API.Events(c.Ctx, math.MaxUint64, w.refresh)
		isPassing := errors.Is(err, api.ErrUnreachable) || command.IsCode(err, api.CodeClosing) || command.IsCode(err, api.CodeNoQuorum)
		switch {
		case c.Ctx.Err() != nil:
			return nil
		case !isPassing || w.last.nodes == nil:
			return err
		case w.isConnected:
			w.isConnected = false
			c.Warn("the agent does not respond; waiting for it")
		}

		_ = cadence.Sleep(c.Ctx, c.Poll/5) // The next round notices an interrupt.
	}
}

type memberWatch struct {
	c           *command.Call
	last        membership
	isConnected bool
}

// refresh prints what has happened, if a change concerns the nodes.
func (w *memberWatch) refresh(change api.Event) error {
	if !slices.Contains(change.Tables, "nodes") {
		return nil
	}

	c := w.c
	s, err := c.Invoke(c.API.Status, api.Stale())
	if err != nil {
		return err
	}
	nodes, err := c.ListAll(command.AllowStale(c.API.Nodes))
	if err != nil || len(nodes.Items) == 0 { // An agent without the state would seem to have lost all nodes.
		return err
	}

	isFirst := w.last.nodes == nil
	events := w.last.advance(s, nodes.Items)
	if !w.isConnected {
		w.isConnected = true
		fmt.Fprintf(c.Stderr, "watching %s from %s; central node: %s\n", output.Plural(len(nodes.Items), "node"),
			output.Printable(s.Node.Name), output.Printable(output.RefName(s.Central, "none")))
	}
	if isFirst {
		return nil
	}

	for _, e := range events {
		e.Time = c.Now().UTC().Truncate(time.Millisecond)
		if err := printEvent(c, e); err != nil {
			return err
		}
	}
	return nil
}

func printEvent(c *command.Call, e memberEvent) error {
	if c.CLI.String("output") == command.FormatJSON {
		return c.EmitJSONLine(e)
	}
	return c.Print(e, func(o *output.Printer) { o.Line("%s  %s", e.Time.Format("15:04:05Z"), e.Text) })
}
