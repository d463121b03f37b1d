//go:build unix

// Package e2e tests usher with real browsers and SQLite, and tests scripts/test.sh itself. Each subfolder holds a test with other programs.
package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// The test runs a copy of test.sh in a tree whose scripts are stubs.
func TestStepRunnerReportsPassesSkipsAndFailures(t *testing.T) {
	testtier.E2E(t, "it needs bash")
	script, err := os.ReadFile(filepath.Join("..", "test.sh"))
	testkit.OK(t, err)
	dir := filepath.Join(t.TempDir(), "scripts")
	for name, text := range map[string]string{
		"test.sh":                 string(script),
		"e2e/proxies/run.sh":      "#!/bin/sh\n",
		"e2e/applications/run.sh": "#!/bin/sh\necho 'SKIPPED: no browser'\n",
		"lab.sh":                  "#!/bin/sh\n[ \"$1\" != rolling ]\n", // only the step's first command fails
	} {
		path := filepath.Join(dir, name)
		testkit.OK(t, os.MkdirAll(filepath.Dir(path), 0o750))
		testkit.OK(t, os.WriteFile(path, []byte(text), 0o700))
	}
	for _, c := range []struct {
		name string
		args []string
		code int
		want string
	}{
		{"a step passes", []string{"--strict", "proxies"}, 0, `\nok +proxies `},
		{"a script skips", []string{"applications"}, 0, `\nskipped +applications .*\n +skipped: no browser\n`},
		{"a requirement is missing", []string{"mutants"}, 0, `\nskipped +mutants .*\n +skipped: .* needs a Git checkout\n`},
		{"a skip fails if strict", []string{"applications", "--strict"}, 1, `\nFAILED +applications .*\n +skipped: no browser\n`},
		{"a failure does not stop the run", []string{"lab", "proxies"}, 1, `\nFAILED +lab .*\nok +proxies `},
		{"an unknown step runs nothing", []string{"proxies", "proxy"}, 2, `^test.sh: there is no step proxy\n`},
		{"no step", nil, 2, `go test \./\.\.\.`},
	} {
		t.Run(c.name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), filepath.Join(dir, "test.sh"), c.args...)
			out, _ := cmd.CombinedOutput()
			if code := cmd.ProcessState.ExitCode(); code != c.code || !regexp.MustCompile(c.want).Match(out) {
				t.Errorf("test.sh %q = exit code %d, want %d and a match of %q in:\n%s", c.args, code, c.code, c.want, out)
			}
		})
	}
}
