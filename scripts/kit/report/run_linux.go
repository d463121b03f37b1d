package report

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/shirou/gopsutil/v4/cpu"
	"github.com/shirou/gopsutil/v4/host"
	"github.com/shirou/gopsutil/v4/load"
	"golang.org/x/sys/unix"
)

// ErrUsage is wrapped by every error in the command line.
var ErrUsage = errors.New("the command line is wrong")

// Run holds the common options and the output of one benchmark or trial.
type Run struct {
	Name     string
	Binary   string // the path of usher
	Tree     string // the source version of Binary
	Output   Output
	Progress io.Writer

	out   io.Writer
	where string // description of the machine
	began time.Time
}

// Parse parses the command line and starts a Run. own registers additional flags. Help is written to progress.
func Parse(ctx context.Context, name string, args []string, out, progress io.Writer, own func(*flag.FlagSet)) (*Run, error) {
	r := &Run{Name: name, Progress: progress, out: out, began: time.Now()}
	flags := flag.NewFlagSet(name, flag.ContinueOnError)
	flags.SetOutput(progress)
	flags.StringVar(&r.Binary, "binary", "", "the usher binary")
	flags.StringVar(&r.Tree, "tree", "of unknown origin", "what the binary was made from, for the report")
	flags.BoolVar(&r.Output.Markdown, "markdown", false, "print Markdown")
	own(flags)
	err := flags.Parse(args)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return nil, err
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrUsage, err)
	case flags.NArg() > 0:
		return nil, fmt.Errorf("%w: unexpected arguments after the flags", ErrUsage)
	}
	r.where, err = Machine(ctx)
	return r, err
}

// Say prints a progress line.
func (r *Run) Say(format string, args ...any) { fmt.Fprintf(r.Progress, format+"\n", args...) }

// Finish prints the report: machine, version and time, followed by the facts, tables and goals. It returns ErrMissed if a goal was
// missed.
func (r *Run) Finish(facts []string, tables []Table, goals ...Goal) error {
	of := fmt.Sprintf("usher %s, begun %s, took %s", r.Tree, r.began.Format("2006-01-02 15:04 MST"), time.Since(r.began).Round(time.Second))
	if len(goals) > 0 {
		tables = append(tables, GoalTable(goals))
	}
	fmt.Fprintln(r.out)
	if err := r.Output.Write(r.out, append([]string{r.where, of}, facts...), tables); err != nil {
		return err
	}
	return Judge(goals)
}

// Numbers parses a list such as 3,5. Each number must be between least and most.
func Numbers(list string, least, most int) ([]int, error) {
	var out []int
	for text := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < least || n > most {
			return nil, fmt.Errorf("%w: %q: give numbers from %d to %d, with commas between", ErrUsage, list, least, most)
		}
		out = append(out, n)
	}
	return out, nil
}

// Milliseconds converts d for goals and tables.
func Milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// Code prints err and returns the exit code: 0 for success, 2 for a usage error, and 1 otherwise.
func Code(progress io.Writer, name string, err error) int {
	if err == nil || errors.Is(err, flag.ErrHelp) {
		return 0
	}
	fmt.Fprintf(progress, "%s: %v\n", name, err)
	if errors.Is(err, ErrUsage) {
		fmt.Fprintf(progress, "next: see %s.sh --help\n", name)
		return 2
	}
	return 1
}

// Machine describes the hardware, the software and the current load, for a report.
func Machine(ctx context.Context) (string, error) {
	model := runtime.GOARCH
	if info, err := cpu.InfoWithContext(ctx); err == nil && len(info) > 0 && info[0].ModelName != "" {
		model = info[0].ModelName
	}
	kernel, err := host.KernelVersionWithContext(ctx)
	if err != nil {
		return "", fmt.Errorf("read the kernel's version: %w", err)
	}
	before, err := load.AvgWithContext(ctx)
	if err != nil {
		return "", fmt.Errorf("read the load: %w", err)
	}
	return fmt.Sprintf("%s, %s, %d cores, %s %s, %s, load before %.1f", time.Now().Format("2006-01-02 15:04 MST"),
		model, runtime.NumCPU(), runtime.GOOS, kernel, runtime.Version(), before.Load1), nil
}

// Directory creates a temporary directory. It fails on an in-memory file system, where commit times would be meaningless.
func Directory(pattern string) (string, error) {
	dir, err := os.MkdirTemp("", pattern)
	if err != nil {
		return "", fmt.Errorf("make a directory: %w", err)
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return "", errors.Join(fmt.Errorf("inspect the file system of %s: %w", dir, err), os.Remove(dir))
	}
	if fs.Type == unix.TMPFS_MAGIC || fs.Type == unix.RAMFS_MAGIC {
		return "", errors.Join(fmt.Errorf("%s is kept in memory: name a directory on a disk in TMPDIR", filepath.Dir(dir)), os.Remove(dir))
	}
	return dir, nil
}

// DiskSyncs measures how many sequential 4 KiB appends, each followed by fdatasync, a file in dir allows per second.
func DiskSyncs(ctx context.Context, dir string, d time.Duration) (rate float64, err error) {
	f, err := os.CreateTemp(dir, "sync-")
	if err != nil {
		return 0, fmt.Errorf("make a file: %w", err)
	}
	defer func() { err = errors.Join(err, f.Close(), os.Remove(f.Name())) }()
	block := make([]byte, 4<<10)
	began, n := time.Now(), 0
	for ; time.Since(began) < d && ctx.Err() == nil; n++ {
		if _, err := f.Write(block); err != nil {
			return 0, fmt.Errorf("append: %w", err)
		}
		if err := unix.Fdatasync(int(f.Fd())); err != nil {
			return 0, fmt.Errorf("fdatasync: %w", err)
		}
	}
	return float64(n) / time.Since(began).Seconds(), ctx.Err()
}
