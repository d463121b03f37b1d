package snapshots

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/admin/clusterfile"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/cmd/usher/internal/cluster"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/machine"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
	"github.com/ushercluster/usher/cmd/usher/internal/tasks"
	"github.com/ushercluster/usher/fsm"
)

func snapshotRestoreCommand(h *machine.Host) *cli.Command {
	flags := []cli.Flag{
		recoveryKeyFlag(),
		command.BoolFlag("foreign",
			"with --over: accept a snapshot of another cluster, such as the one that this cluster was restored from"),
		command.BoolFlag("over", "restore settings and tasks in the running cluster, instead of creating a new cluster"),
		command.BoolFlag("all", "with --over: restore everything that usher cluster export lists"),
		command.RepeatedFlag("only", "KIND", "with --over: restore only this kind, such as grants, or one object, such as grants/sales"),
		command.BoolFlag("dry-run", "with --all or --only: only show the difference"),
		cluster.WidenFlag(),
		command.YesFlag(),
	}
	return &cli.Command{
		Name: "restore", Usage: "create a new cluster from a snapshot, or restore settings and tasks in a running one", ArgsUsage: "FILE",
		Description: "Makes this machine the first node of a new cluster, like usher init, with the snapshot's settings, tasks, " +
			"tokens, secrets and history. The new cluster has its own identity, so nodes of the old cluster cannot interfere " +
			"if they return. All other machines must join again. The cluster keeps the snapshot's recovery key.\n\n" +
			"With --over, a running cluster keeps its nodes, tokens, sessions and history, and gets the snapshot's settings " +
			"and tasks. The command first shows the differences, including those that it does not restore: applications, " +
			"grants, rules, providers, users, libraries and secrets. --all and --only restore those too, like usher cluster " +
			"apply --prune. If --only names a single object, nothing is removed. The kinds are " +
			strings.Join(clusterfile.Sections(), ", ") + ".",
		Flags:  slices.Concat(flags, newClusterFlags(), command.ConfigFlags("data-dir", "name", "bind", "advertise")),
		Action: func(c *cli.Context) error { return snapshotRestore(h, c) },
	}
}

func newClusterFlags() []cli.Flag {
	return []cli.Flag{
		command.BoolFlag("drill", "test the snapshot while its cluster still runs: hold tasks, receivers, ACME orders and backups"),
		command.StringFlag("cluster-name", "NAME", "name of the new cluster (default: the name in the snapshot)"),
	}
}

// checkNewCluster checks the argument and the flags of a command that creates a cluster.
func checkNewCluster(c *cli.Context) error {
	if err := command.Exactly(1).Check(c); err != nil || !c.IsSet("cluster-name") {
		return err
	}
	return machine.CheckClusterName(c.String("cluster-name"))
}

func snapshotRestore(h *machine.Host, c *cli.Context) error {
	switch chosen := c.Bool("all") || c.IsSet("only"); {
	case chosen && !c.Bool("over"):
		return command.Usage("add --over", "--all and --only restore into a running cluster")
	case c.Bool("drill") && c.Bool("over"):
		return command.Usage("omit --over, and use a spare machine",
			"--drill creates a separate cluster, but --over changes the running one")
	case c.Bool("all") && c.IsSet("only"):
		return command.Usage("omit one of them", "--all and --only contradict each other")
	case !chosen && (c.Bool("dry-run") || c.Bool("widen")):
		return command.Usage("add --over with --all or --only KIND", "--dry-run and --widen need --all or --only")
	}
	if c.Bool("over") && c.IsSet("cluster-name") {
		return command.Usage("omit --cluster-name", "with --over the running cluster keeps its name")
	}
	if c.Bool("over") {
		return h.Action(command.Exactly(1), restoreInPlace)(c)
	}
	if err := checkNewCluster(c); err != nil {
		return err
	}
	cfg, err := machine.NodeConfig(h.Program, c)
	if err != nil {
		return err
	}
	ctx, cancel := h.UntilSignal(c.Context)
	defer cancel()
	key, err := mustRecoveryKey(ctx, h.Program, c)
	if err != nil {
		return err
	}
	r, err := restoreNode(ctx, h, c, cfg, c.Args().First(), key)
	if err != nil {
		return err
	}
	return h.PrintNewCluster(c, cfg, r)
}

