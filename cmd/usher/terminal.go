package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/urfave/cli/v2"
)

// progress displays a status line. On a terminal it updates the line in place; otherwise it prints a new line for each change. It
// writes to standard error, because standard output is reserved for the command's result.
type progress struct {
	p    *program
	last string
}

// newProgress returns an empty status line.
func (p *program) newProgress() *progress { return &progress{p: p} }

func (g *progress) show(format string, args ...any) {
	text := printable(fmt.Sprintf(format, args...))
	if text == g.last {
		return
	}
	if g.p.terminal.err {
		fmt.Fprint(g.p.stderr, "\r\x1b[K"+text)
	} else {
		fmt.Fprintln(g.p.stderr, text)
	}
	g.last = text
}

// done ends the status line.
func (g *progress) done() {
	if g.last != "" && g.p.terminal.err {
		fmt.Fprintln(g.p.stderr)
	}
	g.last = ""
}

// stdinReader returns a reader for standard input whose reads fail with errInterrupted when ctx is canceled.
func (p *program) stdinReader(ctx context.Context) io.Reader {
	return &interruptibleReader{ctx, p.stdin}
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
	buf := make([]byte, len(b)) // the caller may reuse b after an interrupt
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

// confirm asks a yes-or-no question before an action that cannot be undone, and returns an error unless the user agrees. --yes
// skips the question, and is required if there is no terminal.
func (c *call) confirm(format string, args ...any) error {
	return c.program.confirm(c.ctx, c.cli, format, args...)
}

func (p *program) confirm(ctx context.Context, c *cli.Context, format string, args ...any) error {
	if c.Bool("yes") {
		return nil
	}
	question := printable(fmt.Sprintf(format, args...))
	if !p.terminal.in {
		return usage("add --yes to confirm", "%s? cannot ask for confirmation: standard input is not a terminal", question)
	}
	fmt.Fprintf(p.stderr, "%s? [y/N] ", question)
	answer, err := bufio.NewReader(p.stdinReader(ctx)).ReadString('\n')
	if errors.Is(err, errInterrupted) {
		fmt.Fprintln(p.stderr) // the cursor is still after the question
		return err
	}
	if a := strings.ToLower(strings.TrimSpace(answer)); err != nil || a != "y" && a != "yes" {
		return failed("", "canceled")
	}
	return nil
}

// askSecret prompts for a line on the terminal without echoing it.
func (p *program) askSecret(ctx context.Context, question string) (string, error) {
	fmt.Fprintf(p.stderr, "%s: ", printable(question))
	defer fmt.Fprintln(p.stderr)
	return p.terminal.readSecret(ctx)
}

func detachFlag() cli.Flag { return boolFlag("detach", "do not wait for the operation to finish") }
