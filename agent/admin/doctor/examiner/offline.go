package examiner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/admin/doctor/probe"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/transport"
)

// Options replace the network and the clock in tests. The zero value is the real machine.
type Options struct {
	Network transport.Network // nil means the real network
	Now     func() time.Time  // nil means time.Now
}

const noAgent = "the agent is not responding"

// Offline collects facts about a node whose agent is not responding, using its configuration and data directory. It takes no lock
// and changes nothing, apart from writing a few blocks to an unlinked file to measure disk latency. It returns when ctx ends, or
// after eight seconds at most.
func Offline(ctx context.Context, cfg config.Config, o Options) doctor.Facts {
	if o.Network == nil {
		o.Network = transport.System{}
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	ctx, cancel := context.WithTimeout(ctx, examineTimeout)
	defer cancel()
	local, stop := context.WithTimeout(ctx, localTimeout)
	defer stop()
	m := &probe.Machine{Dir: cfg.DataDir}
	f := doctor.Facts{Now: o.Now(), Offline: noAgent}
	var all sync.WaitGroup
	all.Go(func() {
		f.Dir = m.Directory(local)
		// Ignore the error, because Directory has already reported read errors.
		f.Dir.Unfinished, _ = setup.RecoveryUnfinished(cfg.DataDir)
	})
	all.Go(func() { f.Certificates = m.Certificates(local, certificateFiles(cfg)) })
	all.Go(func() { f.Disk = m.Space(local) })
	all.Go(func() { f.Sync = m.Sync(local) })
	all.Go(func() { f.Memory = probe.Memory(local, 0) })
	all.Go(func() { f.Names = resolveNames(local, o.Network, cfg) })
	all.Go(func() { f.Ports = freePorts(local, o.Network, cfg) })
	node, err := readIdentity(cfg.DataDir)
	f.Identity = identityFacts(node, err)
	f.Identity.Joining = errors.Is(err, pki.ErrNoIdentity) && isJoining(cfg.DataDir)
	f.Address = addressFacts(cfg.AdvertisedAddrAfter(previousAddress(cfg, node), cfg.Cluster.Bind, config.Interfaces))
	others := cachedPeers(cfg, node, f.Address.Addr)
	f.Peers = make([]doctor.Peer, len(others))
	for i, p := range others {
		all.Go(func() {
			p.Err = tryPort(ctx, o.Network, p.Addrs[0])
			f.Peers[i] = p
		})
	}
	all.Wait()
	if f.Dir.Holder > 0 { // An agent is running, though it may be hung. The ports are its own, so do not report them as taken.
		f.Ports = nil
	}
	return f
}

// readIdentity loads the node's identity. It checks first that the directory exists and is not empty, because pki.OpenDir would
// otherwise create it or tighten its permissions.
func readIdentity(dataDir string) (pki.Node, error) {
	info, err := os.Stat(dataDir)
	if err != nil {
		return pki.Node{}, err
	}
	if entries, err := os.ReadDir(dataDir); err != nil || !info.IsDir() || len(entries) == 0 {
		return pki.Node{}, errors.Join(err, pki.ErrNoIdentity)
	}
	dir, err := pki.OpenDir(dataDir)
	if err != nil {
		return pki.Node{}, err
	}
	return dir.Load()
}

// isJoining reports whether a directory without an identity holds an unfinished join, and not a node that has lost its certificate.
func isJoining(dataDir string) bool {
	_, noJoin := os.Stat(filepath.Join(dataDir, datadir.Pending))
	_, noLog := os.Stat(filepath.Join(dataDir, datadir.Raft))
	return noJoin == nil && noLog != nil
}

func identityFacts(n pki.Node, err error) *doctor.Identity {
	if err != nil {
		return &doctor.Identity{Err: err}
	}
	leaf, err := n.Leaf()
	if err != nil {
		return &doctor.Identity{Err: err}
	}
	out := &doctor.Identity{ID: n.Identity.ID, Cluster: n.Identity.Cluster, Ends: leaf.NotAfter, CAEnds: leaf.NotAfter}
	for i, ca := range n.Roots {
		if i == 0 || ca.NotAfter.Before(out.CAEnds) {
			out.CAEnds = ca.NotAfter
		}
	}
	return out
}

// certificateFiles returns the door and API certificate files listed in the configuration.
func certificateFiles(cfg config.Config) []doctor.Certificate {
	var out []doctor.Certificate
	for i, f := range certs.Pairs(cfg.Door.TLSCerts, cfg.Door.TLSKeys) {
		c := doctor.Certificate{Name: "door certificate", Path: f.Cert, Key: f.Key, Flag: "--door-cert"}
		if i > 0 {
			c.Name += " " + strconv.Itoa(i+1)
		}
		out = append(out, c)
	}
	if cfg.API.TLSCert != "" {
		out = append(out, doctor.Certificate{Name: "api certificate", Path: cfg.API.TLSCert, Key: cfg.API.TLSKey, Flag: "--api-cert"})
	}
	return out
}

// freePorts dials the ports that the agent would listen on. With the agent stopped, they should be free.
func freePorts(ctx context.Context, nw transport.Network, cfg config.Config) []doctor.Port {
	out := []doctor.Port{
		{Name: "cluster port", Addr: cfg.Cluster.Bind, Flag: "--bind"}, {Name: "door", Addr: cfg.Door.Listen, Flag: "--door"},
	}
	for i := range out {
		out[i].Err = tryPort(ctx, nw, out[i].Addr)
	}
	return out
}

// previousAddress returns the address that state.cache records for this node. The result models a starting agent that has given up
// waiting for that address to appear.
func previousAddress(cfg config.Config, self pki.Node) (prev config.Previous) {
	if v, err := readCache(filepath.Join(cfg.DataDir, datadir.Cache)); err == nil && v.Node(self.Identity.ID) != nil {
		prev = config.PreviousAt(v.Node(self.Identity.ID).Addr)
	}
	prev.GivenUp = true
	return prev
}

// cachedPeers returns the other nodes listed in state.cache or, if there are none, the configured join addresses. own is this
// node's address, which is omitted.
func cachedPeers(cfg config.Config, self pki.Node, own string) []doctor.Peer {
	out := []doctor.Peer{}
	if v, err := readCache(filepath.Join(cfg.DataDir, datadir.Cache)); err == nil {
		for _, n := range v.Nodes() {
			if n.ID != self.Identity.ID && n.Addr != "" {
				out = append(out, doctor.Peer{Name: n.Name, Addrs: []string{n.Addr}})
			}
		}
	}
	if len(out) == 0 {
		for _, c := range cfg.Cluster.Join {
			if addr := transport.WithPort(c); addr != own {
				out = append(out, doctor.Peer{Name: addr, Addrs: []string{addr}})
			}
		}
	}
	slices.SortFunc(out, func(a, b doctor.Peer) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// maxCache is the maximum number of bytes read from state.cache.
const maxCache = 1 << 30

// readCache reads state.cache. It never moves or deletes the file, even if it is damaged.
func readCache(path string) (fsm.View, error) {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return fsm.View{}, err
	}
	if err != nil {
		return fsm.View{}, fmt.Errorf("read state cache: %w", err)
	}
	defer file.Close()
	return fsm.ReadCache(io.LimitReader(file, maxCache))
}

// CachedCluster summarizes the cluster state in state.cache, which is available while the agent is stopped.
type CachedCluster struct {
	Cluster  string             `json:"cluster"`
	ID       string             `json:"id"`
	Revision uint64             `json:"revision"`
	At       time.Time          `json:"at"` // time of the latest change
	Nodes    []RememberedMember `json:"nodes"`
}

// RememberedMember is a node of CachedCluster.
type RememberedMember struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Addr    string `json:"cluster_addr"`
	Door    string `json:"door"`
	State   string `json:"state"`
	Version string `json:"version"`
	Boot    uint64 `json:"boot"`
}

// Remembered returns a summary of state.cache without modifying the file.
func Remembered(cfg config.Config) (CachedCluster, error) {
	v, err := readCache(filepath.Join(cfg.DataDir, datadir.Cache))
	if err != nil {
		return CachedCluster{}, err
	}
	out := CachedCluster{Revision: v.Revision(), At: v.At().UTC(), Nodes: []RememberedMember{}}
	if row := v.Cluster(); row != nil {
		out.Cluster, out.ID = row.Name, row.UUID
	}
	for _, n := range v.Nodes() {
		out.Nodes = append(out.Nodes, RememberedMember{string(n.ID), n.Name, n.Addr, n.Door, string(n.State), n.Version, n.Boot})
	}
	return out, nil
}
