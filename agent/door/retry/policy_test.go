package retry

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

const failAfter = 5 * time.Second

var start = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

// factsOf describes a GET that has failed on an engine without other routes, at a door that has no room for waits.
func factsOf(f session.Failure) Facts {
	f.Route, f.Settled = "a/app", true
	return Facts{Failure: f, Began: start, Now: start, IsIdempotent: true, IsIntact: true, FailAfter: failAfter}
}

func TestKindOfFailureDecidesBetweenRetryMoveAndErrorPage(t *testing.T) {
	type failure = session.Failure
	for name, c := range map[string]struct {
		failure   failure
		isOpening bool
		past      Record
		want      Action
		code      string // of the page, with GiveUp
	}{
		"dead, has time to come back":  {failure: failure{Refusal: session.RefusedDead, DeadFor: time.Second}, code: "engine_dead"},
		"dead for too long":            {failure: failure{Refusal: session.RefusedDead, DeadFor: failAfter}, want: MoveSession},
		"dead, nobody's work is there": {failure: failure{Refusal: session.RefusedDead}, isOpening: true, want: MoveSession},
		"owner gone":                   {failure: failure{Refusal: session.RefusedGone}, want: MoveSession},
		"engine was taken away":        {failure: failure{Refusal: session.RefusedNotHere}, want: MoveSession},
		"owner out of reach":           {failure: failure{Refusal: session.RefusedUnreachable}, code: "owner_unreachable"},
		"owner out of reach, opening":  {failure: failure{Refusal: session.RefusedUnreachable}, isOpening: true, want: MoveSession},
		"busy":                         {failure: failure{Refusal: session.RefusedBusy}, code: "engine_unreachable"},
		"busy, opening":                {failure: failure{Refusal: session.RefusedBusy}, isOpening: true, want: MoveSession},
		"full":                         {failure: failure{Refusal: session.RefusedFull}, isOpening: true, want: MoveSession},
		"draining, of a client's key":  {failure: failure{Refusal: session.RefusedDraining}, want: MoveSession},
		"session over":                 {failure: failure{Refusal: session.RefusedEnded}, want: ReplaceSession},
		"moved by an operator":         {failure: failure{Refusal: session.RefusedMoved, MovedTo: "b/x"}, want: Follow},
		"no seat":                      {failure: failure{Refusal: session.RefusedNoSeat}, isOpening: true, code: "no_seat"},
		"connection lost":              {failure: *session.Refuse(session.RefusedLost), want: Revisit},
		"connection lost twice":        {failure: *session.Refuse(session.RefusedLost), past: Record{isRepeated: true}, code: "connection_lost"},
		"timeout":                      {failure: failure{Final: page.EngineTimeout, Sent: true}, code: "engine_timeout"},
		"hung":                         {failure: failure{Refusal: session.RefusedHung}, want: MoveSession},
		"word of a later version":      {failure: failure{Refusal: "resting"}, code: "internal"},
	} {
		t.Run(name, func(t *testing.T) {
			f := factsOf(c.failure)
			f.IsOpening = c.isOpening
			if _, got := Next(c.past, f); got.Do != c.want || got.Do == GiveUp && got.Problem.Code != c.code {
				t.Errorf("Next = %+v, want action %v %s", got, c.want, c.code)
			}

			f.IsIntact = false
			if _, got := Next(c.past, f); got.Do != GiveUp || got.Problem == nil {
				t.Errorf("Next for a request that cannot be sent again = %+v, want GiveUp with a page", got)
			}
		})
	}
}

func TestUserOfARestartingEngineIsToldToWaitAtLeastASecond(t *testing.T) {
	_, got := Next(Record{}, factsOf(session.Failure{Refusal: session.RefusedDead, DeadFor: failAfter - 200*time.Millisecond}))
	if got.Problem.RetryAfter != time.Second {
		t.Errorf("RetryAfter = %s, want 1s", got.Problem.RetryAfter)
	}
}

func TestRequestThatWasSentToALostOwnerIsReportedAsLost(t *testing.T) {
	for _, refusal := range []session.Refusal{session.RefusedGone, session.RefusedUnreachable} {
		for _, isOpening := range []bool{false, true} {
			f := factsOf(session.Failure{Refusal: refusal, Sent: true})
			f.IsIdempotent, f.IsOpening = false, isOpening
			if _, got := Next(Record{}, f); got.Problem != page.ConnectionLost {
				t.Errorf("the step after %s with IsOpening=%v is %+v, want the page connection_lost", refusal, isOpening, got)
			}
		}
	}
}

