// Package tasks implements the commands that define, run and inspect scheduled tasks.
package tasks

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
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// Commands returns the commands for tasks and their secrets.
func Commands(p *command.Program) []*cli.Command {
	return []*cli.Command{taskCommand(p), secretCommand(p)}
}

func taskCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "task", Usage: "schedule reloads, HTTP requests and programs",
		Subcommands: slices.Concat(taskActions(p), taskReports(p)),
	}
}

// taskActions returns the subcommands that create, change and run tasks.
func taskActions(p *command.Program) []*cli.Command {
	return []*cli.Command{
		{
			Name: "add", Usage: "create a task", ArgsUsage: "NAME",
			Flags: append(taskFlags(), command.BoolFlag("replace", "change the task if it exists")),
			Description: "A task reloads a --document, calls a --url, or runs a --program. Schedule it with --every or --cron, and " +
				"with any number of --trigger flags. A trigger is one of:\n  cron EXPRESSION\n  every DURATION\n  once TIME\n" +
				"  continuous [DURATION]    run again this long after the previous run ends\n" +
				"  after TASK [succeeded|failed|any]\n  all-of TASK TASK... within DURATION\n" +
				"  external                 started by usher task run --external, or through the API\n" +
				"A trigger may be followed by from TIME, until TIME, or off. For example:\n" +
				"  usher task add nightly --document sales --cron '30 2 * * 1-5' --zone Europe/Berlin\n" +
				"  usher task add report --document report --trigger 'after nightly'",
			Action: p.Action(command.Exactly(1), taskAdd),
		},
		{
			Name: "set", Usage: "change single fields of a task", ArgsUsage: "NAME", Flags: command.WithoutDefaults(taskFlags()),
			Description: "Fields that you do not give stay as they are. A flag that may be repeated replaces the whole list, and '' " +
				"empties it. --every and --cron replace each other, and --cron '' removes the schedule. For example:\n" +
				"  usher task set nightly --cron '0 3 * * *'",
			Action: p.Action(command.Exactly(1), taskSet),
		},
		{
			Name: "list", Usage: "list the tasks",
			Flags: append(command.SearchFlags("name, attention, last, next or took", "failed, running, waiting or paused"),
				command.BoolFlag("runs", "show the last 14 runs, and how long they usually take")),
			Action: p.Action(command.Exactly(0), taskList),
		},
		{Name: "show", Usage: "show one task", ArgsUsage: "NAME", Action: p.Action(command.Exactly(1), taskShow)},
		{
			Name: "run", Usage: "run a task now, in addition to its schedule", ArgsUsage: "NAME",
			Flags: []cli.Flag{
				command.BoolFlag("wait", "wait for the run to end, and exit with code 1 unless it succeeded"),
				command.BoolFlag("follow", "wait for the run and print its output"),
				command.RepeatedFlag("value", "NAME=VALUE", "value to pass to the task"),
				command.BoolFlag("external", "start the task through its external trigger, as other systems do"),
				command.StringFlag("node", "NODE", "run the task on this node"),
			},
			Action: p.Action(command.Exactly(1), taskRun),
		},
		{
			Name: "cancel", Usage: "cancel a task's running and waiting runs", ArgsUsage: "NAME|OCCURRENCE",
			Description: "An occurrence is one run of a task. It is written TASK@DUE, where DUE is the due time that usher task " +
				"history shows. Without @DUE, all unfinished runs are canceled. A canceled run stops within a second and is " +
				"not retried.",
			Flags:  []cli.Flag{command.StringFlag("reason", "TEXT", "reason to record with the change")},
			Action: p.Action(command.Exactly(1), taskCancel),
		},
		{
			Name: "pause", Usage: "pause one task or all tasks", ArgsUsage: "[NAME]",
			Description: "Runs that fall due during the pause are not made up later. Attempts in progress continue; waiting runs and " +
				"retries are held until the task is resumed. usher task run still works. Pausing all tasks requires the role " +
				"admin.",
			Flags: []cli.Flag{command.StringFlag("reason", "TEXT", "reason to record with the change"), command.BoolFlag("all",
				"pause all tasks; usher status shows the reason")},
			Action: p.Action(command.Between(0, 1), taskPause),
		},
		{
			Name: "resume", Usage: "resume one paused task or all tasks", ArgsUsage: "[NAME]",
			Description: "With --all, tasks that were paused individually stay paused, unless usher snapshot restore paused them.",
			Flags: []cli.Flag{
				command.BoolFlag("all", "undo usher task pause --all"),
				command.StringFlag("label", "LABEL", "resume every paused task that has this label"),
			},
			Action: p.Action(command.Between(0, 1), taskResume),
		},
		{
			Name: "remove", Usage: "delete a task", ArgsUsage: "NAME",
			Description: "Runs in progress finish, and the history is kept.",
			Flags:       []cli.Flag{command.YesFlag()},
			Action:      p.Action(command.Exactly(1), taskRemove),
		},
	}
}

