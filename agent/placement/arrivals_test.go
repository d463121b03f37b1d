package placement

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// place chooses one engine among cs, as if each queried node responded with the load that cs shows.
func place(s Strategy, cs []Candidate, rng *rand.Rand) int {
	cs = Tiers(s, cs)[0]
	first, second := Choose(s, cs, rng, new(State))
	answer := func(i int) Answer { return Answer{OK: true, Load: cs[i].Load}.WithCandidate(cs[i]) }
	if second >= 0 && Better(s, answer(first), answer(second)) {
		return second
	}
	return first
}

func TestStartingOrFailingEngineGetsLimitedShareOfNewUsers(t *testing.T) {
	const users = 3000
	now := time.Unix(1000, 0)
	started := func(ago time.Duration) func(*Candidate) { return func(c *Candidate) { c.Since = now.Add(-ago) } }
	fails := func(f peer.Failures) func(*Candidate) { return func(c *Candidate) { c.Load.Usage.Failures = f } }
	none := func(*Candidate) {}
	for _, c := range []struct {
		name          string
		first, others func(*Candidate)
		share         float64 // the share of new users that the first of three engines must get
	}{
		{"it has just started", started(0), none, 10.0 / 210},
		{"it started 18 s ago", started(18 * time.Second), none, 64.0 / 264},
		{"its slow start is over", started(30 * time.Second), none, 1},
		{"all started together", started(4 * time.Second), started(5 * time.Second), 1},
		{"it is suspected", fails(peer.FailuresSuspected), none, 1.0 / 6},
		{"it fails", fails(peer.FailuresConfirmed), none, 1.0 / 6},
		{"it fails, and a user has made the others suspect", fails(peer.FailuresConfirmed), fails(peer.FailuresSuspected), 1.0 / 6},
		{"a user has made all suspect", fails(peer.FailuresSuspected), fails(peer.FailuresSuspected), 1},
	} {
		for _, s := range []Strategy{LeastLoaded{}, Sessions{}, LoadedDocument{}} {
			cs := []Candidate{good("a/x"), good("b/x"), good("c/x")}
			c.first(&cs[0])
			for i := range cs {
				if cs[i].Loaded = true; i > 0 {
					cs[i].Load.Sessions, cs[i].Load.Usage.Busy = 200, 700
					c.others(&cs[i])
				}
			}
			SlowStart(cs, now, 30*time.Second)
			got, rng := 0.0, rand.New(rand.NewPCG(1, 1))
			for range users {
				if place(s, cs, rng) == 0 {
					got += 1.0 / users
				}
			}
			if got < c.share-0.02 || got > c.share+0.02 {
				t.Errorf("%s, %s: the engine gets %.3f of the users, want %.3f", c.name, s.Name(), got, c.share)
			}
		}
	}
}

func TestFailingEngineIsNotPreferredToSaturatedOrDistantOnes(t *testing.T) {
	const users, share = 3000, 1.0 / 6
	for name, change := range map[string]func(*Candidate){
		"saturated":       func(c *Candidate) { c.Load.Usage.Saturated = true },
		"in another site": func(c *Candidate) { c.OtherSite = true },
	} {
		for _, s := range []Strategy{LeastLoaded{}, LoadedDocument{}} {
			cs := []Candidate{good("a/x"), good("b/x"), good("c/x")}
			cs[0].Load.Usage.Failures = peer.FailuresConfirmed
			for i := 1; i < len(cs); i++ {
				cs[i].Load.Sessions, cs[i].Load.Usage.Busy = 200, 700
				change(&cs[i])
			}
			got, rng := 0.0, rand.New(rand.NewPCG(1, 1))
			for range users {
				if place(s, cs, rng) == 0 {
					got += 1.0 / users
				}
			}
			if got < share-0.02 || got > share+0.02 {
				t.Errorf("%s, the others are %s: the failing engine gets %.3f of the users, want %.3f", s.Name(), name, got, share)
			}
		}
	}
}

func TestFailingEngineIsNotPreferredForItsDocuments(t *testing.T) {
	for failures, want := range map[peer.Failures]bool{peer.FailuresSuspected: true, peer.FailuresConfirmed: false} {
		c := good("a/x")
		if c.HoldsDocument, c.Load.Usage.Failures = true, failures; Loaded(&c, 0) != want {
			t.Errorf("Loaded at level %d is %v, want %v", failures, !want, want)
		}
	}
}

