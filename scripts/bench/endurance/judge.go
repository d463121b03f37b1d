//go:build linux

package endurance

import (
	"fmt"
	"strings"

	"github.com/ushercluster/usher/scripts/kit/report"
)

// The indexes of the figures in a sample.
const (
	heap = iota
	goroutines
	descriptors
	series
	disk
	recordsInHeap
	recordsOnDisk
	private
	resident
	figures
)

// sample holds the figures after one round, each summed over the nodes.
type sample [figures]float64

// figure says how one value of a sample is shown and judged.
type figure struct {
	name   string
	format string
	judged bool
}

func described() [figures]figure {
	return [figures]figure{
		heap:        {"live heap, MB", "%.2f", true},
		goroutines:  {"goroutines", "%.0f", true},
		descriptors: {"descriptors", "%.0f", true},
		series:      {"metric series", "%.0f", true},
		disk:        {"disk, MB", "%.2f", true},
		// Records grow up to limits that the manual states, and are not part of the figures above.
		recordsInHeap: {"records in the heap, MB", "%.2f", false},
		recordsOnDisk: {"records on disk, MB", "%.2f", false},
		// These two also depend on when the runtime collects garbage and returns memory.
		private:  {"private memory, MB", "%.0f", false},
		resident: {"resident memory, MB", "%.0f", false},
	}
}

func (s sample) String() string {
	var parts []string
	for i, f := range described() {
		parts = append(parts, fmt.Sprintf("%s "+f.format, f.name, s[i]))
	}
	return strings.Join(parts, "; ")
}

const (
	quarters  = 4
	maxGrowth = 1.1 // of the last quarter over the second; the first quarter fills the caches
)

// judge returns each figure's mean in each quarter of the rounds, and the goals that compare the last quarter with the second. There
// must be at least four rounds.
func judge(rounds []sample) (t report.Table, goals []report.Goal) {
	t = report.Table{Left: 1, Head: []string{"mean of the quarter", "first", "second", "third", "last"}}
	for i, f := range described() {
		var means [quarters]float64
		row := []string{f.name}
		for q := range means {
			part := rounds[q*len(rounds)/quarters : (q+1)*len(rounds)/quarters]
			for _, s := range part {
				means[q] += s[i]
			}
			means[q] /= float64(len(part))
			row = append(row, fmt.Sprintf(f.format, means[q]))
		}
		t.Rows = append(t.Rows, row)
		if f.judged {
			name, _, _ := strings.Cut(f.name, ",")
			goals = append(goals, report.Goal{Name: name, Value: means[3] / means[1], Limit: maxGrowth, Note: "last quarter / second"})
		}
	}
	return t, goals
}
