package agent

import (
	"context"
	"io"
	"net"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/base/ipc"
	"github.com/ushercluster/usher/agent/door/dns"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
)

// probeTimeout limits the name lookups and the connection that Collisions makes.
const probeTimeout = 5 * time.Second

// Collisions briefly takes the data directory and every port of cfg, and returns an error for each that an agent could not have now.
// It ignores an address that the machine lacks, because a starting agent waits for that.
func Collisions(ctx context.Context, cfg config.Config) (problems []error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	// Everything is held until the end, so that two listeners that have been given the same port collide too.
	var held []io.Closer
	hold := func(c io.Closer, err error) error {
		if err == nil {
			held = append(held, c)
		}
		return err
	}
	dir, err := pki.OpenDir(cfg.DataDir)
	if err == nil {
		err = hold(dir.Lock())
	}
	if err != nil {
		problems = append(problems, err)
	}
	l := new(listeners)
	for _, p := range append([]tcpPort{{what: "cluster port", addr: cfg.Cluster.Bind, flag: "--bind"}}, l.ports(cfg)...) {
		err := hold(new(net.ListenConfig).Listen(ctx, "tcp", p.addr))
		if err == nil && p.to == &l.dns {
			err = hold(dns.ListenUDP(p.addr))
		}
		if err != nil && !config.IsAddressMissing(err) {
			problems = append(problems, config.Permanent(config.ListenError(p.what, p.addr, p.flag, err)))
		}
	}
	if cfg.API.Socket != "" && hold(ipc.Dial(ctx, "unix", cfg.API.Socket)) == nil {
		problems = append(problems, config.ListenError("admin socket", cfg.API.Socket, "--socket", syscall.EADDRINUSE))
	}
	for _, c := range held {
		_ = c.Close()
	}
	return problems
}
