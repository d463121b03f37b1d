package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (p *program) nodeCommand() *cli.Command {
	reason := stringFlag("reason", "TEXT", "reason to record with the change")
	engine := stringFlag("engine", "ENGINE", "only this engine of the node")
	self := boolFlag("self", "instead of NODE, use the node that you are connected to, which is normally this machine")
	return &cli.Command{
		Name: "node", Usage: "list, change, drain and remove nodes",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "list the nodes", Action: p.action(exactly(0), (*call).nodeList)},
			{Name: "show", Usage: "show one node with its engines", ArgsUsage: "NODE",
				Flags:  []cli.Flag{boolFlag("day", "show the node's statistics for the last 24 hours instead")},
				Action: p.action(exactly(1), (*call).nodeShow)},
			{
				Name: "set", Usage: "change a node's weight, priority, tags or public name", ArgsUsage: "NODE",
				Flags: []cli.Flag{
					inRange(intFlag("weight", "share of new sessions, 1 to 1000; 100 is normal"), 1, 1000),
					inRange(intFlag("priority", "order of activation from standby, 0 to 1000; lower numbers go first"), 0, 1000),
					stringFlag("tags", "A,B", `tags for tasks; "" removes all`),
					stringFlag("public-name", "NAME", `host name at which users reach the node's door; "" removes it`),
					stringFlag("engine", "ENGINE", "set the weight of this engine relative to the node's other engines"),
				},
				Action: p.action(exactly(1), (*call).nodeSet),
			},
			{
				Name: "drain", Usage: "stop sending new sessions and tasks to a node", ArgsUsage: "NODE",
				Description: "Waits until all sessions and task runs on the node have ended, and shows how many remain. The command " +
					"fails if the node does not respond: its sessions may be lost, or it may only be unreachable.",
				Flags: []cli.Flag{
					durationInRange(durationFlag("deadline", "after this time, move the remaining sessions and stop waiting for task runs; at most 720h, and no limit by default"), maxDrain), reason, detachFlag(), self,
					engine, boolFlag("then-standby", "put the node on standby when it is drained, whether this command waits or not"),
				},
				Action: p.action(between(0, 1), (*call).nodeDrain),
			},
			{
				Name: "activate", Usage: "send new sessions to a node again", ArgsUsage: "NODE", Flags: []cli.Flag{reason, self, engine},
				Action: p.action(between(0, 1), func(c *call) error {
					if c.cli.IsSet("engine") {
						return c.engineState(c.api.ActivateEngine)
					}
					return c.nodeState(c.api.Activate)
				}),
			},
			{
				Name: "standby", Usage: "put a node on standby until it is activated", ArgsUsage: "NODE", Flags: []cli.Flag{reason, self},
				Action: p.action(between(0, 1), func(c *call) error { return c.nodeState(c.api.Standby) }),
			},
			{
				Name: "log", Usage: "print the last lines of a node's log", ArgsUsage: "NODE",
				Description: "Works from any node. Secrets are removed, and the audit log records who read the log.",
				Flags: []cli.Flag{
					stringFlag("level", "LEVEL", "minimum severity: debug, info, warn or error"),
					stringFlag("search", "TEXT", "only lines that contain all of these words, ignoring case"),
					stringFlag("since", "TIME", "only lines after this time (such as 2030-01-31T06:00:00Z) or this long ago (such as 24h)"),
					inRange(withDefaultInt(intFlag("lines", "print at most the last N lines, 1 to 2000"), 200), 1, 2000),
				},
				Action: p.action(exactly(1), (*call).nodeLog),
			},
			{
				Name: "doctor", Usage: "diagnose problems with a node remotely", ArgsUsage: "NODE",
				Description: "Asks that node's agent to run the checks of usher doctor.",
				Action:      p.action(exactly(1), (*call).nodeDoctor),
			},
			{
				Name: "remove", Usage: "remove a node from the cluster permanently", ArgsUsage: "NODE",
				Description: "The node does not need to be up: you can remove a failed node without --force as long as a majority of " +
					"the voters is up. Its sessions are lost, and their users get new sessions on other nodes with their next " +
					"request. The node can never return with the same identity, but after usher leave --purge the machine can " +
					"join again with a new one. Removing a node requires a quorum. If there is none, restart the voters or, if " +
					"most of them are permanently lost, run usher recover on a survivor.",
				Flags:  []cli.Flag{boolFlag("force", "remove the node even if the cluster would lose its quorum; nothing can then be changed until the other voters return"), yesFlag()},
				Action: p.action(exactly(1), (*call).nodeRemove),
			},
		},
	}
}

// maxDrain is the longest deadline that the cluster accepts.
const maxDrain = 30 * 24 * time.Hour

