package door

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestDecide(t *testing.T) {
	const after = 5 * time.Second
	cases := []struct {
		name string
		a    attempt
		want action
		code string // error code of the page, for giveUp
	}{
		{"dead, has time to come back", attempt{Failure: session.Failure{Refusal: session.RefusedDead, DeadFor: time.Second}}, giveUp, "engine_dead"},
		{"dead for too long", attempt{Failure: session.Failure{Refusal: session.RefusedDead, DeadFor: after}}, moveSession, ""},
		{"dead, nobody's work is there", attempt{Failure: session.Failure{Refusal: session.RefusedDead}, opening: true}, moveSession, ""},
		{"owner gone", attempt{Failure: session.Failure{Refusal: session.RefusedGone}}, moveSession, ""},
		{"engine was taken away", attempt{Failure: session.Failure{Refusal: session.RefusedNotHere}}, moveSession, ""},
		{"owner out of reach", attempt{Failure: session.Failure{Refusal: session.RefusedUnreachable}}, giveUp, "owner_unreachable"},
		{"owner out of reach, opening", attempt{Failure: session.Failure{Refusal: session.RefusedUnreachable}, opening: true}, moveSession, ""},
		{"busy", attempt{Failure: session.Failure{Refusal: session.RefusedBusy}}, giveUp, "engine_unreachable"},
		{"busy, opening", attempt{Failure: session.Failure{Refusal: session.RefusedBusy}, opening: true}, moveSession, ""},
		{"full", attempt{Failure: session.Failure{Refusal: session.RefusedFull}, opening: true}, moveSession, ""},
		{"draining, of a client's key", attempt{Failure: session.Failure{Refusal: session.RefusedDraining}}, moveSession, ""},
		{"session over", attempt{Failure: session.Failure{Refusal: session.RefusedEnded}}, replaceSession, ""},
		{"moved by an operator", attempt{Failure: session.Failure{Refusal: session.RefusedMoved, MovedTo: "b/x"}}, followSession, ""},
		{"no seat", attempt{Failure: session.Failure{Refusal: session.RefusedNoSeat}, opening: true}, giveUp, "no_seat"},
		{"connection lost", attempt{Failure: session.Failure{Refusal: session.RefusedLost, Sent: true}}, retryEngine, ""},
		{"connection lost twice", attempt{Failure: session.Failure{Refusal: session.RefusedLost, Sent: true}, repeated: true}, giveUp, "connection_lost"},
		{"timeout", attempt{Failure: session.Failure{Final: page.EngineTimeout, Sent: true}}, giveUp, "engine_timeout"},
		{"word of a later version", attempt{Failure: session.Failure{Refusal: "resting"}}, giveUp, "internal"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			c.a.failAfter, c.a.replayable = after, true
			got, page := decide(c.a)
			if got != c.want || got == giveUp && page.Code != c.code {
				t.Errorf("%v with %+v, want %v %s", got, page, c.want, c.code)
			}
			c.a.replayable = false
			if got, page = decide(c.a); got != giveUp || page == nil {
				t.Errorf("a request that cannot be sent again: %v with %v", got, page)
			}
		})
	}
	if p := page.EngineDead(200 * time.Millisecond); p.RetryAfter != time.Second {
		t.Errorf("retry after %s", p.RetryAfter)
	}
}

func TestRendezvous(t *testing.T) {
	var cs []placement.Candidate
	for i := range 5 {
		cs = append(cs, placement.Candidate{Engine: peer.EngineID(string(rune('a'+i)) + "/x"), Weight: 100})
	}
	cs[0].Weight = 300
	const keys = 7000
	first, moved := map[peer.EngineID]int{}, 0
	for i := range keys {
		id := session.ID{byte(i), byte(i >> 8), 77}
		all := append([]placement.Candidate(nil), cs...)
		placement.Rendezvous(id[:], all)
		first[all[0].Engine]++
		fewer := append([]placement.Candidate(nil), cs[:4]...)
		placement.Rendezvous(id[:], fewer)
		if fewer[0].Engine != all[0].Engine {
			moved++
			if all[0].Engine != cs[4].Engine {
				t.Fatal("a key moved whose engine stayed")
			}
		}
	}
	if moved != first["e/x"] {
		t.Errorf("%d keys moved, %d had to", moved, first["e/x"])
	}
	for e, n := range first {
		want := keys / 7
		if e == "a/x" {
			want *= 3
		}
		if n < want*9/10 || n > want*11/10 {
			t.Errorf("%s has %d keys, want about %d", e, n, want)
		}
	}
}

// A session may move back and forth between two engines without making requests loop.
func TestMovesForthAndBack(t *testing.T) {
	ms, now := newMoves(), time.Unix(1_800_000_000, 0)
	a := binding{session: session.ID{1}, engine: "a/x"}
	b := binding{session: session.ID{1}, engine: "b/x", moves: 1, open: session.OpenMove}
	back := binding{session: session.ID{1}, engine: "a/x", moves: 2, open: session.OpenMove}
	alive := func(peer.ID) bool { return false }
	to := func(x binding) func() (binding, *page.Problem) {
		return func() (binding, *page.Problem) { return x, nil }
	}
	ms.do(a, now, false, to(b))
	if got := ms.follow(a, alive); got != b {
		t.Errorf("a went to %+v", got)
	}
	ms.do(b, now, false, to(back))
	for _, old := range []binding{a, b} {
		if got := ms.follow(old, alive); got != back {
			t.Errorf("%+v went to %+v", old, got)
		}
	}
	if got := ms.follow(back, alive); got != back {
		t.Errorf("where it is now, it is sent on to %+v", got)
	}
	if _, pr := ms.do(back, now, false, func() (binding, *page.Problem) { return a, page.NoEngine }); pr != page.NoEngine {
		t.Errorf("problem %v", pr)
	}
	if got := ms.follow(back, alive); got != back {
		t.Error("a failure is remembered")
	}
	ms.sweep(now.Add(moveMemory + 1))
	if len(ms.m)+len(ms.ends) != 0 {
		t.Error("moves are kept for ever")
	}
}
