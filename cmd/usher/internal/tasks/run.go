package tasks

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func taskRun(c *command.Call) error {
	values, err := pairs("value", c.CLI.StringSlice("value"))
	if err != nil {
		return err
	}
	start := c.API.RunTaskWith
	if c.CLI.Bool("external") {
		start = c.API.TriggerTask
	}
	if node := c.CLI.String("node"); node != "" {
		if c.CLI.Bool("external") {
			return command.Usage("omit one of them", "--external and --node cannot both be given")
		}
		start = func(ctx context.Context, name string, values map[string]string, opts ...api.Option) (api.Occurrence, error) {
			return c.API.RunTaskOn(ctx, name, node, values, opts...)
		}
	}
	o, err := c.Request(func(ctx context.Context) (api.Occurrence, error) { return start(ctx, c.Arg(0), values) })
	if err != nil {
		return err
	}
	if !c.CLI.Bool("wait") && !c.CLI.Bool("follow") {
		return c.Print(o, func(out *output.Printer) { out.Line("%s is queued: %s", o.Task, o.ID) })
	}
	id := o.ID
	if o, err = awaitRun(c, o, c.CLI.Bool("follow")); c.Ctx.Err() != nil {
		return command.Failed("usher task explain "+id+" shows its progress; usher task cancel "+id+" cancels it",
			"interrupted; the run continues")
	} else if err != nil {
		return err
	}
	if o.State != "succeeded" {
		return command.Failed("see usher task explain "+o.ID, "%s: %s: %s", o.ID, o.State, o.Error)
	}
	return c.Print(o, func(out *output.Printer) {
		rows := ""
		if o.Rows > 0 { // not every engine counts rows
			rows = fmt.Sprintf(": %d rows", o.Rows)
		}
		out.Line("%s succeeded%s after %s%s", o.Task, onNode(o), runTime(o.Took), rows)
	})
}

// pairs reads flags of the form NAME=VALUE.
func pairs(flag string, texts []string) (map[string]string, error) {
	out := map[string]string{}
	for _, text := range texts {
		name, value, ok := strings.Cut(text, "=")
		if !ok || name == "" {
			return nil, command.Usage("write it like --"+flag+" region=north", "--%s %.64q is not NAME=VALUE", flag, text)
		}
		out[name] = value
	}
	return out, nil
}

// Follow waits until the run with an ID has ended, and prints its output to standard error.
func Follow(c *command.Call, id string) (api.Occurrence, error) {
	program, call := *c.Program, *c
	program.Stdout = c.Stderr
	call.Program = &program
	return awaitRun(&call, api.Occurrence{ID: id}, true)
}

// awaitRun waits until a run and its siblings have ended. If any of them did not succeed, it returns the first that did not.
func awaitRun(c *command.Call, o api.Occurrence, follow bool) (api.Occurrence, error) {
	read := outputReader{Call: c}
	err := c.PollUntil(func(g *command.Progress) (bool, error) {
		var err error
		if o, err = c.InvokeWith(c.API.Occurrence, o.ID); err != nil {
			return false, err
		}
		if follow && o.Attempt != 0 {
			if o.Waits == "" {
				g.Done() // end the progress line, so that the run's output starts on a new line
			}
			err = read.readNew(o)
		}
		switch {
		case o.Waits != "":
			g.Show("%s is waiting: %s", o.Task, o.Waits)
		case !follow:
			g.Show("%s: %s%s, attempt %d", o.Task, o.State, onNode(o), o.Attempt)
		}
		return isTerminal(o), err
	})
	if err != nil || o.Of == "" {
		return o, err
	}
	others, err := siblingRuns(c, o)
	for _, other := range others {
		if err != nil {
			break
		}
		if other, err = awaitRun(c, other, follow); err == nil && o.State == "succeeded" {
			o = other
		}
	}
	return o, err
}

