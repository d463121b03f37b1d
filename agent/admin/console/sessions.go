package console

import (
	"cmp"
	"context"
	"net/url"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// sessionsPage lists the sessions and explains their placement.
type sessionsPage struct {
	*view
	Finder   *finder
	Sessions []api.Session
	Open     *api.Session // details of the expanded row, if any
	Gathered gathered
}

// nodeChips limits the node filters above the list. Any other node's sessions can be reached from that node's page.
const nodeChips = 12

func sessions(v *request) (*pageModel, error) {
	p := &sessionsPage{view: &v.view}
	filter, open := api.SessionFilter{User: v.Query("user"), Document: v.Query("document")}, v.Cluster.Counts.Sessions
	filter.Application = v.Query("application")
	isWhole := filter == (api.SessionFilter{}) && v.Query("search") == "" // Otherwise the totals count only the matches.

	var err error
	p.Sessions, p.Finder, err = find(v, func(ctx context.Context, opts ...api.Option) (api.List[api.Session], error) {
		l, err := v.api.Sessions(ctx, filter, append(opts, api.Soon())...)
		p.Gathered = v.gatheredOf(l)
		if isWhole && isCounted(l) {
			open = l.Totals.All
		}
		return l, err
	}, "-seen", v.T("User, address or document"))
	if err != nil {
		return nil, err
	}
	for _, node := range p.Finder.fullest(nodeChips) {
		p.Finder.state(node, node, false)
	}
	if id := v.Query("open"); id != "" {
		if s, err := v.api.Session(v.ctx(), id); err == nil { // an error means that the session has ended
			p.Open = &s
		}
	}
	lead := v.T("Open user sessions on the engines.")
	if !v.Scoped() {
		lead = v.Count(open, "One session is open.", "%s sessions are open.")
	}
	m := &pageModel{Title: v.T("Sessions"), Lead: lead, Parts: []string{"finder", "sessions"}, Data: p}
	if filter.Application != "" {
		m.Lead, m.Up = v.T("Sessions of the application %s.", filter.Application), &link{v.T("All sessions"), at("sessions")}
	}
	return m, nil
}

// isCounted reports whether a list has current totals from every node. If so, a page shows those totals rather than the slightly
// older load reports, so that its numbers agree with each other.
func isCounted(l api.List[api.Session]) bool {
	return l.Totals != nil && !l.Gathering && !l.Renewing && l.Age == 0 && len(l.Missing) == 0
}

func names(all []api.Ref) []string {
	var out []string
	for _, r := range all {
		out = append(out, r.Name)
	}
	return out
}

// UserOf returns the display name of a session's user.
func (v *view) UserOf(s api.Session) string {
	if s.User == "" {
		return v.T("anonymous")
	}
	return s.User
}

// Rows returns the sessions to display. If the expanded session is not in the list, it is added at the top.
func (p *sessionsPage) Rows() []api.Session {
	if p.Open == nil {
		return p.Sessions
	}
	for _, s := range p.Sessions {
		if s.ID == p.Open.ID {
			return p.Sessions
		}
	}
	return append([]api.Session{*p.Open}, p.Sessions...)
}

// Why explains why the expanded session was placed on its engine.
func (p *sessionsPage) Why() string {
	switch s := p.Open; {
	case s.Placed != nil && s.Placed.Code == api.PlacedBest:
		return p.T("When the session started at %s, %d engines were available, and placement.strategy ranked "+
			"this one first.", p.When(s.Created), s.Placed.Engines)
	case s.Placed != nil:
		return sentence(s.Placed.Reason)
	case s.Moved != nil:
		return p.T("The session was moved from %s at %s: %s.", s.Moved.Node.Name, p.When(s.Moved.At), s.Moved.Reason)
	}
	return p.T("The session started on this node at %s.", p.When(p.Open.Created))
}

// StateText describes a value of api.SessionState.
func (p *sessionsPage) StateText(code string) string {
	return cmp.Or(map[string]string{
		api.StateSaved: p.T("saved"), api.StateNone: p.T("none reported by the engine"),
		api.StateIncomplete:  p.T("saved without some values"),
		api.StateUnsupported: p.T("not supported by the engine"), api.StateTooLarge: p.T("larger than 32 KiB"),
		api.StateFailed: p.T("the call to the engine failed"), api.StatePending: p.T("waiting for the next request"),
		api.StateRestored: p.T("restored"), api.StateNotFound: p.T("no saved state found"),
		api.StateRefused: p.T("refused by the engine"), api.StateDenied: p.T("not valid for this user"),
	}[code], code)
}

// SessionButtons returns the buttons for a session's row in a list.
func (v *view) SessionButtons(s api.Session) []button {
	return v.buttons(button{Name: v.T("End"), Href: at("sessions", s.ID, "end"), Needs: "operator", Class: "quiet"})
}

// OpenButtons returns the buttons for the expanded session.
func (p *sessionsPage) OpenButtons() []button {
	route := url.Values{"user": {p.Open.User}, "client": {p.Open.Client}, "document": p.Open.Documents[:min(1, len(p.Open.Documents))]}
	return p.buttons(
		button{Name: p.T("Test routing"), Href: at("route") + "?" + route.Encode(), Page: true},
		button{Name: p.T("Move to another node"), Href: at("sessions", p.Open.ID, "move"), Needs: "operator"},
		button{Name: p.T("End session"), Href: at("sessions", p.Open.ID, "end"), Needs: "operator", Class: "danger"},
	)
}

func moveSessionDialog(v *request) (*dialog, error) {
	s, err := v.api.Session(v.ctx(), v.r.PathValue("session"))
	if err != nil {
		return nil, err
	}
	to := []option{{"", v.T("choose automatically")}}
	for _, e := range v.enginesFor(s) {
		name := v.EngineName(e)
		to = append(to, option{name, name})
	}
	effect := v.T("The user's selections and unsaved work will be lost, because only the current engine has them. " +
		"The next request goes to the new engine.")
	if s.State.Saved() {
		effect = v.T("The session's saved state moves with it.")
	}
	return &dialog{
		Title: v.T("Move the session of %s off %s?", cmp.Or(s.User, s.Client, s.ID), s.Node.Name),
		Text: []string{
			effect,
			v.T("Moving the session interrupts %s and %s.", v.Count(s.WebSockets, "1 open WebSocket", "%s open WebSockets"),
				v.Count(s.InFlight, "1 request", "%s requests")),
		},
		Fields: []field{
			{Name: "to", Label: v.T("Move to"), Kind: "select", Options: to},
			{Name: "from", Kind: "hidden", Value: string(s.Engine)},
		},
		Command: command("usher", "session", "move", s.ID), Do: v.T("Move session"), Danger: !s.State.Saved(), Back: sessionAddress(s.ID),
	}, nil
}

func sessionAddress(id string) string {
	return at("sessions") + "?" + url.Values{"open": {id}}.Encode()
}

// enginesFor returns up to pageSize other engines that could accept the session now, best first.
func (v *request) enginesFor(s api.Session) []peer.EngineID {
	q := api.RouteQuery{User: s.User, Client: s.Client}
	if len(s.Documents) > 0 {
		q.Document = s.Documents[0]
	}
	r, err := v.api.ExplainRoute(v.ctx(), q, s.ID)
	if err != nil { // Offer no engines. The user can still choose automatic placement.
		return nil
	}
	var out []peer.EngineID
	for _, e := range r.Engines {
		if e.Verdict == api.RouteIn && e.Engine != s.Engine && len(out) < pageSize {
			out = append(out, e.Engine)
		}
	}
	return out
}

func moveSession(v *request, form url.Values) (*pageModel, error) {
	id := v.r.PathValue("session")
	_, err := v.api.MoveSession(v.ctx(), id, api.SessionMove{To: form.Get("to"), From: peer.EngineID(form.Get("from"))})
	return redirectTo(sessionAddress(id)), err
}

func endSessionDialog(v *request) (*dialog, error) {
	s, err := v.api.Session(v.ctx(), v.r.PathValue("session"))
	if err != nil {
		return nil, err
	}
	return &dialog{
		Title: v.T("End the session of %s?", cmp.Or(s.User, s.Client, s.ID)),
		Text: []string{v.T("Last seen: %s. Unsaved work will be lost. The user's next request starts a new session.",
			v.Ago(s.LastSeen))},
		Command: command("usher", "session", "close", s.ID), Do: v.T("End session"), Danger: true, Back: at("sessions"),
	}, nil
}

func endSession(v *request, _ url.Values) (*pageModel, error) {
	return redirectTo(at("sessions")), v.api.CloseSession(v.ctx(), v.r.PathValue("session"))
}

// EngineName formats an engine ID as NODE/ENGINE, using the node's name.
func (v *view) EngineName(id peer.EngineID) string {
	name, known := v.nodes[id.Node()]
	if !known {
		if n, err := v.api.Node(v.ctx(), string(id.Node())); err == nil { // on error, fall back to the ID
			name = n.Name
		}
		v.cacheNames(api.Ref{ID: id.Node(), Name: name})
	}
	if name != "" {
		return name + "/" + id.Name()
	}
	return string(id)
}

// cacheNames caches node names so that EngineName does not have to fetch them.
func (v *view) cacheNames(nodes ...api.Ref) {
	if v.nodes == nil {
		v.nodes = map[peer.ID]string{}
	}
	for _, n := range nodes {
		v.nodes[n.ID] = n.Name
	}
}
