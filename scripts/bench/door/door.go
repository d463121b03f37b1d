//go:build linux

// Package door benchmarks the door. It compares usher with HAProxy, nginx and Caddy, with another build of usher, or with itself
// when sign-in and grants are enabled.
//
// The program has three roles. The driver starts all processes and evaluates the results; the load generator and the backend are
// its children. The proxy under test has core 0 to itself, and the load and the backend share core 1:
//
//	load (core 1) --> proxy under test (core 0) --> backend (core 1)
//	  ^                     ^
//	  '------ driver -------'  reads the proxy's CPU clock before and after each turn
//
// A shared machine's speed can vary by a quarter from one second to the next. So all proxies run at the same time, take short turns
// in alternating order, and are compared round by round. Any unexpected response aborts the run.
package door

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// driver starts the proxies and their load generators.
type driver struct {
	*report.Run
	proxies     []proxy
	identity    bool // pass the user's name to the engine
	signedIn    bool // compare signed-in users with anonymous ones
	paired      bool // two ushers are compared, and no other proxies
	works       []work
	rounds      int
	time        time.Duration
	warmUp      time.Duration
	connections int
	sockets     int
	libraries   string // additional shared library directories for the other proxies

	dir         string
	descriptors int    // file descriptor limit per process
	engine      string // address of the backend
	certificate cluster.Certificate
	results     results
}

// Run runs the benchmark, or one of its child processes if args is "backend ADDRESS" or "load TASK".
func Run(ctx context.Context, args []string, out, progress io.Writer) (err error) {
	if len(args) == 2 && args[0] == "backend" {
		return serveBackend(args[1])
	}
	if len(args) == 2 && args[0] == "load" {
		return runLoad(args[1], os.Stdin, out)
	}
	d := &driver{results: results{}}
	var chosen, against string
	programs := map[string]*string{}
	d.Run, err = report.Parse(ctx, "door", args, out, progress, func(f *flag.FlagSet) {
		f.StringVar(&against, "against", "", "compare with this usher binary too")
		f.BoolVar(&d.signedIn, "signed-in", false, "compare users who are signed in, and have grants, with others")
		f.BoolVar(&d.identity, "identity", false, "with --signed-in: engines are also told who the user is, in a header")
		f.StringVar(&chosen, "work", "", "comma-separated workloads (default: all)")
		f.IntVar(&d.rounds, "rounds", 5, "number of rounds")
		f.DurationVar(&d.time, "time", 3*time.Second, "how long each measurement takes")
		f.DurationVar(&d.warmUp, "warm-up", time.Second, "unmeasured time before each measurement")
		f.IntVar(&d.connections, "connections", 64, "number of connections, and of WebSocket messages in flight")
		f.IntVar(&d.sockets, "sockets", 2000, "number of active WebSockets; the idle workload opens four times as many")
		f.StringVar(&d.libraries, "libraries", "", "directories of shared libraries for other proxies")
		for _, name := range peerNames {
			programs[name] = f.String(name, "", "the "+name+" binary to compare with; skipped if empty")
		}
	})
	if err != nil {
		return err
	}
	var names []string
	if chosen != "" {
		names = strings.Split(chosen, ",")
	}
	if d.works, err = chooseWorks(names, d.signedIn); err != nil {
		return err
	}
	d.proxies = []proxy{{name: usherName, binary: d.Binary}}
	switch {
	case against != "" && d.signedIn:
		return fmt.Errorf("%w: --against and --signed-in cannot be combined", report.ErrUsage)
	case against != "":
		d.proxies = append(d.proxies, proxy{name: oldName, binary: against})
	case d.signedIn:
		d.proxies = []proxy{{name: signedName, binary: d.Binary}, {name: usherName, binary: d.Binary}}
	}
	d.paired = len(d.proxies) == 2
	for _, name := range peerNames {
		if binary := *programs[name]; binary != "" && !d.signedIn {
			d.proxies, d.paired = append(d.proxies, proxy{name: name, binary: binary}), false
		}
	}

	if d.dir, err = os.MkdirTemp("", "usher-door-"); err != nil {
		return fmt.Errorf("make a directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(d.dir)) }()
	if err := os.Chmod(d.dir, 0o755); err != nil { // proxies may drop root privileges
		return fmt.Errorf("open the directory to others: %w", err)
	}
	if err := d.measure(ctx); err != nil {
		return err
	}
	if d.paired {
		return d.Finish(d.facts(ctx), append([]report.Table{d.compared()}, d.dayTable()...), append(d.goalsOfPair(), d.undisturbed())...)
	}
	return d.Finish(d.facts(ctx), d.tables(), append(d.goals(), d.undisturbed())...)
}

// measure runs all rounds.
func (d *driver) measure(ctx context.Context) (err error) {
	if runtime.NumCPU() <= loadCore {
		return errors.New("the proxy and its load need a core each: measure on a machine with two")
	}
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("read the limit of descriptors: %w", err)
	}
	d.descriptors = int(min(limit.Cur, 100_000))
	if d.users() < d.connections+firstSockets {
		return fmt.Errorf("%d descriptors a process are too few for %d connections: raise the limit with ulimit -n",
			d.descriptors, d.connections)
	}
	if d.certificate, err = cluster.NewCertificate(d.dir); err != nil {
		return err
	}
	backend, err := d.startBackend(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, backend.Stop(context.WithoutCancel(ctx))) }()
	for round := range d.rounds {
		for _, works := range groupBySetup(d.works) {
			order := d.proxiesFor(works[0])
			if round%2 == 1 {
				slices.Reverse(order)
			}
			d.Say("round %d of %d, %s", round+1, d.rounds, namesOf(order))
			if err := d.measureOn(ctx, order, works); err != nil {
				return fmt.Errorf("round %d: %w", round+1, err)
			}
		}
	}
	return nil
}

