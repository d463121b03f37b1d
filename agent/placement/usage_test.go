package placement

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// meterAfter runs ten minutes in which each second is the same, and returns the last reading.
func meterAfter(second func(m *Meter, at func(ms int64) int64)) peer.Work {
	var m Meter
	var last peer.Work
	for s := range int64(600) {
		at := func(ms int64) int64 { return (1000*s + ms) * int64(time.Millisecond) }
		second(&m, at)
		last = m.Read(at(1000))
	}
	return last
}

func TestMeterAveragesBusyTimeQueueAndSessionCost(t *testing.T) {
	type clock = func(int64) int64
	for _, c := range []struct {
		name   string
		second func(*Meter, clock)
		want   peer.Work
	}{
		{"idle", func(*Meter, clock) {}, peer.Work{}},
		{"one request at a time", func(m *Meter, at clock) { m.Begin(at(100)); m.End(at(100), at(400)) },
			peer.Work{Busy: 300, SessionCost: 100}},
		{"overlapping requests", func(m *Meter, at clock) {
			m.Begin(at(0))
			m.Begin(at(100))
			m.End(at(0), at(400))
			m.End(at(100), at(570))
		},
			peer.Work{Busy: 570, Queue: 300, SessionCost: 200}},
		{"the same, reported afterwards", func(m *Meter, at clock) { m.Waited(at(0), at(400)); m.Waited(at(100), at(570)) },
			peer.Work{Busy: 570, Queue: 300, SessionCost: 200}},
		{"a wait during a request", func(m *Meter, at clock) { m.Begin(at(0)); m.Waited(at(100), at(400)); m.End(at(0), at(570)) },
			peer.Work{Busy: 570, Queue: 300, SessionCost: 200}},
		{"seven active sessions share the cost", func(m *Meter, at clock) {
			for range 7 {
				m.Resumed(time.Second)
			}
			m.Waited(at(0), at(500))
		}, peer.Work{Busy: 500, SessionCost: 50}},
		{"a session that returns after an hour was not active meanwhile",
			func(m *Meter, at clock) { m.Resumed(time.Hour); m.Waited(at(0), at(330)) },
			peer.Work{Busy: 330, SessionCost: 10}},
		{"callers that read the clock out of order", func(m *Meter, at clock) {
			m.Begin(at(100))
			m.End(at(100), at(400))
			m.Begin(at(390))
			m.End(at(390), at(395))
		},
			peer.Work{Busy: 300, SessionCost: 100}},
	} {
		c.want.Sustained = c.want.Busy
		if got := meterAfter(c.second); got != c.want {
			t.Errorf("%s: %+v, want %+v", c.name, got, c.want)
		}
	}
}

func TestEngineThatIsAlwaysBusyStaysLoadedBetweenItsLongResults(t *testing.T) {
	const result, tick = 4 * time.Second, 100 * time.Millisecond
	var m Meter
	at := func(d time.Duration) int64 { return int64(time.Hour + d) }
	for now := time.Duration(0); now < time.Minute; now += tick {
		if now > 0 && now%result == 0 {
			m.Waited(at(now-result), at(now))
		}
		if got := m.Read(at(now)); now > 20*time.Second && got.Busy < 950 {
			t.Fatalf("Read after %s = %+v, want Busy of at least 950", now, got)
		}
	}

	m.Read(at(time.Minute + LongestWait))
	if got := m.Read(at(time.Minute + LongestWait + 5*loadWindow)); got.Busy > 10 {
		t.Errorf("Read after the last result = %+v, want an idle engine", got)
	}
}