// nodeOrSelf returns the NODE argument or, with --self, the ID of the responding node.
func (c *call) nodeOrSelf() (string, error) {
	if !c.cli.Bool("self") {
		return c.arg(0), exactly(1).check(c.cli)
	}
	if name := c.arg(0); name != "" {
		return "", usage("omit one of them", "NODE (%s) and --self cannot both be given", name)
	}
	s, err := invoke(c, c.api.Status, api.Stale())
	return string(s.Node.ID), err
}

func (c *call) nodeList() error {
	l, err := listAll(c, c.api.Nodes)
	if err != nil {
		return err
	}
	return c.printState(l, l.Meta, func(o *printer) {
		o.nodes(l.Items)
	})
}

// nodes prints the table of nodes, and marks the responding node with an asterisk.
func (o *printer) nodes(all []api.Node) {
	var rows [][]string
	for _, n := range all {
		name := n.Name
		if n.Self {
			name += " *"
		}
		healthy := 0
		var loads []string
		for _, e := range n.Engines {
			if e.Health == peer.Healthy {
				healthy++
			}
			if load := usageText(e.Usage); load != "" && len(n.Engines) > 1 {
				loads = append(loads, e.Name+" "+load)
			} else if load != "" {
				loads = append(loads, load)
			}
		}
		rows = append(rows, []string{
			name, n.ID.Short(), string(n.Status), string(n.State), nodeRoles(n), fmt.Sprintf("%d/%d", healthy, len(n.Engines)),
			fmt.Sprint(n.Load.Sessions), nodeLoad(n), n.Door, n.ClusterAddr, strings.Join(loads, ", "),
		})
	}
	o.table([]string{"NAME", "ID", "STATUS", "STATE", "ROLE", "ENGINES", "SESSIONS", "CPU", "DOOR", "CLUSTER PORT", "LOAD"}, rows)
}

// usageText formats an engine's load and the signal that determined it. It returns "" if the load is unknown.
func usageText(u api.Usage) string {
	switch {
	case u.Signal == "":
		return ""
	case u.Saturated:
		return fmt.Sprintf("saturated (%s)", u.Signal)
	}
	return fmt.Sprintf("%s (%s)", percent(u.Permille), u.Signal)
}

func nodeRoles(n api.Node) string {
	switch {
	case n.Central:
		return "central"
	case n.Voter:
		return "voter"
	}
	return string(n.Class)
}

func nodeLoad(n api.Node) string {
	if n.Load.ReportAge == 0 || n.Status == peer.StatusFailed || n.Status == peer.StatusLeft {
		return ""
	}
	return percent(n.Load.CPUPermille)
}

func (c *call) nodeShow() error {
	if c.cli.Bool("day") {
		return c.showStatistics(c.arg(0))
	}
	n, err := invokeWith(c, c.api.Node, c.arg(0))
	if err != nil {
		return err
	}
	return c.nodePrint(n)
}

func (c *call) nodePrint(n api.Node) error {
	return c.printState(n, n.Meta, func(o *printer) {
		o.facts(
			"name", n.Name,
			"id", string(n.ID),
			"status", string(n.Status),
			"since", c.relativeTime(n.Since),
			"state", string(n.State),
			"until", c.relativeTime(n.StateUntil),
			"then", string(n.StateThen),
			"reason", n.StateReason,
			"role", nodeRoles(n),
			"door", n.Door,
			"public name", n.PublicName,
			"cluster port", n.ClusterAddr,
			"version", n.Version,
			"starts", fmt.Sprint(n.Boot),
			"joined", c.relativeTime(n.Joined),
			"weight", fmt.Sprint(n.Weight),
			"priority", fmt.Sprint(n.Priority),
			"tags", strings.Join(n.Tags, ","),
			"programs", strings.Join(n.Programs, ","),
			"runs", strings.Join(n.Runs, ", "),
			"cpu", nodeLoad(n),
			"memory", memory(n.Load),
		)
		if len(n.Engines) > 0 {
			o.line("")
			o.engines(n.Engines)
		}
	})
}

func memory(l api.NodeLoad) string {
	if l.MemTotalBytes == 0 {
		return ""
	}
	return bytesText(l.MemFreeBytes) + " free of " + bytesText(l.MemTotalBytes)
}

func (o *printer) engines(all []api.Engine) {
	var rows [][]string
	for _, e := range all {
		load := usageText(e.Usage)
		if load == "" && e.LoadPermille != nil { // older agents report only LoadPermille
			load = percent(*e.LoadPermille)
		}
		health := string(e.Health)
		if e.State == peer.StateDraining {
			health += ", draining"
		}
		rows = append(rows, []string{
			e.Name, health, fmt.Sprint(e.Sessions), fmt.Sprint(e.InFlight), load, strings.Join(e.Documents, " "), e.Error,
		})
	}
	o.table([]string{"ENGINE", "HEALTH", "SESSIONS", "IN FLIGHT", "LOAD", "DOCUMENTS", "ERROR"}, rows)
}

