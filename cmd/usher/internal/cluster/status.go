package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func statusCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "status", Usage: "show the state of the cluster",
		Description: "With --check, the exit code is 0 if the cluster has a quorum, and no critical warning that is neither silenced nor " +
			"acknowledged. It is 3 without a quorum, 4 if the agent does not respond, and otherwise 1.",
		Flags: []cli.Flag{
			command.BoolFlag("day", "show statistics for the last 24 hours instead"),
			command.BoolFlag("check", "only give the cluster's health, as the exit code"),
			command.DurationInRange(command.DurationFlag("wait", "like --check, but wait this long for health, and for an agent that "+
				"is starting"), maxDrain),
			command.BoolFlag("voters", "like --check, but require only a quorum in which all voters reach each other, "+
				"and no node awaits its vote"),
			command.IntFlag("nodes", "like --check, and also require at least N live nodes"),
		},
		Action: p.Action(command.Exactly(0), statusRun),
	}
}

func statusRun(c *command.Call) error {
	switch isCheck := c.CLI.Bool("check") || c.CLI.Bool("voters") || c.CLI.IsSet("wait") || c.CLI.IsSet("nodes"); {
	case c.CLI.IsSet("nodes") && c.CLI.Int("nodes") < 1:
		return command.Usage("give the number of nodes that the cluster should have", "--nodes must be at least 1")
	case isCheck && c.CLI.Bool("day"):
		return command.Usage("omit --day", "statistics are no part of a check")
	case isCheck:
		return checkHealth(c)
	case c.CLI.Bool("day"):
		return showStatistics(c, "")
	}

	s, err := c.Invoke(c.API.Status)
	if err != nil {
		return err
	}
	var nodes api.List[api.Node]
	var cluster api.Cluster
	var applications api.List[api.ApplicationStatus]
	if c.CLI.String("output") == command.FormatTable {
		list := c.API.Nodes
		if s.Stale { // the status request has just timed out waiting for a quorum, so do not wait again
			list = command.AllowStale(list)
		}
		if nodes, err = c.ListAll(list); err != nil {
			return err
		}
		// The status is useful without these, which a limited token may not read.
		cluster, _ = c.Invoke(c.API.Cluster, api.Stale())
		applications, _ = c.Invoke(c.API.ApplicationAccess, api.Stale())
	}
	return c.Print(s, func(o *output.Printer) {
		o.StaleNotice(s)
		o.Facts(
			"cluster", s.Cluster.Name,
			"central", output.RefName(s.Central, "none"),
			"voters", votersText(s.Servers),
			"survives", survivesText(s),
			"nodes", fmt.Sprintf("%d of %d alive", s.Counts.NodesAlive, s.Counts.Nodes),
			"engines", enginesText(s.Counts),
			"sessions", fmt.Sprint(s.Counts.Sessions),
			"tasks", taskCounts(s.Counts),
			"index", fmt.Sprint(s.Index),
			"asked", fmt.Sprintf("%s, usher %s, up %s", s.Node.Name, s.Version, output.Duration(c.Now().Sub(s.Started))),
			"door", s.Door,
			"level", featureLevel(cluster.FeatureLevel),
		)
		o.Line("")
		printApplications(o, applications.Items)
		printSites(o, s.Sites)
		printNodes(o, nodes.Items, false)
		printEdges(o, s.Edges)
		printWarnings(o, s)
	})
}

// survivesText says how many voters may fail. It returns "" without a quorum.
func survivesText(s api.Status) string {
	switch {
	case !s.Quorum:
		return ""
	case s.Servers.Survives == 0:
		return "no failure of a voter"
	}
	return "the failure of " + output.Plural(s.Servers.Survives, "voter")
}

