// Package report computes statistics from measurements, checks them against goals, and prints both as text or Markdown.
package report

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// ErrMissed means that everything was measured and a goal was not reached.
var ErrMissed = errors.New("a goal was missed")

// Goal is a measured value and its limit.
type Goal struct {
	Name    string
	Value   float64
	Limit   float64
	AtLeast bool   // Limit is a minimum instead of a maximum
	Unit    string // suffix for Value and Limit
	Note    string // explains how Value was obtained
	Skipped string // why the goal could not be checked; "" otherwise
}

// Verdict returns "reached", "MISSED" or "skipped".
func (g Goal) Verdict() string {
	switch {
	case g.Skipped != "":
		return "skipped"
	case g.AtLeast && g.Value >= g.Limit, !g.AtLeast && g.Value <= g.Limit:
		return "reached"
	}
	return "MISSED" // including NaN
}

// Judge returns ErrMissed if any goal was missed.
func Judge(goals []Goal) error {
	for _, g := range goals {
		if g.Verdict() == "MISSED" {
			return ErrMissed
		}
	}
	return nil
}

// GoalTable returns a table of the goals and their verdicts.
func GoalTable(goals []Goal) Table {
	t := Table{Head: []string{"goal", "measured", "wanted", "verdict", ""}, Left: 1}
	for _, g := range goals {
		sign, measured, note := "<=", fmt.Sprintf("%.2f%s", g.Value, g.Unit), g.Note
		if g.AtLeast {
			sign = ">="
		}
		if g.Skipped != "" {
			measured, note = "-", g.Skipped
		}
		t.Rows = append(t.Rows, []string{g.Name, measured, fmt.Sprintf("%s %.2f%s", sign, g.Limit, g.Unit), g.Verdict(), note})
	}
	return t
}

// Table is a text table. The first Left columns are aligned left, and the rest right.
type Table struct {
	Head []string
	Left int
	Rows [][]string
}

// Print writes the table for a terminal, or as Markdown.
func (t Table) Print(w io.Writer, markdown bool) {
	widths := make([]int, len(t.Head))
	for _, row := range append([][]string{t.Head}, t.Rows...) {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	if markdown {
		for i := range widths {
			widths[i] = max(widths[i], 3) // minimum width of the Markdown separator row
		}
	}
	t.line(w, t.Head, widths, markdown)
	if markdown {
		rule := make([]string, len(t.Head))
		for i := range rule {
			rule[i] = strings.Repeat("-", widths[i]-1) + ":"
			if i < t.Left {
				rule[i] = strings.Repeat("-", widths[i])
			}
		}
		t.line(w, rule, widths, markdown)
	}
	for _, row := range t.Rows {
		t.line(w, row, widths, markdown)
	}
	fmt.Fprintln(w)
}

func (t Table) line(w io.Writer, cells []string, widths []int, markdown bool) {
	padded := make([]string, len(cells))
	for i, cell := range cells {
		room := strings.Repeat(" ", max(widths[i]-utf8.RuneCountInString(cell), 0))
		padded[i] = room + cell
		if i < t.Left {
			padded[i] = cell + room
		}
	}
	if markdown {
		fmt.Fprintln(w, "| "+strings.Join(padded, " | ")+" |")
		return
	}
	fmt.Fprintln(w, strings.TrimRight(strings.Join(padded, "  "), " "))
}

// Output selects a report's format: plain text or Markdown.
type Output struct {
	Markdown bool
}

// Write prints the facts, one a line, then the tables.
func (o Output) Write(w io.Writer, facts []string, tables []Table) error {
	var b strings.Builder
	for _, f := range facts {
		if o.Markdown {
			f = "- " + f
		}
		fmt.Fprintln(&b, f)
	}
	fmt.Fprintln(&b)
	for _, t := range tables {
		t.Print(&b, o.Markdown)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// Percentile returns the nearest-rank percentile p, from 0 to 1, of the sorted values, or zero if there are none.
func Percentile(sorted []time.Duration, p float64) time.Duration {
	if len(sorted) == 0 {
		return 0
	}
	rank := int(math.Ceil(p * float64(len(sorted))))
	return sorted[min(max(rank, 1), len(sorted))-1]
}

// Median returns the middle value, the upper one for an even count, or zero if there are none. It does not modify values, which
// need not be sorted.
func Median[T cmp.Ordered](values []T) T {
	var none T
	if len(values) == 0 {
		return none
	}
	sorted := slices.Sorted(slices.Values(values))
	return sorted[len(sorted)/2]
}
