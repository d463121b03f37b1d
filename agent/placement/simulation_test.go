package placement

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
)

// simulatedCluster is a cluster in virtual time. Users arrive at random times at random doors. Each engine
// reports once a second, at its own phase, and a report takes half a second to reach the doors, so
// it is a second old on average. Doors add the sessions that they opened since the report.
type simulatedCluster struct {
	rng     *rand.Rand
	doors   []simDoor
	engines []simEngine
	stay    func() int    // session length in ticks; nil for unlimited
	leaving map[int][]int // the engines whose sessions end, by tick
	log     []placed      // the newest last
	now     int           // ticks
	arrival float64       // when the next user comes, in ticks
}

const (
	second = 100 // ticks
	tenth  = second / 10
)

type simDoor struct {
	state State
	cs    []Candidate // Load as reported, Unreported as opened since that report
	newer []int       // the part of Unreported that was opened since the report now in flight
}

type simEngine struct {
	sessions int // the actual number
	sent     int // the number in the report that is in flight
	phase    int // the tick of each second in which it reports
}

// placed is a session that a door opened.
type placed struct{ tick, door, engine int }

func newSimulatedCluster(doors, engines int, weights []int) *simulatedCluster {
	w := &simulatedCluster{
		rng: rand.New(rand.NewPCG(1, 2)), doors: make([]simDoor, doors), engines: make([]simEngine, engines), leaving: map[int][]int{},
	}
	cs := make([]Candidate, engines)
	for i := range cs {
		w.engines[i].phase = w.rng.IntN(second)
		cs[i] = good(fmt.Sprintf("%d/x", i))
		cs[i].Weight = weights[i%len(weights)]
	}
	for i := range w.doors {
		w.doors[i].cs, w.doors[i].newer = slices.Clone(cs), make([]int, engines)
	}
	return w
}

// run simulates perSecond users a second on average; place chooses the engine.
func (w *simulatedCluster) run(ticks int, perSecond float64, place func(door int, cs []Candidate) int) {
	for range ticks {
		w.tick()
		for ; w.arrival <= float64(w.now); w.arrival += w.rng.ExpFloat64() * second / perSecond {
			door := w.rng.IntN(len(w.doors))
			w.open(door, place(door, w.doors[door].cs))
		}
	}
}

// tick ends expired sessions, and sends and delivers reports.
func (w *simulatedCluster) tick() {
	w.now++
	for _, e := range w.leaving[w.now] {
		w.engines[e].sessions--
	}
	delete(w.leaving, w.now)
	for i := range w.engines {
		switch (w.now + w.engines[i].phase) % second {
		case 0:
			w.report(i)
		case second / 2:
			w.deliver(i)
		}
	}
}

func (w *simulatedCluster) open(door, engine int) {
	w.engines[engine].sessions++
	w.doors[door].cs[engine].Unreported++
	w.doors[door].newer[engine]++
	w.log = append(w.log, placed{w.now, door, engine})
	if w.stay != nil {
		end := w.now + 1 + w.stay()
		w.leaving[end] = append(w.leaving[end], engine)
	}
}

func (w *simulatedCluster) report(engine int) {
	w.engines[engine].sent = w.engines[engine].sessions
	for i := range w.doors {
		w.doors[i].newer[engine] = 0
	}
}

func (w *simulatedCluster) deliver(engine int) {
	for i := range w.doors {
		d := &w.doors[i]
		d.cs[engine].Load.Sessions, d.cs[engine].Unreported = w.engines[engine].sent, d.newer[engine]
	}
}

// settled returns an engine's sessions, excluding those that other doors opened within the last late ticks.
func (w *simulatedCluster) settled(engine, door, late int) int {
	n := w.engines[engine].sessions
	for i := len(w.log) - 1; i >= 0 && w.log[i].tick > w.now-late; i-- {
		if w.log[i].engine == engine && w.log[i].door != door {
			n--
		}
	}
	return n
}

// askTwo simulates a full placement: choose two engines, query both, and pick the better one. Responses exclude the sessions that
// other doors opened within the last late ticks.
func (w *simulatedCluster) askTwo(s Strategy, late int) func(int, []Candidate) int {
	return func(door int, cs []Candidate) int {
		a, b := Choose(s, cs, w.rng, &w.doors[door].state)
		answer := func(i int) Answer {
			load := Load{Sessions: w.settled(i, door, late), Permille: -1}
			return Answer{Engine: cs[i].Engine, OK: true, Weight: cs[i].Weight, Load: load}
		}
		if Better(s, answer(a), answer(b)) {
			return b
		}
		return a
	}
}

// naive chooses the least loaded engine by the last report.
func naive(_ int, cs []Candidate) int {
	best := 0
	for i := range cs {
		if cs[i].Load.Sessions < cs[best].Load.Sessions {
			best = i
		}
	}
	return best
}

