// Package fault injects faults into a laboratory cluster. Each fault checks that the cluster is healthy, injects itself, verifies
// that it took effect, and heals.
//
// A fault without effect tests nothing, so it fails the run.
package fault

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/ushercluster/usher/scripts/lab/history"
	"github.com/ushercluster/usher/scripts/lab/plan"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// Fault is a single-use fault. One goroutine calls its methods in order. Heal is called even if an earlier method failed, and may
// be called twice.
type Fault interface {
	// Healthy returns an error unless a probe confirms that the fault is absent.
	Healthy(ctx context.Context) error
	Inject(ctx context.Context) error
	// Verify returns an error unless a probe confirms, after a short wait at most, that the fault is in effect.
	Verify(ctx context.Context) error
	// Heal removes the fault. It does not wait until the cluster has recovered.
	Heal(ctx context.Context) error
}

// Env gives a fault its cluster, its victim, its parameters and a way to record losses.
type Env struct {
	World *world.World
	Use   plan.Use
	// Victim is the affected node, or nil for plan.All.
	Victim *world.Node
	// Taken lists the victims of other faults in the same step.
	Taken []*world.Node
	Rand  *rand.Rand
	// The fault calls Lost before it disrupts a node, and Back when the node has recovered. For nodes that are still lost when Heal
	// returns, the caller records the recovery.
	Lost func(*world.Node, history.LossKind)
	Back func(*world.Node)
}

// ErrSkipped is wrapped by errors that explain why this machine does not support a fault.
var ErrSkipped = errors.New("this machine does not support the fault")

// makers returns the constructors of all faults, keyed by their names in package plan.
func makers() map[string]func(Env) Fault {
	return map[string]func(Env) Fault{
		"kill":              func(e Env) Fault { return &kill{Env: e} },
		"pause":             func(e Env) Fault { return &pause{Env: e} },
		"isolate":           func(e Env) Fault { return newCut(e, both) },
		"one-way":           func(e Env) Fault { return newCut(e, side(1+e.Rand.IntN(2))) },
		"bridge":            newBridge,
		"black-hole":        func(e Env) Fault { return &blackHole{Env: e} },
		"loss":              func(e Env) Fault { return &loss{cut: *newCut(e, both)} },
		"resets":            func(e Env) Fault { return &resets{cut: *newCut(e, both)} },
		"flapping":          newFlapping,
		"delay":             func(e Env) Fault { return &delay{Env: e} },
		"slow-disk":         func(e Env) Fault { return &slowDisk{Env: e} },
		"hanging-disk":      func(e Env) Fault { return &hangingDisk{Env: e} },
		"failing-fsync":     func(e Env) Fault { return &failingFsync{Env: e} },
		"full-disk":         func(e Env) Fault { return &fullDisk{Env: e} },
		"power-cut":         func(e Env) Fault { return &powerCut{Env: e, nodes: []*world.Node{e.Victim}} },
		"power-cut-all":     func(e Env) Fault { return &powerCut{Env: e, nodes: e.World.Nodes} },
		"kill-all":          func(e Env) Fault { return &killAll{Env: e} },
		"quota":             func(e Env) Fault { return &quota{Env: e} },
		"clock":             func(e Env) Fault { return &clock{Env: e} },
		"membership":        func(e Env) Fault { return &membership{Env: e} },
		"drain":             func(e Env) Fault { return &drain{Env: e} },
		"rolling-restart":   func(e Env) Fault { return &rollingRestart{Env: e} },
		"snapshot-transfer": func(e Env) Fault { return &snapshotTransfer{Env: e} },
		"snapshot-cut":      newSnapshotCut,
		"rolled-back":       func(e Env) Fault { return &rolledBack{Env: e} },
		"crash-loop":        func(e Env) Fault { return &crashLoop{Env: e} },
	}
}

// Open creates the fault that e.Use names, without injecting it.
func Open(e Env) (Fault, error) {
	f, ok := makers()[e.Use.Fault]
	if !ok {
		return nil, fmt.Errorf("there is no fault called %q", e.Use.Fault)
	}
	if e.Use.Role != plan.All && e.Victim == nil {
		return nil, fmt.Errorf("fault %s has no victim", e.Use.Fault)
	}
	return f(e), nil
}

// others returns all nodes except the victim. Victims of other faults come last, so that probes use an unaffected node.
func (e Env) others() []*world.Node {
	free := e.World.Others(append([]*world.Node{e.Victim}, e.Taken...)...)
	return append(free, e.World.Others(append([]*world.Node{e.Victim}, free...)...)...)
}

// someOther returns a random node other than the victim, preferring one that is running.
func (e Env) someOther() *world.Node {
	others := e.others()
	first := e.Rand.IntN(len(others))
	for i := range others {
		if o := others[(first+i)%len(others)]; o.Running() {
			return o
		}
	}
	return others[first]
}

// between returns a random duration in [least, most).
func (e Env) between(least, most time.Duration) time.Duration {
	return least + time.Duration(e.Rand.Int64N(int64(most-least)))
}

// loop is a background goroutine that runs until it is canceled.
type loop struct {
	cancel context.CancelFunc
	done   chan error
}

// begin runs f in the background. f must return when its context ends.
func begin(ctx context.Context, f func(ctx context.Context) error) *loop {
	ctx, cancel := context.WithCancel(ctx)
	l := &loop{cancel: cancel, done: make(chan error, 1)}
	go func() { l.done <- f(ctx) }()
	return l
}

// end cancels the loop, waits for it, and returns its error. It returns nil if l is nil.
func (l *loop) end() error {
	if l == nil {
		return nil
	}
	l.cancel()
	err := <-l.done
	l.done <- nil // so that a second call does not block
	return err
}
