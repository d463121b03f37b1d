package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/cluster"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func (h *Host) joinCommand() *cli.Command {
	return &cli.Command{
		Name: "join", Usage: "join this machine to a cluster", ArgsUsage: "HOST[:PORT]...",
		Description: "The command asks for the join token, unless it is in --join-token-file or USHER_JOIN_TOKEN; it is never an " +
			"argument. The command retries until a member admits this machine. With --start, it can be repeated. usher agent " +
			"--join also joins, and then runs the agent in the foreground.",
		Flags: append([]cli.Flag{startFlag(), appsFlag()},
			command.ConfigFlags("data-dir", "name", "bind", "advertise", "door", "join-token-file")...),
		Action: h.joinRun,
	}
}

// JoinResult is what join prints as JSON.
type JoinResult struct {
	ClusterID   string   `json:"cluster_id"`
	ClusterName string   `json:"cluster_name"`
	NodeName    string   `json:"node_name"`
	DataDir     string   `json:"data_dir"`
	Contacts    []string `json:"contacts"`
	Warnings    []string `json:"warnings"`
}

func (h *Host) joinRun(c *cli.Context) error {
	if err := command.Between(1, -1).Check(c); err != nil {
		return err
	}
	cfg, err := NodeConfig(h.Program, c)
	if err != nil {
		return err
	}
	cfg.Cluster.Join = c.Args().Slice()
	if err := cfg.Validate(); err != nil {
		return err
	}
	// This command uses no API token, so the global flag can only mean the join token.
	cfg.Cluster.JoinTokenFile = cmp.Or(c.String("join-token-file"), c.String("token-file"), cfg.Cluster.JoinTokenFile)
	has, err := h.Node.HasIdentity(cfg.DataDir)
	if err != nil {
		return err
	}
	start, err := h.planIfAsked(c, cfg, !has)
	if err != nil {
		return err
	}
	join := h.joinAsNew
	if has {
		join = h.joinAgain
	}
	a, err := join(c, cfg)
	if err == nil && start != nil {
		for _, w := range a.Warnings { // before the start, because a wrong address makes it hang and then fail
			fmt.Fprintf(h.Stderr, "warning: %s\n", w)
		}
		err = start.run(c.Context)
	}
	if err != nil {
		return err
	}
	if a.NodeName == "" && start != nil { // only the running agent knows the current names
		a.NodeName, a.ClusterName = start.status.Node.Name, start.status.Cluster.Name
	}
	out := JoinResult{
		ClusterID: a.ClusterID, ClusterName: a.ClusterName, NodeName: a.NodeName, DataDir: cfg.DataDir, Contacts: a.Contacts,
		Warnings: a.Warnings,
	}
	return h.Emit(c, out, func(o *output.Printer) {
		o.Line("%s is a node of %s", cmp.Or(a.NodeName, "this machine"), cmp.Or(a.ClusterName, "that cluster"))
		if start != nil {
			o.Line("")
			start.print(o)
		} else {
			o.Warnings(a.Warnings)
			o.Line("")
			h.printStartCommand(o, c, "Start it")
		}
	})
}

func (h *Host) joinAsNew(c *cli.Context, cfg config.Config) (pki.JoinAnswer, error) {
	g := h.NewProgress()
	a, err := h.join(c.Context, cfg, func(line string) {
		g.Show("%s", line)
		g.Done() // each cause of a failure is reported only once, so the next message must not replace it
	})
	if config.IsAddressMissing(err) { // permanent here: unlike the agent, this command is not retried by a service manager
		return a, command.Permanent("specify an address of this machine with --advertise and --bind", "%w", err)
	}
	return a, err
}

