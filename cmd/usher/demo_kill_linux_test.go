package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/demo"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
)

// These tests run the real program and kill it at chosen moments. They need Linux, which lists every process with its environment.

// demoProcess is a demo whose processes all have TMPDIR=temp.
type demoProcess struct {
	temp   string
	parent *exec.Cmd
	out    io.Reader
	errs   bytes.Buffer
}

// newDemoProcess creates the temporary directory for a demo, but starts nothing. When the test ends, any of the demo's processes that
// still run are killed.
func newDemoProcess(t *testing.T) *demoProcess {
	t.Helper()
	k := &demoProcess{temp: commandtest.ShortTempDir(t)}
	t.Cleanup(func() {
		for _, pid := range k.processes(t) {
			_ = kill(pid)
		}
	})
	return k
}

func startDemoProcess(t *testing.T, stub string, args ...string) *demoProcess {
	t.Helper()
	k := newDemoProcess(t)
	var err error
	k.parent = k.command(t, stub, append([]string{"demo", "--output", "json"}, args...)...)
	k.parent.Stderr = &k.errs
	k.out, err = k.parent.StdoutPipe()
	testkit.OK(t, err)
	testkit.OK(t, k.parent.Start())
	return k
}

func (k *demoProcess) command(t *testing.T, stub string, args ...string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	testkit.OK(t, err)
	cmd := exec.Command(self, args...)
	cmd.Env = append(os.Environ(), stubEnv+"="+stub, "STUB_NODES=3", "TMPDIR="+k.temp)
	platform.OwnGroup(cmd)
	return cmd
}

// processes returns the IDs of the demo's running processes. The parent is included until it has been waited for.
func (k *demoProcess) processes(t *testing.T) []int {
	t.Helper()
	all, err := filepath.Glob("/proc/[0-9]*/environ")
	testkit.OK(t, err)
	var pids []int
	for _, path := range all {
		env, err := os.ReadFile(path) // fails if the process belongs to another user or has exited
		if err == nil && bytes.Contains(env, []byte("TMPDIR="+k.temp+"\x00")) {
			pid := 0
			_, _ = fmt.Sscanf(path, "/proc/%d/environ", &pid)
			pids = append(pids, pid)
		}
	}
	return pids
}

// find returns the ID of the process whose command line contains all the words, or 0 if there is none.
func (k *demoProcess) find(t *testing.T, words ...string) int {
	t.Helper()
next:
	for _, pid := range k.processes(t) {
		line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // the process may have exited
		for _, w := range words {
			if !bytes.Contains(line, []byte(w)) {
				continue next
			}
		}
		return pid
	}
	return 0
}

// exists reports whether the demo has created a file with that name.
func (k *demoProcess) exists(t *testing.T, name string) bool {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(k.temp, demo.DirPrefix+"*", name))
	testkit.OK(t, err)
	return len(found) > 0
}

// await polls until the condition holds.
func await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	deadline, look := time.After(hangDeadline), time.NewTicker(time.Millisecond)
	defer look.Stop()
	for !holds() {
		select {
		case <-look.C:
		case <-deadline:
			t.Fatalf("timed out after %s waiting until %s", hangDeadline, what)
		}
	}
}

// nothingLeft waits until every process has ended, and checks that no file is left.
func (k *demoProcess) nothingLeft(t *testing.T) {
	t.Helper()
	await(t, "every process has ended", func() bool { return len(k.processes(t)) == 0 })
	left, err := os.ReadDir(k.temp)
	testkit.OK(t, err)
	for _, e := range left {
		t.Errorf("the demo left %s, want no files", e.Name())
		_ = filepath.WalkDir(filepath.Join(k.temp, e.Name()), func(path string, _ os.DirEntry, _ error) error {
			t.Log(path)
			return nil
		})
	}
}

func TestDemoKilledAtAnyMomentLeavesNothingBehind(t *testing.T) {
	testtier.E2E(t, "runs ten clusters of agents as processes")
	moments := map[string]func(*testing.T, *demoProcess) bool{
		"its directory is there": func(t *testing.T, k *demoProcess) bool { return k.exists(t, "") },
		"its supervisor runs":    func(t *testing.T, k *demoProcess) bool { return k.find(t, "keep") != 0 },
		"its state is there":     func(t *testing.T, k *demoProcess) bool { return k.exists(t, "demo.json") },
		"the cluster is made":    func(t *testing.T, k *demoProcess) bool { return k.exists(t, "node-1/node.crt") },
		"the first agent runs":   func(t *testing.T, k *demoProcess) bool { return k.find(t, "agent", "node-1") != 0 },
		"an agent has its log":   func(t *testing.T, k *demoProcess) bool { return k.exists(t, "node-1/raft") },
		"an agent starts":        func(t *testing.T, k *demoProcess) bool { return k.find(t, "agent", "node-2") != 0 },
		"an agent joins":         func(t *testing.T, k *demoProcess) bool { return k.exists(t, "node-2/node.key") },
		"an agent has joined":    func(t *testing.T, k *demoProcess) bool { return k.exists(t, "node-3/node.crt") },
		"it is ready": func(t *testing.T, k *demoProcess) bool {
			readReady(t, bufio.NewReader(k.out))
			return true
		},
	}
	for name, moment := range moments {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startDemoProcess(t, "real")
			await(t, name, func() bool { return moment(t, k) })
			testkit.OK(t, k.parent.Process.Kill())
			_ = k.parent.Wait() // fails, because the process was killed
			k.nothingLeft(t)
		})
	}
}

