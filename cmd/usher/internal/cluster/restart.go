package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	defaultComeback = 7 * time.Minute // the engine for apps may take six minutes to stop
	votersPatience  = time.Minute
)

func restartCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "restart", Usage: "drain and restart a node, or all nodes in turn", ArgsUsage: "NODE",
		Description: "The installed binary first checks each node's configuration. Each node then drains, waits for its task runs and open pages, " +
			"restarts its agent and its engine for apps, and returns to its previous state. The command stops at the first node " +
			"that does not come back healthy. If it is interrupted, the current node still restarts, and it names the rest. " +
			"The agents must run under systemd.",
		Flags: []cli.Flag{
			command.BoolFlag("all", "instead of NODE, restart the nodes that run an outdated binary or, if none does, all nodes"),
			command.BoolFlag("self", "instead of NODE, use the node that you are connected to, which is normally this machine"),
			command.BoolFlag("keep-apps", "keep deployed apps and their Shiny pages running; their engine restarts when it has no users"),
			command.DurationInRange(command.DurationFlag("deadline", "how long each node waits for its users; 30m by default"), maxDrain),
			command.DurationInRange(command.DurationFlag("total", "how long all nodes together wait for their users; each gets an equal "+
				"share of the time that is left"), maxDrain),
			command.DurationInRange(command.DurationFlag("healthy-within", "how long each node may take to come back; 7m by default"), maxDrain),
			command.BoolFlag("dry-run", "only list the upgrade steps that concern this cluster, and restart nothing"),
			command.YesFlag(),
		},
		Action: p.Action(command.Between(0, 1), nodeRestart),
	}
}

// restarted is what node restart prints as JSON for each node.
type restarted struct {
	Name         string     `json:"name"`
	Version      string     `json:"version"`
	State        peer.State `json:"state"`
	Disconnected int        `json:"disconnected"`
}

type restartResult struct {
	Nodes        []restarted `json:"nodes"`
	Disconnected int         `json:"disconnected"`
}

func nodeRestart(c *command.Call) error {
	all := c.CLI.Bool("all")
	if all && (c.CLI.Bool("self") || c.Arg(0) != "") {
		return command.Usage("omit one of them", "--all cannot be given with NODE or --self")
	}
	if c.CLI.Bool("dry-run") {
		if c.CLI.Bool("self") || c.Arg(0) != "" {
			return command.Usage("run usher node restart --all --dry-run", "--dry-run concerns the whole cluster, not one node")
		}
		return listUpgradeSteps(c)
	}

	var one api.Node
	if !all {
		name, err := nodeOrSelf(c)
		if err != nil {
			return err
		}
		if one, err = c.InvokeWith(c.API.Node, name); err != nil {
			return err
		}
	}
	targets, err := confirmRestarts(c, one.ID)
	if err != nil {
		return err
	}
	var done []restarted
	began := c.Now()
	for i, n := range targets {
		deadline := func() api.Duration { return restartDeadline(c, c.Now().Sub(began), len(targets)-i) }
		r, err := restartNode(c, n, deadline, fmt.Sprintf("[%d/%d] %s", i+1, len(targets), n.Name))
		if err != nil {
			return command.ExplainInterrupt(err, n.Name+" may still restart",
				howToContinue(targets[i+1:], c.CLI.Bool("keep-apps"))+"; usher node activate "+n.Name+" cancels its restart")
		}
		done = append(done, r)
	}
	return printRestarts(c, done)
}