// restoreNode makes this machine the first node of a new cluster, with the state in a snapshot file.
func restoreNode(
	ctx context.Context, h *machine.Host, c *cli.Context, cfg config.Config, path string, key pki.RecoveryKey,
) (setup.InitResult, error) {
	f, err := openSnapshotFile(path)
	if err != nil {
		return setup.InitResult{}, err
	}
	defer f.Close()

	r, err := h.Node.Restore(ctx, cfg, setup.RestoreOptions{
		From: f, Key: key, ClusterName: c.String("cluster-name"), By: machine.CurrentUser(), Now: h.Now, Drill: c.Bool("drill"),
	})
	switch {
	case err == nil || platform.DiskFull(err):
		return r, err
	case machine.IsPermanent(err), machine.IsLocked(err), errors.Is(err, config.ErrAdvertise):
		return r, machine.InitFailure(cfg, err)
	}
	return r, unreadableSnapshot(path, err)
}

// change is a difference between a snapshot and the running cluster.
type change struct {
	What string `json:"what"` // setting or task
	Name string `json:"name"`
	Now  string `json:"now"` // the current value, or "" if the object does not exist
	Then string `json:"then"`

	apply func(context.Context) error // makes the change; nil for settings, which are all restored together
}

// restoreOverResult is what restore --over prints as JSON.
type restoreOverResult struct {
	File     string     `json:"file"`
	Revision uint64     `json:"revision"` // of the snapshot
	Changes  []change   `json:"changes"`
	LeftOut  []omission `json:"left_out,omitempty"`
}

func restoreInPlace(c *command.Call) error {
	key, err := mustRecoveryKey(c.Ctx, c.Program, c.CLI)
	if err != nil {
		return err
	}
	f, err := openSnapshotFile(c.Arg(0))
	if err != nil {
		return err
	}
	defer f.Close()
	s, err := snapshot.Open(f, key)
	if err != nil {
		return unreadableSnapshot(c.Arg(0), err)
	}
	if err := sameCluster(c, s); err != nil {
		return err
	}
	if c.CLI.Bool("all") || c.CLI.IsSet("only") {
		return restoreKinds(c, s, c.CLI.StringSlice("only"))
	}
	out, settings, err := differences(c, s.State.View())
	if err != nil {
		return err
	}
	out.File, out.Revision = c.Arg(0), s.Header.Revision
	preview := &output.Printer{}
	if len(out.Changes) > 0 {
		printChanges(preview, out.Changes)
	}
	printOmissions(preview, out.LeftOut)
	fmt.Fprint(c.Stderr, preview.String())
	if err := applyChanges(c, out.Changes, settings); err != nil {
		return err
	}
	return c.Print(out, func(o *output.Printer) {
		switch {
		case len(out.LeftOut) > 0:
			o.Line("done: %s; not restored: %s", output.Plural(len(out.Changes), "change"), output.Plural(len(out.LeftOut), "difference"))
		case len(out.Changes) == 0:
			o.Line("nothing to restore: the settings and tasks already match the snapshot")
		default:
			o.Line("done: %s", output.Plural(len(out.Changes), "change"))
		}
	})
}

// restoreKinds restores the objects that only selects, by exporting them from the snapshot and applying the export to the running
// cluster. Secrets that the cluster still has keep their current values, because they may have been replaced after a leak.
func restoreKinds(c *command.Call, s *snapshot.Snapshot, only []string) error {
	file, err := clusterfile.Export(s.State.View(), only...)
	if err != nil {
		return command.Usage("--all --dry-run lists what can be restored", "%s: %w", c.Arg(0), err)
	}
	secrets, err := clusterfile.Secrets(s.State.View(), file, s.OpenSecret)
	if err != nil {
		return unreadableSnapshot(c.Arg(0), err)
	}
	wholeKinds := !strings.Contains(strings.Join(only, ""), "/")
	err = cluster.Apply(c, api.ClusterApply{File: file, Secrets: secrets, KeepSecrets: true, Prune: wholeKinds})
	p, ok := errors.AsType[*api.Problem](err)
	if !ok || p.Code != api.CodeInvalid {
		return err
	}

	if p.Cause != "" { // Drop the line number, because the user never sees the exported file.
		p.Detail, p.Next = p.Cause, "nothing was changed; use --only to add what is missing, or to leave this out"
	}
	return err
}

