package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// event is a line of go test -json: see go doc test2json.
type event struct {
	Action  string
	Package string
	Test    string // empty for package-level events
	Output  string
}

// tally holds each test's result over all runs. Its maps are keyed by package and test name.
type tally struct {
	out      io.Writer
	forgives bool // if set, a package whose race detector crashed goes to broken instead of failed

	passed  map[string]bool
	failed  map[string]string // the value is the first message of what may be a long report
	skipped map[string]string // the value is the reason
	broken  []string          // packages to repeat

	open map[string]*attempt // packages whose tests are still running
}

// attempt collects the results of one run of a package. The test name "" stands for the package itself.
type attempt struct {
	said  []event           // the output, without the "===" progress lines
	ended map[string]string // how each test has ended
	first map[string]string // each test's first message
	last  map[string]string // each test's last line so far
}

func newTally(out io.Writer) *tally {
	return &tally{
		out: out, passed: map[string]bool{}, failed: map[string]string{}, skipped: map[string]string{}, open: map[string]*attempt{},
	}
}

func (t *tally) read(r io.Reader) error {
	for dec := json.NewDecoder(r); ; {
		var e event
		if err := dec.Decode(&e); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		t.take(e)
	}
}

func (t *tally) take(e event) {
	a := t.open[e.Package]
	if a == nil {
		a = &attempt{ended: map[string]string{}, first: map[string]string{}, last: map[string]string{}}
		t.open[e.Package] = a
	}
	switch e.Action {
	case "build-output":
		fmt.Fprint(t.out, e.Output)
	case "output":
		a.keep(e)
	case "pass", "fail", "skip":
		if e.Test != "" {
			if a.ended[e.Test] != "fail" { // keep a failure from an earlier repetition
				a.ended[e.Test] = e.Action
			}
			return
		}
		delete(t.open, e.Package)
		t.end(e, a)
	}
}

func (a *attempt) keep(e event) {
	if strings.HasPrefix(e.Output, "=== ") {
		return
	}
	a.said = append(a.said, e)
	if text := strings.TrimSpace(e.Output); text != "" && !strings.HasPrefix(text, "--- ") {
		a.last[e.Test] = text
		if a.first[e.Test] == "" && message.MatchString(text) {
			a.first[e.Test] = text
		}
	}
}

// message matches the file and line prefix of a test's log message.
var message = regexp.MustCompile(`^\S+\.go:\d+: `)

// output returns all output except that of passed tests.
func (a *attempt) output() string {
	var b strings.Builder
	panicked := false
	for _, e := range a.said {
		// go test attributes a panic to the test that wrote last. After a timeout, that may be a parallel test that has passed.
		if panicked = panicked || strings.HasPrefix(e.Output, "panic: "); panicked || a.ended[e.Test] != "pass" {
			b.WriteString(e.Output)
		}
	}
	return b.String()
}

// end records the results of a package that has finished.
func (t *tally) end(e event, a *attempt) {
	if e.Action == "fail" {
		fmt.Fprint(t.out, a.output())
		if t.forgives && detectorBroke(a.output()) {
			t.broken = append(t.broken, e.Package)
			return
		}
		// No test failed, so the package did not build or ended early. Record the package itself as failed.
		if !slices.Contains(slices.Collect(maps.Values(a.ended)), "fail") {
			t.failed[e.Package] = ""
		}
	} else if len(a.ended) > 0 {
		fmt.Fprintln(t.out, a.last[""]) // the package's "ok" line
	}
	for test, how := range a.ended {
		key := e.Package + " " + test
		switch how {
		case "pass":
			t.passed[key] = true
		case "fail":
			t.failed[key] = a.first[test]
		case "skip":
			t.skipped[key] = a.last[test]
		}
	}
}

// detectorBroke reports whether output shows a crash of the race detector itself, rather than a test failure or a panic. The crash
// is a Go bug with tests in fake time, which testdata/detector reproduces. Once that test passes, this workaround can be removed.
func detectorBroke(output string) bool {
	crash := regexp.MustCompile(`(?m)^SIGSEGV: segmentation violation|^ThreadSanitizer: CHECK failed`)
	failure := regexp.MustCompile(`(?m)--- FAIL|DATA RACE|^panic:`)
	return crash.MatchString(output) && !failure.MatchString(output)
}

// intendedSkip matches the reasons for skipping a test that do not mean that the machine lacks something.
var intendedSkip = regexp.MustCompile(`: (by hand: |runs with USHER_TESTS=)`)

// report prints the skipped and the failed tests, and the totals as its last line. It is an error if no test ran and
// none was reported as skipped: a pattern that matches nothing after a rename must not pass.
func (t *tally) report() error {
	skips := 0
	for _, key := range slices.Sorted(maps.Keys(t.skipped)) {
		_, failed := t.failed[key]
		if why := t.skipped[key]; !t.passed[key] && !failed && !intendedSkip.MatchString(why) {
			skips++
			fmt.Fprintf(t.out, "SKIPPED: %s: %s\n", key, why)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(t.failed)) {
		fmt.Fprintf(t.out, "FAILED: %s\n", strings.TrimSuffix(key+": "+t.failed[key], ": "))
		delete(t.passed, key) // it may have passed in another run
	}
	fmt.Fprintf(t.out, "%d passed, %d failed\n", len(t.passed), len(t.failed))
	if len(t.failed) > 0 {
		return errFailed
	}
	if len(t.passed)+skips == 0 {
		return errNoTests
	}
	return nil
}
