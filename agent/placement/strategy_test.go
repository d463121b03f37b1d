package placement

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func healthy(name string, change ...func(*Candidate)) Candidate {
	c := Candidate{
		Engine: peer.EngineID(name), Weight: 100, State: peer.StateActive, Status: peer.StatusAlive, Health: peer.Healthy,
		Load: Load{Permille: -1, MemTotalBytes: 100, MemFreeBytes: 50},
	}
	for _, f := range change {
		f(&c)
	}
	return c
}

func TestStrategyFallsBackWithoutUserOrDocument(t *testing.T) {
	for _, c := range []struct {
		s              Strategy
		user, document string
		want           Strategy
	}{
		{User{}, "ada", "", User{}}, {User{}, "", "sales", LeastLoaded{}}, {LoadedDocument{}, "", "sales", LoadedDocument{}},
		{LoadedDocument{}, "ada", "", LeastLoaded{}}, {Random{}, "", "", Random{}},
	} {
		if got := For(c.s, c.user, c.document); got != c.want {
			t.Errorf("%s for %q and %q: %s, want %s", c.s, c.user, c.document, got, c.want)
		}
	}
}

func TestUserStrategyKeepsFirstEngineRegardlessOfLoad(t *testing.T) {
	cs := []Candidate{healthy("a"), healthy("b"), healthy("c")}
	Rendezvous([]byte("ada"), cs)
	cs[0].Load.Sessions = 1000
	rng := rand.New(rand.NewPCG(1, 1))
	for range 100 {
		first, second := Choose(User{}, cs, rng, nil)
		if first != 0 || second != 1 || (User{}).Guess(cs, rng) != 0 {
			t.Fatalf("Choose = %d, %d; want 0, 1 and a guess of 0", first, second)
		}
	}
	yes := Answer{OK: true, Load: Load{Sessions: 1000}}.WithCandidate(cs[0])
	if Better((User{}), yes, Answer{OK: true}.WithCandidate(cs[1])) {
		t.Error("Better = true although the first engine accepted, want false")
	}
	if !Better((User{}), Answer{}.WithCandidate(cs[0]), Answer{OK: true}.WithCandidate(cs[1])) {
		t.Error("Better = false although the first engine refused, want true")
	}
}

func TestDocumentCountsAsLoadedOnlyWithFreeMemory(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*Candidate)
		want   bool
	}{
		{"holds it", func(*Candidate) {}, true},
		{"does not", func(c *Candidate) { c.HoldsDocument = false }, false},
		{"at the reserve", func(c *Candidate) { c.Load.MemFreeBytes = 10 }, false},
		{"above it", func(c *Candidate) { c.Load.MemFreeBytes = 11 }, true},
		// each session uses about 5, so eight more take 40 of the free 50
		{"what this door sent will take the rest", func(c *Candidate) { c.Load.Sessions, c.Unreported = 9, 8 }, false},
		{"a few users do not fill an idle engine", func(c *Candidate) { c.Load.Sessions, c.Unreported = 0, 7 }, true},
		{"a crowd does", func(c *Candidate) { c.Load.Sessions, c.Unreported = 0, 8 }, false},
		{"memory unknown", func(c *Candidate) { c.Load.MemTotalBytes, c.Load.MemFreeBytes = 0, 0 }, true},
	} {
		cand := healthy("a", func(c *Candidate) { c.HoldsDocument = true }, c.change)
		if got := Loaded(&cand, 10); got != c.want {
			t.Errorf("%s: Loaded = %v, want %v", c.name, got, c.want)
		}
	}
}

