//go:build linux

package local

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

const (
	wayWithin   = 5 * time.Minute  // only guards against a hang; blocked paths are retried within two minutes
	blockLasts  = 40 * time.Second // longer than any suspicion
	waySampling = 3 * time.Second

	dropUDP   = "add table inet usher; add chain inet usher in { type filter hook input priority 0; }; add rule inet usher in meta l4proto udp drop"
	acceptUDP = "delete table inet usher"
)

// Datagrams blocks and unblocks UDP under a cluster that is large enough to use it. No node may be listed as failed.
func Datagrams(ctx context.Context, args []string, out, progress io.Writer) (err error) {
	from := ""
	r, err := report.Parse(ctx, "datagrams", args, out, progress, func(f *flag.FlagSet) {
		f.StringVar(&from, "from", "", "an older binary to upgrade from, and to return to")
	})
	if err != nil {
		return err
	}
	if all, err := net.Interfaces(); err != nil || len(all) != 1 {
		return fmt.Errorf("%w: this changes the firewall, so run it with lab.sh, which gives it its own network", report.ErrUsage)
	}

	dir, err := os.MkdirTemp("", "usher-lab-datagrams-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	first := r.Binary
	if from != "" {
		first = from
	}
	c, err := cluster.Open(ctx, cluster.Config{Binary: first, Dir: dir, Nodes: membership.DatagramsFrom + 2})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	table := report.Table{Head: []string{"step", "took"}, Left: 1}
	for _, step := range datagramSteps(ctx, c, from, r.Binary) {
		r.Say("%s", step.what)
		began, before := time.Now(), failuresLogged(c)
		if err := step.do(); err != nil {
			return fmt.Errorf("%s: %w", step.what, err)
		}
		if failures := failuresLogged(c) - before; failures > 0 {
			return fmt.Errorf("%s: agents listed a healthy node as failed %d times", step.what, failures)
		}
		table.Rows = append(table.Rows, []string{step.what, time.Since(began).Round(time.Second).String()})
	}
	return r.Finish(nil, []report.Table{table})
}

type datagramStep struct {
	what string
	do   func() error
}

func datagramSteps(ctx context.Context, c *cluster.Cluster, older, newer string) []datagramStep {
	steps := []datagramStep{
		{"gossip goes by datagram", func() error { return awaitWay(ctx, c, "datagram") }},
		{"UDP is dropped", func() error {
			return errors.Join(nft(ctx, dropUDP), cadence.Sleep(ctx, blockLasts), awaitWay(ctx, c, "connection"))
		}},
		{"UDP passes again", func() error { return errors.Join(nft(ctx, acceptUDP), awaitWay(ctx, c, "datagram")) }},
	}
	if older == "" {
		return steps
	}

	upgrade := datagramStep{"the agents are upgraded", func() error { return replaceAll(ctx, c, newer) }}
	goBack := datagramStep{"the agents go back", func() error { return replaceAll(ctx, c, older) }}
	return append(append([]datagramStep{upgrade}, steps...), goBack)
}

func nft(ctx context.Context, commands string) error {
	if out, err := exec.CommandContext(ctx, "nft", commands).CombinedOutput(); err != nil {
		return fmt.Errorf("nft: %w: %s", err, out)
	}
	return nil
}

// replaceAll restarts the agents with another binary, one at a time.
func replaceAll(ctx context.Context, c *cluster.Cluster, binary string) error {
	for _, a := range c.Agents {
		if err := a.Stop(ctx); err != nil {
			return err
		}
		a.Become(binary)
		if err := errors.Join(a.Start(), c.Alive(ctx, wayWithin)); err != nil {
			return err
		}
	}
	return nil
}

// awaitWay waits until nine in ten packets take a way. The rest are the voters' reports to the central node.
func awaitWay(ctx context.Context, c *cluster.Cluster, way string) error {
	const metric = "usher_membership_packets_by_way_total{"
	sample := func() (ofWay, all float64, err error) {
		ofWay, err = sumOf(ctx, c.Agents, metric+`way="`+way)
		all, lost := sumOf(ctx, c.Agents, metric)
		return ofWay, all, errors.Join(err, lost)
	}

	return cluster.Until(ctx, wayWithin, "packets go by "+way, func(ctx context.Context) error {
		ofWayBefore, allBefore, err := sample()
		err = errors.Join(err, cadence.Sleep(ctx, waySampling))
		ofWay, all, lost := sample()
		if err := errors.Join(err, lost); err != nil {
			return err
		}
		if ofWay-ofWayBefore <= 0.9*(all-allBefore) {
			return fmt.Errorf("only %.0f of %.0f do", ofWay-ofWayBefore, all-allBefore)
		}
		return nil
	})
}

// failuresLogged returns how often the agents have listed another as failed.
func failuresLogged(c *cluster.Cluster) (n int) {
	for _, a := range c.Agents {
		log, _ := os.ReadFile(a.Log) // Every agent that has started has one.
		n += strings.Count(string(log), "peer failed")
	}
	return n
}
