package circuit

import (
	"math/rand/v2"
	"sync"
	"testing"
	"time"
)

var settings = Settings{Failures: 3, Pause: 5 * time.Second}

const second = time.Second

// drive runs a script against a machine. Each request ends in the second in which it began.
//
//	a b c   a request of that open session, followed by its outcome: L lost, T late, . answered, ? unclear
//	A B C   the same for a request that opens the session
//	+       a second passes
func drive(t *testing.T, script string, s Settings) (m machine, refused string) {
	t.Helper()
	now := time.Unix(1000, 0)
	for i := 0; i < len(script); i++ {
		c := script[i]
		if c == '+' {
			now = now.Add(second)
			continue
		}
		i++
		var permit Permit
		var wait time.Duration
		m, permit, wait = m.enter(c >= 'a', now, s)
		if wait > 0 {
			refused += string(c)
			continue
		}
		o := map[byte]Outcome{'L': Lost, 'T': Late, '.': Answered, '?': Unclear}[script[i]]
		m = m.done(permit, o, Session{c | 0x20}, now, 0.5, s)
	}
	return m, refused
}

func TestMachine(t *testing.T) {
	const open = "aLbLaL" // three failures of two sessions, at once
	const held = "aTbTaT"
	tests := map[string]struct {
		script  string
		shut    bool
		refused string
	}{
		"nothing":                                          {"", false, ""},
		"two failures are borne":                           {"aLbL", false, ""},
		"three are not":                                    {"aLbLcL", true, ""},
		"in a row":                                         {"aLbLc.aLbLc.", false, ""},
		"of one session they are borne":                    {"aLaLaLaLaLaL", false, ""},
		"until another meets the same":                     {"aLaLaLaLaLbT", true, ""},
		"what is unclear is no evidence":                   {"aLbLa?b?c?", false, ""},
		"nor does it clear the engine":                     {"aLbLc?cL", true, ""},
		"no session opens":                                 {open + "C.", true, "C"},
		"those that are there go on":                       {open + "cL", true, ""},
		"and their answers close it":                       {open + "c.C.", false, ""},
		"who would wait is held back":                      {held + "c.C.", true, "cC"},
		"mostly late is late":                              {"aTbTaLc.", true, "c"},
		"mostly lost is lost":                              {"aTbLaLcL", true, ""},
		"half late is not":                                 {"aTbLbLbTaLaTc.", false, ""},
		"before the pause is over":                         {held + "++++c.", true, "c"},
		"after it one may try":                             {held + "+++++c.", false, ""},
		"one that opens, too":                              {held + "+++++C.", false, ""},
		"its failure opens it again":                       {held + "+++++cTa.", true, "a"},
		"for twice as long":                                {held + "+++++cT+++++++++a.", true, "a"},
		"but not longer":                                   {held + "+++++cT++++++++++a.", false, ""},
		"a probe that is lost lets them go on":             {held + "+++++cLa.", false, ""},
		"unclear probes give the place back":               {held + "+++++c?a.", false, ""},
		"who is there is no probe, where it fails at once": {open + "+++++cLC.", false, ""},
		"an answer forgets the longer pause":               {held + "+++++cT++++++++++a.aTbTaT+++++c.", false, ""},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			m, refused := drive(t, tc.script, settings)
			if m.tripped != tc.shut || refused != tc.refused {
				t.Errorf("after %q: shut %v, refused %q, want %v, %q", tc.script, m.tripped, refused, tc.shut, tc.refused)
			}
		})
	}
}

func TestOff(t *testing.T) {
	if m, _ := drive(t, "aLbLaTbTaLbLaTbT", Settings{Pause: second}); m.tripped {
		t.Error("it opens")
	}
	m, _ := drive(t, "aTbTaT", settings)
	m, permit, wait := m.enter(true, time.Unix(1000, 0), Settings{Pause: second})
	if m.tripped || wait > 0 || permit.probe != 0 {
		t.Error("it stays open when it is switched off")
	}
}

