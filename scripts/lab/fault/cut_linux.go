package fault

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/lab/history"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// side is the direction in which packets are dropped, from the victim's point of view.
type side int

const (
	inward  side = 1
	outward side = 2
	both    side = inward | outward
)

// cut drops packets between the victim and some other nodes. They are dropped on arrival, so the sender gets no error. Clients are
// unaffected.
type cut struct {
	Env
	side side
	from []*world.Node // the nodes on the other side of the cut
	what string        // the nftables statement, "drop" by default
	as   history.LossKind
	on   map[*world.Node]bool // the nodes that have its rules
}

func newCut(e Env, s side) *cut {
	return &cut{Env: e, side: s, from: e.others(), what: "drop", as: history.LossCut, on: map[*world.Node]bool{}}
}

// newBridge cuts the link between the victim and one other node. The remaining nodes still reach both.
func newBridge(e Env) Fault {
	c := newCut(e, both)
	// The victims of other faults come last in c.from, and are never chosen.
	c.from = []*world.Node{c.from[e.Rand.IntN(len(c.from)-len(e.Taken))]}
	return c
}

func (f *cut) table() string { return fmt.Sprintf("lab_%x", f.Use.Pick) }

func (f *cut) Healthy(ctx context.Context) error {
	for _, o := range f.from {
		if !f.Victim.Reaches(ctx, o, probeWithin) || !o.Reaches(ctx, f.Victim, probeWithin) {
			return fmt.Errorf("%s and %s do not reach each other", f.Victim.Name, o.Name)
		}
	}
	return nil
}

func (f *cut) Inject(ctx context.Context) error {
	f.Lost(f.Victim, f.as)
	return f.apply(ctx)
}

func (f *cut) apply(ctx context.Context) error {
	if f.side&inward != 0 {
		if err := f.rules(ctx, f.Victim, f.from); err != nil {
			return err
		}
	}
	if f.side&outward != 0 {
		for _, o := range f.from {
			if err := f.rules(ctx, o, []*world.Node{f.Victim}); err != nil {
				return err
			}
		}
	}
	return nil
}

func (f *cut) rules(ctx context.Context, at *world.Node, from []*world.Node) error {
	f.on[at] = true
	chain := fmt.Sprintf("chain in {\ntype filter hook input priority 0\nip saddr { %s } %s\n}", addresses(from), f.what)
	return at.Rules(ctx, "inet", f.table(), chain)
}

func addresses(nodes []*world.Node) string {
	var out []string
	for _, n := range nodes {
		out = append(out, n.IP)
	}
	return strings.Join(out, ", ")
}

// Verify checks that packets are dropped in exactly the intended directions. It sends UDP datagrams, which test each direction
// separately.
func (f *cut) Verify(context.Context) error {
	for _, way := range []struct {
		lost     bool
		from, to *world.Node
	}{{f.side&inward != 0, f.from[0], f.Victim}, {f.side&outward != 0, f.Victim, f.from[0]}} {
		arrived, err := datagrams(way.from, way.to, 5)
		if err != nil {
			return err
		}
		if (arrived == 0) != way.lost {
			return fmt.Errorf("of 5 datagrams from %s to %s %d arrive", way.from.Name, way.to.Name, arrived)
		}
	}
	return nil
}

func (f *cut) Heal(ctx context.Context) error {
	var err error
	for n := range f.on {
		if e := n.RemoveRules(ctx, "inet", f.table()); e != nil {
			err = errors.Join(err, e)
			continue
		}
		delete(f.on, n)
	}
	return err
}

// loss drops a fifth of the packets in each direction.
type loss struct{ cut }

func (f *loss) Inject(ctx context.Context) error {
	f.what, f.as = "numgen random mod 100 < 20 drop", history.LossShaky
	return f.cut.Inject(ctx)
}

// Verify sends 200 datagrams and expects about 40 to be lost. The number is between 15 and 70 with probability 0.99999.
func (f *loss) Verify(context.Context) error {
	const sent = 200
	arrived, err := datagrams(f.Victim, f.from[0], sent)
	if lost := sent - arrived; err == nil && (lost < 15 || lost > 70) {
		return fmt.Errorf("of %d datagrams %d are lost, not about a fifth", sent, lost)
	}
	return err
}

