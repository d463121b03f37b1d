//go:build linux

package apps

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/bench/framework"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// This file has the cases that measure bytes, disk space and CPU time.

// weight describes a page with the scripts and styles that it names.
type weight struct {
	kilobytes   float64
	plain       int // scripts and styles of at least 1 KiB that were not compressed
	pageGzipped bool
	took        time.Duration // the median
}

func weigh(ctx context.Context, t target) (w weight, err error) {
	var took []time.Duration
	for range 7 {
		u, began := newUser(t), time.Now()
		page, assets, err := u.load(ctx)
		took = append(took, time.Since(began))
		u.close()
		if err != nil {
			return w, err
		}
		w = weight{kilobytes: float64(len(page.body)) / 1000, pageGzipped: page.gzipped, took: report.Median(took)}
		for _, a := range assets {
			if w.kilobytes += float64(len(a.body)) / 1000; !a.gzipped && len(a.body) >= 1<<10 {
				w.plain++
			}
		}
	}
	return w, nil
}

// page measures the first visit to an app of each framework.
func (b *bench) page(ctx context.Context, s *site) error {
	rows := [][]string{{"page: with its scripts and styles", "KB direct", "KB usher", "ms direct", "ms usher"}}
	for i, f := range []framework.Framework{framework.ShinyPython(), framework.ShinyR(), framework.Streamlit()} {
		if !f.Installed(ctx) {
			b.goals = append(b.goals, f.Skipped("page: "+f.Name))
			continue
		}
		direct, usher, err := s.both(ctx, f, "page"+strconv.Itoa(i))
		if err != nil {
			return err
		}
		base, baseErr := weigh(ctx, direct)
		w, err := weigh(ctx, usher)
		if err = errors.Join(baseErr, err); err != nil {
			return err
		}
		if w.pageGzipped && !base.pageGzipped {
			return fmt.Errorf("usher has compressed the page of %s", f.Name)
		}
		rows = append(rows, []string{
			f.Name, fmt.Sprintf("%.0f", base.kilobytes), fmt.Sprintf("%.0f", w.kilobytes),
			strconv.FormatInt(base.took.Milliseconds(), 10), strconv.FormatInt(w.took.Milliseconds(), 10),
		})
		b.goals = append(b.goals, report.Goal{
			Name: "page: uncompressed scripts and styles, " + f.Name, Value: float64(w.plain), Note: fmt.Sprintf("%d if run directly", base.plain),
		})
	}
	b.table(rows...)
	return nil
}

// copies measures what an app's data adds to the start of a process.
func (b *bench) copies(ctx context.Context, s *site) error {
	const shortLived = "idle_timeout: 3s\n"
	began := time.Now()
	t, err := s.direct(ctx, b.shiny)
	if err = errors.Join(err, fetch(ctx, t)); err != nil {
		return err
	}
	rows := [][]string{{"copy: the start of a process", "seconds", "added MB"}, {"direct", seconds(time.Since(began)), "0"}}
	var starts []start
	for i, app := range []struct{ title, settings string }{
		{"usher, no data", shortLived}, {"usher, with data", shortLived}, {"usher, with read-only data", shortLived + "read_only: [data.bin]\n"},
	} {
		name := "copy" + strconv.Itoa(i)
		if i > 0 {
			if err := writeData(s.folder(name), b.megabytes); err != nil {
				return err
			}
		}
		t, err := s.deploy(ctx, b.shiny, name, app.settings)
		if i == 2 && errors.Is(err, errRejected) { // An earlier release lacks the key, so the goals apply to its plain copy.
			rows = append(rows, []string{app.title, "rejected", "-"})
			continue
		} else if err != nil {
			return err
		}
		median, err := measureStarts(ctx, s, t, name)
		if err != nil {
			return err
		}
		rows, starts = append(rows, []string{app.title, seconds(median.took), fmt.Sprintf("%.0f", median.megabytes)}), append(starts, median)
	}
	b.table(rows...)
	last := starts[len(starts)-1]
	b.goals = append(b.goals, report.Goal{
		Name: fmt.Sprintf("copy: time that %d MB add to a start", b.megabytes), Value: (last.took - starts[0].took).Seconds(), Limit: 0.25,
		Unit: " s", Note: "the engine checks a starting process every 0.1 s",
	}, report.Goal{Name: "copy: disk space for each process", Value: last.megabytes / float64(b.megabytes), Limit: 0.05, Unit: " x",
		Note: "of the data"})
	return nil
}

