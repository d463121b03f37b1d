package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/archive"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/member"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/engine/local"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/agent/scheduler/run"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/rawio"
)

// open opens the node's resources in dependency order. They are closed in reverse order.
func (a *Agent) open(ctx context.Context) error {
	dir, err := pki.OpenDir(a.cfg.DataDir)
	if err != nil {
		return config.Permanent(err)
	}
	if err := a.loadIdentity(dir); err != nil {
		return err
	}
	if err := a.openState(); err != nil {
		return err
	}
	if err := a.openCredentials(dir); err != nil {
		return err
	}
	addresses := &addressWaiter{log: a.node.Log, interrupted: a.opts.Interrupted}
	if err := a.openClusterPort(ctx, dir, addresses); err != nil {
		return err
	}
	if err := a.listen(ctx, addresses); err != nil {
		return err
	}
	if err := a.openWorkloads(ctx); err != nil {
		return err
	}
	a.registry.MustRegister(
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), licenseMetrics{a.node},
	)
	return nil
}

// loadIdentity locks the data directory and reads the node's keys and certificate.
func (a *Agent) loadIdentity(dir *pki.Dir) error {
	cfg, o := a.cfg, a.opts
	lock, err := dir.Lock()
	if err != nil {
		return config.Permanent(err)
	}
	a.teardown.push("data directory", lock.Close)
	if err := datadir.RemoveUnfinished(cfg.DataDir); err != nil {
		o.Log.Warn().Err(err).Msg("cannot remove temporary files that a crash left in the data directory")
	}
	if a.own, err = dir.Load(); errors.Is(err, pki.ErrNoIdentity) {
		err = fmt.Errorf("%w in %s: create a cluster with usher init, or join one with usher agent --join ADDRESS", err, cfg.DataDir)
	}
	return config.Permanent(err)
}

// logNodeNames makes the log show the node names in view instead of IDs. This node has its configured name until view lists it.
func (a *Agent) logNodeNames(view func() fsm.View) {
	if a.opts.Names == nil {
		return
	}

	// An access log needs the names for every request, and a lookup in the state would allocate.
	type snapshot struct {
		revision uint64
		byID     map[string]string
	}
	var latest atomic.Pointer[snapshot]
	self, name := a.own.Identity.ID, a.cfg.Node.Name

	a.opts.Names.Use(func() map[string]string {
		v := view()
		if s := latest.Load(); s != nil && s.revision == v.Revision() {
			return s.byID
		}

		byID := map[string]string{string(self): name}
		for _, n := range v.Nodes() {
			byID[string(n.ID)] = n.Name
		}
		latest.Store(&snapshot{v.Revision(), byID})
		return byID
	})
}

// openState opens the Raft stores, the cached state and the archive, and creates the Node.
func (a *Agent) openState() error {
	cfg, o, self := a.cfg, a.opts, a.own.Identity.ID
	empty := fsm.New(fsm.Options{})
	a.logNodeNames(empty.View)
	log := o.Log.With().Str(logs.Node, string(self)).Logger()
	raftLog := logs.For(log, "raft")
	stores, err := setup.OpenStores(cfg.DataDir, raftLog)
	if err != nil {
		return err
	}
	guard := &member.RollbackGuard{DataDir: cfg.DataDir, Stores: stores}
	a.guard = guard
	a.teardown.push("raft stores", func() error { return guard.Stores.Close() }) // the guard may have replaced the stores
	if guard.Boot, err = stores.LastBoot(); err != nil {
		return err
	}
	cached, ok := consensus.CachedView(filepath.Join(cfg.DataDir, datadir.Cache), raftLog)
	if !ok {
		cached = empty.View()
	}
	if err := checkFeatureLevel(cached); err != nil {
		return err
	}
	if a.archive, err = archive.Open(cfg.DataDir); err != nil {
		return err
	}
	n := node.New(self, cached, o.Now, log)
	a.node, guard.Node = n, n
	a.logNodeNames(n.View)
	return nil
}

// openCredentials prepares the vault and the TLS credentials of the cluster port.
func (a *Agent) openCredentials(dir *pki.Dir) error {
	n, o := a.node, a.opts
	a.vault = vault.New(n.Self, a.own.SealKey)
	a.creds = transport.NewCredentials(func(id peer.ID) bool { return n.View().Removed(id) }, o.Now)
	a.creds.Pin(func(id peer.ID) []byte {
		if row := n.View().Node(id); row != nil && len(row.KeyHash) > 0 {
			return row.KeyHash
		}
		return nil
	})
	a.certificate = &member.Certificate{Node: n, Dir: dir, Vault: a.vault, Credentials: a.creds, Ready: a.ready, Identity: a.own}
	return config.Permanent(a.certificate.Open(a.registry))
}

