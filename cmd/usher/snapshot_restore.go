package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
)

func (h *host) snapshotRestoreCommand() *cli.Command {
	flags := []cli.Flag{
		recoveryKeyFlag(),
		boolFlag("foreign", "with --over: accept a snapshot of another cluster, such as the one that this cluster was restored from"),
		boolFlag("over", "restore settings and tasks in the running cluster, instead of creating a new cluster"),
		yesFlag(),
		stringFlag("cluster-name", "NAME", "name of the new cluster (default: the name in the snapshot)"),
	}
	return &cli.Command{
		Name: "restore", Usage: "create a new cluster from a snapshot, or restore settings and tasks in a running one", ArgsUsage: "FILE",
		Description: `Makes this machine the first node of a new cluster, like usher init, with the snapshot's settings, tasks, tokens, secrets and history. The new cluster has its own identity, so nodes of the old cluster cannot interfere if they return. All other machines must join again. The recovery key stays the same.

With --over, a running cluster keeps its nodes, tokens, sessions and history, and gets the snapshot's settings and tasks. The command first shows the differences, including those that it does not restore: applications, grants, rules, providers, users, libraries and secrets.`,
		Flags:  append(flags, configFlags("data-dir", "name", "bind", "advertise")...),
		Action: h.snapshotRestore,
	}
}

func (h *host) snapshotRestore(c *cli.Context) error {
	if c.Bool("over") && c.IsSet("cluster-name") {
		return usage("omit --cluster-name", "with --over the running cluster keeps its name")
	}
	if c.Bool("over") {
		return h.action(exactly(1), (*call).restoreInPlace)(c)
	}
	if err := exactly(1).check(c); err != nil {
		return err
	}
	if c.IsSet("cluster-name") {
		if err := checkClusterName(c.String("cluster-name")); err != nil {
			return err
		}
	}
	cfg, err := h.nodeConfig(c)
	if err != nil {
		return err
	}
	ctx, cancel := h.untilSignal(c.Context)
	defer cancel()
	key, err := h.mustRecoveryKey(ctx, c)
	if err != nil {
		return err
	}
	path := c.Args().First()
	f, err := openSnapshotFile(path)
	if err != nil {
		return err
	}
	defer f.Close()
	r, err := h.machine.Restore(ctx, cfg, setup.RestoreOptions{From: f, Key: key, ClusterName: c.String("cluster-name"), By: currentUser(), Now: h.now})
	switch {
	case err != nil && isPermanent(err), err != nil && isLocked(err), errors.Is(err, config.ErrAdvertise):
		return initFailure(cfg, err)
	case diskFull(err):
		return err
	case err != nil:
		return unreadableSnapshot(path, err)
	}
	return h.printNewCluster(c, cfg, r)
}

// change is a difference between a snapshot and the running cluster.
type change struct {
	What string `json:"what"` // setting or task
	Name string `json:"name"`
	Now  string `json:"now"` // "" if it does not exist
	Then string `json:"then"`

	apply func(context.Context) error // nil for settings, which change together
}

// restoreOverResult is what restore --over prints as JSON.
type restoreOverResult struct {
	File     string     `json:"file"`
	Revision uint64     `json:"revision"` // of the snapshot
	Changes  []change   `json:"changes"`
	LeftOut  []omission `json:"left_out,omitempty"`
}