// A slow probe blocks others for one pause. Then a new probe may start, and only its failure counts.
func TestSlowProbe(t *testing.T) {
	m, _ := drive(t, "aTbTaT", settings)
	now := time.Unix(1005, 0)
	m, first, wait := m.enter(true, now, settings)
	if wait > 0 || first.probe == 0 {
		t.Fatalf("no probe after the pause: %v", wait)
	}
	if _, _, wait = m.enter(true, now.Add(4*second), settings); wait != second {
		t.Errorf("beside the probe: wait %v", wait)
	}
	m, next, wait := m.enter(false, now.Add(5*second), settings)
	if wait > 0 || next.probe == first.probe {
		t.Fatalf("no second probe: %v", wait)
	}
	if n := m.done(first, Late, Session{1}, now.Add(5*second), 0, settings); n != m {
		t.Error("a probe that lost its place is judged")
	}
	if n := m.done(first, Answered, Session{1}, now.Add(5*second), 0, settings); n.tripped {
		t.Error("its answer is not believed")
	}
	if n := m.done(next, Late, Session{1}, now.Add(5*second), 0, settings); n.epoch == m.epoch {
		t.Error("the failure of the second is not believed")
	}
}

// Requests that began before the circuit changed are ignored, because hundreds may hit the same timeout.
func TestOldTurns(t *testing.T) {
	now := time.Unix(1000, 0)
	var m machine
	m, old, _ := m.enter(true, now, settings)
	for range 5 {
		m = m.done(old, Late, Session{1}, now, 0.5, settings)
		m = m.done(old, Late, Session{2}, now, 0.5, settings)
	}
	if m.pause != 1 || !m.tripped {
		t.Errorf("opened %d times by one failure", m.pause)
	}
	if n := m.done(old, Answered, Session{1}, now, 0.5, settings); n != m {
		t.Error("an answer from before closes it")
	}
}

func TestPauses(t *testing.T) {
	for _, tc := range []struct {
		pause time.Duration
		n     int
		r     float64
		want  time.Duration
	}{
		{5 * second, 0, 0.5, 5 * second}, {5 * second, 0, 0, 4 * second}, {5 * second, 1, 0.5, 10 * second},
		{5 * second, 3, 0.5, 40 * second}, {5 * second, 4, 0.5, maxPause}, {5 * second, 1 << 30, 0.5, maxPause},
		{10 * time.Minute, 7, 0.5, 10 * time.Minute},
	} {
		now := time.Unix(1000, 0)
		m := machine{pause: tc.n}.opened(true, now, tc.r, Settings{1, tc.pause})
		if got := m.until.Sub(now); got != tc.want {
			t.Errorf("pause %v, number %d, chance %v: %v, want %v", tc.pause, tc.n, tc.r, got, tc.want)
		}
	}
}

// FuzzMachine overlaps requests arbitrarily and checks the invariants after each step.
func FuzzMachine(f *testing.F) {
	f.Add([]byte{0, 1, 2, 3, 40, 41, 42, 43, 200, 201, 202})
	f.Add([]byte("open and close and open again, with many requests under way at a time"))
	f.Fuzz(func(t *testing.T, steps []byte) {
		now := time.Unix(1000, 0)
		var m machine
		var under []Permit
		for _, b := range steps {
			before := m
			switch b & 3 {
			case 0:
				now = now.Add(time.Duration(b>>2) * second / 4)
			case 1:
				bound := b&4 != 0
				var permit Permit
				var wait time.Duration
				m, permit, wait = m.enter(bound, now, settings)
				checkEnter(t, before, permit, wait, bound, now)
				if wait == 0 {
					under = append(under, permit)
				}
			default:
				if len(under) == 0 {
					continue
				}
				i := int(b>>5) % len(under)
				permit, o := under[i], Outcome(b>>2&3)
				under = append(under[:i], under[i+1:]...)
				m = m.done(permit, o, Session{b >> 4 & 1}, now, float64(b)/256, settings)
				checkDone(t, before, m, permit, o, now)
			}
		}
	})
}

func checkEnter(t *testing.T, m machine, permit Permit, wait time.Duration, bound bool, now time.Time) {
	t.Helper()
	switch {
	case !m.tripped && wait > 0:
		t.Fatal("a closed circuit refuses")
	case m.tripped && !bound && wait == 0 && now.Before(m.until):
		t.Fatal("a session opens during the pause")
	case m.tripped && bound && !m.holds && wait > 0:
		t.Fatal("a session is held back that would not wait")
	case m.tripped && m.holds && wait == 0 && permit.probe == 0:
		t.Fatal("one who would wait is let through, and is no probe")
	case permit.probe != 0 && !m.probed.IsZero() && now.Before(m.probed.Add(settings.Pause)):
		t.Fatal("two probes within a pause")
	case wait > 2*maxPause:
		t.Fatalf("wait %v", wait)
	}
}

