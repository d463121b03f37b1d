package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm/peer"
)

func nodeCommand(p *command.Program) *cli.Command {
	reason := command.StringFlag("reason", "TEXT", "reason to record with the change")
	engine := command.StringFlag("engine", "ENGINE", "only this engine of the node; a server without an agent needs no NODE")
	self := command.BoolFlag("self", "instead of NODE, use the node that you are connected to, which is normally this machine")
	return &cli.Command{
		Name: "node", Usage: "list, change, drain, restart and remove nodes",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "list the nodes", Flags: listFlags(), Action: p.Action(command.Exactly(0), nodeList)},
			{Name: "show", Usage: "show one node with its engines", ArgsUsage: "NODE",
				Flags:  []cli.Flag{command.BoolFlag("day", "show the node's statistics for the last 24 hours instead")},
				Action: p.Action(command.Exactly(1), nodeShow)},
			{
				Name: "set", Usage: "change a node's weight, priority, tags or public name", ArgsUsage: "NODE",
				Flags: []cli.Flag{
					weightFlag(),
					command.InRange(command.IntFlag("priority", "order of activation from standby, 0 to 1000; lower numbers go first"), 0, 1000),
					command.StringFlag("tags", "A,B", `replace all tags; "" removes them`),
					command.RepeatedFlag("add-tag", "TAG", "add a tag and keep the others; site.NAME moves the node to that site"),
					command.RepeatedFlag("remove-tag", "TAG", "remove a tag if the node has it"),
					command.StringFlag("public-name", "NAME", `host name or address at which users reach the node's door; "" removes it`),
					command.StringFlag("engine", "ENGINE", "set the weight of this engine relative to the node's other engines; a server without an agent "+
						"needs no NODE"),
					command.AbandonFilesFlag(), command.YesFlag(),
				},
				Action: p.Action(command.Between(0, 1), nodeSet),
			},
			{
				Name: "drain", Usage: "stop sending new sessions and tasks to a node", ArgsUsage: "NODE",
				Description: "Waits until all sessions and task runs on the node have ended, and shows how many remain. It also waits " +
					"for the WebSockets and streams through the node's door, until the deadline or else for five minutes. The command " +
					"fails if the node does not respond: its sessions may be lost, or it may only be unreachable.",
				Flags: []cli.Flag{
					command.DurationInRange(command.DurationFlag("deadline",
						"after this time, move the remaining sessions and, without --until-restart, stop waiting for task runs; at most "+
							"720h, and no limit by default"), maxDrain), reason, command.DetachFlag(), self,
					engine,
					command.BoolFlag("then-standby", "put the node on standby when it is drained, whether this command waits or not"),
					command.BoolFlag("until-restart", "end the drain once the agent has started again and its engines are healthy, as after a reboot"),
					command.BoolFlag("move", "move the sessions to other engines now, with their state if session.save_every is set"),
					command.YesFlag(),
				},
				Action: p.Action(command.Between(0, 1), nodeDrain),
			},
			restartCommand(p),
			{
				Name: "activate", Usage: "send new sessions to a node again", ArgsUsage: "NODE", Flags: []cli.Flag{reason, self, engine},
				Action: p.Action(command.Between(0, 1), nodeActivate),
			},
			{
				Name: "standby", Usage: "put a node on standby until it is activated", ArgsUsage: "NODE",
				Flags: []cli.Flag{
					reason, self, command.YesFlag(),
					command.BoolFlag("abandon-work", "let the direct programs and apps that wait for this lost node go on without its unpublished work"),
				},
				Action: p.Action(command.Between(0, 1), func(c *command.Call) error { return nodeState(c, c.API.Standby) }),
			},
			{
				Name: "log", Usage: "print the last lines of a node's log", ArgsUsage: "NODE",
				Description: "Works from any node. Secrets are removed, and the audit log records who read the log. If the setting " +
					"log.archive is on, it also works for nodes that are down or removed.",
				Flags: []cli.Flag{
					command.BoolFlag("all", "instead of NODE, merge the logs of all nodes by time"),
					command.BoolFlag("follow", "keep printing new lines until interrupted; with --output json, one object per line"),
					command.BoolFlag("engines", "print the archived log files of the node's engines instead"),
					command.StringFlag("level", "LEVEL", "minimum severity: debug, info, warn or error"),
					command.StringFlag("search", "TEXT", "only lines that contain all of these words, ignoring case"),
					command.StringFlag("since", "TIME",
						"only lines after this time (such as 2030-01-31T06:00:00Z) or this long ago (such as 24h)"),
					command.InRange(command.WithDefaultInt(command.IntFlag("lines", "print at most the last N lines, 1 to 2000"), 200), 1, 2000),
				},
				Action: p.Action(command.Between(0, 1), nodeLog),
			},
			{
				Name: "doctor", Usage: "diagnose problems with a node remotely", ArgsUsage: "NODE",
				Description: "Asks that node's agent to run the checks of usher doctor.",
				Action:      p.Action(command.Exactly(1), nodeDoctor),
			},
			{
				Name: "reload", Usage: "apply the changes in this node's configuration file",
				Description: "Applies changed engines, programs and certificate paths, and lists the changes that need a restart. An " +
					"invalid file changes nothing. SIGHUP and systemctl reload do the same.",
				Action: p.LocalAction(command.Exactly(0), nodeReload),
			},
			{
				Name: "remove", Usage: "remove a node from the cluster permanently", ArgsUsage: "NODE",
				Description: "The node does not need to be up: you can remove a failed node without --force as long as a majority of " +
					"the voters is up. Its sessions are lost, and their users get new sessions on other nodes with their next " +
					"request. If it is up, the command first waits until other nodes have its library files, and refuses if none " +
					"will get them. The node can never return with the same identity, but after usher leave --purge the machine can " +
					"join again with a new one. Removing a node requires a quorum. If there is none, restart the voters or, if " +
					"most of them are permanently lost, run usher recover on a survivor.",
				Flags: []cli.Flag{
					command.AbandonFilesFlag(),
					command.BoolFlag("force",
						"remove the node even if the cluster would lose its quorum; nothing can then be changed until the "+
							"other voters return; implies --abandon-files"), command.YesFlag(),
				},
				Action: p.Action(command.Exactly(1), nodeRemove),
			},
		},
	}
}

