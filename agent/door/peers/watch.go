package peers

import (
	"context"
	"errors"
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

// Reachability says whether this door can reach another agent. A door detects a hung or partitioned agent before gossip does, but
// only while a user is waiting for that agent:
//
//	A request waits, and nothing has been received for a quarter of node.fail_after:
//	  probe the agent and, unless it responds promptly, ask a few other agents (witnesses) to probe it
//	No response in the other three quarters, or in up to twice that time if other data arrives:
//	  a witness reaches it        Relayed       requests are relayed through the witness
//	  no witness reaches it       Unreachable   new sessions go elsewhere, and its own are held; see Outage
//	  no witness responded        Reachable     its sessions are held until gossip confirms the failure, or longer; see check.excusedAt
//
// Data on other connections extends the wait because an overloaded agent may be late with one response, for example when all
// WebSockets of another door reconnect at once. The extension is limited
// because even a starved agent sends an occasional byte. The probe is also repeated, because after a partition TCP may delay the
// first one for seconds.
//
// One agent's observation is never enough to move a session, because a move loses the user's work. SWIM probes indirectly in the
// same way (Das, Gupta, Motivala, 2002, 3.1). An agent is reachable again as soon as it responds.
type Reachability uint8

// The states of an agent.
const (
	Reachable Reachability = iota // as far as is known
	Relayed                       // only another agent can reach it
	Unreachable
)

// Limits that do not depend on node.fail_after.
const (
	watchInterval = 100 * time.Millisecond
	// restInterval replaces watchInterval while no agent is being checked or is about to need a check, so that an idle door wakes up less
	// often. Every other tick coincides with other periodic jobs, which saves further wake-ups.
	restInterval    = 250 * time.Millisecond
	checkEvery      = time.Second            // how often the kernel is asked about connections with a waiting request
	firstCheckDelay = 500 * time.Millisecond // initial delay between checks of an unreachable agent
	MaxCheckDelay   = 4 * time.Second        // maximum delay; see checkDelay
	probeAgain      = 2 * time.Second        // how often a probe is repeated while it gets no response
	// maxWitnesses is how many other agents are asked to probe a silent agent. Each also starts its own check, before its users are
	// affected.
	maxWitnesses = 4
	maxReachTime = time.Minute // the longest probe that another agent may request
)

// checkDelay returns the delay before the next check after the given number of consecutive failures. It is also how long a witness
// caches its result. The delay doubles each time. chance, from 0 to 1, adds jitter.
func checkDelay(misses int, chance float64) time.Duration {
	pause := min(firstCheckDelay<<min(max(misses-1, 0), 10), MaxCheckDelay)
	if misses <= 1 {
		return pause
	}
	return pause - time.Duration(chance*float64(pause/2))
}

// checkTimeouts splits node.fail_after into the silence that triggers a check, the time limit of the check, and the time limit for
// witnesses.
func checkTimeouts(failAfter time.Duration) (quiet, limit, witness time.Duration) {
	return failAfter / 4, failAfter * 3 / 4, failAfter / 2
}

// peerWatch tracks the agents that do not respond.
type peerWatch struct {
	mu    sync.Mutex
	nodes map[peer.ID]*watchedPeer // agents that are being checked or are not reachable
	any   atomic.Bool              // nodes is not empty

	absences map[peer.ID]time.Duration // see Set.Absence
}

type watchedPeer struct {
	outage
	checking chan struct{} // closed when the running check ends; nil if none is running
	misses   int           // consecutive failed checks
	began    time.Time     // when the last check began
	checked  time.Time     // when it ended
	next     time.Time     // when the next check is due
}

// Reach returns an agent's reachability and the relay to use, if any.
func (v *peerWatch) Reach(id peer.ID) (Reachability, peer.ID) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if w := v.nodes[id]; w != nil {
		return w.Reach, w.via
	}
	return Reachable, ""
}

// Watching reports whether any agent is being checked or is not directly reachable.
func (v *peerWatch) Watching() bool { return v.any.Load() }

// IsLost reports whether a node was removed, was declared lost by gossip, or is unreachable for both this door and a witness. That is
// enough to avoid the node, but not to move its sessions; see Expired.
func (ps *Set) IsLost(dir *Directory, node peer.ID) bool {
	info, known := dir.Nodes[node]
	if !known || Gone(info.Status) {
		return true
	}
	s, _ := ps.Reach(node)
	return s == Unreachable
}

// beginCheck registers a check unless one is running. If do is true, the caller must perform it. ended is closed when the check
// ends.
func (v *peerWatch) beginCheck(id peer.ID) (ended chan struct{}, do bool) {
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
	if w.checking != nil {
		return w.checking, false
	}
	w.checking = make(chan struct{})
	return w.checking, true
}

// endCheck records the state after a check that began at began, and reports whether the reachability changed.
func (v *peerWatch) endCheck(id peer.ID, o outage, began, now time.Time) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	w := v.nodes[id]
	changed := w.Reach != o.Reach
	close(w.checking)
	if !o.exists() {
		delete(v.nodes, id)
		v.any.Store(len(v.nodes) > 0)
		return changed
	}
	if d, known := v.absences[id]; known && o.Reach == Unreachable {
		v.absences[id] = max(d, o.forRequests())
	}
	misses := w.misses + 1
	*w = watchedPeer{outage: o, misses: misses, began: began, checked: now, next: now.Add(checkDelay(misses, rand.Float64()))}
	return changed
}

