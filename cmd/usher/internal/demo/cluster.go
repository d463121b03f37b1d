package demo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
)

// demo is a cluster of processes on this machine:
//
//	demo ---- starts ----> usher demo keep     creates DIR and removes it
//	  |  ---- its stdin -->  |
//	  |                      '-- DIR/alive.sock <---.
//	  '------ starts ----> usher agent --config DIR/node-1/usher.yaml --demo DIR
//
// The supervisor (usher demo keep) exits when its pipe from the demo closes, and an agent exits when its connection to the
// supervisor closes. This works on every operating system, however the other process dies (even by kill -9), and also for agents
// that the user has restarted in another terminal. Each connection is set up before there is anything to clean up. The supervisor
// removes DIR after the last agent has exited. If the supervisor was killed, the last agent removes it.
type demo struct {
	p         *command.Program
	create    InitFunc
	dir       string
	program   string // the executable that the printed commands name; see installExecutable
	base      int
	documents string   // the user's directory of documents, or "" to generate a library
	apps      []string // the folders of the user's apps, which replace the documents; nil for none
	signIn    bool     // whether users must sign in
	task      string   // document that the task reloads
	began     time.Time
	progress  *command.Progress

	nodes      []*demoNode
	engines    []*demoNode  // with apps: the processes of usher engine
	claim      net.Listener // a listener that reserves the demo's block of ports
	provider   *http.Server // nil without signIn
	supervisor *supervisor
	cluster    string
	token      string
	link       string // sign-in link for the first node's console
	joinToken  string
	wg         sync.WaitGroup
	exits      chan *demoNode
}

// demoNode is one agent or engine. The demo starts it once; after that the user may restart it.
type demoNode struct {
	nodePorts
	name    string
	dir     string // data directory
	cfg     config.Config
	engine  int      // the port of the node's engine; set only if the demo runs apps
	args    []string // the arguments of an engine process; nil for an agent
	logPath string
	pid     int
	ended   chan struct{} // closed when the process has ended
	err     error         // the result of the process; valid once ended is closed
	kill    func()
}

func (d *demo) addNodes(n int) {
	d.exits = make(chan *demoNode, 2*n)
	for i := range n {
		name := fmt.Sprintf("node-%d", i+1)
		first := d.base + i*portsPerNode
		node := &demoNode{
			name: name, dir: filepath.Join(d.dir, name), logPath: filepath.Join(d.dir, name+".log"),
			nodePorts: nodePorts{door: first + portDoor, api: first + portAPI, cluster: first + portCluster}, engine: first + portEngine,
		}
		d.nodes = append(d.nodes, node)
	}
}

// open starts the supervisor, which creates the demo's directory, and writes the state file and the nodes' configuration files.
func (d *demo) open(n int) error {
	var err error
	if d.supervisor, err = startSupervisor(d.p); err != nil {
		return err
	}
	d.dir = d.supervisor.dir
	d.addNodes(n)
	if err := d.writeState(nil); err != nil {
		return err
	}
	if d.task, err = d.chooseTask(); err != nil {
		return err
	}
	if err := d.installExecutable(); err != nil {
		return err
	}
	for i, n := range d.nodes {
		if err := d.configure(n, i > 0); err != nil {
			return err
		}
	}
	return nil
}

// nodeFlags returns the flags of an agent on loopback that serves the demo's library. dir must be absolute.
func nodeFlags(name, dir string, ports nodePorts) map[string][]string {
	return map[string][]string{
		"data-dir": {dir}, "name": {name},
		"bind": {loopbackAddr(ports.cluster)}, "advertise": {loopbackAddr(ports.cluster)},
		"door": {loopbackAddr(ports.door)}, "api": {loopbackAddr(ports.api)},
		"engine": {"builtin"}, "documents": {"library:" + demoLibrary},
		"library-dir":  {filepath.Join(dir, datadir.Libraries)}, // apart from the libraries of an installed agent
		"stop-timeout": {agentStopTimeout.String()}, "log-format": {string(logs.Console)},
	}
}

