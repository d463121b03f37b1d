//go:build unix

// Command proxies tests nginx, HAProxy, Caddy and Traefik as TLS terminators in front of three doors. All requests of one user must
// belong to one session on one engine. Each proxy is tested with the configuration from its own manual, and with the one in
// docs/examples. See scripts/e2e/proxies/run.sh.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

const nodes = 3

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "proxies:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("proxies", flag.ContinueOnError)
	binary := flags.String("binary", "", "usher")
	dir := flags.String("dir", "", "working directory")
	pause := flags.Duration("pause", 0, "between two events of a stream")
	if err := flags.Parse(args); err != nil {
		return err
	}
	t := &trial{dir: *dir, pause: *pause, data: data(), seen: make(chan struct{})}
	return t.run(ctx, *binary)
}

// trial holds the cluster and the state of the proxy tests.
type trial struct {
	dir      string
	pause    time.Duration
	data     []byte
	seen     chan struct{}
	cert     cluster.Certificate
	cluster  *cluster.Cluster
	commands map[string][]string // command lines of the available proxies
	failures int
}

func (t *trial) run(ctx context.Context, binary string) (err error) {
	manual, err := manuals()
	if err != nil {
		return err
	}
	example, err := examples()
	if err != nil {
		return err
	}
	t.find()
	if t.cert, err = cluster.NewCertificate(t.dir); err != nil {
		return err
	}
	var urls []string
	for i := range nodes {
		e := &engine{name: fmt.Sprintf("e%d", i+1), data: t.data, seen: t.seen, pause: t.pause}
		url, err := e.open(ctx)
		if err != nil {
			return err
		}
		urls = append(urls, "app="+url)
	}
	if t.cluster, err = cluster.Open(ctx, cluster.Config{Binary: binary, Dir: t.dir, Nodes: nodes, Engines: urls}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, t.cluster.Close()) }()

	t.tryAll(ctx, "as in its manual", manual, false)
	if _, err := t.cluster.Agents[0].Client.SetSetting(ctx, "door.trusted_networks", "127.0.0.1/32"); err != nil {
		return fmt.Errorf("trust the proxies: %w", err)
	}
	internal := api.ApplicationSpec{Hosts: []string{internalHost}, Engines: []string{"hr"}}
	if _, err := t.cluster.Agents[0].Client.PutApplication(ctx, "hr", internal); err != nil {
		return fmt.Errorf("add an internal application: %w", err)
	}
	if err := t.cluster.Whole(ctx, stepWithin); err != nil {
		return err
	}
	t.tryAll(ctx, "as in docs/examples", example, true)
	if t.failures > 0 {
		return fmt.Errorf("%d FAILED", t.failures)
	}
	return ctx.Err()
}

// find determines each proxy's command, and reports those that are not installed.
func (t *trial) find() {
	t.commands = map[string][]string{}
	for _, p := range proxies {
		program, err := exec.LookPath(p.name)
		switch {
		case err == nil:
			t.commands[p.name] = []string{program}
		case p.name == "traefik": // Debian lacks it
			fmt.Println("SKIPPED: traefik is not on PATH, and micromamba is missing or could not install it")
		default:
			fmt.Printf("SKIPPED: %s is not installed: apt-get install --no-install-recommends %s\n", p.name, p.name)
		}
	}
}

func (t *trial) tryAll(ctx context.Context, how string, files map[string]string, trusted bool) {
	for _, p := range proxies {
		command, here := t.commands[p.name]
		if !here {
			continue
		}
		name, begun := p.name, time.Now()
		said, err := t.try(ctx, p, command, files, trusted)
		if ctx.Err() != nil {
			return // interrupted, which is not the proxy's failure
		}
		if err != nil {
			t.failures++
			fmt.Printf("FAILED   %s, %s: %v\n", name, how, err)
			continue
		}
		fmt.Printf("ok       %s, %s: %s (%.1f s)\n", name, how, said, time.Since(begun).Seconds())
	}
}

