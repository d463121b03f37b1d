package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

func TestPatchHeaderNeedsBugPromiseAndTest(t *testing.T) {
	const diff = "\ndiff --git a/x b/x\n"
	for text, want := range map[string]mutant{
		"Bug: b: c\nPromise: p\nTest: agent/door TestToken\n" + diff + "Test: not ours\n": {bug: "b: c", promise: "p", pkg: "agent/door", test: "TestToken"},
		"Bug: b\nPromise: p\nTest: fsm TestX/one_case\n" + diff:                           {bug: "b", promise: "p", pkg: "fsm", test: "TestX/one_case"},
		"Promise: p\nTest: fsm TestX\n" + diff:                                            {},
		"Bug: b\nPromise: p\nTest: TestX\n" + diff:                                        {},
		"Bug: b\nPromise: p\nTest: fsm ExampleX\n" + diff:                                 {},
		"Bug: b\nPromise: p\nTest: fsm TestX\n":                                           {},
	} {
		if got, err := parseHead(text); got != want || (err == nil) != (want.test != "") {
			t.Errorf("parseHead(%q) = %+v, %v, want %+v", text, got, err, want)
		}
	}
}

// tinyCode and tinyTest make up a module with one function, which the patches break.
const (
	tinyCode = "package tiny\n\nfunc Add(a, b int) int {\n\treturn a + b\n}\n"
	tinyTest = `package tiny

import (
	"testing"
)

func TestAdd(t *testing.T) {
	if Add(2, 3) != 5 {
		t.Error("2 + 3")
	}
}

func TestWeak(t *testing.T) { Add(2, 3) }

func TestSick(t *testing.T) { t.Error("always") }
`
)

func tinyPatch(test, to string) string {
	return "Bug: b\nPromise: p\nTest: . " + test + "\n\ndiff --git a/tiny.go b/tiny.go\n--- a/tiny.go\n+++ b/tiny.go\n" +
		"@@ -1,5 +1,5 @@\n package tiny\n \n func Add(a, b int) int {\n-\treturn a + b\n+\t" + to + "\n }\n"
}

func TestEachKindOfMutantGetsItsVerdict(t *testing.T) {
	testtier.E2E(t, "it needs Git, and compiles a program several times")
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip(err)
	}
	dir := t.TempDir()
	for name, text := range map[string]string{
		"go.mod": "module tiny\n\ngo 1.27\n", "tiny.go": tinyCode, "tiny_test.go": tinyTest,
		"caught.patch":   tinyPatch("TestAdd", "return a - b"),
		"hangs.patch":    tinyPatch("TestAdd", "select {}"),
		"nobuild.patch":  tinyPatch("TestAdd", "return nothing"),
		"sick.patch":     tinyPatch("TestSick", "return a - b"),
		"stale.patch":    strings.Replace(tinyPatch("TestAdd", "return a - b"), "-\treturn a + b", "-\treturn b + a", 1),
		"survives.patch": tinyPatch("TestWeak", "return a - b"),
		"untested.patch": tinyPatch("TestGone", "return a - b"),
	} {
		testkit.OK(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	_, err := output(t.Context(), dir, "git", "init", "-q")
	testkit.OK(t, err)
	all, err := readMutants(dir, []string{"*"})
	testkit.OK(t, err)
	var out strings.Builder
	err = checkAll(t.Context(), &out, dir, all)
	if report := out.String(); err == nil || strings.Count(report, "\n") < 2 ||
		!strings.Contains(report, "stale") || !strings.Contains(report, "TestGone") || strings.Contains(report, "caught") {
		t.Errorf("checkAll() = %v, want an error that reports the stale patch and the missing test; output:\n%s", err, report)
	}
	work := t.TempDir()
	trial := &trial{tree: filepath.Join(work, "tree"), bin: filepath.Join(work, "bin"), sound: map[string]verdict{}}
	testkit.OK(t, copyTree(t.Context(), dir, trial.tree))
	want := map[string]verdict{
		"caught": caught, "hangs": hung, "nobuild": noBuild, "sick": unhealthy, "stale": noApply, "survives": survived, "untested": noTest,
	}
	for _, m := range all {
		// Only the mutant "hangs" gets a short timeout. Its test does not run again without the bug, because that result is cached from
		// the mutant "caught".
		trial.timeout = time.Minute
		if m.name == "hangs" {
			trial.timeout = 100 * time.Millisecond
		}
		if v, err := trial.try(t.Context(), m); v != want[m.name] || err != nil {
			t.Errorf("try(%s) = %s, %v, want %s\n%s", m.name, v, err, want[m.name], trial.words)
		}
		for _, root := range []string{dir, trial.tree} {
			if code, err := os.ReadFile(filepath.Join(root, "tiny.go")); err != nil || string(code) != tinyCode {
				t.Fatalf("after try(%s), tiny.go in %s is %q, %v, want the original", m.name, root, code, err)
			}
		}
	}
}
