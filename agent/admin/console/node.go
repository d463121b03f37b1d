package console

import (
	"cmp"
	"context"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// nodePage shows one node's engines, sessions and properties.
type nodePage struct {
	*view
	Node     api.Node
	Engines  []api.Engine // includes details from the node's agent, if it responds
	Sessions []api.Session
	Day      *day // nil if there are no statistics

	uncounted string // says that the open connections of an inactive node are unknown, and why
}

func node(v *request) (*pageModel, error) {
	n, err := v.api.Node(v.ctx(), v.r.PathValue("node"))
	if err != nil {
		return nil, err
	}
	p := &nodePage{view: &v.view, Node: n}
	if n.State != peer.StateActive && n.Status == peer.StatusAlive {
		counted, err := v.api.Node(v.ctx(), string(n.ID), api.Counted())
		if err == nil {
			p.Node = counted
		}
		// Silence would look like a door without connections, which is the sign that a drained node may be stopped.
		if err != nil || p.Node.Count == nil || p.Node.Count.Door == nil {
			p.uncounted = v.T("The connections through its door could not be counted, so some may still be open.")
		}
		if err != nil {
			p.uncounted += " " + sentence(err.Error())
		}
	}
	for _, e := range n.Engines {
		if own, err := v.api.Engine(v.ctx(), e.ID); err == nil {
			e = own
		}
		p.Engines = append(p.Engines, e)
	}
	sessions, err := v.api.Sessions(v.ctx(), api.SessionFilter{Node: string(n.ID)}, api.Sort("-seen"), api.Page(5, ""), api.Soon())
	if err != nil {
		return nil, err
	}
	if p.Sessions = sessions.Items; isCounted(sessions) {
		p.Node.Load.Sessions = sessions.Totals.States[n.Name]
	}
	if !v.Scoped() && n.Status == peer.StatusAlive {
		// An error means that the node is unreachable, which the page already shows.
		p.Day, _ = v.loadChart(api.FiguresFilter{Node: n.Name}, nil)
		if p.Day != nil {
			// Show the same number of sessions as the page's summary, because the statistics lag by a minute or two.
			p.Day.Lanes[0].Now = strconv.Itoa(p.Node.Load.Sessions)
		}
	}
	return &pageModel{
		Title: n.Name, Lead: p.lead(), Up: &link{v.T("Nodes"), at("nodes")}, Buttons: p.buttons(p.all()...), Parts: []string{"node", "day"},
		Data: p,
	}, nil
}

func (p *nodePage) lead() string {
	n := p.Node
	var out []string
	switch {
	case n.Status == peer.StatusFailed && !n.Since.IsZero():
		return p.T("This node has been unreachable since %s. Other nodes are serving its users.", p.When(n.Since))
	case !n.Status.Running():
		return p.T("This node is unreachable. Other nodes are serving its users.")
	case len(n.Engines) == 0 && len(n.Forwards) > 0:
		out = append(out, p.T("This node forwards to %s.", p.Some(n.Forwards)))
	case len(n.Engines) == 0:
		out = append(out, p.T("This node has no engine."))
	default:
		out = append(out, p.Count(n.Load.Sessions, "This node is serving 1 session.", "This node is serving %s sessions."))
	}
	switch n.State {
	case peer.StateDraining:
		out = append(out, p.T("It is draining and accepts no new sessions."))
		if !n.StateUntil.IsZero() && n.Load.Sessions > 0 {
			out = append(out, p.T("Remaining sessions will be moved at %s.", p.When(n.StateUntil)))
		}
	case peer.StateStandby:
		out = append(out, p.T("It is on standby and accepts no sessions until it is activated or another node fails."))
	}
	switch c := n.Count; {
	case p.uncounted != "":
		out = append(out, p.uncounted)
	case c == nil || c.Door == nil:
	case c.Door.Streams > 0:
		out = append(out, p.Count(c.Door.Streams,
			"1 connection through its door is still open.", "%s connections through its door are still open."))
	case c.Door.Wait > 0:
		out = append(out, p.T("New connections may still reach its door."))
	}
	if n.StateReason != "" {
		out = append(out, p.T("Reason: %s.", n.StateReason))
	}
	return strings.Join(out, " ")
}

func (p *nodePage) all() []button {
	name := p.Node.Name
	var out []button
	if p.Node.State == peer.StateActive {
		out = append(out, button{Name: p.T("Drain"), Href: at("nodes", name, "drain"), Needs: "operator", Class: "main"})
	} else {
		out = append(out, button{Name: p.T("Activate"), Href: at("nodes", name, "activate"), Needs: "operator", Class: "main"})
	}
	if p.Node.State != peer.StateStandby {
		out = append(out, button{Name: p.T("Standby"), Href: at("nodes", name, "standby"), Needs: "operator"})
	}
	if p.Scoped() {
		return out
	}
	if p.Node.Voter && !p.Node.Central {
		out = append(out,
			button{Name: p.T("Make central"), Href: at("move-central") + "?" + url.Values{"to": {name}}.Encode(), Needs: "operator"})
	}
	return append(out,
		button{Name: p.T("Log"), Href: at("nodes", name, "log"), Needs: "operator", Page: true},
		button{Name: p.T("Run diagnostics"), Href: at("nodes", name, "examine"), Needs: "operator"},
		button{Name: p.T("Edit"), Href: at("nodes", name, "edit"), Needs: "admin"},
		button{Name: p.T("Remove"), Href: at("nodes", name, "remove"), Needs: "admin", Class: "danger"},
	)
}

func editNodeDialog(v *request) (*dialog, error) {
	n, err := v.api.Node(v.ctx(), v.r.PathValue("node"))
	if err != nil {
		return nil, err
	}
	return &dialog{
		Title: v.T("Edit %s", n.Name), Command: command("usher", "node", "set", n.Name, "--weight", strconv.Itoa(n.Weight)),
		Do: v.T("Save"), Back: at("nodes", n.Name),
		Fields: []field{
			{
				Name: "weight", Label: v.T("Weight"), Value: strconv.Itoa(n.Weight), Kind: "number",
				Help: v.T("Relative share of new sessions, from 1 to 1000. The default is 100."),
			},
			{
				Name: "priority", Label: v.T("Priority"), Value: strconv.Itoa(n.Priority), Kind: "number",
				Help: v.T("Order in which standby nodes take over, from 0 to 1000. The lowest number goes first."),
			},
			{
				Name: "tags", Label: v.T("Tags"), Value: strings.Join(n.Tags, ", "), Offer: offerTags, Many: true,
				Help: v.T("Used by tasks and rules. Separate tags with commas. The tag site.NAME sets the site."),
			},
			{
				Name: "public", Label: v.T("Public name"), Value: n.PublicName,
				Help: v.T("The host name at which users reach this node's door."),
			},
			{Name: "etag", Kind: "hidden", Value: n.Etag},
		},
	}, nil
}

func editNode(v *request, form url.Values) (*pageModel, error) {
	name := v.r.PathValue("node")
	weight, err := number(v, form, "weight")
	if err != nil {
		return nil, err
	}
	priority, err := number(v, form, "priority")
	if err != nil {
		return nil, err
	}
	tags, public := words(form.Get("tags")), form.Get("public")

	update := api.NodeUpdate{Weight: &weight, Priority: &priority, Tags: &tags, PublicName: &public}
	_, err = v.api.UpdateNode(v.ctx(), name, update, sparingPages(form, api.IfMatch(form.Get("etag")))...)
	return redirectTo(at("nodes", name)), err
}

// number parses an integer form field.
func number(v *request, form url.Values, name string) (int, error) {
	n, err := strconv.Atoi(strings.TrimSpace(form.Get(name)))
	if err != nil {
		return 0, &fieldError{name, v.T("Enter a whole number.")}
	}
	return n, nil
}

// words splits text at commas and newlines, and returns the trimmed, non-empty items.
func words(text string) []string {
	out := []string{}
	for _, w := range strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == '\n' }) {
		if w = strings.TrimSpace(w); w != "" {
			out = append(out, w)
		}
	}
	return out
}

