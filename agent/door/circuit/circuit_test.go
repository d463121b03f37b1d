package circuit

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"
)

var settings = Settings{Failures: 3, Pause: 5 * time.Second}

const second = time.Second

// source returns a source whose client and path both differ from those of any other number.
func source(n byte) Source { return Source{Client: string(rune(n)), Path: "/" + string(rune(n))} }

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
		m = m.done(permit, o, source(c|0x20), now, 0.5, s)
		if s.Failures > 0 && m.streak.n >= s.Failures && m.streak.clients { // The engine then drops the agent's own request too.
			m = m.done(permit, Lost, Source{}, now, 0.5, s)
		}
	}
	return m, refused
}

func TestBreakerOpensAfterFailuresAndClosesAfterResponse(t *testing.T) {
	const open = "aLbLaL" // sessions a and b lose three connections (L) in a row, which opens the circuit
	const held = "aTbTaT"
	tests := map[string]struct {
		script  string
		shut    bool
		refused string
	}{
		"nothing":                                  {"", false, ""},
		"two failures are tolerated":               {"aLbL", false, ""},
		"three failures open it":                   {"aLbLcL", true, ""},
		"only consecutive failures count":          {"aLbLc.aLbLc.", false, ""},
		"failures of one session are tolerated":    {"aLaLaLaLaLaL", false, ""},
		"a second session's failure opens it":      {"aLaLaLaLaLbT", true, ""},
		"unclear outcomes are no failures":         {"aLbLa?b?c?", false, ""},
		"unclear outcomes do not reset the count":  {"aLbLc?cL", true, ""},
		"new sessions are refused":                 {open + "C.", true, "C"},
		"open sessions continue":                   {open + "cL", true, ""},
		"an open session's response closes it":     {open + "c.C.", false, ""},
		"timeouts refuse open sessions too":        {held + "c.C.", true, "cC"},
		"mostly timeouts refuse open sessions":     {"aTbTaLc.", true, "c"},
		"mostly lost connections do not":           {"aTbLaLcL", true, ""},
		"half timeouts do not":                     {"aTbLbLbTaLaTc.", false, ""},
		"no probe during the pause":                {held + "++++c.", true, "c"},
		"a probe after the pause":                  {held + "+++++c.", false, ""},
		"a new session may be the probe":           {held + "+++++C.", false, ""},
		"a failed probe reopens it":                {held + "+++++cTa.", true, "a"},
		"the second pause is twice as long":        {held + "+++++cT+++++++++a.", true, "a"},
		"the second pause ends":                    {held + "+++++cT++++++++++a.", false, ""},
		"a lost probe lets open sessions continue": {held + "+++++cLa.", false, ""},
		"an unclear probe allows another":          {held + "+++++c?a.", false, ""},
		"a request that passes anyway is no probe": {open + "+++++cLC.", false, ""},
		"a response resets the pause":              {held + "+++++cT++++++++++a.aTbTaT+++++c.", false, ""},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			m, refused := drive(t, tc.script, settings)
			if m.tripped != tc.shut || refused != tc.refused {
				t.Errorf("after %q: open %v, refused %q; want %v, %q", tc.script, m.tripped, refused, tc.shut, tc.refused)
			}
		})
	}
}

func TestFailuresOfOneClientOrPathOnlyRaiseDoubt(t *testing.T) {
	for name, from := range map[string]func(n string) Source{
		"one client": func(n string) Source { return Source{"ada", "/" + n} },
		"one path":   func(n string) Source { return Source{n, "/crash"} },
		"one route":  func(n string) Source { return Source{n, "/crash/" + n} },
	} {
		var c Circuit
		var got []Change
		fail := func(who Source) {
			permit, _ := c.Closed()
			got = append(got, c.Done(permit, Lost, who, time.Unix(1000, 0), settings))
		}
		for _, n := range "abcdef" {
			fail(from(string(n)))
		}
		fail(Source{})
		if want := []Change{None, None, Doubted, None, None, Doubted, Opened}; !slices.Equal(got, want) {
			t.Errorf("%s: six failures and one of the agent's own request cause %v, want %v", name, got, want)
		}
	}
}

