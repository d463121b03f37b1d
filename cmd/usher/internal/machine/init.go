package machine

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm/peer"
)

func (h *Host) initCommand() *cli.Command {
	name := command.WithDefault(command.StringFlag("cluster-name", "NAME", "name of the cluster"), "usher")
	flags := append([]cli.Flag{startFlag(), appsFlag(), domainFlag(), name},
		command.ConfigFlags("data-dir", "name", "bind", "advertise", "door")...)
	return &cli.Command{
		Name: "init", Usage: "create a cluster with this machine as its first node",
		Description: "Writes the node's identity and the cluster's initial state to the data directory. It prints the admin token, " +
			"the join token and the recovery key, which are never shown again. Run it once per cluster; all other machines " +
			"join.",
		Flags:  flags,
		Action: h.initRun,
	}
}

// InitResult is what init prints as JSON.
type InitResult struct {
	ClusterID      string    `json:"cluster_id"`
	ClusterName    string    `json:"cluster_name"`
	NodeID         string    `json:"node_id"`
	NodeName       string    `json:"node_name"`
	ClusterAddr    string    `json:"cluster_addr"`
	DataDir        string    `json:"data_dir"`
	AdminToken     string    `json:"admin_token"`
	AdminTokenFile string    `json:"admin_token_file"`
	JoinToken      string    `json:"join_token"`
	JoinUses       int       `json:"join_uses"`
	JoinExpires    time.Time `json:"join_expires"`
	RecoveryKey    string    `json:"recovery_key,omitempty"` // absent after a restore, which keeps the old key
	JoinCommand    string    `json:"join_command"`
	ConsoleLink    string    `json:"console_link,omitempty"`

	Libraries []setup.Library `json:"libraries,omitempty"` // libraries whose file lists were restored without the contents

	HeldTasks []scheduler.Repeat `json:"held_tasks,omitempty"` // tasks that the restore has paused
	Drill     bool               `json:"drill,omitempty"`      // the restore is a drill, so tasks, alerts and backups are on hold
}

func (h *Host) initRun(c *cli.Context) error {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}
	cfg, err := NodeConfig(h.Program, c)
	if err != nil {
		return err
	}
	if err := CheckClusterName(c.String("cluster-name")); err != nil {
		return err
	}
	// Init reports an existing node too, but after the check of the ports, which that node's agent would fail.
	if has, _ := h.Node.HasIdentity(cfg.DataDir); has && (c.Bool("start") || c.Bool("apps")) {
		next := h.startCommand(c)
		if c.Bool("apps") && h.isService(c) {
			next += " --apps"
		}
		return command.Permanent("start it with "+next+"; usher leave --purge gives it up", "there is already a node in %s", cfg.DataDir)
	}
	start, err := h.planIfAsked(c, cfg, true)
	if err != nil {
		return err
	}
	ctx, cancel := h.UntilSignal(c.Context)
	r, err := h.Node.Init(ctx, cfg, c.String("cluster-name"), h.Now)
	cancel()
	if err != nil {
		return InitFailure(cfg, err)
	}
	// The secrets are printed before the start, which may fail or be interrupted.
	if err := h.printNewCluster(c, cfg, r, start != nil); err != nil || start == nil {
		return err
	}
	if err := start.run(c.Context); err != nil {
		return err
	}
	return start.finishInit(c, r)
}

// finishInit sets up the domain, if there is one, and says how to continue. It prints the join token even if the domain has failed.
func (s *starter) finishInit(c *cli.Context, r setup.InitResult) error {
	var failure error
	if s.domain != nil {
		failure = s.setUpDomain(c)
	}
	hasRoot := s.domain != nil && s.domain.fingerprint != ""
	if c.String("output") == command.FormatJSON { // The result has been printed before the start.
		if hasRoot {
			fmt.Fprintln(s.Stderr, s.domain.instructions(r.Advertise))
		}
		return failure
	}
	err := s.Emit(c, nil, func(o *output.Printer) {
		s.printStatus(o)
		if hasRoot {
			for line := range strings.SplitSeq("\n"+s.domain.instructions(r.Advertise), "\n") {
				o.Line("%s", line)
			}
		}
		line := hint.For(s.Facts.Windows).Sudo + joinWords([]string{r.Advertise}, true)
		if s.withApps {
			line += " --apps"
		}
		s.printJoining(o, line, r.JoinToken, r.JoinUses, r.JoinExpires)
		if failure == nil {
			s.printNext(o)
		}
	})
	return cmp.Or(failure, err)
}

func (h *Host) printJoining(o *output.Printer, line, token string, uses int, expires time.Time) {
	o.Line("\nTo join other machines, run this on each:\n\n  %s", line)
	o.Line("\nIt asks for this join token (for %s, expires %s):\n\n  %s", output.Plural(uses, "machine"), h.RelativeTime(expires), token)
}

