package placement

import (
	"container/heap"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// workload describes a cluster in virtual time. Engines serve requests in the order of arrival. Users arrive at random, pause between
// requests, and leave without saying so.
type workload struct {
	speeds       []float64 // of the engines; 1 is normal
	workers      int       // requests that an engine serves at once
	reload       float64   // share of the first engine that a reload takes; the engine reports it
	utilization  float64   // of all engines together
	life, pause  time.Duration
	light, heavy time.Duration // cost of a request; one session in ten is heavy
	websocket    bool
}

func standardWorkload(changes ...func(*workload)) workload {
	w := workload{
		speeds: []float64{0.25, 1, 1, 1}, workers: 1, utilization: 0.7,
		life: 20 * time.Second, pause: time.Second, light: 12 * time.Millisecond, heavy: 200 * time.Millisecond,
	}
	for _, change := range changes {
		change(&w)
	}
	return w
}

type modelEngine struct {
	speed            float64
	freeAt           []int64 // when each worker becomes free
	waiting, sockets int
	sessions         int // never falls, because sessions outlive their users by half an hour
	meter            Meter
	gauge            Gauge
	reported, onWire Load
}

type modelUser struct {
	engine            *modelEngine
	cost              time.Duration
	leaves, lastReply int64
	rng               *rand.Rand
}

type event struct {
	at int64
	do func()
}

// workloadRun runs a workload. It implements heap.Interface for its events.
type workloadRun struct {
	workload
	events  []event
	now     int64
	engines []*modelEngine
	waits   []time.Duration
	turn    int
	rng     *rand.Rand // for the balancer alone, so that all balancers get the same users
}

func (s *workloadRun) Len() int           { return len(s.events) }
func (s *workloadRun) Less(i, j int) bool { return s.events[i].at < s.events[j].at }
func (s *workloadRun) Swap(i, j int)      { s.events[i], s.events[j] = s.events[j], s.events[i] }
func (s *workloadRun) Push(x any)         { s.events = append(s.events, x.(event)) }
func (s *workloadRun) Pop() any {
	last := s.events[len(s.events)-1]
	s.events = s.events[:len(s.events)-1]
	return last
}

func (s *workloadRun) after(d time.Duration, do func()) { heap.Push(s, event{s.now + int64(d), do}) }

func about(d time.Duration, rng *rand.Rand) time.Duration {
	return time.Duration(float64(d) * (0.5 + rng.Float64()))
}

// waitsOf returns the waits of the given number of requests after a warm-up.
func (w workload) waitsOf(seed uint64, requests int, choose func(*workloadRun) *modelEngine) []time.Duration {
	s := &workloadRun{workload: w, rng: rand.New(rand.NewPCG(seed, 1))}
	capacity := 0.0
	for i, speed := range w.speeds {
		if i == 0 {
			speed *= 1 - w.reload
		}
		s.engines = append(s.engines, &modelEngine{speed: speed, freeAt: make([]int64, w.workers)})
		capacity += speed * float64(w.workers)
	}
	active := w.utilization * capacity * float64(w.pause) / (0.9*float64(w.light) + 0.1*float64(w.heavy))
	users := rand.New(rand.NewPCG(seed, 2))
	var arrive func()
	arrive = func() {
		u := &modelUser{engine: choose(s), cost: w.light, leaves: s.now + int64(about(w.life, users)), lastReply: s.now}
		if u.rng = rand.New(rand.NewPCG(users.Uint64(), 3)); users.IntN(10) == 0 {
			u.cost = w.heavy
		}
		u.engine.sessions++
		u.engine.sockets++
		u.engine.meter.Opened()
		s.request(u)
		s.after(time.Duration(users.ExpFloat64()*float64(w.life)/active), arrive)
	}
	s.report()
	arrive()
	for len(s.waits) < requests {
		e := heap.Pop(s).(event)
		s.now = e.at
		e.do()
	}
	return s.waits
}

func (s *workloadRun) request(u *modelUser) {
	e, began := u.engine, s.now
	if began > u.leaves {
		e.sockets--
		return
	}
	e.meter.Resumed(time.Duration(began - u.lastReply))
	if e.waiting++; !s.websocket {
		e.meter.Begin(began)
	}
	worker := slices.Index(e.freeAt, slices.Min(e.freeAt))
	e.freeAt[worker] = max(e.freeAt[worker], began) + int64(float64(u.cost)/e.speed)
	s.after(time.Duration(e.freeAt[worker]-began), func() {
		if e.waiting--; s.websocket {
			e.meter.Waited(began, s.now)
		} else {
			e.meter.End(began, s.now)
		}
		if u.lastReply = s.now; began > int64(max(2*s.life, costWindow)) {
			s.waits = append(s.waits, time.Duration(s.now-began))
		}
		s.after(about(s.pause, u.rng), func() { s.request(u) })
	})
}

func (s *workloadRun) loadOf(e *modelEngine) Load {
	signals := Signals{Work: e.meter.Read(s.now)}
	if e == s.engines[0] && s.reload > 0 {
		signals.DriverSignal, signals.Driver = peer.SignalReport, min(999, int(1000*s.reload+(1-s.reload)*float64(signals.Work.Busy)))
	}
	return Load{Sessions: e.sessions, Usage: e.gauge.Assess(signals, time.Unix(0, s.now))}
}

// report delivers the reports of a second ago and makes new ones.
func (s *workloadRun) report() {
	for _, e := range s.engines {
		e.reported, e.onWire = e.onWire, s.loadOf(e)
	}
	s.after(time.Second, s.report)
}

func (s *workloadRun) leastLoaded() *modelEngine {
	cs := make([]Candidate, len(s.engines))
	for i, e := range s.engines {
		cs[i] = Candidate{Load: e.reported}
	}
	cs = Tiers(LeastLoaded{}, cs)[0] // No engine is saturated, so this group holds all engines in their order.
	answer := func(i int) Answer { return Answer{OK: true, Load: s.loadOf(s.engines[i])}.WithCandidate(cs[i]) }
	first, second := Choose(LeastLoaded{}, cs, s.rng, nil)
	if Better(LeastLoaded{}, answer(first), answer(second)) {
		return s.engines[second]
	}
	return s.engines[first]
}

// leastConnections chooses an engine as common proxies do, assuming a single proxy that sees all connections.
func (s *workloadRun) leastConnections() *modelEngine {
	s.turn = (s.turn + 1) % len(s.engines)
	return slices.MinFunc(slices.Concat(s.engines[s.turn:], s.engines[:s.turn]), func(a, b *modelEngine) int {
		if s.websocket {
			return a.sockets - b.sockets
		}
		return a.waiting - b.waiting
	})
}

// The test compares the 95th and 99th percentiles of waits over a range of costs, speeds and session lengths. A limit of 1.1 marks
// workloads in which even a balancer that knows everything gains little.
func TestWaitsAreAtMostTenPercentLongerThanWithLeastConnections(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	equal := func(w *workload) { w.speeds = []float64{1, 1, 1, 1} }
	socket := func(w *workload) { w.websocket = true }
	eight := func(w *workload) { w.workers, w.utilization = 8, 0.85 }
	costs := func(light, heavy time.Duration) func(*workload) {
		return func(w *workload) { w.light, w.heavy = light*time.Millisecond, heavy*time.Millisecond }
	}
	times := func(life, pause time.Duration) func(*workload) {
		return func(w *workload) { w.life, w.pause = life*time.Second, pause*time.Second }
	}
	for _, c := range []struct {
		name     string
		workload workload
		limit    float64
	}{
		{"equal engines", standardWorkload(equal), 1.1},
		{"a slow engine", standardWorkload(), 0.95},
		{"a reload", standardWorkload(equal, func(w *workload) { w.reload = 0.7 }), 0.9},
		{"eight workers, equal", standardWorkload(equal, eight), 1.1},
		{"eight workers", standardWorkload(eight, costs(48, 800)), 1.1},
		{"WebSockets, equal", standardWorkload(equal, socket), 1},
		{"WebSockets", standardWorkload(socket), 0.6},
		{"short sessions", standardWorkload(times(5, 1)), 1},
		{"long sessions", standardWorkload(times(600, 10), costs(120, 2000)), 1},
		{"sessions of half an hour, equal", standardWorkload(equal, times(1800, 30), costs(300, 3000)), 1.1},
		{"cheap requests", standardWorkload(costs(2, 30)), 1},
		{"expensive requests", standardWorkload(times(60, 1), costs(50, 500)), 1.1},
		{"one cost, equal", standardWorkload(equal, costs(30, 30)), 1.1},
		{"eight engines of three speeds", standardWorkload(func(w *workload) { w.speeds = []float64{0.5, 0.5, 1, 1, 1, 1, 2, 2} }), 1},
		{"half the load", standardWorkload(func(w *workload) { w.utilization = 0.35 }), 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			percentiles := func(choose func(*workloadRun) *modelEngine) (p95, p99 float64) {
				var waits []time.Duration
				for seed := range uint64(testtier.Size(2, 10)) {
					waits = append(waits, c.workload.waitsOf(seed, 40_000, choose)...)
				}
				slices.Sort(waits)
				return float64(waits[len(waits)*95/100]), float64(waits[len(waits)*99/100])
			}
			our95, our99 := percentiles((*workloadRun).leastLoaded)
			their95, their99 := percentiles((*workloadRun).leastConnections)
			ratios := fmt.Sprintf("p95 %.2f, p99 %.2f", our95/their95, our99/their99)
			t.Log(ratios)
			if math.Max(our95/their95, our99/their99) > c.limit {
				t.Errorf("waits relative to least connections: %s, want at most %.2f", ratios, c.limit)
			}
		})
	}
}
