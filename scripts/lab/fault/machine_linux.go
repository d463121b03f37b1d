package fault

import (
	"context"
	"fmt"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/lab/history"
)

// quota limits the agent to between 5 and 20 % of one core.
type quota struct{ Env }

func (f *quota) Healthy(ctx context.Context) error { return running(ctx, f.Victim) }

func (f *quota) Inject(context.Context) error {
	f.Lost(f.Victim, history.LossStarved)
	return f.Victim.Quota(5 + f.Rand.IntN(16))
}

// Verify loads the agent until it is throttled. It checks after every request, because a starved agent responds so slowly that
// further requests would extend the fault far beyond its planned duration.
func (f *quota) Verify(ctx context.Context) error {
	before, err := f.Victim.Throttled()
	if err != nil {
		return err
	}
	return cluster.Until(ctx, 10*time.Second, "the quota is used up", func(ctx context.Context) error {
		for range 50 {
			_, _ = f.Victim.Client.Nodes(ctx, api.Stale()) // the request only makes the agent use CPU time, so its result is ignored
			if now, err := f.Victim.Throttled(); err != nil || now != before {
				return err
			}
		}
		return fmt.Errorf("%s was never throttled", f.Victim.Name)
	})
}

func (f *quota) Heal(context.Context) error { return f.Victim.Quota(0) }

// clock shifts the agent's wall clock forward or backward.
type clock struct{ Env }

// steps returns realistic clock errors, from an NTP step to a wrong time zone or date.
func steps() []time.Duration {
	return []time.Duration{3 * time.Second, 45 * time.Second, 10 * time.Minute, 2 * time.Hour, 26 * time.Hour}
}

func (f *clock) Healthy(ctx context.Context) error {
	off, err := f.clockOff(ctx)
	if err == nil && off.Abs() > 2*time.Second {
		err = fmt.Errorf("the clock of %s is off by %s", f.Victim.Name, off)
	}
	return err
}

// clockOff returns how far the agent's clock is ahead, using the timestamp of its doctor report. The report takes seconds if other
// nodes are unreachable.
func (f *clock) clockOff(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	d, err := f.Victim.Client.Doctor(ctx)
	if err != nil {
		return 0, fmt.Errorf("ask %s what time it is: %w", f.Victim.Name, err)
	}
	return time.Until(d.At), nil
}

func (f *clock) Inject(context.Context) error {
	f.Lost(f.Victim, history.LossUnknown)
	all := steps()
	ahead := all[f.Rand.IntN(len(all))]
	if f.Rand.IntN(2) == 0 {
		ahead = -ahead
	}
	return f.Victim.SetClock(ahead)
}

func (f *clock) Verify(ctx context.Context) error {
	return cluster.Until(ctx, 10*time.Second, "the node shows another time", func(ctx context.Context) error {
		off, err := f.clockOff(ctx)
		if err == nil && off.Abs() < 2*time.Second {
			err = fmt.Errorf("the clock of %s is off by %s", f.Victim.Name, off)
		}
		return err
	})
}

func (f *clock) Heal(context.Context) error { return f.Victim.SetClock(0) }

// drain drains a node and activates it again.
type drain struct{ Env }

func (f *drain) Healthy(ctx context.Context) error { return f.state(ctx, "active") }

func (f *drain) state(ctx context.Context, want string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	n, err := f.Victim.Client.Node(ctx, f.Victim.Name, api.Stale())
	if err == nil && string(n.State) != want {
		err = fmt.Errorf("%s is %s, not %s", f.Victim.Name, n.State, want)
	}
	return err
}

func (f *drain) Inject(ctx context.Context) error {
	f.Lost(f.Victim, history.LossDrained)
	return cluster.Until(ctx, 20*time.Second, "the node drains", func(ctx context.Context) error {
		change := api.StateChange{Deadline: api.Duration(f.Use.Length / 2), Reason: "laboratory"}
		_, err := f.someOther().Client.Drain(ctx, f.Victim.Name, change)
		return err
	})
}

func (f *drain) Verify(ctx context.Context) error {
	return cluster.Until(ctx, 5*time.Second, "the node knows that it drains", func(ctx context.Context) error {
		return f.state(ctx, "draining")
	})
}

func (f *drain) Heal(ctx context.Context) error {
	return cluster.Until(ctx, 30*time.Second, "the node is active", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		_, err := f.someOther().Client.Activate(ctx, f.Victim.Name, api.StateChange{Reason: "laboratory"})
		return err
	})
}