// maxDrain is the longest deadline that the cluster accepts.
const maxDrain = 30 * 24 * time.Hour

// nodeOrSelf returns the NODE argument or, with --self, the ID of the responding node.
func nodeOrSelf(c *command.Call) (string, error) {
	if namesOnlyEngine := c.CLI.IsSet("engine") && c.Arg(0) == "" && !c.CLI.Bool("self"); namesOnlyEngine {
		return ownerOfShared(c, c.CLI.String("engine"))
	}
	if !c.CLI.Bool("self") {
		return c.Arg(0), command.Exactly(1).Check(c.CLI)
	}
	if name := c.Arg(0); name != "" {
		return "", command.Usage("omit one of them", "NODE (%s) and --self cannot both be given", name)
	}
	s, err := c.Invoke(c.API.Status, api.Stale())
	return string(s.Node.ID), err
}

func nodeLoad(n api.Node) string {
	// Without a current report, a number would be misleading.
	if n.Load.ReportAge == 0 || n.Status == peer.StatusFailed || n.Status == peer.StatusLeft {
		return ""
	}
	return output.Percent(n.Load.CPUPermille)
}

func nodeShow(c *command.Call) error {
	if c.CLI.Bool("day") {
		return showStatistics(c, c.Arg(0))
	}
	n, err := c.InvokeWith(c.API.Node, c.Arg(0))
	if err != nil {
		return err
	}
	return nodePrint(c, n)
}

func nodePrint(c *command.Call, n api.Node) error {
	return c.PrintState(n, n.Meta, func(o *output.Printer) {
		o.Facts(
			"name", n.Name,
			"id", string(n.ID),
			"status", statusText(n.Status),
			"since", c.RelativeTime(n.Since),
			"state", string(n.State),
			"until", c.RelativeTime(n.StateUntil),
			"then", thenText(n),
			"reason", n.StateReason,
			"role", api.RoleOf(n),
			"site", n.Site,
			"door", n.Door,
			"public name", n.PublicName,
			"cluster port", n.ClusterAddr,
			"version", n.Version,
			"starts", fmt.Sprint(n.Boot),
			"joined", c.RelativeTime(n.Joined),
			"weight", fmt.Sprint(n.Weight),
			"priority", fmt.Sprint(n.Priority),
			"tags", strings.Join(n.Tags, ","),
			"programs", strings.Join(n.Programs, ","),
			"runs", strings.Join(n.Runs, ", "),
			"cpu", nodeLoad(n),
			"memory", memory(n.Load),
		)
		if len(n.Engines) > 0 {
			o.Line("")
			printEngines(o, n.Engines)
		}
	})
}

func memory(l api.NodeLoad) string {
	if l.MemTotalBytes == 0 {
		return ""
	}
	return output.Bytes(l.MemFreeBytes) + " free of " + output.Bytes(l.MemTotalBytes)
}