// state returns a copy of what is known about an agent.
func (v *peerWatch) state(id peer.ID) watchedPeer {
	v.mu.Lock()
	defer v.mu.Unlock()
	if w := v.nodes[id]; w != nil {
		return *w
	}
	return watchedPeer{}
}

// Heard records that an agent has called this door. If the agent was unreachable, it is checked again soon.
func (v *peerWatch) Heard(id peer.ID) {
	if !v.any.Load() {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if w := v.nodes[id]; w != nil {
		w.misses, w.next = 0, w.checked.Add(firstCheckDelay)
	}
}

// due returns the agents that are due for another check. It leaves out those whose failure gossip has confirmed, because gossip also
// reports their return.
func (v *peerWatch) due(dir *Directory, now time.Time) []peer.ID {
	v.mu.Lock()
	defer v.mu.Unlock()
	var out []peer.ID
	for id, w := range v.nodes {
		if w.checking == nil && !now.Before(w.next) && (w.Reach != Unreachable || !dir.failed(id)) {
			out = append(out, id)
		}
	}
	return out
}

// Watch watches the agents that requests are waiting for, until the door closes.
func (ps *Set) Watch() {
	look, check := cadence.Next(watchInterval), cadence.Next(checkEvery)
	for {
		select {
		case <-ps.ctx.Done():
			return
		case <-look:
			interval := ps.startDueChecks()
			ps.stalls.tick(ps.cfg.Now(), interval)
			look = cadence.Next(interval)
		case <-check:
			for _, pool := range ps.All() {
				pool.CheckSilent()
			}
			check = cadence.Next(checkEvery)
		}
	}
}

// startDueChecks starts the checks that are due and returns how long to wait before calling it again.
func (ps *Set) startDueChecks() time.Duration {
	quiet, _, _ := checkTimeouts(ps.cfg.FailAfter())
	now, dir := ps.cfg.Now(), ps.cfg.Directory()
	ask, longest := ps.due(dir, now), time.Duration(0)
	for id, pool := range ps.All() {
		silent := ps.silence(id, pool, now)
		// A response that has begun may pause for any length of time, so such a pause triggers a check only if gossip considers the
		// agent failed.
		if silent >= quiet || dir.failed(id) && now.Sub(pool.Heard()) >= quiet && pool.Busy() {
			ask = append(ask, id)
		}
		longest = max(longest, silent)
	}
	for _, id := range ask {
		ps.Check(id)
	}
	if ps.Watching() || longest+restInterval > quiet {
		return watchInterval
	}
	return restInterval
}

// silence returns how long users have been waiting for an agent without any sign of life.
func (ps *Set) silence(id peer.ID, pool *upstream.Pool, now time.Time) time.Duration {
	if ps.cfg.HasWebSockets(id) { // an open WebSocket counts as a waiting request
		return max(pool.Silence(), now.Sub(pool.Heard()))
	}
	return pool.Silence()
}

// Check starts a reachability check of an agent unless one is running. The returned channel is closed when the check ends.
func (ps *Set) Check(id peer.ID) <-chan struct{} {
	ended, do := ps.beginCheck(id)
	if do && !ps.cfg.Go(func() { ps.runCheck(id) }) {
		ps.endCheck(id, outage{}, time.Time{}, time.Time{})
	}
	return ended
}

// runCheck performs a reachability check, and aborts the requests and WebSockets that have waited long enough for the agent.
func (ps *Set) runCheck(id peer.ID) {
	last, pool := ps.state(id), ps.To(id)
	// Space the checks out. Waiting requests trigger one check after another, and a probe can fail at once.
	if last.exists() {
		select {
		case <-time.After(last.began.Add(firstCheckDelay).Sub(ps.cfg.Now())):
		case <-ps.ctx.Done():
		}
	}
	c := check{began: ps.cfg.Now(), failAfter: ps.cfg.FailAfter()}
	// An agent with only idle WebSockets may have been healthy until just now, so at most firstCheckDelay of that silence counts.
	c.waited = min(ps.silence(id, pool, c.began), max(pool.Silence(), firstCheckDelay))
	c.responded, c.reports, c.err = ps.examine(id, pool, c.began)
	c.ended, c.heard = ps.cfg.Now(), pool.Heard()
	// In a long check, an early stall does not matter, because later probes had their full time.
	c.stalled = ps.stalls.since(later(c.began, c.ended.Add(-2*probeAgain)), c.ended)
	dir := ps.cfg.Directory()
	if dir.failed(id) {
		c.failed, c.failedSince = true, c.ended.Add(-ps.cfg.Wall().Sub(dir.Nodes[id].Since))
	}
	c.hasWitness = dir != nil && dir.expectsWitness(ps.cfg.Self, id, ps.cfg.Wall())
	o := last.after(c)
	if ps.ctx.Err() != nil || dir != nil && dir.Departed(id) {
		o = outage{}
	}
	if changed := ps.endCheck(id, o, c.began, c.ended); changed {
		ps.cfg.OnChange(o.Reach)
		ps.cfg.Log.Info().Str(logs.Peer, dir.NodeName(id)).Str("standing", o.Reach.String()).
			Msg("the reachability of another agent changed")
	}
	switch {
	case c.responded || c.stalled:
	case o.Reach == Reachable:
		// If this door is cut off, no witness responds, and gossip can take minutes. A new user has no work to lose, so requests that
		// another node could serve are aborted after peerDial, as a dial would be.
		if pool.Silence() >= peerDial {
			pool.CutMovable()
		}
	default:
		// Abort the requests that wait for the agent, unless it has declined the probe: it is then stopping and still finishing its
		// requests. If it hangs or dies meanwhile, the next check aborts them.
		if !isDeclined(c.err) {
			pool.CutMovable()
			pool.CutSilent(upstream.Outage{For: o.forRequests(), Begun: c.failed && o.Reach == Unreachable, Detour: o.Reach == Relayed})
		}
		ps.cfg.OnOutage(id, o.Outage)
	}
}

// examine probes an agent and, unless the agent responds promptly, asks other agents to probe it too. It returns whether the agent
// responded to this door, and the other agents' reports. err is the error of this door's probe, or nil if that probe has succeeded or is
// still running.
func (ps *Set) examine(id peer.ID, pool *upstream.Pool, began time.Time) (responded bool, reports []probeResult, err error) {
	_, limit, within := checkTimeouts(ps.cfg.FailAfter())
	ctx, cancel := context.WithTimeout(ps.ctx, 2*limit)
	defer cancel()
	answered, failure := make(chan bool, 2), make(chan error, 1)
	go func() {
		err := ps.probe(ctx, id)
		failure <- err
		answered <- err == nil
	}()
	again := time.AfterFunc(limit, func() {
		if pool.Heard().After(began) && ps.responds(ctx, id) {
			answered <- true
		}
	})
	defer again.Stop()
	select {
	case responded = <-answered:
	case <-time.After(limit - within):
		reports = ps.witnesses(ctx, id, within)
		responded = ps.awaitProbe(answered, began, limit, pool.Heard)
	}
	if !responded && reports == nil && ctx.Err() == nil { // the probe failed before any witness was asked
		reports = ps.witnesses(ctx, id, within)
	}
	select {
	case err = <-failure:
		responded = responded || err == nil // the response may have arrived while the witnesses were being asked
	default:
	}
	return responded, reports, err
}

// awaitProbe waits until limit for the result of a probe. It waits up to twice as long while other data from the agent is more
// recent than node.fail_after.
func (ps *Set) awaitProbe(answered <-chan bool, began time.Time, limit time.Duration, heard func() time.Time) bool {
	for {
		by := began.Add(limit)
		if h := heard(); h.After(began) {
			by = h.Add(ps.cfg.FailAfter())
		}
		if last := began.Add(2 * limit); by.After(last) {
			by = last
		}
		left := by.Sub(ps.cfg.Now())
		if left <= 0 {
			return false
		}
		select {
		case responded := <-answered:
			return responded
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
func verdict(responded bool, reports []probeResult) (Reachability, peer.ID) {
	if responded || len(reports) == 0 {
		return Reachable, ""
	}
	if i := slices.IndexFunc(reports, func(w probeResult) bool { return w.reaches }); i >= 0 {
		return Relayed, reports[i].of
	}
	return Unreachable, ""
}

// String returns the name used in logs and metrics.
func (s Reachability) String() string {
	switch s {
	case Relayed:
		return "unheard"
	case Unreachable:
		return "gone"
	}
	return "present"
}

// responds reports whether an agent responds to a probe before ctx is done.
func (ps *Set) responds(ctx context.Context, id peer.ID) bool { return ps.probe(ctx, id) == nil }

// probe makes an empty call to an agent. It avoids the trunk, because a dead trunk may be the reason for the silence.
//
// While the call waits, it is repeated on other connections. TCP doubles its pauses after a loss, so the first call may stay unanswered
// for many seconds after the agent has returned.
func (ps *Set) probe(ctx context.Context, id peer.ID) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	call := func() error {
		return ps.call(ctx, id, upstream.Request{Target: QueryPath, Probe: true}, struct{}{}, new(struct{}))
	}
	first, answered := make(chan error, 1), make(chan struct{})
	answer := sync.OnceFunc(func() { close(answered) })
	go func() { first <- call() }()
	for again := time.Tick(probeAgain); ; {
		select {
		case err := <-first:
			return err
		case <-answered:
			return nil
		case <-again:
			go func() {
				if call() == nil {
					answer()
				}
			}()
		}
	}
}

// isDeclined reports whether a call failed because the other agent rejected the TLS handshake, announced its shutdown, or closed an
// established connection. Such an agent is stopping, not hung.
func isDeclined(err error) bool {
	return transport.IsAlert(err) || errors.Is(err, ErrAgentStopping) || errors.Is(err, upstream.ErrNoAnswer)
}
