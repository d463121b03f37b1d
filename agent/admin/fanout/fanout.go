// Package fanout collects lists from many nodes.
package fanout

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
)

// Some lists are not in the replicated state. Each node has a part, and the node that receives the request collects the parts.

const (
	// maxConcurrent limits how many nodes are queried concurrently. A query that takes longer than slowAfter gives up its slot, so
	// that hanging nodes do not delay the others.
	maxConcurrent = 32
	slowAfter     = 50 * time.Millisecond
)

// Each calls the function for every node, several at a time, and returns when all calls have finished.
func Each(ctx context.Context, nodes []api.Ref, query func(context.Context, api.Ref)) {
	ctx, cancel := context.WithTimeout(ctx, rest.PeerTimeout)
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

// Collect queries the nodes and merges their responses into one list. Nodes that fail to respond are listed in Missing. merge
// must not modify the parts.
func Collect[P, T any](
	c *rest.Call, nodes []api.Ref, partial *Progress[T], query func(context.Context, api.Ref) (P, error), merge func([]P) api.List[T],
) api.List[T] {
	var mu sync.Mutex
	var parts []P // only appended to, so merged can read its copy of the slice without the lock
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
		slices.SortFunc(out.Missing, rest.ByName)
		return out
	}
	partial.Register(merged)
	Each(c.BoundedContext(), nodes, func(ctx context.Context, n api.Ref) {
		if part, err := query(ctx, n); err == nil {
			mu.Lock()
			defer mu.Unlock()
			parts = append(parts, part)
			delete(missing, n)
		}
	})
	return merged()
}

// TopOfParts returns a merge function for Collect that sorts the rows of all parts and keeps the first ones.
func TopOfParts[T any](limit int, compare func(a, b *T) int) func([][]T) api.List[T] {
	return func(parts [][]T) api.List[T] {
		first := rest.TopN[*T]{Limit: limit, Compare: compare}
		for _, part := range parts {
			for i := range part {
				first.Add(&part[i])
			}
		}
		out := api.List[T]{Items: []T{}}
		for _, row := range first.Sorted() {
			out.Items = append(out.Items, *row)
		}
		return out
	}
}

// In a large cluster, collecting a list takes too long for a console page, because some of a thousand nodes are always slow. A
// request with ?soon gets the partial result after a short wait. Collection continues in the background, and the complete list is
// cached for identical requests in the next few seconds.
const (
	SoonAfter      = 10 * time.Millisecond
	CacheFor       = 10 * time.Second // how long a list is cached; lists that took at most SoonAfter are not cached
	serveStaleFor  = time.Minute      // how long an old list is served while it is being refreshed
	maxCachedLists = 16
)

// Cache holds the running and finished collections of one kind of list. The zero value is ready for use.
type Cache[T any] struct {
	mu  sync.Mutex
	all map[string]*collection[T] // by request path and query
}

// collection is one collection of a list from all nodes.
type collection[T any] struct {
	began   time.Time
	partial Progress[T]
	before  *cachedList[T] // the previous result; may be nil

	done   chan struct{} // closed once result is set
	result *cachedList[T]
}

// Progress gives access to the partial result of a running collection. It is nil if no caller needs partial results.
type Progress[T any] struct {
	list atomic.Pointer[func() api.List[T]]
}

// Register registers the function that returns the partial result. Later calls are ignored.
func (p *Progress[T]) Register(list func() api.List[T]) {
	if p != nil {
		p.list.CompareAndSwap(nil, &list)
	}
}

// cachedList is the immutable result of a finished collection.
type cachedList[T any] struct {
	api.List[T]
	took     time.Duration
	at       time.Time
	outdated bool // this node has since changed one of the items, so the list must be collected again
}

// keptFor returns how much longer the list may be served without refreshing it.
func (l *cachedList[T]) keptFor(now time.Time) time.Duration {
	if l.outdated || l.took <= SoonAfter {
		return 0
	}
	return CacheFor - now.Sub(l.at)
}

func (g *collection[T]) isDone() bool {
	select {
	case <-g.done:
		return true
	default:
		return false
	}
}

// latest returns the most recent finished result, or nil if there is none or it is too old.
func (g *collection[T]) latest(now time.Time) *cachedList[T] {
	l := g.before
	if g.isDone() {
		l = g.result
	}
	if l == nil || now.Sub(l.at) > serveStaleFor {
		return nil
	}
	return l
}