func writeConfig(path string, cfg config.Config) error {
	var b bytes.Buffer
	if err := cfg.Print(&b, nil); err != nil {
		return err
	}
	return os.WriteFile(path, b.Bytes(), 0o600)
}

// configure writes the node's configuration file, so that restarting the node needs nothing else.
func (d *demo) configure(n *demoNode, joins bool) error {
	values := nodeFlags(n.name, n.dir, n.nodePorts)
	if d.documents != "" {
		values["documents"] = []string{d.documents}
	}
	if d.apps != nil {
		values["engine"] = []string{demoApps + "=" + loopbackURL(n.engine)}
		delete(values, "documents")
	}
	if joins {
		values["join"] = []string{loopbackAddr(d.nodes[0].cluster)}
	}
	cfg, _, err := command.MergeConfig(config.Flags(values), config.Defaults(d.p.Facts))
	if err != nil {
		return err
	}
	n.cfg = cfg
	if _, err := pki.OpenDir(n.dir); err != nil {
		return fmt.Errorf("create node directory: %w", err)
	}
	return writeConfig(n.configPath(), cfg)
}

func (n *demoNode) configPath() string { return filepath.Join(n.dir, "usher.yaml") }

// args returns the arguments that start the node.
func (d *demo) args(n *demoNode) []string {
	if n.args != nil {
		return n.args
	}
	return []string{"agent", "--config", n.configPath(), "--demo", d.dir}
}

// startCommand returns the command with which the user restarts a node.
func (d *demo) startCommand(n *demoNode) string { return d.command(d.args(n)...) }

