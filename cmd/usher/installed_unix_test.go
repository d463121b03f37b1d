//go:build unix

package main

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
)

// If the installed configuration is unreadable, commands must not fall back to another node.
func TestInstalledConfigurationOfOthers(t *testing.T) {
	if os.Geteuid() == 0 { // root can read any file
		runAsNobody(t)
		return
	}
	f := newFixture(t)
	f.installed(t, "")
	if err := os.Chmod(f.defaultConfig, 0); err != nil {
		t.Fatal(err)
	}
	code, _, err := f.do("init")
	if code != exitDenied || !strings.Contains(err, "next: run the command with sudo") || f.machine.cfg.DataDir != "" {
		t.Errorf("exit %d: %s", code, err)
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
		t.Errorf("as another user: %v\n%s", err, messages)
	}
}
