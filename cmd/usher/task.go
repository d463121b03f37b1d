package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

func (p *program) taskCommand() *cli.Command {
	return &cli.Command{
		Name: "task", Usage: "schedule reloads, HTTP requests and programs",
		Subcommands: slices.Concat(p.taskActions(), p.taskReports()),
	}
}

// taskActions returns the subcommands that create, change and run tasks.
func (p *program) taskActions() []*cli.Command {
	return []*cli.Command{
		{
			Name: "add", Usage: "create a task", ArgsUsage: "NAME", Flags: taskFlags(),
			Description: "A task reloads a --document, calls a --url, or runs a --program. Schedule it with --every or --cron, and " +
				"with any number of --trigger flags. A trigger is one of:\n  cron EXPRESSION\n  every DURATION\n  once TIME\n" +
				"  continuous [DURATION]    run again this long after the previous run ends\n" +
				"  after TASK [succeeded|failed|any]\n  all-of TASK TASK... within DURATION\n" +
				"  external                 started by usher task run --external, or through the API\n" +
				"A trigger may be followed by from TIME, until TIME, or off. For example:\n" +
				"  usher task add nightly --document sales --cron '30 2 * * 1-5' --zone Europe/Berlin\n" +
				"  usher task add report --document report --trigger 'after nightly'",
			Action: p.action(exactly(1), (*call).taskAdd),
		},
		{
			Name: "list", Usage: "list the tasks",
			Flags:  append(searchFlags("name, attention, last, next or took", "failed, running, waiting or paused"), boolFlag("runs", "show the last 14 runs, and how long they usually take")),
			Action: p.action(exactly(0), (*call).taskList),
		},
		{Name: "show", Usage: "show one task", ArgsUsage: "NAME", Action: p.action(exactly(1), (*call).taskShow)},
		{
			Name: "run", Usage: "run a task now, in addition to its schedule", ArgsUsage: "NAME",
			Flags: []cli.Flag{
				boolFlag("wait", "wait for the run to end, and exit with code 1 unless it succeeded"),
				boolFlag("follow", "wait for the run and print its output"),
				repeatedFlag("value", "NAME=VALUE", "value to pass to the task"),
				boolFlag("external", "start the task through its external trigger, as other systems do"),
				stringFlag("node", "NODE", "run the task on this node"),
			},
			Action: p.action(exactly(1), (*call).taskRun),
		},
		{
			Name: "cancel", Usage: "cancel a task's running and waiting runs", ArgsUsage: "NAME|OCCURRENCE",
			Description: "An occurrence is one run of a task. It is written TASK@DUE, where DUE is the due time that usher task " +
				"history shows. Without @DUE, all unfinished runs are canceled. A canceled run stops within a second and is " +
				"not retried.",
			Flags:  []cli.Flag{stringFlag("reason", "TEXT", "reason to record with the change")},
			Action: p.action(exactly(1), (*call).taskCancel),
		},
		{
			Name: "pause", Usage: "pause one task or all tasks", ArgsUsage: "[NAME]",
			Description: "Runs that fall due during the pause are not made up later. Attempts in progress continue; waiting runs and " +
				"retries are held until the task is resumed. usher task run still works. Pausing all tasks requires the role " +
				"admin.",
			Flags:  []cli.Flag{stringFlag("reason", "TEXT", "reason to record with the change"), boolFlag("all", "pause all tasks; usher status shows the reason")},
			Action: p.action(between(0, 1), (*call).taskPause),
		},
		{
			Name: "resume", Usage: "resume one paused task or all tasks", ArgsUsage: "[NAME]",
			Description: "With --all, tasks that were paused individually stay paused, unless usher snapshot restore paused them.",
			Flags:       []cli.Flag{boolFlag("all", "undo usher task pause --all")},
			Action:      p.action(between(0, 1), (*call).taskResume),
		},
		{
			Name: "remove", Usage: "delete a task", ArgsUsage: "NAME",
			Description: "Runs in progress finish, and the history is kept.",
			Flags:       []cli.Flag{yesFlag()},
			Action:      p.action(exactly(1), (*call).taskRemove),
		},
	}
}

