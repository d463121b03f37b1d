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
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// reachability says whether this door can reach another agent. A door detects a hung or partitioned agent before gossip does, but
// only while a user is waiting for that agent:
//
//	A request waits, and nothing has been received for a quarter of node.fail_after:
//	  probe the agent and, unless it responds promptly, ask a few other agents (witnesses) to probe it
//	No response in the other three quarters, or in up to twice that time if other data arrives:
//	  a witness reaches it        reachedByOther   requests are relayed through the witness
//	  no witness reaches it       unreachable      its sessions move
//	  no witness responded        reachable        gossip has to decide
//
// Data on other connections extends the wait because an overloaded agent may be late with one response, for example when all
// WebSockets of another door reconnect at once. Closing this door's WebSockets would add to that load. The extension is limited
// because even a starved agent sends an occasional byte. The probe is also repeated, because after a partition TCP may delay the
// first one for seconds.
//
// One agent's observation is never enough to move a session, because a move loses the user's work. SWIM probes indirectly in the
// same way (Das, Gupta, Motivala, 2002, 3.1). An agent is reachable again as soon as it responds.
type reachability uint8

const (
	reachable      reachability = iota // as far as is known
	reachedByOther                     // only another agent can reach it
	unreachable
)

// Limits that do not depend on node.fail_after.
const (
	watchInterval = 100 * time.Millisecond
	restInterval  = 250 * time.Millisecond // used while no check can be due sooner; every other tick coincides with other periodic jobs
	checkEvery    = time.Second            // how often the kernel is asked about connections with a waiting request
	askAgain      = 500 * time.Millisecond // initial delay between checks of an unreachable agent
	askAgainMost  = 4 * time.Second        // maximum delay; see askPause
	maxWitnesses  = 4                      // witnesses also start their own check, before their users are affected
	maxReachTime  = time.Minute            // the longest probe that another agent may request
)

// askPause returns the delay before the next check after the given number of consecutive failures. It is also how long a witness
// caches its result. The delay doubles each time. chance, from 0 to 1, adds jitter.
func askPause(misses int, chance float64) time.Duration {
	pause := min(askAgain<<min(max(misses-1, 0), 10), askAgainMost)
	if misses <= 1 {
		return pause
	}
	return pause - time.Duration(chance*float64(pause/2))
}

// patience splits node.fail_after into the silence that triggers a check, the time limit of the check, and the time limit for
// witnesses.
func patience(failAfter time.Duration) (quiet, limit, witness time.Duration) {
	return failAfter / 4, failAfter * 3 / 4, failAfter / 2
}

// peerWatch tracks the agents that do not respond. The zero value is ready to use.
type peerWatch struct {
	mu    sync.Mutex
	nodes map[peer.ID]*watchedPeer // agents that are being checked or are not reachable
	any   atomic.Bool              // nodes is not empty
}

type watchedPeer struct {
	reach  reachability
	via    peer.ID       // with reachedByOther: the agent that can reach it
	asking chan struct{} // closed when the running check ends; nil if none is running
	misses int           // consecutive failed checks
	asked  time.Time     // when the last check ended
	next   time.Time     // when the next check is due
}

// of returns an agent's reachability and the relay to use, if any.
func (v *peerWatch) of(id peer.ID) (reachability, peer.ID) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if w := v.nodes[id]; w != nil {
		return w.reach, w.via
	}
	return reachable, ""
}

// beginInquiry registers a check unless one is running. If do is true, the caller must perform it. ended is closed when the check
// ends.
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

// endInquiry records the result of a check and reports whether the reachability changed.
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

// heard records that an agent has called this door. If the agent was unreachable, it is checked again soon.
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

// due returns the agents that are due for another check.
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

// watchLoop watches the agents that requests are waiting for, until the door closes.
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

