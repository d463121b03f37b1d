package door

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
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
		{"dead, has time to come back", attempt{failure: failure{refused: refusedDead, deadFor: time.Second}}, giveUp, "engine_dead"},
		{"dead for too long", attempt{failure: failure{refused: refusedDead, deadFor: after}}, moveSession, ""},
		{"dead, nobody's work is there", attempt{failure: failure{refused: refusedDead}, opening: true}, moveSession, ""},
		{"owner gone", attempt{failure: failure{refused: refusedGone}}, moveSession, ""},
		{"engine was taken away", attempt{failure: failure{refused: refusedNotHere}}, moveSession, ""},
		{"owner out of reach", attempt{failure: failure{refused: refusedUnreachable}}, giveUp, "owner_unreachable"},
		{"owner out of reach, opening", attempt{failure: failure{refused: refusedUnreachable}, opening: true}, moveSession, ""},
		{"busy", attempt{failure: failure{refused: refusedBusy}}, giveUp, "engine_unreachable"},
		{"busy, opening", attempt{failure: failure{refused: refusedBusy}, opening: true}, moveSession, ""},
		{"full", attempt{failure: failure{refused: refusedFull}, opening: true}, moveSession, ""},
		{"draining, of a client's key", attempt{failure: failure{refused: refusedDraining}}, moveSession, ""},
		{"session over", attempt{failure: failure{refused: refusedEnded}}, replaceSession, ""},
		{"moved by an operator", attempt{failure: *movedOn("b/x")}, followSession, ""},
		{"no seat", attempt{failure: failure{refused: refusedNoSeat}, opening: true}, giveUp, "no_seat"},
		{"connection lost", attempt{failure: failure{refused: refusedLost, sent: true}}, retryEngine, ""},
		{"connection lost twice", attempt{failure: failure{refused: refusedLost, sent: true}, repeated: true}, giveUp, "connection_lost"},
		{"timeout", attempt{failure: failure{final: page.EngineTimeout, sent: true}}, giveUp, "engine_timeout"},
		{"word of a later version", attempt{failure: failure{refused: "resting"}}, giveUp, "internal"},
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
		id := SessionID{byte(i), byte(i >> 8), 77}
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
	a := binding{session: SessionID{1}, engine: "a/x"}
	b := binding{session: SessionID{1}, engine: "b/x", moves: 1, open: openMove}
	back := binding{session: SessionID{1}, engine: "a/x", moves: 2, open: openMove}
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

// Only a limited number of ended sessions is remembered.
func TestEndedIsBounded(t *testing.T) {
	tb := newTable(nil)
	for i := range 3 * maxEnded {
		tb.end(SessionID{0, byte(i), byte(i >> 8)})
	}
	s := tb.shard(SessionID{})
	if len(s.ended) != maxEnded || len(s.order) != maxEnded {
		t.Errorf("%d ended sessions are kept, %d in order", len(s.ended), len(s.order))
	}
	last := 3*maxEnded - 1
	if _, ended, _ := tb.enter(SessionID{0, byte(last), byte(last >> 8)}, nil, "", passMark{}, 1); !ended {
		t.Error("the newest is forgotten")
	}
}
