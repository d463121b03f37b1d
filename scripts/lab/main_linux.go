// Command lab is the fault laboratory: it makes clusters of real agents in network
// namespaces, lets clients work on them, breaks them by a plan that a seed decides, and checks
// from the history of every operation that usher kept its promises.
//
//	plan (seed, size) --> run: world up, load on
//	                           each step: probe, inject, probe, heal, measure
//	                           load off, final states, history.Check, leaks
//	                      --> one line; out/lab/SEED when it failed; a page
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/ushercluster/usher/scripts/kit/report"
	"github.com/ushercluster/usher/scripts/lab/load"
	"github.com/ushercluster/usher/scripts/lab/local"
	"github.com/ushercluster/usher/scripts/lab/night"
	"github.com/ushercluster/usher/scripts/lab/plan"
	"github.com/ushercluster/usher/scripts/lab/sessions"
	"github.com/ushercluster/usher/scripts/lab/trial"
	"github.com/ushercluster/usher/scripts/lab/world"
)

func main() {
	// Pin the main thread to this goroutine. If another goroutine moved that thread into a namespace, the whole process would be
	// listed as a member of it.
	runtime.LockOSThread()
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	err := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	cancel()
	os.Exit(report.Code(os.Stderr, "lab", err))
}

// writeRun is the subcommand that agents run as a task's program. See load.Config.Program.
const writeRun = "write-run"

// scenario is a subcommand with its own flags.
type scenario func(ctx context.Context, args []string, out, progress io.Writer) error

func run(ctx context.Context, args []string, out, progress io.Writer) error {
	first := ""
	if len(args) > 0 {
		first = args[0]
	}
	switch first {
	case "--list":
		return list(out)
	case "--sweep":
		return sweep(ctx, progress)
	case writeRun:
		return load.WriteRun(strings.Join(args[1:], " "))
	}
	if do := map[string]scenario{"rolling": local.Rolling, "overload": local.Overload, "datagrams": local.Datagrams}[first]; do != nil {
		return do(ctx, args[1:], out, progress)
	}
	if do := map[string]scenario{night.Name: night.Run, sessions.Name: sessions.Run}[first]; do != nil {
		return here(ctx, out, progress, func() error { return do(ctx, args[1:], out, progress) })
	}
	return here(ctx, out, progress, func() error {
		o, err := parse(ctx, args, out, progress)
		if err != nil {
			return err
		}
		return (&series{options: o, out: out}).run(ctx)
	})
}

// here removes leftovers and calls do, or reports a skip if this machine cannot run the laboratory.
func here(ctx context.Context, out, progress io.Writer, do func() error) error {
	if missing := world.Missing(); missing != "" {
		fmt.Fprintln(out, "SKIPPED: "+missing)
		return nil
	}
	if err := sweep(ctx, progress); err != nil {
		return err
	}
	return do()
}

// list prints the available faults and sizes.
func list(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, k := range plan.Kinds() {
		var roles []string
		for _, r := range k.Roles {
			roles = append(roles, string(r))
		}
		fmt.Fprintf(w, "%s\t%s\t%s\n", k.Name, strings.Join(roles, ", "), k.About)
	}
	fmt.Fprintln(w)
	for _, s := range plan.Sizes() {
		fmt.Fprintf(w, "%s\t%d runs\tof %d steps, %d sessions, on %v nodes\n", s.Name, s.Runs, s.Steps, s.Sessions, s.Nodes)
	}
	return w.Flush()
}

// sweep removes what an earlier laboratory left behind.
func sweep(ctx context.Context, progress io.Writer) error {
	left, err := world.Sweep(ctx)
	for _, l := range left {
		fmt.Fprintln(progress, "removed what an earlier run left behind: "+l)
	}
	return err
}

// options holds the parsed command line.
type options struct {
	trial.Run
	size   plan.Size
	seed   uint64 // the first run's seed, incremented for each further run
	kinds  []plan.Kind
	chosen bool // --faults selected the kinds
	nodes  int  // 0 for the size's default
	runs   int
	fresh  bool
	whole  bool // no flag overrides the size's defaults
}

func parse(ctx context.Context, args []string, out, progress io.Writer) (o options, err error) {
	size := "smoke"
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		size, args = args[0], args[1:]
	}
	var faults string
	var steps, sessions int
	o.Run, err = trial.Parse(ctx, "lab", args, out, progress, func(flags *flag.FlagSet) {
		flags.StringVar(&faults, "faults", "", "only these faults, such as kill,pause (default: those of the size)")
		flags.IntVar(&o.nodes, "nodes", 0, "nodes per cluster, 3 to 12 (default: depends on the size)")
		flags.IntVar(&o.runs, "runs", 0, "number of runs; the default with --seed is one")
		flags.IntVar(&steps, "steps", 0, "steps per run (default: depends on the size)")
		flags.IntVar(&sessions, "sessions", -1, "number of sessions (default: depends on the size)")
		flags.BoolVar(&o.fresh, "fresh", false, "start an interrupted release series from the beginning")
	})
	if err != nil {
		return o, err
	}
	o.seed = o.Seed
	return o, o.complete(size, faults, steps, sessions)
}

// complete validates the flags and fills in the size's defaults.
func (o *options) complete(size, faults string, steps, sessions int) error {
	var ok bool
	if o.size, ok = plan.SizeOf(size); !ok {
		return fmt.Errorf("%w: there is no size %q", report.ErrUsage, size)
	}
	switch {
	case o.nodes != 0 && (o.nodes < 3 || o.nodes > 12):
		return fmt.Errorf("%w: --nodes has to be 3 to 12", report.ErrUsage)
	case o.runs < 0 || steps < 0:
		return fmt.Errorf("%w: --runs and --steps have to be at least 1", report.ErrUsage)
	}
	o.whole = o.seed == 0 && faults == "" && o.nodes == 0 && o.runs == 0 && steps == 0 && sessions < 0
	o.kinds = plan.Kinds()
	if faults != "" {
		o.kinds, o.chosen = nil, true
		for name := range strings.SplitSeq(faults, ",") {
			k, ok := plan.KindOf(strings.TrimSpace(name))
			if !ok {
				return fmt.Errorf("%w: there is no fault %q", report.ErrUsage, name)
			}
			o.kinds = append(o.kinds, k)
		}
	}
	if o.runs == 0 {
		o.runs = o.size.Runs
		if o.seed != 0 {
			o.runs = 1
		}
	}
	if o.seed == 0 {
		o.seed = uint64(time.Now().Unix())
	}
	if steps > 0 {
		o.size.Steps = steps
	}
	if sessions >= 0 {
		o.size.Sessions = sessions
	}
	return nil
}
