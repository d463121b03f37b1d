// Package examiner collects the facts about a node that package doctor evaluates.
//
//	Examiner.Examine   with a running agent: local facts, and connections to and from other nodes
//	Offline            without one: configuration, data directory, disk and addresses
package examiner

import (
	"cmp"
	"context"
	"maps"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/admin/doctor/probe"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/agent/wire/edge"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Timeouts. An unreachable node costs only the timeout of Nodes.CheckReachable. That timeout plus queryTimeout is less than
// examineTimeout, which limits the whole examination.
const (
	examineTimeout = 8 * time.Second
	queryTimeout   = 4 * time.Second // for queries to a node that turned out to be reachable
	localTimeout   = 4 * time.Second // for checks on this machine
)

// Nodes provides the addresses and reachability of other nodes.
type Nodes interface {
	Addresses(peer.ID) []string
	Reachable(peer.ID) bool
	// CheckReachable opens an authenticated connection to the node and closes it. It returns the address that worked.
	CheckReachable(ctx context.Context, id peer.ID) (where string, err error)
}

// Config holds the parts of the agent that an Examiner inspects.
type Config struct {
	Node      *node.Node
	Config    func() config.Config
	Identity  func() pki.Node
	Network   transport.Network
	Advertise string
	Cluster   string // listen address of the cluster port
	Door      string // listen address of the door
	Store     *consensus.Store
	Engines   func() []*engine.Engine
	Circuit   func(engine string) circuit.Status
	Failure   func(engine string) string // see doctor.Engine
	Nodes     Nodes
	Edges     *edge.Dialer // nil if the door has no TLS
	Calls     *rpc.Client
	License   func(fsm.View, time.Time) *doctor.License // returns nil if no license is applied or required

	SavesLibraries bool                                   // whether this node backs up its replicas
	DiskUsage      func(path string) (free, total uint64) // see probe.Machine
}

// Examiner runs diagnostics inside a running agent, one examination at a time.
type Examiner struct {
	Config
	machine *probe.Machine
	running chan struct{}
	disk    atomic.Pointer[doctor.Disk] // the last measurement of the data directory's disk, taken by Watch
}

// New returns the examiner of a running agent.
func New(c Config) *Examiner {
	return &Examiner{Config: c, machine: &probe.Machine{Dir: c.Config().DataDir, Usage: c.DiskUsage}, running: make(chan struct{}, 1)}
}

// Examine runs all checks and returns the report. It fails only if it is canceled or times out while waiting for another
// examination.
func (e *Examiner) Examine(ctx context.Context) ([]api.Line, error) {
	ctx, cancel := context.WithTimeout(ctx, examineTimeout)
	defer cancel()
	select {
	case e.running <- struct{}{}:
		defer func() { <-e.running }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	return doctor.Judge(e.facts(ctx)), nil
}

// facts collects all facts concurrently.
func (e *Examiner) facts(ctx context.Context) doctor.Facts {
	f := doctor.Facts{Now: e.Node.Now(), Files: probe.Files(), Identity: identityFacts(e.Identity(), nil)}
	local, cancel := context.WithTimeout(ctx, localTimeout)
	defer cancel()
	var all sync.WaitGroup
	all.Go(func() { f.Certificates = e.machine.Certificates(local, certificateFiles(e.Config.Config())) })
	all.Go(func() { f.Disk = e.machine.Space(local) })
	all.Go(func() { f.Sync = e.machine.Sync(local) })
	all.Go(func() { f.Dir = e.machine.Directory(local) })
	all.Go(func() { f.Memory = probe.Memory(local, os.Getpid()) })
	all.Go(func() { f.Names = resolveNames(local, e.Network, e.Config.Config()) })
	all.Go(func() { f.Ports = e.ownPorts(local) })
	v := e.Node.View()
	f.Address = addressFacts(e.Advertise, nil)
	f.Edges = edgeFacts(v, e.Node.Self, e.Edges)
	engines := e.Engines() // Read the list once, because a reload of the configuration may change it.
	f.Engines, f.Versions, f.License = engineFacts(engines), versionsOf(v), e.License(v, f.Now)
	for i, en := range engines {
		f.Engines[i].IsTripped = e.Circuit(en.Name()).State != circuit.Closed
		f.Engines[i].Failure, f.Engines[i].IsBusy = e.Failure(en.Name()), en.Busy()
		all.Go(func() { f.Engines[i].API, f.Engines[i].APIErr = en.CheckDriver(local) })
	}
	all.Go(func() { f.Libraries = e.machine.Libraries(local, e.localReplicas(v)) })
	all.Go(func() { f.WithoutBackup = e.withoutBackup(local, v, nil, func([]*fsm.Carrier) bool { return true }) })
	for _, w := range projection.UserWarnings(v) {
		f.Users = append(f.Users, doctor.Advice(w))
	}
	others := make([]*fsm.Node, 0, len(v.Nodes()))
	for _, n := range v.Nodes() {
		if n.ID != e.Node.Self {
			others = append(others, n)
		}
	}
	slices.SortFunc(others, func(a, b *fsm.Node) int { return cmp.Compare(a.Name, b.Name) })
	f.Peers = make([]doctor.Peer, len(others))
	for i, n := range others {
		all.Go(func() { f.Peers[i] = e.peerFacts(ctx, n) })
	}
	all.Wait()
	if !slices.ContainsFunc(e.Engines(), func(o *engine.Engine) bool { return !o.Config().Builtin }) {
		for i := range f.Libraries {
			// All engines are built in and run inside the agent, so they can read files that only the owner may read.
			f.Libraries[i].Closed = ""
		}
	}
	f.MissingZones = missingZones(v, v.Node(e.Node.Self))
	hasSecrets := len(v.Secrets(fsm.AppSecrets))+len(v.Secrets(fsm.TaskSecret(""))) > 0
	f.CrashesShowSecrets = hasSecrets && probe.CrashesGoToSocket()
	f.Sites = e.siteFacts(v)
	f.Raft = e.raftFacts(v) // must follow the dials above, which detect unreachable nodes
	f.WrongClocks = e.wrongClocks(v)
	for _, id := range e.Store.Stalling() {
		f.Stalling = append(f.Stalling, nameOf(v, id))
		f.SelfStalls = f.SelfStalls || id == e.Node.Self
	}
	slices.Sort(f.Stalling)
	return f
}

// missingZones returns the time zones that this machine lacks, of the tasks whose programs it offers. self may be nil.
func missingZones(v fsm.View, self *fsm.Node) []string {
	zones := map[string]bool{}
	for _, t := range v.Tasks() {
		if self != nil && slices.Contains(self.Programs, t.Program) {
			zones[scheduler.ZoneOf(v, t)] = true
		}
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(zones)), func(zone string) bool { return !scheduler.LacksZoneFile(zone) })
}

// peerFacts connects to another node, has that node connect back, and compares the two clocks.
func (e *Examiner) peerFacts(ctx context.Context, n *fsm.Node) doctor.Peer {
	out := doctor.Peer{Name: n.Name, Addrs: e.Nodes.Addresses(n.ID)}
	where, err := e.Nodes.CheckReachable(ctx, n.ID)
	if err != nil {
		out.Err = err
		return out
	}
	out.Addrs, out.Queried = []string{where}, true
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	out.BackErr, out.QueryErr = e.Calls.Reach(ctx, n.ID)
	if off, within, err := e.Calls.Clock(ctx, n.ID, e.Node.Now); err == nil {
		out.Timed, out.Offset, out.Within = true, off, within
	}
	return out
}

// ownPorts connects to this node's own listeners. It uses loopback for a listener that is bound to all addresses.
func (e *Examiner) ownPorts(ctx context.Context) []doctor.Port {
	out := []doctor.Port{{Name: "cluster port", Addr: e.Cluster, Flag: "--bind"}, {Name: "door", Addr: e.Door, Flag: "--door"}}
	for i := range out {
		out[i].Err = tryPort(ctx, e.Network, out[i].Addr)
	}
	return out
}

// tryPort opens a connection to an address and closes it.
func tryPort(ctx context.Context, nw transport.Network, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	c, err := nw.DialContext(ctx, "tcp", dialable(addr))
	if err != nil {
		return err
	}
	return c.Close()
}

// dialable replaces a wildcard host in a listen address with loopback.
func dialable(addr string) string {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	// A listener on [::] accepts IPv4 too. The machine may have no ::1, and may not resolve localhost.
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1"
	}
	return net.JoinHostPort(host, port)
}

