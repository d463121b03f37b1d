package scheduler

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// faultKind is a kind of injected fault.
type faultKind string

const (
	killed   faultKind = "killed"    // the process is killed and restarted later
	cutOff   faultKind = "cut off"   // the node keeps running but is partitioned from the others
	paused   faultKind = "paused"    // the process is suspended and resumes with stale state
	clockOff faultKind = "clock off" // its clock shows a wrong time
	heldUp   faultKind = "held up"   // one of the node's start commands is delayed
	headless faultKind = "no leader"
)

// step is a point in an attempt at which a worker is killed or partitioned.
type step string

const (
	anywhere     step = ""
	beforeStart  step = "before the start is committed"
	afterStart   step = "after the start is committed"
	whileWorking step = "while the work runs"
	beforeFinish step = "before the finish is committed"
	afterFinish  step = "after the finish is committed"
)

func steps() []step { return []step{beforeStart, afterStart, whileWorking, beforeFinish, afterFinish} }

// incident records a fault and its duration. end is zero while the fault lasts.
type incident struct {
	host       peer.ID // empty for a period without a leader
	what       faultKind
	led        bool // the node was the leader
	begin, end time.Time
}

// faultyCluster simulates a cluster whose nodes are killed, partitioned, paused and given wrong clocks. Instead of Raft and gossip, it has
// a single state, an election whenever the leader is down, and one shared view of node health. Timing follows the defaults: a
// silent leader is replaced within a second, and gossip suspects a node after one or two seconds and declares it failed after six.
type faultyCluster struct {
	c     *cluster
	tasks map[string]*soakTask
	going sync.WaitGroup

	mu        sync.Mutex // taken before cluster.mu
	rng       *rand.Rand // for small delays only; faults use a separate source
	hosts     []*host
	leader    *host
	term      uint64
	since     time.Time     // when the cluster lost its leader
	moved     chan struct{} // closed when connectivity changes
	incidents []*incident
	armed     step         // the next worker to reach this step gets a fault
	by        faultKind    // the fault for that worker: killed or cutOff
	struck    map[step]int // the number of workers that were killed at each step
	ids       uint64
	holds     bool                        // delay the next start of a long run
	held      map[fsm.CommandID]time.Time // when each delayed command arrives
}

// host is a node: its fields are guarded by faultyCluster.mu.
type host struct {
	w      *faultyCluster
	id     peer.ID
	life   *process // nil while it is killed
	out    *incident
	status peer.Status // as reported by gossip
	ahead  time.Duration
	old    *fsm.View // the node's frozen view while it is partitioned or paused
	thaw   chan struct{}
	late   []fsm.Proposal // commands to send when the node resumes
}

func newFaultyCluster(t *testing.T, seed uint64, nodes int) *faultyCluster {
	w := &faultyCluster{
		c: newState(t, nodes, fsm.FeatureLevel), tasks: map[string]*soakTask{}, rng: rand.New(rand.NewPCG(seed, 2)),
		moved: make(chan struct{}), struck: map[step]int{}, held: map[fsm.CommandID]time.Time{},
	}
	for i := range nodes {
		h := &host{w: w, id: nodeName(i), status: peer.StatusAlive}
		w.hosts = append(w.hosts, h)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, h := range w.hosts {
		h.boot()
	}
	w.since = time.Now()
	w.elect()
	return w
}

// close ends all processes.
func (w *faultyCluster) close() {
	w.mu.Lock()
	for _, h := range w.hosts {
		if h.life != nil {
			h.life.end()
		}
	}
	w.mu.Unlock()
	w.going.Wait()
}

// move wakes the goroutines that are waiting for connectivity. faultyCluster.mu is held.
func (w *faultyCluster) move() {
	close(w.moved)
	w.moved = make(chan struct{})
}

// between returns a random duration in [least, most). faultyCluster.mu is held.
func (w *faultyCluster) between(least, most time.Duration) time.Duration {
	return least + time.Duration(w.rng.Int64N(int64(most-least)))
}

// elect makes a healthy node the leader if a majority is healthy. faultyCluster.mu is held.
func (w *faultyCluster) elect() {
	var well []*host
	for _, h := range w.hosts {
		if h.out == nil {
			well = append(well, h)
		}
	}
	if w.leader != nil {
		return
	}
	if len(well) <= len(w.hosts)/2 {
		w.after(w.between(400*time.Millisecond, 900*time.Millisecond), w.elect)
		return
	}
	h := well[w.rng.IntN(len(well))]
	w.term++
	w.leader = h
	w.incidents = append(w.incidents, &incident{what: headless, begin: w.since, end: time.Now()})
	w.stamp()
	l, term := h.life, w.term
	l.resign()
	var ctx context.Context
	ctx, l.resign = context.WithCancel(l.ctx)
	w.going.Go(func() { _ = l.s.Lead(ctx, term) })
	w.move()
}

// after calls f with faultyCluster.mu held when d has passed.
func (w *faultyCluster) after(d time.Duration, f func()) {
	time.AfterFunc(d, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		f()
	})
}

