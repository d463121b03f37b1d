package sim

import (
	"flag"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
)

var (
	oneSeed    = flag.Uint64("sim.seed", 0, "run this seed alone and print what happened")
	fromSeed   = flag.Uint64("sim.from", 1, "the first seed")
	numSeeds   = flag.Int("sim.seeds", 0, "how many seeds; 0: the default of the test tier")
	lasting    = flag.Duration("sim.for", 0, "time of the faults, in the clock of the cluster; 0: the default of the test tier")
	repeats    = flag.Int("sim.repeat", 1, "run each seed this often")
	operations = flag.Int64("sim.operations", 0, "how many seats are given out and taken back; 0: the default of the test tier")
	withLogs   = flag.Bool("sim.log", false, "print the nodes' log lines, too")
	lazy       = flag.Bool("sim.lazy", false, "disks acknowledge writes that are not durable, so the simulation must fail")
)

// seeds calls f in a subtest for each seed that the flags select, or for count seeds if they select none. The race
// detector makes a seed take eight times as long, so it runs one fortieth of count.
func seeds(t *testing.T, count int, f func(t *testing.T, seed uint64)) {
	from, n := *fromSeed, *numSeeds
	if n == 0 {
		n = count
		if testtier.Race {
			n = (count + 39) / 40
		}
	}
	if *oneSeed != 0 {
		from, n = *oneSeed, 1
	}
	for seed := from; seed < from+uint64(n); seed++ {
		for k := range *repeats {
			name := fmt.Sprintf("seed=%d", seed)
			if *repeats > 1 {
				name = fmt.Sprintf("%s/%d", name, k)
			}
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) { f(t, seed) })
			})
		}
	}
}

// faultDuration returns the duration of the faults: that of the flag -sim.for, or else the given one.
func faultDuration(otherwise time.Duration) time.Duration {
	if *lasting > 0 {
		return *lasting
	}
	return otherwise
}

// journal records the events and violations of a run. It is safe for concurrent use.
type journal struct {
	test  *testing.T
	seed  uint64
	what  string // raft, cluster or seats
	began time.Time

	mu         sync.Mutex
	violations int
	trace      []string
	injected   map[string]int
}

func newJournal(t *testing.T, seed uint64, what string) *journal {
	return &journal{test: t, seed: seed, what: what, began: time.Now(), injected: map[string]int{}}
}

// begin sets the time from which the plan and the journal count.
func (j *journal) begin() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.began = time.Now()
}

// maxViolations limits the violations reported per run, because the first is the one that matters.
const maxViolations = 10

// fail reports a violation.
func (j *journal) fail(format string, args ...any) {
	what := fmt.Sprintf(format, args...)
	j.log("WRONG: %s", what)
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.violations++; j.violations <= maxViolations {
		j.test.Errorf("seed %d, at %v: %s", j.seed, time.Since(j.began), what)
	}
}

func (j *journal) failed() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.violations > 0
}

// log adds a line to the journal.
func (j *journal) log(format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.trace = append(j.trace, fmt.Sprintf("%10v  ", time.Since(j.began).Round(time.Microsecond))+fmt.Sprintf(format, args...))
}

// countFault counts an injected fault.
func (j *journal) countFault(what string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.injected[what]++
}

func (j *journal) faultCounts() map[string]int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return maps.Clone(j.injected)
}

// report prints the journal if the run failed or a single seed was requested.
func (j *journal) report() {
	if j.failed() || j.test.Failed() || *oneSeed != 0 {
		j.test.Log(j.text())
	}
}

func (j *journal) text() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return fmt.Sprintf("replay: scripts/sim.sh %s --seed %d\n%s", j.what, j.seed, strings.Join(j.trace, "\n"))
}