func TestDisabledBreakerRefusesNothing(t *testing.T) {
	if m, _ := drive(t, "aLbLaTbTaLbLaTbT", Settings{Pause: second}); m.tripped {
		t.Error("a disabled breaker opened after eight failures, want it closed")
	}
	m, _ := drive(t, "aTbTaT", settings)
	m, permit, wait := m.enter(true, time.Unix(1000, 0), Settings{Pause: second})
	if m.tripped || wait > 0 || permit.probe != 0 {
		t.Errorf("enter after disabling: open %v, wait %v, probe %d; want an ordinary permit", m.tripped, wait, permit.probe)
	}
}

// An open circuit lets one request through as a probe, and that request hangs. Other requests are refused for the length of one pause,
// and then a second probe may start. From then on a failure of the first probe is ignored, but a response to it still closes the circuit.
func TestSlowProbeIsReplacedAfterOnePause(t *testing.T) {
	m, _ := drive(t, "aTbTaT", settings)
	now := time.Unix(1005, 0)
	m, first, wait := m.enter(true, now, settings)
	if wait > 0 || first.probe == 0 {
		t.Fatalf("enter after the pause = %+v, %v; want a probe and no wait", first, wait)
	}
	if _, _, wait = m.enter(true, now.Add(4*second), settings); wait != second {
		t.Errorf("enter during the probe: wait %v, want 1s", wait)
	}
	m, next, wait := m.enter(false, now.Add(5*second), settings)
	if wait > 0 || next.probe == first.probe {
		t.Fatalf("enter one pause later = %+v, %v; want a new probe and no wait", next, wait)
	}
	if n := m.done(first, Late, source(1), now.Add(5*second), 0, settings); n != m {
		t.Error("the failure of a replaced probe changed the state, want it ignored")
	}
	if n := m.done(first, Answered, source(1), now.Add(5*second), 0, settings); n.tripped {
		t.Error("the response to a replaced probe left the circuit open, want it closed")
	}
	if n := m.done(next, Late, source(1), now.Add(5*second), 0, settings); n.epoch == m.epoch {
		t.Error("the failure of the second probe was ignored, want the circuit reopened")
	}
}

// Requests that began before the circuit changed are ignored, because hundreds may hit the same timeout.
func TestOutcomesOfRequestsBegunBeforeAStateChangeAreIgnored(t *testing.T) {
	now := time.Unix(1000, 0)
	var m machine
	m, old, _ := m.enter(true, now, settings)
	for range 5 {
		m = m.done(old, Late, source(1), now, 0.5, settings)
		m = m.done(old, Late, source(2), now, 0.5, settings)
	}
	if m.pause != 1 || !m.tripped {
		t.Errorf("after ten timeouts of one epoch: open %v, pause number %d; want true, 1", m.tripped, m.pause)
	}
	if n := m.done(old, Answered, source(1), now, 0.5, settings); n != m {
		t.Error("the response to an earlier request changed the state, want it ignored")
	}
}

func TestPauseDoublesUpToItsLimit(t *testing.T) {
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
				m = m.done(permit, o, source(b>>4&1), now, float64(b)/256, settings)
				checkDone(t, before, m, permit, o, now)
			}
		}
	})
}

func checkEnter(t *testing.T, m machine, permit Permit, wait time.Duration, bound bool, now time.Time) {
	t.Helper()
	switch {
	case !m.tripped && wait > 0:
		t.Fatal("a closed circuit refused a request, want a permit")
	case m.tripped && !bound && wait == 0 && now.Before(m.until):
		t.Fatal("a new session got a permit during the pause, want a refusal")
	case m.tripped && bound && !m.holds && wait > 0:
		t.Fatal("an open session was refused although the engine fails quickly, want a permit")
	case m.tripped && m.holds && wait == 0 && permit.probe == 0:
		t.Fatal("a request got an ordinary permit although the engine times out, want a probe or a refusal")
	case permit.probe != 0 && !m.probed.IsZero() && now.Before(m.probed.Add(settings.Pause)):
		t.Fatal("a second probe started within one pause, want a refusal")
	case wait > 2*maxPause:
		t.Fatalf("enter: wait %v, want at most %v", wait, 2*maxPause)
	}
}

