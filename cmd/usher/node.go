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
	reason := stringFlag("reason", "TEXT", "reason, for the record")
	engine := stringFlag("engine", "ENGINE", "only this engine of the node")
	self := boolFlag("self", "the node that answers, instead of NODE: run on a node's own machine, that node")
	return &cli.Command{
		Name: "node", Usage: "list, change, drain and remove nodes",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "list the nodes", Action: p.action(exactly(0), (*call).nodeList)},
			{Name: "show", Usage: "show one node with its engines", ArgsUsage: "NODE",
				Flags:  []cli.Flag{boolFlag("day", "its last 24 hours in figures instead")},
				Action: p.action(exactly(1), (*call).nodeShow)},
			{
				Name: "set", Usage: "change a node's weight, priority, tags or public name", ArgsUsage: "NODE",
				Flags: []cli.Flag{
					inRange(intFlag("weight", "share of new sessions, 1 to 1000; 100 is normal"), 1, 1000),
					inRange(intFlag("priority", "order of activation from standby, 0 to 1000; the lowest first"), 0, 1000),
					stringFlag("tags", "A,B", `tags for tasks; "" removes all`),
					stringFlag("public-name", "NAME", `name by which users reach its door; "" removes it`),
					stringFlag("engine", "ENGINE", "change the weight of this engine beside the others of the node"),
				},
				Action: p.action(exactly(1), (*call).nodeSet),
			},
			{
				Name: "drain", Usage: "stop sending new sessions and tasks to a node", ArgsUsage: "NODE",
				Description: "Waits until the node's last session and its last run of a task have ended, and shows what is left. Fails if the node does not answer: its sessions may be lost, or the node may only be cut off.",
				Flags: []cli.Flag{
					durationInRange(durationFlag("deadline", "after which the remaining sessions are moved and runs are no longer waited for, at most 720h; none by default"), maxDrain), reason, detachFlag(), self,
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
				Name: "log", Usage: "print the end of what a node logged", ArgsUsage: "NODE",
				Description: "From any node, without secrets. The audit says who read it.",
				Flags: []cli.Flag{
					stringFlag("level", "LEVEL", "only this level and worse: debug, info, warn or error"),
					stringFlag("search", "TEXT", "only lines in which each of these words stands, in any case"),
					stringFlag("since", "TIME", "only lines after this time, such as 2030-01-31T06:00:00Z, or from this long ago, such as 24h"),
					inRange(withDefaultInt(intFlag("lines", "print at most N, the last ones, 1 to 2000"), 200), 1, 2000),
				},
				Action: p.action(exactly(1), (*call).nodeLog),
			},
			{
				Name: "doctor", Usage: "find out what is wrong with a node, from any other", ArgsUsage: "NODE",
				Description: "The checks of usher doctor, by the agent of that node.",
				Action:      p.action(exactly(1), (*call).nodeDoctor),
			},
			{
				Name: "remove", Usage: "remove a node from the cluster permanently", ArgsUsage: "NODE",
				Description: "The node does not need to be up: a dead one can be removed without --force as long as most of the servers are up. Its sessions are lost; their users get new ones on other nodes with their next request. The node can never return with the same identity; after usher leave --purge the machine can join again with a new one. Without a quorum no node can be removed: restart the servers, or use usher recover on a remaining one if most are permanently lost.",
				Flags:       []cli.Flag{boolFlag("force", "even if the remaining servers are not a majority: nothing can be changed until the others return"), yesFlag()},
				Action:      p.action(exactly(1), (*call).nodeRemove),
			},
		},
	}
}

// maxDrain is the longest deadline that the cluster accepts.
const maxDrain = 30 * 24 * time.Hour

// nodeOrSelf is the argument NODE, or with --self the node that answers.
func (c *call) nodeOrSelf() (string, error) {
	if !c.cli.Bool("self") {
		return c.arg(0), exactly(1).check(c.cli)
	}
	if name := c.arg(0); name != "" {
		return "", usage("leave out one of them", "NODE (%s) and --self cannot both be given", name)
	}
	s, err := callAPI(c, func(ctx context.Context) (api.Status, error) { return c.api.Status(ctx, api.Stale()) })
	return string(s.Node.ID), err
}

func (c *call) nodeList() error {
	l, err := listAll(c, c.api.Nodes)
	if err != nil {
		return err
	}
	stale := c.staleNotice(l.Meta)
	return c.emit(c.cli, l, func(o *printer) {
		stale(o)
		o.nodes(l.Items)
	})
}

// nodes prints the table of nodes, with a star at the one that answered.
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

// usageText is an engine's load with the signal that determined it, or "" if it is unknown.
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
		return c.day(c.arg(0))
	}
	n, err := callAPI(c, func(ctx context.Context) (api.Node, error) { return c.api.Node(ctx, c.arg(0)) })
	if err != nil {
		return err
	}
	return c.nodePrint(n)
}

