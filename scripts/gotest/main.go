// Command gotest runs the tests of all Go packages and counts them.
//
//	gotest [-short] [-run REGEXP] [-race [-but PATTERN] | -shake N] [PACKAGE...]
//
// With -race they run twice: as users get the program, and then under the race detector, where some
// skip themselves (agent/testtier). A test that no run has done is printed as SKIPPED, with its reason;
// but one that is for people alone says so, and is not: t.Skip("by hand: ...").
//
// With -shake each test runs N times, with a runtime that keeps changing the order of goroutines. What fails
// by chance once in hundreds of runs then fails once in a few.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"strings"
)

func main() {
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, os.Args[1:], os.Stdout)
	cancel()
	switch {
	case err == nil, errors.Is(err, flag.ErrHelp):
	case errors.Is(err, errFailed): // all is said
		os.Exit(1)
	default:
		fmt.Fprintln(os.Stderr, "gotest: "+err.Error())
		os.Exit(1)
	}
}

var errFailed = errors.New("tests failed")

// detectorTries is how often a package is run while the race detector itself breaks.
const detectorTries = 3

func run(ctx context.Context, args []string, out io.Writer) error {
	flags := flag.NewFlagSet("gotest", flag.ContinueOnError)
	short := flags.Bool("short", false, "leave out what takes long")
	race := flags.Bool("race", false, "once more, under the race detector")
	but := flags.String("but", "", "packages that are left out under the race detector")
	only := flags.String("run", "", "only the tests that match")
	shakes := flags.Int("shake", 0, "so many times, with goroutines in ever other orders")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if *race && *shakes > 0 {
		return errors.New("say -race or -shake, not both")
	}
	packages := flags.Args()
	if len(packages) == 0 {
		packages = []string{"./..."}
	}
	var how []string
	if *short {
		how = append(how, "-short")
	}
	if *only != "" {
		how = append(how, "-run", *only)
	}
	if *shakes > 0 {
		dir, err := os.MkdirTemp("", "gotest")
		if err != nil {
			return fmt.Errorf("make room for the overlay: %w", err)
		}
		defer os.RemoveAll(dir)
		overlay, err := writeOverlay(ctx, dir)
		if err != nil {
			return err
		}
		// On one processor, a goroutine that yields stays behind all others.
		how = append(how, "-overlay", overlay, "-cpu=1", "-count", strconv.Itoa(*shakes))
	}
	t := newTally(out)
	if err := t.test(ctx, "CGO_ENABLED=0", how, packages); err != nil {
		return err
	}
	if *race && len(t.failed) == 0 {
		fmt.Fprintln(out, "under the race detector:")
		// On one processor: timers of a synctest bubble that have expired when they are set run where they were set, all with one
		// context of the detector, which breaks when two processors use it (golang/go#78156). It finds races by their order, not by chance.
		how = append(how, "-race", "-cpu=1")
		var err error
		if packages, err = listBut(ctx, packages, *but); err != nil {
			return err
		}
		for try := 1; len(packages) > 0; try++ {
			t.forgives = try < detectorTries
			if err := t.test(ctx, "CGO_ENABLED=1", how, packages); err != nil {
				return err
			}
			if packages = t.broken; len(packages) > 0 {
				fmt.Fprintln(out, "AGAIN, the race detector broke:", strings.Join(packages, " "))
			}
		}
	}
	return t.report()
}

// listBut are the packages without those of a pattern; "" leaves all.
func listBut(ctx context.Context, packages []string, but string) ([]string, error) {
	if but == "" {
		return packages, nil
	}
	all, err := exec.CommandContext(ctx, "go", append([]string{"list"}, packages...)...).Output()
	if err != nil {
		return nil, fmt.Errorf("list packages: %w", err)
	}
	out, err := exec.CommandContext(ctx, "go", "list", but).Output()
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", but, err)
	}
	left := strings.Fields(string(out))
	return slices.DeleteFunc(strings.Fields(string(all)), func(p string) bool { return slices.Contains(left, p) }), nil
}

// test runs packages once. That tests failed is no error: the tally has it.
func (t *tally) test(ctx context.Context, env string, how, packages []string) error {
	t.broken = nil
	args := append([]string{"test", "-json", "-vet=off", "-timeout=30m"}, how...)
	cmd := exec.CommandContext(ctx, "go", append(args, packages...)...)
	cmd.Env = append(os.Environ(), env)
	cmd.Stderr = os.Stderr
	said, err := cmd.StdoutPipe()
	if err != nil {
		return fmt.Errorf("run go test: %w", err)
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("run go test: %w", err)
	}
	readErr := t.read(said)
	err = cmd.Wait()
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil:
		return errors.New("interrupted")
	case readErr != nil:
		return fmt.Errorf("read what go test says: %w", readErr)
	case errors.As(err, &exit) && len(t.failed)+len(t.broken) > 0:
		return nil
	case err != nil:
		return fmt.Errorf("go test: %w", err)
	}
	return nil
}
