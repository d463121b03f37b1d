package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

const (
	followEvery = time.Second
	logsAtOnce  = 16
)

// nodeLine is a log line as --all and --follow print it.
type nodeLine struct {
	Node string `json:"node"`
	api.LogLine
}

// logReader reads one node's log repeatedly. Each request starts at the time of the last line received, which works across restarts and
// for archived logs.
type logReader struct {
	node   string
	filter api.LogFilter
	seen   map[string]int // how often each line occurred in the previous response, so that it is not printed again
	log    api.NodeLog
	err    error
	note   string // the last note that was printed
}

func nodeLog(c *command.Call) error {
	readers, err := logReaders(c)
	if err != nil {
		return err
	}
	lines := readLogs(c, readers)
	if !slices.ContainsFunc(readers, func(r *logReader) bool { return r.err == nil }) {
		return readers[0].err
	}
	printNotes(c, readers)
	lines = lines[max(0, len(lines)-c.CLI.Int("lines")):]
	if c.CLI.Bool("follow") {
		return followLogs(c, readers, lines)
	}
	var result any = readers[0].log
	if c.CLI.Bool("all") {
		result = api.List[nodeLine]{Items: lines}
	}
	err = c.Print(result, func(o *output.Printer) { printLines(c, o, lines) })
	for _, r := range readers {
		if err == nil && r.err != nil {
			err = command.NewFailure(command.ExitIncomplete, fmt.Errorf("incomplete: the log of %s is missing", output.Printable(r.node)),
				"to keep logs readable while a node is down, run usher setting set log.archive true")
		}
	}
	return err
}

// logReaders returns a reader for the log of the node in the NODE argument or, with --all, one for each node. Unless it fails, it returns
// at least one.
func logReaders(c *command.Call) (out []*logReader, err error) {
	f := api.LogFilter{
		Level: c.CLI.String("level"), Search: c.CLI.String("search"), Since: c.CLI.String("since"), Lines: c.CLI.Int("lines"),
		Engines: c.CLI.Bool("engines"),
	}
	if !c.CLI.Bool("all") {
		return []*logReader{{node: c.Arg(0), filter: f}}, command.Exactly(1).Check(c.CLI)
	}
	if c.Arg(0) != "" {
		return nil, command.Usage("omit one of them", "NODE (%s) and --all cannot both be given", c.Arg(0))
	}
	nodes, err := c.ListAll(c.API.Nodes)
	for _, n := range nodes.Items {
		out = append(out, &logReader{node: n.Name, filter: f})
	}
	if err == nil && len(out) == 0 {
		err = command.Failed("run usher status", "this node knows no nodes yet")
	}
	return out, err
}

// readLogs returns the new lines of all readers.
func readLogs(c *command.Call, readers []*logReader) []nodeLine {
	for some := range slices.Chunk(readers, logsAtOnce) {
		var reading sync.WaitGroup
		for _, r := range some {
			reading.Go(func() {
				r.log, r.err = c.Request(func(ctx context.Context) (api.NodeLog, error) {
					return c.API.NodeLog(ctx, r.node, r.filter)
				})
			})
		}
		reading.Wait()
	}
	lines := []nodeLine{}
	for _, r := range readers {
		lines = append(lines, r.advance()...)
	}
	if len(readers) > 1 {
		slices.SortStableFunc(lines, func(a, b nodeLine) int { return a.At.Compare(b.At) })
	}
	return lines
}

// advance returns the lines of the latest response that the previous response lacked, and moves the start of the next request forward.
// Requests overlap, because several lines may have the same time.
func (r *logReader) advance() (out []nodeLine) {
	if r.err != nil {
		return nil
	}
	seen, last := map[string]int{}, r.log.Newest
	for _, l := range r.log.Lines {
		key := fmt.Sprint(l)
		if seen[key]++; seen[key] > r.seen[key] {
			out = append(out, nodeLine{r.log.Node.Name, l})
		}
		if l.At.After(last) {
			last = l.At
		}
	}
	// Keep r.seen after an empty response, or lines would be printed twice later. Such a response can come from the archive of a node
	// that has just failed, which lacks the newest lines.
	if len(seen) > 0 {
		r.seen = seen
	} else if r.seen == nil {
		last = cmp.Or(last, r.log.Archived)
	}
	if r.filter.Lines = logs.RingLines; !last.IsZero() {
		r.filter.Since = last.Add(-time.Nanosecond).Format(time.RFC3339Nano)
	}
	return out
}

// followLogs prints lines, and then new ones until it is interrupted. It outlasts restarts and elections.
func followLogs(c *command.Call, readers []*logReader, lines []nodeLine) error {
	for {
		for _, l := range lines {
			var err error
			if c.CLI.String("output") == command.FormatJSON {
				err = c.EmitJSONLine(l)
			} else {
				err = c.Print(l, func(o *output.Printer) { printLines(c, o, []nodeLine{l}) })
			}
			if err != nil {
				return err
			}
		}
		select {
		case <-time.After(followEvery):
			lines = readLogs(c, readers)
		case <-c.Ctx.Done():
		}
		if c.Ctx.Err() != nil {
			return nil //nolint:nilerr // an interrupt is the normal end
		}
		if err := readers[0].err; err != nil && c.Explain(err).Code == command.ExitDenied {
			return err
		}
		printNotes(c, readers)
	}
}

// printNotes says on standard error why a log may be incomplete, once for each reason.
func printNotes(c *command.Call, readers []*logReader) {
	for _, r := range readers {
		var notes []string
		if r.err != nil {
			notes = append(notes, c.Explain(r.err).Error())
		}
		if !r.log.Archived.IsZero() && !r.filter.Engines {
			notes = append(notes, "the node does not respond; this is its archived log as of "+output.Time(r.log.Archived))
		}
		if !r.log.Reached.IsZero() {
			notes = append(notes, "archived lines before "+output.Time(r.log.Reached)+" were not searched")
		}
		if c.CLI.Bool("follow") && len(r.log.Lines) == logs.RingLines {
			notes = append(notes, "lines may be missing, because the log grows too fast")
		}
		note := strings.Join(notes, "; ")
		if note != "" && note != r.note {
			fmt.Fprintln(c.Stderr, output.Printable(r.node+": "+note))
		}
		r.note = note
	}
}

func printLines(c *command.Call, o *output.Printer, lines []nodeLine) {
	for _, line := range lines {
		text := []string{output.Time(line.At), strings.ToUpper(line.Level), line.Message}
		if c.CLI.Bool("all") {
			text = slices.Insert(text, 1, line.Node)
		}
		for _, key := range slices.Sorted(maps.Keys(line.Fields)) {
			text = append(text, key+"="+output.ShellQuote(line.Fields[key]))
		}
		o.Line("%s", strings.Join(text, " "))
	}
}