// An agent whose join address never responds retries forever, so only the OrphanGuard can stop it.
func TestKilledDemoStopsAnAgentThatCannotJoin(t *testing.T) {
	testtier.E2E(t, "runs agents as processes")
	k := startDemoProcess(t, "real")
	await(t, "an agent joins", func() bool { return k.exists(t, "node-2/node.key") })
	for _, pid := range []int{k.find(t, "agent", "node-1"), k.parent.Process.Pid} {
		if pid == 0 {
			t.Fatal("found no process for the first agent, want it to run")
		}
		testkit.OK(t, kill(pid))
	}
	_ = k.parent.Wait() // fails, because the process was killed
	k.nothingLeft(t)
}

// The demo has ended before its supervisor can print the startup reply, so the supervisor writes to a closed pipe. The supervisor must
// exit with an error and leave no files behind.
func TestSupervisorCleansUpIfItsOutputIsClosed(t *testing.T) {
	k := newDemoProcess(t)
	r, w, err := os.Pipe()
	testkit.OK(t, err)
	// Its standard input is already at EOF, so the supervisor takes the demo to have ended.
	supervisor := k.command(t, "real", "demo", "keep")
	supervisor.Stdout = w
	testkit.OK(t, errors.Join(r.Close(), supervisor.Start(), w.Close()))
	var exit *exec.ExitError
	if err := supervisor.Wait(); !errors.As(err, &exit) || exit.ExitCode() != command.ExitFailed {
		t.Errorf("the supervisor ended with %v, want exit 1", err)
	}
	k.nothingLeft(t)
}

// If the supervisor is killed, the demo reports that and ends. If both are killed, the
// agents clean up.
func TestDemoCleansUpIfItsSupervisorIsKilled(t *testing.T) {
	testtier.E2E(t, "runs the demo and its agents as processes")
	for name, both := range map[string]bool{"alone": false, "with the demo": true} {
		t.Run(name, func(t *testing.T) {
			k := startDemoProcess(t, "agent")
			readReady(t, bufio.NewReader(k.out))
			supervisor := k.find(t, "keep")
			if both { // freeze the demo process, so that it cannot clean up
				testkit.OK(t, k.parent.Process.Signal(syscall.SIGSTOP))
				await(t, "the demo stands still", func() bool { return stopped(k.parent.Process.Pid) })
			}
			testkit.OK(t, kill(supervisor))
			if both {
				await(t, "the agents end", func() bool { return k.find(t, "agent") == 0 })
				testkit.OK(t, k.parent.Process.Kill())
			}
			err := k.parent.Wait()
			var exit *exec.ExitError
			if !both &&
				(!errors.As(err, &exit) || exit.ExitCode() != command.ExitFailed ||
					!strings.Contains(k.errs.String(), "usher demo keep) was killed\nnext: ")) {
				t.Errorf("the demo ended with %v, %s; want a failure that names the killed supervisor", err, k.errs.String())
			}
			k.nothingLeft(t)
		})
	}
}

// stopped reports whether all threads of a process are stopped.
func stopped(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	return len(threads) > 0 && !slices.ContainsFunc(threads, func(path string) bool {
		stat, err := os.ReadFile(path)
		return err == nil && !bytes.Contains(stat, []byte(") T "))
	})
}

func TestConcurrentDemosDoNotDisturbEachOther(t *testing.T) {
	testtier.E2E(t, "runs five demos as processes")
	k := startDemoProcess(t, "agent")
	type one struct {
		cmd  *exec.Cmd
		out  io.Reader
		errs bytes.Buffer
	}
	var others []*one
	for range 4 {
		o := &one{cmd: k.command(t, "agent", "demo", "--output", "json")}
		o.cmd.Stderr = &o.errs
		out, err := o.cmd.StdoutPipe()
		testkit.OK(t, err)
		if o.out = out; o.cmd.Start() != nil {
			t.Fatal("starting another demo failed")
		}
		others = append(others, o)
	}
	others = append(others, &one{cmd: k.parent, out: k.out})
	stop, swept := make(chan struct{}), make(chan struct{})
	go func() { // remove dead demos continuously, far more often than real demos do
		defer close(swept)
		for {
			select {
			case <-stop:
				return
			default:
				demo.RemoveDeadDemos(k.temp)
			}
		}
	}()
	doors := map[string]bool{}
	for _, o := range others {
		line, err := bufio.NewReader(o.out).ReadString('\n')
		if err != nil {
			t.Errorf("a demo did not become ready: %s", o.errs.String()+k.errs.String())
			continue
		}
		doors[line[strings.Index(line, `"door"`):strings.Index(line, `"api"`)]] = true
	}
	close(stop)
	<-swept
	if len(doors) != len(others) {
		t.Errorf("the demos have %d different doors, want %d", len(doors), len(others))
	}
	for _, o := range others {
		_ = o.cmd.Process.Signal(os.Interrupt)
	}
	for _, o := range others {
		if err := o.cmd.Wait(); err != nil {
			t.Errorf("an interrupted demo ended with %v, %s; want exit 0", err, o.errs.String())
		}
	}
	k.nothingLeft(t)
}