// confirmRestarts checks the nodes, and returns those to restart once the user has agreed. only is the one to restart, or "" for all.
func confirmRestarts(c *command.Call, only peer.ID) ([]api.Node, error) {
	cluster, err := c.Invoke(c.API.Cluster)
	if err != nil {
		return nil, err
	}
	nodes, err := c.ListAll(c.API.Nodes)
	if err != nil {
		return nil, err
	}
	if cluster.FeatureLevel < fsm.StartLevel {
		return nil, belowStartLevel(cluster.FeatureLevel, nodes.Items)
	}

	targets, rises, err := planRestarts(c, nodes.Items, only, cluster.FeatureLevel)
	if err != nil {
		return nil, err
	} else if len(targets) == 0 {
		return nil, command.Failed("omit --address", "node %s is not in this cluster", only)
	}

	// The steps never refuse a restart, because an operator may have a reason to skip one, and scripts with --yes must keep working.
	if cluster.FeatureLevel < stepsLevel && (only == "" || rises) {
		var steps output.Printer
		checkUpgrade(c, cluster.FeatureLevel).print(&steps)
		fmt.Fprintln(c.Stderr, steps.String())
	}

	announceRestarts(c, targets)
	return targets, c.Confirm("%s", restartQuestion(targets, nodes.Items, rises))
}

// RestartAfter asks, makes a change that needs a restart, and then drains and restarts the node.
func RestartAfter(c *command.Call, node peer.ID, change func() error) error {
	targets, err := confirmRestarts(c, node)
	if err != nil {
		return err
	}
	if err := change(); err != nil {
		return err
	}

	n := targets[0]
	_, err = restartNode(c, n, func() api.Duration { return restartDeadline(c, 0, 1) }, n.Name)
	return command.ExplainInterrupt(err, n.Name+" may still restart", "usher node activate "+n.Name+" cancels its restart")
}

// belowStartLevel refuses a restart after which the node would serve no one, and says what may keep the cluster's feature level down.
func belowStartLevel(level uint32, nodes []api.Node) error {
	next := "upgrade to 0.12.0 first, or stop all agents and start them with this version; " +
		"if all nodes run 0.12.0 or later, usher status on the central node says what it waits for"
	if i := slices.IndexFunc(nodes, func(n api.Node) bool { return n.Status != peer.StatusAlive }); i >= 0 {
		next = fmt.Sprintf("node %s is down, so start it, or run usher node remove %[1]s", nodes[i].Name)
	}

	return command.Failed(next+"; nothing was restarted",
		"this version serves no users below feature level %d, and the cluster is at %d", fsm.StartLevel, level)
}

// announceRestarts warns of the open pages that the restarts end unless their users leave in time.
func announceRestarts(c *command.Call, targets []api.Node) {
	open, _ := c.ListAll(command.WithFilter(c.API.Sessions, api.SessionFilter{})) // An error only costs the warning.
	c.AnnounceEndingOf(slices.DeleteFunc(open.Items, func(s api.Session) bool {
		restarts := slices.ContainsFunc(targets, func(n api.Node) bool { return n.ID == s.Engine.Node() })
		resumes := c.CLI.Bool("keep-apps") && s.Engine.Name() == fsm.AppsEngine
		return !restarts || resumes
	}), true)
}

// howToContinue says how to restart the remaining nodes. Without a new binary, --all would begin with the first again.
func howToContinue(remaining []api.Node, keepApps bool) string {
	restart := "usher node restart "
	if keepApps {
		restart += "--keep-apps "
	}
	var commands []string
	for _, n := range remaining {
		commands = append(commands, restart+n.Name)
	}
	if len(commands) == 0 {
		return "no other node remains"
	}
	return "when it is back, continue with " + strings.Join(commands, " && ")
}

func printRestarts(c *command.Call, done []restarted) error {
	out := restartResult{Nodes: done}
	for _, r := range done {
		out.Disconnected += r.Disconnected
	}
	return c.Print(out, func(o *output.Printer) {
		o.Line("%s restarted; %s disconnected", output.Plural(len(done), "node"), output.Plural(out.Disconnected, "open page"))
	})
}

