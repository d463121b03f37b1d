//go:build linux

// Package growth measures how the cost of commands, console pages and small changes grows with the data in a cluster.
package growth

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/kit/report"
)

const (
	factor     = 10                    // between the two sizes
	negligible = 50 * time.Millisecond // the growth of smaller costs is ignored
	runs       = 5
)

// The kinds of what is timed. Each begins the name of its rows.
const (
	reading = "usher "
	change  = "change: "
	page    = "page "
)

// cost is the CPU time of one action.
type cost struct{ agent, command time.Duration }

func (c cost) total() time.Duration { return c.agent + c.command }

// costs are the results at one size.
type costs struct {
	byName map[string]cost
	idle   float64 // percent of a core
}

// Run is the benchmark. See scripts/bench.sh --help.
func Run(ctx context.Context, args []string, out, progress io.Writer) error {
	var only string
	var rows int
	var hold bool
	r, err := report.Parse(ctx, "growth", args, out, progress, func(f *flag.FlagSet) {
		f.StringVar(&only, "only", "", "time only the rows that match this regular expression")
		f.IntVar(&rows, "rows", 20, "number of rows to print")
		f.BoolVar(&hold, "hold", false, "keep the larger cluster running until interrupted, and time nothing")
	})
	if err != nil {
		return err
	}
	selected, err := regexp.Compile(only)
	if err != nil {
		return fmt.Errorf("%w: --only: %w", report.ErrUsage, err)
	}

	if hold {
		return withSite(ctx, r, factor, func(s *site) error {
			r.Say("USHER_ADDRESS=unix:%s", s.agent.Socket)
			<-ctx.Done()
			return nil
		})
	}

	var found [2]costs
	for i, scale := range []int{1, factor} {
		err := withSite(ctx, r, scale, func(s *site) (err error) {
			found[i], err = s.measure(ctx, selected)
			return err
		})
		if err != nil {
			return err
		}
	}

	facts := []string{fmt.Sprintf("%d rows; the least CPU time of %d runs, in ms", len(found[1].byName), runs)}
	return r.Finish(facts, []report.Table{tableOf(found[0], found[1], rows)}, goalsOf(found[0], found[1])...)
}

// measure times all selected actions.
func (s *site) measure(ctx context.Context, selected *regexp.Regexp) (costs, error) {
	found := costs{byName: map[string]cost{}}
	commands, commandsErr := s.readingCommands(ctx)
	pages, pagesErr := s.pages(ctx)
	idle, idleErr := s.idleShare(ctx)
	if err := errors.Join(commandsErr, pagesErr, idleErr); err != nil {
		return found, err
	}
	found.idle = idle

	var failures []error
	for _, a := range slices.Concat(commands, pages, s.changes()) {
		if !selected.MatchString(a.name) {
			continue
		}

		c, err := s.leastCost(ctx, a)
		if err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", a.name, err))
		}
		found.byName[a.name] = c
		s.Say("%6d ms %6d ms  %s", c.agent.Milliseconds(), c.command.Milliseconds(), a.name)
	}
	return found, errors.Join(failures...)
}

// growthOf returns by how much a cost has grown. Costs below negligible count as that.
func growthOf(small, large cost) float64 {
	return float64(max(large.total(), negligible)) / float64(max(small.total(), negligible))
}

// tableOf lists the dearest rows.
func tableOf(small, large costs, rows int) report.Table {
	names := slices.SortedFunc(maps.Keys(large.byName), func(a, b string) int {
		return cmp.Or(cmp.Compare(large.byName[b].total(), large.byName[a].total()), strings.Compare(a, b))
	})

	t := report.Table{Left: 1, Head: []string{"", "large", "ten times that", "of it in the agent", "growth"}}
	for _, name := range names[:min(len(names), rows)] {
		was, is := small.byName[name], large.byName[name]
		t.Rows = append(t.Rows, []string{
			name, fmt.Sprint(was.total().Milliseconds()), fmt.Sprint(is.total().Milliseconds()), fmt.Sprint(is.agent.Milliseconds()),
			fmt.Sprintf("%.1f", growthOf(was, is)),
		})
	}
	return t
}

func goalsOf(small, large costs) []report.Goal {
	worst := func(g report.Goal, of func(name string) float64, kinds ...string) report.Goal {
		for _, name := range slices.Sorted(maps.Keys(large.byName)) {
			isOfKind := slices.ContainsFunc(kinds, func(kind string) bool { return strings.HasPrefix(name, kind) })
			if value := of(name); isOfKind && value > g.Value {
				g.Value, g.Note = value, name
			}
		}
		return g
	}
	growth := func(name string) float64 { return growthOf(small.byName[name], large.byName[name]) }
	inAgent := func(name string) float64 { return large.byName[name].agent.Seconds() }

	return []report.Goal{
		worst(report.Goal{Name: "growth of a reading command or a page", Limit: 20}, growth, reading, page),
		worst(report.Goal{Name: "growth of a small change", Limit: 3}, growth, change),
		worst(report.Goal{Name: "the agent's time for a page or a small change", Limit: 0.2, Unit: " s"}, inAgent, page, change),
		{Name: "an idle agent", Value: large.idle, Limit: 2, Unit: " %", Note: "of one core"},
	}
}
