// Package output formats tables and values as text that is safe to show in a terminal or a spreadsheet.
package output

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
)

// Printer collects a command's text output.
type Printer struct {
	strings.Builder
	Color bool
	Width int // the width at which tables wrap, or 0 for no wrapping
}

// Line prints a formatted line. It passes string arguments through Printable.
func (o *Printer) Line(format string, args ...any) {
	for i, a := range args {
		if s, ok := a.(string); ok {
			args[i] = Printable(s)
		}
	}
	fmt.Fprintf(o, format+"\n", args...)
}

// Warnings prints one line for each warning.
func (o *Printer) Warnings(all []string) {
	for _, w := range all {
		o.Line("warning: %s", w)
	}
}

// Facts prints names and values in two columns; empty values are left out.
func (o *Printer) Facts(pairs ...string) {
	width := 0
	for i := 0; i < len(pairs); i += 2 {
		width = max(width, len(pairs[i]))
	}
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			fmt.Fprintf(o, "%-*s  %s\n", width, pairs[i], o.colorWord(Printable(pairs[i+1])))
		}
	}
}

// WithColumn returns a table with another column at the given position, unless all cells of that column would be empty.
func WithColumn(head []string, rows [][]string, at int, name string, cell func(row int) string) ([]string, [][]string) {
	wider, used := make([][]string, len(rows)), false
	for i, row := range rows {
		wider[i] = slices.Insert(slices.Clone(row), at, cell(i))
		used = used || wider[i][at] != ""
	}
	if !used {
		return head, rows
	}
	return slices.Insert(slices.Clone(head), at, name), wider
}