func TestMeterAveragesDecayOverTime(t *testing.T) {
	var m Meter
	at := func(d time.Duration) int64 { return int64(time.Hour + d) }
	m.Read(at(0))
	m.Opened()
	m.Waited(at(0), at(loadWindow))
	if got := m.Read(at(loadWindow)); got.Fresh != 1000 || got.Busy != 632 { // 1000 - 1000/e
		t.Errorf("Read after a wait of one time constant = %+v, want Fresh of 1000 and Busy of 632", got)
	}
	if got := m.Read(at(2 * loadWindow)); got.Fresh != 368 || got.Busy != 233 { // each has decayed by the factor e
		t.Errorf("Read one time constant later = %+v, want Fresh of 368 and Busy of 233", got)
	}
	m.Read(at(-time.Minute)) // the clock is set back
	if got := m.Read(at(-time.Minute + 20*time.Second)); got.Fresh != 0 || got.Busy != 0 {
		t.Errorf("Read after the clock was set back = %+v, want Fresh and Busy of 0", got)
	}
	m.Read(at(10 * time.Minute))
	m.Waited(at(0), at(10*time.Minute+time.Second))
	if got := m.Read(at(10*time.Minute + time.Second)); got.SessionCost > 1000/priorSessions {
		t.Errorf("Read after one long wait = %+v, want a SessionCost of at most %d", got, 1000/priorSessions)
	}
}

func TestGaugeReportsHighestOrSaturatingSignal(t *testing.T) {
	memory := func(percent uint64) Signals {
		return Signals{MemFreeBytes: percent, MemTotalBytes: 100, MemoryReserve: 10}
	}
	for _, c := range []struct {
		name      string
		signals   Signals
		permille  int
		signal    peer.Signal
		saturated bool
	}{
		{"idle", Signals{}, 0, peer.SignalRequests, false},
		{"always busy", Signals{Work: peer.Work{Busy: 1000, Queue: 50_000}, CPU: 300}, 1000, peer.SignalRequests, false},
		{"all cores busy", Signals{Work: peer.Work{Busy: 200}, CPU: 1000}, 1000, peer.SignalCPU, false},
		{"slow probes", Signals{Probe: 400, CPU: 300}, 400, peer.SignalProbe, false},
		{"blocked", Signals{Probe: 330, Blocked: true, CPU: 900}, 1000, peer.SignalProbe, true},
		{"a busy process", Signals{Driver: 700, DriverSignal: peer.SignalProcess, CPU: 100}, 700, peer.SignalProcess, false},
		{"full load", Signals{Work: peer.Work{Busy: 1000}, Driver: 1000, DriverSignal: peer.SignalReport, Blocked: true}, 1000, peer.SignalReport, true},
		{"memory is full of caches", memory(20), 0, peer.SignalRequests, false},
		{"memory at the reserve", memory(10), 500, peer.SignalMemory, false},
		{"memory below the reserve", memory(9), 1000, peer.SignalMemory, true},
		{"no reserve", Signals{MemTotalBytes: 100}, 0, peer.SignalRequests, false},
		{"unknown memory", Signals{MemoryReserve: 10}, 0, peer.SignalRequests, false},
	} {
		u := new(Gauge).Assess(c.signals, time.Unix(1, 0))
		if u.Permille() != c.permille || u.Signal != c.signal || u.Saturated != c.saturated {
			t.Errorf("%s: Assess = %d by %s, saturated %v; want %d by %s, %v",
				c.name, u.Permille(), u.Signal, u.Saturated, c.permille, c.signal, c.saturated)
		}
	}
}

func TestSaturationIsMarkedAsLastingAfterThirtySeconds(t *testing.T) {
	var g Gauge
	for _, step := range []struct {
		second             int64
		free               uint64 // permille
		saturated, lasting bool
	}{
		{1, 105, false, false}, {2, 99, true, false}, {31, 105, true, false},
		{32, 99, true, true}, {33, 110, false, false}, {34, 99, true, false},
	} {
		u := g.Assess(Signals{MemFreeBytes: step.free, MemTotalBytes: 1000, MemoryReserve: 10}, time.Unix(step.second, 0))
		if u.Saturated != step.saturated || u.Lasting != step.lasting {
			t.Errorf("Assess at %d s = %+v, want saturated %v and lasting %v", step.second, u, step.saturated, step.lasting)
		}
	}
}