// stamp sets the state's clock to the leader's. If that is off by more than two seconds, it uses the true time, as a real leader would
// use the majority's. faultyCluster.mu is held.
func (w *faultyCluster) stamp() {
	w.c.mu.Lock()
	defer w.c.mu.Unlock()
	if w.c.skew = w.leader.ahead; w.c.skew.Abs() > 2*time.Second {
		w.c.skew = 0
	}
}

// injectFault applies a fault to a node for the given duration. faultyCluster.mu is held.
func (w *faultyCluster) injectFault(h *host, what faultKind, lasts time.Duration) {
	in := &incident{host: h.id, what: what, led: w.leader == h, begin: time.Now()}
	w.incidents = append(w.incidents, in)
	h.out = in
	l := h.life
	if what == killed {
		l.dead = true
		l.end()
		h.life = nil
	} else {
		h.thaw = make(chan struct{})
		view := w.c.truth.View().WithNewer(h.thaw)
		h.old = &view
	}
	if w.leader == h {
		w.leader, w.since = nil, in.begin
		w.after(w.between(400*time.Millisecond, 900*time.Millisecond), w.elect)
		if what == cutOff {
			// After 400 ms, the isolated leader notices that no follower responds, and resigns.
			time.AfterFunc(400*time.Millisecond, l.resign)
		}
	}
	w.after(w.between(800*time.Millisecond, 1800*time.Millisecond), func() { h.gossip(in, peer.StatusSuspect) })
	w.after(6*time.Second, func() { h.gossip(in, peer.StatusFailed) })
	w.after(lasts, func() { w.heal(h) })
	w.move()
}

// heal ends a node's fault. faultyCluster.mu is held.
func (w *faultyCluster) heal(h *host) {
	in := h.out
	h.out, in.end = nil, time.Now()
	if in.what == killed {
		h.boot()
	} else {
		h.old = nil
		close(h.thaw)
	}
	if in.what == paused {
		// Shortly after it resumes, the node learns of the new leader and stops leading.
		time.AfterFunc(w.between(50*time.Millisecond, 300*time.Millisecond), h.life.resign)
	}
	for _, p := range h.late {
		time.AfterFunc(w.between(time.Millisecond, 200*time.Millisecond), func() { w.arrive(p) })
	}
	h.late = nil
	w.after(w.between(200*time.Millisecond, 600*time.Millisecond), func() { h.gossip(nil, peer.StatusAlive) })
	w.move()
}

// gossip sets the node's status as seen by all nodes, provided that the given incident is still current.
func (h *host) gossip(in *incident, s peer.Status) {
	if h.out != in || h.status == s {
		return
	}
	h.status = s
	for _, o := range h.w.hosts {
		if o.life != nil {
			select {
			case o.life.changed <- struct{}{}:
			default:
			}
		}
	}
}

func (w *faultyCluster) peers() []peer.Peer {
	w.mu.Lock()
	defer w.mu.Unlock()
	out := make([]peer.Peer, len(w.hosts))
	for i, h := range w.hosts {
		out[i] = peer.Peer{ID: h.id, Class: peer.ClassServer, Status: h.status, Load: peer.Load{
			Engines: []peer.EngineLoad{{Name: "builtin", Health: peer.Healthy}},
		}}
	}
	return out
}

// jump offsets a node's clock for the given duration.
func (w *faultyCluster) jump(h *host, by, lasts time.Duration) {
	in := &incident{host: h.id, what: clockOff, begin: time.Now()}
	w.incidents = append(w.incidents, in)
	set := func(to time.Duration) {
		if h.ahead = to; w.leader == h {
			w.stamp()
		}
	}
	set(by)
	w.after(lasts, func() {
		in.end = time.Now()
		set(0)
	})
}

