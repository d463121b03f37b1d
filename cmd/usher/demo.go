package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/fsm/peer"
)

func (p *program) demoCommand() *cli.Command {
	return &cli.Command{
		Name: "demo", Usage: "run a demo cluster on this machine",
		Description: "Several agents with built-in engines and a library of generated documents, each in its own process that you can kill and restart. Everything is on loopback and in a temporary directory, and Ctrl-C removes it all.",
		Flags: []cli.Flag{
			withDefaultInt(intFlag("nodes", "how many agents, 1 to 9"), 3),
			intFlag("port-base", "first port; by default a free block from 18080 on"),
			stringFlag("documents", "DIR", "serve these CSV files instead of a library"),
			boolFlag("sign-in", "have users sign in, as Ada or Ben"),
		},
		Action: p.demoRun,
		Subcommands: []*cli.Command{{
			Name: "env", Usage: "print the environment variables to use usher with the demonstration",
			Description: "Sets USHER_ADDRESS and USHER_TOKEN, and puts the demonstration's usher on the PATH unless this program is already there. If several demonstrations run, it uses the one at --port-base, or the one that printed the command, or else the newest:\n  eval \"$(usher demo env)\"",
			Flags:       []cli.Flag{intFlag("port-base", "the demonstration at these ports")},
			Action:      p.demoEnvRun,
		}, p.supervisorCommand()},
	}
}

func withDefaultInt(f *cli.IntFlag, n int) *cli.IntFlag {
	f.Value = n
	return f
}

const (
	demoNodesMost  = 9
	demoTaskEvery  = 30 * time.Second
	demoSeed       = 20_240_229
	demoStopNode   = 2 * time.Second // stop-timeout of the agents
	demoStopBound  = 8 * time.Second // then remaining agents are killed
	demoStartBound = 60 * time.Second
	demoVoters     = 20 * time.Second // for the servers to become voters
	demoLockWait   = 3 * time.Second  // for a killed agent to release its data directory
	demoPoll       = 100 * time.Millisecond
)

func (p *program) demoRun(c *cli.Context) (err error) {
	if err := exactly(0).check(c); err != nil {
		return err
	}
	d, err := p.newDemo(c)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	ctx, cancel := p.untilSignal(c.Context)
	defer cancel()
	if p.isGoRun() { // go run passes no signal on, so killing it would leave the cluster running
		var stop context.CancelFunc
		ctx, stop = untilOrphaned(ctx, os.Getppid)
		defer stop()
	}
	if err := d.start(ctx); err != nil {
		if ctx.Err() != nil {
			return context.Canceled
		}
		return err
	}
	if err := d.printReady(c); err != nil {
		return err
	}
	return d.watch(ctx)
}

