// Package demo implements usher demo and usher agent --dev, which run a disposable cluster of processes on this machine.
package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm/peer"
)

// InitFunc creates a cluster whose first node has the configuration cfg.
type InitFunc func(ctx context.Context, cfg config.Config, clusterName string, now func() time.Time) (setup.InitResult, error)

// Command returns usher demo, which calls create to create its cluster.
func Command(p *command.Program, create InitFunc) *cli.Command {
	return &cli.Command{
		Name: "demo", Usage: "run a demo cluster on this machine",
		Description: "Starts several agents with built-in engines and a library of generated documents. Each agent is a separate " +
			"process that you can kill and restart. The demo uses only loopback addresses and a temporary directory, and " +
			"Ctrl-C removes everything.",
		Flags: []cli.Flag{
			command.WithDefaultInt(command.IntFlag("nodes", "number of agents, 1 to 9"), 3),
			command.IntFlag("port-base", "first port to use (default: the first free block, starting at 18080)"),
			command.StringFlag("documents", "DIR", "serve these CSV files instead of a library"),
			command.StringFlag("apps", "DIR", "run the Shiny and Streamlit apps in the folders of DIR instead of the built-in engine"),
			command.BoolFlag("sign-in", "require users to sign in, as Ada or Ben"),
		},
		Action: func(c *cli.Context) error { return demoRun(p, c, create) },
		Subcommands: []*cli.Command{{
			Name: "env", Usage: "print the environment variables that connect usher to the demo",
			Description: "Sets USHER_ADDRESS and USHER_TOKEN, and puts the demo's usher on the PATH unless this program is already " +
				"there. If several demos are running, it uses the one at --port-base, or the one that printed this command, or " +
				"else the newest:\n  eval \"$(usher demo env)\"",
			Flags:  []cli.Flag{command.IntFlag("port-base", "use the demo whose ports start at N")},
			Action: p.PlainAction(demoEnvRun),
		}, {
			Name: "license", Usage: "print a sample license with five session seats",
			Description: "This command needs no cluster. To apply the sample to a cluster that you only try out:\n" +
				"  usher demo license | usher license apply --yes -",
			Action: p.PlainAction(demoLicenseRun),
		}, supervisorCommand(p), {
			Name: "fill", Usage: "give a cluster of built-in engines the demo's content; the Vagrantfile uses it", Hidden: true,
			Action: p.LocalAction(command.Exactly(0), func(c *command.Call) error { return fillCluster(c.Ctx, p, c.API, "") }),
		}},
	}
}

const (
	maxDemoNodes     = 9
	demoTaskEvery    = 30 * time.Second
	demoDocument     = "sales" // the generated document that the task reloads
	demoSeats        = 5
	demoSeed         = 20_240_229
	agentStopTimeout = 2 * time.Second // stop-timeout of the agents
	demoStopTimeout  = 8 * time.Second // agents that have not stopped by then are killed
	demoStartTimeout = 60 * time.Second
	votersTimeout    = 20 * time.Second // how long to wait for the nodes to become voters
	demoPoll         = 100 * time.Millisecond
)