// joinAgain handles a join on a machine that is already a node. It succeeds only for a start in the node's own cluster.
func (h *Host) joinAgain(c *cli.Context, cfg config.Config) (pki.JoinAnswer, error) {
	ctx, cancel := h.UntilSignal(c.Context)
	defer cancel()
	token, _ := joinToken(ctx, h.Program, cfg) // a node needs none
	m := h.Node.Compare(ctx, cfg, token, true)
	switch {
	case ctx.Err() != nil:
		return pki.JoinAnswer{}, ctx.Err()
	case m.ForeignAddress || m.ForeignToken && !m.OwnAddress:
		return pki.JoinAnswer{}, otherClusterError(cfg, m)
	case m.Removed:
		return pki.JoinAnswer{}, agent.ErrRemoved
	case !c.Bool("start") && !c.Bool("apps"):
		return pki.JoinAnswer{}, command.Permanent("start it with "+h.startCommand(c)+", or choose another directory with --data-dir",
			"there is already a node in %s", cfg.DataDir)
	case !m.OwnAddress && token == "":
		return pki.JoinAnswer{}, command.Failed("check the address, or start the node as it is with "+h.startCommand(c),
			"this machine is already a node, and %s does not respond, so it may be in another cluster", cfg.Cluster.Join[0])
	}
	return pki.JoinAnswer{ClusterID: m.ClusterID}, nil
}

func otherClusterError(cfg config.Config, m setup.Membership) error {
	what := "the join token"
	if m.ForeignAddress {
		what = strings.Join(cfg.Cluster.Join, ", ")
	}
	// A running cluster does not let its last node leave, and that is the usual case here.
	return command.Permanent("to give up this node and its data, stop its agent, run usher leave --purge, then join again",
		"%s belongs to another cluster than the node in %s, which is in cluster %s", what, cfg.DataDir, m.ClusterID)
}

// join reads the join token and joins the cluster. At a terminal, it asks for a token that was not given.
func (h *Host) join(ctx context.Context, cfg config.Config, report func(string)) (pki.JoinAnswer, error) {
	ctx, cancel := h.UntilSignal(ctx)
	defer cancel()
	token, err := joinToken(ctx, h.Program, cfg)
	if h.Terminal.In && errors.Is(err, errNoJoinToken) {
		token, err = h.AskSecret(ctx, "join token (not shown)")
	}
	if err != nil {
		return pki.JoinAnswer{}, err
	}
	return h.Node.Join(ctx, cfg, setup.JoinOptions{Token: token, Now: h.Now, Progress: report})
}

var errNoJoinToken = errors.New("there is no join token")

func joinToken(ctx context.Context, p *command.Program, cfg config.Config) (string, error) {
	const next = "create one on a node of the cluster with usher join-token create, and set USHER_JOIN_TOKEN or --join-token-file"
	value, _ := p.Env("USHER_JOIN_TOKEN")
	token, err := pki.ReadSecret(cfg.Cluster.JoinTokenFile, value, p.StdinReader(ctx))
	if errors.Is(err, pki.ErrNoSecret) {
		return "", command.Permanent(next, "%w", errNoJoinToken)
	}
	if err != nil {
		return "", command.Permanent(next, "%w", err)
	}
	return token, nil
}

// joinFailure determines the exit code and the next step for a rejected join.
func joinFailure(err error, refused *pki.JoinError) *command.Failure {
	f := command.NewFailure(command.ExitFailed, err, refused.Next)
	switch {
	case refused.Code == pki.JoinNoQuorum:
		f.Code = command.ExitNoQuorum
	case IsPermanent(err):
		f.Code = command.ExitPermanent
	}
	return f
}

