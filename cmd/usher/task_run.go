package main

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

func (c *call) taskRun() error {
	values, err := pairs("value", c.cli.StringSlice("value"))
	if err != nil {
		return err
	}
	start := c.api.RunTaskWith
	if c.cli.Bool("external") {
		start = c.api.TriggerTask
	}
	if node := c.cli.String("node"); node != "" {
		if c.cli.Bool("external") {
			return usage("omit one of them", "--external and --node cannot both be given")
		}
		start = func(ctx context.Context, name string, values map[string]string, opts ...api.Option) (api.Occurrence, error) {
			return c.api.RunTaskOn(ctx, name, node, values, opts...)
		}
	}
	o, err := callAPI(c, func(ctx context.Context) (api.Occurrence, error) { return start(ctx, c.arg(0), values) })
	if err != nil {
		return err
	}
	if !c.cli.Bool("wait") && !c.cli.Bool("follow") {
		return c.printResult(o, func(out *printer) { out.line("%s is queued: %s", o.Task, o.ID) })
	}
	id := o.ID
	if o, err = c.awaitRun(o, c.cli.Bool("follow")); c.ctx.Err() != nil {
		return failed("usher task explain "+id+" shows its progress; usher task cancel "+id+" cancels it", "interrupted; the run continues")
	} else if err != nil {
		return err
	}
	if o.State != "succeeded" {
		return failed("see usher task explain "+o.ID, "%s: %s: %s", o.ID, o.State, o.Error)
	}
	return c.printResult(o, func(out *printer) {
		rows := ""
		if o.Engine != "" {
			rows = fmt.Sprintf(": %d rows", o.Rows)
		}
		out.line("%s succeeded%s after %s%s", o.Task, onNode(o), runTime(o.Took), rows)
	})
}

// pairs reads flags of the form NAME=VALUE.
func pairs(flag string, texts []string) (map[string]string, error) {
	out := map[string]string{}
	for _, text := range texts {
		name, value, ok := strings.Cut(text, "=")
		if !ok || name == "" {
			return nil, usage("write it like --"+flag+" region=north", "--%s %.64q is not NAME=VALUE", flag, text)
		}
		out[name] = value
	}
	return out, nil
}

// awaitRun waits until a run and its siblings have ended. If any of them did not succeed, it returns the first that did not.
func (c *call) awaitRun(o api.Occurrence, follow bool) (api.Occurrence, error) {
	read := outputReader{call: c}
	err := c.pollUntil(func(g *progress) (bool, error) {
		var err error
		if o, err = invokeWith(c, c.api.Occurrence, o.ID); err != nil {
			return false, err
		}
		if follow && o.Attempt != 0 {
			if o.Waits == "" {
				g.done() // output starts on a new line
			}
			err = read.readNew(o)
		}
		switch {
		case o.Waits != "":
			g.show("%s is waiting: %s", o.Task, o.Waits)
		case !follow:
			g.show("%s is %s%s, attempt %d", o.Task, o.State, onNode(o), o.Attempt)
		}
		return isTerminal(o), err
	})
	if err != nil || o.Of == "" {
		return o, err
	}
	others, err := c.siblingRuns(o)
	for _, other := range others {
		if err != nil {
			break
		}
		if other, err = c.awaitRun(other, follow); err == nil && o.State == "succeeded" {
			o = other
		}
	}
	return o, err
}

// siblingRuns returns the other runs that belong to first, for a task that runs on several nodes or engines.
func (c *call) siblingRuns(first api.Occurrence) ([]api.Occurrence, error) {
	if first.Of != first.ID {
		return nil, nil
	}
	f := api.OccurrenceFilter{Task: first.Task, Since: first.Due.Format(time.RFC3339Nano)}
	l, err := listAll(c, withFilter(c.api.Occurrences, f))
	return slices.DeleteFunc(l.Items, func(o api.Occurrence) bool { return o.Of != first.ID || o.ID == first.ID }), err
}

// outputReader prints the output of a run as it is produced.
type outputReader struct {
	*call
	id          string
	attempt     int
	next        int64
	midLine     bool // the output so far does not end with a newline
	unreachable bool // the user has already been told that the node is unreachable
}

