package detection

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/lab/fault"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// lossKind is a way of losing a leader.
type lossKind struct {
	name string // shown in the report
	open func(fault.Env) (fault.Fault, error)
	// slow means that injection takes a moment, so the outage is measured from its end.
	slow bool
	// ends means that the process exits, which suppresses crash detection for a while.
	ends bool
}

func lossKinds() []lossKind {
	named := func(name string) func(fault.Env) (fault.Fault, error) {
		return func(e fault.Env) (fault.Fault, error) {
			e.Use.Fault = name
			return fault.Open(e)
		}
	}
	return []lossKind{
		{name: "killed", open: named("kill"), ends: true},
		{name: "hung (SIGSTOP)", open: named("pause")},
		{name: "black-holed", open: func(e fault.Env) (fault.Fault, error) { return fault.Silence(e), nil }, slow: true},
		{name: "hung disk", open: named("hanging-disk"), slow: true, ends: true},
	}
}

// outage holds the write outages for one kind of leader failure.
type outage struct {
	how
	what  string
	took  []time.Duration
	never int // number of runs in which writes did not resume within patience
}

// patience is the time limit for writes to resume.
const patience = 30 * time.Second

// losses measures each kind of leader failure several times.
func (c *stage) losses(ctx context.Context) error {
	for _, k := range lossKinds() {
		o := outage{how: c.cfg.how, what: k.name}
		for i := range c.m.repeats {
			took, err := c.lose(ctx, k)
			switch {
			case errors.Is(err, errNever):
				o.never++
			case err != nil:
				return fmt.Errorf("%s, time %d: %w", k.name, i+1, err)
			default:
				o.took = append(o.took, took)
			}
			c.m.Say("  leader %s, %d of %d: %s", k.name, i+1, c.m.repeats, o.last(err))
		}
		c.m.outages = append(c.m.outages, o)
	}
	return nil
}

func (o outage) last(err error) string {
	if err != nil {
		return err.Error()
	}
	return milliseconds(o.took[len(o.took)-1]) + " ms"
}

// errNever is a measurement result, not a failure of the laboratory.
var errNever = fmt.Errorf("no write was acknowledged within %s", patience)

// lose fails the leader while the writers use the other nodes, and returns the write outage once the cluster has recovered.
func (c *stage) lose(ctx context.Context, k lossKind) (took time.Duration, err error) {
	if k.ends && c.cfg.Detects {
		if err := cluster.Sleep(ctx, time.Until(c.began.Add(damping+time.Second))); err != nil {
			return 0, err
		}
	}
	victim, err := c.ready(ctx)
	if err != nil {
		return 0, err
	}
	f, err := k.open(c.env("", victim))
	if err != nil {
		return 0, err
	}
	if err := f.Healthy(ctx); err != nil {
		return 0, err
	}
	defer func() {
		if e := c.repair(ctx, f); e != nil {
			err = fmt.Errorf("afterwards: %w", e) // takes precedence over errNever
		}
	}()
	at := time.Now()
	if k.ends {
		c.began = at
	}
	if err := f.Inject(ctx); err != nil {
		return 0, err
	}
	if k.slow {
		at = time.Now()
	}
	if err := f.Verify(ctx); err != nil {
		return 0, fmt.Errorf("the fault had no effect: %w", err)
	}
	span, err := c.load.Recovered(ctx, at, patience)
	if err != nil {
		if ctx.Err() == nil {
			err = errNever
		}
		return 0, err
	}
	if _, err := c.w.Leader(ctx, victim); err != nil {
		return 0, fmt.Errorf("nobody took over from %s: %w", victim.Name, err)
	}
	return span.Outage(), nil
}

// ready waits until the cluster is healthy, moves the writers off the leader, and returns the leader.
func (c *stage) ready(ctx context.Context) (*world.Node, error) {
	if err := c.w.Whole(ctx, wholeWithin); err != nil {
		return nil, err
	}
	leader, err := c.w.Leader(ctx)
	if err != nil {
		return nil, err
	}
	c.load.Avoid(slices.Index(c.w.Nodes, leader))
	c.load.Pause(false)
	if err := cluster.Sleep(ctx, settle); err != nil {
		return nil, err
	}
	if now, err := c.w.Leader(ctx); err != nil || now != leader {
		return nil, fmt.Errorf("%s lost the leadership unexpectedly (%w)", leader.Name, err)
	}
	return leader, nil
}

// repair pauses the writers, removes the fault, and waits for the failed node to catch up.
func (c *stage) repair(ctx context.Context, f fault.Fault) error {
	c.load.Pause(true)
	if err := heal(ctx, f); err != nil {
		return err
	}
	return c.w.Whole(ctx, wholeWithin)
}