// proxiesFor returns the proxies to measure for a workload.
func (d *driver) proxiesFor(w work) []proxy {
	out := slices.DeleteFunc(slices.Clone(d.proxies), func(p proxy) bool { return !p.ours() && !w.compares(p.name) })
	if w.mayCost > 0 && !d.paired {
		out = append(out, proxy{name: plainName, binary: d.Binary})
	}
	return out
}

// measureOn starts fresh proxies, measures the workloads on them, and stops them.
func (d *driver) measureOn(ctx context.Context, proxies []proxy, works []work) (err error) {
	targets := make([]target, len(proxies))
	for i, p := range proxies {
		dir, err2 := os.MkdirTemp(d.dir, p.name)
		if err2 == nil {
			err2 = os.Chmod(dir, 0o755)
		}
		if err2 != nil {
			return fmt.Errorf("make a directory: %w", err2)
		}
		defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
		if targets[i], err = d.open(ctx, p, p.runs(works[0]).setup, dir); err != nil {
			return fmt.Errorf("start %s: %w", p.name, err)
		}
		defer func() { err = errors.Join(err, targets[i].close()) }()
	}
	for _, w := range works {
		if err := d.work(ctx, w, proxies, targets); err != nil {
			return fmt.Errorf("%s: %w", w.name, err)
		}
	}
	return nil
}

// work measures one workload on each proxy.
func (d *driver) work(ctx context.Context, w work, proxies []proxy, targets []target) error {
	tasks, turns := make([]task, len(proxies)), 0
	for i, p := range proxies {
		tasks[i] = d.task(p.runs(w), p, targets[i])
	}
	if !w.memory() {
		turns = max(2, int(d.time/tasks[0].Turn))
	}
	samples, err := inTurns(ctx, tasks, turns)
	if err != nil {
		for i, p := range proxies {
			err = fmt.Errorf("%w\nend of the log of %s:\n%s", err, p.name, targets[i].words())
		}
		return err
	}
	for i, p := range proxies {
		s := samples[i]
		d.Say("  %-18s %-9s %9.2f %s each, %s a second, load's core %.2f, others on the proxy's %.2f",
			w.name, p.name, w.figure(s), w.unit(), s.throughput(), s.LoadCore, max(0, s.Others))
		if w.kind == day && p.ours() {
			s.Fast, err = targets[i].fastShare(ctx)
		}
		if err := errors.Join(err, w.check(s)); err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
		d.results.add(p.name, w.name, s)
	}
	return nil
}

