package admin

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// sessionLists caches the lists of sessions that were collected for ?soon.
type sessionLists struct{ listCache[api.Session] }

// gatherOrSoon collects a page of sessions. With ?soon, it returns whatever is available after a short wait.
func (c *call) gatherOrSoon(v fsm.View, nodes []peer.ID, q sessionQuery) (api.List[api.Session], error) {
	return c.s.sessions.answer(c, func(c *call, partial *progress[api.Session]) api.List[api.Session] {
		q.partial = partial
		return c.gather(v, nodes, q)
	})
}

// forget removes an ended or moved session from all cached lists, and marks them for refresh.
func (a *sessionLists) forget(session string) {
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
		without.outdated, without.Items = true, slices.DeleteFunc(slices.Clone(last.Items), func(s api.Session) bool { return s.ID == session })
		done := make(chan struct{})
		close(done)
		a.all[cacheKey] = &collection[api.Session]{done: done, result: &without}
	}
}

// nodeOf returns a session's node according to the cached lists, or "" if none contains it.
func (a *sessionLists) nodeOf(session string) peer.ID {
	now := time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, g := range a.all {
		l := g.latest(now)
		if l == nil {
			continue
		}
		if i := slices.IndexFunc(l.Items, func(s api.Session) bool { return s.ID == session }); i >= 0 {
			return l.Items[i].Node.ID
		}
	}
	return ""
}