// siblingRuns returns the other runs that belong to first, for a task that runs on several nodes or engines.
func siblingRuns(c *command.Call, first api.Occurrence) ([]api.Occurrence, error) {
	if first.Of != first.ID {
		return nil, nil
	}
	f := api.OccurrenceFilter{Task: first.Task, Since: first.Due.Format(time.RFC3339Nano)}
	l, err := c.ListAll(command.WithFilter(c.API.Occurrences, f))
	return slices.DeleteFunc(l.Items, func(o api.Occurrence) bool { return o.Of != first.ID || o.ID == first.ID }), err
}

// outputReader prints the output of a run as it is produced.
type outputReader struct {
	*command.Call
	id          string
	attempt     int
	next        int64
	midLine     bool // the output so far does not end with a newline
	unreachable bool // the user has already been told that the node is unreachable
}

// readNew prints any new output. An unreachable node is not an error, because the run may continue or be retried on another node.
// Nor is output that the caller may not read.
func (f *outputReader) readNew(o api.Occurrence) error {
	if f.id != o.ID || f.attempt != o.Attempt {
		if f.id == o.ID {
			fmt.Fprintf(f.Stderr, "attempt %d%s\n", o.Attempt, output.Printable(onNode(o)))
		}
		f.id, f.attempt, f.next, f.unreachable = o.ID, o.Attempt, 0, false
	}
	out, err := f.Call.Request(func(ctx context.Context) (api.Output, error) { return f.API.Output(ctx, o.ID, o.Attempt, f.next) })
	if command.IsCode(err, api.CodeUnreachable) || command.IsCode(err, api.CodeDenied) {
		if !f.unreachable {
			fmt.Fprintln(f.Stderr, output.Printable(err.Error()))
		}
		f.unreachable = true
		return nil
	}
	if err != nil {
		return err
	}
	f.print(out)
	return nil
}

// print writes a run's output to standard output or, with --output json, to standard error.
func (f *outputReader) print(out api.Output) {
	w := f.Stdout
	if f.CLI.String("output") == command.FormatJSON {
		w = f.Stderr
	}
	if out.From > f.next {
		if f.midLine {
			fmt.Fprintln(w)
		}
		fmt.Fprintf(w, "(%d bytes of output are no longer available)\n", out.From-f.next)
	}
	fmt.Fprint(w, output.PrintableLines(out.Text))
	if f.next = out.Next; out.Text != "" {
		f.midLine = !strings.HasSuffix(out.Text, "\n")
	}
	if out.Done && f.midLine {
		fmt.Fprintln(w)
		f.midLine = false
	}
	f.notePartial(out)
}

// notePartial says once that the end of the output may be missing.
func (f *outputReader) notePartial(out api.Output) {
	if out.Partial && !f.unreachable {
		fmt.Fprintf(f.Stderr, "node %s does not respond; the end of its archived output may be missing\n", output.NodeName(out.Node))
		f.unreachable = true
	}
}

func taskOutput(c *command.Call) error {
	read := outputReader{Call: c, attempt: c.CLI.Int("attempt")}
	if !c.CLI.Bool("follow") {
		out, err := withOccurrence(c, c.Arg(0), func(ctx context.Context, id string) (api.Output, error) {
			return c.API.Output(ctx, id, read.attempt, 0)
		})
		if err != nil {
			return err
		}
		defer read.notePartial(out)
		return c.Print(out, func(o *output.Printer) { o.WriteString(output.PrintableLines(out.Text)) })
	}
	var out api.Output
	name := c.Arg(0)
	err := c.PollUntil(func(*command.Progress) (bool, error) {
		var err error
		out, err = withOccurrence(c, name, func(ctx context.Context, id string) (api.Output, error) {
			name = id // stay with this run, even if a newer one starts
			return c.API.Output(ctx, id, read.attempt, read.next)
		})
		if err == nil {
			read.print(out)
		}
		return out.Done, err
	})
	if err != nil {
		return err
	}
	return c.Print(out, func(*output.Printer) {}) // with --output json, print the last response; the output itself went to standard error
}

func onNode(o api.Occurrence) string {
	if o.Node == nil {
		return ""
	}
	return " on " + output.NodeName(*o.Node)
}

// isTerminal reports whether an occurrence is over.
func isTerminal(o api.Occurrence) bool {
	switch o.State {
	case "pending", "claimed", "started":
		return false
	}
	return true
}