// Table prints rows under a header. Cells are aligned by their visible width, so colors are added last.
func (o *Printer) Table(head []string, rows [][]string) {
	if o.Width > 0 {
		rows = wrapTable(head, rows, o.Width)
	}
	width := make([]int, len(head))
	all := append([][]string{head}, rows...)
	for _, row := range all {
		for i := range row {
			if row[i] = Printable(row[i]); row[i] == "" {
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
func (o *Printer) colorWord(word string) string {
	if !o.Color {
		return word
	}
	color := ""
	switch word {
	case "alive", "active", "healthy", "valid", "succeeded":
		color = green
	case "draining", "standby", "suspect", "unhealthy", "unknown", "stopped", "used up", "paused", "pending", "claimed", "started",
		"skipped", "cancelled", "failing", "busy":
		color = yellow
	case "failed", "dead", "lost", "missed", "expired", "revoked":
		color = red
	default:
		return word
	}
	return color + word + plain
}

// Section prints a table followed by a blank line. It prints nothing if there are no rows.
func (o *Printer) Section(head []string, rows [][]string) {
	if len(rows) > 0 {
		o.Table(head, rows)
		o.Line("")
	}
}

// Missing prints the nodes that did not respond, if there are any.
func (o *Printer) Missing(nodes []api.Ref) {
	if len(nodes) == 0 {
		return
	}
	o.Line("\nthe list omits these nodes, which did not respond: %s", NodeNames(nodes, ", "))
}

// StaleNotice prints a warning line if the status was not confirmed by a quorum.
func (o *Printer) StaleNotice(s api.Status) {
	if s.Quorum && !s.Stale {
		return
	}
	text := fmt.Sprintf("state as of index %d, %s old", s.Index, Age(s.Age.D()))
	switch {
	case s.Starting:
		text = "this node is starting; " + text
	case !s.Quorum && s.Servers.Reachable > s.Servers.Voters/2:
		text = "waiting for a central node; " + text
	case !s.Quorum:
		text = fmt.Sprintf("no quorum: %d of %d voters reachable; %s", s.Servers.Reachable, s.Servers.Voters, text)
	}
	if o.Color {
		text = red + text + plain
	}
	o.WriteString(text + "\n\n")
}

// verdict returns v padded to a fixed width, and colored if color is enabled.
func (o *Printer) verdict(v api.Verdict) string {
	word := fmt.Sprintf("%-7s", string(v))
	color, painted := map[api.Verdict]string{api.VerdictOK: green, api.VerdictWarning: yellow, api.VerdictFailed: red}[v]
	if !painted || !o.Color {
		return word
	}
	return color + word + plain
}

// Checks prints the results of the doctor's checks, followed by a summary.
func (o *Printer) Checks(checks []api.Line) {
	width := 0
	for _, l := range checks {
		width = max(width, len([]rune(Printable(l.Check))))
	}
	for _, l := range checks {
		check := Printable(l.Check)
		for len([]rune(check)) < width {
			check += " "
		}
		o.WriteString(o.verdict(l.Verdict) + "  " + check + "  " + Printable(l.Seen) + "\n")
		if l.Next != "" {
			o.WriteString("         next: " + Printable(l.Next) + "\n")
		}
	}
	n := api.Tally(checks)
	o.Line("\n%s: %d ok, %s, %d failed, %d skipped", Plural(len(checks), "check"), n[api.VerdictOK],
		Plural(n[api.VerdictWarning], "warning"), n[api.VerdictFailed], n[api.VerdictSkipped])
}

// ReadableWidth is the width for tables with long text when the terminal's width is unknown.
const ReadableWidth = 120

// blankCell fills an unused cell in a continuation line of a wrapped row. An empty string would be printed as "-".
const blankCell = " "

// wrapTable wraps a table's cells at spaces and commas so that the table fits in width, if possible. It narrows the widest wrappable
// column first, and returns several lines for each wrapped row. Words are never split, because users copy them.
func wrapTable(head []string, rows [][]string, width int) [][]string {
	columns, least := columnWidths(head, rows)
	for tableWidth(columns) > width {
		widest := -1
		for i, w := range columns {
			if w > least[i] && (widest < 0 || w > columns[widest]) {
				widest = i
			}
		}
		if widest < 0 {
			break
		}
		columns[widest]--
	}
	var out [][]string
	for _, row := range rows {
		out = append(out, wrapRow(row, columns)...)
	}
	return out
}

// columnWidths returns each column's width without wrapping, and its minimum width with wrapping.
func columnWidths(head []string, rows [][]string) (whole, least []int) {
	whole, least = make([]int, len(head)), make([]int, len(head))
	for _, row := range append([][]string{head}, rows...) {
		for i, cell := range row {
			whole[i] = max(whole[i], utf8.RuneCountInString(cell))
			for _, part := range breakableParts(cell) {
				least[i] = max(least[i], utf8.RuneCountInString(strings.TrimSpace(part)))
			}
		}
	}
	return whole, least
}

// tableWidth returns the width of a table with two spaces between its columns.
func tableWidth(columns []int) int {
	sum := 2 * (len(columns) - 1)
	for _, w := range columns {
		sum += w
	}
	return sum
}

func wrapRow(row []string, columns []int) [][]string {
	var lines [][]string
	for i, cell := range row {
		for n, part := range wrapCell(cell, columns[i]) {
			if n == len(lines) {
				lines = append(lines, make([]string, len(row)))
				for j := range row {
					lines[n][j] = blankCell
				}
			}
			lines[n][i] = part
		}
	}
	return lines
}

// wrapCell wraps text to width. It returns at least one line.
func wrapCell(text string, width int) []string {
	if utf8.RuneCountInString(text) <= width {
		return []string{text}
	}
	var lines []string
	line := ""
	for _, part := range breakableParts(text) {
		if line != "" && utf8.RuneCountInString(line+strings.TrimSpace(part)) > width {
			lines, line = append(lines, strings.TrimSpace(line)), ""
		}
		line += part
	}
	return append(lines, strings.TrimSpace(line))
}

// breakableParts splits text after each space and comma, which is where it may be wrapped.
func breakableParts(text string) []string {
	var out []string
	for text != "" {
		end := strings.IndexAny(text, " ,") + 1
		if end == 0 {
			end = len(text)
		}
		out, text = append(out, text[:end]), text[end:]
	}
	return out
}