// addressFacts finds out whether the advertised address is on one of the machine's interfaces.
func addressFacts(addr string, err error) *doctor.Address {
	out := &doctor.Address{Addr: addr, Err: err}
	host, _, splitErr := net.SplitHostPort(addr)
	if err != nil || splitErr != nil {
		return out
	}
	ifaces, err := config.Interfaces()
	if err != nil {
		return out
	}
	for _, i := range ifaces {
		for _, p := range i.Addrs {
			out.Here = out.Here || p.Addr().String() == host
		}
	}
	return out
}

// resolveNames resolves every host name that the configuration makes this node dial.
func resolveNames(ctx context.Context, nw transport.Network, cfg config.Config) []doctor.Name {
	out := []doctor.Name{}
	add := func(key, host string) {
		known := func(n doctor.Name) bool { return n.Host == host }
		if host != "" && net.ParseIP(host) == nil && !slices.ContainsFunc(out, known) {
			out = append(out, doctor.Name{Key: key, Host: host})
		}
	}
	for _, c := range cfg.Cluster.Join {
		host, _, err := net.SplitHostPort(transport.WithPort(c))
		if err == nil {
			add("cluster.join", host)
		}
	}
	for _, text := range cfg.Engines {
		if e, err := engine.ParseFlag(text); err == nil && e.URL != nil && !e.Builtin {
			add("engines", e.URL.Hostname())
		}
	}
	var all sync.WaitGroup
	for i := range out {
		all.Go(func() { _, out[i].Err = nw.LookupHost(ctx, out[i].Host) })
	}
	all.Wait()
	return out
}