// openClusterPort binds the cluster port, chooses its advertised address and creates the clients for other nodes.
func (a *Agent) openClusterPort(ctx context.Context, dir *pki.Dir, addresses *addressWaiter) error {
	n, cfg, o := a.node, a.cfg, a.opts
	extra := fsm.Networks(strings.Join(cfg.Cluster.ExtraNetworks, ","))
	err := addresses.retry(func(bool) (err error) {
		a.port, err = transport.Open(ctx, transport.Config{
			Network: o.Network, Addr: cfg.Cluster.Bind, Credentials: a.creds, Log: logs.For(n.Log, "port"), Registerer: a.registry,
			Extra: extra,
		})
		return err
	})
	if err != nil {
		return config.Permanent(config.ListenError("cluster port", cfg.Cluster.Bind, "--bind", err))
	}
	a.teardown.push("cluster port", a.port.Close)
	joinedAt, others, err := dir.Contacts()
	if err != nil { // Most nodes never need them.
		n.Log.Warn().Err(err).Msg("cannot read the addresses that were saved when this node joined")
	}
	if a.advertise, err = a.chooseAdvertised(addresses, joinedAt); err != nil {
		return config.Permanent(err)
	}
	member.WarnIfLockedOut(n, a.advertise, extra)
	a.nodes = &member.Dialer{Node: n, Network: o.Network, Port: a.port, Advertise: a.advertise, Join: cfg.Cluster.Join}
	// The cached state may still be set aside as rolled back. If this node's copy has run elsewhere, the others then dial only that.
	a.nodes.Saved = a.nodes.Contacts()
	// The others already dial the address of the join. If that is wrong, gossip from this node would only hide that it has failed.
	if a.advertise != joinedAt {
		a.nodes.Saved = append(a.nodes.Saved, others...)
	}

	// Many nodes may be joining a large cluster, and their gossip would slow down the leader's handshakes with them. The wait is limited,
	// so that a node that the leader cannot reach still becomes known.
	slices.Sort(others) // The addresses of --join are usually listed twice.
	isLarge := len(slices.Compact(others)) >= consensus.LargeFrom
	if isLarge && a.advertise == joinedAt && a.guard.Boot.Number == 0 {
		a.stateWait = time.Minute
	}

	calls := rpc.NewClient(a.nodes.DialFunc(transport.ProtoAPI), n.View)
	a.calls, a.guard.Calls, a.guard.Port = calls, calls, a.port
	a.teardown.push("calls to other nodes", func() error { calls.Close(); return nil })
	return nil
}

// openWorkloads creates the local engines and the task runner.
func (a *Agent) openWorkloads(ctx context.Context) (err error) {
	n, cfg, o := a.node, a.cfg, a.opts
	a.egress = egress.New(o.Network)
	a.engines = local.NewSet(local.Options{
		Node: n, Network: o.Network, Dial: a.egress.DialKnown, ReloadDelay: o.ReloadDelay, Registerer: a.registry, Processes: o.Processes,
		Demo: o.Demo, Rivals: a.egress.KnownRivals, Replicas: func() local.Replicas { return a.running.Load().files },
		OwnAddresses: a.ownAddresses, LibraryFolder: libraryFolder, IsSpare: a.isSpareRoute,
	})
	engines, err := a.engines.Prepare(ctx, cfg)
	if err != nil {
		return err
	}
	a.engines.Commit(engines)
	a.teardown.push("engines", func() error { return a.engines.List().Close() })
	a.runner, err = run.Open(run.Config{
		Node: n, Vault: a.vault, Engines: a.engines.All(), Programs: cfg.Programs, Cores: o.Machine().Cores,
		Calls: a.egress.Transport(nil), Outputs: filepath.Join(cfg.DataDir, datadir.Outputs), RunProgram: o.RunProgram,
	})
	return err
}

// tcpPort describes one of the TCP listeners that the configuration can enable.
type tcpPort struct {
	what, addr, flag string
	forUsers         bool
	to               *net.Listener
}

// ports returns the TCP listeners that cfg enables, except the cluster port.
func (l *listeners) ports(cfg config.Config) []tcpPort {
	return slices.DeleteFunc([]tcpPort{
		{what: "door", addr: cfg.Door.Listen, flag: "--door", to: &l.door, forUsers: true},
		{what: "redirect to the door", addr: cfg.Door.Redirect, flag: "--door-redirect", to: &l.redirect, forUsers: true},
		{what: "Qlik Sense hook", addr: cfg.Engine.Qlik.Hook, flag: "--qlik-hook", to: &l.qlikHook},
		{what: "DNS server", addr: cfg.Door.DNS, flag: "--dns", to: &l.dns},
		{what: "admin API", addr: cfg.API.Listen, flag: "--api", to: &l.api},
	}, func(p tcpPort) bool { return p.addr == "" })
}