// PrintNewCluster prints the secrets and next steps for a new cluster.
func (h *Host) PrintNewCluster(c *cli.Context, cfg config.Config, r setup.InitResult) error {
	return h.printNewCluster(c, cfg, r, false)
}

// NewCluster saves the admin token of a new cluster, and returns what must be printed about it.
func (h *Host) NewCluster(c *cli.Context, cfg config.Config, r setup.InitResult) InitResult {
	h.Survive(syscall.SIGPIPE) // if the output fails, what follows must still run
	file, err := saveAdminToken(cfg.DataDir, r.AdminToken)
	if err != nil {
		fmt.Fprintf(h.Stderr, "usher: the admin token could not be saved, so write it down now: %v\n", err)
	}
	return InitResult{
		ClusterID: r.ClusterID, ClusterName: r.ClusterName, NodeID: string(r.NodeID), NodeName: r.NodeName, ClusterAddr: r.Advertise,
		DataDir: r.DataDir, AdminToken: r.AdminToken, AdminTokenFile: file, JoinToken: r.JoinToken, JoinUses: r.JoinUses,
		JoinExpires: r.JoinExpires, RecoveryKey: r.RecoveryKey, Libraries: r.Libraries, ConsoleLink: r.ConsoleLink,
		JoinCommand: joinLine(hint.For(h.Facts.Windows), r.JoinToken, []string{r.Advertise}, h.isService(c)), HeldTasks: r.Held,
		Drill: r.Drill,
	}
}

// printNewCluster is PrintNewCluster. If starting is true, the text omits the next steps, which follow after the start.
func (h *Host) printNewCluster(c *cli.Context, cfg config.Config, r setup.InitResult, starting bool) error {
	answer := h.NewCluster(c, cfg, r)
	err := h.Emit(c, answer, func(o *output.Printer) { printInitResult(o, h, c, answer, starting) })
	if err == nil || r.RecoveryKey == "" {
		return err
	}
	// The recovery key was not shown and is not stored: such a cluster must not be used.
	if perr := h.Node.Purge(cfg.DataDir); perr != nil {
		return command.Permanent("usher leave --purge, then usher init again",
			"the recovery key is lost, so the cluster in %s must be removed: %w", cfg.DataDir, errors.Join(err, perr))
	}
	return command.Failed("run the command again with a writable standard output",
		"no cluster was created, because its recovery key could not be printed: %w", err)
}

func printClusterFacts(o *output.Printer, a InitResult) {
	o.Facts(
		"cluster", a.ClusterName+" ("+a.ClusterID+")",
		"node", a.NodeName+" ("+a.NodeID+")",
		"cluster port", a.ClusterAddr,
		"data", a.DataDir,
		"admin token", a.AdminToken,
		"saved in", a.AdminTokenFile,
	)
}

func printInitResult(o *output.Printer, h *Host, c *cli.Context, a InitResult, starting bool) {
	printClusterFacts(o, a)
	if starting {
		o.Line("\nStore this recovery key in a safe place outside these machines. You need it to restore a snapshot if all nodes are "+
			"lost, and it is shown only once:\n\n  %s\n", a.RecoveryKey)
		return
	}
	o.Line("")
	h.printStartCommand(o, c, "Start this node")
	o.Line("\nJoin other machines (for %s, expires %s):\n\n  %s", output.Plural(a.JoinUses, "machine"), h.RelativeTime(a.JoinExpires),
		a.JoinCommand)
	if a.ConsoleLink != "" {
		o.Line("\nWhen the node is running, open this link on this machine to sign in to the console. It can be used once, within an "+
			"hour:\n\n  %s", a.ConsoleLink)
	}
	if a.RecoveryKey == "" { // the cluster was restored from a snapshot
		if len(a.Libraries) > 0 {
			printLibrariesToRestore(o, a.Libraries)
		}
		printAfterRestore(o, a)
		return
	}
	o.Line("\nYou need the recovery key to restore a snapshot if all nodes are lost. It is shown only once:\n\n  %s", a.RecoveryKey)
	o.Line("\nnext: store the recovery key in a safe place outside these machines")
}

func printAfterRestore(o *output.Printer, a InitResult) {
	o.Line("\nThe snapshot's recovery key also decrypts this cluster's snapshots. If you have replaced that key since, replace it " +
		"again:\n\n  usher snapshot key rotate")
	if a.Drill {
		o.Line("\nThis is a drill: tasks, receivers, ACME orders, edges, license comparisons and automatic backups are on hold. Only " +
			"if the original cluster is gone, lift the hold:\n\n  usher setting unset cluster.hold\n  usher task resume --all")
	} else {
		printHeldTasks(o, a.HeldTasks)
	}
}

