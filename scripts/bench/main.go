//go:build linux

// Command bench measures usher on this machine and checks the results against goals. Each benchmark is one file, or a package if it
// is large. See scripts/bench.sh --help.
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

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/bench/abuse"
	"github.com/ushercluster/usher/scripts/bench/apps"
	"github.com/ushercluster/usher/scripts/bench/console"
	"github.com/ushercluster/usher/scripts/bench/door"
	"github.com/ushercluster/usher/scripts/bench/endurance"
	"github.com/ushercluster/usher/scripts/bench/growth"
	"github.com/ushercluster/usher/scripts/bench/placement"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

func main() {
	if len(os.Args) == 4 && !strings.HasPrefix(os.Args[2], "-") {
		// This is a child process of a benchmark. It installs no handler, so signals end it immediately.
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
			"idle": idleCluster, "scale": scale, "door": door.Run, "abuse": abuse.Run, "console": console.Run, "placement": placement.Run,
			"apps": apps.Run, "endurance": endurance.Run, "growth": growth.Run,
		}[args[0]]
		if measure != nil {
			return measure(ctx, args[1:], out, progress)
		}
	}
	return fmt.Errorf("%w: specify a benchmark", report.ErrUsage)
}

// results is one part of a report.
type results struct {
	facts  []string
	tables []report.Table
	goals  []report.Goal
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

// sample is the result of one load measurement.
type sample struct {
	rate          float64 // responses per second
	p50, p95, p99 time.Duration
	servers       time.Duration // CPU time of all measured processes, per response
	client        time.Duration // CPU time of this process, per response
}

func (s sample) String() string {
	return fmt.Sprintf("%8.0f/s  p50 %.2f ms  p95 %.2f ms  p99 %.2f ms  CPU %d µs each, client %d µs", s.rate,
		report.Milliseconds(s.p50), report.Milliseconds(s.p95), report.Milliseconds(s.p99),
		s.servers.Microseconds(), s.client.Microseconds())
}

// loadClient is a client that sends one request at a time on its own connections.
type loadClient interface {
	ask() error
	Close()
}

// load runs workers that each send requests back to back, and summarizes the responses received during d, after the warm-up. It
// stops at the first error.
func load(ctx context.Context, workers int, warmUp, d time.Duration, pids []int, open func(worker int) loadClient) (sample, error) {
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
		return sample{}, fmt.Errorf("no response within %s", d)
	}
	slices.Sort(took)
	n := time.Duration(len(took))
	return sample{
		rate: float64(n) / to.at.Sub(from.at).Seconds(), servers: (to.servers - from.servers) / n, client: (to.client - from.client) / n,
		p50: report.Percentile(took, 0.50), p95: report.Percentile(took, 0.95), p99: report.Percentile(took, 0.99),
	}, nil
}

// mark is a snapshot of the CPU times.
type mark struct {
	at              time.Time
	servers, client time.Duration
}

func markAfter(ctx context.Context, d time.Duration, pids []int) (m mark, err error) {
	if err := cadence.Sleep(ctx, d); err != nil {
		return m, err
	}
	if m.servers, err = cluster.CPUTime(ctx, pids...); err != nil {
		return m, err
	}
	m.client, err = cluster.CPUTime(ctx, os.Getpid())
	m.at = time.Now()
	return m, err
}

// samples holds the results of all rounds, by scenario.
type samples map[string][]sample

// median returns the median of one metric over the rounds, or zero if there were none.
func (s samples) median(what string, of func(sample) float64) float64 {
	var all []float64
	for _, one := range s[what] {
		all = append(all, of(one))
	}
	return report.Median(all)
}

// These functions extract one metric from a sample. Latencies are in milliseconds, and CPU time is in microseconds.
func rate(s sample) float64       { return s.rate }
func half(s sample) float64       { return report.Milliseconds(s.p50) }
func most95(s sample) float64     { return report.Milliseconds(s.p95) }
func tail(s sample) float64       { return report.Milliseconds(s.p99) }
func each(s sample) float64       { return float64(s.servers) / float64(time.Microsecond) }
func clientEach(s sample) float64 { return float64(s.client) / float64(time.Microsecond) }

// spread returns a table row with the median, minimum and maximum.
func spread(name, format string, all []float64) []string {
	out := []string{name}
	for _, f := range []float64{report.Median(all), slices.Min(all), slices.Max(all)} {
		out = append(out, fmt.Sprintf(format, f))
	}
	return out
}

const diskAlone = "the disk alone: append 4 KiB and fdatasync, a second"
