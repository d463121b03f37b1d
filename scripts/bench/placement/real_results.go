//go:build linux

package placement

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/ushercluster/usher/scripts/kit/report"
)

// realLimits returns the conditions beyond which the machine may have caused the waits for real servers. They are looser than for mocks,
// because the waits at p95 are seconds.
func realLimits() conditions { return conditions{lateness: heavyWork / 20, idle: 0.1} }

// tally is what users experienced behind one arm.
type tally struct {
	waits               []time.Duration
	newUsers, onChanged int // onChanged are the new users who got the server that changes
	reloads             int // by impatient users
	failures            int // of pages and WebSockets
	moves               int // reloads, for either reason, that changed the server
	failure             error
}

func (t *tally) add(other tally) {
	t.waits = append(t.waits, other.waits...)
	t.newUsers += other.newUsers
	t.onChanged += other.onChanged
	t.reloads += other.reloads
	t.failures += other.failures
	t.moves += other.moves
	if other.failure != nil {
		t.failure = other.failure
	}
}

func (t *tally) p95() time.Duration {
	return report.Percentile(slices.Sorted(slices.Values(t.waits)), 0.95)
}

func (t *tally) mean() time.Duration {
	var sum time.Duration
	for _, w := range t.waits {
		sum += w
	}
	return sum / time.Duration(max(1, len(t.waits)))
}

// outcome is the result of one trial, or of several together.
type outcome struct {
	arms       []tally
	conditions conditions
}

// ratio returns an arm's p95 divided by that of leastconn.
func (o outcome) ratio(arm int) float64 {
	return float64(o.arms[arm].p95()) / float64(o.arms[peerArm].p95())
}

// pool returns the samples of all seeds together, with the worst conditions. There must be at least one seed.
func pool(seeds []outcome) outcome {
	all := outcome{arms: make([]tally, len(seeds[0].arms)), conditions: seeds[0].conditions}
	for _, o := range seeds {
		all.conditions = all.conditions.worse(o.conditions)
		for i := range o.arms {
			all.arms[i].add(o.arms[i])
		}
	}
	return all
}

// realTable returns an empty table for the rows of realRows.
func realTable() report.Table {
	return report.Table{Left: 2, Head: []string{
		"scenario", "balancer", "mean, s", "p95, s", "new users on the changed server", "reloads", "moved", "errors",
		"p95 / leastconn", "seeds: lowest, median, highest",
	}}
}

// realRows returns a row for each arm.
func realRows(s realScenario, arms []arm, seeds []outcome) (rows [][]string) {
	all := pool(seeds)
	for i, a := range arms {
		t := all.arms[i]
		share, ratio, spread := "-", "-", "-"
		if s.change != staysEqual {
			share = fmt.Sprintf("%.0f %% of %d", 100*float64(t.onChanged)/float64(max(1, t.newUsers)), t.newUsers)
		}

		if i != peerArm {
			var ratios []float64
			for _, o := range seeds {
				ratios = append(ratios, o.ratio(i))
			}
			ratio = fmt.Sprintf("%.2f", all.ratio(i))
			spread = fmt.Sprintf("%.2f, %.2f, %.2f", slices.Min(ratios), report.Median(ratios), slices.Max(ratios))
		}

		rows = append(rows, []string{
			s.name(), a.label, fmt.Sprintf("%.2f", t.mean().Seconds()), fmt.Sprintf("%.2f", t.p95().Seconds()), share,
			strconv.Itoa(t.reloads), strconv.Itoa(t.moves), strconv.Itoa(t.failures), ratio, spread,
		})
	}
	return rows
}

// realGoals returns the scenario's goal for the build that is judged. An added server has none.
func realGoals(s realScenario, seeds []outcome) []report.Goal {
	all := pool(seeds)
	g := report.Goal{Name: s.name() + ": p95, usher / leastconn", Value: all.ratio(judgedArm)}
	g.Note = fmt.Sprintf("%d × %s", len(seeds), s.length)
	switch s.change {
	case staysEqual:
		g.Limit = 1.1
	case becomesSlow:
		g.Limit = 0.75
		g.Note += "; the aim is 0.5"
	case isAdded:
		return nil
	}

	if all.conditions.tooBusy(realLimits()) {
		g.Skipped = "the machine was too busy"
	}
	return []report.Goal{g}
}