// printWarnings prints the status's warnings with their severity.
func printWarnings(o *output.Printer, s api.Status) {
	critical := map[string]bool{}
	for _, w := range s.Alarms {
		critical[w.String()] = w.Severity == api.SeverityCritical
	}
	for _, text := range s.Warnings {
		if critical[text] {
			o.Line("critical warning: %s", text)
		} else {
			o.Line("warning: %s", text)
		}
	}
}

// featureLevel describes the cluster's feature level while it is below this program's, which is the case until an upgrade is
// complete. Otherwise it returns "".
func featureLevel(level uint32) string {
	if level == 0 || level >= fsm.FeatureLevel {
		return ""
	}
	return fmt.Sprintf("feature level %d; it rises to %d when all nodes run this version", level, fsm.FeatureLevel)
}

// maxStatusApplications limits the applications in the status, so that they do not push the nodes off the screen.
const maxStatusApplications = 10

func printApplications(o *output.Printer, all []api.ApplicationStatus) {
	var rows [][]string
	for _, a := range all {
		if a.Name != fsm.DefaultApplication || a.Engines > 0 {
			engines := fmt.Sprintf("%d/%d", a.Healthy, a.Engines)
			if a.Failing > 0 {
				engines += fmt.Sprintf(", %d failing", a.Failing)
			}
			rows = append(rows, []string{a.Name, addressOf(a, len(all)), cmp.Or(output.Audience(a.OpenTo), a.Access), engines, fmt.Sprint(a.Sessions)})
		}
	}
	if len(rows) == 0 {
		return
	}
	o.Table([]string{"APPLICATION", "ADDRESS", "ACCESS", "ENGINES", "SESSIONS"}, rows[:min(len(rows), maxStatusApplications)])
	if len(rows) > maxStatusApplications {
		o.Line("usher application list shows all %d", len(rows))
	}
	o.Line("")
}

// addressOf returns where users open one of count applications.
func addressOf(a api.ApplicationStatus, count int) string {
	switch {
	case a.Name != fsm.DefaultApplication:
		return a.URL
	case count == 1:
		return "any host name"
	}
	return "any other host name"
}

func printEdges(o *output.Printer, all []api.Edge) {
	var rows [][]string
	for _, e := range all {
		rows = append(rows, []string{e.Address, strings.Join(e.Connected, ", "), strings.Join(e.Disconnected, ", ")})
	}
	if len(rows) > 0 {
		o.Line("")
		o.Table([]string{"EDGE", "CONNECTED", "DISCONNECTED"}, rows)
	}
}

func printSites(o *output.Printer, sites []api.Site) {
	if len(sites) == 0 {
		return
	}
	var rows [][]string
	for _, s := range sites {
		rows = append(rows, []string{s.Label(), fmt.Sprintf("%d/%d", s.NodesAlive, s.Nodes), fmt.Sprint(s.Voters), fmt.Sprint(s.Sessions)})
	}
	o.Table([]string{"SITE", "NODES ALIVE", "VOTERS", "SESSIONS"}, rows)
	o.Line("")
}

func taskCounts(n api.Counts) string {
	if n.TasksUnknown {
		return "not known until there is a quorum"
	}
	text := fmt.Sprint(n.Tasks)
	if n.Running > 0 {
		text += fmt.Sprintf(", %d running", n.Running)
	}
	if n.TasksPaused > 0 {
		text += fmt.Sprintf(", %d paused", n.TasksPaused)
	}
	return text
}

// maxBars is the number of bars in the statistics table. For a whole day, each covers 30 minutes.
const maxBars = 48

// barsOf returns the filter that spreads the minutes of a young cluster, or else the whole day, over the bars.
func barsOf(minutes api.Figures, node string) api.FiguresFilter {
	first := slices.IndexFunc(minutes.Nodes, output.IsKnown)
	if first <= 0 {
		return api.FiguresFilter{Node: node, Step: api.Duration(24 * time.Hour / maxBars)}
	}
	step := time.Duration((len(minutes.Nodes)-first+maxBars-1)/maxBars) * time.Minute
	since := minutes.From.Add(time.Duration(first) * time.Minute)
	return api.FiguresFilter{Node: node, Since: since.UTC().Format(time.RFC3339), Step: api.Duration(step)}
}

