//go:build linux

package abuse

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/scripts/kit/report"
)

// held describes connections that stayed open until the abusers closed them at the end of the run.
const held = "held to the end"

// outcome records what happened to the abusers' connections and requests.
type outcome struct {
	Acts    int
	Most    int            // peak number of connections or streams held
	Opened  int            // total connections opened, including reconnects
	Refused int            // connections that could not be opened
	Failure string         // the first connection error
	Answers map[string]int // responses by status or RST code
	Ends    []end          // how the connections ended
}

// end counts the connections that ended in one way, and summarizes their lifetimes.
type end struct {
	How     string
	Times   int
	Median  time.Duration
	Longest time.Duration
}

// tally accumulates an outcome during a run. The zero value is ready to use.
type tally struct {
	mu      sync.Mutex
	o       outcome
	holding int
	lives   map[string][]time.Duration
}

func (t *tally) did(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.o.Acts += n
}

// hold adds n, which may be negative, to the number of held connections or streams.
func (t *tally) hold(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.holding += n
	t.o.Most = max(t.o.Most, t.holding)
}

func (t *tally) answered(how string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.o.Answers == nil {
		t.o.Answers = map[string]int{}
	}
	t.o.Answers[how]++
}

func (t *tally) opened() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.o.Opened++
}

func (t *tally) refused(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.o.Refused++; t.o.Failure == "" {
		t.o.Failure = err.Error()
	}
}

func (t *tally) ended(how string, after time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.lives == nil {
		t.lives = map[string][]time.Duration{}
	}
	t.lives[how] = append(t.lives[how], after)
}

// outcome returns the totals, with the most frequent end first.
func (t *tally) outcome() outcome {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := t.o
	out.Ends = nil
	for how, lives := range t.lives {
		slices.Sort(lives)
		out.Ends = append(out.Ends, end{how, len(lives), report.Median(lives), lives[len(lives)-1]})
	}
	slices.SortFunc(out.Ends, func(a, b end) int {
		if a.Times != b.Times {
			return b.Times - a.Times
		}
		return strings.Compare(a.How, b.How)
	})
	return out
}

// line formats the outcome for a table cell.
func (o outcome) line() string {
	var out []string
	for _, e := range o.Ends {
		out = append(out, fmt.Sprintf("%d %s after %s", e.Times, e.How, e.Median.Round(10*time.Millisecond)))
	}
	if o.Refused > 0 {
		out = append(out, fmt.Sprintf("%d refused", o.Refused))
	}
	var answers []string
	for how, n := range o.Answers {
		answers = append(answers, fmt.Sprintf("%d× %s", n, how))
	}
	slices.Sort(answers)
	return strings.Join(append(out, answers...), ", ")
}
