package agent

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"runtime"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/ushercluster/usher/agent/admin"
	"github.com/ushercluster/usher/agent/admin/console"
	"github.com/ushercluster/usher/agent/admin/doctor/examiner"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/auth/password"
	"github.com/ushercluster/usher/agent/auth/saml"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/scrub"
	"github.com/ushercluster/usher/agent/cluster/autopilot"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/licensecheck"
	"github.com/ushercluster/usher/agent/cluster/member"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/engine/inventory"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/home"
	"github.com/ushercluster/usher/agent/library/logarchive"
	"github.com/ushercluster/usher/agent/license/seats"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/agent/projection/httpsports"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/agent/scheduler/run"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// build creates the components in dependency order. The teardown closes them in reverse order.
func (a *Agent) build(r *running) (err error) {
	if err := a.openConsensus(r); err != nil {
		return err
	}
	if err := a.openGossip(r); err != nil {
		return err
	}

	if r.files, err = library.Open(a.libraryConfig(r.gossip)); err != nil {
		return err
	}
	r.homes = home.New(a.node, r.files)

	if err := a.openDoor(r); err != nil {
		return err
	}
	if err := a.openScheduler(r); err != nil {
		return err
	}

	a.buildBackend(r)
	r.drain = a.newDrainer(r)
	a.buildAdmin(r)
	return nil
}

// openConsensus starts Raft.
func (a *Agent) openConsensus(r *running) (err error) {
	n := a.node
	r.state = fsm.New(fsm.Options{OnEvict: a.archive.Add, OnHalt: func(err error) { r.fail(config.Permanent(err)) }})
	a.guard.Stores.Delay = a.opts.DiskDelay
	r.store, err = consensus.Open(consensus.Config{
		Self: n.Self, Stores: a.guard.Stores, FSM: r.state, Cache: filepath.Join(a.cfg.DataDir, datadir.Cache),
		Listener: a.port.Listen(transport.ProtoRaft), Dial: a.nodes.DialFunc(transport.ProtoRaft),
		Election: a.cfg.Cluster.ElectionTimeout, FixedElection: a.cfg.Cluster.FixedElection,
		Forward: a.calls, Now: n.Now, Fatal: r.fail, Reachable: a.nodes.Reachable,
		Pulse: consensus.Pulse{
			Boot: a.guard.Boot.Number, Listener: a.port.Listen(transport.ProtoPulse), Remote: remoteID,
			Dial: a.nodes.DialFunc(transport.ProtoPulse), Refused: a.nodes.Refused,
		},
		LogBudget: a.opts.LogBudget, Log: n.Log, Registerer: a.registry,
	})
	if err != nil {
		return err
	}
	n.UseState(r.store)
	a.port.PreferVoters(r.store.VotesWith)
	a.teardown.push("consensus", func() error {
		// Close the port first, because Raft reads from its connections without a deadline.
		return errors.Join(a.port.Close(), r.store.Close())
	})
	return nil
}

// openGossip creates this node's gossip member.
func (a *Agent) openGossip(r *running) (err error) {
	n := a.node
	r.gossip, err = membership.Open(membership.Config{
		Self: n.Self, Boot: a.guard.Boot.Number, Name: n.Name(), Version: a.opts.Version, Class: a.own.Identity.Class,
		Advertise: a.advertise, Packets: a.port.Listen(transport.ProtoGossip), Streams: a.port.Listen(transport.ProtoGossipStream),
		Dial: a.nodes.DialGossip, Contacts: a.nodes.Contacts, PeerOf: remoteID, Delayed: r.store.Delayed, Now: n.Now,
		API:       a.Addrs().API,
		Delivers:  transport.Delivers,
		Leads:     func(id peer.ID) bool { return id == r.store.Leader() },
		Votes:     func() bool { return r.store.VotesWith(n.Self) },
		Large:     func() bool { return consensus.Large(len(n.View().Nodes())) },
		Joining:   a.joining,
		StateWait: a.stateWait,
		Log:       logs.For(n.Log, "gossip"), Registerer: a.registry,
	})
	if err != nil {
		return fmt.Errorf("open gossip: %w", err)
	}
	a.nodes.UseGossip(r.gossip)
	a.teardown.push("gossip", r.gossip.Close)
	registerGauges(a.registry, n, r.gossip)
	reportLogDrops(a.registry, n, a.opts.LogDrops)
	return nil
}

