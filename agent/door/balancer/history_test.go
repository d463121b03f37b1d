package balancer

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

func newTestPlacer() *placer {
	return newPlacer(rand.New(rand.NewPCG(3, 3)))
}

func candidatesOf(engines ...peer.EngineID) []placement.Candidate {
	var cs []placement.Candidate
	for _, e := range engines {
		cs = append(cs, placement.Candidate{Engine: e, Weight: 100, Load: placement.Load{Permille: -1}})
	}
	return cs
}

// yes returns a positive response that counts the door's placements up to since.
func yes(e peer.EngineID, sessions int, since session.Stamp) Response {
	return Response{Answer: placement.Answer{Engine: e, OK: true, Load: placement.Load{Sessions: sessions, Permille: -1}}, Since: since}
}

var testTime = time.Unix(1_800_000_000, 0)

func TestEngineChoiceCountsEachOwnPlacementOnce(t *testing.T) {
	const a, b = peer.EngineID("a/x"), peer.EngineID("b/x")
	cs := candidatesOf(a, b)
	cases := []struct {
		name    string
		ago     []time.Duration // how long ago the door placed each session on engine a
		answers []Response
		want    int
	}{
		{"none: the first of equals", nil, []Response{yes(a, 5, session.StampAt(testTime)), yes(b, 5, session.StampAt(testTime))}, 0},
		{"the fewer sessions", nil, []Response{yes(a, 6, session.StampAt(testTime)), yes(b, 5, session.StampAt(testTime))}, 1},
		{"answers come in any order", nil, []Response{yes(b, 5, session.StampAt(testTime)), yes(a, 6, session.StampAt(testTime))}, 1},
		{"later ones are added", []time.Duration{30, 20, 10}, []Response{yes(a, 5, session.StampAt(testTime)-25), yes(b, 6, session.StampAt(testTime)-25)}, 1},
		{"those that the answer holds are not", []time.Duration{30, 20, 10}, []Response{yes(a, 5, session.StampAt(testTime)-20), yes(b, 6, session.StampAt(testTime)-20)}, 0},
		{"one refuses", []time.Duration{1, 1, 1}, []Response{yes(a, 9, 0), {Answer: placement.Answer{Engine: b, Reason: placement.Full}}}, 0},
		{"one is silent", nil, []Response{yes(b, 99, 0)}, 1},
		{"both refuse", nil, []Response{{Answer: placement.Answer{Engine: a}}, {Answer: placement.Answer{Engine: b}}}, -1},
		{"both are silent", nil, nil, -1},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			ch := newTestPlacer()
			for _, ago := range c.ago {
				ch.remember(a, testTime.Add(-ago))
			}
			best, at := ch.settle(placement.LeastLoaded{}, cs, c.answers, testTime)
			if best != c.want {
				t.Fatalf("settle = %d, want %d", best, c.want)
			}
			if best < 0 {
				if at != 0 || ch.last != 0 && len(c.ago) == 0 {
					t.Error("settle recorded a placement although no engine accepted")
				}
				return
			}
			if got := ch.decided[cs[best].Engine]; len(got) == 0 || got[len(got)-1] != at {
				t.Errorf("decisions %v, want %d at their end", got, at)
			}
		})
	}
}

// A burst of queries that all get the same responses is divided equally.
func TestEngineChoiceEvensOutLoadDuringABurst(t *testing.T) {
	const a, b = peer.EngineID("a/x"), peer.EngineID("b/x")
	ch, cs, got := newTestPlacer(), candidatesOf(a, b), map[int]int{}
	since := session.StampAt(testTime) - 1
	for range 30 {
		best, at := ch.settle(placement.LeastLoaded{}, cs, []Response{yes(a, 4, since), yes(b, 0, since)}, testTime)
		if at <= since {
			t.Fatal("settle returned a stamp that is not later than the query's")
		}
		got[best]++
	}
	if got[0] != 13 || got[1] != 17 {
		t.Errorf("the engines got %v sessions, want 13 and 17", got)
	}
}

