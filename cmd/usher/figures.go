package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// barTime is the period that one bar in the statistics table covers, which gives 48 bars per day.
const barTime = 30 * time.Minute

// showStatistics prints the statistics of the last 24 hours for a node, or for the cluster if node is "". JSON output has one value per
// minute.
func (c *call) showStatistics(node string) error {
	fetch := func(step time.Duration) (api.Figures, error) {
		return callAPI(c, func(ctx context.Context) (api.Figures, error) {
			return c.api.Figures(ctx, api.FiguresFilter{Node: node, Step: api.Duration(step)})
		})
	}
	minutes, err := fetch(0)
	var merged api.Figures
	if err == nil && c.cli.String("output") == formatTable {
		merged, err = fetch(barTime)
	}
	if err != nil {
		return err
	}
	return c.printResult(minutes, func(o *printer) { o.statistics(merged, minutes) })
}

// statistics prints the statistics table. f has one value per bar, and m has one per minute. The lowest, highest and last values come
// from m, because a bar keeps only one extreme of its minutes. Requests and failures are sums, so their values are per bar.
func (o *printer) statistics(f, m api.Figures) {
	if !slices.ContainsFunc(f.Nodes, isKnown) {
		o.line("no statistics yet; the first ones appear after a minute or two")
		return
	}
	number := func(n int) string { return fmt.Sprint(n) }
	millis := func(n int) string { return fmt.Sprintf("%d ms", n) }
	var rows [][]string
	for _, r := range []struct {
		name         string
		bars, values []int
		text         func(int) string
	}{
		{"sessions", f.Sessions, m.Sessions, number},
		{"users", f.Users, m.Users, number},
		{"requests", f.Requests, f.Requests, number},
		{"failed requests", f.Failures, f.Failures, number},
		{"half answered in", f.AnswerP50, m.AnswerP50, millis},
		{"95% answered in", f.AnswerP95, m.AnswerP95, millis},
		{"cpu", f.CPU, m.CPU, percent},
		{"memory", f.Memory, m.Memory, percent},
		{"runs of tasks", f.Running, m.Running, number},
		{"failed runs", f.Failed, f.Failed, number},
		{"nodes alive", f.Nodes, m.Nodes, number},
	} {
		known := slices.DeleteFunc(slices.Clone(r.values), func(n int) bool { return !isKnown(n) })
		if len(known) == 0 || len(r.bars) == 0 {
			continue
		}
		rows = append(rows, []string{r.name, bars(r.bars), r.text(slices.Min(known)), r.text(slices.Max(known)), r.text(known[len(known)-1])})
	}
	if f.Node != nil {
		rows = rows[:len(rows)-1] // omit "nodes alive": a single node was alive whenever it has statistics
	}
	o.table([]string{"FIGURE", "LAST 24 HOURS", "LOWEST", "HIGHEST", "LAST"}, rows)
	o.line("\nEach bar covers %s. The last one ends at %s.", formatDuration(f.Step.D()), formatTime(f.From.Add(f.Step.D()*time.Duration(len(f.Nodes)))))
	if len(f.Absences) > 0 {
		o.line("")
		o.absences(f.Absences)
	}
}

func (o *printer) absences(all []api.Absence) {
	var rows [][]string
	for _, a := range all {
		lasted, how := "until now", "did not answer"
		if !a.Until.IsZero() {
			lasted = formatDuration(a.Until.Sub(a.From).Round(time.Second))
		}
		if a.Stopped {
			how = "was stopped"
		}
		rows = append(rows, []string{a.Node.Name, formatTime(a.From), lasted, how})
	}
	o.table([]string{"AWAY", "FROM", "FOR", "WHY"}, rows)
}

func isKnown(n int) bool { return n != api.Unknown }

// bars draws values as a sparkline scaled from zero to the maximum. An unknown value is drawn as a dot, to keep the columns
// aligned.
func bars(values []int) string {
	highest := max(slices.Max(values), 1)
	var b strings.Builder
	for _, n := range values {
		if !isKnown(n) {
			b.WriteRune('·')
			continue
		}
		b.WriteRune([]rune("▁▂▃▄▅▆▇█")[(n*7+highest-1)/highest])
	}
	return b.String()
}