// lines returns the trimmed, non-empty lines of text.
func lines(text string) []string {
	out := []string{}
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line != "" {
			out = append(out, line)
		}
	}
	return out
}

func removeNodeDialog(v *request) (*dialog, error) {
	n, err := v.api.Node(v.ctx(), v.r.PathValue("node"))
	if err != nil {
		return nil, err
	}
	q := &dialog{
		Title: v.T("Permanently remove %s?", n.Name), Danger: true,
		Text:    []string{v.T("This cannot be undone. To use the machine again, join it as a new node.")},
		Fields:  []field{{Name: "force", Label: v.T("Remove even if the cluster loses files, or loses its quorum and becomes read-only"), Kind: "check"}},
		Command: command("usher", "node", "remove", n.Name), Do: v.T("Remove %s", n.Name), Back: at("nodes", n.Name),
	}
	if s := n.OwnSessions(); s > 0 {
		q.Text = append(q.Text,
			v.Count(s, "One open session will be lost. To avoid that, drain the node first.",
				"%s open sessions will be lost. To avoid that, drain the node first."))
	}

	losses, _ := v.api.PreviewRemoval(v.ctx(), n.Name, api.RemovalSpec{}) // The removal checks the files again.
	for _, f := range losses.Files {
		q.Text = append(q.Text, sentence(f.Text))
	}
	for _, text := range losses.Warnings {
		q.Text = append(q.Text, sentence(text))
	}

	if s, err := v.api.Setting(v.ctx(), "log.archive"); err == nil && s.Value == "false" {
		q.Text = append(q.Text, v.T("The cluster will no longer show this node's access records."))
	}
	if s, err := v.api.Setting(v.ctx(), "sign_in.provider"); err == nil && s.Value != "" {
		q.Text = append(q.Text, v.T("All users must sign in again, because this node knows the sign-in keys."))
	}
	return q, nil
}