// fetch requests the page as a program does, which waits for a starting process instead of reloading a waiting page.
func fetch(ctx context.Context, t target) error {
	u := newUser(t)
	defer u.close()
	_, err := u.get(ctx, "", http.Header{})
	return err
}

func writeData(dir string, megabytes int) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	f, err := os.Create(filepath.Join(dir, "data.bin"))
	if err != nil {
		return err
	}
	_, err = io.CopyN(f, rand.Reader, int64(megabytes)*1e6)
	return errors.Join(err, f.Close())
}

type start struct {
	took      time.Duration
	megabytes float64
}

// measureStarts returns the medians of three starts.
func measureStarts(ctx context.Context, s *site, t target, name string) (start, error) {
	var took []time.Duration
	var added []float64
	for range 3 {
		before, beforeErr := freeMegabytes(s.dir)
		began := time.Now()
		err := fetch(ctx, t)
		took = append(took, time.Since(began))
		after, afterErr := freeMegabytes(s.dir)
		added = append(added, max(before-after, 0))
		// The engine removes the copy after the process has ended.
		if err = errors.Join(beforeErr, err, afterErr, s.awaitProcesses(ctx, name, 0), cadence.Sleep(ctx, time.Second/2)); err != nil {
			return start{}, err
		}
	}
	return start{report.Median(took), report.Median(added)}, nil
}

// freeMegabytes asks the file system, because the sizes of files do not show which blocks they share.
func freeMegabytes(dir string) (float64, error) {
	var fs unix.Statfs_t
	err := unix.Statfs(dir, &fs)
	return float64(fs.Bfree) * float64(fs.Bsize) / 1e6, err
}

// idle measures the CPU time of the agent and the engine while 45 processes have no users.
func (b *bench) idle(ctx context.Context, s *site) error {
	const apps, each, settle, period = 9, 5, 5 * time.Second, 20 * time.Second
	if _, err := s.direct(ctx, b.shiny); err != nil {
		return err
	}
	for i := range apps {
		if _, err := s.deploy(ctx, b.shiny, "idle"+strconv.Itoa(i), fmt.Sprintf("keep: %d\n", each)); err != nil {
			return err
		}
	}
	if err := s.awaitProcesses(ctx, "idle", apps*each); err != nil {
		return err
	}
	// The last processes are still starting until the apps have become quiet.
	err := cluster.Until(ctx, within, "the apps are idle", func(ctx context.Context) error {
		used, err := percentOfCore(ctx, time.Second, s.processes("idle"))
		if err == nil && used[0] > 25 {
			err = fmt.Errorf("they use %.0f %% of a core", used[0])
		}
		return err
	})
	if err = errors.Join(err, cadence.Sleep(ctx, settle)); err != nil {
		return err
	}
	used, err := percentOfCore(ctx, period, s.cluster.PIDs(), append(s.supervisors("idle"), s.engine.PID()),
		s.processes("idle"), []int{s.directs[0].PID()})
	if err != nil {
		return err
	}
	row := func(name string, percent float64) []string { return []string{name, fmt.Sprintf("%.2f", percent)} }
	b.table([]string{"idle: 45 processes", "% of a core"}, row("the agent", used[0]), row("the engine and its supervisors", used[1]),
		row("each process behind usher", used[2]/(apps*each)), row("a process run directly", used[3]))
	b.goals = append(b.goals, report.Goal{
		Name: "idle: CPU time with 45 processes", Value: used[0] + used[1], Limit: 2, Unit: " %", Note: "of a core, without the apps",
	})
	return nil
}

// percentOfCore returns the CPU time that each group of processes uses during the next period.
func percentOfCore(ctx context.Context, period time.Duration, groups ...[]int) ([]float64, error) {
	used := make([]float64, len(groups))
	add := func(sign float64) error {
		for i, pids := range groups {
			d, err := cluster.CPUTime(ctx, pids...)
			if err != nil {
				return err
			}
			used[i] += sign * 100 * d.Seconds() / period.Seconds()
		}
		return nil
	}
	err := errors.Join(add(-1), cadence.Sleep(ctx, period), add(1))
	return used, err
}
