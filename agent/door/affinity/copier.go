package affinity

import (
	"maps"
	"sync"

	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// maxBatch is the number of records in one call. It keeps the call below 64 KiB.
	maxBatch = 200
	// maxBacklog limits the changes that wait for an unreachable node. Beyond that, the node gets all traces when it returns.
	maxBacklog = 1 << 14
)

// Copier sends the traces of shared engines to the other nodes that forward to them, so that the traces outlast any one node. It sends
// each change at once, and everything after either agent has started. Set all exported fields before the first call. It is then safe for
// concurrent use.
type Copier struct {
	Self   peer.ID
	Store  *Store
	Routes func() routes.Table
	Send   func(to peer.ID, records []Record) error // makes that node call Store.Merge, within CallTimeout
	Go     func(func()) bool                        // starts a goroutine, or returns false if the door is closing

	mu     sync.Mutex // the Store may be locked first, but never second
	queues map[peer.ID]*queue
}

// queue holds what one node lacks.
type queue struct {
	waiting map[key]bool      // true if this node has changed the entry
	boots   map[string]uint64 // by engine: the start of the node's agent for which all entries were queued
	sending bool
	paused  bool // a call has failed, so only Tick starts the next
}

// Changed implements Config.Changed.
func (c *Copier) Changed(name Name, engine string) {
	all := c.Routes()[engine]
	if len(all) == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range all {
		if r.Node.ID == c.Self {
			continue
		}
		q := c.queueOf(r.Node.ID)
		q.waiting[key{name, engine}] = true
		if !q.paused {
			c.startSending(r.Node.ID, q)
		}
	}
}

func (c *Copier) queueOf(node peer.ID) *queue {
	if c.queues == nil {
		c.queues = map[peer.ID]*queue{}
	}
	if c.queues[node] == nil {
		c.queues[node] = &queue{waiting: map[key]bool{}, boots: map[string]uint64{}}
	}
	return c.queues[node]
}

// Tick brings new and restarted nodes up to date, and repeats failed calls. Call it periodically.
func (c *Copier) Tick() {
	engines, running := map[peer.EngineID]bool{}, map[peer.ID]bool{}
	for _, all := range c.Routes() {
		for _, r := range all {
			if r.Node.ID == c.Self {
				continue
			}
			engines[r.Engine], running[r.Node.ID] = true, r.Reported() && !r.Gone()
			if running[r.Node.ID] {
				c.catchUp(r)
			}
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for node, q := range c.queues {
		maps.DeleteFunc(q.boots, func(engine string, _ uint64) bool { return !engines[peer.MakeEngineID(node, engine)] })
		switch runs, isRoute := running[node]; {
		case !isRoute, q.paused && len(q.waiting) > maxBacklog:
			delete(c.queues, node)
		case runs:
			c.startSending(node, q)
		}
	}
}

// Busy reports whether a call is in progress.
func (c *Copier) Busy() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, q := range c.queues {
		if q.sending {
			return true
		}
	}
	return false
}

// catchUp queues all entries of an engine for one of its routes, once for each start of that node's agent.
func (c *Copier) catchUp(r routes.Route) {
	c.mu.Lock()
	q := c.queueOf(r.Node.ID)
	boot, known := q.boots[r.Engine.Name()]
	q.boots[r.Engine.Name()] = r.Boot
	c.mu.Unlock()
	if known && boot == r.Boot {
		return
	}
	keys := c.Store.keysOf(r.Engine.Name())
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, k := range keys {
		q.add(k, false)
	}
}

func (q *queue) add(k key, changed bool) { q.waiting[k] = q.waiting[k] || changed }

// startSending empties a queue in the background. One call at a time keeps the changes in order. The caller holds c.mu.
func (c *Copier) startSending(node peer.ID, q *queue) {
	if q.sending || len(q.waiting) == 0 {
		return
	}
	q.paused = false
	q.sending = c.Go(func() {
		for batch := c.nextBatch(q); len(batch) > 0; batch = c.nextBatch(q) {
			if err := c.Send(node, c.Store.export(batch)); err != nil {
				c.putBack(q, batch)
				return
			}
		}
	})
}

func (c *Copier) nextBatch(q *queue) map[key]bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	batch := map[key]bool{}
	for k, changed := range q.waiting {
		if len(batch) == maxBatch {
			break
		}
		batch[k] = changed
		delete(q.waiting, k)
	}
	q.sending = len(batch) > 0
	if !q.sending {
		q.waiting = map[key]bool{} // A map does not shrink.
	}
	return batch
}

func (c *Copier) putBack(q *queue, batch map[key]bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for k, changed := range batch {
		q.add(k, changed)
	}
	q.sending, q.paused = false, true
}