func checkDone(t *testing.T, was, m machine, permit Permit, o Outcome, now time.Time) {
	t.Helper()
	switch {
	case permit.epoch != was.epoch && m != was:
		t.Fatal("a permit of an earlier epoch changed the state, want it ignored")
	case m.epoch == was.epoch && m.tripped != was.tripped:
		t.Fatal("the circuit opened or closed within an epoch, want a new epoch")
	case o == Unclear && m.tripped != was.tripped:
		t.Fatal("an unclear outcome opened or closed the circuit, want no transition")
	case was.tripped && !m.tripped && o != Answered:
		t.Fatalf("outcome %d closed the circuit, want only a response to close it", o)
	case !was.tripped && m.tripped && (was.streak.n+1 < settings.Failures || o != Lost && o != Late):
		t.Fatalf("the circuit opened after %d requests, want %d failures first", was.streak.n+1, settings.Failures)
	case m.epoch != was.epoch && m.tripped && !now.Before(m.until):
		t.Fatalf("the circuit opened until %v, want a time after %v", m.until, now)
	case m.epoch < was.epoch:
		t.Fatalf("the epoch fell from %d to %d, want it to grow", was.epoch, m.epoch)
	}
}

func TestLockFreeChecksAgreeWithBreakerState(t *testing.T) {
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
		return c.Done(permit, Late, source(who), now, settings)
	}
	permit, _ := c.Closed()
	if !c.UnchangedByAnswer(permit) {
		t.Error("UnchangedByAnswer of a new circuit = false, want true")
	}
	fail(1)
	if c.UnchangedByAnswer(permit) {
		t.Error("UnchangedByAnswer after a failure = true, want false")
	}
	closed(true)
	fail(1)
	if got := fail(2); got != Opened {
		t.Errorf("Done after three failures = %v, want Opened", got)
	}
	closed(false)
	if c.UnchangedByAnswer(permit) {
		t.Error("UnchangedByAnswer of an open circuit = true, want false")
	}
	st := c.Status(now, settings)
	now = now.Add(st.Wait)
	if got := c.Status(now, settings); st.State != Open || !st.Holds || got.State != HalfOpen || !c.Opens(now, settings) {
		t.Errorf("Status = %+v, and after the pause %+v; want open with Holds, then half-open", st, got)
	}
	if got := fail(1); got != Reopened {
		t.Errorf("Done of a failed probe = %v, want Reopened", got)
	}
	c.Reset()
	closed(true)
	if got := c.Status(now, settings).Opens; got != 2 {
		t.Errorf("Status.Opens = %d, want 2", got)
	}
	fail(1)
	fail(1)
	fail(2)
	now = now.Add(c.Status(now, settings).Wait)
	probe, _ := c.Enter(false, now, settings)
	if got := c.Done(probe, Answered, source(9), now, settings); got != Recovered {
		t.Errorf("Done of a successful probe = %v, want Recovered", got)
	}
	closed(true)
}

func TestConcurrentRequestsCauseNoDataRace(t *testing.T) {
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
					c.Done(permit, Outcome(rng.IntN(4)), source(byte(i)), at, settings)
				}
				c.Opens(at, settings)
			}
		})
	}
	wait.Wait()
}

func TestClosedCircuitAllocatesNothing(t *testing.T) {
	var c Circuit
	if n := testing.AllocsPerRun(100, func() {
		permit, ok := c.Closed()
		if !ok || !c.UnchangedByAnswer(permit) {
			t.Error("a new circuit needs its lock for a successful request, want it closed and unchanged")
		}
	}); n > 0 {
		t.Errorf("a request through a closed circuit allocates %v times, want 0", n)
	}
}