// readNew prints any new output. An unreachable node is not an error, because the run may continue or be retried on another node.
func (f *outputReader) readNew(o api.Occurrence) error {
	if f.id != o.ID || f.attempt != o.Attempt {
		f.id, f.attempt, f.next, f.unreachable = o.ID, o.Attempt, 0, false
	}
	out, err := callAPI(f.call, func(ctx context.Context) (api.Output, error) { return f.api.Output(ctx, o.ID, o.Attempt, f.next) })
	if isCode(err, api.CodeUnreachable) {
		if !f.unreachable {
			fmt.Fprintln(f.stderr, printable(err.Error()))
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
	w := f.stdout
	if f.cli.String("output") == formatJSON {
		w = f.stderr
	}
	if out.From > f.next {
		if f.midLine {
			fmt.Fprintln(w)
		}
		fmt.Fprintf(w, "(%d bytes of output are no longer available)\n", out.From-f.next)
	}
	fmt.Fprint(w, printableLines(out.Text))
	if f.next = out.Next; out.Text != "" {
		f.midLine = !strings.HasSuffix(out.Text, "\n")
	}
	if out.Done && f.midLine {
		fmt.Fprintln(w)
		f.midLine = false
	}
}

func (c *call) taskOutput() error {
	read := outputReader{call: c, attempt: c.cli.Int("attempt")}
	if !c.cli.Bool("follow") {
		out, err := withOccurrence(c, c.arg(0), func(ctx context.Context, id string) (api.Output, error) {
			return c.api.Output(ctx, id, read.attempt, 0)
		})
		if err != nil {
			return err
		}
		return c.printResult(out, func(o *printer) { o.WriteString(printableLines(out.Text)) })
	}
	var out api.Output
	name := c.arg(0)
	err := c.pollUntil(func(*progress) (bool, error) {
		var err error
		out, err = withOccurrence(c, name, func(ctx context.Context, id string) (api.Output, error) {
			name = id // stay with this run, even if a newer one starts
			return c.api.Output(ctx, id, read.attempt, read.next)
		})
		if err == nil {
			read.print(out)
		}
		return out.Done, err
	})
	if err != nil {
		return err
	}
	return c.printResult(out, func(*printer) {}) // with --output json, print the last response; the output itself went to standard error
}

func onNode(o api.Occurrence) string {
	if o.Node == nil {
		return ""
	}
	return " on " + nodeName(*o.Node)
}

// isTerminal reports whether an occurrence is over.
func isTerminal(o api.Occurrence) bool {
	switch o.State {
	case "pending", "claimed", "started":
		return false
	}
	return true
}

func (c *call) taskCancel() error {
	ids := []string{c.arg(0)}
	if _, _, dated := splitRun(c.arg(0)); !dated {
		open, err := listAll(c, func(ctx context.Context, opts ...api.Option) (api.List[api.Occurrence], error) {
			return c.api.Occurrences(ctx, api.OccurrenceFilter{Task: c.arg(0), State: "open"}, opts...)
		})
		if err != nil {
			return err
		}
		if ids = nil; len(open.Items) == 0 {
			return failed("see usher task history "+c.arg(0), "task %s has no running or waiting runs", c.arg(0))
		}
		for _, o := range open.Items {
			ids = append(ids, o.ID)
		}
	}
	done := api.List[api.Occurrence]{Items: []api.Occurrence{}}
	for _, id := range ids {
		o, err := withOccurrence(c, id, func(ctx context.Context, id string) (api.Occurrence, error) {
			return c.api.CancelOccurrence(ctx, id, c.cli.String("reason"))
		})
		if err != nil {
			return err
		}
		done.Items = append(done.Items, o)
	}
	return c.printResult(done, func(out *printer) {
		for _, o := range done.Items {
			if isTerminal(o) {
				out.line("%s is cancelled", o.ID)
			} else {
				out.line("%s is being stopped%s", o.ID, onNode(o))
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
func withOccurrence[T any](c *call, name string, f func(ctx context.Context, id string) (T, error)) (T, error) {
	task, due, dated := splitRun(name)
	id := task + "@" + strings.Replace(due, " ", "T", 1)
	var out T
	var err error
	if dated {
		out, err = callAPI(c, func(ctx context.Context) (T, error) { return f(ctx, id) })
		if !isCode(err, api.CodeNotFound) {
			return out, err
		}
	}
	found, ferr := c.findOccurrence(task, strings.TrimPrefix(id, task+"@"))
	switch {
	case ferr != nil:
		return out, ferr
	case found == id: // the run exists, so the error was about something else
		return out, err
	}
	return callAPI(c, func(ctx context.Context) (T, error) { return f(ctx, found) })
}

// findOccurrence returns the ID of the task's run that was due in the given second, or of its latest run if due is "".
func (c *call) findOccurrence(task, due string) (string, error) {
	f := api.OccurrenceFilter{Task: task, Since: due}
	if due == "" {
		l, err := newestItems(c, 1, withFilter(c.api.Occurrences, f))
		switch {
		case err != nil:
			return "", err
		case len(l.Items) == 0:
			return "", failed("see usher task show "+task, "task %s has not run yet", task)
		}
		return l.Items[0].ID, nil
	}
	l, err := listAll(c, withFilter(c.api.Occurrences, f))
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
		return "", failed("see usher task history "+task, "no run of task %s was due at %s", task, due)
	case 1:
		return ids[0], nil
	}
	return "", failed("specify one of them: "+strings.Join(ids, ", "), "%d runs of task %s were due in that second", len(ids), task)
}
