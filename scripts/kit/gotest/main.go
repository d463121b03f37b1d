// Command gotest runs go test and reports the tests that were skipped or failed.
//
//	gotest [-run REGEXP] [-skip REGEXP] [-race | -shake N] [PACKAGE...]
//
// A skipped test is printed as SKIPPED with its reason, unless it belongs to a tier that was not selected (see
// agent/base/testtier) or is only run manually, which it states with t.Skip("by hand: ...").
//
// With -race the tests run under the race detector, and a package is repeated if the detector itself crashes. Skipped
// tests are not reported then, because the run without the detector accounts for them.
//
// With -shake each test runs N times, with a runtime that keeps changing the order of goroutines. A test that fails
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
	"strconv"
	"strings"
)

func main() {
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, os.Args[1:], os.Stdout)
	cancel()
	switch {
	case err == nil, errors.Is(err, flag.ErrHelp):
	case errors.Is(err, errFailed): // the failures have been printed
		os.Exit(1)
	default:
		fmt.Fprintln(os.Stderr, "gotest: "+err.Error())
		os.Exit(1)
	}
}

var (
	errFailed  = errors.New("tests failed")
	errNoTests = errors.New("no test ran: check the pattern, the packages and USHER_TESTS")
)

// detectorTries is the maximum number of runs of a package in which the race detector itself crashes.
const detectorTries = 3

func run(ctx context.Context, args []string, out io.Writer) error {
	flags := flag.NewFlagSet("gotest", flag.ContinueOnError)
	race := flags.Bool("race", false, "run under the race detector")
	only := flags.String("run", "", "only the tests that match")
	except := flags.String("skip", "", "leave out the tests that match, without reporting them")
	shakes := flags.Int("shake", 0, "run each test this many times with randomized goroutine scheduling")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if *race && *shakes > 0 {
		return errors.New("use either -race or -shake, not both")
	}
	packages := flags.Args()
	if len(packages) == 0 {
		packages = []string{"./..."}
	}
	var how []string
	if *only != "" {
		how = append(how, "-run", *only)
	}
	if *except != "" {
		how = append(how, "-skip", *except)
	}
	if *shakes > 0 {
		dir, err := os.MkdirTemp("", "gotest")
		if err != nil {
			return fmt.Errorf("create the overlay directory: %w", err)
		}
		defer os.RemoveAll(dir)
		overlay, err := writeOverlay(ctx, dir)
		if err != nil {
			return err
		}
		// Use one processor, because only then does a goroutine that yields wait until all others have run.
		how = append(how, "-overlay", overlay, "-cpu=1", "-count", strconv.Itoa(*shakes))
	}
	t := newTally(out)
	var err error
	if *race {
		err = t.testUnderRace(ctx, how, packages)
	} else {
		err = t.test(ctx, "CGO_ENABLED=0", how, packages)
	}
	if err != nil {
		return err
	}
	return t.report()
}

// testUnderRace runs the packages under the race detector, and repeats those in which the detector crashed.
func (t *tally) testUnderRace(ctx context.Context, how, packages []string) error {
	// The tests run on one processor because of golang/go#78156: expired timers of a synctest bubble share one context of
	// the detector, which crashes if two processors use it. The detector finds races by the order of events, so it does
	// not need them to happen at the same time.
	how = append(how, "-race", "-cpu=1")
	for try := 1; len(packages) > 0; try++ {
		t.forgives = try < detectorTries
		if err := t.test(ctx, "CGO_ENABLED=1", how, packages); err != nil {
			return err
		}
		if packages = t.broken; len(packages) > 0 {
			fmt.Fprintln(t.out, "The race detector crashed. Repeating", strings.Join(packages, " "))
		}
	}
	clear(t.skipped)
	return nil
}

// test runs the packages once. Test failures are recorded in the tally, not returned as an error.
func (t *tally) test(ctx context.Context, env string, how, packages []string) error {
	t.broken = nil
	// -count=1 turns off the test cache, which logs every file that a test opens. That log has 2 GB for the slow tier of agent/library.
	args := append([]string{"test", "-json", "-vet=off", "-timeout=2h", "-count=1"}, how...)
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
		return fmt.Errorf("read the output of go test: %w", readErr)
	case errors.As(err, &exit) && len(t.failed)+len(t.broken) > 0: // the tally explains the exit code
		return nil
	case err != nil:
		return fmt.Errorf("go test: %w", err)
	}
	return nil
}