func (c *call) nodeSet() error {
	if c.cli.IsSet("engine") {
		return c.engineSet()
	}
	var u api.NodeUpdate
	if c.cli.IsSet("weight") {
		n := c.cli.Int("weight")
		u.Weight = &n
	}
	if c.cli.IsSet("priority") {
		n := c.cli.Int("priority")
		u.Priority = &n
	}
	if c.cli.IsSet("tags") {
		tags := words(c.cli.String("tags"))
		u.Tags = &tags
	}
	if c.cli.IsSet("public-name") {
		name := c.cli.String("public-name")
		u.PublicName = &name
	}
	if u == (api.NodeUpdate{}) {
		return usage("add --weight, --priority, --tags or --public-name", "there is nothing to set")
	}
	n, err := callAPI(c, func(ctx context.Context) (api.Node, error) { return c.api.UpdateNode(ctx, c.arg(0), u) })
	if err != nil {
		return err
	}
	return c.nodePrint(n)
}

// words splits a comma-separated list.
func words(s string) []string {
	return strings.FieldsFunc(s, func(r rune) bool { return r == ',' || r == ' ' })
}

type stateFunc func(context.Context, string, api.StateChange, ...api.Option) (api.Node, error)

func (c *call) nodeState(set stateFunc) error {
	name, err := c.nodeOrSelf()
	if err != nil {
		return err
	}
	n, err := callAPI(c, func(ctx context.Context) (api.Node, error) {
		return set(ctx, name, api.StateChange{Reason: c.cli.String("reason"), Deadline: api.Duration(c.cli.Duration("deadline"))})
	})
	if err != nil {
		return err
	}
	return c.printResult(n, func(o *printer) { o.line("%s is %s", n.Name, string(n.State)) })
}

func (c *call) nodeRemove() error {
	n, err := invokeWith(c, c.api.Node, c.arg(0))
	if err != nil {
		return err
	}
	if err := c.confirm("%s%s", removalQuestion(n, c.cli.Bool("force")), c.signOutWarning()); err != nil {
		return err
	}
	_, err = callAPI(c, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, c.api.RemoveNode(ctx, string(n.ID), c.cli.Bool("force"))
	})
	if isCode(err, api.CodeNoQuorum) {
		return newFailure(exitNoQuorum, err, noQuorumAdvice(c.cli.Bool("force")))
	}
	if err != nil {
		return err
	}
	return c.printResult(n, func(o *printer) {
		o.line("%s (%s) is removed", n.Name, string(n.ID))
		o.line("its sessions are lost: their users get new ones on other nodes with their next request")
		o.line("next: the node can never return with this identity; to reuse the machine, run usher leave --purge on it, then usher " +
			"join with a new join token")
	})
}

// removalQuestion returns the confirmation question for removing a node, which states the consequences.
func removalQuestion(n api.Node, force bool) string {
	what := "its sessions are already lost"
	if n.Status == peer.StatusAlive {
		what = "its " + plural(n.Load.Sessions, "session") + " will end, its agent will stop"
	}
	q := fmt.Sprintf("remove node %s (%s, %s) from the cluster permanently: %s, and it can never return with this identity", n.Name, n.ID.Short(), n.Status, what)
	if force && n.Voter {
		q += "; with --force the cluster may lose its quorum, and then nothing can be changed until the other voters return"
	}
	return q
}

// signOutWarning returns a warning that removing a node signs everyone out, for the confirmation question. It returns "" if sign-in is
// not configured, or if the setting cannot be read.
func (c *call) signOutWarning() string {
	if c.cli.Bool("yes") {
		return ""
	}
	s, _ := invokeWith(c, c.api.Setting, "sign_in.provider", api.Stale())
	if s.Value == "" {
		return ""
	}
	return "; all users and administrators will have to sign in again, because the node knows the sign-in keys"
}

// noQuorumAdvice returns the next step if a node cannot be removed without a quorum.
func noQuorumAdvice(force bool) string {
	next := "start the missing voters, which usher status lists; if most of the voters and their disks are permanently lost, run " +
		"usher recover on a survivor"
	if force {
		next = "--force does not help without a quorum; " + next
	}
	return next
}

// maxSilentPolls is the number of consecutive polls for which a draining node may fail to respond. If gossip reports the node as
// lost, the wait ends sooner.
const maxSilentPolls = 15

