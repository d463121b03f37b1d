package world

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// Resources counts an agent's file descriptors and goroutines.
type Resources struct {
	Node                    string
	Descriptors, Goroutines int
}

// The allowed growth of an agent's resources during a run.
const (
	moreDescriptors = 12
	moreGoroutines  = 30
)

// Resources returns each agent's counts, in the order of the nodes.
func (w *World) Resources(ctx context.Context) ([]Resources, error) {
	var out []Resources
	for _, n := range w.Nodes {
		files, err := n.OpenFiles()
		if err != nil {
			return nil, err
		}
		goroutines, err := n.Goroutines(ctx)
		if err != nil {
			return nil, err
		}
		out = append(out, Resources{n.Name, countDescriptors(files), goroutines})
	}
	return out, nil
}

// countDescriptors counts open files, except those that a healthy agent opens once and keeps: the segments of its log, of
// which there are more after many writes, and the directories and the index of a library. A leaked descriptor of one of them
// still counts, because the file is then deleted or open too often.
func countDescriptors(files []string) int {
	n, seen := 0, map[string]int{}
	for _, f := range files {
		allowed := 0
		switch {
		case strings.HasSuffix(f, ".wal"), strings.HasSuffix(f, "/.usher/index.db"):
			allowed = 1
		case strings.HasSuffix(f, "/.usher/incoming"), strings.HasSuffix(f, "/.usher/past"), strings.HasSuffix(f, "/.usher/swap"):
			allowed = 2
		}
		if seen[f]++; seen[f] > allowed {
			n++
		}
	}
	return n
}

// countGoroutines counts the goroutines in a dump of their stacks, except the door's idle workers, of which it keeps a limited
// number for the next connections.
func countGoroutines(stacks string) int {
	n := 0
	for stack := range strings.SplitSeq(strings.TrimSpace(stacks), "\n\n") {
		_, frames, _ := strings.Cut(stack, "\n")
		if top, _, _ := strings.Cut(frames, "\n"); !strings.Contains(top, "/serve.(*workers).run(") {
			n++
		}
	}
	return n
}

// Leaks waits until no agent holds more resources than before, allowing for kept idle connections. The error names an agent that
// does.
func (w *World) Leaks(ctx context.Context, before []Resources, kept int, within time.Duration) error {
	return cluster.Until(ctx, within, "nothing is held that was not before", func(ctx context.Context) error {
		now, err := w.Resources(ctx)
		if err != nil {
			return err
		}
		return leaked(before, now, kept)
	})
}

// leaked compares agents by rank, largest with largest, because the leader holds more resources and may have changed. Additional
// agents are compared with the smallest.
func leaked(before, now []Resources, kept int) error {
	for _, what := range []struct {
		name string
		of   func(Resources) int
		more int
	}{
		{"descriptors", func(r Resources) int { return r.Descriptors }, moreDescriptors},
		{"goroutines", func(r Resources) int { return r.Goroutines }, moreGoroutines},
	} {
		most := func(a, b Resources) int { return what.of(b) - what.of(a) }
		was, is := slices.SortedFunc(slices.Values(before), most), slices.SortedFunc(slices.Values(now), most)
		for i, r := range is {
			if b := was[min(i, len(was)-1)]; what.of(r) > what.of(b)+what.more+kept {
				return fmt.Errorf("%s has %d %s; before the run %s, the next in this order, had %d",
					r.Node, what.of(r), what.name, b.Node, what.of(b))
			}
		}
	}
	return nil
}