// Queries in progress count as load, so that those that settle late can still even it out.
func TestEngineChoiceCountsPendingQueriesAsLoad(t *testing.T) {
	const a, b = peer.EngineID("a/x"), peer.EngineID("b/x")
	ch, since := newTestPlacer(), session.StampAt(testTime)-1
	ch.pending[a], ch.pending[b] = 9, 1
	got := map[int]int{}
	for range 6 {
		best, _ := ch.settle(placement.LeastLoaded{}, candidatesOf("c/x", "d/x"),
			[]Response{yes("c/x", 0, since), yes("d/x", 0, since)}, testTime)
		got[best]++
		ch.pending[a], ch.pending[b] = 9, 1
		best, _ = ch.settle(placement.LeastLoaded{}, candidatesOf(a, b), []Response{yes(a, 0, since), yes(b, 0, since)}, testTime)
		got[10+best]++
	}
	// Four of the eight other queries for a are expected to choose it, so b gets the first four of six sessions.
	if got[0] != 3 || got[1] != 3 || got[10] != 1 || got[11] != 5 {
		t.Errorf("sessions by engine = %v, want 3 and 3 without pending queries, and 1 and 5 with them", got)
	}
}

// In a burst, all engines are chosen before any query is settled. The queries are still spread evenly, and leave no state behind.
func TestChooseSpreadsQueriesEvenlyInABurst(t *testing.T) {
	ch, cs := newTestPlacer(), candidatesOf("a/x", "b/x", "c/x")
	queried, pairs := map[peer.EngineID]int{}, [][]placement.Candidate{}
	for range 60 {
		i, j := ch.choose(placement.LeastLoaded{}, cs)
		pairs = append(pairs, []placement.Candidate{cs[i], cs[j]})
		queried[cs[i].Engine]++
		queried[cs[j].Engine]++
	}
	for e, n := range queried {
		if n < 38 || n > 42 {
			t.Errorf("%s is queried %d times, want about 40", e, n)
		}
	}
	if diff := cmp.Diff(queried, ch.pending); diff != "" {
		t.Errorf("pending queries (-want +got):\n%s", diff)
	}
	for _, p := range pairs {
		ch.settle(placement.LeastLoaded{}, p, nil, testTime)
	}
	if len(ch.pending) != 0 {
		t.Errorf("pending after all queries were settled: %v, want none", ch.pending)
	}
}

func TestLoadComesFromNewestReportPlusOwnPlacements(t *testing.T) {
	const e = peer.EngineID("a/x")
	ago := func(d time.Duration) time.Time { return testTime.Add(-d) }
	cases := []struct {
		name      string
		reported  time.Time
		answered  time.Time // when the owner responded; zero if it never did
		decisions []time.Duration
		sessions  int // 10 comes from the report, 20 from the response
		own       int
	}{
		{"a report", ago(time.Second), time.Time{}, []time.Duration{3 * time.Second, time.Second, time.Millisecond}, 10, 1},
		{"no report", time.Time{}, time.Time{}, []time.Duration{2 * historyLife, time.Second, time.Millisecond}, 10, 2},
		{"an answer after the report", ago(2 * time.Second), ago(time.Second), []time.Duration{1500 * time.Millisecond, time.Second, time.Millisecond}, 20, 2},
		{"a report after the answer", ago(time.Second), ago(2 * time.Second), []time.Duration{1500 * time.Millisecond, time.Millisecond}, 10, 1},
		{"a report just after a good answer", ago(0), ago(ownerReportLife - 1), []time.Duration{2 * ownerReportLife, ownerReportLife / 2, time.Millisecond}, 20, 2},
		{"a report after an answer that is not good any more", ago(0), ago(ownerReportLife), []time.Duration{ownerReportLife / 2, time.Millisecond}, 10, 0},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			ch := newTestPlacer()
			for _, d := range c.decisions {
				ch.remember(e, ago(d))
			}
			if !c.answered.IsZero() {
				h := yes(e, 20, session.StampAt(c.answered.Add(-session.CountLag)))
				ch.reports[e] = ownerReport{load: h.Load, since: h.Since, heard: c.answered}
			}
			cand := placement.Candidate{Engine: e, Load: placement.Load{Sessions: 10}}
			p := ch.presume(cand, c.reported, testTime)
			if !p.OK || !p.presumed || p.Load.Sessions != c.sessions {
				t.Errorf("presume = %+v, want a presumed acceptance with %d sessions", p, c.sessions)
			}
			ch.correct(&cand, c.reported, testTime)
			if cand.Load.Sessions != c.sessions || cand.Unreported != c.own {
				t.Errorf("%d sessions and %d own, want %d and %d", cand.Load.Sessions, cand.Unreported, c.sessions, c.own)
			}
			// An estimated response is corrected by the same placements.
			if best, _ := ch.settle(placement.Sessions{}, candidatesOf(e, "b/x"), []Response{
				p, yes("b/x", c.sessions+c.own, session.StampAt(testTime)),
			}, testTime); best != 0 {
				t.Error("settle chose the other engine at equal load, want the estimated one")
			}
			ch = newTestPlacer()
			for _, d := range c.decisions {
				ch.remember(e, ago(d))
			}
			if c.own > 0 {
				if best, _ := ch.settle(placement.Sessions{}, candidatesOf(e, "b/x"), []Response{
					p, yes("b/x", c.sessions+c.own-1, session.StampAt(testTime)),
				}, testTime); best != 1 {
					t.Error("settle chose the estimated engine, want the other one with fewer sessions")
				}
			}
		})
	}
}