// remoteID returns the ID of the node at the other end of a cluster port connection.
func remoteID(c net.Conn) (peer.ID, bool) {
	id, ok := transport.PeerOf(c)
	return id.ID, ok
}

// joining implements membership.Config.Joining.
func (a *Agent) joining() <-chan struct{} {
	if v := a.node.View(); v.Node(a.node.Self) == nil {
		return v.Newer()
	}
	return nil
}

// openDoor creates the door, its view of the cluster and the allocator of its sessions' seats.
func (a *Agent) openDoor(r *running) (err error) {
	n, ready := a.node, a.ready
	r.cookieKeys, r.passKeys = vault.NewRing(a.vault, vault.CookieKeyPrefix, n.Log), vault.NewRing(a.vault, vault.PassKeyPrefix, n.Log)
	usersTLS := a.newDoorTLS(r)
	a.registry.MustRegister(usersTLS.gauge())
	r.ports = a.newHTTPSPorts(usersTLS)
	r.passwords = password.New(runtime.GOMAXPROCS(0)/2, rand.Reader) // leave half of the cores for requests
	awaitBoot := a.guard.Boot.Number
	if r.store.HadCache() {
		awaitBoot = 0
	}
	r.inventory = &inventory.Inventory{Peers: r.gossip.Peers, Fetch: a.listedDocuments}
	r.projection = projection.New(projection.Config{
		Node: n, Gossip: r.gossip, Leader: r.store.Leader, Port: a.port, Egress: a.egress, Vault: a.vault, Ring: r.cookieKeys,
		PassRing: r.passKeys, Engines: a.engines.All(), Level: a.opts.Level, Certificate: usersTLS.covers(), Passwords: r.passwords,
		Boot: a.guard.Boot.Number, AwaitBoot: awaitBoot, Inventory: r.inventory, Shared: usersTLS.shared.Covers, TLSPort: r.ports.TLSPort(),
		OwnState: !r.store.StartedEmpty() && !member.LockedOut(n.View(), a.advertise, nil),
	})
	r.accesses = audit.New(accessConfig(n, a.cfg.DataDir))
	r.seats = seats.New(seats.Config{
		Self: n.Self, View: n.View, Current: func() bool { return isClosed(ready) && r.store.Status().Quorum() }, Read: r.store.Read,
		Apply:    func(ctx context.Context, c fsm.Command) error { _, err := n.Propose(ctx, c); return err },
		Sessions: func(to []seats.Session) []seats.Session { return seatedSessions(to, r.door, n.View()) },
		Open:     func(id fsm.SessionID) bool { return r.door.HasSession(session.ID(id)) },
		End:      func(id fsm.SessionID) { r.door.CloseSession(session.ID(id), ending.NoPass) },
		Now:      n.Now, Log: logs.For(n.Log, "seats"), Registerer: a.registry,
	})
	r.door, err = door.Open(a.doorConfig(r, usersTLS))
	if err != nil {
		return err
	}
	a.teardown.push("door", func() error { r.door.Close(); return nil })
	return nil
}

func (a *Agent) newHTTPSPorts(usersTLS *doorTLS) *httpsports.Ports {
	c := httpsports.Config{
		Node: a.node, Network: a.opts.Network, Listen: a.cfg.Door.Listen, Bound: a.listeners.door.Addr(),
		OwnTLS: usersTLS.config() != nil, Covers: usersTLS.covers(), OwnCertificates: usersTLS.hasOwnCertificates(),
	}
	if c.Covers == nil {
		c.Covers = usersTLS.shared.Covers
	}
	return httpsports.New(c)
}

// openScheduler creates the scheduler.
func (a *Agent) openScheduler(r *running) (err error) {
	n := a.node
	changed, unsubscribe := r.gossip.Subscribe()
	a.teardown.push("scheduler", func() error { unsubscribe(); return nil })

	r.scheduler, err = scheduler.New(scheduler.Config{
		Self: n.Self, Store: r.store, Peers: r.gossip.Peers, PeersChanged: changed, Run: a.runner.Run, Files: runFiles(r.files),
		Rules: r.projection.TaskRules, Slots: a.runner.Slots, Programs: a.runner.Programs, StopTimeout: runStopTimeout,
		Note: a.runner.Note, Stopping: a.stopping, Now: r.store.Now, Log: n.Log, Registerer: a.registry,
		InEveryQuorum: r.store.InEveryQuorum, HasQuorum: func() bool { return r.store.Status().Quorum() },
		Leaving: func() bool { return r.drain.restart.Leaving() }, HasFailed: a.failed.Load,
	})
	return err
}