// planRestarts checks the nodes, and returns those to restart, in order. only is the one to restart, or "" for all. rises is true if the
// cluster's feature level will be higher afterward.
func planRestarts(c *command.Call, nodes []api.Node, only peer.ID, level uint32) (targets []api.Node, rises bool, err error) {
	g := c.NewProgress()
	defer g.Done()
	var outdated []api.Node
	rises, anyOutdated := true, false
	for _, n := range nodes {
		wanted := only == "" || only == n.ID
		if !wanted && !rises {
			continue
		}
		g.Show("checking %s", n.Name)
		installed, err := c.InvokeWith(c.API.Installation, string(n.ID))
		rises = rises && (err != nil && isRestarting(n) || installed.FeatureLevel > level && (wanted || !installed.Outdated))
		switch {
		case !wanted:
			continue
		case isRestarting(n): // an earlier call has checked it, and it may be down now
			targets, outdated, anyOutdated = append(targets, n), append(outdated, n), anyOutdated || installed.Outdated
			continue
		case command.IsCode(err, api.CodeUnreachable) && n.Status != peer.StatusAlive:
			return nil, false, command.NewFailure(command.ExitUnreachable, err,
				"start it, or run usher node remove "+n.Name+" if its machine is gone; nothing was restarted")
		case err != nil:
			return nil, false, err
		case installed.Problem != "":
			return nil, false, command.Failed("correct that and try again; nothing was restarted", "cannot restart %s: %s", n.Name, installed.Problem)
		}
		if err := checkEngines(n); err != nil {
			return nil, false, err
		}
		if targets = append(targets, n); installed.Outdated {
			outdated, anyOutdated = append(outdated, n), true
		}
	}
	if anyOutdated {
		targets = outdated
	}
	slices.SortStableFunc(targets, func(a, b api.Node) int { return cmp.Or(restartRank(a)-restartRank(b), cmp.Compare(a.Name, b.Name)) })
	return targets, rises && anyOutdated, nil
}

func isRestarting(n api.Node) bool { return n.Restart != nil && n.Restart.Automatic }

// restartRank puts a node that is already restarting first, and the central node last, so that the role moves only once.
func restartRank(n api.Node) int {
	switch {
	case isRestarting(n):
		return 0
	case n.Central:
		return 2
	}
	return 1
}

// unhealthyEngine returns an engine that keeps the node from returning after a restart, or nil.
func unhealthyEngine(n api.Node) *api.Engine {
	for _, e := range n.Engines {
		if e.Health != peer.Healthy && e.State != peer.StateDraining && !e.Shared {
			return &e
		}
	}
	return nil
}

func checkEngines(n api.Node) error {
	if e := unhealthyEngine(n); e != nil {
		return command.Failed(fmt.Sprintf("repair it, or exclude it with usher node drain %s --engine %s; nothing was restarted", n.Name, e.Name),
			"engine %s on %s is not healthy, so the node would not return after its restart", e.Name, n.Name)
	}
	return nil
}

func restartQuestion(targets, all []api.Node, rises bool) string {
	var names []string
	for _, n := range targets {
		names = append(names, n.Name)
	}
	question := "drain and restart " + strings.Join(names, ", then ")
	for _, n := range targets {
		if sole := soleApplications(n, all); len(sole) > 0 {
			question += ", interrupting " + strings.Join(sole, " and ") + ", which only " + n.Name + " serves"
		}
	}
	if rises {
		question += ", and raise the feature level, after which no node can return to the old version"
	}
	return question
}

