package run

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/scheduler"
)

// escapes are ways in which a child leaves the program's process group. Each runs the script in $child.
var escapes = map[string]string{
	"its own group":               `timeout 1000 sh -c "$child" &`,
	"its own session":             `setsid sh -c "$child" &`,
	"an orphan":                   `(setsid sh -c "$child" &);`,
	"a daemon without any traces": `(cd / && env -i "$(command -v setsid)" /bin/sh -c "$child" </dev/null >/dev/null 2>&1 &);`,
}

// escaping returns a program whose child escapes and holds a pipe. The program goes on with rest once the child runs.
func escaping(t *testing.T, escape, child, rest string) (Program, heldPipe) {
	for _, tool := range []string{"timeout", "setsid"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip(err)
		}
	}
	held, ready := newHeldPipe(t), t.TempDir()+"/ready"
	testkit.OK(t, syscall.Mkfifo(ready, 0o600))
	child += `; echo held >&3; echo >&4; exec sleep 1000`
	return sh(`exec 3>"$1" 4<>"$2"; child=$3; `+escape+` read line <&4; `+rest, held.path, ready, child), held
}

func TestChildrenOutsideProcessGroupEndWithRun(t *testing.T) {
	for name, escape := range escapes {
		for _, tt := range []struct {
			when, child, rest string
			grace             time.Duration
			want              error
		}{
			{"asked to end", ":", "echo ready; sleep 1000", time.Hour, errCancelled},
			{"killed", `trap "" TERM`, "echo ready; sleep 1000", time.Millisecond, errCancelled},
			{"left behind", `trap "" TERM`, "exit 0", time.Millisecond, nil},
		} {
			t.Run(name+", "+tt.when, func(t *testing.T) {
				t.Parallel()
				p, held := escaping(t, escape, tt.child, tt.rest)
				ctx, cancel := context.WithCancelCause(t.Context())
				defer failIfHung(t)()
				out := &watched{line: "ready\n", seen: func() { cancel(errCancelled) }}
				if err := Exec(ctx, p, nil, out, supervise.Options{Grace: tt.grace}); !errors.Is(err, tt.want) {
					t.Errorf("Exec = %v, want %v", err, tt.want)
				}
				held.check(t)
			})
		}
	}
}

// The end of a run does not affect the agent's other children, or other runs of the same program.
func TestEndOfRunSparesOtherProcesses(t *testing.T) {
	other := exec.Command("/bin/cat")
	var echoed bytes.Buffer
	other.Stdout = &echoed
	in, err := other.StdinPipe()
	testkit.OK(t, errors.Join(err, other.Start()))
	defer failIfHung(t)()
	ctx, cancel := context.WithCancelCause(t.Context())
	first, held := escaping(t, escapes["an orphan"], ":", "echo ready; sleep 1000")
	second, _ := escaping(t, escapes["an orphan"], ":", "exit 0")
	out := &watched{line: "ready\n", seen: func() {
		defer cancel(errCancelled)
		if err := Exec(t.Context(), second, nil, io.Discard, supervise.Options{Grace: time.Millisecond}); err != nil {
			t.Error(err)
		}
	}}
	if err := Exec(ctx, first, nil, out, supervise.Options{Grace: time.Hour}); !errors.Is(err, errCancelled) {
		t.Errorf("the first run = %v, want it to last until it is canceled", err)
	}
	held.check(t)
	io.WriteString(in, "alive")
	in.Close()
	if err := other.Wait(); err != nil || echoed.String() != "alive" {
		t.Errorf("another child of the agent ended with %v and printed %q, want success and alive", err, &echoed)
	}
}

// Users of Nomad and Rundeck report programs that outlive a killed agent, and then overlap with the next attempt. The test
// binary stands in for the agent.
func TestProgramsEndWithAKilledAgent(t *testing.T) {
	const variable = "USHER_TEST_PROGRAM"
	if argv := os.Getenv(variable); argv != "" {
		Exec(t.Context(), Program{Name: "p", Argv: strings.Split(argv, "\n")}, nil, os.Stdout, supervise.Options{})
		return
	}
	p, held := escaping(t, escapes["an orphan"], `trap "" TERM`, "echo ready; sleep 1000")
	agent := exec.Command(os.Args[0], "-test.run=^TestProgramsEndWithAKilledAgent$")
	agent.Env = append(os.Environ(), variable+"="+strings.Join(p.Argv, "\n"))
	out, err := agent.StdoutPipe()
	testkit.OK(t, errors.Join(err, agent.Start()))
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "ready\n" {
		t.Errorf("the program printed %q, error %v, want ready", line, err)
	}
	agent.Process.Kill()
	agent.Wait()
	held.check(t)
}