// taskReports returns the subcommands that inspect, export and import tasks.
func taskReports(p *command.Program) []*cli.Command {
	return []*cli.Command{
		{
			Name: "export", Usage: "print all tasks for import, as YAML",
			Description: "The export does not show which tasks are paused.",
			Action:      p.Action(command.Exactly(0), taskExport),
		},
		{
			Name: "import", Usage: "import tasks from a file", ArgsUsage: "FILE",
			Description: "FILE is an export; - is standard input. The command shows the changes, and asks before it changes or removes " +
				"a task. Tasks are changed one by one: after an error, correct the file and import it again.",
			Flags: []cli.Flag{
				command.BoolFlag("dry-run", "show what would change, without changing anything"),
				command.BoolFlag("remove", "remove the tasks that are not in the file"), command.YesFlag(),
			},
			Action: p.Action(command.Exactly(1), taskImport),
		},
		{
			Name: "next", Usage: "show when tasks are due next", ArgsUsage: "[NAME]",
			Description: "Times are shown in UTC and in the task's time zone.",
			Flags: []cli.Flag{command.InRange(&cli.IntFlag{
				Name: "count", Usage: "`N` number of due times to show, 1 to 100", Value: 10,
			}, 1, 100)},
			Action: p.Action(command.Between(0, 1), taskNext),
		},
		{
			Name: "explain", Usage: "show each step of one run: when it happened, on which node, and why", ArgsUsage: "NAME|OCCURRENCE",
			Description: "An occurrence is one run of a task. It is written TASK@DUE, where DUE is the due time that usher task " +
				"history shows. Without @DUE, the latest run is used.",
			Action: p.Action(command.Exactly(1), taskExplain),
		},
		{
			Name: "history", Usage: "show past runs of one task or all tasks", ArgsUsage: "[NAME]",
			Flags: []cli.Flag{
				command.LimitFlag(), command.BoolFlag("failed", "only runs that failed, were lost or were missed"),
				command.StringFlag("since", "TIME",
					"only runs due after this time (such as 2030-01-31T06:00:00Z) or this long ago (such as 24h)"),
			},
			Action: p.Action(command.Between(0, 1), taskHistory),
		},
		{
			Name: "output", Usage: "print the end of a run's output, 64 KiB at most", ArgsUsage: "NAME|OCCURRENCE",
			Description: "The output is fetched from the node that ran the task. An occurrence is one run of a task. It is written " +
				"TASK@DUE, where DUE is the due time that usher task history shows. Without @DUE, the latest run is used.",
			Flags: []cli.Flag{
				command.InRange(command.IntFlag("attempt", "the output of this attempt; by default the last"), 1, 100),
				command.BoolFlag("follow", "keep printing until the run has ended"),
			},
			Action: p.Action(command.Exactly(1), taskOutput),
		},
		{
			Name: "graph", Usage: "show which tasks trigger other tasks",
			Flags:  []cli.Flag{command.BoolFlag("dot", "print in Graphviz format: usher task graph --dot | dot -Tsvg >tasks.svg")},
			Action: p.Action(command.Exactly(0), taskGraph),
		},
	}
}

