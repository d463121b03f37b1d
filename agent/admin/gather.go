package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// Some lists are not in the replicated state. Each node has a part, and the node that receives the request collects the parts.

const (
	// maxAsked limits how many nodes are queried concurrently. A query that takes longer than soonAnswered gives up its slot, so
	// that hanging nodes do not delay the others.
	maxAsked     = 32
	soonAnswered = 50 * time.Millisecond
)

// askEach calls the function for every node, several at a time, and returns when all calls have finished.
func askEach(ctx context.Context, nodes []api.Ref, ask func(context.Context, api.Ref)) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxAsked)
	for _, n := range nodes {
		slots <- struct{}{}
		wg.Go(func() {
			slow := time.AfterFunc(soonAnswered, func() { <-slots })
			ask(ctx, n)
			if slow.Stop() {
				<-slots
			}
		})
	}
	wg.Wait()
}

// gatherParts queries the nodes and merges their responses into one list. Nodes that fail to respond are listed in Missing. merge
// must not modify the parts.
func gatherParts[P, T any](c *call, nodes []api.Ref, soFar *progress[T], ask func(context.Context, api.Ref) (P, error), merge func([]P) api.List[T]) api.List[T] {
	var mu sync.Mutex
	var parts []P // append-only
	missing := make(map[api.Ref]bool, len(nodes))
	for _, n := range nodes {
		missing[n] = true
	}
	merged := func() api.List[T] {
		mu.Lock()
		told, silent := parts, slices.Collect(maps.Keys(missing))
		mu.Unlock()
		out := merge(told)
		out.Missing = append(out.Missing, silent...)
		slices.SortFunc(out.Missing, byName)
		return out
	}
	soFar.offer(merged)
	askEach(c.boundedContext(), nodes, func(ctx context.Context, n api.Ref) {
		if part, err := ask(ctx, n); err == nil {
			mu.Lock()
			defer mu.Unlock()
			parts = append(parts, part)
			delete(missing, n)
		}
	})
	return merged()
}

// firstOfParts returns a merge function for gatherParts that sorts the rows of all parts and keeps the first ones.
func firstOfParts[T any](most int, compare func(a, b *T) int) func([][]T) api.List[T] {
	return func(parts [][]T) api.List[T] {
		first := firstOf[*T]{most: most, compare: compare}
		for _, part := range parts {
			for i := range part {
				first.add(&part[i])
			}
		}
		out := api.List[T]{Items: []T{}}
		for _, row := range first.sorted() {
			out.Items = append(out.Items, *row)
		}
		return out
	}
}

func byName(a, b api.Ref) int { return cmp.Compare(a.Name, b.Name) }