func demoRun(p *command.Program, c *cli.Context, create InitFunc) (err error) {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}
	d, err := newDemo(p, c, create)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	ctx, cancel := p.UntilSignal(c.Context)
	defer cancel()
	if isGoRun(p) { // go run does not forward signals, so killing it would leave the cluster running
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
func newDemo(p *command.Program, c *cli.Context, create InitFunc) (*demo, error) {
	n := c.Int("nodes")
	if n < 1 || n > maxDemoNodes {
		return nil, command.Usage("use --nodes 1 to 9", "--nodes %d is out of range", n)
	}
	documents := c.String("documents")
	if documents != "" {
		var err error
		if documents, err = filepath.Abs(documents); err != nil {
			return nil, fmt.Errorf("find documents: %w", err)
		}
	}
	apps, err := appFolders(c.String("apps"), documents)
	if err != nil {
		return nil, err
	}
	base, claim, err := claimPorts(n, c.Int("port-base"))
	if err != nil {
		return nil, err
	}
	RemoveDeadDemos(os.TempDir())
	d := &demo{
		p: p, create: create, base: base, claim: claim, documents: documents, signIn: c.Bool("sign-in"), began: p.Now(),
		progress: p.NewProgress(), apps: apps,
	}
	if err := d.open(n); err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

// chooseTask returns the document that a task reloads.
func (d *demo) chooseTask() (document string, err error) {
	if d.documents == "" {
		return demoDocument, nil
	}
	files, _ := os.ReadDir(d.documents) // sorted by name; an unreadable directory is treated as empty
	for _, f := range files {
		if key, err := builtin.DocumentKey(f.Name()); err == nil && !f.IsDir() {
			return key, nil
		}
	}
	return "", command.Usage("specify a directory of *.csv files with --documents, or omit the flag",
		"there is no CSV file in %s", d.documents)
}

func demoEnvRun(p *command.Program, c *cli.Context) error {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}
	dirs, usher := demoDirs(os.TempDir()), "usher"
	if own := ownDemo(p); own != "" && c.Int("port-base") == 0 {
		dirs = []string{own}
	}
	if isGoRun(p) {
		usher = "go run ./cmd/usher"
	}
	s, running := newestDemo(dirs, c.Int("port-base"))
	switch {
	case running == 0 && c.Int("port-base") != 0:
		return command.Failed(fmt.Sprintf("start it with %s demo --port-base %d", usher, c.Int("port-base")),
			"no demo is running with port base %d", c.Int("port-base"))
	case running == 0:
		return command.Failed("start one with "+usher+" demo", "no demo is running for this user on this machine")
	case !s.ready():
		return command.Failed("try again when it is ready", "the demo with port base %d (process %d) is still starting", s.PortBase, s.PID)
	}
	if running > 1 {
		fmt.Fprintf(p.Stderr, "%d demos are running; using the newest, with port base %d; select another with --port-base\n",
			running, s.PortBase)
	}
	address := liveAPI(c.Context, s.Ready.Nodes)
	env := map[string]string{"USHER_ADDRESS": address, "USHER_TOKEN": s.Ready.Token}
	return p.Emit(c, env, func(o *output.Printer) {
		for _, name := range []string{"USHER_ADDRESS", "USHER_TOKEN"} {
			o.Line("%s", exportCommand(p, name, env[name]))
		}
		switch bin := filepath.Dir(s.Ready.Program); {
		case s.Ready.Program == "" || isOnPath(p): // Program is empty if an earlier version started the demo
		case p.Facts.Windows:
			o.Line("$env:PATH = %s + $env:PATH", powerShellQuote(bin+";"))
		default:
			o.Line(`export PATH=%s:"$PATH"`, output.ShellQuote(bin))
		}
	})
}

// demoLicenseRun prints a license that allows the largest demo. It has session seats, because the demo's users are anonymous.
func demoLicenseRun(p *command.Program, c *cli.Context) error {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}

	text := fmt.Sprintf("NUMBER_OF_CLUSTER_NODES;%d\nSESSION_CALS;%d\n", maxDemoNodes, demoSeats)
	return p.Emit(c, api.LicenseSpec{Text: text}, func(o *output.Printer) {
		for line := range strings.FieldsSeq(text) {
			o.Line("%s", line)
		}
	})
}

// exportCommand returns the command that sets an environment variable in the user's shell.
func exportCommand(p *command.Program, name, value string) string {
	if p.Facts.Windows {
		return "$env:" + name + " = " + powerShellQuote(value)
	}
	return "export " + name + "=" + output.ShellQuote(value)
}

// newestDemo returns the newest ready demo in dirs or, if none is ready, the newest one that is starting. If base is not 0, only
// demos with that port base are considered. running is the number of candidates.
func newestDemo(dirs []string, base int) (best demoState, running int) {
	for _, dir := range dirs {
		s, err := readDemo(dir)
		if err != nil || base != 0 && s.PortBase != base {
			continue
		}
		if held, _ := demoRuns(dir); !held { // an error is treated as not running
			continue
		}
		// Prefer a demo that is ready, and among equals the one that began last.
		if running++; running == 1 || s.ready() && !best.ready() || s.ready() == best.ready() && s.Began.After(best.Began) {
			best = s
		}
	}
	return best, running
}