func removeNode(v *request, form url.Values) (*pageModel, error) {
	return redirectTo(at("nodes")), v.api.RemoveNode(v.ctx(), v.r.PathValue("node"), form.Get("force") != "")
}

// EngineBadge returns an engine's status badge. Health problems take precedence over the administrative state.
func (v *view) EngineBadge(e api.Engine) badge {
	switch {
	case e.Health == "":
		return badge{"", "wait", e.Name}
	case e.Health != peer.Healthy:
		return badge{"bad", "bad", e.Name + ", " + v.word(e.Condition())}
	case e.Failing:
		return badge{"warn", "warn", e.Name + ", " + v.T("failing")}
	case e.State == peer.StateDraining:
		return badge{"", "pause", e.Name + ", " + v.T("draining")}
	}
	return badge{"", "ok", e.Name}
}

// UsageText is an engine's load with the signal that determined it, or "" if it is unknown.
func (v *view) UsageText(u api.Usage) string {
	signal := string(u.Signal)
	switch u.Signal {
	case "":
		return ""
	case peer.SignalRequests:
		signal = v.T("requests")
	case peer.SignalProbe:
		signal = v.T("health probe")
	case peer.SignalProcess:
		signal = v.T("process")
	case peer.SignalMetrics:
		signal = v.T("metrics")
	case peer.SignalReport:
		signal = v.T("engine's report")
	case peer.SignalCPU:
		signal = v.T("CPU")
	case peer.SignalMemory:
		signal = v.T("memory")
	}
	if u.Saturated {
		return v.T("saturated") + " (" + signal + ")"
	}
	return v.Percent(u.Permille) + " (" + signal + ")"
}

// EngineButtons returns the buttons for one of the node's engines.
func (p *nodePage) EngineButtons(e api.Engine) []button {
	to := func(what string) string { return at("nodes", p.Node.Name, "engines", e.Name, what) }
	state := button{Name: p.T("Drain"), Href: to("drain"), Needs: "operator"}
	if e.State == peer.StateDraining {
		state.Name, state.Href = p.T("Activate"), to("activate")
	}
	return p.buttons(state, button{Name: p.T("Weight"), Href: to("weigh"), Needs: "operator"})
}

// requestedEngine fetches the engine identified by the URL path.
func (v *request) requestedEngine() (api.Engine, error) {
	return v.api.Engine(v.ctx(), peer.MakeEngineID(peer.ID(v.r.PathValue("node")), v.r.PathValue("engine")))
}

// engineCommand returns a "usher node" command line that is limited to one engine.
func engineCommand(do string, e api.Engine, more ...string) string {
	return command(append([]string{"usher", "node", do, e.Node.Name, "--engine", e.Name}, more...)...)
}

func drainEngineDialog(v *request) (*dialog, error) {
	e, err := v.requestedEngine()
	if err != nil {
		return nil, err
	}
	q := &dialog{
		Title:   v.T("Drain engine %s on %s?", e.Name, e.Node.Name),
		Fields:  []field{{Name: "reason", Label: v.T("Reason"), Hint: v.T("Engine upgrade")}},
		Command: engineCommand("drain", e), Do: v.T("Drain"), Back: at("nodes", e.Node.Name),
	}
	if e.Shared {
		q.Title = v.T("Drain %s?", e.Name)
	}

	_, _ = v.api.DrainEngine(v.ctx(), e.ID, api.StateChange{}, api.Preview()) // The change itself reports any error.
	if len(v.cautions) == 0 {
		q.Text = []string{v.T("New sessions will go to other engines.")}
	}
	if len(e.SameServer) > 0 {
		q.Text = append(q.Text, v.T("The same server still takes users as %s. Drain that too before you stop it.", v.Some(e.SameServer)))
	}
	if e.Sessions > 0 {
		q.Text = append(q.Text,
			v.Count(e.Sessions, "The open session continues until it ends.", "The %s open sessions continue until they end."))
	}
	if len(e.Runs) > 0 {
		q.Text = append(q.Text, v.T("These task runs continue until they finish: %s.", v.Some(e.Runs)))
	}
	return q, nil
}