// printLibrariesToRestore lists the libraries whose file contents may have to be restored from a separate backup.
func printLibrariesToRestore(o *output.Printer, all []setup.Library) {
	o.Line("\nThe snapshot lists the files of these libraries, but does not include their contents:\n")
	var rows [][]string
	for _, l := range all {
		rows = append(rows, []string{l.Name, strconv.Itoa(l.Files), output.Bytes(uint64(l.Bytes))})
	}
	o.Table([]string{"LIBRARY", "FILES", "SIZE"}, rows)
	o.Line("\nWhen the nodes are up, check which files are missing:\n\n  usher library status %s", all[0].Name)
}

// isService reports whether the command line refers to the node that runs as a service on this machine.
func (h *Host) isService(c *cli.Context) bool {
	path, _ := h.ConfigFile(c)
	if path == "" || path != h.DefaultConfig {
		return false
	}
	unit := h.Examiner.Unit(c.Context)
	return unit != nil && unit.Load == "loaded"
}

// printStartCommand prints how to start the node, and why --start has not done so.
func (h *Host) printStartCommand(o *output.Printer, c *cli.Context, title string) {
	if c.Bool("start") {
		title = "This node is not installed as a service, so it was not started. Run its agent"
	}
	o.Line("%s:\n\n  %s", title, h.startCommand(c))
}

// startCommand returns the command that starts the node. Unless the node is a service, the command repeats the current flags,
// because the data directory does not store them.
func (h *Host) startCommand(c *cli.Context) string {
	if h.isService(c) {
		return hint.For(h.Facts.Windows).Sudo + "usher service start"
	}
	var flags []string
	add := func(name, value string) { flags = append(flags, " --"+name+" "+output.ShellQuote(value)) }
	if path := c.String("config"); path != "" {
		add("config", path)
	}
	line := command.GivenFlags(c)
	for _, f := range config.Fields() {
		// These flags are needed only to create the node, so the start command omits them.
		if f.Flag == "name" || f.Flag == "join-token-file" {
			continue
		}
		for _, v := range line[f.Flag] {
			add(f.Flag, v)
		}
	}
	return "usher agent" + strings.Join(flags, "")
}

// CheckClusterName validates a cluster name. Commands call it first, because a later failure would look like a problem with the
// directory or the snapshot.
func CheckClusterName(name string) error {
	if !peer.ValidName(name) {
		return command.Usage("use 1 to 63 characters of a-z, 0-9, '-' and '.', beginning and ending with a letter or digit",
			"%q is not a valid cluster name", name)
	}
	return nil
}

// InitFailure adds an exit code and a next step to an error from creating a cluster.
func InitFailure(cfg config.Config, err error) error {
	switch {
	case IsLocked(err):
		return command.Failed("stop the agent, or choose another directory with --data-dir", "%w", err)
	case errors.Is(err, config.ErrAdvertise):
		return command.Permanent("add --advertise ADDRESS", "%w", err)
	case IsPermanent(err) && !errors.Is(err, pki.ErrHasIdentity):
		return command.Permanent("fix the problem, or choose another directory with --data-dir", "%w", err)
	case IsPermanent(err):
		return command.Permanent("start the existing node with usher agent, or choose another directory with --data-dir", "%w", err)
	}
	return fmt.Errorf("create a cluster in %s: %w", cfg.DataDir, err)
}

// saveAdminToken saves the first admin token in a file that only the directory's owner can read.
// Init refuses a directory with a node, so an existing file is left over from a removed one.
func saveAdminToken(dataDir, token string) (string, error) {
	path := filepath.Join(dataDir, datadir.AdminToken)
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("save admin token: %w", err)
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return "", fmt.Errorf("save admin token: %w", err)
	}
	_, err = f.WriteString(token + "\n")
	if err := errors.Join(err, f.Sync(), f.Close(), pki.ChownToOwner(dataDir)); err != nil {
		return "", fmt.Errorf("save admin token: %w", err)
	}
	return path, nil
}

// printHeldTasks prints the tasks that a restore has paused, and how to resume them.
func printHeldTasks(o *output.Printer, all []scheduler.Repeat) {
	if len(all) == 0 {
		return
	}
	var rows [][]string
	for _, r := range all {
		due := ""
		if !r.Due.IsZero() {
			due = r.Due.Format(time.RFC3339)
		}
		open := strings.Join(r.Open, ", ")
		if r.Round {
			open = strings.TrimSpace(open + " (the run of an all-of trigger, which is skipped)")
		}
		rows = append(rows, []string{r.Task, due, open})
	}
	o.Line("\nThese tasks are paused, because the old cluster may have run them after the snapshot was taken:\n")
	o.Table([]string{"TASK", "DUE SINCE", "UNFINISHED RUNS"}, rows)
	o.Line("\nCheck which runs have already happened, then use:\n")
	o.Line("  usher task run NAME       to make up a missed run, which is otherwise skipped")
	o.Line("  usher task cancel NAME    to drop unfinished runs, which otherwise start when the task is resumed")
	o.Line("  usher task resume --all   to resume all of these tasks")
}
