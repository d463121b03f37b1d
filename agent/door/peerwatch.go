package door

import (
	"cmp"
	"context"
	"errors"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// A door finds out about an agent that hangs or is cut off before gossip does, and
// only if a user waits for it (see sendWarmingRequest):
//
//	somebody waits, and nothing was heard for a quarter of node.fail_after
//	  -> the agent is asked; and, if it does not answer at once, a few others whether
//	     they reach it
//	no answer in the other three quarters, or in up to twice that while something else comes:
//	  another agent reaches it      reachedByOther  requests go through that one
//	  another one does not either   unreachable     its sessions move
//	nobody could be asked           reachable       gossip has to decide
//
// What an agent sends on other connections earns it that time because it may be late with one
// answer while it has its hands full: with the WebSockets of another door that come all at once,
// say. To end ours over that would make more of them. But one that is starved sends a byte now and
// then, too. It is asked a second time: after a cut, TCP may hold the first question back for seconds.
//
// One agent's word is never enough to move a session, for that loses the user's work
// (SWIM asks in the same way before it suspects: Das, Gupta, Motivala, 2002, 3.1). Once
// the agent answers again, it is reachable.
type reachability uint8

const (
	reachable      reachability = iota // as far as is known
	reachedByOther                     // by another agent, but not by this one
	unreachable
)

// Times that do not follow from node.fail_after.
const (
	watchInterval = 100 * time.Millisecond
	restInterval  = 250 * time.Millisecond // while no inquiry can be due sooner; every other one ends with other chores
	checkEvery    = time.Second            // the connections on which a request waits, by the kernel
	askAgain      = 500 * time.Millisecond // an agent that is not reachable, after the first inquiry
	askAgainMost  = 4 * time.Second        // and after many; see askPause
	maxWitnesses  = 4                      // who then begin to look themselves, before users come to them
	maxReachTime  = time.Minute            // that another agent may ask for
)

// askPause is how long an agent is left alone that has not answered so many inquiries in a row, and for how long what
// was found out counts for others: twice as long each time. Chance, 0 to 1, keeps doors out of step.
func askPause(misses int, chance float64) time.Duration {
	pause := min(askAgain<<min(max(misses-1, 0), 10), askAgainMost)
	if misses <= 1 {
		return pause
	}
	return pause - time.Duration(chance*float64(pause/2))
}

// patience is how long an agent may be silent until it is asked, and until it is given
// up after that, and what another agent has for finding out.
func patience(failAfter time.Duration) (quiet, limit, witness time.Duration) {
	return failAfter / 4, failAfter * 3 / 4, failAfter / 2
}

// peerWatch is what a door knows of agents that do not answer. Its zero value is ready.
type peerWatch struct {
	mu    sync.Mutex
	nodes map[peer.ID]*watchedPeer // those that are asked, or not reachable
	any   atomic.Bool              // whether there are such
}

type watchedPeer struct {
	reach  reachability
	via    peer.ID       // with reachedByOther: who that is
	asking chan struct{} // closed when the inquiry under way ends; nil: none is
	misses int           // inquiries in a row that it did not answer
	asked  time.Time     // when the last one ended
	next   time.Time     // when another one is due
}

// of is how an agent can be reached, and through whom.
func (v *peerWatch) of(id peer.ID) (reachability, peer.ID) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if w := v.nodes[id]; w != nil {
		return w.reach, w.via
	}
	return reachable, ""
}

// beginInquiry starts an inquiry: do is true for the caller that has to carry it out. ended is
// closed at its end.
func (v *peerWatch) beginInquiry(id peer.ID) (ended chan struct{}, do bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	w := v.nodes[id]
	if w == nil {
		w = new(watchedPeer)
		if v.nodes == nil {
			v.nodes = map[peer.ID]*watchedPeer{}
		}
		v.nodes[id] = w
		v.any.Store(true)
	}
	if w.asking != nil {
		return w.asking, false
	}
	w.asking = make(chan struct{})
	return w.asking, true
}

// endInquiry notes what an inquiry found; it reports whether that is new.
func (v *peerWatch) endInquiry(id peer.ID, s reachability, via peer.ID, now time.Time) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	w := v.nodes[id]
	changed := w.reach != s
	close(w.asking)
	if s == reachable {
		delete(v.nodes, id)
		v.any.Store(len(v.nodes) > 0)
		return changed
	}
	misses := w.misses + 1
	*w = watchedPeer{reach: s, via: via, misses: misses, asked: now, next: now.Add(askPause(misses, rand.Float64()))}
	return changed
}

