package snapshots

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/files"
	"github.com/ushercluster/usher/cmd/usher/internal/machine"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// How long a restore waits for a new node to create its replicas, and for one of them to install the files.
const (
	replicaPatience = 15 * time.Second
	installPatience = 3 * time.Minute
)

func restoreCommand(h *machine.Host) *cli.Command {
	flags := append(newClusterFlags(), recoveryKeyFlag(), command.YesFlag(), command.BoolFlag("apps",
		"start the engine for apps; the default if the backup has apps, except with --drill or other engines"))
	return &cli.Command{
		Name: "restore", Usage: "rebuild a lost cluster from a backup, with this machine as its first node", ArgsUsage: "DIR",
		Description: "Restores the state from the newest backup in DIR, starts the service, and restores every library. " +
			"DIR was written by usher backup, or is a node's snapshot_dir. To choose one of its backups, name that one's snapshot " +
			"file instead.\n\n" +
			"The cluster gets a new identity, so the other machines join again. If a library has no replica yet, the command " +
			"exits with 6; run it again when one has joined.",
		Flags:  append(flags, command.ConfigFlags("data-dir", "name", "bind", "advertise", "door")...),
		Action: func(c *cli.Context) error { return restoreAll(h, c) },
	}
}

// restoreResult is what usher restore prints as JSON.
type restoreResult struct {
	File      string              `json:"file"` // the snapshot
	Saved     time.Time           `json:"saved"`
	Cluster   *machine.InitResult `json:"cluster,omitempty"` // absent if an earlier run has created it
	Libraries []files.Restored    `json:"libraries"`
}

// rebuild is a running usher restore.
type rebuild struct {
	*machine.Host
	cli  *cli.Context
	cfg  config.Config
	from choice
	out  restoreResult
}

func restoreAll(h *machine.Host, c *cli.Context) error {
	if err := checkNewCluster(c); err != nil {
		return err
	}
	path, err := directoryArg(c)
	if err != nil {
		return err
	}
	all, err := storedIn(path)
	if err != nil {
		return err
	}
	r := rebuild{Host: h, cli: c, out: restoreResult{Libraries: []files.Restored{}}}
	if r.cfg, err = machine.NodeConfig(h.Program, c); err != nil {
		return err
	}

	ctx, cancel := h.UntilSignal(c.Context)
	defer cancel()
	isNode, err := h.Node.HasIdentity(r.cfg.DataDir)
	if err == nil && !isNode {
		err = r.createNode(ctx, all)
	}
	if err == nil {
		err = r.fillLibraries(ctx, all)
	}
	if r.out.Cluster == nil && err != nil {
		return err
	}

	// A new cluster's tokens are printed whatever has failed since.
	r.out.File, r.out.Saved = r.from.File, r.from.Header.Taken
	return cmp.Or(h.Emit(c, r.out, r.print), err, r.incomplete())
}

// createNode makes this machine the first node of a cluster with the state of the best backup, and starts its service.
func (r *rebuild) createNode(ctx context.Context, all []snapshot.Stored) error {
	key, err := mustRecoveryKey(ctx, r.Program, r.cli)
	if err != nil {
		return err
	}
	if r.from, err = choose(all, func(s snapshot.Stored) ([]string, error) { return librariesIn(s, key) }); err != nil {
		return err
	}
	for _, text := range slices.Concat(r.from.skipped, r.from.Lacks()) {
		fmt.Fprintln(r.Stderr, "warning: "+output.Printable(text))
	}
	if err := r.from.refuseLoss(); err != nil {
		return err
	}

	start, err := r.PlanRestoredStart(r.cli, r.cfg, slices.Contains(r.from.libraries, api.AppsLibrary))
	if err != nil {
		return err
	}
	if h := r.from.Header; !r.cli.Bool("drill") {
		err = r.Confirm(ctx, r.cli, "a second cluster %s would run every task again (--drill prevents that): is the old one gone, so that "+
			"its backup of %s (%s) can replace it", h.ClusterName, h.Taken.Format(time.RFC3339), r.RelativeTime(h.Taken))
	}
	if err != nil {
		return err
	}

	made, err := restoreNode(ctx, r.Host, r.cli, r.cfg, r.from.File, key)
	if err != nil {
		return err
	}
	r.out.Cluster = new(r.NewCluster(r.cli, r.cfg, made))
	if start != nil {
		return start(ctx)
	}
	if len(r.from.libraries) > 0 {
		return incomplete([]string{"the libraries need a running agent"}, "start this node, and run the same command again")
	}
	return nil
}

