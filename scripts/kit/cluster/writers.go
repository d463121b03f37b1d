//go:build unix

package cluster

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
)

// Writers is a group of workers that write settings continuously and record every attempt. A worker whose attempt fails switches to
// the next agent at once, so outages are measured with the resolution of the attempt timeout (TryTimeout, unless Patience changes
// it). All methods except Start and Stop are safe for concurrent use.
type Writers struct {
	agents []*Agent
	token  string
	seq    atomic.Int64
	skip   atomic.Int64 // index of the agent to avoid, or -1
	paused atomic.Bool
	limit  atomic.Int64  // timeout of an attempt, in nanoseconds
	stop   chan struct{} // closed to stop the workers; nil if none are running
	wg     sync.WaitGroup

	mu      sync.Mutex
	writes  []Write
	unknown int
}

// TryTimeout is the default timeout of a write attempt.
const TryTimeout = 100 * time.Millisecond

// LateWrites is how long an abandoned write may still take effect.
const LateWrites = 2 * time.Second

// NewWriters returns writers that use all agents. Call Start to begin writing.
func (c *Cluster) NewWriters() *Writers {
	w := &Writers{agents: c.Agents, token: c.Token}
	w.skip.Store(-1)
	w.Patience(TryTimeout)
	return w
}

// Avoid makes the writers skip the agent with index i. Pass -1 to use all agents.
func (w *Writers) Avoid(i int) { w.skip.Store(int64(i)) }

// Patience sets the timeout of future attempts.
func (w *Writers) Patience(d time.Duration) { w.limit.Store(int64(d)) }

// Pause pauses or resumes the writers.
func (w *Writers) Pause(on bool) { w.paused.Store(on) }

// Start starts the given number of workers.
func (w *Writers) Start(workers int) {
	w.stop = make(chan struct{})
	w.paused.Store(false)
	for i := range workers {
		w.wg.Go(func() { w.loop(i, w.stop) })
	}
}

// Stop ends the workers and waits for them. It does nothing if none are running.
func (w *Writers) Stop() {
	if w.stop != nil {
		close(w.stop)
		w.wg.Wait()
		w.stop = nil
	}
}

// loop writes until it is stopped.
func (w *Writers) loop(i int, stop <-chan struct{}) {
	conns := make([]*Conn, len(w.agents))
	for i, a := range w.agents {
		conns[i] = a.Conn(w.token, TryTimeout)
		defer conns[i].Close()
	}
	at := i % len(conns)
	for {
		wait := time.Duration(0)
		switch {
		case w.paused.Load():
			wait = 5 * time.Millisecond
		case int64(at) == w.skip.Load():
			at = (at + 1) % len(conns)
		case !w.try(conns[at]):
			at = (at + 1) % len(conns)
			wait = time.Millisecond
		}
		select {
		case <-stop:
			return
		case <-time.After(wait):
		}
	}
}

// try makes one write, records it, and reports whether it was acknowledged.
func (w *Writers) try(c *Conn) bool {
	seq := w.seq.Add(1)
	write := Write{Key: int(seq) % Keys, Seq: seq}
	c.timeout = time.Duration(w.limit.Load())
	write.Began = time.Now().UnixNano()
	a, err := c.Ask("PUT", "/v1/settings/"+Setting(write.Key), `{"value":"`+Value(write.Key, seq)+`"}`)
	ended := time.Now().UnixNano()
	if err == nil {
		write.Version, err = CheckSetting(a, write.Key)
	}
	if err == nil {
		write.Ended = ended
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.writes = append(w.writes, write)
	if err != nil {
		w.unknown++
	}
	return err == nil
}

// Recovered waits until a write that began later than after is acknowledged, and fails if that takes longer than within. It lets the
// writers work for one more second, and then returns the acknowledgments from after until now.
func (w *Writers) Recovered(ctx context.Context, after time.Time, within time.Duration) (Span, error) {
	from := after.UnixNano()
	if err := Until(ctx, within, "a write is acknowledged again", func(context.Context) error {
		if w.began(from) {
			return nil
		}
		return errors.New("no write has been acknowledged")
	}); err != nil {
		return Span{}, err
	}
	if err := cadence.Sleep(ctx, time.Second); err != nil {
		return Span{}, err
	}
	return w.Since(after), nil
}

// began reports whether a write that began after the time has been acknowledged.
func (w *Writers) began(after int64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := len(w.writes) - 1; i >= 0 && (w.writes[i].Ended == 0 || w.writes[i].Ended > after); i-- {
		if w.writes[i].Ended != 0 && w.writes[i].Began > after {
			return true
		}
	}
	return false
}

// Since returns the acknowledgments from then until now.
func (w *Writers) Since(then time.Time) Span {
	from := then.UnixNano()
	s := Span{From: from, To: time.Now().UnixNano()}
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := len(w.writes) - 1; i >= 0 && (w.writes[i].Ended == 0 || w.writes[i].Ended > from); i-- {
		o := w.writes[i]
		if o.Ended == 0 {
			continue
		}
		s.Acks = append(s.Acks, o.Ended)
		if o.Began > from && (s.Fresh == 0 || o.Ended < s.Fresh) {
			s.Fresh = o.Ended
		}
	}
	return s
}

// Writes returns all attempts so far, and how many have an unknown outcome.
func (w *Writers) Writes() (all []Write, unknown int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.writes[:len(w.writes):len(w.writes)], w.unknown
}

// Span is a period and the times of the acknowledgments within it, in nanoseconds on a common clock.
type Span struct {
	From, To int64
	Acks     []int64
	Fresh    int64 // the first acknowledgment of a write that began after From; 0: none
}

// Outage returns the time from the span's start to the first acknowledgment of a write that began within it. Earlier writes are
// ignored, because responses that were in flight at the failure do not show recovery.
func (s Span) Outage() time.Duration {
	if s.Fresh == 0 {
		return time.Duration(s.To - s.From)
	}
	return time.Duration(s.Fresh - s.From)
}

// Gap returns the longest period within the span without an acknowledgment.
func (s Span) Gap() time.Duration {
	longest, last := int64(0), s.From
	for _, at := range append(slices.Sorted(slices.Values(s.Acks)), s.To) {
		if at = min(max(at, s.From), s.To); at > last {
			longest, last = max(longest, at-last), at
		}
	}
	return time.Duration(longest)
}