func (c *call) nodePrint(n api.Node) error {
	stale := c.staleNotice(n.Meta)
	return c.emit(c.cli, n, func(o *printer) {
		stale(o)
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
		if load == "" && e.LoadPermille != nil { // an older agent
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
		return usage("give --weight, --priority, --tags or --public-name", "there is nothing to set")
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
	return c.emit(c.cli, n, func(o *printer) { o.line("%s is %s", n.Name, string(n.State)) })
}

func (c *call) nodeRemove() error {
	n, err := callAPI(c, func(ctx context.Context) (api.Node, error) { return c.api.Node(ctx, c.arg(0)) })
	if err != nil {
		return err
	}
	if err := c.confirm("%s%s", removalQuestion(n, c.cli.Bool("force")), c.signInsEnd()); err != nil {
		return err
	}
	_, err = callAPI(c, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, c.api.RemoveNode(ctx, string(n.ID), c.cli.Bool("force"))
	})
	if isCode(err, api.CodeNoQuorum) {
		return &failure{exitNoQuorum, err, withoutQuorum(c.cli.Bool("force"))}
	}
	if err != nil {
		return err
	}
	return c.emit(c.cli, n, func(o *printer) {
		o.line("%s (%s) is removed", n.Name, string(n.ID))
		o.line("its sessions are lost: their users get new ones on other nodes with their next request")
		o.line("next: it can never return with this identity; to use the machine again, run there: usher leave --purge, then usher join with a new join token")
	})
}

// removalQuestion asks for a removal and names its consequences.
func removalQuestion(n api.Node, force bool) string {
	what := "its sessions are already lost"
	if n.Status == peer.StatusAlive {
		what = "its " + plural(n.Load.Sessions, "session") + " and its agent end"
	}
	q := fmt.Sprintf("remove node %s (%s, %s) from the cluster permanently: %s, and it can never return with this identity", n.Name, n.ID.Short(), n.Status, what)
	if force && n.Voter {
		q += "; with --force even if the remaining servers are not a majority, and then nothing can be changed until the others return"
	}
	return q
}

// signInsEnd is what the question before a removal has to add where users sign in. A cluster that cannot tell has none who do.
func (c *call) signInsEnd() string {
	if c.cli.Bool("yes") {
		return ""
	}
	s, _ := callAPI(c, func(ctx context.Context) (api.Setting, error) {
		return c.api.Setting(ctx, "sign_in.provider", api.Stale())
	})
	if s.Value == "" {
		return ""
	}
	return "; all users and administrators who are signed in have to sign in again, because it knows the keys"
}

// withoutQuorum is the next step if a node cannot be removed without a quorum.
func withoutQuorum(force bool) string {
	next := "start the missing servers: usher status names them; if most of the servers and their disks are permanently lost: usher recover on a remaining one"
	if force {
		next = "--force does not help without a quorum; " + next
	}
	return next
}

// maxSilentPolls is how many polls in a row may pass without an answer from the node, unless gossip
// reports it as lost.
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
			return failed("upgrade usher on every node", "%s is draining, but the node that answered does not know --then-standby", n.Name)
		}
	}
	err = c.pollUntil(func(g *progress) (bool, error) {
		if n, err = callAPI(c, func(ctx context.Context) (api.Node, error) {
			return c.api.Node(ctx, string(n.ID), api.Stale(), api.Counted())
		}); err != nil {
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
		return unlessInterrupted(err, drained+" goes on draining", "usher node show "+drained+" shows the sessions that are left; usher node activate "+drained+" ends the draining")
	}
	is := ""
	if n.State != peer.StateDraining { // as requested, or because another node has replaced it
		is = ", and is on " + string(n.State) + " now"
	}
	return c.emit(c.cli, n, func(o *printer) {
		o.line("%s is drained after %s: no session is left%s", n.Name, formatDuration(c.now().Sub(began).Round(time.Second)), is)
		if len(n.Runs) > 0 {
			o.line("still running: %s", strings.Join(n.Runs, ", "))
			o.line("next: wait for that, or stop the node anyway: the attempt then fails, and is repeated if the task has attempts left")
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

// drainProgress evaluates one poll after the other. Load reports do not count: they may be older
// than the drain, or from a lost node. Only the node's own answer counts, given after its door knew
// of the drain.
type drainProgress struct {
	since   uint64     // revision of the drain
	then    peer.State // the state that follows the drain; "" for none
	silent  int        // polls in a row without such an answer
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
		return false, "", failed("see usher node show "+n.Name, "%s is %s: somebody has changed its state in the meantime", n.Name, n.State)
	case n.Modified < d.since && late:
		return false, "", failed("ask another node with --address", "the node that answers is behind: it does not know of the drain of %s", n.Name)
	case n.Modified < d.since:
		return false, "is to be drained: the node that answers does not know yet", nil
	case n.Count == nil && lost:
		return false, "", failed("start it again, or remove it with usher node remove "+n.Name,
			"node %s does not answer and is %s; its sessions are lost, unless it is only cut off", n.Name, n.Status)
	case n.Count == nil && late:
		return false, "", failed("look at the agent on that machine, then repeat", "node %s does not answer: it is not known whether it has sessions", n.Name)
	case n.Count == nil:
		return false, "is draining: it does not answer now", nil
	case n.Count.Revision < d.since && late:
		return false, "", failed("see usher node show "+n.Name, "%s is behind: it does not know of its drain and may get new sessions", n.Name)
	case n.Count.Revision < d.since:
		return false, "is to be drained: it does not know yet", nil
	}
	d.silent = 0
	empty := n.Count.Sessions == 0 && (len(n.Runs) == 0 || d.overdue)
	if d.then != "" && empty {
		return false, "is drained: the cluster puts it on " + string(d.then), nil
	}
	return empty, "is draining: " + leftText(n.Count.Sessions, n.Runs), nil
}