// applyChanges asks for confirmation and applies the changes. Settings are applied first and atomically, because a mix of old and
// new settings could admit users that neither set allows.
func applyChanges(c *command.Call, changes []change, settings map[string]string) error {
	if len(changes) == 0 {
		return nil
	}
	if err := c.Confirm("make these changes in the running cluster"); err != nil {
		return err
	}
	if changes[0].apply == nil {
		if _, err := c.InvokeWith(c.API.ImportSettings, api.Settings{Settings: settings, Reset: true}); err != nil {
			return err
		}
	}
	for i, ch := range changes {
		if ch.apply == nil {
			continue
		}
		if err := c.Do(ch.apply); err != nil {
			return command.Failed("run the command again to apply the remaining changes", "%d of %s applied; %s %s: %w",
				i, output.Plural(len(changes), "change"), ch.What, ch.Name, err)
		}
	}
	return nil
}

// sameCluster rejects a snapshot of another cluster, unless --foreign is set.
func sameCluster(c *command.Call, s *snapshot.Snapshot) error {
	st, err := c.Invoke(c.API.Status)
	if err != nil || st.Cluster.ID == s.Header.ClusterID || c.CLI.Bool("foreign") {
		return err
	}
	return command.Failed("is it the right file? --foreign accepts it anyway", "%s belongs to cluster %s (%s), but this is cluster %s (%s)",
		c.Arg(0), s.Header.ClusterName, s.Header.ClusterID, st.Cluster.Name, st.Cluster.ID)
}

func printChanges(o *output.Printer, all []change) {
	var rows [][]string
	for _, ch := range all {
		rows = append(rows, []string{ch.What, ch.Name, ch.Now, ch.Then})
	}
	o.Table([]string{"WHAT", "NAME", "NOW", "THEN"}, rows)
}

// differences compares a snapshot with the running cluster. It also returns the settings to import.
func differences(c *command.Call, then fsm.View) (restoreOverResult, map[string]string, error) {
	now, err := c.ListAll(c.API.Settings)
	if err != nil {
		return restoreOverResult{}, nil, err
	}
	tasks, err := c.ListAll(c.API.Tasks)
	if err != nil {
		return restoreOverResult{}, nil, err
	}
	omitted, err := omittedRows(c, then)
	if err != nil {
		return restoreOverResult{}, nil, err
	}
	out, settings := restoredSettings(now.Items, then, omitted)
	out.Changes, out.LeftOut = append(out.Changes, taskDifferences(c, tasks.Items, then)...), append(out.LeftOut, omitted...)
	return out, settings, nil
}

func taskDifferences(c *command.Call, tasks []api.Task, then fsm.View) []change {
	var out []change
	running := map[string]api.Task{}
	for _, t := range tasks {
		if t.App == "" { // An app's task belongs to its files, which stay as they are.
			running[t.Name] = t
		}
	}
	specs := map[string]api.TaskSpec{}
	for _, row := range then.Tasks() {
		if then.RefreshedApp(row.Name) == "" {
			specs[row.Name] = taskspec.Of(row, then.TaskFiles(row.Name))
		}
	}
	for _, name := range taskspec.InOrder(specs) {
		row := then.Task(name)
		out = append(out, taskChanges(c, running, name, specs[name], row.Paused, row.Reason)...)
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
			return c.API.RemoveTask(ctx, name, api.IfMatch(etag))
		}})
	}
	return out
}

// restoredSettings compares the current settings with a snapshot's. It returns the differences, and the full set of values to
// import.
func restoredSettings(now []api.Setting, then fsm.View, omitted []omission) (restoreOverResult, map[string]string) {
	var out restoreOverResult
	running, values := cluster.ByKey(now), map[string]string{}
	for _, spec := range fsm.Schema() {
		key, row := spec.Key, then.SettingRow(spec.Key)
		s, known := running[key]
		isSet, value := known && s.Source != api.SourceDefault, ""
		if row != nil {
			value = row.Value
		}
		differs, why := isSet != (row != nil) || isSet && s.Value != value, ""
		switch {
		// A secret setting is never restored: its row holds only a placeholder, and the old secret may have been replaced for a reason.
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
			out.Changes = append(out.Changes, change{
				What: "setting", Name: key, Now: settingSummary(s.Value, isSet), Then: settingSummary(value, row != nil),
			})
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
	return output.QuoteEmpty(value)
}

func taskChanges(c *command.Call, running map[string]api.Task, name string, spec api.TaskSpec, paused bool, reason string) []change {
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
		if _, err := c.API.PutTask(ctx, name, spec, guard); err != nil {
			return err
		}
		var err error
		switch {
		case paused && !old.Paused:
			_, err = c.API.PauseTask(ctx, name, reason)
		case !paused && old.Paused:
			_, err = c.API.ResumeTask(ctx, name)
		}
		return err
	}}}
}

