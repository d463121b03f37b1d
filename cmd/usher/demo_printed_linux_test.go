package main

import (
	"bufio"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/demo"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
)

// goRunDemo is a demo started the way go run starts one: from an executable in a work directory, by a parent that does not forward
// signals.
type goRunDemo struct {
	*demoProcess
	executable string
	home       string
	doors      []string
	printed    []string // the indented lines of its output: commands and addresses
}

// startGoRunDemo returns when the demo is ready. Its temporary directory is shared and is named by a relative
// path, and its home directory needs quoting.
func startGoRunDemo(t *testing.T, stub string) *goRunDemo {
	t.Helper()
	d := &goRunDemo{demoProcess: newDemoProcess(t), home: filepath.Join(t.TempDir(), "Ada's $home")}
	d.executable = filepath.Join(t.TempDir(), "go-build1", "b001", "exe", "usher")
	self, err := os.Executable()
	testkit.OK(t,
		errors.Join(err, os.MkdirAll(filepath.Dir(d.executable), 0o700), demo.CopyProgram(self, d.executable), os.Chmod(d.temp, 0o777)))
	d.parent = exec.Command("sh", "-c", `trap : INT; "$0" demo; exit`, d.executable)
	d.parent.Env = d.env(stub, "TMPDIR=.")
	d.parent.Dir, d.parent.Stderr = d.temp, &d.errs
	platform.OwnGroup(d.parent)
	out, err := d.parent.StdoutPipe()
	testkit.OK(t, errors.Join(err, d.parent.Start()))
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if line, ok := strings.CutPrefix(lines.Text(), "  "); ok {
			d.printed = append(d.printed, line)
		}
		if strings.HasPrefix(lines.Text(), "node-") {
			d.doors = append(d.doors, strings.Fields(lines.Text())[1])
		}
		if strings.HasPrefix(lines.Text(), "Ctrl-C") {
			return d
		}
	}
	t.Fatalf("the demo ended with %v: %s", d.parent.Wait(), d.errs.String())
	return nil
}

// env returns the environment of a second terminal, which does not share the demo's TMPDIR. demoProcess finds its processes by searching
// their environment for "TMPDIR=...", which the variable OF_TMPDIR also matches.
func (d *goRunDemo) env(stub string, more ...string) []string {
	return append([]string{stubEnv + "=" + stub, "STUB_NODES=3", "HOME=" + d.home, "OF_TMPDIR=" + d.temp}, more...)
}

// lines returns the printed lines that contain text. The test fails if there are none.
func (d *goRunDemo) lines(t *testing.T, text string) []string {
	t.Helper()
	found := slices.DeleteFunc(slices.Clone(d.printed), func(line string) bool { return !strings.Contains(line, text) })
	if len(found) == 0 {
		t.Fatalf("no line with %q was printed: %q", text, d.printed)
	}
	return found
}

func (d *goRunDemo) nothingLeft(t *testing.T) {
	t.Helper()
	d.demoProcess.nothingLeft(t)
	if left, err := os.ReadDir(filepath.Join(d.home, ".cache")); err != nil || len(left) > 0 {
		t.Errorf("the cache directory has %v (%v), want it empty", left, err)
	}
}

// Every printed command works in a second terminal that has another directory and TMPDIR and no usher on its PATH,
// even after the executable that go run built is gone.
func TestDemoCommandsWorkAsPrinted(t *testing.T) {
	testtier.E2E(t, "runs agents as processes")
	d := startGoRunDemo(t, "patient")
	testkit.OK(t, os.Remove(d.executable))
	path := t.TempDir()
	terminal := func(lines ...string) *exec.Cmd {
		cmd := exec.Command("sh", "-ec", strings.Join(append(d.lines(t, "demo env"), lines...), "\n"))
		cmd.Dir, cmd.Env = path, d.env("patient", "PATH="+path, "TMPDIR="+path)
		return cmd
	}
	run := func(lines ...string) string {
		t.Helper()
		out, err := terminal(lines...).CombinedOutput()
		if err != nil {
			t.Fatalf("running %q: %v, want success\n%s", lines, err, out)
		}
		return string(out)
	}
	// Run each printed command, except those that kill and restart nodes.
	for _, line := range d.printed {
		if !strings.HasPrefix(line, "http://") && !strings.HasPrefix(line, "kill ") && !strings.Contains(line, " agent ") {
			run(line)
		}
	}
	run(`printf 'city\nOslo\n' | usher file put - documents/cities.csv`)
	for _, door := range d.doors {
		address := door + "/doc/cities"
		await(t, address+" shows the saved file", func() bool {
			return strings.Contains(newDemoBrowser(t).ask(http.MethodGet, address).text, "Oslo")
		})
	}

	// The commands use the demo's program, even if another usher is on the PATH.
	commandtest.PutFile(t, filepath.Join(path, "usher"), "#!/bin/sh\necho an older usher; exit 1\n", 0o700)
	if out := run("usher version"); strings.Contains(out, "older") {
		t.Errorf("usher version printed %q, want the demo's program instead of the one on PATH", out)
	}

	// Kill a node and restart it, with the printed commands.
	killLine := d.lines(t, "kill ")[0]
	run(killLine)
	await(t, "the killed node has ended", func() bool {
		_, err := os.Stat("/proc/" + strings.TrimPrefix(killLine, "kill -9 "))
		return err != nil
	})
	again := terminal(d.lines(t, " agent ")[0])
	log, err := again.StderrPipe()
	testkit.OK(t, errors.Join(err, again.Start()))
	var logged strings.Builder
	for lines := bufio.NewScanner(log); !strings.Contains(logged.String(), "agent started"); logged.WriteString(lines.Text() + "\n") {
		if !lines.Scan() {
			t.Fatalf("the restarted node ended with %v:\n%s", again.Wait(), logged.String())
		}
	}
	restarted := make(chan error, 1)
	go func() {
		_, _ = io.Copy(io.Discard, log)
		restarted <- again.Wait()
	}()
	await(t, "the restarted node serves the document", func() bool {
		return strings.Contains(newDemoBrowser(t).ask(http.MethodGet, d.doors[2]+"/doc/cities").text, "Oslo")
	})

	// Ctrl-C ends the demo and the restarted node.
	testkit.OK(t, syscall.Kill(-d.parent.Process.Pid, syscall.SIGINT))
	if err := errors.Join(d.parent.Wait(), <-restarted); err != nil {
		t.Errorf("after Ctrl-C the demo ended with %v, want exit 0\n%s", err, d.errs.String())
	}
	d.nothingLeft(t)
}

func TestDemoEndsWhenGoRunEnds(t *testing.T) {
	testtier.E2E(t, "runs the demo and its agents as processes")
	// Under nohup, the demo would inherit that SIGHUP is ignored. A signal handler prevents that, because it is not inherited.
	if signal.Ignored(syscall.SIGHUP) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
		defer signal.Ignore(syscall.SIGHUP)
	}
	for name, end := range map[string]func(parent int) error{
		"go run is killed":    func(parent int) error { return syscall.Kill(parent, syscall.SIGKILL) },
		"the terminal closes": func(parent int) error { return syscall.Kill(-parent, syscall.SIGHUP) },
	} {
		t.Run(name, func(t *testing.T) {
			d := startGoRunDemo(t, "agent")
			testkit.OK(t, end(d.parent.Process.Pid))
			d.nothingLeft(t)
			_ = d.parent.Wait() // fails, because the process was killed
		})
	}
}