func (c *call) nodeDrain() error {
	if c.cli.IsSet("engine") {
		return c.engineDrain()
	}
	after := c.cli.Bool("then-standby")
	drain := c.api.Drain
	if after {
		drain = func(ctx context.Context, node string, s api.StateChange, opts ...api.Option) (api.Node, error) {
			s.Then = peer.StateStandby
			return c.api.Drain(ctx, node, s, opts...)
		}
	}
	if c.cli.Bool("detach") {
		return c.nodeState(drain)
	}
	name, err := c.nodeOrSelf()
	if err != nil {
		return err
	}
	n, err := callAPI(c, func(ctx context.Context) (api.Node, error) {
		return drain(ctx, name, api.StateChange{Reason: c.cli.String("reason"), Deadline: api.Duration(c.cli.Duration("deadline"))})
	})
	if err != nil {
		return err
	}
	d, began, drained := drainProgress{since: n.Modified}, c.now(), n.Name
	if after {
		if d.then = n.StateThen; d.then == "" {
			return failed("upgrade usher on every node", "%s is draining, but the responding node is too old to support --then-standby", n.Name)
		}
	}
	err = c.pollUntil(func(g *progress) (bool, error) {
		if n, err = invokeWith(c, c.api.Node, string(n.ID), api.Stale(), api.Counted()); err != nil {
			return false, err
		}
		deadline := c.cli.Duration("deadline")
		d.overdue = deadline > 0 && c.now().Sub(began) >= deadline
		over, is, err := d.check(n)
		if err == nil {
			g.show("%s %s, %s", n.Name, is, formatDuration(c.now().Sub(began)))
		}
		return over, err
	})
	if err != nil {
		return explainInterrupt(err, drained+" is still draining", "usher node show "+drained+" shows the remaining sessions; usher node activate "+drained+" cancels the drain")
	}
	is := ""
	if n.State != peer.StateDraining { // on standby, either as requested or because another node has replaced it
		is = ", and is on " + string(n.State) + " now"
	}
	return c.printResult(n, func(o *printer) {
		o.line("%s is drained after %s: no session is left%s", n.Name, formatDuration(c.now().Sub(began).Round(time.Second)), is)
		if len(n.Runs) > 0 {
			o.line("still running: %s", strings.Join(n.Runs, ", "))
			o.line("next: wait for these runs, or stop the node anyway; they then fail, and are retried if the task has attempts left")
		}
	})
}

// leftText describes what a drain waits for.
func leftText(sessions int, runs []string) string {
	if len(runs) == 0 {
		return plural(sessions, "session") + " left"
	}
	return fmt.Sprintf("%s and %s left (%s)", plural(sessions, "session"), plural(len(runs), "run"), strings.Join(runs, ", "))
}

// drainProgress tracks a drain across polls. It trusts only a session count that the draining node itself reported after it learned
// of the drain. Load reports are ignored, because they may predate the drain or come from a lost node.
type drainProgress struct {
	since   uint64     // revision of the drain
	then    peer.State // the state that follows the drain; "" for none
	silent  int        // consecutive polls without such a count
	overdue bool       // the deadline has passed: runs are no longer waited for
}

// check reports whether the last session and the last run have ended, and describes the progress.
func (d *drainProgress) check(n api.Node) (over bool, is string, err error) {
	lost := n.Status == peer.StatusFailed || n.Status == peer.StatusLeft
	d.silent++
	late := d.silent > maxSilentPolls
	switch {
	case n.Modified > d.since && d.then != "" && n.State == d.then, n.State == peer.StateStandby && n.StateReason == fsm.ReasonDrained:
		return true, "is drained", nil
	case n.Modified >= d.since && n.State != peer.StateDraining:
		return false, "", failed("see usher node show "+n.Name, "%s is %s: someone else has changed its state", n.Name, n.State)
	case n.Modified < d.since && late:
		return false, "", failed("connect to another node with --address", "the responding node is behind, and has not received the drain of %s", n.Name)
	case n.Modified < d.since:
		return false, "will be drained: waiting for the responding node to catch up", nil
	case n.Count == nil && lost:
		return false, "", failed("start it again, or remove it with usher node remove "+n.Name,
			"node %s does not respond and its status is %s; its sessions are lost, unless it is only unreachable", n.Name, n.Status)
	case n.Count == nil && late:
		return false, "", failed("check the agent on that machine, then try again", "node %s does not respond, so it may still have sessions", n.Name)
	case n.Count == nil:
		return false, "is draining, but not responding", nil
	case n.Count.Revision < d.since && late:
		return false, "", failed("see usher node show "+n.Name, "%s is behind: it has not received the drain request, and may still get new sessions", n.Name)
	case n.Count.Revision < d.since:
		return false, "has not started draining yet", nil
	}
	d.silent = 0
	empty := n.Count.Sessions == 0 && (len(n.Runs) == 0 || d.overdue)
	if d.then != "" && empty {
		return false, "is drained: waiting for the cluster to put it on " + string(d.then), nil
	}
	return empty, "is draining: " + leftText(n.Count.Sessions, n.Runs), nil
}
