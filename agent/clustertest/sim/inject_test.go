package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/transport/memnet"
)

// injector injects network faults. They may overlap: each adds its own cuts and delays, and removes only those.
type injector struct {
	net   *memnet.Net
	hosts []*memnet.Host

	mu   sync.Mutex
	rng  *rand.Rand
	cuts map[link]int
	late map[link][]*delayRule
}

// link is a directed link between two hosts, by index.
type link struct{ from, to int }

// delayRule delays a percentage of segments by a random duration.
type delayRule struct {
	percent int
	by      func(*rand.Rand) time.Duration
}

func newInjector(net *memnet.Net, hosts []*memnet.Host, rng *rand.Rand) *injector {
	return &injector{net: net, hosts: hosts, rng: rng, cuts: map[link]int{}, late: map[link][]*delayRule{}}
}

// cut cuts the links until heal is called.
func (j *injector) cut(ways ...link) (heal func()) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, w := range ways {
		if j.cuts[w]++; j.cuts[w] == 1 {
			j.net.CutOneWay(j.hosts[w.from], j.hosts[w.to])
		}
	}
	return func() {
		j.mu.Lock()
		defer j.mu.Unlock()
		for _, w := range ways {
			if j.cuts[w]--; j.cuts[w] == 0 {
				j.net.HealOneWay(j.hosts[w.from], j.hosts[w.to])
			}
		}
	}
}

// delay delays the links until heal is called.
func (j *injector) delay(by delayRule, ways ...link) (heal func()) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, w := range ways {
		j.late[w] = append(j.late[w], &by)
		j.applyDelays(w)
	}
	return func() {
		j.mu.Lock()
		defer j.mu.Unlock()
		for _, w := range ways {
			j.late[w] = slices.DeleteFunc(j.late[w], func(l *delayRule) bool { return l == &by })
			j.applyDelays(w)
		}
	}
}

// applyDelays applies a link's combined delays to the network. The caller holds mu.
func (j *injector) applyDelays(w link) {
	all := slices.Clone(j.late[w])
	if len(all) == 0 {
		j.net.SetLate(j.hosts[w.from], j.hosts[w.to], nil)
		return
	}
	rng, mu := rand.New(rand.NewPCG(j.rng.Uint64(), j.rng.Uint64())), new(sync.Mutex)
	j.net.SetLate(j.hosts[w.from], j.hosts[w.to], func() (d time.Duration) {
		mu.Lock()
		defer mu.Unlock()
		for _, l := range all {
			if rng.IntN(100) < l.percent {
				d += l.by(rng)
			}
		}
		return d
	})
}

// packetLoss delays segments by their retransmission time, which doubles whenever the retransmission is lost too.
func packetLoss(percent int) delayRule {
	return delayRule{percent, func(r *rand.Rand) time.Duration {
		d := 200 * time.Millisecond
		for again := d; r.IntN(100) < percent; d += again {
			again *= 2
		}
		return d
	}}
}

func upTo(ms int) delayRule {
	return delayRule{100, func(r *rand.Rand) time.Duration {
		return time.Duration(r.Int64N(int64(ms)*int64(time.Millisecond) + 1))
	}}
}

// pairs returns the links from every host that matches from to every host that matches to.
func (j *injector) pairs(from, to func(int) bool) (out []link) {
	for a := range j.hosts {
		for b := range j.hosts {
			if a != b && from(a) && to(b) {
				out = append(out, link{a, b})
			}
		}
	}
	return out
}

func all(int) bool { return true }

func only(i int) func(int) bool { return func(k int) bool { return k == i } }

// around returns the links from and to a host.
func (j *injector) around(i int) []link {
	return append(j.pairs(only(i), all), j.pairs(all, only(i))...)
}

