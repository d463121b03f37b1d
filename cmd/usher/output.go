package main

import (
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
)

// The formats of --output.
const (
	formatTable = "table"
	formatJSON  = "json"
	formatCSV   = "csv" // see csvCommands
)

// emit prints a command's result: v with --output json, and otherwise whatever the callback writes to the printer.
func (p *program) emit(c *cli.Context, v any, asText func(*printer)) error {
	if c.String("output") == formatJSON {
		return p.emitJSON(v)
	}
	out := &printer{color: p.color(), width: p.terminal.width}
	asText(out)
	if _, err := io.WriteString(p.stdout, out.String()); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// printResult prints v with --output json, and otherwise the text that asText writes.
func (c *call) printResult(v any, asText func(*printer)) error { return c.emit(c.cli, v, asText) }

// printState prints a result that was read from the cluster's state. If m says that no quorum confirmed it, the text begins with a
// warning.
func (c *call) printState(v any, m api.Meta, asText func(*printer)) error {
	stale := c.staleNotice(m)
	return c.printResult(v, func(o *printer) {
		stale(o)
		asText(o)
	})
}

// emitToken prints a new token, whose secret is shown only once. If printing fails, it revokes the token, so that no valid token is
// left that no one has.
func emitToken[T any](c *call, v any, id string, revoke func(context.Context, string, ...api.Option) (T, error), asText func(*printer)) error {
	c.survive(syscall.SIGPIPE)
	err := c.printResult(v, asText)
	if err == nil {
		return nil
	}
	const next = "create another token with a writable standard output"
	if _, rerr := callAPI(c, func(ctx context.Context) (T, error) { return revoke(ctx, id) }); rerr != nil {
		return failed("revoke it, then "+next, "the new token %s could not be printed and is still valid: %w", id, errors.Join(err, rerr))
	}
	return failed(next, "the new token was revoked, because it could not be printed: %w", err)
}

func (p *program) emitJSON(v any) error {
	enc := json.NewEncoder(p.stdout)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	if err := enc.Encode(v); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// emitJSONLine prints v as one line of JSON, for commands that stream their output.
func (p *program) emitJSONLine(v any) error {
	enc := json.NewEncoder(p.stdout)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// color reports whether to color the output. Only terminals get color, and NO_COLOR disables it (https://no-color.org).
func (p *program) color() bool {
	no, _ := p.env("NO_COLOR")
	kind, _ := p.env("TERM")
	return p.terminal.out && no == "" && kind != "dumb"
}

// printer collects a command's text output.
type printer struct {
	strings.Builder
	color bool
	width int // the width at which tables wrap, or 0 for no wrapping
}

func (o *printer) line(format string, args ...any) {
	for i, a := range args {
		if s, ok := a.(string); ok {
			args[i] = printable(s)
		}
	}
	fmt.Fprintf(o, format+"\n", args...)
}

// facts prints names and values in two columns; empty values are left out.
func (o *printer) facts(pairs ...string) {
	width := 0
	for i := 0; i < len(pairs); i += 2 {
		width = max(width, len(pairs[i]))
	}
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			fmt.Fprintf(o, "%-*s  %s\n", width, pairs[i], o.colorWord(printable(pairs[i+1])))
		}
	}
}

// table prints rows under a header. Cells are aligned by their visible width, so colors are added last.
func (o *printer) table(head []string, rows [][]string) {
	if o.width > 0 {
		rows = wrapTable(head, rows, o.width)
	}
	width := make([]int, len(head))
	all := append([][]string{head}, rows...)
	for _, row := range all {
		for i := range row {
			if row[i] = printable(row[i]); row[i] == "" {
				row[i] = "-"
			} else if row[i] == blankCell {
				row[i] = ""
			}
			width[i] = max(width[i], columnsOf(row[i]))
		}
	}
	for n, row := range all {
		for i, cell := range row {
			pad := ""
			if i < len(row)-1 {
				pad = strings.Repeat(" ", width[i]-columnsOf(cell)+2)
			}
			if n > 0 {
				cell = o.colorWord(cell)
			}
			o.WriteString(cell + pad)
		}
		o.WriteByte('\n')
	}
}

const (
	green  = "\x1b[32m"
	yellow = "\x1b[33m"
	red    = "\x1b[31m"
	plain  = "\x1b[0m"
)

// colorWord colors a word if it names a state.
func (o *printer) colorWord(word string) string {
	if !o.color {
		return word
	}
	color := ""
	switch word {
	case "alive", "active", "healthy", "valid", "succeeded", "yes":
		color = green
	case "draining", "standby", "suspect", "unhealthy", "unknown", "left", "used up", "paused", "pending", "claimed", "started", "skipped", "cancelled":
		color = yellow
	case "failed", "dead", "lost", "missed", "expired", "revoked", "no":
		color = red
	default:
		return word
	}
	return color + word + plain
}

// formatDuration formats d in its two largest units, such as 3h12m.
func formatDuration(d time.Duration) string {
	d = max(d, 0)
	units := []struct {
		size time.Duration
		name string
	}{{24 * time.Hour, "d"}, {time.Hour, "h"}, {time.Minute, "m"}, {time.Second, "s"}}
	for i, u := range units {
		if d < u.size && u.size > time.Second {
			continue
		}
		text := fmt.Sprintf("%d%s", d/u.size, u.name)
		if i+1 < len(units) {
			if rest := d % u.size / units[i+1].size; rest > 0 {
				text += fmt.Sprintf("%d%s", rest, units[i+1].name)
			}
		}
		return text
	}
	return ""
}

// relativeTime formats t as "5m ago" or "in 5m". It returns "" for the zero time.
func (p *program) relativeTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	d := p.now().Sub(t)
	if d < 0 {
		return "in " + formatDuration(-d)
	}
	return formatDuration(d) + " ago"
}

// formatTime formats t in UTC, to the second.
func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05Z") }

// bytesText formats a size in binary units.
func bytesText(n uint64) string {
	units := []string{"B", "KiB", "MiB", "GiB", "TiB"}
	v, i := float64(n), 0
	for v >= 1024 && i < len(units)-1 {
		v, i = v/1024, i+1
	}
	if i == 0 {
		return fmt.Sprintf("%d B", n)
	}
	return fmt.Sprintf("%.1f %s", v, units[i])
}

func percent(permille int) string { return fmt.Sprintf("%d%%", (permille+5)/10) }

// plural formats a count with its noun, as in "1 file" or "2 files".
func plural(n int, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return fmt.Sprintf("%d %ss", n, thing)
}

// shellQuote quotes s as one word for any POSIX shell.
func shellQuote(s string) string {
	plain := s != "" && strings.IndexFunc(s, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && !strings.ContainsRune("_-./:@%+,=", r)
	}) < 0
	if plain {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
