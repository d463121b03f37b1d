//go:build unix

package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestInitIntoAClosedPipe runs the real main in a child process, because only a write to its own standard output raises SIGPIPE.
func TestInitIntoAClosedPipe(t *testing.T) {
	const dirVariable = "TEST_INIT_INTO_PIPE"
	if dir := os.Getenv(dirVariable); dir != "" {
		os.Args = []string{"usher", "init", "--output", "json", "--data-dir", dir, "--name", "n1", "--bind", "127.0.0.1:14747", "--advertise", "127.0.0.1"}
		main()
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	_ = r.Close()
	dir := filepath.Join(t.TempDir(), "data")
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env, cmd.Stdout, cmd.Stderr = append(envWithoutUsher(os.Environ()), dirVariable+"="+dir), w, &stderr
	if err := cmd.Run(); cmd.ProcessState.ExitCode() != exitFailed || !strings.Contains(stderr.String(), "no cluster was created") {
		t.Errorf("%v: %s", err, &stderr)
	}
	if _, err := os.Stat(filepath.Join(dir, "node.crt")); err == nil {
		t.Error("a cluster remains whose recovery key was never shown")
	}
}
