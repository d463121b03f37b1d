package main

import (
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

	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm/peer"
)

func (p *program) initCommand() *cli.Command {
	flags := append([]cli.Flag{withDefault(stringFlag("cluster-name", "NAME", "name of the cluster"), "usher")},
		configFlags("data-dir", "name", "bind", "advertise")...)
	return &cli.Command{
		Name: "init", Usage: "make a cluster with this machine as its first node",
		Description: "Writes the node's identity and the cluster's first state into the data directory, and prints what is never shown again: the admin token, the join token and the recovery key. Run it once per cluster; the other machines join.",
		Flags:       flags,
		Action:      p.initRun,
	}
}

// initAnswer is what init prints as JSON.
type initAnswer struct {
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
	RecoveryKey    string    `json:"recovery_key,omitempty"` // absent after a restore: it stays
	JoinCommand    string    `json:"join_command"`
	ConsoleLink    string    `json:"console_link,omitempty"`

	Libraries []setup.Library `json:"libraries,omitempty"` // whose files were restored without their bytes

	HeldTasks []scheduler.Repeat `json:"held_tasks,omitempty"` // paused by a restore
}

func (p *program) initRun(c *cli.Context) error {
	if err := exactly(0).check(c); err != nil {
		return err
	}
	cfg, err := p.nodeConfig(c)
	if err != nil {
		return err
	}
	if err := checkClusterName(c.String("cluster-name")); err != nil {
		return err
	}
	ctx, cancel := p.untilSignal(c.Context)
	defer cancel()
	r, err := p.machine.Init(ctx, cfg, c.String("cluster-name"), p.now)
	if err != nil {
		return initFailure(cfg, err)
	}
	return p.printNewCluster(c, cfg, r)
}

// printNewCluster prints the secrets and next steps for a new cluster.
func (p *program) printNewCluster(c *cli.Context, cfg config.Config, r setup.InitResult) error {
	p.survive(syscall.SIGPIPE) // to clean up below
	file, err := saveAdminToken(cfg.DataDir, r.AdminToken)
	if err != nil {
		fmt.Fprintf(p.stderr, "usher: the admin token could not be saved, write it down now: %v\n", err)
	}
	answer := initAnswer{
		ClusterID: r.ClusterID, ClusterName: r.ClusterName, NodeID: string(r.NodeID), NodeName: r.NodeName, ClusterAddr: r.Advertise,
		DataDir: r.DataDir, AdminToken: r.AdminToken, AdminTokenFile: file, JoinToken: r.JoinToken, JoinUses: r.JoinUses,
		JoinExpires: r.JoinExpires, RecoveryKey: r.RecoveryKey, Libraries: r.Libraries, ConsoleLink: r.ConsoleLink,
		JoinCommand: joinLine(r.JoinToken, []string{r.Advertise}, p.isService(c)), HeldTasks: r.Held,
	}
	err = p.emit(c, answer, func(o *printer) { o.initAnswer(p, c, answer) })
	if err == nil || r.RecoveryKey == "" {
		return err
	}
	// The recovery key was not shown and is not stored: such a cluster must not be used.
	if perr := p.machine.Purge(cfg.DataDir); perr != nil {
		return permanent("usher leave --purge, then usher init again", "the recovery key is lost, so the cluster in %s must be removed: %w", cfg.DataDir, errors.Join(err, perr))
	}
	return failed("repeat it where its output can be written", "no cluster was made, because its recovery key cannot be shown: %w", err)
}

func (o *printer) initAnswer(p *program, c *cli.Context, a initAnswer) {
	o.facts(
		"cluster", a.ClusterName+" ("+a.ClusterID+")",
		"node", a.NodeName+" ("+a.NodeID+")",
		"cluster port", a.ClusterAddr,
		"data", a.DataDir,
		"admin token", a.AdminToken,
		"saved in", a.AdminTokenFile,
	)
	o.line("\nStart this node:\n\n  %s", p.startCommand(c))
	o.line("\nJoin other machines (for %s, expires %s):\n\n  %s", plural(a.JoinUses, "machine"), p.relativeTime(a.JoinExpires), a.JoinCommand)
	if a.ConsoleLink != "" {
		o.line("\nOnce it runs, this signs a browser on this machine in to the console. It is good once, for an hour:\n\n  %s", a.ConsoleLink)
	}
	if a.RecoveryKey == "" { // restored
		o.line("\nThe recovery key stays the same: it also opens this cluster's snapshots.")
		if len(a.Libraries) > 0 {
			o.lackBytes(a.Libraries)
		}
		o.heldTasks(a.HeldTasks)
		return
	}
	o.line("\nThe recovery key opens snapshots when all servers are lost. It is only shown now:\n\n  %s", a.RecoveryKey)
	o.line("\nnext: keep the recovery key somewhere else, not on these machines")
}

// lackBytes says which files may have to come from a backup of their own.
func (o *printer) lackBytes(all []setup.Library) {
	o.line("\nThe snapshot lists files of libraries, without their bytes:\n")
	var rows [][]string
	for _, l := range all {
		rows = append(rows, []string{l.Name, strconv.Itoa(l.Files), bytesText(uint64(l.Bytes))})
	}
	o.table([]string{"LIBRARY", "FILES", "SIZE"}, rows)
	o.line("\nOnce the nodes are up, see which of them no disk has:\n\n  usher library status %s", all[0].Name)
}

// startService starts the node of the installation, now and with the machine.
const startService = "systemctl enable --now usher"

// isService reports whether this command line's node is the one that systemd runs here.
func (p *program) isService(c *cli.Context) bool {
	path, _ := p.configFile(c)
	if path == "" || path != p.defaultConfig {
		return false
	}
	unit := p.examiner.Unit(c.Context)
	return unit != nil && unit.Load == "loaded"
}

// startCommand starts the node: as a service, or with the flags of this command line, which are not stored in the data
// directory.
func (p *program) startCommand(c *cli.Context) string {
	if p.isService(c) {
		return startService
	}
	var flags []string
	add := func(name, value string) { flags = append(flags, " --"+name+" "+shellQuote(value)) }
	if path := c.String("config"); path != "" {
		add("config", path)
	}
	line := givenFlags(c)
	for _, f := range config.Fields() {
		if f.Flag == "name" || f.Flag == "join-token-file" { // only used once
			continue
		}
		for _, v := range line[f.Flag] {
			add(f.Flag, v)
		}
	}
	return "usher agent" + strings.Join(flags, "")
}

// checkClusterName runs first: a later error would seem to be about the directory or the snapshot.
func checkClusterName(name string) error {
	if !peer.ValidName(name) {
		return usage("use 1 to 63 characters of a-z, 0-9, '-' and '.', beginning and ending with a letter or digit", "%q cannot be a cluster's name", name)
	}
	return nil
}

func initFailure(cfg config.Config, err error) error {
	switch {
	case isLocked(err):
		return failed("stop the agent, or name another directory with --data-dir", "%w", err)
	case errors.Is(err, config.ErrAdvertise):
		return permanent("give --advertise ADDRESS", "%w", err)
	case isPermanent(err) && !errors.Is(err, pki.ErrHasIdentity):
		return permanent("correct that, or name another directory with --data-dir", "%w", err)
	case isPermanent(err):
		return permanent("start the existing node with usher agent, or name another directory with --data-dir", "%w", err)
	}
	return fmt.Errorf("make a cluster in %s: %w", cfg.DataDir, err)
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
