package main

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// said builds go test -json output. Each input line has a test name (- for the package), an action and a text.
func said(t *testing.T, pkg, lines string) string {
	t.Helper()
	var b strings.Builder
	for line := range strings.SplitSeq(strings.TrimSpace(lines), "\n") {
		part := strings.SplitN(strings.TrimSpace(line)+"  ", " ", 3)
		e := event{Action: part[1], Package: pkg, Test: strings.TrimPrefix(part[0], "-")}
		if strings.HasSuffix(e.Action, "output") {
			e.Output = strings.TrimRight(part[2], " ") + "\n"
		}
		testkit.OK(t, json.NewEncoder(&b).Encode(e))
	}
	return b.String()
}

func TestTallyReportsSkipsFailuresAndTotals(t *testing.T) {
	plain := said(t, "a", `
		TestPass output === RUN   TestPass
		TestPass output of no use
		TestPass output --- PASS: TestPass (0.00s)
		TestPass pass
		TestLong output     a_test.go:1: takes long
		TestLong output --- SKIP: TestLong (0.00s)
		TestLong skip
		TestTool/one output     a_test.go:2: there is no tool
		TestTool/one skip
		TestTool pass
		TestHand output     a_test.go:3: by hand: go test -long
		TestHand skip
		TestSlow output     a_test.go:4: runs with USHER_TESTS=slow: a million tokens
		TestSlow skip
		- output PASS
		- output ok a 0.1s
		- pass`)
	detector := said(t, "a", `
		TestPass pass
		TestLong pass
		TestTool/one output     a_test.go:2: there is no tool
		TestTool/one skip
		TestTool pass
		- output ok a 0.2s
		- pass`)
	failure := said(t, "b", `
		TestPass output of no use
		TestPass pass
		TestFail output     b_test.go:1: wrong
		TestFail output --- FAIL: TestFail (0.00s)
		TestFail fail
		- output FAIL b 0.1s
		- fail`)
	unbuilt := said(t, "c", "- build-output c.go:1: undefined: x\n- output FAIL c [build failed]\n- fail")
	crash := said(t, "d", `
		TestPass pass
		TestRuns output SIGSEGV: segmentation violation
		TestRuns output PC=0x1 m=1 sigcode=1
		TestRuns fail
		- output FAIL d 0.1s
		- fail`)
	for _, tt := range []struct {
		name, want string
		runs       []string
		broken     []string
		err        error
	}{
		{"one run", "ok a 0.1s\nSKIPPED: a TestLong: a_test.go:1: takes long\nSKIPPED: a TestTool/one: a_test.go:2: there is no tool\n2 passed, 0 failed\n",
			[]string{plain}, nil, nil},
		{"two runs", "ok a 0.1s\nok a 0.2s\nSKIPPED: a TestTool/one: a_test.go:2: there is no tool\n3 passed, 0 failed\n",
			[]string{plain, detector}, nil, nil},
		{"failures", "    b_test.go:1: wrong\n--- FAIL: TestFail (0.00s)\nFAIL b 0.1s\nc.go:1: undefined: x\nFAIL c [build failed]\nFAILED: b TestFail: b_test.go:1: wrong\nFAILED: c\n1 passed, 2 failed\n",
			[]string{failure, unbuilt}, nil, errFailed},
		{"the detector breaks", "SIGSEGV: segmentation violation\nPC=0x1 m=1 sigcode=1\nFAIL d 0.1s\n0 passed, 0 failed\n",
			[]string{crash}, []string{"d"}, errNoTests},
		{"a timeout", "panic: test timed out\nrunning tests:\nFAILED: f\n1 passed, 1 failed\n",
			[]string{said(t, "f", "TestPass pass\nTestPass output panic: test timed out\nTestPass output running tests:\n- fail")}, nil, errFailed},
		{"no test matches", "0 passed, 0 failed\n", []string{said(t, "e", "- output ok e 0.1s [no tests to run]\n- pass")}, nil, errNoTests},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var out strings.Builder
			sum := newTally(&out)
			sum.forgives = true
			for _, r := range tt.runs {
				testkit.OK(t, sum.read(strings.NewReader(r)))
			}
			err := sum.report()
			if diff := cmp.Diff(tt.want, out.String()); diff != "" || !errors.Is(err, tt.err) {
				t.Errorf("report() = %v, want %v; output (-want +got):\n%s", err, tt.err, diff)
			}
			if diff := cmp.Diff(tt.broken, sum.broken); diff != "" {
				t.Errorf("packages to repeat (-want +got):\n%s", diff)
			}
		})
	}
}

// A race detector crash is tolerated only if no test failed, and only a limited number of times.
func TestDetectorCrashIsToldApartFromTestFailure(t *testing.T) {
	for output, want := range map[string]bool{
		"SIGSEGV: segmentation violation\nPC=0x1\n":                           true,
		"x\nThreadSanitizer: CHECK failed: sanitizer_stackdepot.cpp\n":        true,
		"panic: runtime error: invalid memory address\n[signal SIGSEGV: segm": false,
		"--- FAIL: TestX (0.00s)\nSIGSEGV: segmentation violation\n":          false,
		"WARNING: DATA RACE\nSIGSEGV: segmentation violation\n":               false,
		"FAIL a [build failed]\n":                                             false,
	} {
		if got := detectorBroke(output); got != want {
			t.Errorf("detectorBroke(%q) = %t, want %t", output, got, want)
		}
	}
	sum := newTally(new(strings.Builder)) // as in the last try, which tolerates no crash
	crash := said(t, "d", "TestRuns output SIGSEGV: segmentation violation\nTestRuns fail\n- fail")
	if err := sum.read(strings.NewReader(crash)); err != nil || len(sum.failed) != 1 {
		t.Errorf("read(a crash in the last try) = %v with failures %v, want one failure", err, sum.failed)
	}
}
