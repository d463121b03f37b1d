//go:build linux

package placement

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
)

const retryAfter = time.Second // a user looks at an error for this long before reloading

// visit is a visitor at one balancer.
type visit struct {
	visitor
	tab     *tab
	window  window
	change  change
	changed string // the address of the server that changes
	late    *durations

	tally tally
}

// play loads the page, and acts until the visit or the window ends. It fails only if a result does not come within responseTimeout.
func (v *visit) play(ctx context.Context) error {
	defer v.tab.close()

	end := min(v.leaves, v.window.to)
	due := v.arrives
	for i := 0; due < end; i++ {
		if err := cadence.Sleep(ctx, due-v.now()); err != nil {
			return err
		}
		began := v.now()
		v.late.add(began - due)

		// The first wait is for the page itself.
		work := v.work
		if i == 0 {
			work = 0
		}
		outcome, err := v.await(ctx, work)
		if err != nil {
			return err
		}

		outcome.waits = []time.Duration{v.now() - began}
		if i == 0 {
			outcome.newUsers = 1
		}
		if i == 0 && v.tab.server == v.changed {
			outcome.onChanged = 1
		}
		if began >= v.window.from {
			v.tally.add(outcome)
		}
		due = v.now() + v.thinks[i]
	}

	// The page stays open until the user leaves.
	return cadence.Sleep(ctx, end-v.now())
}

func (v *visit) now() time.Duration { return time.Since(v.window.start) }

// await returns when the user has the result of an action, or only the page if work is zero. An impatient user reloads once, and every
// user reloads after an error. Both then repeat the action.
func (v *visit) await(ctx context.Context, work time.Duration) (t tally, _ error) {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()

	var giveUp <-chan time.Time
	if v.patience > 0 {
		giveUp = time.After(v.patience)
	}

	before := v.tab.server
	err := v.attempt(ctx, before == "", work, giveUp)
	for err != nil {
		if errors.Is(err, errImpatient) {
			t.reloads++
		} else {
			t.failures++
			t.failure = err
			if cadence.Sleep(ctx, retryAfter) != nil {
				return t, fmt.Errorf("a user got no result: %w", err)
			}
		}
		err = v.attempt(ctx, true, work, nil)
	}

	if before != "" && v.tab.server != before {
		t.moves++
	}
	return t, nil
}

// attempt loads the page if load is set, and then acts unless work is zero.
func (v *visit) attempt(ctx context.Context, load bool, work time.Duration, giveUp <-chan time.Time) error {
	if load {
		if err := v.tab.load(ctx); err != nil || work == 0 {
			return err
		}
	}

	// The apps sleep for as long as they are asked to, so a server is slow if all its users ask for more.
	isSlow := v.change == becomesSlow && v.tab.server == v.changed && v.now() >= v.window.from
	if isSlow {
		work *= slowFactor
	}
	return v.tab.ask(ctx, work, giveUp)
}