func printEngines(o *output.Printer, all []api.Engine) {
	var rows [][]string
	for _, e := range all {
		load := output.Load(e.Usage)
		health := e.Condition()
		if e.State == peer.StateDraining {
			health += ", draining"
		}
		rows = append(rows, []string{
			e.Name, health, fmt.Sprint(e.Sessions), fmt.Sprint(e.InFlight), load, strings.Join(e.Documents, " "), e.Error,
		})
	}
	o.Table([]string{"ENGINE", "HEALTH", "SESSIONS", "IN FLIGHT", "LOAD", "DOCUMENTS", "ERROR"}, rows)
}

func weightFlag() cli.Flag {
	f := command.InRange(command.IntFlag("weight", "share of new sessions, 1 to 1000; 100 is normal"), 1, 1000)
	inRange := f.Action
	f.Action = func(c *cli.Context, weight int) error {
		if weight == 0 { // Other load balancers stop new sessions that way.
			return command.Usage("use 1 to 1000; to keep new sessions away, run usher node drain", "--weight 0 is out of range")
		}
		return inRange(c, weight)
	}
	return f
}

func nodeSet(c *command.Call) error {
	edit, err := tagEditOf(c)
	if err != nil {
		return err
	}
	if c.CLI.IsSet("engine") {
		return engineSet(c)
	}
	if err := command.Exactly(1).Check(c.CLI); err != nil {
		return err
	}
	var u api.NodeUpdate
	if c.CLI.IsSet("weight") {
		n := c.CLI.Int("weight")
		u.Weight = &n
	}
	if c.CLI.IsSet("priority") {
		n := c.CLI.Int("priority")
		u.Priority = &n
	}
	if c.CLI.IsSet("tags") {
		tags := words(c.CLI.String("tags"))
		u.Tags = &tags
	}
	if c.CLI.IsSet("public-name") {
		name := c.CLI.String("public-name")
		u.PublicName = &name
	}
	if u == (api.NodeUpdate{}) && edit.empty() {
		return command.Usage("add --weight, --priority, --tags, --add-tag, --remove-tag or --public-name", "there is nothing to set")
	}
	n, err := c.Request(func(ctx context.Context) (api.Node, error) { return updateNode(ctx, c.API, c.Arg(0), u, edit) })
	if err != nil {
		return err
	}
	return nodePrint(c, n)
}

// words splits a comma-separated list.
func words(s string) []string {
	return strings.FieldsFunc(s, func(r rune) bool { return r == ',' || r == ' ' })
}

type stateFunc func(context.Context, string, api.StateChange, ...api.Option) (api.Node, error)

func nodeState(c *command.Call, set stateFunc) error {
	name, err := nodeOrSelf(c)
	if err != nil {
		return err
	}
	change := api.StateChange{
		Reason: c.CLI.String("reason"), Deadline: api.Duration(c.CLI.Duration("deadline")), AbandonWork: c.CLI.Bool("abandon-work"),
	}
	n, err := c.Request(func(ctx context.Context) (api.Node, error) {
		return set(ctx, name, change)
	})
	if err != nil {
		return err
	}
	return c.Print(n, func(o *output.Printer) { o.Line("%s is %s", n.Name, string(n.State)) })
}

func nodeActivate(c *command.Call) (err error) {
	if c.CLI.IsSet("engine") {
		err = engineState(c, c.API.ActivateEngine)
	} else {
		err = nodeState(c, c.API.Activate)
	}
	if err == nil && c.CLI.String("output") != command.FormatJSON {
		fmt.Fprintln(c.Stderr, "users who now work elsewhere stay there; to even them out, lower session.affinity for a night, or use "+
			"usher session move: see docs/reference/sessions.md#even-out-the-users")
	}
	return err
}

func nodeRemove(c *command.Call) error {
	n, err := c.InvokeWith(c.API.Node, c.Arg(0))
	if err != nil {
		return err
	}
	if err := c.AnnounceRemoval(string(n.ID)); err != nil {
		return err
	}
	if n.Status == peer.StatusAlive {
		c.AnnounceEnding(api.SessionFilter{Node: string(n.ID)}, false)
	}
	if err := c.Confirm("%s%s", removalQuestion(n, c.CLI.Bool("force")), RemovalWarning(c)); err != nil {
		return err
	}

	err = RemoveNode(c, n.ID)
	if command.IsCode(err, api.CodeNoQuorum) {
		return command.NewFailure(command.ExitNoQuorum, err, noQuorumAdvice(c.CLI.Bool("force")))
	}
	if err != nil {
		return err
	}
	return c.Print(n, func(o *output.Printer) {
		o.Line("%s (%s) is removed", n.Name, string(n.ID))
		if len(n.Forwards) > 0 {
			o.Line("the users of %s keep their servers, if another node reaches these", strings.Join(n.Forwards, ", "))
		}
		if !onlyForwards(n) {
			o.Line("its sessions are lost: their users get new ones on other nodes with their next request")
		}
		o.Line("if the machine has a --cluster-secret-file, it can join again as a new node until you change that secret")
		o.Line("next: the node can never return with this identity; to reuse the machine, run usher leave --purge on it, then usher " +
			"join with a new join token")
	})
}

