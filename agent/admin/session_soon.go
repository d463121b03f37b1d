package admin

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// sessionLists are those that were gathered for ?soon.
type sessionLists struct{ gatherings[api.Session] }

// gatherOrSoon is gather, or with ?soon what is there after a moment.
func (c *call) gatherOrSoon(v fsm.View, nodes []peer.ID, q sessionQuery) (api.List[api.Session], error) {
	return c.s.sessions.answer(c, func(c *call, soFar *progress[api.Session]) api.List[api.Session] {
		q.soFar = soFar
		return c.gather(v, nodes, q)
	})
}

// forget takes out a session that has ended or moved, and has all lists gathered anew.
func (a *sessionLists) forget(session string) {
	now := time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	for question, g := range a.all {
		last := g.latest(now)
		if last == nil {
			delete(a.all, question)
			continue
		}
		without := *last
		without.outdated, without.Items = true, slices.DeleteFunc(slices.Clone(last.Items), func(s api.Session) bool { return s.ID == session })
		done := make(chan struct{})
		close(done)
		a.all[question] = &gathering[api.Session]{done: done, whole: &without}
	}
}

// nodeOf is where a session was when a list was gathered; "" if none has it.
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
