package admin

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// Lists in a large cluster take longer to gather than people want to wait for a page: a thousand nodes are asked,
// and some are always late. Whoever asks with ?soon gets what is there after a moment. The rest is gathered all the same, for
// everybody who asks that in the next seconds.
const (
	soonAfter     = 10 * time.Millisecond
	keepGathered  = 10 * time.Second // for a list that took longer than soonAfter; others are gathered each time
	showGathered  = time.Minute      // while it is being renewed
	maxGatherings = 16
)

// gatherings are the lists that are being gathered, and those that were. The zero value is ready for use.
type gatherings[T any] struct {
	mu  sync.Mutex
	all map[string]*gathering[T] // by what was asked
}

// gathering asks all nodes for one question.
type gathering[T any] struct {
	began  time.Time
	soFar  progress[T]
	before *gatheredList[T] // what they answered the last time; may be nil

	done  chan struct{} // closed once whole is set
	whole *gatheredList[T]
}

// progress is where a list that is being gathered says how to get what there is so far. Nil: nobody wants that.
type progress[T any] struct {
	list atomic.Pointer[func() api.List[T]]
}

// offer counts the first time only.
func (p *progress[T]) offer(list func() api.List[T]) {
	if p != nil {
		p.list.CompareAndSwap(nil, &list)
	}
}

// gatheredList does not change.
type gatheredList[T any] struct {
	api.List[T]
	took     time.Duration
	at       time.Time
	outdated bool // something has been changed here since
}

// keptFor is how much longer the list is the answer.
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

// latest is the last list for which all nodes were asked; nil if there is none, or an old one.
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

// of returns what is there for a question, or has begin gather it. It returns nil where that is not possible now.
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

// makeRoom forgets the oldest list if there are many; false if all of them are being gathered.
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

// answer is the list that gather makes, or with ?soon what there is of it after a moment. gather must not use the request's call,
// which may have ended; it gets one of its own.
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
			c.w.Header().Set(api.HeaderKept, (left + time.Millisecond - 1).Truncate(time.Millisecond).String()) // never too early
		}
		return out, nil
	}
	if soFar := g.soFar.list.Load(); soFar != nil {
		out = (*soFar)()
	}
	out.Gathering = true
	return out, nil
}

// question tells lists apart.
func (c *call) question() string {
	q := maps.Clone(c.query())
	for _, name := range []string{"stale", "index", "wait"} {
		q.Del(name)
	}
	return c.r.URL.Path + "?" + q.Encode()
}

// withSoon lets somebody ask with ?soon.
func withSoon(r *route) {
	withQuery("soon", "answer after a moment with what is known by then: gathering says that nodes are being asked for the first time, renewing that they are asked again, age how old the list is, and the header "+api.HeaderKept+" for how much longer it is the answer")(r)
}
