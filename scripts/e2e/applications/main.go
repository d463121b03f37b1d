//go:build unix

// Command applications tests the built-in engine, Jupyter and Shiny behind the doors of three agents, each under its own host name.
// Two users sign in at an identity provider, one of them with Chromium. See scripts/e2e/applications/run.sh.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/devtools"
)

const (
	nodes      = 3
	stepWithin = 3 * time.Minute // allows for a busy machine
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "applications:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("applications", flag.ContinueOnError)
	binary := flags.String("binary", "", "usher")
	dir := flags.String("dir", "", "working directory")
	onlyPlacement := flags.Bool("placement", false, "run the placement trial instead")
	onlyApps := flags.Bool("apps", false, "run the trial of usher engine --apps instead")
	if err := flags.Parse(args); err != nil {
		return err
	}
	t := &trial{dir: *dir}
	if *onlyPlacement {
		return t.runPlacement(ctx, *binary)
	}
	if *onlyApps {
		return t.runApps(ctx, *binary)
	}
	return t.run(ctx, *binary)
}

// trial holds the cluster, its applications and the test user.
type trial struct {
	dir      string
	cert     cluster.Certificate
	cluster  *cluster.Cluster
	balancer *cluster.Balancer // the one address that users know
	provider *cluster.Provider
	jupyter  *server   // nil if Jupyter is not installed
	shiny    []*server // one for each node except the first; empty if Shiny is not installed
	ada      *person
}

func (t *trial) run(ctx context.Context, binary string) (err error) {
	program := devtools.Find()
	if program == "" {
		fmt.Println("SKIPPED: chromium is not installed: apt-get install --no-install-recommends chromium")
		return nil
	}
	defer func() { err = errors.Join(err, t.stopServers()) }()
	if err := t.startServers(ctx); err != nil {
		return err
	}
	if err := t.open(ctx, binary, t.engines()); err != nil {
		return err
	}
	return t.browse(ctx, program, t.steps())
}

// browse runs steps with Ada's browser, and then closes the cluster. It stops at the first failure, because the later steps would fail
// for the same reason.
func (t *trial) browse(ctx context.Context, program string, steps []step) (err error) {
	defer func() { err = errors.Join(err, t.provider.Close(), t.cluster.Close()); t.balancer.Close() }()
	if t.ada, err = t.newPerson(ctx, program); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, t.ada.browser.Close()) }()
	for _, s := range steps {
		begun := time.Now()
		said, err := s.do(ctx)
		if err != nil {
			fmt.Printf("FAILED   %s: %v\n", s.name, err)
			return errors.New("a step failed")
		}
		fmt.Printf("ok       %s%s (%.1f s)\n", s.name, said, time.Since(begun).Seconds())
	}
	return nil
}

// step is one check. The text that do returns is printed after its name.
type step struct {
	name string
	do   func(context.Context) (said string, err error)
}

func (t *trial) steps() []step {
	all := []step{{"the applications are configured", t.configure}, {"Ada signs in once and opens all hosts", t.signIn}}
	if t.jupyter != nil {
		all = append(all, step{"Jupyter runs a cell of a notebook", t.runCell})
	}
	if len(t.shiny) > 0 {
		all = append(all, step{"Shiny answers a click", t.click}, step{"Shiny, after its page's door was restarted", t.restartDoor},
			step{"Shiny, after its agent was restarted", t.restartAgent},
			step{"Shiny keeps its state while its agent, its door and the central node pause", t.pauseNodes})
	}
	return append(all,
		step{"Ben cannot open Ada's documents with any spelling of their URLs", t.refuse},
		step{"applications receive no forged user name", t.forge},
		step{"Ada signs out at one host, and all her connections close", t.signOut})
}

// engines returns the --engine values of each agent.
func (t *trial) engines() []string {
	engines := make([]string, nodes)
	for i := range engines {
		engines[i] = "builtin"
	}
	if t.jupyter != nil {
		engines[0] += " jupyter=" + t.jupyter.url
	}
	for i, s := range t.shiny {
		engines[i+1] += " shiny=" + s.url
	}
	return engines
}

// open starts the cluster, its load balancer and its identity provider.
func (t *trial) open(ctx context.Context, binary string, engines []string) (err error) {
	if t.cert, err = cluster.NewCertificate(t.dir, hosts...); err != nil {
		return err
	}
	documents, err := t.writeDocuments()
	if err != nil {
		return err
	}
	flags := []string{"--log-level", "info", "--documents", documents, "--door-cert", t.cert.Cert, "--door-key", t.cert.Key}
	cfg := cluster.Config{Binary: binary, Dir: t.dir, Nodes: nodes, Engines: engines, Libraries: true, Flags: flags}
	if t.cluster, err = cluster.Open(ctx, cfg); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, t.cluster.Close())
		}
	}()
	if t.balancer, err = cluster.OpenBalancer(); err != nil {
		return err
	}
	t.lead(0)
	t.provider, err = t.cluster.SignUsersIn(ctx, t.url(builtin, ""))
	return err
}

// usher runs commands on the first node, and stops at the first failure.
func (t *trial) usher(ctx context.Context, lines ...[]string) error {
	for _, line := range lines {
		said, err := t.cluster.Agents[0].Usher(ctx, line...)
		if err != nil {
			return err
		}
		if said.Status != 0 {
			return fmt.Errorf("%s: %s%s", said.Line, said.Out, said.Err)
		}
	}
	return nil
}

func (t *trial) configure(ctx context.Context) (string, error) {
	return "", errors.Join(t.usher(ctx, t.commands()...), t.cluster.Whole(ctx, stepWithin))
}

// commands returns the usher commands that configure the applications.
func (t *trial) commands() [][]string {
	all := [][]string{
		// A long timeout avoids false failures, because the agents share the processors with a browser and the applications.
		{"setting", "set", "node.fail_after", "1m"},
		{"setting", "set", "door.access_log", "errors"},
		{"setting", "set", "engine.identity_headers", "X-Forwarded-User"},
		{"setting", "set", "engine.identity", "headers"},
		{"grant", "add", "--yes", "--document", "sales", "--to", "group:finance", "--to", "group:sales"},
		{"grant", "add", "--yes", "--document", "finance", "--to", "group:finance"},
	}
	if t.jupyter != nil {
		all = append(all, []string{"application", "add", "jupyter", "--host", jupyter, "--engines", "jupyter*", "--preset", "jupyter"},
			[]string{"grant", "add", "--yes", "--application", "jupyter", "--document", "work.ipynb", "--to", "group:finance", "--to", "group:sales"},
			[]string{"grant", "add", "--yes", "--application", "jupyter", "--document", "finance.ipynb", "--to", "group:finance"})
	}
	if len(t.shiny) > 0 {
		all = append(all, []string{"application", "add", "shiny", "--host", shiny, "--engines", "shiny*", "--preset", "shiny", "--identity", "shiny"})
	}
	return all
}

// lead makes the load balancer send new connections to the given door.
func (t *trial) lead(door int) { t.balancer.Lead(t.cluster.Agents[door].Door) }

// sessions returns a user's sessions on all nodes.
func (t *trial) sessions(ctx context.Context, user string) ([]api.Session, error) {
	list, err := t.cluster.Agents[0].Client.Sessions(ctx, api.SessionFilter{User: user})
	if err == nil && len(list.Missing) > 0 {
		err = fmt.Errorf("%d nodes do not answer", len(list.Missing))
	}
	return list.Items, err
}