// network injects s if it is a network fault, and returns a function that heals it.
func (j *injector) network(s fault, who []int) (heal func(), ours bool) {
	switch s.what {
	case "cut":
		return j.cut(link{who[0], who[1]}, link{who[1], who[0]}), true
	case "cut-one-way":
		return j.cut(link{who[0], who[1]}), true
	case "isolate":
		return j.cut(j.around(who[0])...), true
	case "mute":
		return j.cut(j.pairs(only(who[0]), all)...), true
	case "deaf":
		return j.cut(j.pairs(all, only(who[0]))...), true
	case "split":
		here := func(i int) bool { return s.size>>i&1 == 1 }
		there := func(i int) bool { return !here(i) }
		return j.cut(append(j.pairs(here, there), j.pairs(there, here)...)...), true
	case "bridge": // who[1] is cut off from all nodes except who[2], which still reaches every node
		far := only(who[1])
		near := func(i int) bool { return i != who[1] && i != who[2] }
		return j.cut(append(j.pairs(far, near), j.pairs(near, far)...)...), true
	case "loss":
		return j.delay(packetLoss(s.size), j.pairs(all, all)...), true
	case "jitter":
		return j.delay(upTo(s.size), j.pairs(all, all)...), true
	case "slow-link":
		return j.delay(upTo(s.size), link{who[0], who[1]}, link{who[1], who[0]}), true
	case "break":
		j.net.Break(j.hosts[who[0]], j.hosts[who[1]])
		return func() {}, true
	}
	return nil, false
}

// flap repeatedly isolates a host and reconnects it.
func (j *injector) flap(ctx context.Context, s fault, host int) {
	for end := time.Now().Add(s.lasts); time.Now().Before(end) && ctx.Err() == nil; {
		heal := j.cut(j.around(host)...)
		pause(ctx, time.Duration(s.size)*time.Millisecond)
		heal()
		pause(ctx, time.Duration(s.size)*time.Millisecond)
	}
}

// reapplyCuts reapplies the active cuts after other code has healed a host.
func (j *injector) reapplyCuts() {
	j.mu.Lock()
	defer j.mu.Unlock()
	for w, n := range j.cuts {
		if n > 0 {
			j.net.CutOneWay(j.hosts[w.from], j.hosts[w.to])
		}
	}
}

// injectFault injects one fault at its time, and heals it after its duration or when ctx ends.
func (r *raftRun) injectFault(ctx context.Context, s fault) {
	if !pause(ctx, time.Until(r.began.Add(s.at))) {
		return
	}
	who := resolve(s, len(r.nodes), r.leader())
	r.log("%v (%v)", s, who)
	r.countFault(s.what)
	if heal, ok := r.inject.network(s, who); ok {
		pause(ctx, s.lasts)
		heal()
		r.log("%s is over", s.what)
		return
	}
	n := r.nodes[0]
	if len(who) > 0 {
		n = r.nodes[who[0]]
	}
	switch s.what {
	case "flap":
		r.inject.flap(ctx, s, who[0])
	case "clock":
		n.ahead.Store(int64(time.Duration(s.size) * time.Millisecond))
		pause(ctx, s.lasts)
		n.ahead.Store(0)
	case "snapshot":
		if l := n.live.Load(); l != nil {
			_ = l.store.Snapshot() // a failure is acceptable
		}
	case "move", "demote", "remove", "reborn":
		r.change(ctx, s, who)
	default:
		r.injectNodeFault(ctx, s, n)
	}
	r.log("%s is over", s.what)
}

// resolve replaces the placeholder leader in s.nodes with an actual node, allowing for a leader that is already in the list.
func resolve(s fault, n, lead int) []int {
	who := slices.Clone(s.nodes)
	i := slices.Index(who, leader)
	if i < 0 {
		return who
	}
	lead = max(lead, 0)
	for k, other := range who {
		if other != lead {
			continue
		}
		for free := range n {
			if free != lead && !slices.Contains(who, free) {
				who[k] = free
			}
		}
	}
	who[i] = lead
	return who
}

