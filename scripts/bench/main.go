//go:build linux

// Command bench measures usher on this machine and compares with goals: one program with a measurement a
// file, or a package where it is large. See scripts/bench.sh --help.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ushercluster/usher/scripts/bench/abuse"
	"github.com/ushercluster/usher/scripts/bench/console"
	"github.com/ushercluster/usher/scripts/bench/door"
	"github.com/ushercluster/usher/scripts/bench/placement"
	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/report"
)

func main() {
	if len(os.Args) == 4 && !strings.HasPrefix(os.Args[2], "-") {
		// A copy that a measurement has started: signals end it at once.
		os.Exit(report.Code(os.Stderr, "bench", run(context.Background(), os.Args[1:], os.Stdout, os.Stderr)))
	}
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	cancel()
	os.Exit(report.Code(os.Stderr, "bench", err))
}

func run(ctx context.Context, args []string, out, progress io.Writer) error {
	if len(args) > 0 {
		measure := map[string]func(ctx context.Context, args []string, out, progress io.Writer) error{
			"footprint": footprint, "control": control, "failover": failover, "seats": seats, "scheduler": scheduler, "files": files,
			"idle": idleCluster, "door": door.Run, "abuse": abuse.Run, "console": console.Run, "placement": placement.Run,
		}[args[0]]
		if measure != nil {
			return measure(ctx, args[1:], out, progress)
		}
	}
	return fmt.Errorf("%w: say what is to be measured", report.ErrUsage)
}

// inDirectory calls f with a new directory on a disk, and removes it.
func inDirectory(f func(dir string) error) (err error) {
	dir, err := report.Directory("usher-bench-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	return f(dir)
}

// onCluster calls f with a new cluster in a directory of its own, and removes both.
func onCluster(ctx context.Context, cfg cluster.Config, f func(*cluster.Cluster) error) error {
	return inDirectory(func(dir string) (err error) {
		cfg.Dir = dir
		if len(cfg.Engines) > 0 {
			if err := os.WriteFile(filepath.Join(dir, "sales.csv"), []byte("region,revenue\nnorth,1\nsouth,2\n"), 0o600); err != nil {
				return fmt.Errorf("write a document: %w", err)
			}
			cfg.Flags = append(cfg.Flags, "--documents", dir)
		}
		c, err := cluster.Open(ctx, cfg)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, c.Close()) }()
		return f(c)
	})
}

// sample is what a load found.
type sample struct {
	rate          float64 // answers a second
	p50, p95, p99 time.Duration
	servers       time.Duration // processor time of all servers, for each answer
	client        time.Duration // ours, for each
}

func (s sample) String() string {
	return fmt.Sprintf("%8.0f/s  p50 %.2f ms  p95 %.2f ms  p99 %.2f ms  CPU %d µs each, client %d µs", s.rate,
		report.Milliseconds(s.p50), report.Milliseconds(s.p95), report.Milliseconds(s.p99), s.servers.Microseconds(), s.client.Microseconds())
}

// asker makes one request after the other, over connections of its own.
type asker interface {
	ask() error
	Close()
}

// load has workers ask, each the next request when the last is answered, and looks at what was answered in the
// time that counts. An error ends it.
func load(ctx context.Context, workers int, warmUp, d time.Duration, pids []int, open func(worker int) asker) (sample, error) {
	type answer struct {
		at   time.Time
		took time.Duration
	}
	var stop atomic.Bool
	var wg sync.WaitGroup
	answers, errs := make([][]answer, workers), make([]error, workers+1)
	for w := range workers {
		wg.Go(func() {
			a := open(w)
			defer a.Close()
			for !stop.Load() {
				began := time.Now()
				if errs[w] = a.ask(); errs[w] != nil {
					stop.Store(true)
					return
				}
				at := time.Now()
				answers[w] = append(answers[w], answer{at, at.Sub(began)})
			}
		})
	}
	var from, to mark
	if from, errs[workers] = markAfter(ctx, warmUp, pids); errs[workers] == nil {
		to, errs[workers] = markAfter(ctx, d, pids)
	}
	stop.Store(true)
	wg.Wait()
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return sample{}, errs[i]
	}
	var took []time.Duration
	for _, a := range slices.Concat(answers...) {
		if !a.at.Before(from.at) && a.at.Before(to.at) {
			took = append(took, a.took)
		}
	}
	if len(took) == 0 {
		return sample{}, fmt.Errorf("nothing was answered within %s", d)
	}
	slices.Sort(took)
	n := time.Duration(len(took))
	return sample{
		rate: float64(n) / to.at.Sub(from.at).Seconds(), servers: (to.servers - from.servers) / n, client: (to.client - from.client) / n,
		p50: report.Percentile(took, 0.50), p95: report.Percentile(took, 0.95), p99: report.Percentile(took, 0.99),
	}, nil
}

// mark is a moment with the processor time taken until then.
type mark struct {
	at              time.Time
	servers, client time.Duration
}

func markAfter(ctx context.Context, d time.Duration, pids []int) (m mark, err error) {
	if err := cluster.Sleep(ctx, d); err != nil {
		return m, err
	}
	if m.servers, err = cluster.Processor(ctx, pids...); err != nil {
		return m, err
	}
	m.client, err = cluster.Processor(ctx, os.Getpid())
	m.at = time.Now()
	return m, err
}

// samples are those of all rounds, by what was measured.
type samples map[string][]sample

// median of one figure over the rounds; zero if there were none.
func (s samples) median(what string, of func(sample) float64) float64 {
	var all []float64
	for _, one := range s[what] {
		all = append(all, of(one))
	}
	return report.Median(all)
}

// Figures of a sample; latencies are in milliseconds, processor time in microseconds.
func rate(s sample) float64       { return s.rate }
func half(s sample) float64       { return report.Milliseconds(s.p50) }
func most95(s sample) float64     { return report.Milliseconds(s.p95) }
func tail(s sample) float64       { return report.Milliseconds(s.p99) }
func each(s sample) float64       { return float64(s.servers) / float64(time.Microsecond) }
func clientEach(s sample) float64 { return float64(s.client) / float64(time.Microsecond) }

// spread is a row of the median, the least and the most.
func spread(name, format string, all []float64) []string {
	out := []string{name}
	for _, f := range []float64{report.Median(all), slices.Min(all), slices.Max(all)} {
		out = append(out, fmt.Sprintf(format, f))
	}
	return out
}

const diskAlone = "the disk alone: append 4 KiB and fdatasync, a second"
