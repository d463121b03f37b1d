package supervise

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/sandbox"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestParentPIDIsReadDespiteOddProcessNames(t *testing.T) {
	for stat, want := range map[string]int{"12 (sh) S 7 12 12": 7, "12 (a) S 9 (b) R 7 12": 7, "": 0, "12 (sh) S": 0} {
		if got := parentIn(stat); got != want {
			t.Errorf("parentIn(%q) = %d, want %d", stat, got, want)
		}
	}
}

func TestProgramDoesNotInheritTheCapabilityForLowPorts(t *testing.T) {
	runtime.LockOSThread() // Never unlocked, so that the thread ends with the test, and its capabilities with it.
	header, caps := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
	testkit.OK(t, unix.Capget(&header, &caps[0]))
	caps[0].Inheritable |= 1<<unix.CAP_NET_BIND_SERVICE | 1<<unix.CAP_KILL
	_ = unix.Capset(&header, &caps[0]) // If this fails, so does the next call.
	for _, c := range []uintptr{unix.CAP_NET_BIND_SERVICE, unix.CAP_KILL} {
		if err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, c, 0, 0); err != nil {
			t.Skipf("cannot raise an ambient capability: %v", err)
		}
	}
	var out bytes.Buffer
	cmd := exec.Command("/bin/sh", "-c", "grep CapAmb /proc/self/status")
	testkit.OK(t, Run(t.Context(), cmd, &out, Options{Grace: time.Minute, Linger: time.Minute, Started: func(int) {}}))
	if want := fmt.Sprintf("CapAmb:\t%016x\n", 1<<unix.CAP_KILL); out.String() != want {
		t.Errorf("the program has %q, want %q: only the other capability", out.String(), want)
	}
}

func TestVariablesOfAConfinedProgramAffectNothingBeforeIt(t *testing.T) {
	abi, err := sandbox.Version()
	if err != nil {
		t.Skip(err)
	}

	// This variable makes each Go program print lines before its own code runs, as LD_PRELOAD would in one that is linked dynamically.
	const variable = "GODEBUG=inittrace=1"
	cmd := exec.Command("/bin/sh", "-c", "env; cat /proc/$PPID/cmdline")
	cmd.Env = []string{"PATH=/usr/bin:/bin", "PASSWORD=old", "PASSWORD=two\nlines", variable}
	var out bytes.Buffer
	rules := &sandbox.Rules{ABI: abi, Read: []string{"/"}}
	testkit.OK(t, Run(t.Context(), cmd, &out, Options{Grace: time.Minute, Linger: time.Minute, Started: func(int) {}, Sandbox: rules}))

	env, arguments, _ := strings.Cut(out.String(), supervisorName)
	isComplete := strings.Contains(env, variable+"\n") && strings.Contains(env, "PASSWORD=two\nlines\n")
	if !isComplete || strings.Contains(env, "init ") || strings.Contains(env, "USHER_") {
		t.Errorf("the output is %.500q, want only the program's variables", env)
	}
	if arguments == "" || strings.Contains(arguments, "PASSWORD") {
		t.Errorf("the supervisor's arguments are %q, want them without the variables", arguments)
	}
}

// onOutput calls a function for each write.
type onOutput func()

func (f onOutput) Write(b []byte) (int, error) {
	f()
	return len(b), nil
}

func TestTreeListsTheOpenFilesOfDescendantsWhileTheProgramRuns(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	testkit.OK(t, err)
	ledger := filepath.Join(dir, "ledger")

	var tree Tree
	var open []string
	started := make(chan struct{})
	ctx, stop := context.WithCancel(t.Context())
	look := onOutput(sync.OnceFunc(func() {
		<-started
		open = tree.OpenFiles()
		stop()
	}))

	cmd := exec.Command("/bin/sh", "-c", `(exec 3>>"$0"; echo open; sleep 60) & wait`, ledger)
	_ = Run(ctx, cmd, look, Options{Grace: time.Minute, Tree: &tree, Started: func(int) { close(started) }}) // It is canceled.
	if !slices.Contains(open, ledger) || tree.OpenFiles() != nil {
		t.Errorf("the open files were %q, and are %q afterward; want %s only during the run", open, tree.OpenFiles(), ledger)
	}
}