// resets answers one TCP packet in a hundred with a reset, which breaks its connection.
type resets struct{ cut }

func (f *resets) Inject(ctx context.Context) error {
	f.what, f.as = "meta l4proto tcp tcp flags & rst == 0 numgen random mod 100 < 1 counter reject with tcp reset", history.LossShaky
	return f.cut.Inject(ctx)
}

func (f *resets) Verify(ctx context.Context) error {
	return cluster.Until(ctx, 5*time.Second, "a connection is reset", func(ctx context.Context) error {
		for n := range f.on {
			hits, err := n.Hits(ctx, "inet", f.table())
			if err != nil || hits > 0 {
				return err
			}
		}
		return errors.New("none was")
	})
}

// flapping repeatedly cuts the victim off and reconnects it.
type flapping struct {
	cut
	loop *loop
}

func newFlapping(e Env) Fault {
	f := &flapping{cut: *newCut(e, both)}
	f.as = history.LossShaky
	return f
}

// Verify checks the first cut, and then starts the flapping.
func (f *flapping) Verify(ctx context.Context) error {
	if err := f.cut.Verify(ctx); err != nil {
		return err
	}
	f.loop = begin(ctx, func(ctx context.Context) error {
		for {
			if cadence.Sleep(ctx, f.between(50*time.Millisecond, 900*time.Millisecond)) != nil {
				return nil
			}
			if err := f.cut.Heal(context.WithoutCancel(ctx)); err != nil {
				return err
			}
			if cadence.Sleep(ctx, f.between(50*time.Millisecond, 900*time.Millisecond)) != nil {
				return nil
			}
			if err := f.apply(context.WithoutCancel(ctx)); err != nil {
				return err
			}
		}
	})
	return nil
}

func (f *flapping) Heal(ctx context.Context) error {
	return errors.Join(f.loop.end(), f.cut.Heal(ctx))
}

// silence drops everything that the victim sends to other nodes, and everything that it receives, even from clients. It is the
// hardest black hole to detect, because the network never reports the host as unreachable.
type silence struct{ cut }

// Silence is like the black-hole fault, but uses firewall rules instead of disconnecting the link, so senders never get a "host
// unreachable" error.
func Silence(e Env) Fault { return &silence{*newCut(e, both)} }

func (f *silence) Inject(ctx context.Context) error {
	f.Lost(f.Victim, history.LossUnknown)
	f.side = outward
	if err := f.apply(ctx); err != nil {
		return err
	}
	f.side, f.on[f.Victim] = both, true
	return f.Victim.Rules(ctx, "inet", f.table(), "chain in {\ntype filter hook input priority 0\niifname != \"lo\" drop\n}")
}

func (f *silence) Verify(ctx context.Context) error {
	if doorOpen(ctx, f.Victim, 200*time.Millisecond) == nil {
		return fmt.Errorf("clients reach the door of %s", f.Victim.Name)
	}
	return f.cut.Verify(ctx)
}

// blackHole disconnects the node's link, so that clients cannot reach it either.
type blackHole struct {
	Env
	out bool
}

func (f *blackHole) Healthy(ctx context.Context) error { return running(ctx, f.Victim) }

func (f *blackHole) Inject(ctx context.Context) error {
	f.Lost(f.Victim, history.LossUnknown)
	f.out = true
	return f.Victim.Plug(ctx, false)
}

func (f *blackHole) Verify(ctx context.Context) error {
	if doorOpen(ctx, f.Victim, 200*time.Millisecond) == nil {
		return fmt.Errorf("clients reach the door of %s", f.Victim.Name)
	}
	if o := f.others()[0]; o.Reaches(ctx, f.Victim, 200*time.Millisecond) {
		return fmt.Errorf("%s reaches %s", o.Name, f.Victim.Name)
	}
	return nil
}

func (f *blackHole) Heal(ctx context.Context) error {
	if !f.out {
		return nil
	}
	f.out = false
	return f.Victim.Plug(ctx, true)
}