func checkDone(t *testing.T, was, m machine, permit Permit, o Outcome, now time.Time) {
	t.Helper()
	switch {
	case permit.epoch != was.epoch && m != was:
		t.Fatal("an old permit changed it")
	case m.epoch == was.epoch && m.tripped != was.tripped:
		t.Fatal("it changed within an epoch")
	case o == Unclear && m.tripped != was.tripped:
		t.Fatal("what is unclear changed it")
	case was.tripped && !m.tripped && o != Answered:
		t.Fatal("it closed without an answer")
	case !was.tripped && m.tripped && (was.streak.n+1 < settings.Failures || o != Lost && o != Late):
		t.Fatalf("it opened after %d failures", was.streak.n+1)
	case m.epoch != was.epoch && m.tripped && !now.Before(m.until):
		t.Fatal("it opened without a pause")
	case m.epoch < was.epoch:
		t.Fatal("back in time")
	}
}

// The atomic word always matches the machine's state.
func TestWord(t *testing.T) {
	var c Circuit
	now := time.Unix(1000, 0)
	closed := func(want bool) {
		t.Helper()
		if _, ok := c.Closed(); ok != want || c.Opens(now, settings) != want || (c.Status(now, settings).State == Closed) != want {
			t.Errorf("closed %v, opens %v, status %+v, want %v", ok, c.Opens(now, settings), c.Status(now, settings), want)
		}
	}
	fail := func(who byte) Change {
		permit, _ := c.Enter(true, now, settings)
		return c.Done(permit, Late, Session{who}, now, settings)
	}
	permit, _ := c.Closed()
	if !c.UnchangedByAnswer(permit) {
		t.Error("an answer would change a circuit that has seen nothing")
	}
	fail(1)
	if c.UnchangedByAnswer(permit) {
		t.Error("an answer would change nothing after a failure")
	}
	closed(true)
	fail(1)
	if got := fail(2); got != Opened {
		t.Errorf("change %v", got)
	}
	closed(false)
	if c.UnchangedByAnswer(permit) {
		t.Error("an answer would change nothing while it is open")
	}
	st := c.Status(now, settings)
	now = now.Add(st.Wait)
	if got := c.Status(now, settings); st.State != Open || !st.Holds || got.State != HalfOpen || !c.Opens(now, settings) {
		t.Errorf("%+v, then %+v", st, got)
	}
	if got := fail(1); got != Reopened {
		t.Errorf("change %v", got)
	}
	c.Reset()
	closed(true)
	if got := c.Status(now, settings).Opens; got != 2 {
		t.Errorf("opened %d times", got)
	}
	fail(1)
	fail(1)
	fail(2)
	now = now.Add(c.Status(now, settings).Wait)
	probe, _ := c.Enter(false, now, settings)
	if got := c.Done(probe, Answered, Session{9}, now, settings); got != Recovered {
		t.Errorf("change %v", got)
	}
	closed(true)
}

func TestConcurrently(t *testing.T) {
	var c Circuit
	var wait sync.WaitGroup
	now := time.Unix(1000, 0)
	for i := range 4 {
		wait.Go(func() {
			rng := rand.New(rand.NewPCG(1, uint64(i)))
			for n := range 2000 {
				at := now.Add(time.Duration(n) * second)
				permit, w := c.Enter(n%3 > 0, at, settings)
				if w == 0 {
					c.Done(permit, Outcome(rng.IntN(4)), Session{byte(i)}, at, settings)
				}
				c.Opens(at, settings)
			}
		})
	}
	wait.Wait()
}

func TestAllocatesNothing(t *testing.T) {
	var c Circuit
	if n := testing.AllocsPerRun(100, func() {
		permit, ok := c.Closed()
		if !ok || !c.UnchangedByAnswer(permit) {
			t.Error("not closed")
		}
	}); n > 0 {
		t.Errorf("%v allocations", n)
	}
}
