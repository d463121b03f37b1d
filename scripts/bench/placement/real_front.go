//go:build linux

package placement

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"

	"github.com/ushercluster/usher/scripts/bench/framework"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// The first arms of a comparison. Those of --against follow.
const (
	peerArm = iota
	judgedArm
)

// arm is one of the balancers that are compared.
type arm struct {
	label  string
	binary string // a build of usher; empty for HAProxy
}

// front is an arm's balancer in one trial.
type front struct {
	door    string
	process *cluster.Process
	addLast func(context.Context) error // gives the balancer the server that it began without
}

// openFront starts an arm's balancer with its files in dir. The balancer uses only the first inUse servers until addLast is called.
func (b *benchmark) openFront(ctx context.Context, a arm, f framework.Framework, dir string, servers []string, inUse int) (front, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return front{}, err
	}
	if a.binary == "" {
		return b.openHAProxyFront(ctx, f, dir, servers, inUse)
	}
	return openUsherFront(ctx, a.binary, f, dir, servers, inUse)
}

func (b *benchmark) openHAProxyFront(ctx context.Context, f framework.Framework, dir string, servers []string, inUse int) (front, error) {
	ports, err := cluster.FreePorts(ctx, 1)
	if err != nil {
		return front{}, err
	}

	socket := filepath.Join(dir, "admin.sock")
	config := haproxyConfig(ports[0], "leastconn", f.Probe, servers, inUse)
	config = fmt.Appendf(config, "global\n    stats socket %s level admin\n", socket)
	process, err := b.runHAProxy(ctx, filepath.Join(dir, "haproxy.cfg"), config, ports[0])

	addLast := func(ctx context.Context) error {
		return commandHAProxy(ctx, socket, fmt.Sprintf("enable server door/e%d", len(servers)-1))
	}
	return front{door: ports[0], process: process, addLast: addLast}, err
}

// commandHAProxy runs a command that responds with an empty line if it succeeds.
func commandHAProxy(ctx context.Context, socket, command string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	if _, err := fmt.Fprintln(conn, command); err != nil {
		return err
	}
	response, err := io.ReadAll(io.LimitReader(conn, 1<<10))
	if len(response) > 1 {
		return fmt.Errorf("%s: %s", command, response)
	}
	return err
}

func openUsherFront(ctx context.Context, binary string, f framework.Framework, dir string, servers []string, inUse int) (front, error) {
	// The empty entry avoids --engine none, with which a node refuses shared engines too.
	c, err := cluster.Open(ctx, cluster.Config{Binary: binary, Dir: dir, Nodes: 1, Engines: []string{""}})
	if err != nil {
		return front{}, err
	}
	agent := c.Agents[0]
	defer agent.Client.Close()

	// The build's own command applies the preset, which may differ between builds.
	store := func(ctx context.Context, servers []string, args ...string) error {
		for _, s := range servers {
			args = append(args, "--engine", "http://"+s)
		}
		said, err := agent.Usher(ctx, args...)
		if err == nil && said.Status != 0 {
			err = fmt.Errorf("%s: %s%s", said.Line, said.Out, said.Err)
		}
		return err
	}

	err = store(ctx, servers[:inUse], "application", "add", "bench", "--host", "127.0.0.1", "--preset", f.Preset, "--yes")
	if err == nil {
		err = awaitHealthy(ctx, c, inUse)
	}
	if err != nil {
		return front{}, errors.Join(err, c.Close())
	}

	addLast := func(ctx context.Context) error { return store(ctx, servers, "application", "set", "bench", "--yes") }
	return front{door: agent.Door, process: agent.Process, addLast: addLast}, nil
}
