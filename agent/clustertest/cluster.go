// Package clustertest runs whole clusters in one test: agents as they are built for
// production, on a network in memory, with real files below the test's directory,
// inside a bubble of testing/synctest. A minute of cluster life takes about a
// second, with production timeouts.
//
//	synctest.Test(t, func(t *testing.T) {
//	    c := clustertest.New(t, 3)
//	    c.Node(1).Crash()
//	    c.Settle()
//	    ...
//	})
//
// Scheduling inside a bubble is not deterministic, so tests assert invariants, and
// New's cleanup asserts the general ones: every node stops without an error, its data
// directory holds only known files, and no connection is left open.
//
// Of this package's own tests, plain go test runs those in testdata/core.txt. USHER_TESTS=cluster adds the others.
package clustertest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/cluster/restart"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// Cluster is a running cluster. It is used from the test's goroutine.
type Cluster struct {
	T     *testing.T
	Net   *memnet.Net
	User  *memnet.Host // the host of browsers and operators
	Token string       // of the first administrator
	// Recovery is the key that decrypts saved snapshots.
	Recovery pki.RecoveryKey

	nodes   []*Node
	join    string
	log     zerolog.Logger
	prepare []func(*Node)
	index   int // this cluster's number among those on its network, from 0
}

// Node is one machine.
type Node struct {
	c      *Cluster
	Name   string
	Host   *memnet.Host
	Config config.Config
	Agent  *agent.Agent                        // nil while it is down
	Delay  func(document string) time.Duration // slows reloads; set it before Start
	Log    io.Writer                           // if set, receives the agent's log at the configured level
	Access io.Writer                           // access logs in the combined form; nil: they go to the log
	Now    func() time.Time                    // the machine's clock; nil: the bubble's
	Ring   *logs.Ring                          // if set, also receives the log, for the agent's log page
	// Processes are those of the simulated machine; nil means that the agent sees none.
	Processes process.System
	// Binary stands for the agent's program file; nil means that the agent cannot restart itself.
	Binary restart.Binary
	// RunProgram does the work of the programs in Config.Programs; nil means that they run as processes. Set it before Start.
	RunProgram func(ctx context.Context, name string) error
	// Unhealthy names the engines that the test breaks on purpose. Settle does not wait for them to be healthy.
	Unhealthy []string
	// Machine replaces the load of the machine, which is otherwise low. It may be set at any time.
	Machine atomic.Pointer[agent.Machine]
	// DiskUsed is how many bytes are in use on the node's disk of 100 GiB. It may be set at any time.
	DiskUsed atomic.Uint64
	// DiskStall is how many nanoseconds the next write to the Raft log takes. It may be set at any time.
	DiskStall atomic.Int64
	// LookupsHang makes the agent's DNS lookups time out. It may be set at any time.
	LookupsHang atomic.Bool

	cancel context.CancelFunc
	done   chan error

	machine *memnet.Host // stands in for Host while the agent is dead; see kill
}

// New makes a cluster of n nodes and waits until the voters are what the policy wants
// and every door is ready (see Settle). Clean-up stops them and checks the invariants. It must
// be called inside a bubble. Every machine is handed to the prepare functions before
// its agent starts for the first time.
func New(t *testing.T, n int, prepare ...func(*Node)) *Cluster {
	t.Helper()
	c := &Cluster{T: t, Net: memnet.New(), log: zerolog.Nop(), prepare: prepare}
	if os.Getenv("USHER_TEST_LOG") != "" {
		c.log = zerolog.New(zerolog.NewTestWriter(t)).With().Timestamp().Logger()
	}
	c.User = c.Net.Host("user", "10.9.9.9")
	t.TempDir() // registers the cleanup first, so directories are removed after the agents stop
	return c.build(n)
}

// NewNeighbor creates an independent cluster of n nodes on the same network. The first such cluster's addresses start at 10.0.1.1.
func (c *Cluster) NewNeighbor(n int, prepare ...func(*Node)) *Cluster {
	c.T.Helper()
	return (&Cluster{T: c.T, Net: c.Net, User: c.User, log: c.log, prepare: prepare, index: c.index + 1}).build(n)
}

// oneByOne is the size up to which nodes start and stop in turn. In a larger cluster, each simulated second takes too long for that.
const oneByOne = 30