func taskCancel(c *command.Call) error {
	ids := []string{c.Arg(0)}
	if _, _, dated := splitRun(c.Arg(0)); !dated {
		open, err := c.ListAll(func(ctx context.Context, opts ...api.Option) (api.List[api.Occurrence], error) {
			return c.API.Occurrences(ctx, api.OccurrenceFilter{Task: c.Arg(0), State: "open"}, opts...)
		})
		if err != nil {
			return err
		}
		if ids = nil; len(open.Items) == 0 {
			return command.Failed("see usher task history "+c.Arg(0), "task %s has no running or waiting runs", c.Arg(0))
		}
		for _, o := range open.Items {
			ids = append(ids, o.ID)
		}
	}
	done := api.List[api.Occurrence]{Items: []api.Occurrence{}}
	for _, id := range ids {
		o, err := withOccurrence(c, id, func(ctx context.Context, id string) (api.Occurrence, error) {
			return c.API.CancelOccurrence(ctx, id, c.CLI.String("reason"))
		})
		if err != nil {
			return err
		}
		done.Items = append(done.Items, o)
	}
	return c.Print(done, func(out *output.Printer) {
		for _, o := range done.Items {
			if isTerminal(o) {
				out.Line("%s is cancelled", o.ID)
			} else {
				out.Line("%s is being stopped%s", o.ID, onNode(o))
			}
		}
	})
}

// datedRun matches TASK@DUE. A task's name may contain @, too, so DUE is only what begins like a date with a time.
var datedRun = regexp.MustCompile(`^(.*)@(\d{4}-\d\d-\d\d[T ][^@]*)$`)

// splitRun splits the name of a run into its task and its due time, if it has one.
func splitRun(name string) (task, due string, dated bool) {
	if m := datedRun.FindStringSubmatch(name); m != nil {
		return m[1], m[2], true
	}
	return name, "", false
}

// withOccurrence calls f with the ID of the run that name refers to: TASK@DUE, or TASK for its latest run. DUE may be truncated to
// the second, as usher task history shows it, even though unscheduled runs have more precise times.
func withOccurrence[T any](c *command.Call, name string, f func(ctx context.Context, id string) (T, error)) (T, error) {
	task, due, dated := splitRun(name)
	id := task + "@" + strings.Replace(due, " ", "T", 1)
	var out T
	var err error
	if dated {
		out, err = c.Request(func(ctx context.Context) (T, error) { return f(ctx, id) })
		if !command.IsCode(err, api.CodeNotFound) {
			return out, err
		}
	}
	found, ferr := findOccurrence(c, task, strings.TrimPrefix(id, task+"@"))
	switch {
	case ferr != nil:
		return out, ferr
	case found == id: // the ID was right, so the "not found" error is about something other than the run
		return out, err
	}
	return c.Request(func(ctx context.Context) (T, error) { return f(ctx, found) })
}

// findOccurrence returns the ID of the task's run that was due in the given second, or of its latest run if due is "".
func findOccurrence(c *command.Call, task, due string) (string, error) {
	f := api.OccurrenceFilter{Task: task, Since: due}
	if due == "" {
		l, err := c.NewestItems(1, command.WithFilter(c.API.Occurrences, f))
		switch {
		case err != nil:
			return "", err
		case len(l.Items) == 0:
			return "", command.Failed("see usher task show "+task, "task %s has not run yet", task)
		case l.Items[0].Of != "":
			return partOf(c, l.Items[0]), nil
		}
		return l.Items[0].ID, nil
	}
	l, err := c.ListAll(command.WithFilter(c.API.Occurrences, f))
	if err != nil {
		return "", err
	}
	var ids []string
	for _, o := range l.Items {
		if o.Due.UTC().Format(time.RFC3339) == due {
			ids = append(ids, o.ID)
		}
	}
	switch len(ids) {
	case 0:
		return "", command.Failed("see usher task history "+task, "no run of task %s was due at %s", task, due)
	case 1:
		return ids[0], nil
	}
	return "", command.Failed("specify one of them: "+strings.Join(ids, ", "), "%d runs of task %s were due in that second", len(ids), task)
}
