package console

import (
	"html/template"
	"net/url"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// nodesPage lists the nodes with their status and load.
type nodesPage struct {
	*view
	Finder *finder
	Nodes  []api.Node
}

func nodes(v *request) (*pageModel, error) {
	list, f, err := find(v, v.api.Nodes, "name", v.T("Name, tag or address"), api.WithDay())
	if err != nil {
		return nil, err
	}
	f.state("up-active", v.T("Active"), false)
	f.state("up-draining", v.T("Draining"), false)
	f.state("up-standby", v.T("Standby"), false)
	f.state("away", v.T("Down"), true)
	s := &pageModel{
		Title: v.T("Nodes"), Buttons: v.buttons(button{Name: v.T("Add node"), Href: at("new-join-token"), Needs: "admin", Class: "main"}),
		Parts: []string{"finder", "nodes"}, Data: &nodesPage{&v.view, f, list},
	}
	if !v.Scoped() {
		c := v.Cluster.Counts
		s.Lead = v.T("%d of %d nodes are up, serving %s.", c.NodesAlive, c.Nodes, v.Count(c.Sessions, "1 session", "%s sessions"))
		if len(v.Cluster.Edges) > 0 {
			s.Parts = append(s.Parts, "edges")
		}
		s.Parts = append(s.Parts, "voters")
	}
	return s, nil
}

// NodeBadge returns a node's status badge. Reachability problems take precedence over the administrative state.
func (v *view) NodeBadge(n api.Node) badge {
	switch {
	case n.Status != peer.StatusAlive:
		return v.Reach(n)
	case n.State == peer.StateDraining:
		return badge{"", "pause", v.T("draining")}
	case n.State == peer.StateStandby:
		return badge{"", "off", v.T("standby")}
	}
	return badge{"on", "on", v.T("active")}
}

// DayOf draws a sparkline of a node's sessions over the last 24 hours. It is empty unless the node is up and active.
func (v *view) DayOf(n api.Node) template.HTML {
	if n.Status != peer.StatusAlive || n.State != peer.StateActive {
		return ""
	}
	return sparkline(n.DaySessions)
}

// Reach returns the badge that shows whether a node is reachable.
func (v *view) Reach(n api.Node) badge {
	switch n.Status {
	case peer.StatusAlive:
		return badge{"on", "on", v.T("up")}
	case peer.StatusSuspect:
		return badge{"warn", "warn", v.T("not responding")}
	}
	return badge{"bad", "bad", v.T("unreachable")}
}

// Reports is false for a node that is down, whose load is therefore unknown.
func (v *view) Reports(n api.Node) bool { return n.Status.Running() }

// Memory returns the node's memory usage in thousandths.
func (v *view) Memory(n api.Node) int {
	total := n.Load.MemTotalBytes
	if total == 0 {
		return 0
	}
	return int(float64(total-min(n.Load.MemFreeBytes, total)) / float64(total) * 1000)
}

// Note returns a short remark to show next to a node's state, or "".
func (p *nodesPage) Note(n api.Node) string {
	switch {
	case n.Status == peer.StatusFailed && !n.Since.IsZero():
		return p.T("Down since %s", p.When(n.Since))
	case n.StateReason != "":
		return p.T("Reason: %s.", n.StateReason)
	case n.State == peer.StateStandby:
		return p.T("Takes over if a node fails")
	case len(n.Engines)+len(n.Forwards) == 0 && n.Voter:
		return p.T("Voter without an engine")
	}
	return ""
}

// NodeButtons returns the buttons for a node's row in a list.
func (v *view) NodeButtons(n api.Node) []button {
	if n.State == peer.StateActive {
		if len(n.Engines)+len(n.Forwards) == 0 {
			return nil
		}
		return v.buttons(button{Name: v.T("Drain"), Href: at("nodes", n.Name, "drain"), Needs: "operator", Class: "quiet"})
	}
	return v.buttons(button{Name: v.T("Activate"), Href: at("nodes", n.Name, "activate"), Needs: "operator", Class: "quiet"})
}

// Some joins the first three names and summarizes the rest as "and N more".
func (v *view) Some(all []string) string {
	const few = 3
	if len(all) > few {
		return v.T("%s and %d more", strings.Join(all[:few], ", "), len(all)-few)
	}
	return strings.Join(all, ", ")
}

func drainDialog(v *request) (*dialog, error) {
	n, err := v.api.Node(v.ctx(), v.r.PathValue("node"))
	if err != nil {
		return nil, err
	}

	q := &dialog{
		Title: v.T("Drain %s?", n.Name), Command: command("usher", "node", "drain", n.Name), Back: at("nodes", n.Name),
		Do: v.T("Drain %s", n.Name),
		Fields: []field{
			{Name: "reason", Label: v.T("Reason"), Hint: v.T("Windows updates")},
			{Name: "deadline", Label: v.T("Move remaining sessions to other nodes"), Kind: "select",
				Help: v.T("Users lose unsaved work when their session is moved, unless its state is saved."), Options: []option{
					{"", v.T("never")}, {"1s", v.T("immediately")}, {"1h", v.T("after 1 hour")}, {"4h", v.T("after 4 hours")},
				}},
			{Name: "standby", Label: v.T("Put the node on standby after draining"), Kind: "check"},
		},
	}

	_, _ = v.api.Drain(v.ctx(), n.Name, api.StateChange{}, api.Preview()) // The change itself reports any error.
	if len(v.cautions) == 0 {
		q.Text = []string{v.T("New sessions will go to other nodes.")}
	}
	if s := n.OwnSessions(); s > 0 {
		q.Text = append(q.Text, v.Count(s,
			"The open session continues, unless you choose below to move it.",
			"The %s open sessions continue, unless you choose below to move them."))
	}
	if len(n.Runs) > 0 {
		q.Text = append(q.Text, v.T("These task runs continue until they finish: %s.", v.Some(n.Runs)))
	}
	return q, nil
}

func drain(v *request, form url.Values) (*pageModel, error) {
	name := v.r.PathValue("node")
	change := api.StateChange{Reason: form.Get("reason")}
	if text := form.Get("deadline"); text != "" {
		d, err := time.ParseDuration(text)
		if err != nil {
			return nil, &fieldError{"deadline", v.T("Select one of the options.")}
		}
		change.Deadline = api.Duration(d)
	}
	if form.Get("standby") != "" {
		change.Then = peer.StateStandby
	}
	_, err := v.api.Drain(v.ctx(), name, change)
	return redirectTo(at("nodes", name)), err
}

func activateDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("node")
	return &dialog{
		Title: v.T("Activate %s?", name), Text: []string{v.T("It starts accepting new sessions immediately.")},
		Fields:  []field{{Name: "reason", Label: v.T("Reason")}},
		Command: command("usher", "node", "activate", name), Do: v.T("Activate %s", name), Back: at("nodes", name),
	}, nil
}

