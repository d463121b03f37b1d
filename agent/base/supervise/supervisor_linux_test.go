package supervise

import (
	"bytes"
	"fmt"
	"os/exec"
	"runtime"
	"strings"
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
