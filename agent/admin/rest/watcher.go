package rest

import (
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm"
)

// changeWatcher wakes only the requests whose tables have changed. Waking thousands of requests for every write would cost more
// than the write itself. For each set of tables, one goroutine checks every new state until a table changes or no request is
// waiting.
type changeWatcher struct {
	view   func() fsm.View
	status func() uint64 // see Config.StatusDigest
	mu     sync.Mutex
	groups map[subject]*watcherGroup
}

// subject is what a request waits for: a change of some tables, and perhaps of the status digest.
type subject struct {
	tables fsm.Tables
	status bool
}

// statusInterval is how often the status digest is compared while a request waits for it. It also changes with the mere passing of time.
const statusInterval = 200 * time.Millisecond

// watcherGroup represents the requests that wait for the next change to the same tables.
type watcherGroup struct {
	changed   chan struct{}
	size      int
	abandoned chan struct{} // closed when no request waits any more
	done      chan struct{} // closed when the goroutine has ended
}

// watch returns a channel that is closed at the next change of one of the tables; without tables it
// never is. The caller must call leave.
func (n *changeWatcher) watch(on subject) (changed <-chan struct{}, leave func()) {
	if on.tables == 0 {
		return nil, func() {}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	a := n.groups[on]
	if a == nil {
		a = &watcherGroup{changed: make(chan struct{}), abandoned: make(chan struct{}), done: make(chan struct{})}
		n.groups[on] = a
		seen := n.view().LastChange(on.tables)
		var status uint64
		if on.status {
			status = n.status()
		}
		go n.waitForChange(on, seen, status, a)
	}
	a.size++
	return a.changed, func() { n.unwatch(on, a) }
}

func (n *changeWatcher) unwatch(on subject, a *watcherGroup) {
	n.mu.Lock()
	a.size--
	last := a.size == 0
	if last {
		n.forget(on, a)
		close(a.abandoned)
	}
	n.mu.Unlock()
	if last {
		<-a.done
	}
}

// forget removes the group a from the watcher, so that the next request that waits for these tables starts a new group. The caller
// holds n.mu.
func (n *changeWatcher) forget(on subject, a *watcherGroup) {
	if n.groups[on] == a {
		delete(n.groups, on)
	}
}

func (n *changeWatcher) waitForChange(on subject, seen, status uint64, a *watcherGroup) {
	defer close(a.done)

	var check <-chan time.Time
	if on.status {
		ticker := time.NewTicker(statusInterval)
		defer ticker.Stop()
		check = ticker.C
	}

	for hasNews := false; !hasNews; {
		v := n.view()
		if v.LastChange(on.tables) > seen {
			break
		}
		select {
		case <-check:
			hasNews = n.status() != status
		case <-v.Newer():
		case <-a.abandoned:
			return
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.forget(on, a)
	close(a.changed)
}