// heard notes that an agent has called this door: if it was not reachable, it is asked again soon.
func (v *peerWatch) heard(id peer.ID) {
	if !v.any.Load() {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if w := v.nodes[id]; w != nil {
		w.misses, w.next = 0, w.asked.Add(askAgain)
	}
}

// due are the agents that are not reachable and shall be asked again.
func (v *peerWatch) due(now time.Time) []peer.ID {
	v.mu.Lock()
	defer v.mu.Unlock()
	var out []peer.ID
	for id, w := range v.nodes {
		if w.asking == nil && !now.Before(w.next) {
			out = append(out, id)
		}
	}
	return out
}

// watchLoop looks after the agents that somebody waits for, until the door closes.
func (d *Door) watchLoop() {
	look, check := cadence.Next(watchInterval), cadence.Next(checkEvery)
	for {
		select {
		case <-d.life.ctx.Done():
			return
		case <-look:
			look = cadence.Next(d.inquireDue())
		case <-check:
			for _, pool := range d.peers.All() {
				pool.CheckSilent()
			}
			check = cadence.Next(checkEvery)
		}
	}
}

// inquireDue begins the inquiries that are due, and says how soon another one can be.
func (d *Door) inquireDue() time.Duration {
	quiet, _, _ := patience(d.settings().Place.NodeFailAfter)
	now := d.cfg.Now()
	ask, longest := d.peerWatch.due(now), time.Duration(0)
	for id, pool := range d.peers.All() {
		silent := pool.Silence()
		if d.sockets.any(id) { // a WebSocket waits all the time
			silent = max(silent, now.Sub(pool.Heard()))
		}
		if silent >= quiet {
			ask = append(ask, id)
		}
		longest = max(longest, silent)
	}
	for _, id := range ask {
		d.inquire(id)
	}
	if d.peerWatch.any.Load() || longest+restInterval > quiet {
		return watchInterval
	}
	return restInterval
}

// inquire has an agent asked whether it is there, unless it is being asked. The
// channel is closed when that is known.
func (d *Door) inquire(id peer.ID) <-chan struct{} {
	ended, do := d.peerWatch.beginInquiry(id)
	if do {
		d.life.spawns.Lock()
		defer d.life.spawns.Unlock()
		if d.life.closing {
			d.peerWatch.endInquiry(id, reachable, "", d.cfg.Now())
			return ended
		}
		d.life.asks.Go(func() { d.inquiry(id) })
	}
	return ended
}

// inquiry asks an agent and, if it does not answer at once, others; and acts.
func (d *Door) inquiry(id peer.ID) {
	_, limit, within := patience(d.settings().Place.NodeFailAfter)
	began, pool := d.cfg.Now(), d.peers.To(id)
	ctx, cancel := context.WithTimeout(d.life.ctx, 2*limit)
	defer cancel()
	answered := make(chan bool, 2)
	var declined atomic.Bool
	go func() {
		err := d.probe(ctx, id)
		declined.Store(isDeclined(err))
		answered <- err == nil
	}()
	again := time.AfterFunc(limit, func() {
		if pool.Heard().After(began) && d.answers(ctx, id) {
			answered <- true
		}
	})
	defer again.Stop()
	var here bool
	var words []probeResult
	select {
	case here = <-answered:
	case <-time.After(limit - within):
		words = d.witnesses(ctx, id, within)
		here = d.lateAnswer(answered, began, limit, pool.Heard)
	}
	if !here && words == nil && ctx.Err() == nil { // it refused before anybody else was asked
		words = d.witnesses(ctx, id, within)
	}
	s, via := verdict(here, words)
	if d.life.ctx.Err() != nil {
		s = reachable
	}
	if changed := d.peerWatch.endInquiry(id, s, via, d.cfg.Now()); changed {
		d.metrics.countUnreachable(s)
		d.log.Info().Str(logs.Peer, d.nodeName(id)).Str(fieldStanding, s.String()).Msg("another agent stands differently")
	}
	if s == reachable {
		return
	}
	// An agent that stops declines new calls while it finishes the requests that it has. If it hangs or dies after all,
	// the next inquiry cuts them.
	if !declined.Load() {
		pool.CutSilent()
	}
	// Nothing comes through these; whoever opens another one gets it by way of the witness.
	closeSockets(d.sockets.of(func(node peer.ID) bool { return node == id }), closeServiceRestart)
}

// lateAnswer waits for the answer to a question: for limit, and for up to as long again while
// something else was heard less than node.fail_after ago.
func (d *Door) lateAnswer(answered <-chan bool, began time.Time, limit time.Duration, heard func() time.Time) bool {
	for {
		by := began.Add(limit)
		if h := heard(); h.After(began) {
			by = h.Add(d.settings().Place.NodeFailAfter)
		}
		if last := began.Add(2 * limit); by.After(last) {
			by = last
		}
		left := by.Sub(d.cfg.Now())
		if left <= 0 {
			return false
		}
		select {
		case here := <-answered:
			return here
		case <-time.After(left):
		}
	}
}

// probeResult is whether another agent reaches the one that does not answer.
type probeResult struct {
	of      peer.ID
	reaches bool
}

// verdict decides from an agent's own answer and from the others' words.
func verdict(here bool, words []probeResult) (reachability, peer.ID) {
	if here || len(words) == 0 {
		return reachable, ""
	}
	if i := slices.IndexFunc(words, func(w probeResult) bool { return w.reaches }); i >= 0 {
		return reachedByOther, words[i].of
	}
	return unreachable, ""
}

// String is the word that log, metrics and DESIGN.md have for it.
func (s reachability) String() string {
	switch s {
	case reachedByOther:
		return "unheard"
	case unreachable:
		return "gone"
	}
	return "present"
}

// answers reports whether an agent answers while ctx lasts.
func (d *Door) answers(ctx context.Context, id peer.ID) bool { return d.probe(ctx, id) == nil }

// probe makes an empty call to an agent.
func (d *Door) probe(ctx context.Context, id peer.ID) error {
	return d.control(ctx, id, askPath, askBatch{}, new(answerBatch))
}

// isDeclined reports whether a call failed because the other agent rejected the TLS handshake, said farewell, or closed
// an established connection. An agent does that while it stops, and it does not hang.
func isDeclined(err error) bool {
	return transport.IsAlert(err) || errors.Is(err, errAgentStopping) || errors.Is(err, upstream.ErrNoAnswer)
}

type reachRequest struct {
	Node   peer.ID `json:"node"`
	Within int64   `json:"within_ms"`
}

type reachAnswer struct {
	Reaches bool `json:"reaches"`
}

// witnesses asks a few other agents whether they reach one, which they have time
// within for; it returns the words of those that answered while ctx lasts.
func (d *Door) witnesses(ctx context.Context, id peer.ID, within time.Duration) []probeResult {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), within+watchInterval)
	defer cancel()
	asked := d.othersThan(id)
	got := make(chan *probeResult, len(asked))
	for _, other := range asked {
		go func() {
			var a reachAnswer
			if err := d.control(ctx, other, reachPath, reachRequest{id, within.Milliseconds()}, &a); err != nil {
				got <- nil
				return
			}
			got <- &probeResult{other, a.Reaches}
		}()
	}
	var words []probeResult
	for range asked {
		if w := <-got; w != nil {
			words = append(words, *w)
		}
	}
	return words
}