func taskList(c *command.Call) error {
	list, head := c.WithSearch(c.API.Tasks), []string{"TASK", "DOES", "SCHEDULE", "NEXT", "LAST", "WHEN"}
	runs := c.CLI.Bool("runs")
	if runs {
		list, head = command.WithOption(list, api.LastRuns(shownRuns)), append(head, "LAST RUNS", "USUALLY")
	}
	l, err := c.ListAll(list)
	if err != nil {
		return err
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		var rows [][]string
		for _, t := range l.Items {
			last, at := lastResult(t)
			row := []string{t.Name, workOf(t), schedule(t.TaskSpec), nextText(c.Program, t), last, c.RelativeTime(at)}
			if runs {
				row = append(row, runBars(t.Runs), runTime(t.Usual))
			}
			rows = append(rows, row)
		}
		o.Table(head, rows)
	})
}

// shownRuns is how many past runs of each task a list shows.
const shownRuns = 14

// runBars draws a sparkline of the runs' durations, with an x for each run that did not succeed.
func runBars(runs []api.PastRun) string {
	took := make([]int, len(runs))
	for i, r := range runs {
		took[i] = int(r.Took.D().Milliseconds())
	}
	if len(runs) == 0 {
		return ""
	}
	all := []rune(output.Bars(took))
	for i, r := range runs {
		if r.State != "succeeded" {
			all[i] = 'x'
		}
	}
	return string(all)
}

func lastRunTime(o api.Occurrence) time.Time {
	if o.Ended.IsZero() {
		return o.Due
	}
	return o.Ended
}

func workOf(t api.Task) string {
	if t.App != "" {
		return "script of app " + t.App
	}
	return TaskWork(t.TaskSpec)
}

// TaskWork describes what a task does.
func TaskWork(t api.TaskSpec) string {
	switch {
	case t.HTTP != nil:
		return t.HTTP.Method + " " + t.HTTP.URL
	case t.Program != "":
		return "program " + t.Program
	}
	return "reload " + t.Document
}

func schedule(t api.TaskSpec) string {
	var all []string
	if t.Every > 0 {
		all = append(all, "every "+t.Every.String())
	}
	if t.Cron != "" {
		all = append(all, strings.TrimSpace(t.Cron+" "+t.Zone))
	}
	return strings.Join(append(all, t.Triggers...), "; ")
}

// zoneText returns a task's time zone, unless its schedule shows that.
func zoneText(t api.Task) string {
	switch {
	case t.InheritedZone != "":
		return t.InheritedZone + " for its program, like the tasks that start it"
	case t.Cron != "":
		return ""
	}
	return t.Zone
}

// hasTimes reports whether a task has a time-based trigger.
func hasTimes(t api.TaskSpec) bool {
	return t.Every > 0 || t.Cron != "" || slices.ContainsFunc(t.Triggers, func(text string) bool {
		kind, _, _ := strings.Cut(text, " ")
		return kind == "cron" || kind == "every" || kind == "once"
	})
}

func nextText(p *command.Program, t api.Task) string {
	switch {
	case len(t.HeldBy) > 0:
		return "waits for " + strings.Join(t.HeldBy, ", ")
	case t.Error != "":
		return "never: " + t.Error
	case t.Paused, t.Reason != "":
		return "paused"
	case len(t.Next) == 0 && hasTimes(t.TaskSpec):
		return "never"
	case len(t.Next) == 0:
		return ""
	}
	return p.RelativeTime(t.Next[0])
}

func taskShow(c *command.Call) error {
	t, err := c.InvokeWith(c.API.Task, c.Arg(0))
	if err != nil {
		return err
	}
	return taskPrint(c, t, 0)
}

