package admin

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// In a large cluster, collecting a list takes too long for a console page, because some of a thousand nodes are always slow. A
// request with ?soon gets the partial result after a short wait. Collection continues in the background, and the complete list is
// cached for identical requests in the next few seconds.
const (
	soonAfter      = 10 * time.Millisecond
	cacheFor       = 10 * time.Second // how long a list is cached; lists that took at most soonAfter are not cached
	serveStaleFor  = time.Minute      // how long an old list is served while it is being refreshed
	maxCachedLists = 16
)

// listCache holds the running and finished collections of one kind of list. The zero value is ready for use.
type listCache[T any] struct {
	mu  sync.Mutex
	all map[string]*collection[T] // by request path and query
}

// collection is one collection of a list from all nodes.
type collection[T any] struct {
	began   time.Time
	partial progress[T]
	before  *cachedList[T] // the previous result; may be nil

	done   chan struct{} // closed once whole is set
	result *cachedList[T]
}

// progress gives access to the partial result of a running collection. It is nil if no caller needs partial results.
type progress[T any] struct {
	list atomic.Pointer[func() api.List[T]]
}

// register registers the function that returns the partial result. Later calls are ignored.
func (p *progress[T]) register(list func() api.List[T]) {
	if p != nil {
		p.list.CompareAndSwap(nil, &list)
	}
}

// cachedList is the immutable result of a finished collection.
type cachedList[T any] struct {
	api.List[T]
	took     time.Duration
	at       time.Time
	outdated bool // this node has since changed one of the items
}

// keptFor returns how much longer the list may be served without refreshing it.
func (l *cachedList[T]) keptFor(now time.Time) time.Duration {
	if l.outdated || l.took <= soonAfter {
		return 0
	}
	return cacheFor - now.Sub(l.at)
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
func (a *listCache[T]) of(cacheKey string, begin func(*collection[T]) bool) *collection[T] {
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
func (a *listCache[T]) makeRoom() bool {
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

// answer returns the list that gather builds or, with ?soon, whatever is available after a short wait. gather may outlive the
// request, so it must use only the call that it is passed.
func (a *listCache[T]) answer(c *call, gather func(*call, *progress[T]) api.List[T]) (api.List[T], error) {
	soon, err := c.boolParam("soon")
	if err != nil {
		return api.List[T]{}, err
	}
	if !soon || c.caller.scope != nil {
		return gather(c, nil), nil
	}
	g := a.of(c.cacheKey(), func(g *collection[T]) bool {
		later := &call{s: c.s, route: c.route}
		return c.background(func(ctx context.Context) {
			defer close(g.done)
			later.ctx = ctx
			defer later.restartTimeout()
			l := gather(later, &g.partial)
			g.result = &cachedList[T]{List: l, took: time.Since(g.began), at: time.Now()}
		})
	})
	if g == nil {
		return gather(c, nil), nil
	}
	timeout := time.NewTimer(soonAfter - time.Since(g.began))
	defer timeout.Stop()
	select {
	case <-g.done:
	case <-timeout.C:
	case <-c.ctx.Done():
	}
	out, running := api.List[T]{Items: []T{}}, !g.isDone()
	if l := g.latest(time.Now()); l != nil {
		out, c.age = l.List, max(c.age, time.Since(l.at))
		out.Renewing = running
		if left := l.keptFor(time.Now()); !running && left > 0 {
			// Round up, so that the client never retries too early.
			c.w.Header().Set(api.HeaderKept, (left + time.Millisecond - 1).Truncate(time.Millisecond).String())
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
func (c *call) cacheKey() string {
	q := maps.Clone(c.query())
	for _, name := range []string{"stale", "index", "wait"} {
		q.Del(name)
	}
	return c.r.URL.Path + "?" + q.Encode()
}

// withSoon adds the ?soon parameter to a route.
func withSoon(r *route) {
	withQuery("soon", "respond quickly with what is known so far: gathering marks a partial list, renewing marks an old list that is "+
		"being refreshed, age is the list's age, and the header "+api.HeaderKept+" says how much longer it is cached")(r)
}