func (h *Host) joinTokenCommand() *cli.Command {
	return &cli.Command{
		Name: "join-token", Usage: "manage the tokens that machines use to join the cluster",
		Subcommands: []*cli.Command{
			{
				Name: "create", Usage: "create a join token and show it once",
				Flags: []cli.Flag{
					command.InRange(command.IntFlag("uses",
						"how many machines may join with it, 1 to 1000 (default 10, with --replace 1)"), 1, 1000),
					command.DurationInRange(command.DurationFlag("ttl", "time until the token expires, at most 8760h (default 24h)"),
						365*24*time.Hour),
					command.StringFlag("replace", "NODE", "let the new machine replace this node and take its name"),
					command.BoolFlag("quiet", "print only the token"),
				},
				Action: h.Action(command.Exactly(0), h.joinTokenCreate),
			},
			{Name: "list", Usage: "list the join tokens, without their secrets", Action: h.Action(command.Exactly(0), joinTokenList)},
			{
				Name: "revoke", Usage: "revoke a join token", ArgsUsage: "ID",
				Description: "Nodes that have already joined with the token stay in the cluster.",
				Action:      h.Action(command.Exactly(1), joinTokenRevoke),
			},
		},
	}
}

func (h *Host) joinTokenCreate(c *command.Call) error {
	spec := api.JoinTokenSpec{Uses: c.CLI.Int("uses"), TTL: api.Duration(c.CLI.Duration("ttl")), Replace: c.CLI.String("replace")}
	if spec.Replace != "" {
		c.AnnounceReplacement(spec.Replace)
	}
	t, err := c.InvokeWith(c.API.CreateJoinToken, spec)
	if err != nil {
		return err
	}
	return c.EmitToken(t, t.ID, c.API.RevokeJoinToken, func(o *output.Printer) {
		o.Line("%s", t.Token)
		if c.CLI.Bool("quiet") {
			return
		}
		service, shell := h.isService(c.CLI), hint.For(h.Facts.Windows)
		valid := fmt.Sprintf("The token is valid for %s and expires %s.", output.Plural(t.Uses, "machine"), c.RelativeTime(t.Expires))
		if service {
			o.Line("\n%s On the new machine, run this and paste the token:\n\n  %s%s", valid, shell.Sudo, joinWords(t.Contacts, true))
			return
		}
		o.Line("\n%s On the new machine, run:\n\n  %s", valid, joinLine(shell, t.Token, t.Contacts, false))
		o.Line("\nIf usher is installed there as a service, run usher join --start ADDRESS as %s instead.", shell.Superuser)
	})
}

// joinLine returns joinWords with the token, which is passed in the environment, because process lists show arguments.
func joinLine(shell hint.Table, token string, contacts []string, service bool) string {
	return fmt.Sprintf(shell.SetEnvF, "USHER_JOIN_TOKEN", token) + joinWords(contacts, service)
}

// joinWords returns the command that joins a machine and starts it, as a service or in the foreground.
func joinWords(contacts []string, service bool) string {
	line, flag := "usher agent", " --join "
	if service {
		line, flag = "usher join --start", " "
	}
	for _, c := range contacts {
		line += flag + output.ShellQuote(c)
	}
	return line
}

func joinTokenList(c *command.Call) error {
	return c.PrintList(c.API.JoinTokens, []string{"ID", "STATE", "USED", "EXPIRES", "REPLACES", "BY", "MADE"},
		func(t api.JoinToken) []string {
			return []string{
				t.ID, strings.ReplaceAll(t.State, "_", " "), fmt.Sprintf("%d of %d", t.Used, t.Uses), c.RelativeTime(t.Expires), t.Replace,
				t.By, c.RelativeTime(t.Born),
			}
		})
}

func joinTokenRevoke(c *command.Call) error {
	t, err := c.InvokeWith(c.API.RevokeJoinToken, c.Arg(0))
	if err != nil {
		return err
	}
	return c.Print(t, func(o *output.Printer) { o.Line("join token %s is revoked", t.ID) })
}

func (h *Host) leaveCommand() *cli.Command {
	return &cli.Command{
		Name: "leave", Usage: "remove this machine from its cluster permanently",
		Description: "Once other nodes have its library files, the cluster removes the node, and its agent stops. " +
			"--purge also deletes the node's identity, log and caches, " +
			"so that the machine can join again; other files in the data directory are kept. --purge also works without a " +
			"running agent, for a node that has already been removed with usher node remove.",
		Flags: append([]cli.Flag{
			command.BoolFlag("purge", "remove the node's files from the data directory"),
			command.AbandonFilesFlag(),
			command.BoolFlag("force", "leave even if the cluster would lose its quorum; implies --abandon-files"),
			command.YesFlag(),
		}, command.ConfigFlags("data-dir")...),
		Action: h.LocalAction(command.Exactly(0), h.leave),
	}
}

