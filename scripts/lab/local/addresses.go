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
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/report"
)

// Addresses restarts all nodes of a cluster with swapped addresses, and then with new addresses, of which each node is given only
// one to join. The cluster must form each time without a new join token.
func Addresses(ctx context.Context, args []string, out, progress io.Writer) (err error) {
	r, err := report.Parse(ctx, "addresses", args, out, progress, func(*flag.FlagSet) {})
	if err != nil {
		return err
	}
	ports, err := cluster.FreePorts(ctx, 2) // checked on 127.0.0.1; nothing else uses the other loopback addresses
	if err != nil {
		return err
	}
	_, port, _ := net.SplitHostPort(ports[0])
	_, door, _ := net.SplitHostPort(ports[1])
	dir, err := os.MkdirTemp("", "usher-lab-local-")
	if err != nil {
		return fmt.Errorf("make a directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	at := func(ips ...string) (*cluster.Cluster, error) {
		c := &cluster.Cluster{}
		for i, ip := range ips {
			a, err := cluster.NewAgent(cluster.Config{Binary: r.Binary, Dir: dir, Flags: []string{"--documents", dir}}, fmt.Sprintf("n%d", i+1), "builtin",
				cluster.Place{Addr: net.JoinHostPort(ip, port), Door: net.JoinHostPort(ip, door), API: "off"})
			if err != nil {
				return nil, err
			}
			c.Agents = append(c.Agents, a)
		}
		return c, nil
	}
	for i, step := range []struct {
		what string
		ips  []string
		join string
	}{
		{"formed", []string{"127.1.0.1", "127.1.0.2", "127.1.0.3"}, ""},
		{"formed with swapped addresses", []string{"127.1.0.2", "127.1.0.3", "127.1.0.1"}, ""},
		{"formed with new addresses", []string{"127.2.0.1", "127.2.0.2", "127.2.0.3"}, "127.2.0.2"},
	} {
		c, err := at(step.ips...)
		if err != nil {
			return err
		}
		began := time.Now()
		if i == 0 {
			err = c.Gather(ctx)
		} else {
			for _, a := range c.Agents {
				if step.join != "" {
					a.Next([]string{"USHER_JOIN=" + net.JoinHostPort(step.join, port)}, nil)
				}
				err = errors.Join(err, a.Start())
			}
		}
		if err == nil {
			err = formed(ctx, c, fmt.Sprintf("%dm", 11+i), i)
		}
		if err := errors.Join(err, c.Close()); err != nil {
			return fmt.Errorf("%s: %w", step.what, err)
		}
		r.Say("%s after %s", step.what, time.Since(began).Round(time.Millisecond))
	}
	return nil
}

// formed waits until all see each other, and a write through one is acknowledged and seen by all.
func formed(ctx context.Context, c *cluster.Cluster, value string, through int) error {
	if err := c.Whole(ctx, 15*time.Second); err != nil {
		return err
	}
	if _, err := c.Agents[through].Client.SetSetting(ctx, "session.idle_timeout", value); err != nil {
		return err
	}
	for _, a := range c.Agents {
		if err := cluster.Until(ctx, 5*time.Second, a.Name+" has the value", func(ctx context.Context) error {
			row, err := a.Client.Setting(ctx, "session.idle_timeout", api.Stale())
			if err == nil && row.Value != value {
				err = fmt.Errorf("it has %s", row.Value)
			}
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}