// previewedDueTimes is the number of due times printed for a new task, so that the user can check that its schedule does what they
// meant.
const previewedDueTimes = 3

// groupText says where a group of direct programs runs. It returns "" for nil.
func groupText(g *api.DirectGroup) string {
	if g == nil {
		return ""
	}

	node := cmp.Or(g.Node, &api.Ref{Name: "any eligible node"}).Name
	if g.Others == 0 {
		return node
	}
	return node + ", with " + output.Plural(g.Others, "other direct task")
}

// successesText lists the successes that a task's all-of triggers hold.
func successesText(c *command.Call, all []api.Success) string {
	var out []string
	for _, s := range all {
		text := s.Task + " " + c.RelativeTime(s.At)
		if s.ByHand {
			text += " (by hand)"
		}
		out = append(out, text)
	}
	return strings.Join(out, ", ")
}

// taskPrint prints a task, followed by at most due upcoming run times.
func taskPrint(c *command.Call, t api.Task, due int) error {
	return c.PrintState(t, t.Meta, func(o *output.Printer) {
		last, number, apart := "", "", ""
		if t.Last != nil {
			last = t.Last.State + " " + c.RelativeTime(lastRunTime(*t.Last))
		}
		if t.Priority != 0 {
			number = strconv.Itoa(t.Priority)
		}
		if t.RetryDelay != 0 {
			apart = ", " + t.RetryDelay.String() + " apart"
		}
		o.Facts(
			"task", t.Name,
			"does", workOf(t),
			"writes", strings.Join(t.Writes, ", "),
			"runs on", groupText(t.Direct),
			"schedule", schedule(t.TaskSpec),
			"zone", zoneText(t),
			"not while", strings.Join(t.NotWhile, "; "),
			"next", nextText(c.Program, t),
			"reason", t.Reason,
			"waits", t.Waits,
			"successes", successesText(c, t.Successes),
			"follows", strings.Join(t.Follows, ", "),
			"last", last,
			"last runs", runBars(t.Runs),
			"usually", runTime(t.Usual),
			"engine", t.Engine,
			"tag", t.Tag,
			"attempts", fmt.Sprintf("%d of at most %s each%s", t.Attempts, t.Timeout, apart),
			"catch-up", t.CatchUp.String(),
			"overlap", t.Overlap,
			"missed", t.Missed,
			"spread", t.Spread,
			"priority", number,
			"labels", strings.Join(t.Labels, ", "),
			"by", t.By,
		)
		printFailures(c, o, t)
		printChain(c, o, t)
		if due = min(due, len(t.Next)); due > 0 {
			o.Line("")
			var rows [][]string
			for _, at := range t.Next[:due] {
				rows = append(rows, []string{inZone(dueTime{t.Name, at, cmp.Or(t.Zone, "UTC")}), c.RelativeTime(at)})
			}
			o.Table([]string{"DUE NEXT", "WHEN"}, rows)
		}
	})
}

// printChain prints the tasks that lead to t and those that t triggers, in the order in which they run.
func printChain(c *command.Call, o *output.Printer, t api.Task) {
	if len(t.Chain) == 0 {
		return
	}
	var rows [][]string
	for _, l := range t.Chain {
		where := "before it"
		if l.Step > 0 {
			where = "after it"
		}
		state := l.State
		if len(l.HeldBy) > 0 {
			state = "waits for " + strings.Join(l.HeldBy, ", ")
		} else if l.Paused {
			state = "paused"
		}
		rows = append(rows, []string{l.Task, where, state, c.RelativeTime(l.At), l.Error})
	}
	o.Line("")
	o.Table([]string{"CHAIN", "RUNS", "LAST", "WHEN", "ERROR"}, rows)
}

func taskWrite(c *command.Call, write func(context.Context) (api.Task, error)) error {
	t, err := c.Request(write)
	if err != nil {
		return err
	}
	return taskPrint(c, t, 0)
}