func (c *call) restoreInPlace() error {
	key, err := c.mustRecoveryKey(c.ctx, c.cli)
	if err != nil {
		return err
	}
	f, err := openSnapshotFile(c.arg(0))
	if err != nil {
		return err
	}
	defer f.Close()
	s, err := snapshot.Open(f, key)
	if err != nil {
		return unreadableSnapshot(c.arg(0), err)
	}
	if err := c.sameCluster(s); err != nil {
		return err
	}
	out, settings, err := c.differences(s.State.View())
	if err != nil {
		return err
	}
	out.File, out.Revision = c.arg(0), s.Header.Revision
	preview := &printer{}
	if len(out.Changes) > 0 {
		preview.changes(out.Changes)
	}
	preview.omissions(out.LeftOut)
	fmt.Fprint(c.stderr, preview.String())
	if err := c.applyChanges(out.Changes, settings); err != nil {
		return err
	}
	return c.printResult(out, func(o *printer) {
		switch {
		case len(out.LeftOut) > 0:
			o.line("done: %s; not restored: %s", plural(len(out.Changes), "change"), plural(len(out.LeftOut), "difference"))
		case len(out.Changes) == 0:
			o.line("nothing to restore: the settings and tasks already match the snapshot")
		default:
			o.line("done: %s", plural(len(out.Changes), "change"))
		}
	})
}

// applyChanges asks for confirmation and applies the changes. Settings are applied first and atomically, because a mix of old and
// new settings could admit users that neither set allows.
func (c *call) applyChanges(changes []change, settings map[string]string) error {
	if len(changes) == 0 {
		return nil
	}
	if err := c.confirm("make these changes in the running cluster"); err != nil {
		return err
	}
	if changes[0].apply == nil {
		if _, err := callGuarded(c, func(ctx context.Context, widen api.Option) (api.Settings, error) {
			return c.api.ImportSettings(ctx, api.Settings{Settings: settings, Reset: true}, widen)
		}); err != nil {
			return err
		}
	}
	for i, ch := range changes {
		if ch.apply == nil {
			continue
		}
		if _, err := callAPI(c, func(ctx context.Context) (struct{}, error) { return struct{}{}, ch.apply(ctx) }); err != nil {
			return failed("run the command again to apply the remaining changes", "%d of %s applied; %s %s: %w",
				i, plural(len(changes), "change"), ch.What, ch.Name, err)
		}
	}
	return nil
}

// sameCluster rejects a snapshot of another cluster, unless --foreign is set.
func (c *call) sameCluster(s *snapshot.Snapshot) error {
	st, err := invoke(c, c.api.Status)
	if err != nil || st.Cluster.ID == s.Header.ClusterID || c.cli.Bool("foreign") {
		return err
	}
	return failed("is it the right file? --foreign accepts it anyway", "%s belongs to cluster %s (%s), but this is cluster %s (%s)",
		c.arg(0), s.Header.ClusterName, s.Header.ClusterID, st.Cluster.Name, st.Cluster.ID)
}

func (o *printer) changes(all []change) {
	var rows [][]string
	for _, ch := range all {
		rows = append(rows, []string{ch.What, ch.Name, ch.Now, ch.Then})
	}
	o.table([]string{"WHAT", "NAME", "NOW", "THEN"}, rows)
}

// differences compares a snapshot with the running cluster. It also returns the settings to import.
func (c *call) differences(then fsm.View) (restoreOverResult, map[string]string, error) {
	now, err := listAll(c, c.api.Settings)
	if err != nil {
		return restoreOverResult{}, nil, err
	}
	tasks, err := listAll(c, c.api.Tasks)
	if err != nil {
		return restoreOverResult{}, nil, err
	}
	omitted, err := c.omittedRows(then)
	if err != nil {
		return restoreOverResult{}, nil, err
	}
	out, settings := restoredSettings(now.Items, then, omitted)
	out.Changes, out.LeftOut = append(out.Changes, c.taskDifferences(tasks.Items, then)...), append(out.LeftOut, omitted...)
	return out, settings, nil
}