// The order must also hold when Better compares the engines' responses.
func TestEnginesWithDocumentLoadedRankFirstThenByFreeMemory(t *testing.T) {
	holds := func(c *Candidate) { c.HoldsDocument, c.Loaded = true, true }
	sessions := func(n int) func(*Candidate) { return func(c *Candidate) { c.Load.Sessions = n } }
	free := func(n uint64) func(*Candidate) { return func(c *Candidate) { c.Load.MemFreeBytes = n } }
	rng := rand.New(rand.NewPCG(1, 1))
	for _, c := range []struct {
		name          string
		cs            []Candidate
		first, second int
	}{
		{"none", nil, -1, -1},
		{"one", []Candidate{healthy("a")}, 0, -1},
		{"a holder is taken, however loaded", []Candidate{healthy("a", free(99)), healthy("b", holds, sessions(500)), healthy("c")}, 1, 0},
		{"the less loaded of two holders",
			[]Candidate{healthy("a", holds, sessions(9)), healthy("b", holds, sessions(3)), healthy("c", free(99))}, 1, 0},
		{"the most memory without a holder", []Candidate{healthy("a", free(20)), healthy("b", free(80)), healthy("c", free(60))}, 1, 2},
		{"what this door sent there counts",
			[]Candidate{healthy("a", free(60)), healthy("b", free(80), sessions(1), func(c *Candidate) { c.Unreported = 4 })}, 0, 1},
	} {
		for range 50 {
			if first, second := Choose((LoadedDocument{}), c.cs, rng, nil); first != c.first || second != c.second {
				t.Fatalf("%s: %d and %d, want %d and %d", c.name, first, second, c.first, c.second)
			}
		}
	}
	holder, other := healthy("a", holds, sessions(9)), healthy("b", free(99))
	loaded := func(c Candidate) Answer { return Answer{OK: true, Load: c.Load}.WithCandidate(c) }
	if Better(LoadedDocument{}, loaded(holder), loaded(other)) {
		t.Error("Better prefers an empty engine, want the one that holds the document")
	}
	less := healthy("c", holds, sessions(3))
	if !Better(LoadedDocument{}, loaded(holder), loaded(less)) {
		t.Error("Better prefers the more loaded holder, want the less loaded one")
	}
	poor := healthy("d", free(20))
	much, little := Answer{OK: true}.WithCandidate(other), Answer{OK: true}.WithCandidate(poor)
	if Better(LoadedDocument{}, much, little) || !Better(LoadedDocument{}, little, much) {
		t.Error("Better prefers the engine with less free memory, want the one with more")
	}
}

// All fifty doors have the same stale report.
func TestDoorsDoNotAllPickTheEngineWithMostFreeMemory(t *testing.T) {
	const engines, doors = 20, 50
	rng := rand.New(rand.NewPCG(3, 4))
	got := map[int]int{}
	for range doors {
		cs := make([]Candidate, engines)
		for i := range cs {
			cs[i] = healthy(fmt.Sprint(i), func(c *Candidate) { c.Load.MemFreeBytes = 50 + uint64(i) })
		}
		first, _ := Choose(LoadedDocument{}, cs, rng, nil)
		got[first]++
	}
	most := 0
	for _, n := range got {
		most = max(most, n)
	}
	if most > doors/2 || len(got) < 5 {
		t.Errorf("of %d doors %d went to one engine, %d engines were used: %v, want at most half on one engine and at least 5 engines",
			doors, most, len(got), got)
	}
}

func TestSlowStartRampsUpWeightOfNewEngines(t *testing.T) {
	now := time.Unix(1000, 0)
	up := func(seconds int) func(*Candidate) {
		return func(c *Candidate) { c.Since = now.Add(-time.Duration(seconds) * time.Second) }
	}
	long := func(c *Candidate) { c.Since = time.Time{} }
	for _, c := range []struct {
		name string
		cs   []Candidate
		ramp time.Duration
		want []int
	}{
		{"just up", []Candidate{healthy("a", long), healthy("b", up(0))}, 30 * time.Second, []int{100, 10}},
		{"half way", []Candidate{healthy("a", long), healthy("b", up(15))}, 30 * time.Second, []int{100, 55}},
		{"over", []Candidate{healthy("a", long), healthy("b", up(30))}, 30 * time.Second, []int{100, 100}},
		{"all at once", []Candidate{healthy("a", up(3)), healthy("b", up(3)), healthy("c", up(3))}, 30 * time.Second, []int{100, 100, 100}},
		{"one after the other", []Candidate{healthy("a", up(3)), healthy("b", up(2))}, 30 * time.Second, []int{100, 84}},
		{"alone", []Candidate{healthy("a", up(0))}, 30 * time.Second, []int{100}},
		{"the oldest is draining", []Candidate{healthy("a", long, func(c *Candidate) { c.State = peer.StateDraining }), healthy("b", up(0))},
			30 * time.Second, []int{100, 100}},
		{"small weights stay", []Candidate{healthy("a", long), healthy("b", up(0), func(c *Candidate) { c.Weight = 3 })},
			30 * time.Second, []int{100, 1}},
		{"the clock was set back", []Candidate{healthy("a", long), healthy("b", up(-9))}, 30 * time.Second, []int{100, 10}},
		{"off", []Candidate{healthy("a", long), healthy("b", up(0))}, 0, []int{100, 100}},
	} {
		SlowStart(c.cs, now, c.ramp)
		var got []int
		for _, x := range c.cs {
			got = append(got, x.Weight)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: weights %v, want %v", c.name, got, c.want)
		}
	}
}