// buildBackend creates the components that report on the node and handle requests from operators and other agents.
func (a *Agent) buildBackend(r *running) {
	n, nodes := a.node, a.nodes
	r.central = &autopilot.Central{Node: n, Store: r.store, Nodes: a.nodes, Ask: a.calls.MoveCentral}
	newcomers := newcomers{Node: n, door: r.door, certs: a.listeners.doorCerts, ports: r.ports, allocator: r.seats}
	a.registry.MustRegister(newcomers.gauge())
	r.links = member.NewLinks(nodes, func() []peer.ID { return r.store.Status().Voters }, filepath.Join(a.cfg.DataDir, datadir.BrokenLinks))
	r.load = &loadReporter{
		door: r.door, engines: a.engines.All, gossip: r.gossip, machine: a.opts.Machine, refused: newcomers.refused,
		isSpare: a.isSpareRoute,
		view:    n.View, now: n.Now, certs: a.listeners.doorCerts, changed: make(chan struct{}, 1),
		unreachable: func() []peer.ID { return r.store.Unreachable(nodes.GossipFailures) },
		brokenLinks: r.links.Broken,
		diskHangs:   func() bool { return r.store.DiskHangs() },
	}
	a.registry.MustRegister(r.load)
	r.joins = &member.JoinHandler{Node: n, Network: a.opts.Network, Store: r.store, Vault: a.vault, Calls: a.calls, Central: r.central}
	r.stats = newStatsKeeper(n, r.gossip, a.calls, r.door.AnsweredByApplication())
	source := snapshot.Source{Node: n, FSM: r.state, Vault: a.vault, Version: a.opts.Version}
	saveDir := cmp.Or(a.cfg.SnapshotDir, filepath.Join(a.cfg.DataDir, datadir.Snapshots))
	confirm := func(ctx context.Context) error { _, err := r.store.Read(ctx); return err }
	r.saver = snapshot.NewSaver(source, saveDir, confirm, a.registry)
	// Libraries are saved only to a separate snapshot directory. In the data directory, their copies could fill Raft's disk, and would
	// be lost with that disk.
	if a.cfg.SnapshotDir != "" {
		r.saver.OpenFile, r.saver.MountFile = r.files.Open, filepath.Join(a.cfg.DataDir, datadir.SnapshotDisk)
		r.saver.Unpublished = r.files.Unpublished
	}
	r.logs = logarchive.NewWriter(logarchive.Config{
		Node: n, Files: r.files, Dir: filepath.Join(a.cfg.DataDir, datadir.Logs), Ring: a.opts.Ring, Output: a.runner.Output,
		AccessFiles: r.accesses.Paths, EngineLogs: a.cfg.Engine.Logs,
		Scrubber: func() *scrub.Scrubber { return newScrubber(a.Config(), n.View()) },
	})
	r.backend = &backend{
		Node: n, store: r.store, gossip: r.gossip, central: r.central, projection: r.projection, door: r.door, load: r.load,
		newcomers: newcomers, engines: a.engines.All, joins: r.joins, calls: a.calls, snapshot: source, addrs: a.Addrs(),
		version: a.opts.Version, started: r.started, saver: r.saver, apiCerts: a.listeners.apiCerts, ports: r.ports, files: r.files,
		logs: r.logs,
	}
	r.licenses = &licensecheck.Checker{
		Node: n, Store: r.store, Vault: a.vault, Credentials: a.creds, Egress: a.egress, Advertise: a.advertise, Join: a.cfg.Cluster.Join,
	}
}

