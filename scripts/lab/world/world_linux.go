package world

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// Program is the name by which tasks refer to Config.Program.
const Program = "lab"

// Documents that every engine has.
const (
	Document     = "sales"
	SlowDocument = "stock" // the document whose reloads SlowReloads delays
)

// SlowReloads is an entry for Config.Env that makes reloads of SlowDocument take seconds, so that faults usually interrupt one.
const SlowReloads = "USHER_LAB_RELOAD=" + SlowDocument + "=3s"

// Config describes the cluster to create.
type Config struct {
	Binary string // path of usher, built with the tag lab
	Nodes  int
	Spare  int      // further machines, with disks and without agents
	Disks  bool     // each node has a file system of its own, which can lose power
	API    bool     // also serve the admin API over TCP, where a token is required
	Env    []string // NAME=VALUE entries for the agents' environment
	// Program is the command that tasks run under the name in the constant Program. The node's library directory is appended as an
	// argument.
	Program string
}

// World is a cluster with its simulated machines and network. The machines are fixed, but their agents can be replaced.
type World struct {
	*cluster.Cluster // the agents of Nodes, in their order
	Dir              string
	Nodes            []*Node
	Spare            []*Node // machines that are not members

	cfg  Config
	all  []*Node
	pid  int
	tag  string
	net  *network
	over bool // End was called
}

// Missing returns the reason why this machine cannot run the laboratory, or "" if it can.
func Missing() string {
	if os.Geteuid() != 0 {
		return "the laboratory needs root"
	}
	for _, tool := range []string{"ip", "nft", "nsenter", "mkfs.ext4", "losetup", "mount", "umount"} {
		if _, err := exec.LookPath(tool); err != nil {
			return tool + " is not installed"
		}
	}
	if _, err := os.Stat("/dev/loop-control"); err != nil {
		return "there are no loop devices here"
	}
	return noNetworks()
}

// noNetworks returns why network namespaces or nftables rules cannot be created, as in most containers, or "" if they can.
func noNetworks() string {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	name := tagOf(os.Getpid()) + "-try"
	if err := run(ctx, "ip", "netns", "add", name); err != nil {
		return "network namespaces cannot be made here: " + err.Error()
	}
	why := ""
	if err := run(ctx, "ip", "netns", "exec", name, "nft", "add", "table", "inet", "try"); err != nil {
		why = "rules of nftables cannot be made here: " + err.Error()
	}
	if err := run(ctx, "ip", "netns", "delete", name); err != nil && why == "" {
		why = err.Error()
	}
	return why
}