// randomFacts returns a failure at the given time that some remedy applies to.
func randomFacts(r *rand.Rand, now time.Time) Facts {
	refusals := []session.Refusal{
		session.RefusedDead, session.RefusedGone, session.RefusedUnreachable, session.RefusedMoved, session.RefusedEnded,
		session.RefusedNotHome, session.RefusedUnhealthy, session.RefusedLost,
	}
	f := factsOf(*session.Refuse(refusals[r.IntN(len(refusals))]))
	f.Began, f.Now, f.Heard = now, now, now
	f.Settled, f.MayWait, f.RestartHold = false, true, 10*time.Second
	f.IsOpening, f.IsHeld, f.IsLost = r.IntN(2) == 0, r.IntN(2) == 0, r.IntN(4) == 0
	f.IsDisputed = f.Refusal == session.RefusedNotHome && r.IntN(2) == 0
	f.Routes = []peer.EngineID{f.Route}
	return f
}

func TestEveryRequestEndsAndNoneThatMayHaveActedIsSentAgain(t *testing.T) {
	for seed := range uint64(5000) {
		r := rand.New(rand.NewPCG(seed, 0))
		isIdempotent, now := r.IntN(2) == 0, start
		past, step, f := Record{}, Step{Do: Revisit}, Facts{}

		for steps := 0; step.Do != GiveUp; steps++ {
			if steps > 10_000 {
				t.Fatalf("seed %d: the request has not ended after %d steps", seed, steps)
			}

			// Failures tend to last.
			now = now.Add(step.Pause)
			if steps == 0 || step.Do != CheckOwner && r.IntN(1+int(seed%50)) == 0 {
				f = randomFacts(r, now)
			}
			f.Now, f.IsIdempotent = now, isIdempotent

			past, step = Next(past, f)
			if f.Sent && !isIdempotent && step.Do != GiveUp {
				t.Fatalf("seed %d: a POST that has failed with %s continues with %+v", seed, f.Refusal, step)
			}
		}
	}
}

func TestOnlyAnUnreadRequestWaitsForItsClosedEngineAndNoneMoves(t *testing.T) {
	closed := func(stale, unread bool) session.Failure {
		return session.Failure{Refusal: session.RefusedLost, Sent: true, Closed: true, Stale: stale, Unread: unread}
	}
	dead := session.Failure{Refusal: session.RefusedDead, DeadFor: time.Hour}
	for name, c := range map[string]struct {
		failures []session.Failure // the last one repeats
		hasBody  bool
		attempts int
	}{
		"read on a new connection":         {failures: []session.Failure{closed(false, false)}, attempts: 1},
		"read on a reused one":             {failures: []session.Failure{closed(true, false), dead}, attempts: 2},
		"read, and then unread":            {failures: []session.Failure{closed(true, false), closed(false, true), dead}, attempts: 2},
		"unread":                           {failures: []session.Failure{closed(false, true), dead}, attempts: 22},
		"unread twice at once":             {failures: []session.Failure{closed(true, true), closed(false, true), dead}, attempts: 23},
		"unread again after the restart":   {failures: []session.Failure{closed(false, true), dead, closed(false, true)}, attempts: 3},
		"unread, but perhaps only in part": {failures: []session.Failure{closed(false, true), dead}, hasBody: true, attempts: 1},
		"unread, and the node is lost":     {failures: []session.Failure{closed(false, true), {Refusal: session.RefusedGone}}, attempts: 2},
	} {
		past, step, now, attempts := Record{}, Step{Do: Resend}, start, 0
		for ; step.Do == Resend; attempts++ {
			now = now.Add(step.Pause)
			f := factsOf(c.failures[min(attempts, len(c.failures)-1)])
			f.Now, f.MayWait, f.HasBody = now, true, c.hasBody
			past, step = Next(past, f)
		}
		if step.Do != GiveUp || step.Problem != page.ConnectionLost || attempts != c.attempts {
			t.Errorf("%s: %+v after %d attempts, want connection_lost after %d", name, step, attempts, c.attempts)
		}
	}
}