func activate(v *request, form url.Values) (*pageModel, error) {
	name := v.r.PathValue("node")
	_, err := v.api.Activate(v.ctx(), name, api.StateChange{Reason: form.Get("reason")})
	return redirectTo(at("nodes", name)), err
}

func standbyDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("node")

	// Standby has the cautions of a drain. The change itself reports any error.
	_, _ = v.api.Drain(v.ctx(), name, api.StateChange{}, api.Preview())
	return &dialog{
		Title: v.T("Put %s on standby?", name),
		Text:  []string{v.T("The node accepts no sessions until it is activated or takes over from a failed node.")},
		Fields: []field{
			{Name: "reason", Label: v.T("Reason")},
			{Name: "abandon_work", Kind: "check", Label: v.T("Let the tasks and apps that wait for this node go on without its unpublished work")},
		},
		Command: command("usher", "node", "standby", name), Do: v.T("Put on standby"), Back: at("nodes", name),
	}, nil
}

func standby(v *request, form url.Values) (*pageModel, error) {
	name := v.r.PathValue("node")
	_, err := v.api.Standby(v.ctx(), name, api.StateChange{Reason: form.Get("reason"), AbandonWork: form.Get("abandon_work") != ""})
	return redirectTo(at("nodes", name)), err
}

// VoterButtons returns the buttons of the Quorum section.
func (p *nodesPage) VoterButtons() []button {
	if p.Cluster.Servers.Voters < 2 {
		return nil
	}
	return p.buttons(button{Name: p.T("Change central node"), Href: at("move-central"), Needs: "operator"})
}

func moveCentralDialog(v *request) (*dialog, error) {
	q := &dialog{
		Title: v.T("Change the central node?"),
		Text:  []string{v.T("The central node schedules tasks and coordinates the cluster. Sessions are not affected.")},
		Fields: []field{{
			Name: "to", Label: v.T("Move to"), Kind: "select", Value: v.Query("to"), Options: []option{{"", v.T("choose automatically")}},
		}},
		Command: command("usher", "central", "move"), Do: v.T("Move"), Back: at("nodes"),
	}
	if to := v.Query("to"); to != "" {
		q.Command = command("usher", "central", "move", to)
	}
	for _, s := range v.Cluster.Raft.Voters {
		if v.Cluster.Central == nil || s.ID != v.Cluster.Central.ID {
			q.Fields[0].Options = append(q.Fields[0].Options, option{s.Name, s.Name})
		}
	}
	return q, nil
}

func moveCentral(v *request, form url.Values) (*pageModel, error) {
	_, err := v.api.MoveCentral(v.ctx(), form.Get("to"))
	return redirectTo(at("nodes")), err
}
