package detection

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/lab/fault"
	"github.com/ushercluster/usher/scripts/lab/history"
	"github.com/ushercluster/usher/scripts/lab/plan"
	"github.com/ushercluster/usher/scripts/lab/world"
)

const (
	writers         = 8
	defaultElection = 400 * time.Millisecond
	settle          = 500 * time.Millisecond // pause between moving the writers off the leader and failing it
	wholeWithin     = 90 * time.Second
	healWithin      = time.Minute
	finishWithin    = 2 * time.Minute
)

// clusterConfig describes a cluster to measure.
type clusterConfig struct {
	how
	nodes int
	disks bool   // give each node its own disk
	named string // suffix that distinguishes otherwise equal configurations
}

func (c clusterConfig) String() string {
	return fmt.Sprintf("%d-nodes-%s-detection-%s%s", c.nodes, c.Election, onOff(c.Detects), c.named)
}

// stage is a laboratory cluster under write load.
type stage struct {
	m     *measurement
	cfg   clusterConfig
	w     *world.World
	load  *cluster.Writers
	began time.Time // time of the last failure that may have suppressed crash detection
	drawn uint64
}

func openCluster(ctx context.Context, m *measurement, cfg clusterConfig) (*stage, error) {
	m.Say("%d nodes, %s", cfg.nodes, cfg.how)
	w, err := world.Open(ctx, world.Config{Binary: m.Binary, Nodes: cfg.nodes, Disks: cfg.disks, Env: []string{
		"USHER_ELECTION_TIMEOUT=" + cfg.Election.String(), "USHER_LAB_DETECTION=" + onOff(cfg.Detects),
	}})
	if err != nil {
		return nil, fmt.Errorf("make the world: %w", err)
	}
	c := &stage{m: m, cfg: cfg, w: w, load: w.NewWriters()}
	c.load.Start(writers)
	return c, nil
}

func (c *stage) close() error {
	c.load.Stop()
	return c.w.Close()
}

// env returns the environment for a fault on victim, or on all nodes if victim is nil. Losses are not recorded.
func (c *stage) env(name string, victim *world.Node) fault.Env {
	c.drawn++
	role := plan.Leader
	if victim == nil {
		role = plan.All
	}
	nobody := func(*world.Node, history.LossKind) {}
	return fault.Env{
		World: c.w, Use: plan.Use{Fault: name, Role: role, Pick: c.drawn, Length: time.Second}, Victim: victim,
		Rand: rand.New(rand.NewPCG(c.m.Seed, c.drawn)), Lost: nobody, Back: func(*world.Node) {},
	}
}

// heal removes a fault, even if ctx has been canceled.
func heal(ctx context.Context, f fault.Fault) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), healWithin)
	defer cancel()
	return f.Heal(ctx)
}

// lines returns the leadership events from all nodes' logs.
func (c *stage) lines() ([]world.Line, error) {
	var all []world.Line
	for _, n := range c.w.Nodes {
		lines, err := n.Lines(world.Leads, world.Gone)
		if err != nil {
			return nil, err
		}
		all = append(all, lines...)
	}
	return all, nil
}

func (c *stage) elections(after time.Time) (elections, error) {
	lines, err := c.lines()
	return electionsOf(lines, c.cfg.nodes, after), err
}

// finish stops the writers and checks that every node has all acknowledged writes.
func (c *stage) finish(ctx context.Context) error {
	c.load.Stop()
	if err := cluster.Sleep(ctx, cluster.LateWrites); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, finishWithin)
	defer cancel()
	if err := c.w.Whole(ctx, wholeWithin); err != nil {
		return err
	}
	final, _, err := c.w.Finals(ctx)
	if err != nil {
		return err
	}
	writes, unknown := c.load.Writes()
	c.m.acked, c.m.unknown = c.m.acked+len(writes)-unknown, c.m.unknown+unknown
	if err := cluster.Lost(writes, final); err != nil {
		c.m.fail("%s: %v", c.cfg, err)
	}
	for _, n := range c.w.Nodes {
		for _, d := range n.Deaths() {
			if !d.Excused {
				c.m.fail("%s: %s exited unexpectedly with code %d: %s", c.cfg, d.Node, d.Code, d.Words)
			}
		}
	}
	return nil
}
