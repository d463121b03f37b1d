package sim

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/fsm"
)

// client uses the cluster through any node, one operation after the other.
type client struct {
	run *raftRun
	i   int
	rng *rand.Rand
}

const (
	clients   = 5
	thinkTime = 300 * time.Millisecond // the longest pause between two operations
	readLimit = 5 * time.Second
	tries     = 3 // how often a write is sent while its outcome is unknown
)

// work performs operations until ctx ends. It finishes one that it has begun.
func (c *client) work(ctx context.Context) {
	for pause(ctx, time.Duration(c.rng.Int64N(int64(thinkTime)))) {
		l := c.any()
		// Draw the random numbers even if the node is down, so that a seed always yields the same sequence.
		what, key := c.rng.IntN(100), keys()[c.rng.IntN(len(keys()))]
		switch {
		case l == nil:
		case what < 50:
			c.write(l, key)
		case what < 85:
			c.read(l)
		default:
			c.stale(l)
		}
	}
}

// any returns a random node's process, or nil if that node is down.
func (c *client) any() *process { return c.run.nodes[c.rng.IntN(len(c.run.nodes))].live.Load() }

func (c *client) write(l *process, key string) {
	h := c.run.history
	o := op{client: c.i, node: l.n.name, kind: opWrite, key: key, start: h.tick(), outcome: never}
	p := c.proposal(l, key)
	o.id = p.ID
	for range tries {
		again := l
		if c.rng.IntN(20) == 0 {
			if again = c.any(); again == nil {
				again = l
			}
		}
		c.send(&o, p, l, again)
		if o.outcome != unknown || c.rng.IntN(4) == 0 {
			break
		}
		if next := c.any(); next != nil {
			l = next
		}
	}
	o.end = h.tick()
	h.add(o)
}

// proposal returns a write of a unique value. Half of the writes are conditional on the key's current revision at this node.
func (c *client) proposal(l *process, key string) fsm.Proposal {
	n := c.run.values.Add(1)
	value := strconv.FormatUint(n, 10)
	if !isSetting(key) {
		value = fmt.Sprintf("v%d of client %d", n, c.i)
	}
	v := l.fsm.View()
	var cond fsm.Match
	if c.rng.IntN(2) == 0 {
		if cond = fsm.Match(rowOf(v, key).modified); cond == 0 {
			cond = fsm.Absent
		}
	}
	actor := fsm.Actor{Kind: fsm.ActorNode, ID: string(l.n.id)}
	if c.rng.IntN(50) == 0 {
		actor = fsm.Actor{Kind: fsm.ActorToken, ID: "tttt"} // leaves a row in the journal
	}
	p := fsm.Proposal{Known: max(v.Revision(), 1), Actor: actor, Command: put(key, value, cond)}
	binary.BigEndian.PutUint64(p.ID[:], c.rng.Uint64())
	binary.BigEndian.PutUint64(p.ID[8:], n)
	return p
}

// send sends a command through one node, or through two at once, and records the outcome in o.
func (c *client) send(o *op, p fsm.Proposal, l, other *process) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	try := func(l *process) {
		r, err := l.store.Apply(context.Background(), p)
		mu.Lock()
		defer mu.Unlock()
		o.recordResult(r, err, l.dead.Load())
	}
	if other != l {
		wg.Go(func() { try(other) })
	}
	try(l)
	wg.Wait()
}

// recordResult records one response. A response from a process that has since died counts as lost.
func (o *op) recordResult(r fsm.Result, err error, dead bool) {
	code, isRefusal := refusal(err)
	switch {
	case o.outcome == acked || o.outcome == refused:
	case dead:
		o.outcome = unknown
	case err == nil:
		o.outcome, o.revision = acked, r.Revision
	case isRefusal && code == fsm.CodeConflict:
		o.outcome, o.code = refused, code
	case !certainlyNotApplied(err):
		o.outcome = unknown
	}
}

// certainlyNotApplied reports whether an error guarantees that a command was not applied, and never will be.
func certainlyNotApplied(err error) bool {
	var not *consensus.NotSentError
	switch {
	case errors.Is(err, consensus.ErrUnknown):
		return false
	case errors.Is(err, consensus.ErrClosed):
		return errors.As(err, &not)
	}
	return errors.Is(err, consensus.ErrNoQuorum) || errors.As(err, &not) || errors.Is(err, context.DeadlineExceeded)
}

func (c *client) read(l *process) {
	h := c.run.history
	o := op{client: c.i, node: l.n.name, kind: opRead, start: h.tick(), outcome: never}
	ctx, cancel := context.WithTimeout(context.Background(), readLimit)
	defer cancel()
	v, err := l.store.Read(ctx)
	if err == nil && !l.dead.Load() {
		o.outcome, o.revision, o.rows = acked, v.Revision(), rowsOf(v)
	}
	o.end = h.tick()
	h.add(o)
}

func (c *client) stale(l *process) {
	h := c.run.history
	o := op{client: c.i, node: l.n.name, kind: opStale, start: h.tick(), outcome: never}
	if v := l.store.View(); v.Revision() > 0 {
		o.outcome, o.revision, o.rows = acked, v.Revision(), rowsOf(v)
	}
	o.end = h.tick()
	h.add(o)
}

// pause waits for d, or until ctx ends. It reports whether ctx is still active.
func pause(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}
