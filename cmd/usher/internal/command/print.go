package command

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// The values that --output accepts.
const (
	FormatTable = "table"
	FormatJSON  = "json"
	FormatCSV   = "csv" // only the commands in csvCommands support it
)

// Emit prints a command's result: v with --output json, and otherwise whatever the callback writes to the printer.
func (p *Program) Emit(c *cli.Context, v any, asText func(*output.Printer)) error {
	if c.String("output") == FormatJSON {
		return p.emitJSON(v)
	}
	out := &output.Printer{Color: p.color(), Width: p.Terminal.width}
	asText(out)
	if _, err := io.WriteString(p.Stdout, out.String()); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// Print prints v with --output json, and otherwise the text that asText writes.
func (c *Call) Print(v any, asText func(*output.Printer)) error { return c.Emit(c.CLI, v, asText) }

// PrintState prints a result that was read from the cluster's state. If m says that no quorum confirmed it, the text begins with a
// warning.
func (c *Call) PrintState(v any, m api.Meta, asText func(*output.Printer)) error {
	stale := c.staleNotice(m)
	return c.Print(v, func(o *output.Printer) {
		stale(o)
		asText(o)
	})
}

// staleNotice returns a function that prints a warning line if the response with metadata m is stale. It fetches the status to say
// how many voters are reachable, and omits that if the request fails.
func (c *Call) staleNotice(m api.Meta) func(*output.Printer) {
	if !m.Stale {
		return func(*output.Printer) {}
	}
	s, err := c.Invoke(c.API.Status, api.Stale())
	if err != nil {
		return func(o *output.Printer) { o.Line("state as of index %d, %s old\n", m.Revision, output.Age(m.Age.D())) }
	}
	s.Meta, s.Index = m, m.Revision
	return func(o *output.Printer) { o.StaleNotice(s) }
}

// PrintList fetches a whole collection and prints it as a table or as JSON. The rows in more are appended to the table only.
func (c *Call) PrintList[T any](list Lister[T], head []string, cells func(T) []string, more ...[]string) error {
	l, err := c.ListAll(list)
	if err != nil {
		return err
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		var rows [][]string
		for _, item := range l.Items {
			rows = append(rows, cells(item))
		}
		o.Table(head, append(rows, more...))
	})
}

// EmitToken prints a new token, whose secret is shown only once. If printing fails, it revokes the token, so that no valid token is
// left that no one has.
func (c *Call) EmitToken[T any](v any, id string, revoke func(context.Context, string, ...api.Option) (T, error),
	asText func(*output.Printer),
) error {
	c.Survive(syscall.SIGPIPE)
	err := c.Print(v, asText)
	if err == nil {
		return nil
	}
	const next = "create another token with a writable standard output"
	if _, rerr := c.Request(func(ctx context.Context) (T, error) { return revoke(ctx, id) }); rerr != nil {
		return Failed("revoke it, then "+next, "the new token %s could not be printed and is still valid: %w", id, errors.Join(err, rerr))
	}
	return Failed(next, "the new token was revoked, because it could not be printed: %w", err)
}

