package tasks

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/scheduler/run"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm/peer"
)

func taskFlags() []cli.Flag {
	return []cli.Flag{
		command.StringFlag("document", "DOCUMENT", "name of the document to reload, at most 128 bytes"),
		command.RepeatedFlag("writes", "LIBRARY/PATH",
			"library file that the task writes, with the wildcards * and ?; direct, to write in writable libraries as a person does; "+
				"or none (default: the document, if it is in a library)"),
		command.StringFlag("url", "URL", "URL to call instead of reloading a document"),
		command.StringFlag("method", "METHOD", "HTTP method (default GET, or POST with --body)"),
		command.RepeatedFlag("header", "NAME:VALUE", "HTTP header; ${secret:NAME} is replaced with a secret from usher secret set"),
		command.StringFlag("body", "TEXT", "HTTP body"),
		&cli.IntSliceFlag{Name: "status", Usage: "`CODE` HTTP status that means success (default 200 to 299); may be repeated"},
		command.StringFlag("program", "PROGRAM", "program to run instead, by its name under programs: in the nodes' configuration"),
		command.DurationInRange(command.DurationFlag("every", "interval, counted from --start, 1s to 87600h"), 10*365*24*time.Hour),
		command.StringFlag("cron", "EXPRESSION",
			"five fields: minute, hour, day of month (L is the last), month, day of week (tue#2 is the second Tuesday of a month, "+
				"fri#L its last Friday); six with seconds first; or @hourly, @daily, @weekly, @monthly, @yearly"),
		command.RepeatedFlag("trigger", "TRIGGER", "another trigger, such as 'after nightly failed'; usher task add --help lists them"),
		command.StringFlag("zone", "ZONE",
			"time zone of cron expressions and of the program, such as Europe/Berlin (default UTC; a dependent program inherits it)"),
		command.StringFlag("start", "TIME", "do not run before this time, such as 2030-01-31T06:00:00Z (default: now)"),
		command.RepeatedFlag("not-while", "WINDOW",
			"blackout window: a period in which the task must not run, such as '0 22 * * sat for 6h'"),
		command.StringFlag("engine", "ENGINE",
			"name of the engine that runs the task (default: any engine that belongs to no application)"),
		command.StringFlag("tag", "TAG", "run only on nodes with this tag (default: any node)"),
		command.StringFlag("spread", "WHERE", "one: run on one node or engine; in-turn or at-once: run on every engine that has the "+
			"document, or on every node for URLs and programs (default one)"),
		command.InRange(command.IntFlag("priority", "lower numbers run first when tasks wait for a node, 1 to 1000 (default 100)"), 1, 1000),
		command.InRange(command.IntFlag("attempts",
			"maximum number of attempts per run, 1 to 100 (default 3, or 1 for programs, POST and PATCH)"), 1, 100),
		command.DurationFlag("retry-delay", "pause between attempts, 1s to 24h; with 0, it starts at 2s and doubles (default 0)"),
		command.DurationInRange(command.DurationFlag("attempt-timeout",
			"time limit for one attempt, at most 168h, or 24h for a reload (default 1h)"), 7*24*time.Hour),
		command.DurationInRange(command.DurationFlag("catch-up",
			"how late a run may start before it is recorded as missed, at most 720h (default 1h)"), 30*24*time.Hour),
		command.StringFlag("overlap", "WHAT", "what to do if a run is due before the previous one has ended: skip, queue-one (the latest "+
			"waits), allow (up to 10 at a time) or cancel-previous (default skip)"),
		command.StringFlag("missed", "WHAT", "what to do with runs that fell due while no node could run them: run-latest, run-all (the "+
			"latest ten, in order) or skip (default run-latest)"),
		command.RepeatedFlag("label", "LABEL", "label for lists and rules"),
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

func taskAdd(c *command.Call) error {
	var spec api.TaskSpec
	if err := checkGlobalTimeout(c, spec); err != nil {
		return err
	}
	if err := applyTaskFlags(c, &spec); err != nil {
		return err
	}
	var opts []api.Option
	if !c.CLI.Bool("replace") {
		opts = append(opts, api.IfAbsent())
	}
	name := c.Arg(0)
	t, err := c.Request(func(ctx context.Context) (api.Task, error) { return c.API.PutTask(ctx, name, spec, opts...) })
	if command.IsCode(err, api.CodePrecondition) {
		return command.Failed("change it with usher task set or --replace, or choose another name", "there is already a task %s", name)
	}
	if err != nil {
		return err
	}
	if spec.HTTP != nil && t.Attempts > 1 && !c.CLI.IsSet("attempts") {
		fmt.Fprintln(c.Stderr, "note: a call that times out or is interrupted is repeated, although the server may still be working; "+
			"--attempts 1 prevents that")
	}
	if spec.Document != "" { // Only check that an engine is available. Whether it supports reloads is unknown until the task runs.
		p, err := c.InvokeWith(c.API.PreviewTask, spec)
		if err == nil && len(p.Nodes) == 0 {
			fmt.Fprintln(c.Stderr, "warning: no engine can run this reload now: see usher node list, and the task's --engine and --tag")
		}
	}
	return taskPrint(c, t, previewedDueTimes)
}

func taskSet(c *command.Call) error {
	tasks := command.NewResource(c, "task", c.API.Task, c.API.PutTask, c.API.RemoveTask, func(c *command.Call, t api.Task) error {
		return taskPrint(c, t, previewedDueTimes)
	})
	t, err := tasks.Fetch()
	if err != nil {
		return err
	}
	// An imported task has its times in triggers. A new schedule would run in addition to them, and an empty one would not stop them.
	if (c.CLI.IsSet("cron") || c.CLI.IsSet("every")) && !c.CLI.IsSet("trigger") && t.Cron == "" && t.Every == 0 {
		if i := slices.IndexFunc(t.Triggers, repeats); i >= 0 {
			return command.Usage("add a --trigger for each trigger that the task should keep, or --trigger '' for none",
				"task %s is scheduled by the trigger %q, which --cron and --every do not replace", t.Name, t.Triggers[i])
		}
	}
	if err := checkGlobalTimeout(c, t.TaskSpec); err != nil {
		return err
	}
	return tasks.Set(t.Name, t.Etag, taskspec.ForEdit(t.TaskSpec), applyTaskFlags)
}

// repeats reports whether a trigger is an enabled schedule.
func repeats(trigger string) bool {
	kind, _, _ := strings.Cut(trigger, " ")
	return (kind == "cron" || kind == "every") && !strings.HasSuffix(trigger, " off")
}

// checkGlobalTimeout warns if --timeout may be meant for the task, whose field has that name in an export. It returns a usage error if
// runs would then be stopped earlier than the user expects.
func checkGlobalTimeout(c *command.Call, spec api.TaskSpec) error {
	if !c.CLI.IsSet("timeout") || c.CLI.IsSet("attempt-timeout") {
		return nil
	}

	given, limit := api.Duration(c.CLI.Duration("timeout")), taskspec.WithDefaults(spec).Timeout
	if given > limit {
		next := fmt.Sprintf("use --attempt-timeout %s for longer attempts, or add --attempt-timeout %s to keep the limit", given, limit)
		return command.Usage(next,
			"--timeout %s limits only this command's requests, and the task's attempts would be stopped after %s", given, limit)
	}

	fmt.Fprintln(c.Stderr, "warning: --timeout limits only this command's requests; use --attempt-timeout to limit the task's runs")
	return nil
}

// applyTaskFlags changes the fields of spec whose flags are given, and validates the result.
func applyTaskFlags(c *command.Call, spec *api.TaskSpec) error {
	// A task has one action and one schedule, so a new one replaces the old one. A new URL keeps the rest of the request.
	if c.CLI.IsSet("document") || c.CLI.IsSet("program") {
		spec.Document, spec.Program, spec.HTTP = "", "", nil
	} else if c.CLI.IsSet("url") {
		spec.Document, spec.Program = "", ""
	}
	if c.CLI.IsSet("program") || c.CLI.IsSet("url") {
		spec.Engine = "" // only a reload has one
	}
	if c.CLI.IsSet("cron") || c.CLI.IsSet("every") {
		spec.Cron, spec.Every = "", 0
	}
	c.SetStrings(map[string]*string{
		"document": &spec.Document, "program": &spec.Program, "engine": &spec.Engine, "tag": &spec.Tag, "cron": &spec.Cron,
		"zone": &spec.Zone, "overlap": &spec.Overlap, "missed": &spec.Missed, "spread": &spec.Spread,
	})
	c.SetLists(map[string]*[]string{"trigger": &spec.Triggers, "not-while": &spec.NotWhile, "label": &spec.Labels, "writes": &spec.Writes})
	for flag, field := range map[string]*api.Duration{"every": &spec.Every, "attempt-timeout": &spec.Timeout, "catch-up": &spec.CatchUp} {
		*field = cmp.Or(api.Duration(c.CLI.Duration(flag)), *field) // the flags reject zero
	}
	spec.Attempts, spec.Priority = cmp.Or(c.CLI.Int("attempts"), spec.Attempts), cmp.Or(c.CLI.Int("priority"), spec.Priority)
	if c.CLI.IsSet("retry-delay") {
		spec.RetryDelay = api.Duration(c.CLI.Duration("retry-delay"))
	}
	var err error
	if spec.HTTP, err = taskCall(c, spec.HTTP); err != nil {
		return err
	}
	if err := checkTask(spec); err != nil {
		return err
	}
	if spec.Document != "" && spec.Timeout.D() > run.MaxReload {
		fmt.Fprintf(c.Stderr, "warning: a reload is canceled after %s, whatever its --attempt-timeout\n", api.Duration(run.MaxReload))
	}
	if c.CLI.IsSet("start") {
		spec.Start, err = taskStart(c)
	}
	return err
}

// checkTask returns a usage error unless the task has exactly one action, and something that starts it.
func checkTask(spec *api.TaskSpec) error {
	does := 0
	for _, isSet := range []bool{spec.Document != "", spec.HTTP != nil, spec.Program != ""} {
		if isSet {
			does++
		}
	}
	switch {
	case does == 0:
		return command.Usage("add --document DOCUMENT, --url URL or --program PROGRAM", "the task has nothing to do")
	case does > 1:
		return command.Usage("use only one of --document, --url and --program, and create a separate task for each action",
			"a task can have only one action")
	case !validDocument(spec.Document):
		return command.Usage("use the name that the engine uses for the document",
			"--document %.64q is not a valid name: use at most %d bytes of text without control characters", spec.Document, maxDocumentName)
	case spec.Program != "" && !peer.ValidName(spec.Program):
		return command.Failed("list the command under programs: in usher.yaml of the nodes that may run it, as in "+
			"programs: [\"export=/usr/local/bin/export --full\"]; run usher node reload there, and then use --program export",
			"--program takes the name of a program that the nodes offer, not a command such as %.64q", spec.Program)
	case spec.Cron != "" && spec.Every != 0:
		return command.Usage("specify one of them as a trigger, such as --trigger 'every "+spec.Every.String()+"'",
			"--cron and --every cannot both be given")
	case spec.Cron == "" && spec.Every == 0 && len(spec.Triggers) == 0:
		return command.Usage("add --every 1h, --cron '0 6 * * *' or --trigger 'after OTHER'", "the task has no schedule or trigger")
	}
	return nil
}

func taskStart(c *command.Call) (time.Time, error) {
	text := c.CLI.String("start")
	if text == "" {
		return time.Time{}, nil
	}
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return t, command.Usage("write it like 2030-01-31T06:00:00Z", "--start %q is not a time", text)
	}
	if y := t.UTC().Year(); y < firstYear || y > lastYear {
		return t, command.Usage(fmt.Sprintf("use a year from %d to %d", firstYear, lastYear), "--start %q is out of range", text)
	}
	return t, nil
}

// taskCall applies the flags to a task's HTTP request, which may be nil. It returns nil if the result has no URL.
func taskCall(c *command.Call, old *api.HTTPCall) (*api.HTTPCall, error) {
	out := cmp.Or(old, &api.HTTPCall{})
	if c.CLI.String("body") != "" && out.Body == "" && out.Method == http.MethodGet {
		out.Method = "" // GET was the default for a request without a body
	}
	c.SetStrings(map[string]*string{"url": &out.URL, "method": &out.Method, "body": &out.Body})
	if c.CLI.IsSet("status") {
		out.Status = c.CLI.IntSlice("status")
	}
	var headers []string
	c.SetLists(map[string]*[]string{"header": &headers})
	if c.CLI.IsSet("header") {
		out.Header = nil
	}
	if out.URL == "" {
		if out.Method+out.Body != "" || len(headers)+len(out.Status) > 0 {
			return nil, command.Usage("add --url URL", "--method, --header, --body and --status require --url")
		}
		return nil, nil
	}
	if out.Method == "" && out.Body != "" {
		out.Method = "POST"
	}
	for _, text := range headers {
		name, value, ok := strings.Cut(text, ":")
		if !ok {
			return nil, command.Usage("write it like --header 'Content-Type: application/json'", "--header %.64q has no colon", text)
		}
		if out.Header == nil {
			out.Header = map[string]string{}
		}
		out.Header[strings.TrimSpace(name)] = strings.TrimSpace(value)
	}
	return out, nil
}

func taskExport(c *command.Call) error {
	l, err := c.ListAll(c.API.Tasks)
	if err != nil {
		return err
	}
	file := taskspec.File{Tasks: map[string]api.TaskSpec{}}
	for _, t := range l.Items {
		if t.App == "" { // An app's usher-app.yaml defines its task.
			file.Tasks[t.Name] = t.TaskSpec
		}
	}
	text, err := file.YAML()
	if err != nil {
		return fmt.Errorf("print tasks: %w", err)
	}
	return c.Print(file, func(o *output.Printer) { o.Write(text) })
}

func taskImport(c *command.Call) error {
	text, err := c.ReadImport(c.Arg(0), command.MaxTaskFile)
	if err != nil {
		return err
	}
	f, err := taskspec.ParseFile(text)
	if err != nil {
		return command.ImportError(c.Arg(0), "use the format of usher task export", err)
	}
	now, err := c.ListAll(c.API.Tasks)
	if err != nil {
		return err
	}
	changes := f.Changes(now.Items, c.CLI.Bool("remove"))
	faults := f.Refuse(changes, now.Items, run.Validate)
	show := func(o *output.Printer) {
		var rows [][]string
		for _, ch := range changes {
			about := ch.Fields
			for i, at := range ch.Next {
				about += []string{"due ", ", "}[min(i, 1)] + inZone(dueTime{ch.Task, at, cmp.Or(f.Tasks[ch.Task].Zone, "UTC")})
			}
			rows = append(rows, []string{ch.Task, ch.Does, about})
		}
		o.Table([]string{"TASK", "DO", "FIELDS"}, rows)
	}
	if c.CLI.Bool("dry-run") || faults > 0 {
		err := c.Print(changes, show)
		if faults > 0 && err == nil {
			err = command.Failed("correct the problems listed above, then try again",
				"%s: %s cannot be imported, and nothing was changed", c.Arg(0), output.Plural(faults, "task"))
		}
		return err
	}
	if slices.ContainsFunc(changes, func(ch taskspec.Change) bool { return ch.Does == "change" || ch.Does == "remove" }) {
		o := &output.Printer{}
		show(o)
		fmt.Fprint(c.Stderr, o.String())
		if err := c.Confirm("make these changes"); err != nil {
			return err
		}
	}
	for i := range changes {
		if err := importTask(c, &changes[i], f.Tasks[changes[i].Task]); err != nil {
			return err // the error already names the task
		}
	}
	return c.Print(changes, show)
}

// importTask applies one change. It fails if someone else has changed the task in the meantime.
func importTask(c *command.Call, ch *taskspec.Change, spec api.TaskSpec) error {
	based := api.IfAbsent()
	if ch.Etag != "" {
		based = api.IfMatch(ch.Etag)
	}
	_, err := c.Request(func(ctx context.Context) (struct{}, error) {
		switch ch.Does {
		case "make", "change":
			t, err := c.API.PutTask(ctx, ch.Task, spec, based)
			if ch.Does == "make" {
				ch.Next = t.Next[:min(len(t.Next), previewedDueTimes)]
			}
			return struct{}{}, err
		case "remove":
			return struct{}{}, c.API.RemoveTask(ctx, ch.Task, based)
		}
		return struct{}{}, nil
	})
	return err
}

func secretCommand(p *command.Program) *cli.Command {
	app := func() cli.Flag {
		return command.StringFlag("app", "APP", "use the secrets of this app instead of those for tasks")
	}
	return &cli.Command{
		Name: "secret", Usage: "manage the secrets of tasks and apps",
		Subcommands: []*cli.Command{
			{
				Name: "set", Usage: "set a secret", ArgsUsage: "NAME",
				Description: "The file contains the value, which may have several lines only with --app. " +
					"The cluster stores it encrypted and never shows it. " +
					"A task substitutes it for ${secret:NAME} in a header:\n  usher secret set hook --file token.txt\n" +
					"  usher task add notify --url https://example.com/hook --header 'Authorization: Bearer ${secret:hook}' " +
					"--trigger 'after nightly failed'\nWith --app, it is an environment variable of that app, which its authors may set:\n" +
					"  usher secret set DB_PASSWORD --app sales --file -",
				Flags:  []cli.Flag{command.StringFlag("file", "FILE", "file with the value; - is standard input"), app(), command.YesFlag()},
				Action: p.Action(command.Exactly(1), secretSet),
			},
			{
				Name: "list", Usage: "list the secrets, without their values", Flags: []cli.Flag{app()},
				Action: p.Action(command.Exactly(0), secretList),
			},
			{
				Name: "remove", Usage: "delete a secret that no task uses", ArgsUsage: "NAME",
				Flags: []cli.Flag{app(), command.YesFlag()}, Action: p.Action(command.Exactly(1), secretRemove),
			},
		},
	}
}

func secretSet(c *command.Call) error {
	file := c.CLI.String("file")
	if file == "" {
		return command.Usage("write the value to a file, and use --file FILE",
			"--file is required, because other users could see a value on the command line")
	}
	value, err := pki.ReadSecret(file, "", c.StdinReader(c.Ctx))
	if err != nil {
		return err
	}

	// Scripts that rotate a secret are warned, but need no --yes.
	a := announceRestart(c)
	if endedPages(a) > 0 && c.Terminal.In && file != "-" {
		if err := c.Confirm("set secret %s", c.Arg(0)); err != nil {
			return err
		}
	}

	s, err := c.Request(func(ctx context.Context) (api.Secret, error) {
		if c.CLI.IsSet("app") { // Even an empty name must not make it a secret for tasks, which could send it anywhere.
			return c.API.PutAppSecret(ctx, c.CLI.String("app"), c.Arg(0), value)
		}
		return c.API.PutSecret(ctx, c.Arg(0), value)
	})
	if err != nil {
		return err
	}

	if c.CLI.IsSet("app") && utf8.RuneCountInString(value) < apps.MinHidden {
		c.Warn("the app's log does not hide this value, because it has fewer than %d characters", apps.MinHidden)
	}
	noteOpenPages(c, a, "keep the old value until they are reloaded", "; with refresh.live, they still get new data")
	return c.Print(s, func(o *output.Printer) { o.Line("secret %s is set", s.Name) })
}

// announceRestart warns if a change of the secrets of the app that --app names ends pages. It returns that app, if any.
func announceRestart(c *command.Call) (a api.App) {
	if c.CLI.IsSet("app") {
		a, _ = c.InvokeWith(c.API.App, c.CLI.String("app")) // The app need not exist yet.
	}
	c.Announce(api.Endings{Pages: endedPages(a), AtMost: true})
	return a
}

// endedPages estimates how many pages of an app lose their process when a new one starts.
func endedPages(a api.App) (pages int) {
	for _, n := range a.Nodes {
		for _, v := range n.Running {
			if v.Alone {
				pages += v.Users
			}
		}
	}
	return pages
}

// noteOpenPages says that an app's open pages outlast the change of a secret, if it has any that do. ifScript continues effect.
func noteOpenPages(c *command.Call, a api.App, effect, ifScript string) {
	hasUsers := slices.ContainsFunc(a.Nodes, func(n api.AppNode) bool { return n.Users > 0 })
	if !hasUsers || endedPages(a) > 0 {
		return
	}

	if a.Refresh != nil {
		effect += ifScript
	}

	filter := "--app " + output.ShellQuote(a.Name)
	if a.Document != api.AppKey(a.Name) {
		filter = "--document " + output.ShellQuote(a.Document)
	}
	fmt.Fprintf(c.Stderr, "open pages of %s %s\nto end them, run usher session close for each session in usher session list %s\n",
		a.Name, effect, filter)
}

func secretList(c *command.Call) error {
	if c.CLI.IsSet("app") {
		list := command.WithFilter(c.API.AppSecrets, c.CLI.String("app"))
		return c.PrintList(list, []string{"SECRET", "SET"}, func(s api.Secret) []string {
			return []string{s.Name, c.RelativeTime(s.At)}
		})
	}
	return c.PrintList(c.API.Secrets, []string{"SECRET", "SET", "SENT BY"}, func(s api.Secret) []string {
		return []string{s.Name, c.RelativeTime(s.At), strings.Join(s.Tasks, ", ")}
	})
}

func secretRemove(c *command.Call) error {
	a := announceRestart(c)
	if err := c.Confirm("delete secret %s", c.Arg(0)); err != nil {
		return err
	}
	err := c.Do(func(ctx context.Context) error {
		if c.CLI.IsSet("app") {
			return c.API.RemoveAppSecret(ctx, c.CLI.String("app"), c.Arg(0))
		}
		return c.API.RemoveSecret(ctx, c.Arg(0))
	})
	if err != nil {
		return err
	}

	noteOpenPages(c, a, "keep the value until they are reloaded", "; even with refresh.live, they get no new data")
	return c.Print(struct{}{}, func(o *output.Printer) { o.Line("secret %s is deleted", c.Arg(0)) })
}