// buildAdmin creates the admin API's server.
func (a *Agent) buildAdmin(r *running) {
	n, cfg, o, log, secrets := a.node, a.cfg, a.opts, a.node.Log, a.vault
	gossip, projected := r.gossip, r.projection
	exam := examiner.New(examiner.Config{
		Node: n, Config: a.Config, Identity: a.certificate.Current, Network: o.Network, Advertise: a.advertise,
		Cluster: r.backend.addrs.Cluster, SavesLibraries: cfg.SnapshotDir != "", DiskUsage: o.DiskUsage,
		Door: r.backend.addrs.Door, Store: r.store, Engines: a.engines.All, Nodes: a.nodes, Calls: a.calls, License: licenseFacts,
		Edges: r.door.Edges(), Circuit: r.door.Circuit,
		Failure: func(engine string) string { return r.admin.EngineFailure(engine) },
	})
	r.examiner = exam
	a.registry.MustRegister(exam.Gauges()...)
	first, err := setup.TakeLink(cfg.DataDir)
	if err != nil {
		log.Warn().Err(err).Msg("the first link to the console does not work")
	}
	r.admin = admin.New(admin.Config{
		Backend: r.backend, Peers: a.calls, Hosts: apiHosts(cfg, a.advertise), SocketUser: a.socketUser(), Opened: projected.Opened(),
		ValidateTask: run.Validate, ValidateSetting: projected.ValidateSetting, ValidateRule: rules.Check,
		CheckPorts:          r.ports.CheckChange,
		ValidateApplication: projected.ValidateApplication, HostProblems: projected.HostProblems, PageLife: projection.PageLife,
		ValidateProvider: projection.ValidateProvider, TryProvider: projected.TryProvider, TryDirectory: projected.TryDirectory,
		ProviderMetadata: projected.ProviderMetadata, HashPassword: r.passwords.Hash,
		Egress: a.egress, OutageFile: filepath.Join(cfg.DataDir, datadir.Outage),
		NewProviderKey: func() ([]byte, error) { return saml.NewKey(time.Now()) },
		Seal: func(name string, plain []byte) (keyID uint64, sealed []byte, err error) {
			row, err := secrets.Seal(n.View(), name, plain)
			return row.KeyID, row.Sealed, err
		},
		Open:    func(name string) ([]byte, error) { return secrets.Secret(n.View(), name) },
		Output:  a.runner.Output,
		NextDue: scheduler.NewCalendar().Next,
		WaitReason: func(v fsm.View, t *fsm.Task, due *fsm.Occurrence) string {
			return scheduler.WaitReason(v, gossip.Peers(), projected.TaskRules(), n.Now(), t, due)
		},
		TaskPlaces: func(v fsm.View, t *fsm.Task) []fsm.Place {
			return scheduler.Places(v, gossip.Peers(), projected.TaskRules(), n.Now(), t)
		},
		TaskGroup: func(v fsm.View, t *fsm.Task) *api.DirectGroup {
			return scheduler.GroupOf(v, gossip.Peers(), projected.TaskRules(), n.Now(), t)
		},
		TaskRules: projected.TaskRules, RulesLeftEmpty: projected.RulesLeftEmpty,
		Files: r.files, Figures: r.stats, SavedSnapshots: r.saver.Saved, TurnedAway: r.backend.turnedAway, Accesses: r.accesses.Find,
		SessionsFrom: r.backend.sessionsFrom, LockedFor: r.door.LockedFor, Locks: r.door.Locks,
		DescribeSession: r.backend.describeSession, Debug: a.debugPages(exam), ArchivedAudit: a.archive.Audit,
		TryEngines: a.tryEngines, Inventory: r.inventory, Engines: a.engines.All, TLSPort: r.ports.TLSPort(), Homes: r.homes,
		DemoEngine: a.opts.DemoEngine, Notices: n.Notices,
		Pauses: r.homes, AppData: a.appDataLibrary,
		Console: func(api http.Handler) http.Handler {
			return console.New(console.Config{API: api, Now: n.Now, ValidateTask: run.Validate})
		},
		ConsoleURL: cfg.ConsoleURL(r.backend.addrs.API), FirstLink: admin.FirstLink(first),
		ConsoleSealer: vault.ConsolePasses{Keys: func() []door.Key { return r.cookieKeys.ConsoleKeys(n.View(), n.Now()) }},
		UserSealer:    pass.NewSealer(r.passKeys.Keys, n.Now, rand.Reader),
		Metrics:       promhttp.HandlerFor(a.registry, promhttp.HandlerOpts{}),
		Now:           n.Now, Log: logs.For(log, "admin"), Registerer: a.registry,
	})
}