func (c *call) taskDifferences(tasks []api.Task, then fsm.View) []change {
	var out []change
	running := map[string]api.Task{}
	for _, t := range tasks {
		running[t.Name] = t
	}
	specs := map[string]api.TaskSpec{}
	for _, row := range then.Tasks() {
		specs[row.Name] = taskspec.Of(row, then.TaskFiles(row.Name))
	}
	for _, name := range taskspec.InOrder(specs) {
		row := then.Task(name)
		out = append(out, c.taskChanges(running, name, specs[name], row.Paused, row.Reason)...)
	}
	gone := map[string]api.TaskSpec{}
	for name, t := range running {
		if _, stays := specs[name]; !stays {
			gone[name] = t.TaskSpec
		}
	}
	for _, name := range slices.Backward(taskspec.InOrder(gone)) {
		etag := running[name].Etag
		out = append(out, change{"task", name, taskSummary(running[name].TaskSpec, running[name].Paused), "", func(ctx context.Context) error {
			return c.api.RemoveTask(ctx, name, api.IfMatch(etag))
		}})
	}
	return out
}

// restoredSettings compares the current settings with a snapshot's. It returns the differences, and the full set of values to
// import.
func restoredSettings(now []api.Setting, then fsm.View, omitted []omission) (restoreOverResult, map[string]string) {
	var out restoreOverResult
	running, values := byKey(now), map[string]string{}
	for _, spec := range fsm.Schema() {
		key, row := spec.Key, then.SettingRow(spec.Key)
		s, known := running[key]
		isSet, value := known && s.Source != api.SourceDefault, ""
		if row != nil {
			value = row.Value
		}
		differs, why := isSet != (row != nil) || isSet && s.Value != value, ""
		switch {
		// Never restored: the row holds only a placeholder, and the old secret may have been replaced for a reason.
		case spec.Type == fsm.TypeSecret:
			if differs || isSet && s.Modified != row.Modified {
				out.LeftOut = append(out.LeftOut, omission{"setting", key, "a secret stays as it is"})
			}
			continue
		case !differs:
		case fsm.IsState(key):
			why = "it is a state of the cluster, not configuration"
		case key == "sign_in.access" && s.Value == fsm.AccessGranted:
			why = "it stays granted, or grants would no longer apply"
		case key == "sign_in.provider" && slices.Contains(omitted, omission{"provider", value, onlyInFile}):
			why = "there is no provider " + value + " any more"
		default:
			out.Changes = append(out.Changes, change{What: "setting", Name: key, Now: settingSummary(s.Value, isSet), Then: settingSummary(value, row != nil)})
		}
		if why != "" {
			out.LeftOut = append(out.LeftOut, omission{"setting", key, why})
			if isSet {
				values[key] = s.Value
			}
		} else if row != nil {
			values[key] = value
		}
	}
	return out, values
}

func settingSummary(value string, set bool) string {
	if !set {
		return "default"
	}
	return quoteEmpty(value)
}

func (c *call) taskChanges(running map[string]api.Task, name string, spec api.TaskSpec, paused bool, reason string) []change {
	old, there := running[name]
	if there && taskSummary(old.TaskSpec, old.Paused) == taskSummary(spec, paused) {
		return nil
	}
	now := ""
	if there {
		now = taskSummary(old.TaskSpec, old.Paused)
	}
	return []change{{"task", name, now, taskSummary(spec, paused), func(ctx context.Context) error {
		guard := api.IfAbsent()
		if there {
			guard = api.IfMatch(old.Etag)
		}
		if _, err := c.api.PutTask(ctx, name, spec, guard); err != nil {
			return err
		}
		var err error
		switch {
		case paused && !old.Paused:
			_, err = c.api.PauseTask(ctx, name, reason)
		case !paused && old.Paused:
			_, err = c.api.ResumeTask(ctx, name)
		}
		return err
	}}}
}

// taskSummary formats a task's whole definition as one line.
func taskSummary(t api.TaskSpec, paused bool) string {
	words := taskWork(t)
	fields := taskspec.Fields(t)
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		if key != "document" && key != "program" {
			words += ", " + strings.ReplaceAll(key, "_", " ") + " " + fields[key]
		}
	}
	if paused {
		words += ", paused"
	}
	return words
}