func seeded() *rand.Rand { return rand.New(rand.NewPCG(7, 7)) }

func good(id string) Candidate {
	return Candidate{
		Engine: peer.EngineID(id), NodeName: "node-" + id[:1], Weight: 100, State: peer.StateActive,
		Status: peer.StatusAlive, Health: peer.Healthy, Load: Load{Permille: -1, Usage: peer.Usage{Signal: peer.SignalRequests}},
	}
}

func TestEligibleNamesWhyAnEngineIsExcluded(t *testing.T) {
	cases := []struct {
		name   string
		change func(*Candidate)
		req    Request
		want   Reason
	}{
		{"good", func(*Candidate) {}, Request{}, ""},
		{"draining", func(c *Candidate) { c.State = peer.StateDraining }, Request{}, NodeDraining},
		{"standby", func(c *Candidate) { c.State = peer.StateStandby }, Request{}, NodeStandby},
		{"state of a later version", func(c *Candidate) { c.State = "resting" }, Request{}, NodeUnknown},
		{"suspect", func(c *Candidate) { c.Status = peer.StatusSuspect }, Request{}, NodeSuspect},
		{"failed", func(c *Candidate) { c.Status = peer.StatusFailed }, Request{}, NodeLost},
		{"never seen", func(c *Candidate) { c.Status = peer.StatusUnknown }, Request{}, NodeLost},
		{"unhealthy", func(c *Candidate) { c.Health = peer.Unhealthy }, Request{}, Unhealthy},
		{"dead", func(c *Candidate) { c.Health = peer.Dead }, Request{}, Dead},
		{"no health yet", func(c *Candidate) { c.Health = "" }, Request{}, Unhealthy},
		{"tried", func(*Candidate) {}, Request{Exclude: []peer.EngineID{"a/x"}}, Excluded},
		{"tag there", func(c *Candidate) { c.Tags = []string{"big", "gpu"} }, Request{Tag: "gpu"}, ""},
		{"tag missing", func(c *Candidate) { c.Tags = []string{"big"} }, Request{Tag: "gpu"}, TagMissing},
		{"room for one", func(c *Candidate) { c.MaxSessions, c.Load.Sessions, c.Unreported = 10, 8, 1 }, Request{}, ""},
		{"full by what this door opened", func(c *Candidate) { c.MaxSessions, c.Load.Sessions, c.Unreported = 10, 8, 2 }, Request{}, Full},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			e := good("a/x")
			c.change(&e)
			ok, got := Eligible(e, c.req)
			if got != c.want || ok != (c.want == "") {
				t.Errorf("Eligible = %v, %q, want %q", ok, got, c.want)
			}
		})
	}
}

func TestChooseWorksWithZeroOneOrTwoEngines(t *testing.T) {
	for _, s := range []Strategy{LeastLoaded{}, Random{}, RoundRobin{}, Sessions{}} {
		var st State
		if a, b := Choose(s, nil, seeded(), &st); a != -1 || b != -1 {
			t.Errorf("%s: Choose among no engines = %d, %d; want -1, -1", s, a, b)
		}
		if a, b := Choose(s, []Candidate{good("a/x")}, seeded(), &st); a != 0 || b != -1 {
			t.Errorf("%s: Choose among one engine = %d, %d; want 0, -1", s, a, b)
		}
		a, b := Choose(s, []Candidate{good("a/x"), good("b/x")}, seeded(), &st)
		if a == b || a < 0 || b < 0 || a > 1 || b > 1 {
			t.Errorf("%s: Choose among two engines = %d, %d; want both", s, a, b)
		}
	}
	if got := (LeastLoaded{}).Guess(nil, seeded()); got != -1 {
		t.Errorf("Guess among no engines = %d, want -1", got)
	}
}