// showStatistics prints the statistics of the last 24 hours for a node, or for the cluster if node is "". JSON output has one value per
// minute.
func showStatistics(c *command.Call, node string) error {
	minutes, err := c.InvokeWith(c.API.Figures, api.FiguresFilter{Node: node})
	var merged api.Figures
	if err == nil && c.CLI.String("output") == command.FormatTable {
		merged, err = c.InvokeWith(c.API.Figures, barsOf(minutes, node))
	}
	if err != nil {
		return err
	}
	return c.Print(minutes, func(o *output.Printer) { printStatistics(o, merged, minutes) })
}

// printStatistics prints the statistics table. f has one value per bar, and m has one per minute. The lowest, highest and last values come
// from m, because a bar keeps only one extreme of its minutes. Requests and failures are sums, so their values are per bar.
func printStatistics(o *output.Printer, f, m api.Figures) {
	if !slices.ContainsFunc(f.Nodes, output.IsKnown) {
		o.Line("no statistics yet; the first ones appear after a minute or two")
		return
	}
	number := func(n int) string { return fmt.Sprint(n) }
	millis := func(n int) string { return fmt.Sprintf("%d ms", n) }
	var rows [][]string
	for _, r := range []struct {
		name         string
		bars, values []int
		text         func(int) string
	}{
		{"sessions", f.Sessions, m.Sessions, number},
		{"users", f.Users, m.Users, number},
		{"requests", f.Requests, f.Requests, number},
		{"failed requests", f.Failures, f.Failures, number},
		{"half answered in", f.AnswerP50, m.AnswerP50, millis},
		{"95% answered in", f.AnswerP95, m.AnswerP95, millis},
		{"cpu", f.CPU, m.CPU, output.Percent},
		{"memory", f.Memory, m.Memory, output.Percent},
		{"runs of tasks", f.Running, m.Running, number},
		{"failed runs", f.Failed, f.Failed, number},
		{"nodes alive", f.Nodes, m.Nodes, number},
	} {
		known := slices.DeleteFunc(slices.Clone(r.values), func(n int) bool { return !output.IsKnown(n) })
		if len(known) == 0 || len(r.bars) == 0 {
			continue
		}
		rows = append(rows, []string{
			r.name, output.Bars(r.bars), r.text(slices.Min(known)), r.text(slices.Max(known)), r.text(known[len(known)-1]),
		})
	}
	if f.Node != nil {
		// Omit the last row, "nodes alive", which says nothing about a single node.
		rows = rows[:len(rows)-1]
	}
	period := "LAST 24 HOURS"
	if f.From.Sub(m.From) >= time.Hour {
		period = "SINCE " + f.From.UTC().Format("15:04Z")
	}
	o.Table([]string{"FIGURE", period, "LOWEST", "HIGHEST", "LAST"}, rows)
	o.Line("\nEach bar covers %s. The last one ends at %s.", output.Duration(f.Step.D()),
		output.Time(f.From.Add(f.Step.D()*time.Duration(len(f.Nodes)))))
	if len(f.Absences) > 0 {
		o.Line("")
		printAbsences(o, f.Absences)
	}
}

func printAbsences(o *output.Printer, all []api.Absence) {
	var rows [][]string
	for _, a := range all {
		lasted, how := "until now", "did not answer"
		if !a.Until.IsZero() {
			lasted = output.Duration(a.Until.Sub(a.From).Round(time.Second))
		}
		if a.Stopped {
			how = "was stopped"
		}
		rows = append(rows, []string{a.Node.Name, output.Time(a.From), lasted, how})
	}
	o.Table([]string{"AWAY", "FROM", "FOR", "WHY"}, rows)
}
