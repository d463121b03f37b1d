package main

import (
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

// devTerminal is one development agent, with everything that it has printed.
type devTerminal struct {
	t      *testing.T
	cmd    *exec.Cmd
	screen string // a file
}

func (k *demoProcess) startDev(t *testing.T, args ...string) *devTerminal {
	t.Helper()
	screen, err := os.Create(filepath.Join(t.TempDir(), "screen"))
	testkit.OK(t, err)
	defer screen.Close()
	d := &devTerminal{t: t, cmd: k.command(t, "real", append([]string{"agent", "--dev"}, args...)...), screen: screen.Name()}
	d.cmd.Stdout, d.cmd.Stderr = screen, screen
	testkit.OK(t, d.cmd.Start())
	t.Cleanup(func() {
		if text, _ := os.ReadFile(d.screen); t.Failed() {
			t.Logf("process %d printed:\n%s", d.cmd.Process.Pid, text)
		}
	})
	return d
}

// shows waits for text that matches the pattern, and returns its last group.
func (d *devTerminal) shows(pattern string) string {
	d.t.Helper()
	var match []string
	re := regexp.MustCompile(pattern)
	await(d.t, "the agent prints "+pattern, func() bool {
		text, _ := os.ReadFile(d.screen)
		match = re.FindStringSubmatch(string(text))
		return match != nil
	})
	return match[len(match)-1]
}

func (d *devTerminal) name() string { return d.shows(`agent (\S+) is ready`) }
func (d *devTerminal) door() string { return d.shows(`door +(http\S+)\n`) }

func (d *devTerminal) kill() {
	testkit.OK(d.t, d.cmd.Process.Kill())
	_ = d.cmd.Wait() // fails, because the process was killed
}

func interrupt(t *testing.T, all ...*devTerminal) {
	t.Helper()
	for _, d := range all {
		testkit.OK(t, d.cmd.Process.Signal(os.Interrupt))
	}
	for _, d := range all {
		testkit.OK(t, d.cmd.Wait())
	}
}

func TestDevAgentsJoinReplaceEachOtherAndCleanUp(t *testing.T) {
	testtier.E2E(t, "runs agents as processes")
	realDir := filepath.Join(t.TempDir(), "real")
	t.Setenv("USHER_DATA_DIR", realDir)
	k := newDemoProcess(t)
	first := k.startDev(t)
	variable := first.shows(`export USHER_ADDRESS=(\S+)\n`)
	second, third := k.startDev(t, "--join", "127.0.0.1"), k.startDev(t, "--join", "localhost")
	second.shows("is ready")
	third.shows("is ready")
	f := newFixture(t)
	f.DevDir = command.DevDir(filepath.Join(k.temp, filepath.Base(string(systemHost(nil).DevDir))))
	hasVoters := func(count string) {
		t.Helper()
		await(t, count+" voters are reachable", func() bool {
			_, out, _ := f.Do("status")
			return strings.Contains(out, count+" reachable")
		})
	}
	if _, out, _ := f.Do("--address", variable, "status"); !strings.Contains(out, "of 3 reachable") {
		t.Fatalf("with three ready agents, the status is\n%s\nwant three voters", out)
	}

	// Successors restore a lost quorum, with either command.
	first.kill()
	third.shows(`dev-[23] is the elected central node`)
	hasVoters("2 of 3")
	if _, _, stderr := f.Do("--address", variable, "status"); !strings.Contains(stderr, "set USHER_ADDRESS to") {
		t.Errorf("a command for the killed agent printed %s, want the address of a survivor", stderr)
	}
	second.kill()
	for _, dead := range []**devTerminal{&first, &second} {
		successor := k.startDev(t, (*dead).cmd.Args[3:]...)
		if got, want := successor.name()+" "+successor.door(), (*dead).name()+" "+(*dead).door(); got != want {
			t.Errorf("the agent that was started after a kill is %s, want %s", got, want)
		}
		*dead = successor
	}
	hasVoters("3 of 3")

	// The place of a node that was removed while it was dead is used for a new node.
	third.kill()
	first.shows(third.name() + " has failed")
	if code, _, stderr := f.Do("node", "remove", third.name(), "--yes"); code != 0 {
		t.Fatalf("node remove: exit %d, %s; want success", code, stderr)
	}
	third = k.startDev(t)
	hasVoters("3 of 3")

	// An agent that leaves takes the dead one with it, so the last keeps a quorum.
	first.kill()
	interrupt(t, second)
	hasVoters("1 of 1")
	await(t, "the last agent serves the documents", func() bool {
		return strings.Contains(newDemoBrowser(t).ask(http.MethodGet, third.door()).text, "20000")
	})

	// After all were killed, a new cluster begins. Its agents can be stopped at the same moment.
	third.kill()
	first, second = k.startDev(t), k.startDev(t)
	first.shows("is ready")
	second.shows("is ready")
	hasVoters("2 of 2")
	interrupt(t, first, second)
	k.nothingLeft(t)
	if _, err := os.Stat(realDir); err == nil {
		t.Error("an agent created USHER_DATA_DIR, want it untouched")
	}
}

func TestSIGHUPRemovesADevAgentThatLogsToAFile(t *testing.T) {
	testtier.E2E(t, "runs an agent as a process")
	if signal.Ignored(syscall.SIGHUP) { // The agent would inherit that from nohup, but it does not inherit a handler.
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
		defer signal.Ignore(syscall.SIGHUP)
	}
	k := newDemoProcess(t)
	d := k.startDev(t)
	d.shows("is ready")

	testkit.OK(t, d.cmd.Process.Signal(syscall.SIGHUP))
	testkit.OK(t, d.cmd.Wait())
	k.nothingLeft(t)
}