// taskReports returns the subcommands that inspect, export and import tasks.
func (p *program) taskReports() []*cli.Command {
	return []*cli.Command{
		{
			Name: "export", Usage: "print all tasks for import, as YAML",
			Description: "The export does not show which tasks are paused.",
			Action:      p.action(exactly(0), (*call).taskExport),
		},
		{
			Name: "import", Usage: "import tasks from a file", ArgsUsage: "FILE",
			Description: "FILE is an export; - is standard input. The command shows the changes, and asks before it changes or removes a task. Tasks are changed one by one: after an error, correct the file and import it again.",
			Flags:       []cli.Flag{boolFlag("dry-run", "show what would change, without changing anything"), boolFlag("remove", "remove the tasks that are not in the file"), yesFlag()},
			Action:      p.action(exactly(1), (*call).taskImport),
		},
		{
			Name: "next", Usage: "show when tasks are due next", ArgsUsage: "[NAME]",
			Description: "Times are shown in UTC and in the task's time zone.",
			Flags:       []cli.Flag{inRange(&cli.IntFlag{Name: "count", Usage: "`N` number of due times to show, 1 to 100", Value: 10}, 1, 100)},
			Action:      p.action(between(0, 1), (*call).taskNext),
		},
		{
			Name: "explain", Usage: "show each step of one run: when it happened, on which node, and why", ArgsUsage: "NAME|OCCURRENCE",
			Description: "An occurrence is one run of a task. It is written TASK@DUE, where DUE is the due time that usher task " +
				"history shows. Without @DUE, the latest run is used.",
			Action: p.action(exactly(1), (*call).taskExplain),
		},
		{
			Name: "history", Usage: "show past runs of one task or all tasks", ArgsUsage: "[NAME]",
			Flags: []cli.Flag{
				limitFlag(), boolFlag("failed", "only runs that failed, were lost or were missed"),
				stringFlag("since", "TIME", "only runs due after this time (such as 2030-01-31T06:00:00Z) or this long ago (such as 24h)"),
			},
			Action: p.action(between(0, 1), (*call).taskHistory),
		},
		{
			Name: "output", Usage: "print the end of a run's output, 64 KiB at most", ArgsUsage: "NAME|OCCURRENCE",
			Description: "The output is fetched from the node that ran the task. An occurrence is one run of a task. It is written " +
				"TASK@DUE, where DUE is the due time that usher task history shows. Without @DUE, the latest run is used.",
			Flags:  []cli.Flag{inRange(intFlag("attempt", "the output of this attempt; by default the last"), 1, 100), boolFlag("follow", "keep printing until the run has ended")},
			Action: p.action(exactly(1), (*call).taskOutput),
		},
		{
			Name: "graph", Usage: "show which tasks trigger other tasks",
			Flags:  []cli.Flag{boolFlag("dot", "print in Graphviz format: usher task graph --dot | dot -Tsvg >tasks.svg")},
			Action: p.action(exactly(0), (*call).taskGraph),
		},
	}
}

