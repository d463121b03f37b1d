package migrate

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/qlikview"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/tasklist"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

const pauseReason = "imported; disable its triggers in Qlik before you resume it"

func engineFlag() cli.Flag {
	return command.StringFlag("engine", "NAME", "name of the engines that run the imported tasks; needed unless all engines have one name")
}

// planTasks compares Qlik's tasks with the cluster's. It returns the tasks to create, and the steps that the user must take by hand.
func planTasks(c *command.Call, tasks []tasklist.Task) ([]tasklist.Change, []tasklist.Left, error) {
	if len(tasks) == 0 {
		return nil, nil, nil
	}
	engine, err := taskEngine(c)
	if err != nil {
		return nil, nil, err
	}
	existing, err := c.ListAll(c.API.Tasks)
	if err != nil {
		return nil, nil, err
	}
	changes, left := tasklist.Convert(tasks, tasklist.Cluster{Tasks: existing.Items, Engine: engine, Now: c.Now()})
	return changes, left, nil
}

// taskEngine returns the engine name for imported tasks. Without one, a task would never run on an application's engine.
func taskEngine(c *command.Call) (string, error) {
	const next = "give the name that the Qlik engines have in the nodes' usher.yaml"
	nodes, err := c.ListAll(c.API.Nodes)
	if err != nil {
		return "", err
	}
	var names []string
	for _, n := range nodes.Items {
		for _, e := range n.Engines {
			names = append(names, e.Name)
		}
	}
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	switch name, known := c.CLI.String("engine"), cmp.Or(strings.Join(names, ", "), "none"); {
	case slices.Contains(names, name):
		return name, nil
	case name != "": // Reject an unknown name, because importing again would not correct the engine of existing tasks.
		return "", command.Usage(next, "--engine: no engine is named %.64q (the cluster's engines: %s)", name, known)
	case len(names) != 1:
		return "", command.Usage(next, "--engine NAME is missing (the cluster's engines: %s)", known)
	}
	return names[0], nil
}

func createTasks(c *command.Call, changes []tasklist.Change) error {
	progress := c.NewProgress()
	defer progress.Done()
	for i, ch := range changes {
		if i > 0 && i%100 == 0 {
			progress.Show("%d of %d tasks imported", i, len(changes))
		}
		if err := c.Do(func(ctx context.Context) error { return createPaused(ctx, c.API, ch) }); err != nil {
			return fmt.Errorf("%d of %s imported (run the command again to continue); task %s: %w", i, output.Plural(len(changes), "task"),
				ch.Name, err)
		}
	}
	return nil
}

// createPaused creates an imported task in the paused state. It adds the triggers only after pausing the task, so that the task cannot
// run even if the import is interrupted.
func createPaused(ctx context.Context, client *api.Client, ch tasklist.Change) error {
	if ch.Etag == "" {
		idle := ch.TaskSpec
		idle.Triggers = []string{tasklist.NoTrigger}
		created, err := client.PutTask(ctx, ch.Name, idle, api.IfAbsent())
		if err != nil {
			return err
		}
		ch.Etag = created.Etag
	}
	paused, err := client.PauseTask(ctx, ch.Name, pauseReason, api.IfMatch(ch.Etag))
	if err == nil {
		_, err = client.PutTask(ctx, ch.Name, ch.TaskSpec, api.IfMatch(paused.Etag))
	}
	return err
}

func taskRows(changes []tasklist.Change) [][]string {
	var rows [][]string
	for _, ch := range changes {
		when := strings.Replace(strings.Join(ch.Triggers, "; "), tasklist.NoTrigger, "no trigger", 1)
		for _, window := range ch.NotWhile {
			when += "; not while " + window
		}
		if ch.Zone != "" {
			when += " (" + ch.Zone + ")"
		}
		rows = append(rows, []string{"task", ch.Name, "", "paused: " + when})
	}
	return rows
}

// taskResult is what import qlikview --tasks prints as JSON.
type taskResult struct {
	DryRun bool              `json:"dry_run"` // nothing was changed
	Tasks  []tasklist.Change `json:"tasks"`
	Left   []tasklist.Left   `json:"left"`
}

func importQlikViewTasks(c *command.Call) error {
	if slices.ContainsFunc([]string{"config", "cluster", "scan"}, c.CLI.IsSet) {
		return command.Usage("import the configuration first, then the tasks",
			"--tasks cannot be combined with --config, --cluster or --scan")
	}
	zone, err := tasklist.LoadZone(c.CLI.String("zone"))
	if err != nil {
		return command.Usage("give the time zone of the machine that runs QlikView's distribution service", "--zone: %w", err)
	}
	tasks, unprepared, err := readQlikViewTasks(c, c.CLI.String("tasks"), zone)
	if err != nil {
		return err
	}
	if err := mustBeAdmin(c); err != nil {
		return err
	}
	changes, left, err := planTasks(c, tasks)
	if err != nil {
		return err
	}
	out := taskResult{
		DryRun: c.CLI.Bool("dry-run"), Tasks: append([]tasklist.Change{}, changes...),
		Left: slices.Concat([]tasklist.Left{qlikview.Assumptions()}, unprepared, left),
	}
	if !out.DryRun && len(changes) > 0 {
		if err := c.Confirm("create %s", output.Plural(len(changes), "paused task")); err != nil {
			return err
		}
		if err := createTasks(c, changes); err != nil {
			return err
		}
	}
	return c.Print(out, func(o *output.Printer) { printPlan(o, taskRows(changes), out.Left, out.DryRun, "omit --dry-run") })
}

// readQlikViewTasks reads the .xml files in a directory.
func readQlikViewTasks(c *command.Call, dir string, zone *time.Location) (tasks []tasklist.Task, left []tasklist.Left, err error) {
	const next = "nothing was changed; docs/qlik/migration.md shows how to save the tasks in a directory"
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, nil, command.Failed(next, "read tasks: %w", err)
	}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if !strings.EqualFold(filepath.Ext(path), ".xml") {
			continue
		}
		text, err := c.ReadImport(path, qlikview.MaxSize)
		if err != nil {
			return nil, nil, err
		}
		task, steps, err := qlikview.ParseTask(text, zone)
		if err != nil {
			return nil, nil, command.Failed(next, "%s: %w", path, err)
		}
		tasks, left = append(tasks, task), append(left, steps...)
	}
	if tasks == nil {
		return nil, nil, command.Failed(next, "%s contains no .xml files", dir)
	}
	return tasks, left, nil
}