// faultAt injects the armed fault if the process has reached the armed step. It reports whether it did, in which case the process's
// command or its response is lost.
func (w *faultyCluster) faultAt(l *process, to step) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if to == anywhere || w.armed != to || l.dead || l.out != nil || !w.calm() {
		return false
	}
	w.armed = anywhere
	by, lasts := w.by, w.between(time.Second, 15*time.Second)
	if by == cutOff {
		lasts = w.between(5*time.Second, 90*time.Second) // long enough for leases to expire
	}
	hit := func() {
		if l.dead || l.out != nil || !w.calm() {
			w.armed = to // rearm for another worker
			return
		}
		if by == killed {
			w.struck[to]++
		}
		w.injectFault(l.host, by, lasts)
	}
	if to == whileWorking {
		w.after(w.between(0, time.Second), hit)
		return true
	}
	hit()
	return true
}

// calm reports whether the cluster can tolerate losing one more node. faultyCluster.mu is held.
func (w *faultyCluster) calm() bool {
	out := 0
	for _, h := range w.hosts {
		if h.out != nil {
			out++
		}
	}
	return w.leader != nil && out < (len(w.hosts)-1)/2
}

// process is a process of a node, with its own scheduler. It implements Store.
type process struct {
	*host
	ctx     context.Context
	end     context.CancelFunc
	dead    bool // guarded by faultyCluster.mu
	resign  context.CancelFunc
	changed chan struct{}
	s       *Scheduler
}

// boot starts the node's process. faultyCluster.mu is held.
func (h *host) boot() {
	l := &process{host: h, changed: make(chan struct{}, 1), resign: func() {}}
	l.ctx, l.end = context.WithCancel(context.Background())
	var err error
	l.s, err = New(Config{
		Self: h.id, Store: l, Run: l.run, Log: zerolog.Nop(), Peers: h.w.peers, PeersChanged: l.changed,
		Now: func() time.Time {
			h.w.mu.Lock()
			defer h.w.mu.Unlock()
			return time.Now().Add(h.ahead)
		},
	})
	if err != nil {
		panic(err)
	}
	h.life = l
	h.w.going.Go(func() { _ = l.s.Run(l.ctx) })
}

// View implements Store.
func (l *process) View() fsm.View {
	l.w.mu.Lock()
	defer l.w.mu.Unlock()
	if l.old != nil {
		return *l.old
	}
	return l.w.c.truth.View()
}

// Apply implements Store. Like package consensus, it retries for 10 s with the same ID. A command that was sent may arrive even if
// its sender has died.
func (l *process) Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	before, after := stepsOf(p.Command)
	if l.w.faultAt(l, before) {
		return fsm.Result{}, errUnknown
	}
	l.post(&p)
	ctx, stop := context.WithTimeout(ctx, 10*time.Second)
	defer stop()
	for l.reaches(ctx) {
		answer := make(chan *fsm.Result, 1)
		time.AfterFunc(l.delay(p), func() { answer <- l.w.arrive(p) })
		select {
		case res := <-answer:
			if res == nil || !l.reaches(ctx) {
				continue
			}
			if res.Code == "" && l.w.faultAt(l, after) {
				return fsm.Result{}, errUnknown
			}
			return *res, res.Err()
		case <-ctx.Done():
		}
	}
	return fsm.Result{}, errUnknown
}

// stepsOf returns the steps just before and after a command is committed.
func stepsOf(c fsm.Command) (before, after step) {
	switch c.(type) {
	case *fsm.StartOccurrence:
		return beforeStart, afterStart
	case *fsm.FinishOccurrence:
		return beforeFinish, afterFinish
	}
	return anywhere, anywhere
}

// post assigns the command an ID, and queues it if the process is paused.
func (l *process) post(p *fsm.Proposal) {
	l.w.mu.Lock()
	defer l.w.mu.Unlock()
	if p.ID == (fsm.CommandID{}) {
		l.w.ids++
		binary.BigEndian.PutUint64(p.ID[8:], l.w.ids)
	}
	if !l.dead && l.out != nil && l.out.what == paused {
		l.late = append(l.late, *p)
	}
}

