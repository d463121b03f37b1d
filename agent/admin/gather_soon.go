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
	soonAfter     = 10 * time.Millisecond
	keepGathered  = 10 * time.Second // how long a list is cached; lists that took at most soonAfter are not cached
	showGathered  = time.Minute      // how long an old list is served while it is being refreshed
	maxGatherings = 16
)

// gatherings holds the running and finished collections of one kind of list. The zero value is ready for use.
type gatherings[T any] struct {
	mu  sync.Mutex
	all map[string]*gathering[T] // by request path and query
}

// gathering is one collection of a list from all nodes.
type gathering[T any] struct {
	began  time.Time
	soFar  progress[T]
	before *gatheredList[T] // the previous result; may be nil

	done  chan struct{} // closed once whole is set
	whole *gatheredList[T]
}

// progress gives access to the partial result of a running collection. It is nil if no caller needs partial results.
type progress[T any] struct {
	list atomic.Pointer[func() api.List[T]]
}

// offer registers the function that returns the partial result. Later calls are ignored.
func (p *progress[T]) offer(list func() api.List[T]) {
	if p != nil {
		p.list.CompareAndSwap(nil, &list)
	}
}

// gatheredList is the immutable result of a finished collection.
type gatheredList[T any] struct {
	api.List[T]
	took     time.Duration
	at       time.Time
	outdated bool // this node has since changed one of the items
}

// keptFor returns how much longer the list may be served without refreshing it.
func (l *gatheredList[T]) keptFor(now time.Time) time.Duration {
	if l.outdated || l.took <= soonAfter {
		return 0
	}
	return keepGathered - now.Sub(l.at)
}

func (g *gathering[T]) isDone() bool {
	select {
	case <-g.done:
		return true
	default:
		return false
	}
}

// latest returns the most recent finished result, or nil if there is none or it is too old.
func (g *gathering[T]) latest(now time.Time) *gatheredList[T] {
	l := g.before
	if g.isDone() {
		l = g.whole
	}
	if l == nil || now.Sub(l.at) > showGathered {
		return nil
	}
	return l
}

func (g *gathering[T]) isGood(now time.Time) bool {
	return !g.isDone() || g.whole.keptFor(now) > 0
}

// of returns the running or cached collection for a key. If there is none, it calls begin to start one. It returns nil if none can
// be started now.
func (a *gatherings[T]) of(question string, begin func(*gathering[T]) bool) *gathering[T] {
	now := time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	g := a.all[question]
	if g != nil && g.isGood(now) {
		return g
	}
	if g == nil && !a.makeRoom() {
		return nil
	}
	next := &gathering[T]{began: now, done: make(chan struct{})}
	if g != nil {
		next.before = g.latest(now)
	}
	if !begin(next) {
		return nil
	}
	a.all[question] = next
	return next
}

// makeRoom evicts the oldest finished list if the cache is full. It returns false if all entries are still running.
func (a *gatherings[T]) makeRoom() bool {
	if a.all == nil {
		a.all = map[string]*gathering[T]{}
	}
	if len(a.all) < maxGatherings {
		return true
	}
	oldest := ""
	for question, g := range a.all {
		if g.isDone() && (oldest == "" || g.whole.at.Before(a.all[oldest].whole.at)) {
			oldest = question
		}
	}
	delete(a.all, oldest)
	return oldest != ""
}

// answer returns the list that gather builds or, with ?soon, whatever is available after a short wait. gather may outlive the
// request, so it must use only the call that it is passed.
func (a *gatherings[T]) answer(c *call, gather func(*call, *progress[T]) api.List[T]) (api.List[T], error) {
	soon, err := c.boolParam("soon")
	if err != nil {
		return api.List[T]{}, err
	}
	if !soon || c.caller.scope != nil {
		return gather(c, nil), nil
	}
	g := a.of(c.question(), func(g *gathering[T]) bool {
		later := &call{s: c.s, route: c.route}
		return c.afterwards(func(ctx context.Context) {
			defer close(g.done)
			later.ctx = ctx
			defer later.renewBound()
			l := gather(later, &g.soFar)
			g.whole = &gatheredList[T]{List: l, took: time.Since(g.began), at: time.Now()}
		})
	})
	if g == nil {
		return gather(c, nil), nil
	}
	patience := time.NewTimer(soonAfter - time.Since(g.began))
	defer patience.Stop()
	select {
	case <-g.done:
	case <-patience.C:
	case <-c.ctx.Done():
	}
	out, asking := api.List[T]{Items: []T{}}, !g.isDone()
	if l := g.latest(time.Now()); l != nil {
		out, c.age = l.List, max(c.age, time.Since(l.at))
		out.Renewing = asking
		if left := l.keptFor(time.Now()); !asking && left > 0 {
			// Round up, so that the client never retries too early.
			c.w.Header().Set(api.HeaderKept, (left + time.Millisecond - 1).Truncate(time.Millisecond).String())
		}
		return out, nil
	}
	if soFar := g.soFar.list.Load(); soFar != nil {
		out = (*soFar)()
	}
	out.Gathering = true
	return out, nil
}

// question returns the key under which the requested list is cached.
func (c *call) question() string {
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