// Open creates a cluster and waits until it has all its voters. A process may have only one World at a time.
func Open(ctx context.Context, cfg Config) (*World, error) {
	pid := os.Getpid()
	w := &World{cfg: cfg, pid: pid, tag: tagOf(pid)}
	if err := w.open(ctx); err != nil {
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

func (w *World) open(ctx context.Context) (err error) {
	if w.Dir, err = report.Directory(w.tag + "-"); err != nil {
		return err
	}
	if err := w.makeDocuments(); err != nil {
		return err
	}
	if w.net, err = openNetwork(ctx, w.tag, w.pid, w.cfg.Nodes+w.cfg.Spare); err != nil {
		return fmt.Errorf("make networks: %w", err)
	}
	for i := range w.cfg.Nodes + w.cfg.Spare {
		if err := w.add(ctx, i); err != nil {
			return err
		}
	}
	w.Members(w.all[:w.cfg.Nodes]...)
	return w.Gather(ctx)
}

func (w *World) add(ctx context.Context, i int) (err error) {
	n := &Node{IP: w.net.address(i), index: i, w: w}
	name, api := w.nameOf(i), "off"
	if w.cfg.API {
		api = API
	}
	if w.cfg.Disks {
		if n.disk, err = openDisk(ctx, w.Dir, name); err != nil {
			return err
		}
	}
	n.Agent, err = cluster.NewAgent(cluster.Config{
		Binary: w.cfg.Binary, Dir: w.Dir, Libraries: true, Env: append([]string{"USHER_LAB_CLOCK=" + w.clockFile(name)}, w.cfg.Env...),
		Flags: []string{"--documents", w.documents(), "--log-level", "info", "--log-format", "json", "--stop-timeout", "5s"},
	}, name, "builtin", cluster.Place{
		Addr: fmt.Sprintf("%s:%d", n.IP, clusterPort), Door: fmt.Sprintf("%s:%d", n.IP, doorPort), API: api,
		Enter: []string{"nsenter", "--net=/run/netns/" + w.net.namespace(i), "--"},
	})
	if err != nil {
		return err
	}
	if w.cfg.Program != "" {
		n.Args = append(n.Args, "--program", Program+"="+w.cfg.Program+" "+n.Libraries())
	}
	n.Again, n.Born = true, n.born
	w.all = append(w.all, n)
	return nil
}

// clockFile returns the path of the file that holds the offset of an agent's wall clock.
func (w *World) clockFile(name string) string { return filepath.Join(w.Dir, name+".clock") }

func (w *World) documents() string { return filepath.Join(w.Dir, "documents") }

// nameOf returns the name of the i-th machine. Spare machines have a different prefix.
func (w *World) nameOf(i int) string {
	if i < w.cfg.Nodes {
		return fmt.Sprintf("n%d", i+1)
	}
	return fmt.Sprintf("spare%d", i-w.cfg.Nodes+1)
}

// rows is the size of each document, large enough that a reload takes a moment.
const rows = 2000

func (w *World) makeDocuments() error {
	if err := os.Mkdir(w.documents(), ownerExecution); err != nil {
		return fmt.Errorf("make documents: %w", err)
	}
	var text bytes.Buffer
	fmt.Fprintln(&text, "region,product,units")
	r := rand.New(rand.NewPCG(1, 2))
	for range rows {
		fmt.Fprintf(&text, "region %d,product %d,%d\n", r.IntN(8), r.IntN(100), r.IntN(1000))
	}
	for _, name := range []string{Document, SlowDocument} {
		if err := os.WriteFile(filepath.Join(w.documents(), name+".csv"), text.Bytes(), 0o644); err != nil {
			return fmt.Errorf("make documents: %w", err)
		}
	}
	return nil
}

// Close ends the agents and removes everything. What cannot be removed is in the error,
// and is removed by a later Sweep. Run it also after a failed Open.
func (w *World) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	w.End(ctx)
	_, err := sweep(ctx, w.pid)
	// A loop device disappears only when its last user has closed it.
	return errors.Join(err, cluster.Until(ctx, 20*time.Second, "everything is removed", func(context.Context) error {
		if left := Leftovers(w.pid); len(left) > 0 {
			return fmt.Errorf("left are %v", left)
		}
		return nil
	}))
}

// End kills all agents and closes their clients. It keeps their directories.
func (w *World) End(ctx context.Context) {
	if w.over {
		return
	}
	w.over = true
	for _, n := range w.all {
		if n.disk != nil {
			_ = n.disk.thaw() // the error is ignored, because most disks are not frozen
		}
		_ = n.Kill(ctx) // sweep retries, and reports any failure
		n.Client.Close()
	}
}

// Others returns all nodes except the given ones.
func (w *World) Others(but ...*Node) []*Node {
	return slices.DeleteFunc(slices.Clone(w.Nodes), func(n *Node) bool { return slices.Contains(but, n) })
}

// Find returns the member with that name, or nil.
func (w *World) Find(name string) *Node {
	for _, n := range w.Nodes {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// Members declares which nodes form the cluster; all others become spares. It must not run concurrently with other methods.
func (w *World) Members(nodes ...*Node) {
	if w.Cluster == nil {
		w.Cluster = &cluster.Cluster{}
	}
	w.Nodes, w.Spare, w.Agents = nodes, nil, nil
	for _, n := range nodes {
		w.Agents = append(w.Agents, n.Agent)
	}
	for _, n := range w.all {
		if w.Find(n.Name) == nil {
			w.Spare = append(w.Spare, n)
		}
	}
}

// Leader returns the central node that the running agents, other than those in except, agree on.
func (w *World) Leader(ctx context.Context, except ...*Node) (*Node, error) {
	var but []int
	for _, n := range except {
		but = append(but, slices.Index(w.Nodes, n))
	}
	at, err := w.Cluster.Leader(ctx, but...)
	if err != nil {
		return nil, err
	}
	return w.Nodes[at], nil
}

// Written waits until one of the nodes acknowledges a write, and returns how long that took. No other check depends on the written
// value.
func (w *World) Written(ctx context.Context, limit time.Duration, nodes []*Node) (time.Duration, error) {
	began, i := time.Now(), 0
	err := cluster.Until(ctx, limit, "a write is acknowledged", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		i++
		_, err := nodes[i%len(nodes)].Client.RenameCluster(ctx, fmt.Sprintf("laboratory-%d", time.Now().UnixNano()))
		return err
	})
	return time.Since(began), err
}
