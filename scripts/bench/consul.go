//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"

	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// onConsul starts three Consul servers on loopback with their default timing, calls do, and stops them.
func onConsul(ctx context.Context, binary, dir string, do func(stallTarget) error) (err error) {
	const portsEach = 3 // HTTP, gossip and Raft
	addrs, err := cluster.FreePorts(ctx, portsEach*stallNodes)
	if err != nil {
		return err
	}
	port := func(node, kind int) string { _, p, _ := net.SplitHostPort(addrs[portsEach*node+kind]); return p }
	t := stallTarget{write: func(node, seq int) error {
		c := cluster.NewConn(addrs[portsEach*node], "", stallWriteLimit)
		defer c.Close()
		a, err := c.Ask(http.MethodPut, "/v1/kv/bench", fmt.Sprint(seq))
		if err == nil && a.Status != http.StatusOK {
			return &cluster.StatusError{Status: a.Status, Body: string(a.Body)}
		}
		return err
	}}
	defer func() {
		for _, p := range t.processes {
			err = errors.Join(err, p.Kill(context.WithoutCancel(ctx)))
		}
	}()
	for i := range stallNodes {
		name := fmt.Sprintf("c%d", i+1)
		p := &cluster.Process{Name: name, Log: filepath.Join(dir, name+".log"), Args: []string{
			binary, "agent", "-server", "-bootstrap-expect", fmt.Sprint(stallNodes), "-node", name, "-data-dir", filepath.Join(dir, name),
			"-bind", "127.0.0.1", "-http-port", port(i, 0), "-serf-lan-port", port(i, 1), "-server-port", port(i, 2),
			"-serf-wan-port", "-1", "-dns-port", "-1", "-retry-join", addrs[1], "-retry-interval", "1s", "-hcl", "disable_update_check = true",
		}}
		if err := p.Start(); err != nil {
			return err
		}
		t.processes = append(t.processes, p)
	}
	for i, p := range t.processes {
		if err := cluster.Until(ctx, whole, "Consul accepts a write", func(context.Context) error { return t.write(i, 0) }); err != nil {
			return fmt.Errorf("%w; end of its log:\n%s", err, p.Words())
		}
	}
	return do(t)
}