func TestLessLoadedEngineRanksFirstRegardlessOfInputOrder(t *testing.T) {
	cases := []struct {
		name     string
		strategy Strategy
		a, b     func(*Candidate) // a must be first
	}{
		{"fewer sessions", LeastLoaded{}, func(c *Candidate) { c.Load.Sessions = 3 }, func(c *Candidate) { c.Load.Sessions = 4 }},
		{"own count corrects the report", LeastLoaded{}, func(c *Candidate) { c.Load.Sessions = 4 },
			func(c *Candidate) { c.Load.Sessions, c.Unreported = 3, 2 }},
		{"weight", LeastLoaded{}, func(c *Candidate) { c.Load.Sessions, c.Weight = 15, 200 }, func(c *Candidate) { c.Load.Sessions = 9 }},
		{"busy time", LeastLoaded{}, func(c *Candidate) { c.Load.Sessions = 14 },
			func(c *Candidate) { c.Load.Sessions, c.Load.Usage.Busy = 10, 600 }},
		{"other signals", LeastLoaded{}, func(c *Candidate) { c.Load.Sessions = 14 },
			func(c *Candidate) { c.Load.Sessions, c.Load.Usage.Pressure = 10, 600 }},
		{"light load is noise", LeastLoaded{}, func(c *Candidate) { c.Load.Sessions, c.Load.Usage.Pressure = 100, 90 },
			func(c *Candidate) { c.Load.Sessions = 101 }},
		{"the queue of engines that are always busy", LeastLoaded{},
			func(c *Candidate) { c.Load.Usage.Work = peer.Work{Busy: 1000, Queue: 4000} },
			func(c *Candidate) { c.Load.Usage.Work = peer.Work{Busy: 1000, Queue: 5000} }},
		{"a larger engine may have a longer queue", LeastLoaded{},
			func(c *Candidate) { c.Load.Usage.Work, c.Weight = peer.Work{Busy: 1000, Queue: 7000}, 200 },
			func(c *Candidate) { c.Load.Usage.Work = peer.Work{Busy: 1000, Queue: 5000} }},
		{"a reload on an engine that is always busy", LeastLoaded{},
			func(c *Candidate) { c.Load.Usage.Work = peer.Work{Busy: 1000, Queue: 5000} },
			func(c *Candidate) { c.Load.Usage.Work, c.Load.Usage.Pressure = peer.Work{Busy: 1000, Queue: 4000}, 900 }},
		{"a slow engine", LeastLoaded{}, func(c *Candidate) { c.Load.Usage.Work = peer.Work{Busy: 600, SessionCost: 30} },
			func(c *Candidate) { c.Load.Usage.Work = peer.Work{Busy: 500, SessionCost: 120} }},
		{"sessions that were just placed", LeastLoaded{}, func(c *Candidate) { c.Load.Usage.Busy = 500 },
			func(c *Candidate) { c.Load.Usage.Work = peer.Work{Busy: 400, Fresh: 20_000} }},
		{"sessions that this door just placed", LeastLoaded{}, func(c *Candidate) { c.Load.Sessions, c.Load.Usage.Busy = 1000, 500 },
			func(c *Candidate) { c.Load.Sessions, c.Load.Usage.Busy, c.Unreported = 980, 400, 20 }},
		{"an older agent's engine does not look idle", LeastLoaded{}, func(c *Candidate) { c.Load.Sessions, c.Load.Usage.Busy = 10, 900 },
			func(c *Candidate) { c.Load.Sessions, c.Load.Usage = 11, peer.Usage{} }},
		{"sessions only", Sessions{}, func(c *Candidate) { c.Load.Sessions, c.Load.Usage.Pressure = 3, 990 },
			func(c *Candidate) { c.Load.Sessions = 4 }},
		{"equal: the holder of the document", LeastLoaded{}, func(c *Candidate) { c.HoldsDocument = true }, func(*Candidate) {}},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			a, b := good("a/x"), good("b/x")
			c.a(&a)
			c.b(&b)
			a.Load.Baseline = BaselineOf([]Candidate{a, b})
			b.Load.Baseline = a.Load.Baseline
			rng := seeded()
			for range 20 {
				if first, _ := Choose(c.strategy, []Candidate{a, b}, rng, nil); first != 0 {
					t.Fatalf("Choose prefers %+v, want %+v", b, a)
				}
				if first, _ := Choose(c.strategy, []Candidate{b, a}, rng, nil); first != 1 {
					t.Fatalf("Choose in reverse order prefers %+v, want %+v", b, a)
				}
				if got := c.strategy.Guess([]Candidate{b, a}, rng); got != 1 {
					t.Fatalf("Guess prefers %+v, want %+v", b, a)
				}
			}
		})
	}
}

func TestSecondEngineWinsIfItHasLessLoadOrTheFirstRefuses(t *testing.T) {
	yes := func(sessions int) Answer {
		return Answer{OK: true, Weight: 100, Load: Load{Sessions: sessions, Permille: -1}}
	}
	no := Answer{Reason: Full}
	cases := []struct {
		name string
		s    Strategy
		a, b Answer
		want bool
	}{
		{"less", LeastLoaded{}, yes(4), yes(3), true},
		{"equal keeps the first", LeastLoaded{}, yes(3), yes(3), false},
		{"more", LeastLoaded{}, yes(3), yes(4), false},
		{"first refuses", LeastLoaded{}, no, yes(900), true},
		{"second refuses", LeastLoaded{}, yes(900), no, false},
		{"both refuse", LeastLoaded{}, no, no, false},
		{"round-robin ignores load", RoundRobin{}, yes(4), yes(3), false},
		{"round-robin skips a refusal", RoundRobin{}, no, yes(3), true},
		{"random ignores load", Random{}, yes(4), yes(3), false},
		{"by sessions", Sessions{}, yes(4), yes(3), true},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			if got := Better(c.s, c.a, c.b); got != c.want {
				t.Errorf("Better = %v, want %v", got, c.want)
			}
		})
	}
}