// One door places all users, and gets no load report meanwhile. Most cases are known failures of other load balancers.
func TestShareOfNewUsersFollowsLoadAndWeight(t *testing.T) {
	busy := func(c *Candidate) { c.Load.Sessions, c.Load.Usage.Work = 20, peer.Work{Busy: 600, SessionCost: 30} }
	idle := func(*Candidate) {}
	saturated := func(c *Candidate) { c.Load.Usage = peer.Usage{Signal: peer.SignalMemory, Saturated: true} }
	holds := func(c *Candidate) { c.HoldsDocument, c.Loaded = true, true }
	for _, c := range []struct {
		name          string
		strategy      Strategy
		first, others func(*Candidate)
		users         int
		fade          bool // users arrive so slowly that the previous one no longer counts in Usage.Fresh
		least, most   int
	}{
		{"idle engines share evenly", LeastLoaded{}, idle, idle, 30, true, 10, 10},
		{"a burst does not all land on the idle engine", LeastLoaded{}, idle, busy, 100, false, 40, 70},
		{"an engine that merely looks idle does not get everybody", LeastLoaded{}, idle, busy, 900, true, 450, 750},
		{"a large burst stays even although busy times differ", LeastLoaded{}, idle,
			func(c *Candidate) { c.Load.Usage.Busy = 400 }, 600, false, 200, 212},
		{"a small weight is used from the start", LeastLoaded{}, func(c *Candidate) { c.Weight = 10 }, idle, 42, true, 2, 2},
		{"a small weight holds under load", LeastLoaded{}, func(c *Candidate) { c.Weight = 10 }, busy, 1000, true, 48, 125},
		{"a CPU spike does not empty a node", LeastLoaded{}, func(c *Candidate) { c.Load.Usage.Pressure = 170 }, idle, 300, true, 90, 100},
		{"a saturated engine gets none", LeastLoaded{}, saturated, busy, 500, false, 0, 0},
		{"unless all are saturated", LeastLoaded{}, saturated, saturated, 30, false, 10, 10},
		{"other strategies ignore saturation", Sessions{}, saturated, idle, 30, false, 10, 10},
		{"the holder of a document gets all", LoadedDocument{}, func(c *Candidate) { holds(c); busy(c) }, idle, 30, false, 30, 30},
		{"until it is saturated", LoadedDocument{}, func(c *Candidate) { holds(c); saturated(c) }, idle, 30, false, 0, 0},
	} {
		cs := []Candidate{good("a/x"), good("b/x"), good("c/x")}
		c.first(&cs[0])
		c.others(&cs[1])
		c.others(&cs[2])
		got, rng := 0, rand.New(rand.NewPCG(1, 1))
		for range c.users {
			tier := Tiers(c.strategy, cs)[0]
			i, _ := Choose(c.strategy, tier, rng, nil)
			chosen := &cs[tier[i].Engine[0]-'a']
			if c.fade {
				chosen.Load.Sessions++
			} else {
				chosen.Unreported++
			}
			if chosen == &cs[0] {
				got++
			}
		}
		if got < c.least || got > c.most {
			t.Errorf("%s: %d of %d users, want %d to %d", c.name, got, c.users, c.least, c.most)
		}
	}
}

func TestPreferredEngineLosesIfItsResponseReportsSaturation(t *testing.T) {
	saturated := Answer{OK: true, Loaded: true, Load: Load{Usage: peer.Usage{Signal: peer.SignalProbe, Saturated: true}}}
	busy := Answer{OK: true, Load: Load{Sessions: 100, Usage: peer.Usage{Signal: peer.SignalRequests, Work: peer.Work{Busy: 900}}}}
	for s, want := range map[Strategy]bool{LeastLoaded{}: true, LoadedDocument{}: true, Sessions{}: false, RoundRobin{}: false} {
		if got := Better(s, saturated, busy); got != want {
			t.Errorf("%s prefers the busy engine to the saturated one: %v, want %v", s.Name(), got, want)
		}
	}
}