// injectNodeFault injects a fault of a process, a machine or a disk.
func (r *raftRun) injectNodeFault(ctx context.Context, s fault, n *node) {
	switch s.what {
	case "kill":
		r.down(ctx, n, s.lasts, func() { n.crash(false) })
	case "restart":
		r.down(ctx, n, s.lasts, n.stop)
	case "power":
		r.powerCut(ctx, s.lasts, n)
	case "power-all":
		r.powerCut(ctx, s.lasts, r.nodes...)
	case "crash-loop":
		for range s.size {
			if i := r.leader(); i >= 0 {
				r.down(ctx, r.nodes[i], 200*time.Millisecond, func() { r.nodes[i].crash(false) })
			}
			if !pause(ctx, time.Second) {
				return
			}
		}
	case "slow-disk":
		n.setDisk(time.Duration(s.size)*time.Millisecond, false)
		pause(ctx, s.lasts)
		n.setDisk(diskTakes, false)
	case "hung-disk":
		n.breakDisk(hangs, false)
		pause(ctx, hangs)
		n.setDisk(diskTakes, false)
	case "failed-sync":
		n.breakDisk(diskTakes, true)
	default:
		r.fail("there is no fault %s", s.what)
	}
}

// setDisk sets how the node's disk behaves now.
func (n *node) setDisk(takes time.Duration, fails bool) {
	n.restartMu.lock()
	defer n.restartMu.unlock()
	n.disk.set(takes, fails)
}

// breakDisk injects a disk fault that the running process must not survive.
func (n *node) breakDisk(takes time.Duration, fails bool) {
	n.restartMu.lock()
	defer n.restartMu.unlock()
	if l := n.live.Load(); l != nil {
		l.doomed.Store(true)
		l.disk.set(takes, fails)
	}
}

// down calls end to stop or crash a node, and starts the node again after the duration lasts.
func (r *raftRun) down(ctx context.Context, n *node, lasts time.Duration, end func()) {
	n.restartMu.lock()
	end()
	n.restartMu.unlock()
	pause(ctx, lasts)
	r.up(n)
}

func (r *raftRun) up(n *node) {
	n.restartMu.lock()
	defer n.restartMu.unlock()
	if n.live.Load() != nil || r.closing.Load() {
		return
	}
	if err := n.start(); err != nil {
		r.fail("%s does not start: %v", n.name, err)
	}
}

// powerCut cuts the machines' power. Their peers receive no connection resets.
func (r *raftRun) powerCut(ctx context.Context, lasts time.Duration, nodes ...*node) {
	var heals []func()
	for _, n := range nodes {
		heals = append(heals, r.inject.cut(r.inject.around(slices.Index(r.nodes, n))...))
		n.restartMu.lock()
		n.crash(true)
		n.restartMu.unlock()
	}
	pause(ctx, lasts)
	for i, n := range nodes {
		heals[i]()
		r.up(n)
	}
}

// change injects a membership fault. Only one runs at a time.
func (r *raftRun) change(ctx context.Context, s fault, who []int) {
	n := r.nodes[who[0]]
	if s.what == "move" {
		if l := r.leading(); l != nil {
			err := l.store.Handover(ctx, r.nodes[who[1]].id)
			r.log("move: %v", err)
		}
		return
	}
	if !r.members.TryLock() {
		return
	}
	defer r.members.Unlock()
	l := r.leading()
	if l == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if l.n == n { // as in the autopilot, a leader hands over before it leaves
		other := r.nodes[(slices.Index(r.nodes, n)+1)%len(r.nodes)]
		if err := l.store.Handover(ctx, other.id); err != nil {
			r.log("%s: %v", s.what, err)
			return
		}
		if l = r.leading(); l == nil || l.n == n {
			return
		}
	}
	away := l.store.Remove
	if s.what == "demote" {
		away = l.store.Demote
	}
	if err := away(ctx, n.id); err != nil || l.dead.Load() {
		r.log("%s: %v", s.what, err)
		return
	}
	if s.what == "reborn" {
		r.down(ctx, n, s.lasts, func() {
			n.crash(true)
			n.disk = newDisk(r.diskRandom())
			n.disk.lazy = r.lazy
		})
	} else {
		pause(ctx, s.lasts)
	}
	_ = r.vote(ctx, n) // on failure, the final healing promotes it
}

// vote makes a node a voter, and retries at each new leader.
func (r *raftRun) vote(ctx context.Context, n *node) error {
	for {
		err := consensus.ErrNoQuorum
		if l := r.leading(); l != nil {
			if err = l.store.AddVoter(ctx, n.id); err == nil {
				return nil
			}
		}
		if !pause(ctx, 200*time.Millisecond) {
			return err
		}
	}
}