// delay returns a command's transit time. A deliberately delayed start arrives just before its sender gives up, when the run is
// already executing on another node.
func (l *process) delay(p fsm.Proposal) time.Duration {
	l.w.mu.Lock()
	defer l.w.mu.Unlock()
	start, ok := p.Command.(*fsm.StartOccurrence)
	if ok && l.w.holds && l.w.tasks[start.Task].takes(start.Due.Time()) > 5*time.Second {
		l.w.holds = false
		until := time.Now().Add(l.w.between(claimTimeout+3*time.Second, fsm.LeaseAbort-time.Second))
		l.w.held[p.ID] = until
		l.w.incidents = append(l.w.incidents, &incident{host: l.id, what: heldUp, begin: time.Now(), end: until})
	}
	return max(time.Millisecond, time.Until(l.w.held[p.ID]))
}

// arrive delivers a command to the leader. If there is no leader, it returns nil, and the command is either lost or committed by
// the next leader.
func (w *faultyCluster) arrive(p fsm.Proposal) *fsm.Result {
	w.mu.Lock()
	leaderless := w.leader == nil
	lost := leaderless && w.rng.IntN(2) == 0
	w.mu.Unlock()
	if lost {
		return nil
	}
	res, err := w.c.commit(p)
	if err != nil {
		panic(err)
	}
	if leaderless {
		return nil
	}
	return &res
}

// reaches waits until the process reaches a leader.
func (l *process) reaches(ctx context.Context) bool {
	for {
		l.w.mu.Lock()
		dead, well, moved := l.dead, l.out == nil && l.w.leader != nil, l.w.moved
		l.w.mu.Unlock()
		if dead || ctx.Err() != nil {
			return false
		}
		if well {
			return true
		}
		select {
		case <-moved:
		case <-ctx.Done():
		}
	}
}

// awake waits until the process is no longer paused.
func (l *process) awake() {
	for {
		l.w.mu.Lock()
		still, moved := !l.dead && l.out != nil && l.out.what == paused, l.w.moved
		l.w.mu.Unlock()
		if !still {
			return
		}
		<-moved
	}
}

var errEngine = errors.New("the engine failed")

// run is Config.Run.
func (l *process) run(ctx context.Context, j Job) Outcome {
	is := &launch{Job: j, node: l.id, begin: time.Now()}
	l.w.c.mu.Lock()
	l.w.c.runs = append(l.w.c.runs, is)
	l.w.c.mu.Unlock()
	l.w.faultAt(l, whileWorking)
	d := l.w.tasks[j.Task]
	whole := cadence.Sleep(ctx, d.takes(j.Due)) == nil
	l.awake()
	l.w.c.mu.Lock()
	is.end = time.Now()
	l.w.c.mu.Unlock()
	switch {
	case !whole:
		return Outcome{Err: errors.New("the engine was interrupted")}
	case d.fails(j.Due, j.Attempt):
		return Outcome{Err: errEngine}
	}
	return Outcome{Rows: int64(j.Fence)}
}

// soakTask is a task together with the test's independent knowledge of it: its due times, the duration of each run, and which
// attempts fail.
type soakTask struct {
	task   fsm.Task
	period time.Duration                  // between two due times
	on     func(civil time.Time) bool     // for cron tasks: whether a local time matches
	zone   *time.Location                 // for cron tasks
	due    []time.Time                    // all due times, computed without the scheduler
	length func(*rand.Rand) time.Duration // generates a run's duration
	long   bool                           // runs may take longer than the period
	seed   uint64
}

// chance returns a deterministic random source for one property of an occurrence, independent of when and how often it is called.
func (d *soakTask) chance(due time.Time, what int) *rand.Rand {
	h := fnv.New64a()
	fmt.Fprintf(h, "%s %d %d", d.task.Name, due.UnixNano(), what)
	return rand.New(rand.NewPCG(d.seed, h.Sum64()))
}

// takes returns how long a run of the occurrence takes.
func (d *soakTask) takes(due time.Time) time.Duration { return d.length(d.chance(due, 0)) }

// fails reports whether the engine fails the attempt: one in fifty.
func (d *soakTask) fails(due time.Time, attempt int) bool {
	return d.chance(due, attempt).IntN(50) == 0
}