// taskSummary formats a task's whole definition as one line.
func taskSummary(t api.TaskSpec, paused bool) string {
	words := tasks.TaskWork(t)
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

// omission is a difference between a snapshot and the running cluster that restore --over does not undo.
type omission struct {
	What string `json:"what"`
	Name string `json:"name"`
	Why  string `json:"why"`
}

const onlyInFile = "only in the file"

// omittedRows lists the differences between a snapshot and the cluster in everything but settings and tasks, none of which is
// restored.
func omittedRows(c *command.Call, v fsm.View) ([]omission, error) {
	var out []omission
	var errs []error
	add := func(found []omission, err error) {
		out = append(out, found...)
		errs = append(errs, err)
	}
	add(differingRows(c, "application", c.API.Applications, v.Applications(),
		func(r api.Application) (string, uint64) { return r.Name, r.Modified }, func(r *fsm.Application) (string, uint64) {
			return r.Name, r.Modified
		}))
	add(differingRows(c, "grant", c.API.Grants, v.Grants(),
		func(r api.Grant) (string, uint64) { return r.Name, r.Modified },
		func(r *fsm.Grant) (string, uint64) { return r.Name, r.Modified }))
	add(differingRows(c, "rule", c.API.Rules, v.Rules(),
		func(r api.Rule) (string, uint64) { return r.Name, r.Modified }, func(r *fsm.Rule) (string, uint64) { return r.Name, r.Modified }))
	add(differingRows(c, "provider", c.API.Providers, v.Providers(),
		func(r api.Provider) (string, uint64) { return r.Name, r.Modified }, func(r *fsm.Provider) (string, uint64) {
			return r.Name, r.Modified
		}))
	add(differingRows(c, "user", c.API.Users, v.Users(),
		func(r api.User) (string, uint64) { return r.Name, r.Modified }, func(r *fsm.User) (string, uint64) { return r.Name, r.Modified }))
	add(differingRows(c, "library", c.API.Libraries, v.Libraries(),
		func(r api.Library) (string, uint64) { return r.Name, r.Modified },
		func(r *fsm.Library) (string, uint64) { return r.Name, r.Modified }))
	add(differingRows(c, "catalogue entry", c.API.Catalogue, v.Catalogue(),
		func(r api.CatalogueEntry) (string, uint64) { return r.Document, r.Modified }, func(r *fsm.CatalogueEntry) (string, uint64) {
			return r.Document, r.Modified
		}))
	add(differingRows(c, "seat group", c.API.SeatGroups, v.SeatGroups(),
		func(r api.SeatGroup) (string, uint64) { return r.Group, r.Modified }, func(r *fsm.SeatGroup) (string, uint64) {
			return r.Group, r.Modified
		}))
	// Sealing a secret with a new key also changes its row, so only its existence is compared.
	add(differingRows(c, "secret", c.API.Secrets, v.Secrets(fsm.TaskSecret("")),
		func(r api.Secret) (string, uint64) { return fsm.TaskSecret(r.Name), r.Created }, func(r *fsm.Secret) (string, uint64) {
			return r.Name, r.Created
		}))
	return out, cmp.Or(errs...)
}

// differingRows returns the objects of one kind that exist only in the running cluster, exist only in the snapshot, or have different
// revisions in the two. ofNow returns the name and revision of a cluster's object, and ofThen those of a snapshot's row.
func differingRows[N, T any](c *command.Call, what string, list command.Lister[N], rows []T, ofNow func(N) (string, uint64),
	ofThen func(T) (string, uint64),
) ([]omission, error) {
	l, err := c.ListAll(list)
	why, then := map[string]string{}, map[string]uint64{}
	for _, row := range rows {
		name, revision := ofThen(row)
		why[name], then[name] = onlyInFile, revision
	}
	for _, item := range l.Items {
		name, revision := ofNow(item)
		switch was, ok := then[name]; {
		case !ok:
			why[name] = "only in the cluster"
		case was != revision:
			why[name] = "changed since"
		default:
			delete(why, name)
		}
	}
	var out []omission
	for _, name := range slices.Sorted(maps.Keys(why)) {
		out = append(out, omission{what, name, why[name]})
	}
	return out, err
}

func printOmissions(o *output.Printer, all []omission) {
	if len(all) == 0 {
		return
	}
	var rows [][]string
	for _, l := range all {
		rows = append(rows, []string{l.What, l.Name, l.Why})
	}
	o.Line("These differ, and are not restored:")
	o.Table([]string{"WHAT", "NAME", "WHY"}, rows)
	o.Line("To restore more than settings and tasks, add --all or --only KIND.")
}
