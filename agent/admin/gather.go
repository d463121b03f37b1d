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
	// maxConcurrent limits how many nodes are queried concurrently. A query that takes longer than slowAfter gives up its slot, so
	// that hanging nodes do not delay the others.
	maxConcurrent = 32
	slowAfter     = 50 * time.Millisecond
)

// fanOut calls the function for every node, several at a time, and returns when all calls have finished.
func fanOut(ctx context.Context, nodes []api.Ref, query func(context.Context, api.Ref)) {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxConcurrent)
	for _, n := range nodes {
		slots <- struct{}{}
		wg.Go(func() {
			slow := time.AfterFunc(slowAfter, func() { <-slots })
			query(ctx, n)
			if slow.Stop() {
				<-slots
			}
		})
	}
	wg.Wait()
}

// gatherParts queries the nodes and merges their responses into one list. Nodes that fail to respond are listed in Missing. merge
// must not modify the parts.
func gatherParts[P, T any](c *call, nodes []api.Ref, partial *progress[T], query func(context.Context, api.Ref) (P, error), merge func([]P) api.List[T]) api.List[T] {
	var mu sync.Mutex
	var parts []P // append-only
	missing := make(map[api.Ref]bool, len(nodes))
	for _, n := range nodes {
		missing[n] = true
	}
	merged := func() api.List[T] {
		mu.Lock()
		received, silent := parts, slices.Collect(maps.Keys(missing))
		mu.Unlock()
		out := merge(received)
		out.Missing = append(out.Missing, silent...)
		slices.SortFunc(out.Missing, byName)
		return out
	}
	partial.register(merged)
	fanOut(c.boundedContext(), nodes, func(ctx context.Context, n api.Ref) {
		if part, err := query(ctx, n); err == nil {
			mu.Lock()
			defer mu.Unlock()
			parts = append(parts, part)
			delete(missing, n)
		}
	})
	return merged()
}

// topOfParts returns a merge function for gatherParts that sorts the rows of all parts and keeps the first ones.
func topOfParts[T any](limit int, compare func(a, b *T) int) func([][]T) api.List[T] {
	return func(parts [][]T) api.List[T] {
		first := topN[*T]{limit: limit, compare: compare}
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