// build creates the first node, has the others join, and waits for the voters and the doors.
func (c *Cluster) build(n int) *Cluster {
	c.T.Helper()
	c.T.Cleanup(c.close)
	c.init(c.Add())
	// The first join token has too few uses for this many nodes, so create another one.
	if n > 10 {
		token, err := c.Node(1).API().CreateJoinToken(c.T.Context(), api.JoinTokenSpec{Uses: n})
		if err != nil {
			c.T.Fatal(err)
		}
		c.join = token.Token
	}
	for len(c.nodes) < n {
		next := c.Add()
		c.startJoined(next)
		if len(c.nodes) <= oneByOne {
			next.WaitReady()
		}
	}
	for _, node := range c.nodes {
		node.WaitReady()
	}
	c.WaitVoters(min(n-(n+1)%2*btoi(n > 2), 5)) // an odd number up to five, except in a cluster of two
	c.Settle()
	return c
}

func btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}

// Add creates a machine with an engine and documents, without joining it to the cluster.
func (c *Cluster) Add() *Node {
	c.T.Helper()
	i := len(c.nodes) + 1
	ip, name := fmt.Sprintf("10.%d.%d.%d", (i-1)/250, c.index, (i-1)%250+1), fmt.Sprintf("n%d", i)
	if c.index > 0 {
		name = fmt.Sprintf("c%d-%s", c.index, name)
	}
	dir := filepath.Join(c.T.TempDir(), "data")
	docs := filepath.Join(dir, "..", "documents")
	if err := writeDocuments(docs); err != nil {
		c.T.Fatal(err)
	}
	n := &Node{c: c, Name: name, Host: c.Net.Host(name, ip)}
	n.Config = config.Config{
		DataDir: dir,
		Node:    config.Node{Name: n.Name},
		Cluster: config.Cluster{Bind: ip + ":14747", ElectionTimeout: 500 * time.Millisecond},
		Door:    config.Door{Listen: ip + ":8080"},
		API:     config.API{Socket: filepath.Join(dir, "..", "run", datadir.Socket)},
		Engines: []string{"builtin"},
		Engine:  config.Engine{Documents: docs},
		Library: config.Library{Dir: filepath.Join(dir, "..", "libraries")},
		Stop:    config.Stop{Timeout: 15 * time.Second},
	}
	c.nodes = append(c.nodes, n)
	for _, prepare := range c.prepare {
		prepare(n)
	}
	return n
}

// writeDocuments writes what the built-in engine opens: few rows, because each node of each test reads them.
func writeDocuments(dir string) error {
	return errors.Join(
		os.MkdirAll(dir, 0o750),
		os.WriteFile(filepath.Join(dir, "sales.csv"), []byte("order,region,revenue\n1,North,39.99\n2,South,45.50\n3,East,29.00\n"), 0o600),
		os.WriteFile(filepath.Join(dir, "people.csv"), []byte("id,name,city\n1,Ada,Lyon\n2,Ben,Porto\n"), 0o600),
	)
}

func (c *Cluster) init(n *Node) {
	c.T.Helper()
	res, err := setup.Init(c.T.Context(), n.Config, "test", time.Now)
	if err != nil {
		c.T.Fatal(err)
	}
	c.Token, c.join = res.AdminToken, res.JoinToken
	if c.Recovery, err = pki.ParseRecoveryKey(res.RecoveryKey); err != nil {
		c.T.Fatal(err)
	}
	n.Start()
	n.WaitReady()
}

// JoinNode joins a machine with the cluster's join token, and starts it.
func (c *Cluster) JoinNode(n *Node) {
	c.T.Helper()
	c.startJoined(n)
	n.WaitReady()
}

func (c *Cluster) startJoined(n *Node) {
	c.T.Helper()
	n.Config.Cluster.Join = []string{c.nodes[0].Host.IP() + ":14747"}
	if _, err := setup.Join(c.T.Context(), n.Config, setup.JoinOptions{Token: c.join, Network: n.Host}); err != nil {
		c.T.Fatal(err)
	}
	n.Start()
}

// Node returns the i-th machine, counting from 1.
func (c *Cluster) Node(i int) *Node { return c.nodes[i-1] }