// RemoveNode removes a node once other nodes have its files. It reads the flags --abandon-files and --force.
func RemoveNode(c *command.Call, id peer.ID) error {
	return c.Do(func(ctx context.Context) error { return c.API.RemoveNode(ctx, string(id), c.CLI.Bool("force")) })
}

// onlyForwards reports whether all engines of a node are servers without an agent.
func onlyForwards(n api.Node) bool {
	return len(n.Forwards) > 0 && !slices.ContainsFunc(n.Engines, func(e api.Engine) bool { return !e.Shared })
}

// removalQuestion returns the confirmation question for removing a node, which states the consequences.
func removalQuestion(n api.Node, force bool) string {
	what := "its sessions are already lost"
	if n.Status == peer.StatusAlive {
		what = "its " + output.Plural(n.OwnSessions(), "session") + " will end, its agent will stop"
	}
	if onlyForwards(n) && n.OwnSessions() == 0 {
		what = "the connections through it will close"
	}
	q := fmt.Sprintf("remove node %s (%s, %s) from the cluster permanently: %s, and it can never return with this identity", n.Name,
		n.ID.Short(), n.Status, what)
	if force && n.Voter {
		q += "; with --force the cluster may lose its quorum, and then nothing can be changed until the other voters return"
	}
	return q
}

// RemovalWarning returns what the confirmation question adds about records and sign-ins. It leaves out what it cannot read.
func RemovalWarning(c *command.Call) (text string) {
	if c.CLI.Bool("yes") {
		return ""
	}
	if s, _ := c.InvokeWith(c.API.Setting, "log.archive", api.Stale()); s.Value == "false" {
		text += "; usher audit access will no longer show its records"
	}
	if s, _ := c.InvokeWith(c.API.Setting, "sign_in.provider", api.Stale()); s.Value != "" {
		text += "; all users and administrators will have to sign in again, because the node knows the sign-in keys"
	}
	return text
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

func engineSet(c *command.Call) error {
	if !c.CLI.IsSet("weight") {
		return command.Usage("add --weight", "only the weight can be set for an engine")
	}
	id, err := engineID(c)
	if err != nil {
		return err
	}
	weight := c.CLI.Int("weight")
	e, err := c.Request(func(ctx context.Context) (api.Engine, error) {
		return c.API.UpdateEngine(ctx, id, api.EngineUpdate{Weight: &weight})
	})
	if err != nil {
		return err
	}
	return c.Print(e, func(o *output.Printer) {
		o.Line("%s has the weight %d", engineText(e), e.Weight)
	})
}

// DoctorTimeout limits all checks together. ResponseTimeout limits the wait for the agent's first response.
const (
	DoctorTimeout   = 10 * time.Second
	ResponseTimeout = 2 * time.Second
)

func nodeDoctor(c *command.Call) error {
	ctx, cancel := context.WithTimeout(c.Ctx, DoctorTimeout+ResponseTimeout)
	defer cancel()
	d, err := c.API.DoctorOf(ctx, c.Arg(0))
	if err != nil {
		return err
	}
	if err := c.Print(d, func(o *output.Printer) { o.Checks(d.Checks) }); err != nil {
		return err
	}
	if n := api.Tally(d.Checks)[api.VerdictFailed]; n > 0 {
		return command.Failed("follow the next steps above", "%s failed", output.Plural(n, "check"))
	}
	return nil
}

func nodeReload(c *command.Call) error {
	r, err := c.Invoke(c.API.ReloadConfig)
	if err != nil && c.Address(c.CLI) == "" && !command.IsCode(err, api.CodeInvalid) {
		// The configuration file says where the agent's socket is. If the file is invalid, that is the likely cause of the failed
		// request, so report it instead.
		path, _ := c.ConfigFile(c.CLI)
		if _, invalid := config.ReadFile(path); errors.As(invalid, new(config.Problems)) {
			return invalid
		}
	}
	if err != nil {
		return err
	}
	return c.Print(r, func(o *output.Printer) {
		o.Line("configuration reloaded")
		if len(r.Applied) > 0 {
			o.Line("applied: %s", strings.Join(r.Applied, ", "))
		}
		if len(r.Removed) > 0 {
			o.Line("removed: %s", strings.Join(r.Removed, ", "))
		}
		if len(r.NeedsRestart) > 0 {
			o.Line("needs a restart: %s", strings.Join(r.NeedsRestart, ", "))
		}
	})
}