func (p *Program) emitJSON(v any) error {
	enc := json.NewEncoder(p.Stdout)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	if err := enc.Encode(v); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// EmitJSONLine prints v as one line of JSON, for commands that stream their output.
func (p *Program) EmitJSONLine(v any) error {
	enc := json.NewEncoder(p.Stdout)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// color reports whether to color the output. Only terminals get color, and NO_COLOR disables it (https://no-color.org).
func (p *Program) color() bool {
	no, _ := p.Env("NO_COLOR")
	kind, _ := p.Env("TERM")
	return p.Terminal.Out && no == "" && kind != "dumb"
}

// RelativeTime formats t as "5m ago" or "in 5m". It returns "" for the zero time.
func (p *Program) RelativeTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	d := p.Now().Sub(t)
	if d < 0 {
		return "in " + output.Duration(-d)
	}
	return output.Duration(d) + " ago"
}

// Progress displays a status line. On a terminal it updates the line in place; otherwise it prints a new line for each change. It
// writes to standard error, because standard output is reserved for the command's result.
type Progress struct {
	p    *Program
	last string
}

// NewProgress returns an empty status line.
func (p *Program) NewProgress() *Progress { return &Progress{p: p} }

// Show replaces the status line.
func (g *Progress) Show(format string, args ...any) {
	text := output.Printable(fmt.Sprintf(format, args...))
	if text == g.last {
		return
	}
	if g.p.Terminal.Err {
		fmt.Fprint(g.p.Stderr, "\r\x1b[K"+text)
	} else {
		fmt.Fprintln(g.p.Stderr, text)
	}
	g.last = text
}

// Done ends the status line.
func (g *Progress) Done() {
	if g.last != "" && g.p.Terminal.Err {
		fmt.Fprintln(g.p.Stderr)
	}
	g.last = ""
}

// StdinReader returns a reader for standard input whose reads fail with errInterrupted when ctx is canceled.
func (p *Program) StdinReader(ctx context.Context) io.Reader {
	return &interruptibleReader{ctx, p.Stdin}
}

type interruptibleReader struct {
	ctx context.Context
	in  io.Reader
}

// Read implements io.Reader. A read from a terminal cannot be canceled, so an interrupted Read leaks its goroutine. That is
// harmless, because the process is about to exit.
func (t *interruptibleReader) Read(b []byte) (int, error) {
	type result struct {
		text []byte
		err  error
	}
	got := make(chan result, 1)
	// Read into a separate buffer, because the read continues after an interrupt, when the caller may already reuse b.
	buf := make([]byte, len(b))
	go func() {
		n, err := t.in.Read(buf)
		got <- result{buf[:n], err}
	}()
	select {
	case r := <-got:
		return copy(b, r.text), r.err
	case <-t.ctx.Done():
		return 0, errInterrupted
	}
}

// Confirm asks a yes-or-no question before an action that cannot be undone, and returns an error unless the user agrees. --yes
// skips the question, and is required if there is no terminal.
func (c *Call) Confirm(format string, args ...any) error {
	return c.Program.Confirm(c.Ctx, c.CLI, format, args...)
}

// Confirm is like Call.Confirm, for commands that do not use the admin API.
func (p *Program) Confirm(ctx context.Context, c *cli.Context, format string, args ...any) error {
	if c.Bool("yes") {
		return nil
	}
	question := output.Printable(fmt.Sprintf(format, args...))
	if !p.Terminal.In {
		return Usage("add --yes to confirm", "%s? cannot ask for confirmation: standard input is not a terminal", question)
	}
	fmt.Fprintf(p.Stderr, "%s? [y/N] ", question)
	answer, err := bufio.NewReader(p.StdinReader(ctx)).ReadString('\n')
	if errors.Is(err, errInterrupted) {
		fmt.Fprintln(p.Stderr) // end the question's line, so that the error starts on a new one
		return err
	}
	if a := strings.ToLower(strings.TrimSpace(answer)); err != nil || a != "y" && a != "yes" {
		return Failed("", "canceled")
	}
	return nil
}

// AskSecret prompts for a line on the terminal without echoing it.
func (p *Program) AskSecret(ctx context.Context, question string) (string, error) {
	fmt.Fprintf(p.Stderr, "%s: ", output.Printable(question))
	defer fmt.Fprintln(p.Stderr)
	return p.Terminal.readSecret(ctx)
}

// Warn prints a warning on standard error, where it is also seen with --output json.
func (c *Call) Warn(format string, args ...any) {
	fmt.Fprintln(c.Stderr, "warning: "+output.Printable(fmt.Sprintf(format, args...)))
}

// RepeatFlags returns those of the named flags that were given, quoted for a shell. Each begins with a space.
func (c *Call) RepeatFlags(names ...string) string {
	var b strings.Builder
	for _, name := range names {
		if !c.CLI.IsSet(name) {
			continue
		}
		separator := " "
		if _, isSwitch := c.CLI.Value(name).(bool); isSwitch {
			separator = "="
		}
		values := c.CLI.StringSlice(name)
		if values == nil {
			values = []string{c.CLI.String(name)}
		}
		for _, value := range values {
			b.WriteString(" --" + name + separator + output.ShellQuote(value))
		}
	}
	return b.String()
}