func taskPause(c *command.Call) error {
	reason := c.CLI.String("reason")
	if all, err := allTasks(c); err != nil {
		return err
	} else if all {
		return pauseAll(c, cmp.Or(reason, "usher task pause --all"))
	}
	return taskWrite(c, func(ctx context.Context) (api.Task, error) { return c.API.PauseTask(ctx, c.Arg(0), reason) })
}

func taskResume(c *command.Call) error {
	if label := c.CLI.String("label"); label != "" {
		return resumeLabeled(c, label)
	}
	if all, err := allTasks(c); err != nil {
		return err
	} else if all {
		return pauseAll(c, "")
	}
	return taskWrite(c, func(ctx context.Context) (api.Task, error) { return c.API.ResumeTask(ctx, c.Arg(0)) })
}

// allTasks reports whether --all is set. It fails unless the user gave exactly one of --all and a task name.
func allTasks(c *command.Call) (bool, error) {
	switch all, named := c.CLI.Bool("all"), c.CLI.Args().Len() == 1; {
	case all && named:
		return false, command.Usage("omit one of them", "--all and NAME cannot both be given")
	case !all && !named:
		return false, command.Usage("specify a task, or --all", "NAME is missing")
	default:
		return all, nil
	}
}

// pauseAll pauses all tasks for the given reason, or resumes them if the reason is "".
func pauseAll(c *command.Call, why string) error {
	const key = "scheduler.pause"
	s, err := c.Request(func(ctx context.Context) (api.Setting, error) {
		if why == "" {
			return c.API.UnsetSetting(ctx, key)
		}
		return c.API.SetSetting(ctx, key, why)
	})
	if err == nil && why == "" {
		_, err = resumeTasks(c, func(t api.Task) bool { return t.Reason == fsm.ReasonRestored })
	}
	if err != nil {
		return err
	}
	return c.Print(s, func(o *output.Printer) {
		if why == "" {
			o.Line("scheduling has resumed")
		} else {
			o.Line("scheduling is paused for all tasks: %s", why)
		}
	})
}

func taskRemove(c *command.Call) error {
	t, err := c.InvokeWith(c.API.Task, c.Arg(0))
	if err != nil {
		return err
	}
	if err := c.Confirm("remove task %s (%s, %s)", t.Name, workOf(t), schedule(t.TaskSpec)); err != nil {
		return err
	}
	err = c.Do(func(ctx context.Context) error { return c.API.RemoveTask(ctx, t.Name) })
	if err != nil {
		return err
	}
	return c.Print(t, func(o *output.Printer) { o.Line("task %s is removed", t.Name) })
}

func resumeLabeled(c *command.Call, label string) error {
	if c.CLI.Bool("all") || c.CLI.Args().Present() {
		return command.Usage("omit one of them", "--label cannot be combined with --all or NAME")
	}
	names, err := resumeTasks(c, func(t api.Task) bool { return slices.Contains(t.Labels, label) })
	if err != nil {
		return err
	}
	return c.Print(names, func(o *output.Printer) {
		o.Line("%s with the label %s resumed", output.Plural(len(names), "task"), label)
	})
}

// resumeTasks resumes the selected paused tasks and returns their names. Dependent tasks go first, so that none misses its trigger.
func resumeTasks(c *command.Call, selected func(api.Task) bool) ([]string, error) {
	l, err := c.ListAll(command.WithOption(c.API.Tasks, api.InState("paused")))
	if err != nil {
		return nil, err
	}
	specs, etags := map[string]api.TaskSpec{}, map[string]string{}
	for _, t := range l.Items {
		if selected(t) {
			specs[t.Name], etags[t.Name] = t.TaskSpec, t.Etag
		}
	}
	names := append([]string{}, taskspec.InOrder(specs)...)
	for _, name := range slices.Backward(names) {
		if _, err := c.InvokeWith(c.API.ResumeTask, name, api.IfMatch(etags[name])); err != nil {
			return nil, err
		}
	}
	return names, nil
}