func (g *collection[T]) isUsable(now time.Time) bool {
	return !g.isDone() || g.result.keptFor(now) > 0
}

// of returns the running or cached collection for a key. If there is none, it calls begin to start one. It returns nil if none can
// be started now.
func (a *Cache[T]) of(cacheKey string, begin func(*collection[T]) bool) *collection[T] {
	now := time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	g := a.all[cacheKey]
	if g != nil && g.isUsable(now) {
		return g
	}
	if g == nil && !a.makeRoom() {
		return nil
	}
	next := &collection[T]{began: now, done: make(chan struct{})}
	if g != nil {
		next.before = g.latest(now)
	}
	if !begin(next) {
		return nil
	}
	a.all[cacheKey] = next
	return next
}

// makeRoom evicts the oldest finished list if the cache is full. It returns false if all entries are still running.
func (a *Cache[T]) makeRoom() bool {
	if a.all == nil {
		a.all = map[string]*collection[T]{}
	}
	if len(a.all) < maxCachedLists {
		return true
	}
	oldest := ""
	for cacheKey, g := range a.all {
		if g.isDone() && (oldest == "" || g.result.at.Before(a.all[oldest].result.at)) {
			oldest = cacheKey
		}
	}
	delete(a.all, oldest)
	return oldest != ""
}

// Get returns the list that gather builds or, with ?soon, whatever is available after a short wait. gather may outlive the
// request, so it must use only the call that it is passed.
func (a *Cache[T]) Get(c *rest.Call, gather func(*rest.Call, *Progress[T]) api.List[T]) (api.List[T], error) {
	soon, err := c.BoolParam("soon")
	if err != nil {
		return api.List[T]{}, err
	}
	if !soon || c.Caller.Scope != nil {
		return gather(c, nil), nil
	}
	g := a.of(cacheKey(c), func(g *collection[T]) bool {
		return c.Background(func(later *rest.Call) {
			defer close(g.done)
			l := gather(later, &g.partial)
			g.result = &cachedList[T]{List: l, took: time.Since(g.began), at: time.Now()}
		})
	})
	if g == nil {
		return gather(c, nil), nil
	}
	timeout := time.NewTimer(SoonAfter - time.Since(g.began))
	defer timeout.Stop()
	select {
	case <-g.done:
	case <-timeout.C:
	case <-c.Ctx.Done():
	}
	out, running := api.List[T]{Items: []T{}}, !g.isDone()
	if l := g.latest(time.Now()); l != nil {
		out, c.Age = l.List, max(c.Age, time.Since(l.at))
		out.Renewing = running
		if left := l.keptFor(time.Now()); !running && left > 0 {
			// Round up, so that the client never retries too early.
			c.Writer.Header().Set(api.HeaderKept, (left + time.Millisecond - 1).Truncate(time.Millisecond).String())
		}
		return out, nil
	}
	if partial := g.partial.list.Load(); partial != nil {
		out = (*partial)()
	}
	out.Gathering = true
	return out, nil
}

// cacheKey returns the key under which the requested list is cached.
func cacheKey(c *rest.Call) string {
	q := maps.Clone(c.Query())
	for _, name := range []string{"stale", "index", "wait"} {
		q.Del(name)
	}
	return c.Request.URL.Path + "?" + q.Encode()
}

// WithSoon adds the ?soon parameter to a route.
func WithSoon(r *rest.Route) {
	rest.WithQuery("soon", "respond quickly with what is known so far: gathering marks a partial list, renewing marks an old list that is "+
		"being refreshed, age is the list's age, and the header "+api.HeaderKept+" says how much longer it is cached")(r)
}

// Forget removes the matching items from all cached lists, and marks the lists for refresh.
func (a *Cache[T]) Forget(matches func(T) bool) {
	now := time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	for cacheKey, g := range a.all {
		last := g.latest(now)
		if last == nil {
			delete(a.all, cacheKey)
			continue
		}
		without := *last
		without.outdated, without.Items = true, slices.DeleteFunc(slices.Clone(last.Items), matches)
		done := make(chan struct{})
		close(done)
		a.all[cacheKey] = &collection[T]{done: done, result: &without}
	}
}

// Lookup returns a matching item from any cached list.
func (a *Cache[T]) Lookup(matches func(T) bool) (item T, found bool) {
	now := time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, g := range a.all {
		l := g.latest(now)
		if l == nil {
			continue
		}
		if i := slices.IndexFunc(l.Items, matches); i >= 0 {
			return l.Items[i], true
		}
	}
	return item, false
}