// soleApplications returns the applications that n serves, and no other active node does.
func soleApplications(n api.Node, all []api.Node) (names []string) {
	for _, e := range n.Engines {
		if e.Shared && len(e.ReachedBy) != 1 { // Another node takes over, or the engine is down anyway.
			continue
		}
		serves := func(other api.Engine) bool { return other.Application == e.Application && other.Health == peer.Healthy }
		replaced := slices.ContainsFunc(all, func(other api.Node) bool {
			return other.ID != n.ID && other.State == peer.StateActive && slices.ContainsFunc(other.Engines, serves)
		})
		name := "application " + cmp.Or(e.Application, "default")
		if n.State == peer.StateActive && !replaced && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// pagesText names some of the open pages that a restart waits for. It knows only those of the node's own engines.
func pagesText(c *command.Call, n api.Node) string {
	const named = 3
	if door := n.Count.Door; door == nil || door.Wait == 0 || door.Streams == 0 {
		return ""
	}
	// Without the list, the progress only lacks the names.
	sessions, _ := c.InvokeWith(c.API.Sessions, api.SessionFilter{Node: string(n.ID)}, api.Stale())
	var pages []string
	for _, s := range sessions.Items {
		if len(pages) < named && s.WebSockets+s.InFlight > 0 {
			pages = append(pages, cmp.Or(s.User, s.Client)+" in "+s.Application)
		}
	}
	if len(pages) == 0 {
		return ""
	}
	return " (" + strings.Join(pages, ", ") + ")"
}

// awaitVoters waits until all voters are reachable, so that the cluster keeps its quorum while one restarts.
func awaitVoters(c *command.Call, label string) error {
	began := c.Now()
	return c.PollUntil(func(g *command.Progress) (bool, error) {
		s, err := c.Invoke(c.API.Status, api.Stale())
		switch {
		case err != nil || s.Quorum && s.Servers.Reachable == s.Servers.Voters:
			return true, err
		case c.Now().Sub(began) >= votersPatience:
			return false, command.Failed("start or remove the others, and run the command again",
				"%s was not restarted, because only %d of %d voters are reachable", label, s.Servers.Reachable, s.Servers.Voters)
		}
		g.Show("%s is waiting until all voters are reachable", label)
		return false, nil
	})
}

// restartDeadline returns how long the next node waits for its users, if the command has run for the time spent, and that node is the first
// of remaining.
func restartDeadline(c *command.Call, spent time.Duration, remaining int) api.Duration {
	each, total := c.CLI.Duration("deadline"), c.CLI.Duration("total")
	if total == 0 {
		return api.Duration(cmp.Or(each, api.DefaultRestartDeadline))
	}
	// The API takes zero for its default.
	share := max(((total - spent) / time.Duration(remaining)).Truncate(time.Second), time.Second)
	return api.Duration(min(share, cmp.Or(each, share)))
}

// restartNode restarts a node, or continues to watch its restart, until it has returned to its previous state.
func restartNode(c *command.Call, n api.Node, deadline func() api.Duration, label string) (_ restarted, err error) {
	keepApps := c.CLI.Bool("keep-apps")
	stillDrains := isRestarting(n) && n.Boot == n.Restart.Boot
	// An operator who has forgotten the flag interrupts the command, and repeats it with the flag.
	addsFlag := stillDrains && keepApps && !n.Restart.KeepApps
	if !isRestarting(n) || addsFlag {
		if err := awaitVoters(c, label); err != nil {
			return restarted{}, err
		}
		if err := checkSpare(c, n); err != nil { // Another voter may be about to reboot.
			return restarted{}, err
		}
		id := string(n.ID)
		n, err = c.Request(func(ctx context.Context) (api.Node, error) {
			return c.API.Restart(ctx, id, api.RestartSpec{Deadline: deadline(), KeepApps: keepApps})
		})
		if err != nil {
			return restarted{}, err
		}
		if n.Restart == nil {
			return restarted{}, changedMeanwhile(n)
		}
	}
	since, boot := n.Modified, n.Restart.Boot
	n, err = awaitComeback(c, n, label, boot, func(n api.Node) (bool, error) {
		switch {
		case n.Modified < since || n.Restart != nil:
			return false, nil
		case n.Boot <= boot:
			return false, changedMeanwhile(n)
		}
		return unhealthyEngine(n) == nil, nil
	})
	if err != nil {
		return restarted{}, err
	}
	installed, err := c.InvokeWith(c.API.Installation, string(n.ID))
	return reportRestart(c, n, label, installed.Disconnected), err
}

func changedMeanwhile(n api.Node) error {
	return command.Failed("see usher node show "+n.Name, "%s is %s: its state was changed before it had restarted", n.Name, n.State)
}

func reportRestart(c *command.Call, n api.Node, label string, pages int) restarted {
	g := c.NewProgress()
	defer g.Done()
	g.Show("%s is %s again and runs %s; %s disconnected", label, n.State, n.Version, output.Plural(pages, "open page"))
	return restarted{n.Name, n.Version, n.State, pages}
}

// awaitComeback shows the progress of a node that is running its start number boot, until back returns true. Errors of the API are
// expected, because the responding node may be the one that restarts.
func awaitComeback(c *command.Call, n api.Node, label string, boot uint64, back func(api.Node) (bool, error)) (api.Node, error) {
	limit, lastUp := cmp.Or(c.CLI.Duration("healthy-within"), defaultComeback), c.Now()
	err := c.PollUntil(func(g *command.Progress) (bool, error) {
		now, err := c.InvokeWith(c.API.Node, string(n.ID), api.Stale(), api.Counted())
		is := "is restarting"
		if err == nil {
			n = now
			if done, err := back(n); done || err != nil {
				return done, err
			}
			if n.Count != nil && n.Count.Obstacle != "" {
				return false, obstacleError(n)
			}
			if e := unhealthyEngine(n); n.Boot > boot && e != nil {
				is = "has started, and is waiting for its engine " + e.Name
			} else if n.Boot == boot && n.Count != nil {
				is, lastUp = "is draining: "+leftText(n.Count.Sessions, n.Runs)+doorText(n.Count)+pagesText(c, n), c.Now()
			}
		}
		if c.Now().Sub(lastUp) >= limit {
			return false, command.Failed("see journalctl -u usher and usher doctor on "+n.Name+"; then run the command again",
				"%s has not come back healthy within %s (it %s), so no further node was restarted", n.Name, output.Duration(limit), is)
		}
		g.Show("%s %s", label, is)
		return false, nil
	})
	return n, err
}

// checkUntilRestart returns an error if --until-restart conflicts with another flag, or if the cluster cannot spare the node.
func checkUntilRestart(c *command.Call) error {
	if c.CLI.Bool("then-standby") {
		return command.Usage("omit one of them", "--then-standby and --until-restart cannot both be given")
	}
	name, err := nodeOrSelf(c)
	if err != nil {
		return err
	}
	n, err := c.InvokeWith(c.API.Node, name)
	if err != nil {
		return err
	}
	return checkSpare(c, n)
}

// whyNeeded says why a restart of n would cost the cluster its quorum, or returns "". Among voters that have all been drained for a
// restart, the first may go ahead.
func whyNeeded(n api.Node, all []api.Node) string {
	var q placement.Quorum
	var away, links []string
	for _, o := range all {
		if !o.Voter {
			continue
		}
		q.Voters++

		goesFirst := o.Restart != nil && (n.Restart == nil || o.Modified < n.Modified)
		switch {
		case o.ID == n.ID:
			continue
		case o.Status != peer.StatusAlive || goesFirst:
			away = append(away, o.Name)
			continue
		}

		q.Up = append(q.Up, o.ID)
		for _, other := range o.CannotReach {
			q.Broken = append(q.Broken, [2]peer.ID{o.ID, other.ID})
			links = append(links, o.Name+" cannot reach "+other.Name)
		}
	}

	if !n.Voter || q.Voters <= 2 || q.Holds() { // With two voters, every restart costs the quorum.
		return ""
	}
	if len(away) > 0 {
		links = append(links, "these voters are down or have not finished a planned restart: "+strings.Join(away, ", "))
	}
	return "a restart of " + n.Name + " would cost the quorum, because " + strings.Join(links, ", and ")
}

// checkSpare returns an error if the cluster cannot do without a node that is about to be drained for a restart. With two
// voters, waiting would not help, so it only warns.
func checkSpare(c *command.Call, n api.Node) error {
	all, err := c.ListAll(c.API.Nodes)
	if why := whyNeeded(n, all.Items); why != "" {
		return command.Failed("run the command again when they are active and reach each other; "+n.Name+" is unchanged", "%s", why)
	}
	voters := slices.DeleteFunc(slices.Clone(all.Items), func(o api.Node) bool { return !o.Voter })
	if n.Voter && len(voters) <= 2 && len(all.Items) > 1 {
		fmt.Fprintf(c.Stderr, "warning: the cluster has no quorum while %s is down, so no task starts and nothing can be changed; "+
			"a third voter prevents that\n", n.Name)
	}
	return err
}

// thenText says what follows a node's drain.
func thenText(n api.Node) string {
	if n.Restart != nil {
		return string(n.Restart.Then) + ", after its restart"
	}
	return string(n.StateThen)
}
