package admin

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
)

// read returns the state that the answer shows: newer than ?index if that is given; linearizable,
// unless ?stale; or this node's own state, marked as stale, if the route allows that and no
// majority answers in time.
func (c *call) read() (fsm.View, error) {
	if err := c.waitForIndex(); err != nil {
		return fsm.View{}, err
	}
	stale, err := c.boolParam("stale")
	if err != nil {
		return fsm.View{}, err
	}
	if stale || c.route.fallback && c.isLeaderless() {
		return c.readLocal()
	}
	ctx, cancel := c.readContext()
	defer cancel()
	v, err := c.s.cfg.Backend.Read(ctx)
	if err != nil {
		if c.route.fallback && c.ctx.Err() == nil && !errors.Is(err, consensus.ErrClosed) {
			return c.readLocal()
		}
		return fsm.View{}, err
	}
	return c.authorizeView(v)
}

// isLeaderless reports whether this node has known no leader for a while, or never: then it does not wait for one, because
// on a machine that is so busy the answer itself takes long enough.
func (c *call) isLeaderless() bool {
	raft := c.s.cfg.Backend.Raft()
	return raft.Leader == "" && (raft.LastContact < 0 || raft.LastContact > leaderlessAfter)
}

// readContext limits a linearizable read that has a stale fallback. Others give up by themselves,
// long before callTimeout.
func (c *call) readContext() (context.Context, context.CancelFunc) {
	if c.route.fallback {
		return context.WithTimeout(c.ctx, fallbackAfter)
	}
	return c.ctx, func() {}
}

// canonicalUser writes a user's name as doors do.
func canonicalUser(v fsm.View, name string) string {
	return user.Canonical(name, v.Bool("user.ignore_case"))
}

// documentKey is how the cluster knows a document that a caller names.
func documentKey(v fsm.View, name string) string { return document.NamesIn(v).Key(name) }

// readLocal returns this node's own state, marked as stale.
func (c *call) readLocal() (fsm.View, error) {
	v := c.s.cfg.Backend.View()
	c.stale, c.age = true, c.viewAge(v)
	return c.authorizeView(v)
}

// viewAge is how old a view may be: the time since this node knew that it was up to date or, if it
// never did, since the view's last command.
func (c *call) viewAge(v fsm.View) time.Duration {
	if contact := c.s.cfg.Backend.Raft().LastContact; contact >= 0 && !v.Cached() {
		return contact
	}
	if v.At().IsZero() {
		return 0
	}
	return max(0, c.now().Sub(v.At()))
}

// authorizeView checks the caller's token again in the state that the answer will show: this node
// may have learned of a revocation only now.
func (c *call) authorizeView(v fsm.View) (fsm.View, error) {
	if v.Revision() != c.authRevision || v.Cached() {
		if err := c.caller.checkStillValid(v, c.now()); err != nil {
			return fsm.View{}, err
		}
	}
	c.setView(v)
	return v, nil
}

const (
	defaultWait = 30 * time.Second
	maxWait     = 60 * time.Second
)

// waitForIndex blocks until the route's data is newer than ?index, or ?wait is over.
func (c *call) waitForIndex() error {
	after, wait, err := c.parseIndex()
	if err != nil || wait == 0 || c.indexDone {
		return err
	}
	news, err := c.waitForNews(after, wait)
	c.indexDone, c.authRevision = true, 0 // a token may have expired meanwhile
	if !c.networkAllowed() {
		panic(http.ErrAbortHandler) // as guardTCP does
	}
	if err != nil || !news {
		return err
	}
	select {
	case c.s.answerSlots <- struct{}{}:
		c.holdsAnswerSlot = true
		return nil
	case <-c.ctx.Done():
		return c.ctx.Err()
	}
}

// releaseAnswerSlot lets another request that has waited continue.
func (c *call) releaseAnswerSlot() {
	if c.holdsAnswerSlot {
		c.holdsAnswerSlot = false
		<-c.s.answerSlots
	}
}

// parseIndex reads ?index and ?wait; wait is 0 without them.
func (c *call) parseIndex() (after uint64, wait time.Duration, err error) {
	q := c.query()
	if !q.Has("index") {
		if q.Has("wait") {
			return 0, 0, invalidParameter("wait", q.Get("wait"), "it needs index, the revision that you have")
		}
		return 0, 0, nil
	}
	after, err = strconv.ParseUint(q.Get("index"), 10, 64)
	if err != nil {
		return 0, 0, invalidParameter("index", q.Get("index"), "use a revision, as in "+api.HeaderIndex)
	}
	wait = defaultWait
	if q.Has("wait") {
		if wait, err = time.ParseDuration(q.Get("wait")); err != nil || wait < 0 {
			return 0, 0, invalidParameter("wait", q.Get("wait"), "use a duration up to 60s")
		}
	}
	return after, min(wait, maxWait), nil
}