// launch starts the node's process.
func (d *demo) launch(n *demoNode) error {
	log, err := os.OpenFile(n.logPath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return fmt.Errorf("open log of %s: %w", n.name, err)
	}
	defer log.Close() // the child process has its own descriptor for the log
	cmd := exec.Command(d.p.Executable, d.args(n)...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.Env = append(EnvWithoutUsher(os.Environ()), "USHER_JOIN_TOKEN="+d.joinToken)
	platform.OwnGroup(cmd)
	if err := cmd.Start(); err != nil {
		return command.Failed("check that this executable still exists, because the demo runs it again", "start %s: %w", n.name, err)
	}
	n.pid, n.ended = cmd.Process.Pid, make(chan struct{})
	n.kill = func() { _ = cmd.Process.Kill() } // the process may have exited already
	d.wg.Go(func() {
		n.err = cmd.Wait()
		close(n.ended)
		d.exits <- n
	})
	return nil
}

// EnvWithoutUsher removes usher's and systemd's variables from an environment, so that they do not affect the demo's agents.
func EnvWithoutUsher(all []string) []string {
	var out []string
	for _, kv := range all {
		if !strings.HasPrefix(kv, "USHER_") && !strings.HasPrefix(kv, "NOTIFY_SOCKET=") && !strings.HasPrefix(kv, "WATCHDOG_") {
			out = append(out, kv)
		}
	}
	return out
}

// watch prints a message whenever a node exits, until ctx is canceled.
func (d *demo) watch(ctx context.Context) error {
	for {
		select {
		case n := <-d.exits:
			how := "exit status 0"
			if n.err != nil {
				how = n.err.Error()
			}
			fmt.Fprintf(d.p.Stderr, "%s (process %d) ended: %s\n  start it again: %s\n", n.name, n.pid, how, d.startCommand(n))
		case <-d.supervisor.exited:
			return errSupervisorKilled
		case <-ctx.Done():
			return nil
		}
	}
}

// errSupervisorKilled ends the demo, because its agents exit along with the supervisor.
var errSupervisorKilled = command.Failed("start the demo again", "the demo's supervisor (usher demo keep) was killed")

// close ends all agents, including those that the user has restarted, and removes the directory.
func (d *demo) close() error {
	d.progress.Done()
	defer d.claim.Close()
	if d.supervisor == nil {
		return nil
	}
	d.supervisor.close()
	for _, n := range slices.Concat(d.nodes, d.engines) {
		if n.kill != nil {
			n.kill()
		}
	}
	if d.provider != nil {
		// Stop the provider's and the relay's goroutines, or d.wg.Wait would block forever.
		_ = errors.Join(d.provider.Close(), d.claim.Close())
	}
	d.wg.Wait()
	// The supervisor normally removes the directory, but not if it was killed or an agent hung.
	return removeDemo(d.dir)
}

// exitError returns the error for a node that exited before the demo was ready. It includes the end of the node's log.
func (d *demo) exitError(n *demoNode) error {
	const lines = 40
	text, err := os.ReadFile(n.logPath)
	if err != nil {
		return errors.Join(n.err, err)
	}
	all := strings.Split(strings.TrimSpace(string(text)), "\n")
	return command.Failed("see its log above", "%s exited during startup (%v); the end of its log:\n  %s",
		n.name, n.err, strings.Join(all[max(0, len(all)-lines):], "\n  "))
}

// start creates the cluster and returns when it is ready.
func (d *demo) start(parent context.Context) error {
	ctx, cancel := context.WithTimeout(parent, demoStartTimeout)
	defer cancel()
	if err := d.startNodes(ctx); err != nil {
		if errors.Is(err, context.DeadlineExceeded) {
			return command.Failed("try again when the machine is less busy, or with fewer --nodes",
				"the demo was not ready within %s", demoStartTimeout)
		}
		return err
	}
	if d.apps != nil {
		ctx, cancel = context.WithTimeout(parent, uploadTimeout)
		defer cancel()
	}
	return d.prepareCluster(ctx)
}

func (d *demo) startNodes(ctx context.Context) error {
	d.progress.Show("creating a cluster")
	if err := d.launchEngines(); err != nil {
		return err
	}
	first := d.nodes[0]
	r, err := d.create(ctx, first.cfg, "demo", d.p.Now)
	if err != nil {
		return fmt.Errorf("create demo cluster: %w", err)
	}
	d.cluster, d.token, d.joinToken, d.link = r.ClusterName, r.AdminToken, r.JoinToken, r.ConsoleLink
	if err := d.launch(first); err != nil {
		return err
	}
	if err := d.waitUntil(ctx, "starting "+first.name, func(ctx context.Context) bool { return d.healthy(ctx, first) }); err != nil {
		return err
	}
	for _, n := range d.nodes[1:] {
		if err := d.launch(n); err != nil {
			return err
		}
	}
	if err := d.waitUntil(ctx, "starting "+output.Plural(len(d.nodes), "agent"), d.allHealthy); err != nil {
		return err
	}
	// The cluster can survive the loss of the first node only after the others have become voters.
	voters, cancel := context.WithTimeout(ctx, votersTimeout)
	defer cancel()
	err = d.waitUntil(voters, "waiting for the nodes to become voters", d.enoughVoters)
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return nil
	}
	return err
}

// waitUntil polls until ready returns true; it fails if a node ends.
func (d *demo) waitUntil(ctx context.Context, what string, ready func(context.Context) bool) error {
	t := time.NewTicker(demoPoll)
	defer t.Stop()
	for {
		d.progress.Show("%s", what)
		if ready(ctx) {
			return nil
		}
		select {
		case n := <-d.exits:
			return d.exitError(n)
		case <-d.supervisor.exited:
			return errSupervisorKilled
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
		}
	}
}

func (d *demo) client(n *demoNode) (*api.Client, error) {
	return api.NewClient(api.ClientConfig{Address: loopbackURL(n.api), Token: d.token, UserAgent: "usher-demo/" + d.p.Build.Version})
}