func drainEngine(v *request, form url.Values) (*pageModel, error) {
	return v.setEngineState(form, v.api.DrainEngine)
}

func activateEngineDialog(v *request) (*dialog, error) {
	e, err := v.requestedEngine()
	if err != nil {
		return nil, err
	}
	title := v.T("Activate engine %s on %s?", e.Name, e.Node.Name)
	if e.Shared {
		title = v.T("Activate %s?", e.Name)
	}
	return &dialog{
		Title: title, Text: []string{v.T("It starts accepting new sessions immediately.")},
		Command: engineCommand("activate", e), Do: v.T("Activate"), Back: at("nodes", e.Node.Name),
	}, nil
}

func activateEngine(v *request, form url.Values) (*pageModel, error) {
	return v.setEngineState(form, v.api.ActivateEngine)
}

func (v *request) setEngineState(
	form url.Values, set func(context.Context, peer.EngineID, api.StateChange, ...api.Option) (api.Engine, error),
) (*pageModel, error) {
	node := v.r.PathValue("node")
	_, err := set(v.ctx(), peer.MakeEngineID(peer.ID(node), v.r.PathValue("engine")), api.StateChange{Reason: form.Get("reason")})
	return redirectTo(at("nodes", node)), err
}

func weighEngineDialog(v *request) (*dialog, error) {
	e, err := v.requestedEngine()
	if err != nil {
		return nil, err
	}
	return &dialog{
		Title: v.T("Weight of engine %s on %s", e.Name, e.Node.Name), Command: engineCommand("set", e, "--weight", strconv.Itoa(e.Weight)),
		Fields: []field{{
			Name: "weight", Label: v.T("Weight"), Value: strconv.Itoa(e.Weight), Kind: "number",
			Help: v.T("Share of new sessions relative to the other engines on %s, from 1 to 1000. The default is 100.", e.Node.Name),
		}},
		Do: v.T("Save"), Back: at("nodes", e.Node.Name),
	}, nil
}

func weighEngine(v *request, form url.Values) (*pageModel, error) {
	weight, err := number(v, form, "weight")
	if err != nil {
		return nil, err
	}
	node := v.r.PathValue("node")
	_, err = v.api.UpdateEngine(v.ctx(), peer.MakeEngineID(peer.ID(node), v.r.PathValue("engine")), api.EngineUpdate{Weight: &weight})
	return redirectTo(at("nodes", node)), err
}

// logPage shows the end of a node's log. It does not update live, because each read creates an audit entry.
type logPage struct {
	*view
	Log  api.NodeLog
	Cut  bool   // whether the node has more matching lines
	More string // URL that shows more lines
}

func nodeLog(v *request) (*pageModel, error) {
	name := v.r.PathValue("node")
	since, problem := v.since()
	l, err := v.api.NodeLog(v.ctx(), name, api.LogFilter{
		Engines: v.Query("engines") != "",
		Level:   v.Query("level"), Search: v.Query("search"), Since: since, Lines: v.rowsWanted() + 1,
	})
	if err != nil {
		return nil, err
	}
	slices.Reverse(l.Lines)
	p := &logPage{view: &v.view, Log: l}
	if len(l.Lines) > v.rowsWanted() {
		p.Log.Lines, p.Cut, p.More = l.Lines[:v.rowsWanted()], true, v.moreRows()
	}

	lead := v.T("Newest entries first, with secrets redacted. Each view is recorded in the audit log.")
	return &pageModel{
		Title: v.T("Log of %s", name), Lead: cmp.Or(problem, lead), Up: &link{name, at("nodes", name)},
		Static: true, Parts: []string{"log"}, Data: p,
	}, nil
}

// Levels returns the choices for the log level filter.
func (p *logPage) Levels() []option {
	return []option{
		{"", p.T("all levels")}, {"info", p.T("info and above")}, {"warn", p.T("warnings and errors")}, {"error", p.T("errors")},
	}
}

// LineBadge returns the badge for a log line's level. Warnings and errors are highlighted.
func (p *logPage) LineBadge(l api.LogLine) badge {
	switch l.Level {
	case "error", "fatal", "panic":
		return badge{"bad", "bad", l.Level}
	case "warn":
		return badge{"warn", "warn", l.Level}
	}
	return badge{"", "off", l.Level}
}

// Facts formats the fields of a log line as key=value pairs.
func (p *logPage) Facts(l api.LogLine) string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(l.Fields)) {
		out = append(out, name+"="+l.Fields[name])
	}
	return strings.Join(out, " ")
}