// fillLibraries restores the libraries through this machine's agent.
func (r *rebuild) fillLibraries(ctx context.Context, all []snapshot.Stored) error {
	if r.out.Cluster != nil && len(r.from.libraries) == 0 {
		return nil
	}
	client, err := r.ConnectTo(ctx, r.cli, r.cfg)
	if err != nil {
		return err
	}
	defer client.Close()
	c := &command.Call{Program: r.Program, CLI: r.cli, API: client, Ctx: ctx}

	if r.out.Cluster == nil {
		if r.from, err = r.origin(c, all); err != nil {
			return command.ExplainConnection(err, client.Address())
		}
	}
	libraries, err := awaitLibraries(c, r.from.libraries, replicaPatience, "a replica", isUsable)
	if err != nil {
		return err
	}

	var filled []string
	for _, l := range libraries {
		done := files.Restored{Library: l.Name, Missing: l.Files, Problem: awaitedReplica(l)}
		if slices.ContainsFunc(l.Carriers, isUsable) {
			from, _ := r.from.Library(l.Name) // What it lacks remains missing, and is reported as such.
			if done, err = files.RestoreLibrary(c, l.Name, from, r.from.Header.Revision); err != nil {
				done.Problem = err.Error()
			} else {
				filled = append(filled, l.Name)
			}
		}
		r.out.Libraries = append(r.out.Libraries, done)
	}

	// A new replica counts as complete for a moment, until it has compared its folder with the state.
	isFilled := func(r api.Carrier) bool { return r.Complete && c.Now().Sub(r.At) > time.Second }

	// The files are safe by now, so a large library that takes longer is no failure.
	_, err = awaitLibraries(c, filled, installPatience, "its files", isFilled)
	return err
}

// origin returns the backup from which an earlier run has restored this node's cluster. The directory may have newer ones by now.
func (r *rebuild) origin(c *command.Call, all []snapshot.Stored) (choice, error) {
	libraries, err := c.ListAll(c.API.Libraries)
	if err != nil {
		return choice{}, err
	}

	var names []string
	var restored uint64
	for _, l := range libraries.Items {
		if l.Restored != 0 && l.Files > 0 {
			names, restored = append(names, l.Name), l.Restored
		}
	}
	all = slices.DeleteFunc(all, func(s snapshot.Stored) bool { return s.Header.Revision+fsm.SkippedRevisions != restored })
	if len(all) == 0 {
		return choice{}, command.Permanent("use an empty machine; to undo changes in this cluster, see docs/operate/runbook.md#undo-a-change",
			"there is already a node in %s, and its cluster awaits no files from this backup", r.cfg.DataDir)
	}
	return choose(all, func(snapshot.Stored) ([]string, error) { return names, nil })
}

// awaitLibraries returns the named libraries once each has a replica that is ready, or after a time.
func awaitLibraries(c *command.Call, names []string, limit time.Duration, what string, ready func(api.Carrier) bool) ([]api.Library, error) {
	var out []api.Library
	began := c.Now()
	err := c.PollUntil(func(g *command.Progress) (bool, error) {
		all, err := c.ListAll(c.API.Libraries)
		out = slices.DeleteFunc(all.Items, func(l api.Library) bool { return !slices.Contains(names, l.Name) })

		i := slices.IndexFunc(out, func(l api.Library) bool { return !slices.ContainsFunc(l.Carriers, ready) })
		if i >= 0 {
			g.Show("library %s is waiting for %s", out[i].Name, what)
		}
		return i < 0 || c.Now().Sub(began) >= limit, err
	})
	return out, err
}

func isUsable(r api.Carrier) bool { return !r.Down && r.Folder != "" }

// awaitedReplica says which node a library without a replica needs.
func awaitedReplica(l api.Library) string {
	switch {
	case len(l.Carriers) > 0:
		return "its replica on " + l.Carriers[0].Node.Name + " is not ready; see usher library status " + l.Name
	case len(l.Tags) > 0:
		return "it awaits a node with an engine and the tag " + strings.Join(l.Tags, " or ")
	}
	return "it awaits a node with an engine"
}

func (r *rebuild) incomplete() error {
	var problems []string
	for _, l := range r.out.Libraries {
		if l.Problem != "" {
			problems = append(problems, "library "+l.Library+": "+l.Problem)
		}
	}
	if len(problems) == 0 {
		return nil
	}
	return incomplete(problems,
		"join the other machines, and run the same command again; if files stay missing, see docs/operate/runbook.md#library-files-are-lost")
}

func (r *rebuild) print(o *output.Printer) {
	o.Facts("backup", r.out.File, "saved", r.out.Saved.Format(time.RFC3339)+" ("+r.RelativeTime(r.out.Saved)+")")

	var rows [][]string
	for _, l := range r.out.Libraries {
		rows = append(rows, []string{l.Library, strconv.Itoa(l.Restored), output.Bytes(uint64(l.Bytes)), strconv.Itoa(l.Missing)})
	}
	if len(rows) > 0 {
		o.Line("")
		o.Table([]string{"LIBRARY", "RESTORED", "SIZE", "MISSING"}, rows)
	}

	if r.out.Cluster != nil {
		o.Line("")
		r.PrintRestored(o, r.cli, *r.out.Cluster)
	}
}