// inquireDue starts the checks that are due and returns how long to wait before calling it again.
func (d *Door) inquireDue() time.Duration {
	quiet, _, _ := patience(d.settings().Place.NodeFailAfter)
	now := d.cfg.Now()
	ask, longest := d.peerWatch.due(now), time.Duration(0)
	for id, pool := range d.peers.All() {
		silent := pool.Silence()
		if d.sockets.any(id) { // an open WebSocket counts as a waiting request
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

// inquire starts a reachability check of an agent unless one is running. The returned channel is closed when the check ends.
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

// inquiry performs a reachability check. If the agent is not directly reachable, it aborts the requests and WebSockets that wait
// for it.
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
	if !here && words == nil && ctx.Err() == nil { // the probe failed before any witness was asked
		words = d.witnesses(ctx, id, within)
	}
	s, via := verdict(here, words)
	if d.life.ctx.Err() != nil {
		s = reachable
	}
	if changed := d.peerWatch.endInquiry(id, s, via, d.cfg.Now()); changed {
		d.metrics.countUnreachable(s)
		d.log.Info().Str(logs.Peer, d.nodeName(id)).Str(fieldStanding, s.String()).Msg("the reachability of another agent changed")
	}
	if s == reachable {
		return
	}
	// A stopping agent declines new calls while it finishes its requests. If it then hangs or dies, the next check aborts them.
	if !declined.Load() {
		pool.CutSilent()
	}
	// The WebSockets to this agent are dead. Clients that reconnect are relayed through the witness.
	session.CloseSockets(d.sockets.of(func(node peer.ID) bool { return node == id }), session.CloseServiceRestart)
}

// lateAnswer waits until limit for the result of a probe. It waits up to twice as long while other data from the agent is more
// recent than node.fail_after.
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

// probeResult is a witness's report on whether it can reach the silent agent.
type probeResult struct {
	of      peer.ID
	reaches bool
}

// verdict combines the direct probe's result with the reports of the witnesses.
func verdict(here bool, words []probeResult) (reachability, peer.ID) {
	if here || len(words) == 0 {
		return reachable, ""
	}
	if i := slices.IndexFunc(words, func(w probeResult) bool { return w.reaches }); i >= 0 {
		return reachedByOther, words[i].of
	}
	return unreachable, ""
}

// String returns the name used in logs and metrics.
func (s reachability) String() string {
	switch s {
	case reachedByOther:
		return "unheard"
	case unreachable:
		return "gone"
	}
	return "present"
}

// answers reports whether an agent responds to a probe before ctx is done.
func (d *Door) answers(ctx context.Context, id peer.ID) bool { return d.probe(ctx, id) == nil }

// probe makes an empty call to an agent.
func (d *Door) probe(ctx context.Context, id peer.ID) error {
	return d.control(ctx, id, askPath, askBatch{}, new(answerBatch))
}

// isDeclined reports whether a call failed because the other agent rejected the TLS handshake, announced its shutdown, or closed an
// established connection. Such an agent is stopping, not hung.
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

// witnesses asks a few other agents to probe the agent id with the timeout within. It returns the reports that arrive in time.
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

// othersThan chooses the witnesses for the agent id. A door always chooses the same ones, to reuse connections, and different doors
// choose different ones, to spread the load. If no agent is alive according to gossip, it uses suspected ones, because one late
// response is enough to be suspected.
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

// firstWitnesses returns up to maxWitnesses of the agents. It prefers those with a warm connection and otherwise uses an order
// specific to self.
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

// answerReach serves another door's request to probe an agent as a witness.
func (d *Door) answerReach(q reachRequest) (reachAnswer, error) {
	within := min(time.Duration(q.Within)*time.Millisecond, maxReachTime)
	dir := d.cfg.Directory()
	if q.Node == d.cfg.Self || within <= 0 || dir == nil {
		return reachAnswer{}, errors.New("invalid request to probe an agent")
	}
	if info, known := dir.Nodes[q.Node]; !known || lostNode(info.Status) {
		return reachAnswer{}, nil
	}
	return reachAnswer{Reaches: d.peerProbes.Reaches(q.Node, within, d)}, nil
}
