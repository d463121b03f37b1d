//go:build unix

package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/demo"
)

// TestInitIntoAClosedPipeCreatesNoCluster runs the real main in a child process, because only a write to its own standard output raises
// SIGPIPE.
func TestInitIntoAClosedPipeCreatesNoCluster(t *testing.T) {
	const dirVariable = "TEST_INIT_INTO_PIPE"
	if dir := os.Getenv(dirVariable); dir != "" {
		os.Args = []string{
			"usher", "init", "--output", "json", "--data-dir", dir, "--name", "n1", "--bind",
			"127.0.0.1:14747", "--advertise", "127.0.0.1",
		}
		main()
	}
	r, w, err := os.Pipe()
	testkit.OK(t, err)
	defer w.Close()
	_ = r.Close()
	dir := filepath.Join(t.TempDir(), "data")
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env, cmd.Stdout, cmd.Stderr = append(demo.EnvWithoutUsher(os.Environ()), dirVariable+"="+dir), w, &stderr
	if err := cmd.Run(); cmd.ProcessState.ExitCode() != command.ExitFailed || !strings.Contains(stderr.String(), "no cluster was created") {
		t.Errorf("init ended with %v, %s; want a failure that says no cluster was created", err, &stderr)
	}
	if _, err := os.Stat(filepath.Join(dir, "node.crt")); err == nil {
		t.Error("a cluster remains whose recovery key was never shown")
	}
}

// If the installed configuration is unreadable, commands must not fall back to another node.
func TestUnreadableInstalledConfigurationFailsAndSuggestsSudo(t *testing.T) {
	if os.Geteuid() == 0 { // root can read any file, so repeat the test as an unprivileged user
		runAsNobody(t)
		return
	}
	f := newFixture(t)
	f.installed(t, "")
	testkit.OK(t, os.Chmod(f.DefaultConfig, 0))
	code, _, err := f.Do("init")
	if code != command.ExitDenied || !strings.Contains(err, "next: run the command with sudo") || f.machine.cfg.DataDir != "" {
		t.Errorf("init: exit %d, %s; want a denial that suggests sudo", code, err)
	}
}

// runAsNobody reruns the current test in a child process without root privileges.
func runAsNobody(t *testing.T) {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("root may read everything: run it as another user")
	}
	const nobody = 65534
	// /proc/self/exe works even though other users cannot enter the directory of the test binary.
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), "TMPDIR=/tmp") // root's temporary directory may be inaccessible too
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	if messages, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(messages), "--- PASS: "+t.Name()) {
		t.Errorf("the test as another user ended with %v, want it to pass\n%s", err, messages)
	}
}
