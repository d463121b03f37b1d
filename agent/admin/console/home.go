package console

import (
	"html/template"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// homePage is the dashboard. It shows whether the cluster is serving users and what needs attention.
type homePage struct {
	*view
	Todo  []alarm
	Day   *day // nil if there are no statistics
	Nodes []api.Node
	All   bool // whether Nodes contains every node

	Applications []api.ApplicationStatus

	Running []api.Occurrence
	Next    []api.Task // the tasks that are due next

	Changes []api.Audit
	License *api.License // nil if users need no seats
}

// Limits on the number of items on the home page.
const (
	homeAlarms       = 5
	homeNodes        = 12 // larger clusters show only unreachable nodes and the three busiest
	homeTasks        = 5
	homeApplications = 6
	homeTimes        = 6 // upcoming runs per task in the chart
	homeChanges      = 5

	homeChangeText = 80 // bytes; longer values appear only in the audit log
)

func home(v *request) (*pageModel, error) {
	switch {
	case v.Query("login") != "": // the URL that usher login prints
		return redirectTo(at("terminal") + "?" + v.r.URL.RawQuery), nil
	case v.Scoped():
		return redirectTo(at("tasks")), nil
	case v.NoQuorum():
		return noQuorumHome(v)
	}
	p := &homePage{view: &v.view}
	for _, w := range v.Alarms[:min(len(v.Alarms), homeAlarms)] {
		p.Todo = append(p.Todo, v.alarm(w))
	}
	for _, load := range []func() error{p.loadApplications, p.loadNodes, p.loadTasks, p.loadChanges, p.loadLicense} {
		if err := load(); err != nil {
			return nil, err
		}
	}
	var err error
	if p.Day, err = v.loadChart(api.FiguresFilter{}, p.Next); err != nil {
		return nil, err
	}
	return &pageModel{Title: v.headline(), Lead: v.healthSummary(), Parts: []string{"home-todo", "day", "home"}, Data: p}, nil
}

// headline returns the page's headline: whether users are being served, and the number of problems.
func (v *request) headline() string {
	needs := v.T("No problems.")
	if n := len(v.Alarms); n > 0 {
		needs = v.needs(n) + "."
	}
	if u := v.Cluster.NewUsers; u != nil && !u.Admitted {
		// A cluster that only schedules tasks admits no one, and has no warning about that.
		if len(v.Alarms) == 0 && v.Cluster.Counts.Engines == 0 {
			return needs
		}
		if some := v.refusingApplications(); some != "" {
			return some + " " + needs
		}
		if v.Cluster.Counts.Sessions == 0 {
			return v.T("New sessions are being refused.") + " " + needs
		}
		return v.T("New sessions are being refused; open sessions continue.") + " " + needs
	}
	return v.T("The cluster is serving users.") + " " + needs
}

// refusingApplications returns a sentence that names the applications that refuse new sessions, or "" if no other one admits users.
func (v *request) refusingApplications() string {
	all, _ := v.api.ApplicationStatus(v.ctx()) // Without the list, the headline reports the worse case.
	var refusing []string
	others := false
	for _, a := range all.Items {
		named := slices.ContainsFunc(v.Cluster.NewUsers.Refused, func(r api.Refusal) bool { return slices.Contains(r.Applications, a.Name) })
		if named {
			refusing = append(refusing, a.Name)
		}
		others = others || !named && a.Healthy+a.Failing > 0
	}
	switch {
	case len(refusing) == 0 || !others:
		return ""
	case len(refusing) == 1:
		return v.T("The application %s is refusing new sessions.", refusing[0])
	}
	return v.T("These applications are refusing new sessions: %s.", v.Some(refusing))
}

// needs returns the text for n problems. Small numbers are spelled out.
func (v *request) needs(n int) string {
	words := []string{
		"", v.T("One problem needs attention"), v.T("Two problems need attention"), v.T("Three problems need attention"),
		v.T("Four problems need attention"), v.T("Five problems need attention"),
	}
	if n < len(words) {
		return words[n]
	}
	return v.T("%s problems need attention", v.Number(n))
}

// healthSummary summarizes the health of the voters and engines, and names the central node.
func (v *request) healthSummary() string {
	s, c := v.Cluster.Servers, v.Cluster.Counts
	var out []string
	switch {
	case s.Voters == 1:
		out = append(out, v.T("The cluster has a single voter."))
	case s.Reachable == s.Voters:
		out = append(out, v.T("All %d voters are reachable.", s.Voters))
	default:
		out = append(out, v.T("%d of %d voters are reachable.", s.Reachable, s.Voters))
	}
	switch {
	case c.Engines == 0:
		out = append(out, v.T("No engines are configured."))
	case c.EnginesHealthy < c.Engines || c.EnginesFailing > 0:
		out = append(out, v.T("%d of %d engines are healthy.", c.EnginesHealthy-c.EnginesFailing, c.Engines))
	default:
		out = append(out, v.Count(c.Engines, "The engine is healthy.", "All %s engines are healthy."))
	}
	if v.Cluster.Central != nil {
		out = append(out, v.T("%s is the central node.", v.Cluster.Central.Name))
	}
	return strings.Join(out, " ")
}

func (p *homePage) loadApplications() error {
	all, err := p.api.ApplicationStatus(p.ctx())
	used := slices.DeleteFunc(all.Items, func(a api.ApplicationStatus) bool { return a.Name == fsm.DefaultApplication && a.Engines == 0 })
	if len(used) > homeApplications { // the list is cut, so those with unhealthy or failing engines come first
		unwell := func(a api.ApplicationStatus) int { return a.Engines - a.Healthy }
		slices.SortStableFunc(used, func(a, b api.ApplicationStatus) int { return unwell(b) - unwell(a) })
	}
	p.Applications = used[:min(len(used), homeApplications)]
	return err
}

// AddressOf returns where users open an application. Only a web address becomes a link.
func (p *homePage) AddressOf(a api.ApplicationStatus) cell {
	switch {
	case strings.HasPrefix(a.URL, "http://"), strings.HasPrefix(a.URL, "https://"):
		return cell{Text: strings.TrimSuffix(a.URL, "/"), Href: a.URL}
	case a.Name != fsm.DefaultApplication:
		return cell{}
	case len(p.Applications) == 1:
		return cell{Text: p.T("any host name")}
	}
	return cell{Text: p.T("any other host name")}
}

func (p *homePage) loadNodes() error {
	if p.All = p.Cluster.Counts.Nodes <= homeNodes; p.All {
		all, err := p.api.Nodes(p.ctx(), api.Page(homeNodes, ""), api.WithDay())
		p.Nodes = all.Items
		return err
	}
	away, err := p.api.Nodes(p.ctx(), api.InState("away"), api.Page(homeTasks, ""))
	if err != nil {
		return err
	}
	busy, err := p.api.Nodes(p.ctx(), api.Sort("-sessions"), api.Page(3, ""), api.WithDay())
	p.Nodes = slices.Concat(away.Items, busy.Items)
	return err
}

// Spread draws a histogram of the nodes by CPU usage. It is empty for a small cluster.
func (p *homePage) Spread() template.HTML {
	all := p.Cluster.NodesByCPU
	if len(all) == 0 {
		return ""
	}
	each, labels := 100/len(all), make([]string, len(all))
	for i, n := range all {
		labels[i] = p.T("%s from %d %%", p.Number(n), i*each)
	}
	return spread(p.T("Nodes by CPU")+": "+strings.Join(labels, ", "), all)
}

func (p *homePage) loadTasks() error {
	running, err := p.api.Occurrences(p.ctx(), api.OccurrenceFilter{State: "claimed,started"}, api.Page(homeTasks, ""))
	if err != nil {
		return err
	}
	p.Running = running.Items
	next, err := p.api.Tasks(p.ctx(), api.Sort("next"), api.Page(homeTasks, ""), api.NextTimes(homeTimes), api.LastRuns(homeTasks))
	p.Next = slices.DeleteFunc(next.Items, func(t api.Task) bool { return len(t.Next) == 0 })
	return err
}

func (p *homePage) loadChanges() error {
	if !p.May("operator") {
		return nil
	}
	all, err := p.api.Audit(p.ctx(), api.AuditFilter{}, api.Page(homeChanges, ""))
	p.Changes = all.Items
	for _, a := range p.Changes {
		for i := range a.Changes {
			if c := &a.Changes[i]; len(c.Before)+len(c.After) > homeChangeText {
				c.Before, c.After = "", p.T("changed")
			}
		}
	}
	return err
}

func (p *homePage) loadLicense() error {
	l, err := p.api.License(p.ctx())
	if err == nil && l.Limited {
		p.License = &l
	}
	return err
}

// quorumPage replaces the home page while the cluster has no quorum. It shows what still works and what is suspended.
type quorumPage struct {
	*view
	Servers []api.Node // the voters, unreachable ones first
	Must    int
}

func noQuorumHome(v *request) (*pageModel, error) {
	all, err := v.api.Nodes(v.ctx(), api.Page(api.MaxPage, ""))
	if err != nil {
		return nil, err
	}
	p := &quorumPage{view: &v.view, Must: v.Cluster.Servers.Voters/2 + 1}
	for _, n := range all.Items {
		if n.Voter {
			p.Servers = append(p.Servers, n)
		}
	}
	slices.SortStableFunc(p.Servers, func(a, b api.Node) int {
		return b2i(a.Status == peer.StatusAlive) - b2i(b.Status == peer.StatusAlive)
	})
	title := v.T("The cluster is serving users, but it is read-only.")
	if u := v.Cluster.NewUsers; u != nil && !u.Admitted {
		title = v.T("The cluster is read-only and is refusing new sessions.")
		if some := v.refusingApplications(); some != "" {
			title = v.T("The cluster is read-only.") + " " + some
		}
	}
	return &pageModel{
		Title: title, Lead: v.T("This is the last state known to %s, as of %s. "+
			"The page updates automatically when the quorum is restored.", v.Cluster.Node.Name, v.Second(v.AsOf())),
		Parts: []string{"no-majority"}, Data: p,
	}, nil
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}