// Up returns the nodes whose agents are running.
func (c *Cluster) Up() []*Node {
	var out []*Node
	for _, n := range c.nodes {
		if n.Agent != nil {
			out = append(out, n)
		}
	}
	return out
}

// Start starts the agent.
func (n *Node) Start() {
	n.c.T.Helper()
	log, level := n.logger()
	a, err := agent.New(n.Config, agent.Options{
		Network: nodeNetwork{n.Host, &n.LookupsHang}, Log: log.With().Str("test_node", n.Name).Logger(), Level: level, Version: "test",
		Machine: func() agent.Machine {
			if m := n.Machine.Load(); m != nil {
				return *m
			}
			return agent.Machine{Cores: 6, CPUPermille: 100, MemFreeBytes: 8 << 30, MemTotalBytes: 16 << 30}
		},
		DiskDelay:   func() { time.Sleep(time.Duration(n.DiskStall.Swap(0))) },
		DiskUsage:   func(string) (free, total uint64) { return 100<<30 - n.DiskUsed.Load(), 100 << 30 },
		SocketUser:  func(net.Conn) (string, fsm.Role, error) { return "root", fsm.RoleAdmin, nil },
		ReloadDelay: n.Delay, Ring: n.Ring, AccessOut: n.Access, Now: n.Now, Processes: n.Processes, Binary: n.Binary,
		ReadConfig: func() (config.Config, error) { return n.Config, nil }, RunProgram: n.RunProgram,
	})
	if err != nil {
		n.c.T.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.Agent, n.cancel, n.done = a, cancel, make(chan error, 1)
	go func() { n.done <- a.Run(ctx) }()
}

// nodeNetwork is a node's network, whose name servers can fail.
type nodeNetwork struct {
	*memnet.Host
	lookupsHang *atomic.Bool
}

func (n nodeNetwork) LookupHost(ctx context.Context, host string) ([]string, error) {
	if n.lookupsHang.Load() {
		<-ctx.Done()
	}
	return n.Host.LookupHost(ctx, host)
}

// ring returns Ring as an io.Writer, avoiding a non-nil interface that holds a nil pointer.
func (n *Node) ring() io.Writer {
	if n.Ring == nil {
		return nil
	}
	return n.Ring
}

// logger returns the agent's logger. If the test captures the log, its level follows the cluster's settings.
func (n *Node) logger() (zerolog.Logger, *logs.Level) {
	n.c.T.Helper()
	if n.Log == nil && n.Ring == nil {
		return n.c.log, nil
	}
	level := logs.NewLevel(zerolog.InfoLevel)
	to := []io.Writer{}
	for _, w := range []io.Writer{n.Log, n.ring()} {
		if w != nil {
			to = append(to, w)
		}
	}
	log, err := logs.New(to[0], logs.JSON, level, time.Now, to[1:]...)
	if err != nil {
		n.c.T.Fatal(err)
	}
	return log, level
}

// WaitReady waits until the agent has live state and has reported itself.
func (n *Node) WaitReady() {
	n.c.T.Helper()
	select {
	case <-n.Agent.Ready():
	case err := <-n.done:
		n.c.T.Fatalf("%s exited before it was ready: %v", n.Name, err)
	case <-time.After(time.Minute):
		n.c.T.Fatalf("%s is not ready after a minute", n.Name)
	}
}

// Stop stops the agent gracefully.
func (n *Node) Stop() {
	n.c.T.Helper()
	if err := n.end(); err != nil {
		n.c.T.Errorf("%s stopped with an error: %v", n.Name, err)
	}
}

func (n *Node) end() error {
	n.cancel()
	err := <-n.done
	n.Agent = nil
	return err
}

// Crash simulates kill -9: the agent's connections break at once, and nothing that it sends afterwards is delivered.
func (n *Node) Crash() {
	n.c.T.Helper()
	n.c.Net.Reset(n.Host)
	n.c.Net.Isolate(n.Host)
	_ = n.end() // errors are expected, because its listeners were closed under it
	n.c.Net.HealHost(n.Host)
}

// Ended waits for the agent to exit on its own, and returns its error.
func (n *Node) Ended() error {
	n.c.T.Helper()
	select {
	case err := <-n.done:
		n.Agent = nil
		return err
	case <-time.After(time.Minute):
		n.c.T.Fatalf("%s is still running after a minute, want it to exit", n.Name)
		return nil
	}
}

// API returns a client of the node's Unix socket.
func (n *Node) API() *api.Client {
	n.c.T.Helper()
	client, err := api.NewClient(api.ClientConfig{Address: "unix:" + n.Config.API.Socket, Dial: n.Host.DialContext})
	if err != nil {
		n.c.T.Fatal(err)
	}
	n.c.T.Cleanup(client.Close)
	return client
}

// Browser returns a client on the users' host that has no cookie jar and follows no redirects.
func (c *Cluster) Browser() *http.Client {
	tr := &http.Transport{DialContext: c.User.DialContext, DisableKeepAlives: true}
	return &http.Client{Transport: tr, Timeout: 30 * time.Second, CheckRedirect: func(*http.Request, []*http.Request) error {
		return http.ErrUseLastResponse
	}}
}

// Door returns the URL of the node's door.
func (n *Node) Door() string { return "http://" + n.Config.Door.Listen }

// Central returns the current leader, or nil.
func (c *Cluster) Central() *Node {
	for _, n := range c.Up() {
		if st := n.Agent.Status(); st.IsLeader {
			return n
		}
	}
	return nil
}

// electedWithin allows for two election timeouts that faults have lengthened, and for a series of split votes.
const electedWithin = 4 * consensus.MaxElection

// WaitCentral waits until a node other than those given leads.
func (c *Cluster) WaitCentral(not ...*Node) *Node {
	c.T.Helper()
	var found *Node
	c.Eventually(electedWithin, "a central node", func() bool {
		found = c.Central()
		if slices.Contains(not, found) {
			return false
		}
		return found != nil
	})
	return found
}

// WaitVoters waits until Raft has that many voters.
func (c *Cluster) WaitVoters(n int) {
	c.T.Helper()
	c.Eventually(time.Minute, fmt.Sprintf("%d voters", n), func() bool {
		l := c.Central()
		return l != nil && len(l.Agent.Status().Voters) == n
	})
}

// WaitSame waits until all running nodes have the same state. Their doors follow a moment later: see Settle.
func (c *Cluster) WaitSame() {
	c.T.Helper()
	c.Eventually(30*time.Second, "equal states", func() bool {
		hashes := map[string]bool{}
		for _, n := range c.Up() {
			hashes[n.Agent.View().Hash()] = true
		}
		return len(hashes) == 1
	})
}

// pollEvery is how often a condition is checked, in the bubble's time.
const pollEvery = 20 * time.Millisecond

// Eventually waits, in the bubble's time, until cond holds.
func (c *Cluster) Eventually(limit time.Duration, what string, cond func() bool) {
	c.T.Helper()
	for end := time.Now().Add(limit); ; time.Sleep(pollEvery) {
		if cond() {
			return
		}
		if time.Now().After(end) {
			c.T.Fatalf("timed out after %v waiting for: %s", limit, what)
		}
	}
}

// ID returns the node's ID.
func (n *Node) ID() peer.ID { return n.Agent.ID() }

func (c *Cluster) close() {
	c.Net.HealAll()
	if len(c.nodes) > oneByOne { // stopping this many nodes one by one is slow, so stop them all at once
		for _, n := range c.Up() {
			n.cancel()
		}
	}
	for _, n := range c.Up() {
		n.Stop()
	}
	time.Sleep(membership.ProbeTimeout) // synctest requires all goroutines to exit
	for _, n := range c.nodes {
		files, err := os.ReadDir(n.Config.DataDir)
		if err != nil {
			c.T.Errorf("list the data directory of %s: %v", n.Name, err)
		}
		for _, f := range files {
			if _, known := datadir.Of(f.Name()); !known {
				c.T.Errorf("the data directory of %s has the entry %s, which package datadir does not list", n.Name, f.Name())
			}
		}
	}
	if c.index > 0 {
		return // other clusters on the network still have connections
	}
	synctest.Wait() // let the remote ends notice and close
	if left := c.Net.Left(); len(left) != 0 {
		c.T.Errorf("connections are left open: %q", left)
	}
}