func TestOwnersNewestResponseIsRememberedButEstimatesAreNot(t *testing.T) {
	const e = peer.EngineID("a/x")
	ch := newTestPlacer()
	settle := func(h Response) { ch.settle(placement.LeastLoaded{}, candidatesOf(e), []Response{h}, testTime) }
	ch.remember(e, testTime) // added to the load, but not stored in the owner's response
	settle(yes(e, 5, 100))
	settle(yes(e, 4, 90)) // an older query whose response arrives later
	settle(Response{Answer: placement.Answer{Engine: e, Reason: placement.Full}, Since: 200})
	p := yes(e, 1, 300)
	p.presumed = true
	settle(p)
	if w := ch.reports[e]; w.load.Sessions != 5 || w.since != 100 || w.heard != testTime {
		t.Errorf("remembered response = %+v, want the one with 5 sessions since 100", w)
	}
	ch.sweep(testTime.Add(historyLife - 1))
	if len(ch.reports) != 1 || len(ch.decided) != 1 {
		t.Error("sweep forgot entries younger than historyLife")
	}
	ch.sweep(testTime.Add(2 * historyLife))
	if len(ch.reports)+len(ch.decided) != 0 {
		t.Errorf("sweep kept %v and %v, want nothing", ch.reports, ch.decided)
	}
}

func TestPlacementHistorySupportsUndoAndExpiry(t *testing.T) {
	const e = peer.EngineID("a/x")
	ch := newTestPlacer()
	var all []session.Stamp
	for range 3 {
		all = append(all, ch.remember(e, testTime))
	}
	if !slices.IsSorted(all) || all[0] == all[1] || all[1] == all[2] {
		t.Errorf("remember returned the stamps %v, want them strictly increasing", all)
	}
	ch.undo(e, all[1])
	ch.undo(e, all[1])
	ch.undo("b/x", all[0])
	if got := ch.decidedAfter(e, 0); got != 2 {
		t.Errorf("%d placements after one was undone, want 2", got)
	}
	ch.remember(e, testTime.Add(historyLife+time.Second))
	if got := ch.decidedAfter(e, 0); got != 1 {
		t.Errorf("%d placements after the old ones expired, want 1", got)
	}
	s := ch.remember(e, testTime) // the clock was set back
	if got := ch.decidedAfter(e, 0); got != 1 || s != session.StampAt(testTime) {
		t.Errorf("%d placements after the clock was set back, the last at %d; want one at the new time", got, s)
	}
	if i, at := ch.guess(placement.LeastLoaded{}, candidatesOf(e), testTime); i != 0 || ch.decided[e][1] != at {
		t.Errorf("guess = %d at %d, want engine 0 and a recorded placement", i, at)
	}
	if i, at := ch.guess(placement.LeastLoaded{}, nil, testTime); i != -1 || at != 0 {
		t.Errorf("guess without candidates = %d at %d, want -1 at 0", i, at)
	}
}