// judging are the tables by which a signed-in user is judged.
const judging = fsm.InSignIns | fsm.InSettings

// waitForNews waits for a change of the route's data. A user who loses their rights does not wait on.
func (c *call) waitForNews(after uint64, wait time.Duration) (news bool, err error) {
	if c.caller.user == nil {
		return c.waitForTables(c.route.tables, after, wait)
	}
	end := time.Now().Add(wait)
	for seen := after; ; {
		changed, err := c.waitForTables(c.route.tables|judging, seen, time.Until(end))
		v := c.s.cfg.Backend.View()
		if err != nil || !changed || v.LastChange(c.route.tables) > after {
			return changed, err
		}
		if err := c.caller.checkStillValid(v, c.now()); err != nil {
			return false, err
		}
		seen = v.Revision()
	}
}

// waitForTables returns true when one of the tables has changed after a revision, and false after
// d. It fails if the client goes or the server stops. Without tables it waits for d.
func (c *call) waitForTables(tables fsm.Tables, after uint64, d time.Duration) (news bool, err error) {
	c.s.stats.parked.Inc()
	defer c.s.stats.parked.Dec()
	end := time.NewTimer(d)
	defer end.Stop()
	for {
		changed, leave := c.s.changes.watch(tables)
		if news = c.s.cfg.Backend.View().LastChange(tables) > after; !news {
			select {
			case <-changed:
				leave()
				continue
			case <-end.C:
			case <-c.stopping():
				err = stoppingProblem()
			case <-c.ctx.Done():
				err = c.ctx.Err()
			}
		}
		leave()
		return news, err
	}
}

// waitForRevision waits until this node's state has reached a revision. It fails if ctx ends or the
// server stops.
func (c *call) waitForRevision(ctx context.Context, rev uint64) (fsm.View, error) {
	for {
		v := c.s.cfg.Backend.View()
		if v.Revision() >= rev {
			return v, nil
		}
		select {
		case <-v.Newer():
		case <-c.stopping():
			return fsm.View{}, stoppingProblem()
		case <-ctx.Done():
			return fsm.View{}, ctx.Err()
		}
	}
}

func stoppingProblem() *api.Problem {
	p := problem(http.StatusServiceUnavailable, api.CodeClosing, "the agent is stopping", "ask another node, or ask again later")
	p.RetryAfter = 1
	return p
}

// changeWatcher wakes only the requests whose tables have changed: with thousands of them, waking
// all would cost more than the write itself. One goroutine for each set of tables looks at every
// new state until a table has changed or nobody waits any more.
type changeWatcher struct {
	view   func() fsm.View
	mu     sync.Mutex
	groups map[fsm.Tables]*watcherGroup
}

// watcherGroup are the requests that wait for the next change of the same tables.
type watcherGroup struct {
	changed   chan struct{}
	size      int
	abandoned chan struct{} // closed when no request waits any more
	done      chan struct{} // closed when the goroutine has ended
}

// watch returns a channel that is closed at the next change of one of the tables; without tables it
// never is. The caller must call leave.
func (n *changeWatcher) watch(tables fsm.Tables) (changed <-chan struct{}, leave func()) {
	if tables == 0 {
		return nil, func() {}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	a := n.groups[tables]
	if a == nil {
		a = &watcherGroup{changed: make(chan struct{}), abandoned: make(chan struct{}), done: make(chan struct{})}
		n.groups[tables] = a
		seen := n.view().LastChange(tables)
		go n.waitForChange(tables, seen, a)
	}
	a.size++
	return a.changed, func() { n.unwatch(tables, a) }
}

func (n *changeWatcher) unwatch(tables fsm.Tables, a *watcherGroup) {
	n.mu.Lock()
	a.size--
	last := a.size == 0
	if last {
		n.forget(tables, a)
		close(a.abandoned)
	}
	n.mu.Unlock()
	if last {
		<-a.done
	}
}

// forget makes the next request start a new group. n is locked.
func (n *changeWatcher) forget(tables fsm.Tables, a *watcherGroup) {
	if n.groups[tables] == a {
		delete(n.groups, tables)
	}
}

func (n *changeWatcher) waitForChange(tables fsm.Tables, seen uint64, a *watcherGroup) {
	defer close(a.done)
	for {
		v := n.view()
		if v.LastChange(tables) > seen {
			break
		}
		select {
		case <-v.Newer():
		case <-a.abandoned:
			return
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.forget(tables, a)
	close(a.changed)
}