// Scripts clean up with kill 0, and some signal their parent. Neither ends the supervisor.
func TestSupervisorSurvivesTheProgramsSignals(t *testing.T) {
	checkError(t, Exec(t.Context(), sh(`trap "" TERM; kill 0; kill $PPID; kill -HUP $PPID; exit 3`), nil, io.Discard, supervise.Options{}),
		"program p: exit status 3", false)
}

// With ProtectProc=invisible, /proc hides the processes that cannot be traced, such as ssh-agent. The test runs itself in namespaces
// with such a /proc, and uses a process of another user as the hidden process.
func TestProcessesHiddenInProcEndWithRun(t *testing.T) {
	const variable = "USHER_TEST_HIDDEN"
	if os.Getenv(variable) == "" {
		hidden := func(argv ...string) *exec.Cmd {
			const script = `mount -t proc -o hidepid=2,gid=65533 proc /proc && exec setpriv --bounding-set -sys_ptrace "$@"`
			return exec.Command("unshare", append([]string{"--mount", "--pid", "--fork", "sh", "-c", script, "sh"}, argv...)...)
		}
		if out, err := hidden("setpriv", "--reuid", "65534", "true").CombinedOutput(); err != nil {
			t.Skipf("cannot mount /proc: %v: %s", err, out)
		}
		if out, err := hidden("env", variable+"=1", os.Args[0], "-test.run=^TestProcessesHiddenInProcEndWithRun$").CombinedOutput(); err != nil {
			t.Errorf("the test in its namespaces failed with %v, want success: %s", err, out)
		}
		return
	}
	var out bytes.Buffer
	err := Exec(t.Context(), sh(`setpriv --reuid 65534 sh -c 'sleep 1000 >/dev/null 2>&1 & echo $!'`), nil, &out, supervise.Options{})
	pid, _ := strconv.Atoi(strings.TrimSpace(out.String()))
	if err != nil || pid <= 0 || !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
		t.Errorf("process %q still exists or Exec failed (%v), want it killed", &out, err)
	}
}

func TestProgramsDoNotInheritOOMProtection(t *testing.T) {
	const own = "/proc/self/oom_score_adj"
	before, err := os.ReadFile(own)
	testkit.OK(t, err)
	t.Cleanup(func() {
		if err := os.WriteFile(own, before, 0o600); err != nil {
			t.Error(err)
		}
	})
	for agents, want := range map[string]string{"-500": "0", "300": "300"} {
		t.Run(agents, func(t *testing.T) {
			if err := os.WriteFile(own, []byte(agents), 0o600); err != nil {
				t.Skip("by hand: it takes the right to protect a process (CAP_SYS_RESOURCE):", err)
			}
			// The script polls, because its oom_score_adj is reset only just after it has started.
			var out bytes.Buffer
			defer failIfHung(t)()
			const script = `until [ "$(cat /proc/$$/oom_score_adj)" -ge 0 ]; do sleep 0.01; done; cat /proc/$$/oom_score_adj`
			err := Exec(t.Context(), sh(script), nil, &out, supervise.Options{})
			if got := strings.TrimSpace(out.String()); err != nil || got != want {
				t.Errorf("the agent's oom_score_adj is %s: the program's = %s, want %s (%v)", agents, got, want, err)
			}
		})
	}
}

func TestRunNamesTheBackgroundProcessesThatItKills(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	testkit.OK(t, err)
	file := dir + "/half.csv"
	for script, killed := range map[string]bool{
		`exec 3>"$1"; sleep 1000 >/dev/null 2>&1 & until [ "$(cat /proc/$!/comm)" = sleep ]; do :; done`: true,
		`exec 3>"$1"; sleep 0 & wait`: false,
	} {
		r, out := &Runner{programs: []Program{sh(script, file)}}, new(bytes.Buffer)
		o := r.program(t.Context(), scheduler.Job{Program: "p", Timeout: time.Hour}, out)
		if o.Err != nil || slices.Contains(o.LeftOpen, file) != killed || strings.Contains(out.String(), "killed: sleep") != killed {
			t.Errorf("%s ends with %+v and prints %q; want a success that names the process and its file: %t", script, o, out, killed)
		}
	}
}

// The context never ends here, as in an agent that hangs.
func TestSupervisorKillsAProgramAtItsLastDeadline(t *testing.T) {
	defer failIfHung(t)()
	p, held := escaping(t, escapes["an orphan"], `trap "" TERM`, "echo ready; sleep 1000")
	lease := new(supervise.Deadline)
	lease.Set(time.Now().Add(time.Hour))
	out := &watched{line: "ready\n", seen: func() { lease.Set(time.Now()) }}
	o := supervise.Options{Grace: time.Millisecond, Deadline: lease}
	checkError(t, Exec(t.Context(), p, nil, out, o), "program p: signal: killed", false)
	held.check(t)
	lease.Set(time.Now().Add(-time.Second))
	checkError(t, Exec(t.Context(), sh("exit 0"), nil, io.Discard, o), "program p: its deadline passed before it could start", false)
}
