//go:build linux

package placement

import (
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/scripts/report"
)

const (
	tie        = 2 * time.Millisecond // tolerance when both balancers are at the minimum possible wait
	floorRange = 5 * time.Millisecond // what proxies and timers may add to a service time

	// Beyond these limits the machine, not the balancer, may have caused the waits.
	maxLateness = 20 * time.Millisecond // at p99
	minIdle     = 0.2
)

// durations collects samples. It is safe for concurrent use.
type durations struct {
	mu  sync.Mutex
	all []time.Duration
}

func (d *durations) add(sample time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all = append(d.all, sample)
}

func (d *durations) percentile(p int) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	slices.Sort(d.all)
	return report.Percentile(d.all, float64(p)/100)
}

// conditions describe how busy the machine was.
type conditions struct {
	lateness time.Duration // p99 of the timers of users and engines
	idle     float64       // share of the processor time
}

func (c conditions) tooBusy() bool { return c.lateness > maxLateness || c.idle < minIdle }

func (c conditions) String() string {
	return fmt.Sprintf("timers were %.1f ms late at p99 (limit %s), and the machine was %.0f %% idle (at least %.0f %% needed)",
		report.Milliseconds(c.lateness), maxLateness, 100*c.idle, 100*minIdle)
}

// goal compares usher's wait at percentile p with that of the better leastconn.
func goal(s scenario, p int, ours, peer time.Duration, c conditions) report.Goal {
	g := report.Goal{Name: fmt.Sprintf("%s: p%d, usher / leastconn", s.name, p), Value: float64(ours) / float64(peer)}
	switch {
	case s.speed == 1:
		g.Limit = 1.1
	case peer >= s.heavy && peer <= s.heavy+floorRange:
		g.Limit = float64(peer+tie) / float64(peer)
		g.Note = fmt.Sprintf("leastconn is at the service time of %s, which no balancer can beat, so a tie within %s passes", s.heavy, tie)
	default:
		g.Limit, g.Note = math.Nextafter(1, 0), "must be below 1"
	}
	if c.tooBusy() {
		g.Skipped = "the machine was too busy"
	}
	return g
}

// results returns the table of the waits, which are indexed by scenario name and balancer, and the goals.
func results(chosen []scenario, waits map[string]*[balancerCount]durations, c conditions) (report.Table, []report.Goal) {
	table := report.Table{Left: 1, Head: slices.Concat([]string{"wait in ms, p95 / p99"}, balancerNames[:], []string{"usher / better leastconn"})}
	var goals []report.Goal
	for _, s := range chosen {
		w, row := waits[s.name], []string{s.name}
		for i := range w {
			row = append(row, fmt.Sprintf("%.0f / %.0f", report.Milliseconds(w[i].percentile(95)), report.Milliseconds(w[i].percentile(99))))
		}
		at := func(p int) report.Goal {
			return goal(s, p, w[usher].percentile(p), min(w[leastconn].percentile(p), w[leastconnSingle].percentile(p)), c)
		}
		p95, p99 := at(95), at(99)
		table.Rows = append(table.Rows, append(row, fmt.Sprintf("%.2f / %.2f", p95.Value, p99.Value)))
		goals = append(goals, p95, p99)
	}
	return table, goals
}