// randomTasks generates n tasks. Those with an interval start at different times after now.
func randomTasks(seed uint64, n int, now time.Time) []*soakTask {
	rng := rand.New(rand.NewPCG(seed, 1))
	all := make([]*soakTask, n)
	for i := range all {
		d := &soakTask{seed: seed, task: fsm.Task{
			Name: fmt.Sprintf("t%04d", i), Document: fmt.Sprint("sales", i), Timeout: 10 * time.Minute, Attempts: 1 + rng.IntN(3),
			CatchUp: []time.Duration{30 * time.Second, 2 * time.Minute, 10 * time.Minute}[rng.IntN(3)],
			Overlap: pick(rng, fsm.OverlapSkip, fsm.OverlapSkip, fsm.OverlapSkip, fsm.OverlapQueue, fsm.OverlapAllow, fsm.OverlapCancel),
			Missed:  pick(rng, fsm.MissedLatest, fsm.MissedLatest, fsm.MissedAll, fsm.MissedSkip),
		}}
		d.drawSchedule(rng, now)
		d.drawLength(rng)
		all[i] = d
	}
	return all
}

func pick[T any](rng *rand.Rand, of ...T) T { return of[rng.IntN(len(of))] }

func (d *soakTask) drawSchedule(rng *rand.Rand, now time.Time) {
	second := rng.IntN(60)
	switch rng.IntN(8) {
	case 0:
		d.task.Cron, d.period = fmt.Sprintf("%d * * * * *", second), time.Minute
		d.on = func(t time.Time) bool { return t.Second() == second }
	case 1: // this zone's 45-minute offset swaps odd and even minutes
		d.task.Cron, d.task.Zone, d.period = fmt.Sprintf("%d */2 * * * *", second), "Asia/Kathmandu", 2*time.Minute
		d.on = func(t time.Time) bool { return t.Second() == second && t.Minute()%2 == 0 }
	case 2:
		second /= 2
		d.task.Cron, d.period = fmt.Sprintf("%d,%d * * * * *", second, second+30), 30*time.Second
		d.on = func(t time.Time) bool { return t.Second()%30 == second }
	default:
		d.period = time.Duration(pick(rng, 30, 45, 60, 60, 90, 120)) * time.Second
		d.task.Every = d.period
		d.task.Start = fsm.StampOf(now.Add(time.Duration(rng.Int64N(int64(d.period)))).Truncate(time.Millisecond).Add(time.Second))
	}
	d.zone = time.UTC
	if d.task.Zone != "" {
		var err error
		if d.zone, err = time.LoadLocation(d.task.Zone); err != nil {
			panic(err)
		}
	}
}

// drawLength chooses the task's run durations. Most runs are short, some need a lease renewal, and a few outlast the task's period.
func (d *soakTask) drawLength(rng *rand.Rand) {
	least, most := 50*time.Millisecond, 3*time.Second
	switch rng.IntN(25) {
	case 0, 1:
		least, most = 5*time.Second, 25*time.Second
	case 2:
		least, most, d.long = d.period*8/10, d.period*2, true
	}
	d.length = func(r *rand.Rand) time.Duration { return least + time.Duration(r.Int64N(int64(most-least))) }
}

// putSoakTasks computes the tasks' due times until there are n in total, and returns the last one. It checks each second itself
// instead of using the scheduler.
func putSoakTasks(all []*soakTask, n int, now time.Time) time.Time {
	var times []time.Time
	for len(times) < n {
		from, to := now, now.Add(time.Minute)
		for _, d := range all {
			fresh := d.between(from, to)
			d.due = append(d.due, fresh...)
			times = append(times, fresh...)
		}
		now = to
	}
	slices.SortFunc(times, time.Time.Compare)
	end := times[n-1]
	for _, d := range all {
		d.due = slices.DeleteFunc(d.due, func(t time.Time) bool { return t.After(end) })
	}
	return end
}

// between returns the due times in (from, to].
func (d *soakTask) between(from, to time.Time) []time.Time {
	var out []time.Time
	if d.on == nil {
		for t := d.task.Start.Time(); !t.After(to); t = t.Add(d.task.Every) {
			if t.After(from) {
				out = append(out, t)
			}
		}
		return out
	}
	for t := from.Truncate(time.Second).Add(time.Second); !t.After(to); t = t.Add(time.Second) {
		if d.on(t.In(d.zone)) {
			out = append(out, t)
		}
	}
	return out
}