// othersThan are a few living agents but that one, and this one. They are the same for all requests to it, so that
// connections are shared, and others for each door, so that not all doors ask the same. Those that gossip suspects
// are better than none: one late answer is enough for that.
func (d *Door) othersThan(id peer.ID) []peer.ID {
	dir := d.cfg.Directory()
	if dir == nil {
		return nil
	}
	by := map[peer.Status][]peer.ID{}
	for other, n := range dir.Nodes {
		if s, _ := d.peerWatch.of(other); s == reachable && other != id && other != d.cfg.Self {
			by[n.Status] = append(by[n.Status], other)
		}
	}
	out := by[peer.StatusAlive]
	if len(out) == 0 {
		out = by[peer.StatusSuspect]
	}
	return firstWitnesses(d.cfg.Self, out, warmNodes(d.cfg.Self, dir))
}

// firstWitnesses are those whom a door asks: agents to which it keeps a connection before others,
// and else in an order of its own.
func firstWitnesses(self peer.ID, of []peer.ID, warm map[peer.ID]bool) []peer.ID {
	rank := func(id peer.ID) (r uint64) {
		h := fnv.New64a()
		_, _ = h.Write([]byte(self + id)) // never fails
		r = h.Sum64() >> 1
		if !warm[id] {
			r |= 1 << 63
		}
		return r
	}
	slices.SortFunc(of, func(a, b peer.ID) int { return cmp.Compare(rank(a), rank(b)) })
	return of[:min(len(of), maxWitnesses)]
}

// answerReach is a witness's side: it asks the agent itself.
func (d *Door) answerReach(q reachRequest) (reachAnswer, error) {
	within := min(time.Duration(q.Within)*time.Millisecond, maxReachTime)
	dir := d.cfg.Directory()
	if q.Node == d.cfg.Self || within <= 0 || dir == nil {
		return reachAnswer{}, errors.New("question for an agent is malformed")
	}
	if info, known := dir.Nodes[q.Node]; !known || lostNode(info.Status) {
		return reachAnswer{}, nil
	}
	return reachAnswer{Reaches: d.peerProbes.Reaches(q.Node, within, d)}, nil
}