// newDemo chooses the directory and the ports. Nothing is started yet.
func (p *program) newDemo(c *cli.Context) (*demo, error) {
	n := c.Int("nodes")
	if n < 1 || n > demoNodesMost {
		return nil, usage("use --nodes 1 to 9", "--nodes %d is out of range", n)
	}
	documents := c.String("documents")
	if documents != "" {
		var err error
		if documents, err = filepath.Abs(documents); err != nil {
			return nil, fmt.Errorf("find documents: %w", err)
		}
	}
	base, claim, err := claimPorts(n, c.Int("port-base"))
	if err != nil {
		return nil, err
	}
	removeDeadDemos(os.TempDir())
	d := &demo{p: p, base: base, claim: claim, documents: documents, signIn: c.Bool("sign-in"), began: p.now(), progress: &progress{p: p}}
	if err := d.open(n); err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

// chooseTask returns the document that a task reloads.
func (d *demo) chooseTask() (document string, err error) {
	if d.documents == "" {
		return "sales", nil
	}
	files, _ := os.ReadDir(d.documents) // sorted; none if it cannot be read
	for _, f := range files {
		if key, err := builtin.DocumentKey(f.Name()); err == nil && !f.IsDir() {
			return key, nil
		}
	}
	return "", usage("name a directory of *.csv files with --documents, or leave it out", "there is no CSV file in %s", d.documents)
}

func (p *program) demoEnvRun(c *cli.Context) error {
	if err := exactly(0).check(c); err != nil {
		return err
	}
	dirs, usher := demoDirs(os.TempDir()), "usher"
	if own := p.ownDemo(); own != "" && c.Int("port-base") == 0 {
		dirs = []string{own}
	}
	if p.isGoRun() {
		usher = "go run ./cmd/usher"
	}
	s, running := newestDemo(dirs, c.Int("port-base"))
	switch {
	case running == 0 && c.Int("port-base") != 0:
		return failed(fmt.Sprintf("start it with %s demo --port-base %d", usher, c.Int("port-base")), "no demonstration runs at ports from %d on", c.Int("port-base"))
	case running == 0:
		return failed("start one with "+usher+" demo", "no demonstration runs on this machine, or not for this user")
	case !s.ready():
		return failed("try again when it is ready", "the demonstration at ports from %d on (process %d) is still starting", s.PortBase, s.PID)
	}
	if running > 1 {
		fmt.Fprintf(p.stderr, "%d demonstrations run; this is the newest, at ports from %d on: --port-base names another\n", running, s.PortBase)
	}
	address := liveAPI(c.Context, s.Ready.Nodes)
	env := map[string]string{"USHER_ADDRESS": address, "USHER_TOKEN": s.Ready.Token}
	return p.emit(c, env, func(o *printer) {
		for _, name := range []string{"USHER_ADDRESS", "USHER_TOKEN"} {
			if p.facts.Windows {
				o.line("$env:%s = '%s'", name, env[name])
				continue
			}
			o.line("export %s=%s", name, shellQuote(env[name]))
		}
		switch bin := filepath.Dir(s.Ready.Program); {
		case s.Ready.Program == "" || p.isOnPath(): // a demonstration of an earlier version keeps no program
		case p.facts.Windows:
			o.line("$env:PATH = %s + $env:PATH", powerShellQuote(bin+";"))
		default:
			o.line(`export PATH=%s:"$PATH"`, shellQuote(bin))
		}
	})
}

// newestDemo is the newest demonstration that is ready, of all in dirs or of those at base; if none is
// ready, the newest that is starting. running is how many there are.
func newestDemo(dirs []string, base int) (best demoState, running int) {
	for _, dir := range dirs {
		s, err := readDemo(dir)
		if err != nil || base != 0 && s.PortBase != base {
			continue
		}
		if held, _ := demoRuns(dir); !held { // also after an error
			continue
		}
		if running++; running == 1 || s.ready() && !best.ready() || s.ready() == best.ready() && s.Began.After(best.Began) {
			best = s
		}
	}
	return best, running
}

// liveAPI is the first node that answers: the user may have killed some. If none does, it is the
// first node, whose error is then shown.
func liveAPI(ctx context.Context, nodes []readyNode) string {
	for _, n := range nodes {
		c, err := api.NewClient(api.ClientConfig{Address: n.API})
		if err != nil {
			continue
		}
		try, cancel := context.WithTimeout(ctx, time.Second)
		_, err = c.Health(try)
		cancel()
		c.Close()
		if err == nil {
			return n.API
		}
	}
	return nodes[0].API
}

// demoReady is the line that --output json prints. demo env reads it too.
type demoReady struct {
	Cluster string      `json:"cluster"`
	Token   string      `json:"token"`
	SignIn  string      `json:"sign_in,omitempty"` // with --sign-in: the address for users
	Console string      `json:"console,omitempty"` // signs a browser in once
	Program string      `json:"program,omitempty"` // an usher executable that exists while the demonstration runs
	Nodes   []readyNode `json:"nodes"`
}

type readyNode struct {
	ID          peer.ID `json:"id"`
	Name        string  `json:"name"`
	PID         int     `json:"pid"`
	Door        string  `json:"door"`
	API         string  `json:"api"`
	ClusterAddr string  `json:"cluster_addr"`
	Engine      string  `json:"engine"`
	DataDir     string  `json:"data_dir"`
	Start       string  `json:"start"` // the command that restarts it
}

// demoState is the content of the file by which demo env finds the demonstration. Only this user
// can read its directory.
type demoState struct {
	PID      int        `json:"pid"`
	PortBase int        `json:"port_base"`
	Began    time.Time  `json:"began"`
	Ready    *demoReady `json:"ready"` // null: not yet
}

func (s demoState) ready() bool { return s.Ready != nil && len(s.Ready.Nodes) > 0 }

const stateName = "demo.json"

func (d *demo) writeState(ready *demoReady) error {
	text, err := json.Marshal(demoState{PID: os.Getpid(), PortBase: d.base, Began: d.began, Ready: ready})
	if err != nil {
		return fmt.Errorf("write demonstration state: %w", err)
	}
	path := filepath.Join(d.dir, stateName)
	if err := os.WriteFile(path+".new", text, 0o600); err != nil {
		return fmt.Errorf("write demonstration state: %w", err)
	}
	if err := durable.Move(path+".new", path); err != nil {
		return fmt.Errorf("write demonstration state: %w", err)
	}
	return nil
}

// describe gets the nodes' IDs and the addresses of their engines from the cluster.
func (d *demo) describe(ctx context.Context, c *api.Client) (*demoReady, error) {
	nodes, err := api.All(ctx, c.Nodes)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	ready := &demoReady{Cluster: d.cluster, Token: d.token, Console: d.link, Program: d.program}
	if d.signIn {
		ready.SignIn = d.usersURL()
	}
	for _, n := range d.nodes {
		r := readyNode{
			Name: n.name, PID: n.pid, Door: loopbackURL(n.door), API: loopbackURL(n.api),
			ClusterAddr: loopbackAddr(n.cluster), DataDir: n.dir, Start: d.startCommand(n),
		}
		for _, row := range nodes.Items {
			if row.Name == n.name {
				r.ID = row.ID
			}
		}
		e, err := c.Engine(ctx, peer.MakeEngineID(r.ID, "builtin"))
		if err != nil {
			return nil, fmt.Errorf("ask for the engine of %s: %w", n.name, err)
		}
		r.Engine = e.URL
		ready.Nodes = append(ready.Nodes, r)
	}
	return ready, nil
}

func readDemo(dir string) (demoState, error) {
	var s demoState
	text, err := os.ReadFile(filepath.Join(dir, stateName))
	if err != nil {
		return s, fmt.Errorf("read demonstration state: %w", err)
	}
	if err := json.Unmarshal(text, &s); err != nil {
		return s, fmt.Errorf("read demonstration state: %w", err)
	}
	return s, nil
}

func (d *demo) printReady(c *cli.Context) error {
	s, err := readDemo(d.dir)
	if err != nil {
		return err
	}
	if c.String("output") == formatJSON {
		return d.p.emitJSONLine(s.Ready)
	}
	return d.p.emit(c, s.Ready, func(o *printer) { d.print(o, s) })
}

func (d *demo) print(o *printer, s demoState) {
	o.line("The cluster of %s is ready after %.1f s.\n", plural(len(s.Ready.Nodes), "node"), d.p.now().Sub(d.began).Seconds())
	var rows [][]string
	for _, n := range s.Ready.Nodes {
		rows = append(rows, []string{n.Name, n.Door, n.API, n.Engine, fmt.Sprint(n.PID)})
	}
	o.table([]string{"NODE", "DOOR", "ADMIN API", "ENGINE", "PROCESS"}, rows)
	if s.Ready.SignIn != "" {
		o.line("\nSign in as Ada or Ben, without a password, and sign out again. This address leads to a door that is up, and to the documents that each of them may open:\n\n  %s/usher/", s.Ready.SignIn)
	}
	if s.Ready.Console != "" {
		o.line("\nSee the cluster in a browser. This link signs you in, once, within an hour:\n\n  %s", s.Ready.Console)
	}
	o.line("\nUsers find the documents at /usher/ of any door, such as %s/usher/\n", s.Ready.Nodes[0].Door)
	d.printCommands(o, s.Ready.Nodes)
	o.line("Ctrl-C ends all nodes and removes %s.", d.dir)
}

// printCommands prints what to try next. Every command works as printed, in that order, in any directory.
func (d *demo) printCommands(o *printer, nodes []readyNode) {
	env, kill, save := `eval "$(%s)"`, "kill -9", `printf 'city,people\nOslo,717710\n' >`
	if d.p.facts.Windows {
		env, kill, save = "%s | Invoke-Expression", "taskkill /f /pid", "'city,people', 'Oslo,717710' | Set-Content"
	}
	o.line("Next, in another terminal. The first line puts usher on the PATH and points it at this cluster:\n")
	o.line("  "+env, d.command("demo", "env"))
	o.line("  usher status\n  usher console\n  usher session list\n  usher task history %s", d.p.quote(d.taskName()))
	o.line("  usher setting set placement.strategy round-robin\n  usher node drain %s\n  usher node activate %[1]s\n", nodes[len(nodes)-1].Name)
	if d.documents == "" {
		o.line("Save a CSV file in a node's folder of documents, and open it at every door. The file stays available if you kill that node.\n")
		o.line("  %s %s\n", save, d.p.quote(filepath.Join(d.dir, nodes[0].Name, datadir.Libraries, demoLibrary, demoSaved+".csv")))
		for _, n := range nodes {
			o.line("  %s/doc/%s", n.Door, demoSaved)
		}
		o.line("")
	}
	o.line("Kill a node, watch the others take over, and restart it. A restarted node stays in the foreground of its terminal.")
	o.line("After a kill, repeat the line with demo env, so that usher talks to a node that is running:\n")
	for _, n := range nodes {
		o.line("  %s %d\n  %s\n", kill, n.PID, n.Start)
	}
}