func (e *Examiner) raftFacts(v fsm.View) *doctor.Raft {
	st := e.Store.Status()
	out := &doctor.Raft{State: st.State, Quorum: st.Quorum(), LastContact: st.LastContact, Voter: slices.Contains(st.Voters, e.Node.Self)}
	if st.Slow {
		out.Patience = consensus.SlowTimeout
	}
	if st.Leader != "" {
		out.Central = nameOf(v, st.Leader)
	}
	for _, d := range e.Store.Differing() {
		out.Differing = append(out.Differing, nameOf(v, d.Node))
	}
	for _, id := range st.Voters {
		name := nameOf(v, id)
		out.Voters = append(out.Voters, name)
		if id != e.Node.Self && !e.Nodes.Reachable(id) {
			out.Unreachable = append(out.Unreachable, name)
		}
	}
	return out
}

func (e *Examiner) siteFacts(v fsm.View) *doctor.Sites {
	var nodes []api.Node
	voters := e.Store.Status().Voters
	for _, n := range v.Nodes() {
		nodes = append(nodes, api.Node{Site: n.Site(), Voter: slices.Contains(voters, n.ID)})
	}
	all, self := overview.Sites(nodes), v.Node(e.Node.Self)
	if all == nil || self == nil {
		return nil
	}
	tags := slices.DeleteFunc(slices.Clone(self.Tags), func(tag string) bool { return !strings.HasPrefix(tag, fsm.SiteTagPrefix) })
	return &doctor.Sites{Own: self.Site(), Tags: tags, All: all, Warnings: overview.SiteWarnings(all)}
}

func (e *Examiner) wrongClocks(v fsm.View) []doctor.Clock {
	var out []doctor.Clock
	for id, ahead := range e.Store.WrongClocks() {
		c := doctor.Clock{Name: nameOf(v, id), Ahead: ahead}
		if id == e.Node.Self {
			c.Name = ""
		}
		out = append(out, c)
	}
	slices.SortFunc(out, func(a, b doctor.Clock) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

func nameOf(v fsm.View, id peer.ID) string {
	if n := v.Node(id); n != nil {
		return n.Name
	}
	return id.Short()
}

func versionsOf(v fsm.View) []doctor.Version {
	out := []doctor.Version{}
	for _, n := range v.Nodes() {
		out = append(out, doctor.Version{Node: n.Name, Version: n.Version, Feature: n.FeatureLevel})
	}
	return out
}

func engineFacts(engines []*engine.Engine) []doctor.Engine {
	out := []doctor.Engine{}
	for _, engine := range engines {
		st := engine.Status()
		url := publicURL(engine.Config().URL)
		facts := doctor.Engine{
			Name: engine.Name(), URL: url, Health: st.Health, Since: st.Since, Err: st.Err, ProbeCommand: engine.Probe().Command(url),
		}
		facts.LoadErr, facts.DriverFails = st.LoadProblem, st.ReportErr != ""
		if load := st.Report.Permille(); load >= 0 && !engine.Config().Builtin {
			facts.Driver, facts.Permille = st.Report.Driver, load
		}
		if st.Report != nil {
			facts.Isolation = st.Report.Isolation
		}
		out = append(out, facts)
	}
	return out
}

// localReplicas returns the libraries that have a replica on this node, according to the cluster state.
func (e *Examiner) localReplicas(v fsm.View) []doctor.Library {
	var out []doctor.Library
	for _, l := range v.Libraries() {
		// Skip the library of archived logs, which engines must not read.
		if c := v.Carrier(l.ID(), e.Node.Self); c != nil && l.Mode != fsm.ModeLogs {
			out = append(out, doctor.Library{
				Name: l.Name, Folder: c.Folder, Problem: c.Stopped(), Bytes: l.Bytes, Quota: l.Quota,
				Past: uint64(library.PastBytes(v, l.ID())), //nolint:gosec // not negative
			})
		}
	}
	return out
}

// publicURL returns the URL without its credentials, query and fragment, which may contain secrets.
func publicURL(u *url.URL) string {
	clean := *u
	clean.User, clean.RawQuery, clean.Fragment = nil, "", ""
	return clean.String()
}

// edgeFacts describes this node's connection to each edge. d is nil if the door has no TLS.
func edgeFacts(v fsm.View, self peer.ID, d *edge.Dialer) (out []doctor.Edge) {
	for _, address := range fsm.EdgeAddresses.In(v) {
		e := doctor.Edge{Address: address, Tagged: v.EdgesOf(self) != nil, TLS: d != nil, Secret: fsm.EdgeSecret.In(v) != ""}
		if d != nil {
			e.Err = d.Err(address)
		}
		out = append(out, e)
	}
	return out
}