// try starts the proxy, runs one user's visit, and returns a summary.
func (t *trial) try(ctx context.Context, p proxy, command []string, files map[string]string, trusted bool) (said string, err error) {
	listen, err := cluster.FreePorts(ctx, 1)
	if err != nil {
		return "", err
	}
	at := place{listen: listen[0], cert: t.cert}
	if at.dir, err = os.MkdirTemp(t.dir, p.name); err != nil {
		return "", err
	}
	for _, a := range t.cluster.Agents {
		at.doors = append(at.doors, a.Door)
	}
	var written []string
	for _, path := range p.files {
		text, ok := files[path]
		if !ok {
			return "", fmt.Errorf("there is no configuration that begins with # %s", path)
		}
		file, err := at.write(path, text)
		if err != nil {
			return "", err
		}
		written = append(written, file)
	}
	args, err := p.start(at, written[0])
	if err != nil {
		return "", err
	}
	program := &cluster.Process{Name: p.name, Args: slices.Concat(command, args), Log: filepath.Join(at.dir, "log"),
		Env: []string{"XDG_CONFIG_HOME=" + at.dir, "XDG_DATA_HOME=" + at.dir}} // Caddy writes to these directories
	if err := program.Start(); err != nil {
		return "", err
	}
	defer func() {
		if err != nil {
			err = fmt.Errorf("%w\nend of the log of %s: %s", err, p.name, program.Words())
		}
		err = errors.Join(err, program.Stop(context.Background()))
	}()
	probe, err := newUser(at.listen, t.cert.Cert)
	if err != nil {
		return "", err
	}
	defer probe.close()
	// An open port is not enough, because Traefik loads its routes later.
	if err := cluster.Until(ctx, stepWithin, p.name+" reaches a door", probe.status); err != nil {
		return "", err
	}
	if said, err = t.visit(ctx, at.listen, trusted); err != nil || !trusted {
		return said, err
	}
	return said + ", and other doors took over from a killed one", t.killDoor(ctx, p, probe)
}

// killDoor checks that the proxy tries another door before its health check has noticed a dead one. It then restarts that door.
func (t *trial) killDoor(ctx context.Context, p proxy, u *user) error {
	victim := t.cluster.Agents[nodes-1]
	if err := victim.Kill(ctx); err != nil {
		return err
	}
	var failures []error
	for range 4 * nodes {
		within, cancel := context.WithTimeout(ctx, stepWithin)
		if err := u.status(within); err != nil {
			failures = append(failures, fmt.Errorf("after a door was killed: %w", err))
		}
		cancel()
	}
	if p.sendsOnce && len(failures) == 1 { // A proxy that never retries fails four times.
		fmt.Printf("%s lost one request %v\n", p.name, failures[0])
		failures = nil
	}
	return errors.Join(errors.Join(failures...), victim.Start(), t.cluster.Whole(ctx, stepWithin))
}

// step is one thing that a user does.
type step struct {
	name string
	do   func(context.Context) error
}

// visit runs all steps as one user. The cross-site step runs only if the doors trust the proxy and so know that it uses TLS,
// because browsers would otherwise reject the cross-site cookie.
func (t *trial) visit(ctx context.Context, address string, trusted bool) (string, error) {
	before, err := t.sessions(ctx)
	if err != nil {
		return "", err
	}
	u, err := newUser(address, t.cert.Cert)
	if err != nil {
		return "", err
	}
	defer u.close()
	u.data, u.seen = t.data, t.seen
	steps := []step{{"page", u.page}, {"WebSocket", u.socket}, {"upload", u.upload}, {"download", u.download}}
	if trusted {
		steps = append(steps, step{"event stream", func(ctx context.Context) error { return u.events(ctx, "/events") }},
			step{"sign-in from another site", u.signIn})
	} else {
		steps = append(steps, step{"event stream", func(ctx context.Context) error { return u.events(ctx, "/events?nginx") }})
	}
	for _, s := range steps {
		within, cancel := context.WithTimeout(ctx, stepWithin+t.pause)
		err := s.do(within)
		cancel()
		if err != nil {
			return "", fmt.Errorf("%s: %w", s.name, err)
		}
	}
	after, err := t.sessions(ctx)
	if err != nil {
		return "", err
	}
	maps.DeleteFunc(after, func(id string, _ api.Session) bool { _, old := before[id]; return old })
	engines := slices.Sorted(maps.Keys(u.engines))
	if len(after) != 1 || len(engines) != 1 {
		return "", fmt.Errorf("the visit made %d sessions at the engines %s, want one session at one engine", len(after), engines)
	}
	if !trusted {
		return fmt.Sprintf("one session at %s", engines[0]), nil
	}
	for _, s := range after {
		if s.Client != userAddress {
			return "", fmt.Errorf("the session's client address is %s, want %s", s.Client, userAddress)
		}
	}
	if len(u.askedAs) != 1 || !u.askedAs[u.url] {
		return "", fmt.Errorf("the engine saw the URLs %s, want only %s", slices.Sorted(maps.Keys(u.askedAs)), u.url)
	}
	return fmt.Sprintf("one session at %s", engines[0]), nil
}

func (t *trial) sessions(ctx context.Context) (map[string]api.Session, error) {
	list, err := t.cluster.Agents[0].Client.Sessions(ctx, api.SessionFilter{})
	if err == nil && len(list.Missing) > 0 {
		err = fmt.Errorf("%d nodes do not answer", len(list.Missing))
	}
	if err != nil {
		return nil, fmt.Errorf("list the sessions: %w", err)
	}
	out := map[string]api.Session{}
	for _, s := range list.Items {
		out[s.ID] = s
	}
	return out, nil
}