func TestRoundRobinInterleavesHeavierEngines(t *testing.T) {
	cs := []Candidate{good("a/x"), good("b/x"), good("c/x")}
	cs[0].Weight = 300
	var st State
	var got string
	for range 10 {
		first, _ := Choose(RoundRobin{}, cs, nil, &st)
		got += string(cs[first].Engine.Node())
	}
	if want := "abacaabaca"; got != want {
		t.Errorf("turns are %s, want %s", got, want)
	}
}

func TestSampleDrawsDistinctEnginesUniformly(t *testing.T) {
	cs := make([]Candidate, 9)
	rng := seeded()
	seen := map[int]int{}
	for range 2000 {
		drawn := sample(cs, maxSample, rng)
		mine := map[int]bool{}
		for _, i := range drawn {
			mine[i] = true
			seen[i]++
		}
		if len(mine) != maxSample {
			t.Fatalf("sample = %v, want %d distinct indexes", drawn, maxSample)
		}
	}
	for i := range cs {
		if seen[i] < 1000 || seen[i] > 1222 { // the expected count is 2000 * 5/9 = 1111
			t.Errorf("index %d was drawn %d times of 2000 samples of 5 of 9, want 1000 to 1222", i, seen[i])
		}
	}
}

func TestExplainListsEligibleEnginesFirstWithReasons(t *testing.T) {
	cs := []Candidate{good("c/x"), good("b/x"), good("a/x"), good("d/x"), good("e/y"), good("f/x"), good("g/x")}
	cs[0].Load.Sessions = 12
	cs[1].Load.Sessions, cs[1].Unreported, cs[1].Load.Usage = 4, 1, peer.Usage{Pressure: 615, Signal: peer.SignalCPU}
	cs[5].Load.Usage = peer.Usage{Signal: peer.SignalMemory, Saturated: true}
	ruledOut := func(c *Candidate) Reason { return map[peer.EngineID]Reason{"g/x": "rule"}[c.Engine] }
	cs[2].Health = peer.Dead
	cs[3].State, cs[3].Load.Usage = peer.StateDraining, peer.Usage{Pressure: 980, Signal: peer.SignalCPU}
	cs[4].Load.Sessions, cs[4].Weight = 12, 400
	var b bytes.Buffer
	testkit.OK(t, writeTable(&b, Explain(LeastLoaded{}, cs, ruledOut)))
	testkit.Golden(t, "testdata/explain.txt", b.Bytes())
}

// writeTable writes the explanations as a table.
func writeTable(w io.Writer, lines []Explanation) error {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(tw, "ENGINE\tNODE\tSESSIONS\tWEIGHT\tLOAD\tSCORE\tTAKES SESSIONS")
	for _, l := range lines {
		takes := "yes"
		if !l.Eligible {
			takes = "no: " + string(l.Reason)
		}
		fmt.Fprintf(tw, "%s\t%s\t%d\t%d\t%d %s\t%d\t%s\n",
			l.Engine, l.NodeName, l.Sessions, l.Weight, 1000-l.Spare, l.Usage.Signal, l.Score, takes)
	}
	return tw.Flush()
}

func TestStrategyNamesEqualTheValuesOfPlacementStrategySetting(t *testing.T) {
	spec, _ := fsm.SchemaOf("placement.strategy")
	if len(spec.Values) != len(strategies()) {
		t.Errorf("the setting has %d values, and there are %d strategies, want as many of each", len(spec.Values), len(strategies()))
	}
	for _, name := range spec.Values {
		if s, err := ParseStrategy(name); err != nil || s.Name() != name {
			t.Errorf("ParseStrategy(%q) = %v, %v; want the strategy of that name", name, s, err)
		}
	}
	if s, err := ParseStrategy(""); err != nil || s.Name() != spec.Default {
		t.Errorf("the default strategy is %v, %v; want %s", s, err, spec.Default)
	}
	if _, err := ParseStrategy("lowest"); err == nil {
		t.Error("ParseStrategy accepts an unknown name, want an error")
	}
}
