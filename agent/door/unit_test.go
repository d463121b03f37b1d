package door

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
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