// leaveResult is what leave prints as JSON.
type leaveResult struct {
	NodeID   string `json:"node_id,omitempty"`
	NodeName string `json:"node_name,omitempty"`
	Removed  bool   `json:"removed"` // this command removed the node from the cluster
	Purged   string `json:"purged,omitempty"`
}

func (h *Host) leave(c *command.Call) error {
	cfg, err := NodeConfig(c.Program, c.CLI)
	if err != nil {
		return err
	}
	purge := c.CLI.Bool("purge")
	s, err := c.Invoke(c.API.Status, api.Stale())
	switch {
	case purge && errors.Is(err, api.ErrUnreachable):
		return h.purgeOnly(c, cfg)
	case err != nil:
		return err
	}
	what := ""
	if purge {
		if id, err := h.Node.NodeID(cfg.DataDir); err != nil || id != s.Node.ID {
			return command.Failed("specify that node's directory with --data-dir, or omit --purge",
				"the agent at %s is node %s, which is not the node in %s", c.API.Address(), s.Node.Name, cfg.DataDir)
		}
		what = " and remove its files in " + cfg.DataDir
	}

	if err := c.AnnounceRemoval(string(s.Node.ID)); err != nil {
		return err
	}
	if err := c.Confirm("remove node %s from cluster %s permanently%s%s", s.Node.Name, s.Cluster.Name, what,
		cluster.RemovalWarning(c)); err != nil {
		return err
	}

	err = cluster.RemoveNode(c, s.Node.ID)
	if err != nil && !command.IsCode(err, api.CodeRemoved) {
		return err
	}
	out := leaveResult{NodeID: string(s.Node.ID), NodeName: s.Node.Name, Removed: true}
	if purge {
		if err := h.purge(c, cfg); err != nil {
			return err
		}
		out.Purged = cfg.DataDir
	}
	return c.Print(out, func(o *output.Printer) {
		o.Line("%s is no longer a member of %s", s.Node.Name, s.Cluster.Name)
		printPurged(o, out)
	})
}

func (h *Host) purgeOnly(c *command.Call, cfg config.Config) error {
	has, err := h.Node.HasIdentity(cfg.DataDir)
	if err == nil && !has {
		return command.Failed("specify the node's directory with --data-dir", "there is no node in %s", cfg.DataDir)
	}
	// Continue even if HasIdentity failed, because a damaged identity is a good reason to purge.
	fmt.Fprintln(c.Stderr, "no agent is responding; if a cluster still lists this node, remove it there with usher node remove")
	if err := c.Confirm("remove this node's files in %s", cfg.DataDir); err != nil {
		return err
	}
	if err := h.purge(c, cfg); err != nil {
		return err
	}
	out := leaveResult{Purged: cfg.DataDir}
	return c.Print(out, func(o *output.Printer) { printPurged(o, out) })
}

func printPurged(o *output.Printer, a leaveResult) {
	if a.Purged != "" {
		o.Line("removed the node's files from %s", a.Purged)
	}
}

// purge deletes the node's files. It retries while the agent that was just removed still holds the directory's lock.
func (h *Host) purge(c *command.Call, cfg config.Config) error {
	tries := 0
	return c.PollUntil(func(g *command.Progress) (bool, error) {
		err := h.Node.Purge(cfg.DataDir)
		if tries++; IsLocked(err) && tries <= maxPurgeTries {
			g.Show("waiting for the agent to stop")
			return false, nil
		}
		if err != nil {
			return false, command.Failed("stop the agent, then run usher leave --purge again", "%w", err)
		}
		return true, nil
	})
}

const maxPurgeTries = 60 // one per polling interval