func TestEngineCountsAsFailingOnlyIfSeveralUsersFail(t *testing.T) {
	// A letter is a failure with that cause, x one with a new cause, d a page that is served and then dies, . a success, and + the passing
	// of three minutes.
	for script, want := range map[string]peer.Failures{
		"aa":                   peer.FailuresNone,
		"aaaaaaaaaaaaaaaaaaaa": peer.FailuresSuspected,
		"aaaaaaaaaaaaaaaaaaa.": peer.FailuresNone,
		"abceabce":             peer.FailuresSuspected,
		"dd":                   peer.FailuresNone,
		"ddd":                  peer.FailuresSuspected,
		"ddddd":                peer.FailuresConfirmed,
		"abcef":                peer.FailuresConfirmed,
		"xx.x.xx":              peer.FailuresConfirmed,
		"x.x.x.x.x.x.x.x.":     peer.FailuresNone,
		"xxxxxxxx.....":        peer.FailuresConfirmed,
		"xxxxxxxx......":       peer.FailuresNone,
		"xxxxx+":               peer.FailuresConfirmed,
		"xxxxx++":              peer.FailuresNone,
		"xxxxx++a":             peer.FailuresNone,
		"abcef+a+a":            peer.FailuresSuspected,
	} {
		var m Meter
		now := int64(time.Hour)
		for i, step := range script {
			session := uint64(i)
			switch step {
			case '+':
				now += int64(3 * time.Minute)
			case '.', 'x':
				m.Served(now, session, step == 'x', fmt.Sprint(i))
			case 'd':
				m.Served(now, session, false, "")
				m.Served(now, session, true, fmt.Sprint(i))
			default:
				m.Served(now, session, true, string(step))
			}
		}
		if got := m.Read(now).Failures; got != want {
			t.Errorf("after %q: level %d, want %d", script, got, want)
		}
	}
}

// shareWithLongPoll returns the first engine's share of 150 new users, while it holds a long poll that is renewed at an interval.
func shareWithLongPoll(engines int, renew, gap time.Duration) float64 {
	const users, tick = 150, 10 * time.Millisecond
	meters, cs, rng := make([]Meter, engines), make([]Candidate, engines), rand.New(rand.NewPCG(1, 1))
	for i := range cs {
		cs[i] = good(fmt.Sprintf("%d/x", i))
		cs[i].Load.Sessions = 20
	}
	for at, placed := time.Duration(0), 0; placed < users; at += tick {
		now := int64(at)
		if at%renew == 0 {
			if at > 0 {
				meters[0].End(now-int64(renew), now)
			}
			meters[0].Begin(now)
		}
		for i := range cs {
			cs[i].Load.Usage.Work = meters[i].Read(now)
		}
		if at >= 70*time.Second && at%gap == 0 {
			i := place(LeastLoaded{}, cs, rng)
			meters[i].Opened()
			cs[i].Load.Sessions++
			placed++
		}
	}
	return float64(cs[0].Load.Sessions-20) / users
}

func TestLongPollDoesNotTakeAnEngineOutOfUse(t *testing.T) {
	for _, engines := range []int{2, 3} {
		for _, renew := range []time.Duration{5 * time.Second, 30 * time.Second, time.Hour} {
			for _, gap := range []time.Duration{20 * time.Millisecond, 200 * time.Millisecond, 2 * time.Second} {
				if got := shareWithLongPoll(engines, renew, gap) * float64(engines); got < 0.8 {
					t.Errorf("%d engines, a poll of %v, a user every %v: %.2f of its share, want at least 0.8", engines, renew, gap, got)
				}
			}
		}
	}
}

func TestLongRunningRequestsCountAsQueuedInsteadOfBusy(t *testing.T) {
	var m Meter
	for range 12 {
		m.Begin(0)
	}
	var got peer.Work
	for s := range int64(600) {
		got = m.Read(s * int64(time.Second))
	}
	if want := (peer.Work{Queue: 12_000}); got != want {
		t.Errorf("an engine that hangs with 12 requests shows %+v, want %+v", got, want)
	}
}