func (c *call) taskList() error {
	list, head := withSearch(c, c.api.Tasks), []string{"TASK", "DOES", "SCHEDULE", "NEXT", "LAST", "WHEN"}
	runs := c.cli.Bool("runs")
	if runs {
		list, head = withOption(list, api.LastRuns(shownRuns)), append(head, "LAST RUNS", "USUALLY")
	}
	l, err := listAll(c, list)
	if err != nil {
		return err
	}
	return c.printState(l, l.Meta, func(o *printer) {
		var rows [][]string
		for _, t := range l.Items {
			last, ended := "", ""
			if t.Last != nil {
				last, ended = t.Last.State, c.relativeTime(lastRunTime(*t.Last))
			}
			row := []string{t.Name, taskWork(t.TaskSpec), schedule(t.TaskSpec), c.nextText(t), last, ended}
			if runs {
				row = append(row, runBars(t.Runs), runTime(t.Usual))
			}
			rows = append(rows, row)
		}
		o.table(head, rows)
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
	all := []rune(bars(took))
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

// taskWork describes what a task does.
func taskWork(t api.TaskSpec) string {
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

// hasTimes reports whether a task has a time-based trigger.
func hasTimes(t api.TaskSpec) bool {
	return t.Every > 0 || t.Cron != "" || slices.ContainsFunc(t.Triggers, func(text string) bool {
		kind, _, _ := strings.Cut(text, " ")
		return kind == "cron" || kind == "every" || kind == "once"
	})
}

func (p *program) nextText(t api.Task) string {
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
	return p.relativeTime(t.Next[0])
}

func (c *call) taskShow() error {
	t, err := invokeWith(c, c.api.Task, c.arg(0))
	if err != nil {
		return err
	}
	return c.taskPrint(t, 0)
}

// previewedDueTimes is the number of due times printed for a new task, so that the user can check that its schedule does what they
// meant.
const previewedDueTimes = 3

// taskPrint prints a task, followed by at most due upcoming run times.
func (c *call) taskPrint(t api.Task, due int) error {
	return c.printState(t, t.Meta, func(o *printer) {
		last, number := "", ""
		if t.Last != nil {
			last = t.Last.State + " " + c.relativeTime(lastRunTime(*t.Last))
		}
		if t.Priority != 0 {
			number = strconv.Itoa(t.Priority)
		}
		o.facts(
			"task", t.Name,
			"does", taskWork(t.TaskSpec),
			"writes", strings.Join(t.Writes, ", "),
			"schedule", schedule(t.TaskSpec),
			"not while", strings.Join(t.NotWhile, "; "),
			"next", c.nextText(t),
			"reason", t.Reason,
			"waits", t.Waits,
			"last", last,
			"last runs", runBars(t.Runs),
			"usually", runTime(t.Usual),
			"engine", t.Engine,
			"tag", t.Tag,
			"attempts", fmt.Sprintf("%d of at most %s each", t.Attempts, t.Timeout),
			"catch-up", t.CatchUp.String(),
			"overlap", t.Overlap,
			"missed", t.Missed,
			"spread", t.Spread,
			"priority", number,
			"labels", strings.Join(t.Labels, ", "),
			"by", t.By,
		)
		c.printChain(o, t)
		if due = min(due, len(t.Next)); due > 0 {
			o.line("")
			var rows [][]string
			for _, at := range t.Next[:due] {
				rows = append(rows, []string{inZone(dueTime{t.Name, at, cmp.Or(t.Zone, "UTC")}), c.relativeTime(at)})
			}
			o.table([]string{"DUE NEXT", "WHEN"}, rows)
		}
	})
}

// printChain prints the tasks that lead to t and those that t triggers, in the order in which they run.
func (c *call) printChain(o *printer, t api.Task) {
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
		rows = append(rows, []string{l.Task, where, state, c.relativeTime(l.At), l.Error})
	}
	o.line("")
	o.table([]string{"CHAIN", "RUNS", "LAST", "WHEN", "ERROR"}, rows)
}

func (c *call) taskWrite(write func(context.Context) (api.Task, error)) error {
	t, err := callAPI(c, write)
	if err != nil {
		return err
	}
	return c.taskPrint(t, 0)
}

func (c *call) taskPause() error {
	reason := c.cli.String("reason")
	if all, err := c.allTasks(); err != nil {
		return err
	} else if all {
		return c.pauseAll(cmp.Or(reason, "usher task pause --all"))
	}
	return c.taskWrite(func(ctx context.Context) (api.Task, error) { return c.api.PauseTask(ctx, c.arg(0), reason) })
}

func (c *call) taskResume() error {
	if all, err := c.allTasks(); err != nil {
		return err
	} else if all {
		return c.pauseAll("")
	}
	return c.taskWrite(func(ctx context.Context) (api.Task, error) { return c.api.ResumeTask(ctx, c.arg(0)) })
}

// allTasks reports whether --all is set. It fails unless the user gave exactly one of --all and a task name.
func (c *call) allTasks() (bool, error) {
	switch all, named := c.cli.Bool("all"), c.cli.Args().Len() == 1; {
	case all && named:
		return false, usage("omit one of them", "--all and NAME cannot both be given")
	case !all && !named:
		return false, usage("specify a task, or --all", "NAME is missing")
	default:
		return all, nil
	}
}

// pauseAll pauses all tasks for the given reason, or resumes them if the reason is "".
func (c *call) pauseAll(why string) error {
	const key = "scheduler.pause"
	s, err := callAPI(c, func(ctx context.Context) (api.Setting, error) {
		if why == "" {
			return c.api.UnsetSetting(ctx, key)
		}
		return c.api.SetSetting(ctx, key, why)
	})
	if err == nil && why == "" {
		err = c.resumeHeldTasks()
	}
	if err != nil {
		return err
	}
	return c.printResult(s, func(o *printer) {
		if why == "" {
			o.line("scheduling has resumed")
		} else {
			o.line("scheduling is paused for all tasks: %s", why)
		}
	})
}

func (c *call) taskRemove() error {
	t, err := invokeWith(c, c.api.Task, c.arg(0))
	if err != nil {
		return err
	}
	if err := c.confirm("remove task %s (%s, %s)", t.Name, taskWork(t.TaskSpec), schedule(t.TaskSpec)); err != nil {
		return err
	}
	_, err = callAPI(c, func(ctx context.Context) (struct{}, error) { return struct{}{}, c.api.RemoveTask(ctx, t.Name) })
	if err != nil {
		return err
	}
	return c.printResult(t, func(o *printer) { o.line("task %s is removed", t.Name) })
}

func taskFlags() []cli.Flag {
	return []cli.Flag{
		stringFlag("document", "DOCUMENT", "name of the document to reload, at most 128 bytes"),
		repeatedFlag("writes", "LIBRARY/PATH", "library file that the task writes, with the wildcards * and ? (default: the document, if it is in a library)"),
		stringFlag("url", "URL", "URL to call instead of reloading a document"),
		stringFlag("method", "METHOD", "HTTP method (default GET, or POST with --body)"),
		repeatedFlag("header", "NAME:VALUE", "HTTP header; ${secret:NAME} is replaced with a secret from usher secret set"),
		stringFlag("body", "TEXT", "HTTP body"),
		&cli.IntSliceFlag{Name: "status", Usage: "`CODE` HTTP status that means success (default 200 to 299); may be repeated"},
		stringFlag("program", "PROGRAM", "program to run instead; it must be defined with --program in the nodes' configuration"),
		durationInRange(durationFlag("every", "interval, counted from --start, 1s to 87600h"), 10*365*24*time.Hour),
		stringFlag("cron", "EXPRESSION", "five fields: minute, hour, day of month (L is the last), month, day of week (tue#2 is the second Tuesday of a month, fri#L its last Friday); six with seconds first; or @hourly, @daily, @weekly, @monthly, @yearly"),
		repeatedFlag("trigger", "TRIGGER", "another trigger, such as 'after nightly failed': see above"),
		stringFlag("zone", "ZONE", "time zone of cron expressions, such as Europe/Berlin; by default UTC"),
		stringFlag("start", "TIME", "do not run before this time, such as 2030-01-31T06:00:00Z (default: now)"),
		repeatedFlag("not-while", "WINDOW", "period in which the task must not run, such as '0 22 * * sat for 6h'"),
		stringFlag("engine", "ENGINE", "name of the engine that runs the task (default: any engine that belongs to no application)"),
		stringFlag("tag", "TAG", "run only on nodes with this tag (default: any node)"),
		stringFlag("spread", "WHERE", "one: run on one node or engine; in-turn or at-once: run on every engine that has the "+
			"document, or on every node for URLs and programs (default one)"),
		inRange(intFlag("priority", "lower numbers run first when tasks wait for a node, 1 to 1000 (default 100)"), 1, 1000),
		inRange(intFlag("attempts", "maximum number of attempts per run, 1 to 100 (default 3)"), 1, 100),
		durationInRange(durationFlag("attempt-timeout", "time limit for one attempt, at most 168h, or 24h for a reload (default 1h)"), 7*24*time.Hour),
		durationInRange(durationFlag("catch-up", "how late a run may start before it is recorded as missed, at most 720h (default 1h)"), 30*24*time.Hour),
		stringFlag("overlap", "WHAT", "what to do if a run is due before the previous one has ended: skip, queue-one (the latest "+
			"waits), allow (up to 10 at a time) or cancel-previous (default skip)"),
		stringFlag("missed", "WHAT", "what to do with runs that fell due while no node could run them: run-latest, run-all (the "+
			"latest ten, in order) or skip (default run-latest)"),
		repeatedFlag("label", "LABEL", "label for lists and rules"),
		boolFlag("replace", "change the task if it exists"),
	}
}

const (
	maxDocumentName = 128 // bytes; load reports have the same limit

	// The API refuses times outside of these years.
	firstYear, lastYear = 1970, 2200
)

// validDocument reports whether name is a valid document name.
func validDocument(name string) bool {
	return len(name) <= maxDocumentName && utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl)
}

func (c *call) taskAdd() error {
	spec, err := c.taskSpec()
	if err != nil {
		return err
	}
	var opts []api.Option
	if !c.cli.Bool("replace") {
		opts = append(opts, api.IfAbsent())
	}
	name := c.arg(0)
	t, err := callAPI(c, func(ctx context.Context) (api.Task, error) { return c.api.PutTask(ctx, name, spec, opts...) })
	if isCode(err, api.CodePrecondition) {
		return failed("change it with --replace, or choose another name", "there is already a task %s", name)
	}
	if err != nil {
		return err
	}
	if spec.Document != "" { // Only check that an engine is available. Whether it supports reloads is unknown until the task runs.
		p, err := invokeWith(c, c.api.PreviewTask, spec)
		if err == nil && len(p.Nodes) == 0 {
			fmt.Fprintln(c.stderr, "warning: no engine can run this reload now: see usher node list, and the task's --engine and --tag")
		}
	}
	return c.taskPrint(t, previewedDueTimes)
}

// taskSpec builds and validates a task definition from the flags.
func (c *call) taskSpec() (api.TaskSpec, error) {
	spec := api.TaskSpec{
		Document: c.cli.String("document"), Program: c.cli.String("program"), Engine: c.cli.String("engine"), Tag: c.cli.String("tag"),
		Cron: c.cli.String("cron"), Zone: c.cli.String("zone"), Every: api.Duration(c.cli.Duration("every")),
		Triggers: c.cli.StringSlice("trigger"), NotWhile: c.cli.StringSlice("not-while"), Labels: c.cli.StringSlice("label"), Writes: c.cli.StringSlice("writes"),
		Attempts: c.cli.Int("attempts"), Timeout: api.Duration(c.cli.Duration("attempt-timeout")), Priority: c.cli.Int("priority"),
		CatchUp: api.Duration(c.cli.Duration("catch-up")), Overlap: c.cli.String("overlap"), Missed: c.cli.String("missed"), Spread: c.cli.String("spread"),
	}
	var err error
	if spec.HTTP, err = c.taskCall(); err != nil {
		return spec, err
	}
	does := 0
	for _, isSet := range []bool{spec.Document != "", spec.HTTP != nil, spec.Program != ""} {
		if isSet {
			does++
		}
	}
	switch {
	case does == 0:
		return spec, usage("add --document DOCUMENT, --url URL or --program PROGRAM", "the task has nothing to do")
	case does > 1:
		return spec, usage("use only one of --document, --url and --program, and create a separate task for each action", "a task can have only one action")
	case !validDocument(spec.Document):
		return spec, usage("use the name that the engine uses for the document", "--document %.64q is not a valid name: use at most %d bytes of text without control characters", spec.Document, maxDocumentName)
	case spec.Cron != "" && spec.Every != 0:
		return spec, usage("specify one of them as a trigger, such as --trigger 'every "+spec.Every.String()+"'", "--cron and --every cannot both be given")
	case spec.Cron == "" && spec.Every == 0 && len(spec.Triggers) == 0:
		return spec, usage("add --every 1h, --cron '0 6 * * *' or --trigger 'after OTHER'", "the task has no schedule or trigger")
	}
	spec.Start, err = c.taskStart()
	return spec, err
}

func (c *call) taskStart() (time.Time, error) {
	text := c.cli.String("start")
	if text == "" {
		return time.Time{}, nil
	}
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return t, usage("write it like 2030-01-31T06:00:00Z", "--start %q is not a time", text)
	}
	if y := t.UTC().Year(); y < firstYear || y > lastYear {
		return t, usage(fmt.Sprintf("use a year from %d to %d", firstYear, lastYear), "--start %q is out of range", text)
	}
	return t, nil
}

// taskCall builds a task's HTTP request from the flags. It returns nil if --url is not set.
func (c *call) taskCall() (*api.HTTPCall, error) {
	out := &api.HTTPCall{URL: c.cli.String("url"), Method: c.cli.String("method"), Body: c.cli.String("body"), Status: c.cli.IntSlice("status")}
	headers := c.cli.StringSlice("header")
	if out.URL == "" {
		if out.Method+out.Body != "" || len(headers)+len(out.Status) > 0 {
			return nil, usage("add --url URL", "--method, --header, --body and --status require --url")
		}
		return nil, nil
	}
	if out.Method == "" && out.Body != "" {
		out.Method = "POST"
	}
	for _, text := range headers {
		name, value, ok := strings.Cut(text, ":")
		if !ok {
			return nil, usage("write it like --header 'Content-Type: application/json'", "--header %.64q has no colon", text)
		}
		if out.Header == nil {
			out.Header = map[string]string{}
		}
		out.Header[strings.TrimSpace(name)] = strings.TrimSpace(value)
	}
	return out, nil
}