// users returns how many client connections per proxy the descriptor limit allows. Each needs a second connection to the backend,
// which holds those of all proxies.
func (d *driver) users() int { return (d.descriptors - 800) / max(2, len(d.proxies)) }

// task returns the load generator's configuration for one workload and proxy.
func (d *driver) task(w work, p proxy, t target) task {
	out := task{
		Kind: w.kind, Path: w.path, Body: w.body, Size: w.size, TLS: w.setup.TLS, Roots: d.certificate.Cert,
		Address: t.address, PIDs: t.pids, Connections: d.connections,
		WarmUp: d.warmUp, Turn: shortTurn, Time: d.time, Host: cluster.ServerName,
		Users: w.users, IsUsher: p.ours(), Cookie: t.cookie,
	}
	if out.large() || w.many > d.connections {
		out.Turn = longTurn
	}
	if d.signedIn {
		out.Path, out.Host = documentPath+w.path, signInHost(w.setup)
	}
	if t.cookie != "" && d.identity {
		out.User = userName
	}
	if p.name == nginxName {
		out.Cookie = "srv=c0ffee" // open source nginx sets no sticky cookie; it hashes one that the client supplies
	}
	if w.many > 0 {
		out.Connections = min(w.many, d.users())
	}
	out.Flying = out.Connections
	if w.few {
		out.Flying = min(d.connections, out.Connections)
	}
	switch {
	case w.kind == messages:
		out.Sockets = min(d.sockets, d.users())
	case w.kind == idle && !w.setup.TLS:
		out.Sockets = min(4*d.sockets, d.users()-firstSockets)
	case w.kind == idle: // TLS sockets use more memory, so fewer are enough
		out.Sockets = min(d.sockets, d.users()-firstSockets)
	}
	return out
}

// backendName is the name by which agents find the backend's process.
const backendName = "door-backend"

func (d *driver) startBackend(ctx context.Context) (*cluster.Process, error) {
	ports, err := cluster.FreePorts(ctx, 1)
	if err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	named := filepath.Join(d.dir, backendName)
	if err := os.Symlink(self, named); err != nil {
		return nil, fmt.Errorf("name the backend: %w", err)
	}

	p := &cluster.Process{
		Name: "backend", Args: []string{named, "door", "backend", ports[0]}, Env: []string{"GOMAXPROCS=1"},
		Log: filepath.Join(d.dir, "backend.log"),
	}
	if err := pinned(loadCore, p.Start); err != nil {
		return nil, err
	}
	d.engine = ports[0]
	if err := d.answers(ctx, d.engine, false); err != nil {
		return nil, errors.Join(fmt.Errorf("%w; end of the backend's log:\n%s", err, p.Words()), p.Stop(ctx))
	}
	return p, nil
}

// facts returns the description of the setup that is printed above the results.
func (d *driver) facts(ctx context.Context) []string {
	var versions []string
	for _, p := range d.proxies {
		versions = append(versions, d.version(ctx, p))
	}
	return []string{
		strings.Join(versions, ", "),
		fmt.Sprintf("%d rounds of %s per measurement after %s of warm-up, in turns of %s; %d connections or messages in flight",
			d.rounds, d.time, d.warmUp, shortTurn, d.connections),
		fmt.Sprintf("at most %d descriptors per process, which allows %d users per proxy", d.descriptors, d.users()),
	}
}

// pinned calls f so that the processes it starts stay on one core.
func pinned(core int, f func() error) (err error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var before, own unix.CPUSet
	if err := unix.SchedGetaffinity(0, &before); err != nil {
		return fmt.Errorf("read the cores of this thread: %w", err)
	}
	own.Set(core)
	if err := unix.SchedSetaffinity(0, &own); err != nil {
		return fmt.Errorf("pin to core %d: %w", core, err)
	}
	defer func() { err = errors.Join(err, unix.SchedSetaffinity(0, &before)) }()
	return f()
}