// healthy reports whether the node responds and has a quorum.
func (d *demo) healthy(ctx context.Context, n *demoNode) bool {
	c, err := d.client(n)
	if err != nil {
		return false
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	h, err := c.Health(ctx)
	return err == nil && h.Status == "ok"
}

// status fetches the cluster's status from the first node.
func (d *demo) status(ctx context.Context) (api.Status, bool) {
	c, err := d.client(d.nodes[0])
	if err != nil {
		return api.Status{}, false
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	s, err := c.Status(ctx)
	return s, err == nil
}

// allHealthy reports whether all nodes and their engines are healthy.
func (d *demo) allHealthy(ctx context.Context) bool {
	for _, n := range d.nodes {
		if !d.healthy(ctx, n) {
			return false
		}
	}
	s, ok := d.status(ctx)
	return ok && s.Counts.NodesAlive == len(d.nodes) && s.Counts.EnginesHealthy == len(d.nodes)
}

func (d *demo) enoughVoters(ctx context.Context) bool {
	s, ok := d.status(ctx)
	return ok && s.Servers.Voters >= votersOf(len(d.nodes))
}

// votersOf returns the number of voters in a cluster of n nodes: the largest odd number up to five, except that two nodes both
// vote.
func votersOf(n int) int {
	switch {
	case n == 2:
		return 2
	case n >= 5:
		return 5
	}
	return n - (n+1)%2
}

// prepareCluster adds the sample documents, settings and task, and then marks the demo as ready in its state file.
func (d *demo) prepareCluster(ctx context.Context) error {
	c, err := d.client(d.nodes[0])
	if err != nil {
		return err
	}
	defer c.Close()
	if err := d.fill(ctx, c); err != nil {
		return err
	}
	if d.signIn {
		if err := d.openSignIn(ctx, c); err != nil {
			return err
		}
	}
	ready, err := d.describe(ctx, c)
	if err != nil {
		return err
	}
	d.progress.Done()
	return d.writeState(ready)
}

// fill adds the demo's settings, and its documents or apps.
func (d *demo) fill(ctx context.Context, c *api.Client) error {
	if _, err := c.SetSetting(ctx, "door.show_node", "true"); err != nil {
		return fmt.Errorf("set door.show_node: %w", err)
	}
	if _, err := c.SetSetting(ctx, "session.save_every", "1s"); err != nil {
		return fmt.Errorf("set session.save_every: %w", err)
	}
	if _, err := c.SetSetting(ctx, "snapshot.libraries", ""); err != nil { // The demo's libraries need no backup.
		return fmt.Errorf("set snapshot.libraries: %w", err)
	}
	if d.apps != nil {
		return d.addApps(ctx, c)
	}
	return d.addDocuments(ctx, c)
}

// fillCluster gives a running cluster the demo's content, which it generates below temp. It changes nothing if the portal has been
// set, which is its own last step.
func fillCluster(ctx context.Context, p *command.Program, c *api.Client, temp string) error {
	ctx, cancel := context.WithTimeout(ctx, demoStartTimeout)
	defer cancel()
	if portal, err := c.Setting(ctx, "portal.enabled"); err != nil || portal.Source != api.SourceDefault {
		return err
	}
	s, err := c.Status(ctx)
	if err != nil {
		return err
	}
	// The demo runs none of these nodes, so only their number matters.
	d := &demo{p: p, progress: p.NewProgress(), supervisor: &supervisor{}, nodes: make([]*demoNode, s.Counts.NodesAlive)}
	defer d.progress.Done()
	d.task, _ = d.chooseTask() // fails only for a user's own documents
	if d.dir, err = os.MkdirTemp(temp, "usher-fill-"); err != nil {
		return err
	}
	return errors.Join(d.fill(ctx, c), os.RemoveAll(d.dir))
}

// addDocuments sets up the documents of the built-in engines, with a task and the portal.
func (d *demo) addDocuments(ctx context.Context, c *api.Client) error {
	if d.documents == "" {
		if err := d.fillLibrary(ctx, c); err != nil {
			return err
		}
	}
	spec := api.TaskSpec{Document: d.task, Every: api.Duration(demoTaskEvery)}
	if _, err := c.PutTask(ctx, taskOf(d.task), spec); err != nil {
		return fmt.Errorf("create task: %w", err)
	}
	return d.openPortal(ctx, c)
}

// taskOf returns the name of the task that reloads a document.
func taskOf(document string) string { return "reload-" + document }