// liveAPI returns the API address of the first node that responds, because the user may have killed some. If none responds, it
// returns the first node's address.
func liveAPI(ctx context.Context, nodes []ReadyNode) string {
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

// Ready is the line that --output json prints. demo env reads it too.
type Ready struct {
	Cluster string      `json:"cluster"`
	Token   string      `json:"token"`
	SignIn  string      `json:"sign_in,omitempty"` // with --sign-in: the address for users
	Console string      `json:"console,omitempty"` // single-use sign-in link
	Program string      `json:"program,omitempty"` // an usher executable that exists while the demo runs
	Nodes   []ReadyNode `json:"nodes"`
}

// ReadyNode describes one node of a running demo.
type ReadyNode struct {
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

// demoState is the content of the file that demo env reads to find a demo. Only this user can read its directory.
type demoState struct {
	PID      int       `json:"pid"`
	PortBase int       `json:"port_base"`
	Began    time.Time `json:"began"`
	Document string    `json:"document"` // the one that the task reloads
	Env      string    `json:"env"`      // the command that points a terminal at the demo
	Ready    *Ready    `json:"ready"`    // nil while the demo is starting
}

func (s demoState) ready() bool { return s.Ready != nil && len(s.Ready.Nodes) > 0 }

const stateName = "demo.json"

func (d *demo) writeState(ready *Ready) error {
	state := demoState{PID: os.Getpid(), PortBase: d.base, Began: d.began, Document: d.task, Env: d.envCommand(), Ready: ready}
	text, err := json.Marshal(state)
	if err != nil {
		return fmt.Errorf("write demo state: %w", err)
	}
	if err := durable.WriteFile(filepath.Join(d.dir, stateName), text); err != nil {
		return fmt.Errorf("write demo state: %w", err)
	}
	return nil
}

// describe gets the nodes' IDs and the addresses of their engines from the cluster.
func (d *demo) describe(ctx context.Context, c *api.Client) (*Ready, error) {
	nodes, err := api.All(ctx, c.Nodes)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	ready := &Ready{Cluster: d.cluster, Token: d.token, Console: d.link, Program: d.program}
	if d.signIn {
		ready.SignIn = d.usersURL()
	}
	for _, n := range d.nodes {
		r := ReadyNode{
			Name: n.name, PID: n.pid, Door: loopbackURL(n.door), API: loopbackURL(n.api),
			ClusterAddr: loopbackAddr(n.cluster), DataDir: n.dir, Start: d.startCommand(n),
		}
		for _, row := range nodes.Items {
			if row.Name == n.name {
				r.ID = row.ID
			}
		}
		e, err := c.Engine(ctx, peer.MakeEngineID(r.ID, d.engineName()))
		if err != nil {
			return nil, fmt.Errorf("get the engine of %s: %w", n.name, err)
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
		return s, fmt.Errorf("read demo state: %w", err)
	}
	if err := json.Unmarshal(text, &s); err != nil {
		return s, fmt.Errorf("read demo state: %w", err)
	}
	return s, nil
}

func (d *demo) printReady(c *cli.Context) error {
	s, err := readDemo(d.dir)
	if err != nil {
		return err
	}
	if c.String("output") == command.FormatJSON {
		return d.p.EmitJSONLine(s.Ready)
	}
	return d.p.Emit(c, s.Ready, func(o *output.Printer) { d.print(o, s) })
}

func (d *demo) print(o *output.Printer, s demoState) {
	o.Line("The cluster of %s is ready after %.1f s.\n", output.Plural(len(s.Ready.Nodes), "node"), d.p.Now().Sub(d.began).Seconds())
	var rows [][]string
	for _, n := range s.Ready.Nodes {
		rows = append(rows, []string{n.Name, n.Door, n.API, n.Engine, fmt.Sprint(n.PID)})
	}
	o.Table([]string{"NODE", "DOOR", "ADMIN API", "ENGINE", "PROCESS"}, rows)
	d.printCommands(o, s.Ready.Nodes)
	// The address comes last, where the reader looks first.
	switch door := s.Ready.Nodes[0].Door; {
	case s.Ready.SignIn != "":
		o.Line("Start here. Sign in as Ada or Ben, without a password, to see what each may open:\n\n  %s/usher/", s.Ready.SignIn)
	case d.apps != nil:
		o.Line("Start here. This page lists the apps:\n\n  %s/usher/", door)
	default:
		o.Line("Start here. This page shows the way of your request through the cluster, and what to try:\n\n  %s/doc/%s",
			door, url.PathEscape(d.task))
	}
	o.Line("\nCtrl-C stops all nodes and removes %s.", d.dir)
}

// envCommand returns the command that puts usher on the PATH and points it at a running node.
func (d *demo) envCommand() string {
	if d.p.Facts.Windows {
		return d.command("demo", "env") + " | Invoke-Expression"
	}
	return `eval "$(` + d.command("demo", "env") + `)"`
}

// printCommands prints what to try next. Every command works as printed, in that order, in any directory.
func (d *demo) printCommands(o *output.Printer, nodes []ReadyNode) {
	o.Line("\nIn another terminal, the first line puts usher on the PATH and points it at a running node. Repeat it after a kill:\n")
	o.Line("  %s", d.envCommand())
	o.Line("  usher status\n  usher console\n")
	if d.apps != nil {
		o.Line("Edit an app and deploy it. New users get the new version, while open pages finish on the old one:\n")
		o.Line("  usher file put %s %s/\n", quote(d.p, d.apps[0]), demoApps)
		o.Line("The demo does not isolate its apps, so they can read your files and each other's secrets.\n")
	}
	last := nodes[len(nodes)-1]
	o.Line("To kill %s and start it again:\n\n  %s %d\n  %s\n", last.Name, killCommand(d.p), last.PID, last.Start)
}