func (w *simulatedCluster) largestOverMean() float64 {
	total, largest := 0, 0
	for i := range w.engines {
		total += w.engines[i].sessions
		largest = max(largest, w.engines[i].sessions)
	}
	return float64(largest) * float64(len(w.engines)) / float64(total)
}

func TestStrategiesSpreadSessionsDespiteStaleReports(t *testing.T) {
	const n = 50
	cases := []struct {
		name     string
		place    func(w *simulatedCluster) func(int, []Candidate) int
		min, max float64
	}{
		{"ask the best two of three", func(w *simulatedCluster) func(int, []Candidate) int { return w.askTwo(LeastLoaded{}, 0) }, 1, 1.10},
		{"answers a tenth of a second old", func(w *simulatedCluster) func(int, []Candidate) int { return w.askTwo(LeastLoaded{}, tenth) }, 1, 1.10},
		{"answers a second old", func(w *simulatedCluster) func(int, []Candidate) int { return w.askTwo(LeastLoaded{}, second) }, 1.11, 1.60},
		{"ask two by sessions", func(w *simulatedCluster) func(int, []Candidate) int { return w.askTwo(Sessions{}, 0) }, 1, 1.10},
		{"power of two", func(w *simulatedCluster) func(int, []Candidate) int {
			return func(_ int, cs []Candidate) int { return LeastLoaded{}.Guess(cs, w.rng) }
		}, 1, 1.20},
		{"random", func(w *simulatedCluster) func(int, []Candidate) int { return w.askTwo(Random{}, 0) }, 1.15, 1.60},
		{"round-robin", func(w *simulatedCluster) func(int, []Candidate) int { return w.askTwo(RoundRobin{}, 0) }, 1, 1.60},
		{"naive, a herd", func(*simulatedCluster) func(int, []Candidate) int { return naive }, 1.5, 10},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			w := newSimulatedCluster(n, n, []int{DefaultWeight})
			w.run(10*second, 5*n, c.place(w))
			got := w.largestOverMean()
			t.Logf("largest over mean: %.3f", got)
			if got < c.min || got > c.max {
				t.Errorf("largest over mean is %.3f, want %.2f to %.2f", got, c.min, c.max)
			}
		})
	}
}

func TestSessionsAreSpreadInProportionToWeights(t *testing.T) {
	weights := []int{50, 100, 100, 150, 200}
	for _, s := range []Strategy{LeastLoaded{}, Sessions{}, Random{}, RoundRobin{}} {
		t.Run(s.Name(), func(t *testing.T) {
			w := newSimulatedCluster(3, len(weights), weights)
			w.run(1500*second, 20, w.askTwo(s, 0))
			for i := range w.engines {
				got, want := w.engines[i].sessions, len(w.log)*weights[i]/600
				if d := float64(got)/float64(want) - 1; d < -0.05 || d > 0.05 {
					t.Errorf("engine %d of weight %d has %d sessions, want %d within 5 %%", i, weights[i], got, want)
				}
			}
		})
	}
}

// The test simulates 50 sessions per engine that last 30 s on average, and a few for minutes. Departures unbalance the engines, and 1.7
// arrivals per second and engine have to rebalance them. If every door always knew all counts, the busiest engine would average 1.015
// times the mean.
func TestSpreadStaysEvenAsSessionsComeAndGo(t *testing.T) {
	const sessions, stay, warmUp, measured = 50, 30, 120, 600 // sessions per engine; the other three are in seconds
	cases := []struct {
		doors, engines int
		mean, p99      float64 // upper limits on the mean and the 99th percentile over time
	}{
		{8, 8, 1.04, 1.08},
		{50, 50, 1.06, 1.10},
		{100, 20, 1.06, 1.10},
	}
	for _, c := range cases {
		t.Run(fmt.Sprintf("%d doors, %d engines", c.doors, c.engines), func(t *testing.T) {
			t.Parallel()
			w := newSimulatedCluster(c.doors, c.engines, []int{DefaultWeight})
			// Session lengths follow a log-normal distribution.
			w.stay = func() int { return int(stay * second * math.Exp(w.rng.NormFloat64()-0.5)) }
			place, rate := w.askTwo(LeastLoaded{}, tenth), float64(sessions*c.engines)/stay
			w.run(warmUp*second, rate, place)
			seen, sum := make([]float64, 10*measured), 0.0
			for i := range seen {
				w.run(tenth, rate, place)
				seen[i] = w.largestOverMean()
				sum += seen[i]
			}
			slices.Sort(seen)
			mean, p99 := sum/float64(len(seen)), seen[len(seen)*99/100]
			t.Logf("largest over mean: %.3f, 99 %% of the time at most %.3f", mean, p99)
			if mean > c.mean || p99 > c.p99 {
				t.Errorf("largest over mean is %.3f and 99 %% of the time at most %.3f, want %.2f and %.2f", mean, p99, c.mean, c.p99)
			}
		})
	}
}