// listen binds the listeners of the door, the HTTP redirect, the DNS server, the admin API and the admin socket.
func (a *Agent) listen(ctx context.Context, addresses *addressWaiter) (err error) {
	cfg, l := a.cfg, &a.listeners
	if l.doorCerts, err = openDoorCertificates(cfg.Door, a.node); err != nil {
		return err
	}
	for _, p := range l.ports(cfg) {
		var ln net.Listener
		err := addresses.retry(func(bool) (err error) {
			if ln, err = a.opts.Network.Listen(ctx, "tcp", p.addr); err == nil && p.forUsers {
				ln, err = rawio.NewListener(ln)
			}
			return err
		})
		if err != nil {
			return config.Permanent(config.ListenError(p.what, p.addr, p.flag, err))
		}
		*p.to = ln
		a.teardown.push(p.what, closeOnce(ln))
	}
	if err := a.listenDNSOverUDP(); err != nil {
		return err
	}
	if err := a.secureAPI(); err != nil {
		return err
	}
	l.group = admin.NoGroup
	if cfg.API.Socket == "" {
		return nil
	}
	if l.socket, l.group, err = openSocket(ctx, a.opts.Network, cfg.API, a.node.Log); err != nil {
		return err
	}
	a.teardown.push("admin socket", closeOnce(l.socket))
	return nil
}

// secureAPI adds TLS to the admin API's TCP listener if it is configured.
func (a *Agent) secureAPI() (err error) {
	cfg, l := a.cfg.API, &a.listeners
	c := &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"}, Time: a.node.Now}
	switch {
	case l.api == nil || !cfg.HasTLS():
		return nil
	case cfg.TLS == config.TLSInternal:
		c.GetCertificate = a.internalCertificate("admin", append(apiHosts(a.cfg, a.advertise), "127.0.0.1", "::1")...).Get
	default:
		l.apiCerts, err = certs.Open([]certs.Files{{Cert: cfg.TLSCert, Key: cfg.TLSKey}}, a.node.Now, logs.For(a.node.Log, "admin"))
		if err != nil {
			return config.Permanent(fmt.Errorf("certificate of the admin API (--api-cert, --api-key): %w", err))
		}
		c.GetCertificate = l.apiCerts.Get
	}
	l.api = tls.NewListener(l.api, c)
	return nil
}

// closeOnce returns a function that closes ln and ignores the error if its server has closed it already.
func closeOnce(ln io.Closer) func() error {
	return func() error {
		if err := ln.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			return err
		}
		return nil
	}
}

// addressWait is how long a start waits for the machine's addresses. It is well below the 90 s that systemd allows for
// a start. After that the agent fails, and its supervisor starts it again.
const addressWait = 30 * time.Second

// addressWaiter retries the steps of one start that fail because the machine lacks an address.
type addressWaiter struct {
	log         zerolog.Logger
	interrupted func() bool   // may be nil
	waited      time.Duration // total for all steps
}

// retry calls step until it no longer fails for a missing address, or the time is up. last is true for the final call.
func (w *addressWaiter) retry(step func(last bool) error) error {
	for logged := false; ; logged = true {
		last := w.waited >= addressWait
		err := step(last)
		if last || !config.IsAddressMissing(err) || w.interrupted != nil && w.interrupted() {
			return err
		}
		if !logged {
			w.log.Warn().Err(err).Msg("waiting for the machine's address")
		}
		time.Sleep(time.Second)
		w.waited += time.Second
	}
}

// chooseAdvertised returns the address to advertise, which is the one in the node table if the machine still has it. Until the
// node has that table, it is joinedAt.
func (a *Agent) chooseAdvertised(w *addressWaiter, joinedAt string) (addr string, err error) {
	prev := config.PreviousAt(joinedAt)
	row := a.node.View().Node(a.node.Self)
	if row != nil {
		prev = config.PreviousAt(row.Addr)
	}
	err = w.retry(func(last bool) error {
		prev.GivenUp = last || row == nil // The address of the join may have been a mistake, so it is not worth a wait.
		addr, err = a.cfg.AdvertisedAddrAfter(prev, a.port.Addr().String(), a.opts.Interfaces)
		return err
	})
	return addr, err
}

// retryable removes config.ErrPermanent from the error of a failed start, so that a supervisor starts the agent again, in two cases. The
// first is a locked data directory, because the process that holds the lock may be about to end. The second is a missing file or folder
// on a node that has run before, because a file system may not be mounted yet, or another service may still write the file.
func retryable(err error, ranBefore bool) error {
	_, locked := errors.AsType[*pki.LockedError](err)
	if locked || ranBefore && errors.Is(err, fs.ErrNotExist) {
		return config.NotPermanent(err)
	}
	return err
}

// checkFeatureLevel returns a permanent error if the cluster is ahead of this binary, which would then apply commands
// differently from the other nodes.
func checkFeatureLevel(v fsm.View) error {
	c := v.Cluster()
	if c == nil || c.FeatureLevel <= fsm.FeatureLevel {
		return nil
	}
	return config.Permanent(fmt.Errorf("the cluster is at feature level %d, but this usher supports only level %d: install the version that the other nodes run",
		c.FeatureLevel, fsm.FeatureLevel))
}

// warnIfRenamed tells an operator who has changed the node's name in the configuration that this has no effect.
func (a *Agent) warnIfRenamed() {
	if name := a.node.Name(); name != a.cfg.Node.Name {
		a.node.Log.Warn().Str("configured_name", a.cfg.Node.Name).Str("name_in_cluster", name).
			Msg("the configured name is ignored, because a node keeps the name under which it joined; to rename it, remove it and join again")
	}
}
