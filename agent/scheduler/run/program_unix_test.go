//go:build unix

package run

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/scheduler"
)

func sh(script string, args ...string) Program {
	return Program{Name: "p", Argv: append([]string{"/bin/sh", "-c", script, "sh"}, args...)}
}

func TestExecReportsOutputAndExitStatus(t *testing.T) {
	tests := []struct {
		name      string
		program   Program
		want, out string
		permanent bool
	}{
		{"successfully", sh("echo a; echo b >&2"), "", "a\nb\n", false},
		{"with a code", sh("echo a; exit 3"), "program p: exit status 3", "a\n", false},
		{"by a signal", sh("kill -9 $$"), "program p: signal: killed", "", false},
		{"before it begins", Program{"p", []string{"/absent/x"}}, "program p: fork/exec /absent/x: no such file or directory", "", false},
		{"without a command", Program{Name: "p"}, "program p: it has no command", "", true},
		{"with nothing to read", sh("cat; pwd"), "", "/\n", false},
		{"with arguments as they are", sh(`echo "$@"`, "$HOME", "a;b"), "", "$HOME a;b\n", false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			var out bytes.Buffer
			err := Exec(t.Context(), tt.program, nil, &out, supervise.Options{})
			checkError(t, err, tt.want, tt.permanent)
			if got, want := outcomeOf(err).Unsent, tt.name == "before it begins" || tt.permanent; got != want {
				t.Errorf("the program counts as never started: %t, want %t", got, want)
			}
			if out.String() != tt.out {
				t.Errorf("printed %q, want %q", &out, tt.out)
			}
		})
	}
}

func TestProgramDoesNotInheritAgentsEnvironment(t *testing.T) {
	t.Setenv("HOME", "/home/ada")
	t.Setenv("USHER_JOIN_TOKEN", "geheim")
	env, err := exec.LookPath("env")
	if err != nil {
		t.Skip(err)
	}
	var out bytes.Buffer
	given := map[string]string{"USHER_TASK": "a b", "TZ": "Asia/Tokyo"}
	testkit.OK(t, Exec(t.Context(), Program{"p", []string{env}}, given, &out, supervise.Options{}))
	got := strings.Split(strings.TrimSpace(out.String()), "\n")
	slices.Sort(got)
	want := []string{
		"HOME=/home/ada", "LANG=C.UTF-8", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "TZ=Asia/Tokyo", "USHER_TASK=a b",
	}
	if account, err := user.Current(); err == nil {
		want = slices.Sorted(slices.Values(append(want, "LOGNAME="+account.Username, "USER="+account.Username)))
	}
	if !slices.Equal(got, want) {
		t.Errorf("environment = %q\nwant %q", got, want)
	}
	checkError(t, Exec(t.Context(), sh(""), map[string]string{"A=B": ""}, io.Discard, supervise.Options{}),
		`program p: environment variable "A=B" has an invalid name or value`, true)
}

// hangLimit is how long a test waits for something that must happen. The programs of these tests sleep much longer.
const hangLimit = 2 * time.Minute

// failIfHung fails the test unless the returned function is called within hangLimit.
func failIfHung(t *testing.T) (stop func() bool) {
	return time.AfterFunc(hangLimit, func() { t.Error("the run still waits for a process, want it abandoned or killed") }).Stop
}

// heldPipe is a named pipe that reveals whether any process still has it open for writing. Unlike a process ID, the pipe is
// released as soon as the process is killed, even before it is reaped.
type heldPipe struct {
	path string
	f    *os.File
}

func newHeldPipe(t *testing.T) heldPipe {
	path := filepath.Join(t.TempDir(), "held")
	testkit.OK(t, syscall.Mkfifo(path, 0o600))
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	testkit.OK(t, err)
	t.Cleanup(func() { f.Close() })
	return heldPipe{path, f}
}

// check fails the test unless a process opened the pipe, wrote a line and has exited.
func (p heldPipe) check(t *testing.T) {
	t.Helper()
	p.f.SetReadDeadline(time.Now().Add(hangLimit))
	if b, err := io.ReadAll(p.f); err != nil || string(b) != "held\n" {
		t.Errorf("read the child's pipe = %q, %v, want its line and then EOF, because the child has exited", b, err)
	}
}

// A grandchild that holds the output pipe neither blocks the run nor outlives it.
func TestChildrenAreKilledWhenProgramExits(t *testing.T) {
	held := newHeldPipe(t)
	var out bytes.Buffer
	defer failIfHung(t)()
	const script = `exec 3>"$1"; echo held >&3; (sh -c 'trap "" TERM HUP; sleep 1000; :' & ) ; echo done`
	err := Exec(t.Context(), sh(script, held.path), nil, &out, supervise.Options{Grace: time.Millisecond})
	if err != nil || out.String() != "done\n" {
		t.Errorf("Exec = %v with output %q, want success and done", err, &out)
	}
	held.check(t)
}

// watched is a buffer that signals when a line has arrived.
type watched struct {
	mu   sync.Mutex
	text []byte
	line string
	seen func()
}

func (w *watched) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.text = append(w.text, p...)
	if w.seen != nil && bytes.Contains(w.text, []byte(w.line)) {
		w.seen()
		w.seen = nil
	}
	return 0, errors.New("a writer that fails does not matter")
}

var errCancelled = errors.New("it was cancelled")

// A process group receives SIGTERM, and is killed if it has not exited by the end of the grace period.
func TestCanceledProgramIsTerminatedThenKilled(t *testing.T) {
	tests := []struct { // scripts print "ready" once they will start no more processes that could miss the signal
		name   string
		grace  time.Duration
		script string
		out    string
	}{
		{"at once", time.Hour, `echo ready; sleep 1000`, "ready\n"},
		{"with a last word", time.Hour, `trap 'echo bye; exit 0' TERM; sh -c 'echo ready; exec sleep 1000' & wait`, "ready\nbye\n"},
		{"the child last", time.Hour, `sh -c 'exec 2>/dev/null; trap "sleep 0.2; echo bye; exit" TERM; echo ready; while :; do sleep 0.1; done' & wait`, "ready\nbye\n"},
		{"by force", 100 * time.Millisecond, `trap '' TERM; echo ready; sleep 1000; sleep 1000`, "ready\n"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			held := newHeldPipe(t)
			ctx, cancel := context.WithCancelCause(t.Context())
			out := &watched{line: "ready\n", seen: func() { cancel(errCancelled) }}
			defer failIfHung(t)()
			err := Exec(ctx, sh(`exec 3>"$1"; echo held >&3; `+tt.script, held.path), nil, out, supervise.Options{Grace: tt.grace})
			checkError(t, err, "program p: it was cancelled", false)
			if !errors.Is(err, errCancelled) || string(out.text) != tt.out {
				t.Errorf("Exec = %v with output %q, want the cancellation and %q", err, out.text, tt.out)
			}
			held.check(t)
		})
	}
}

func TestProgramIsNotStartedIfContextIsCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := Exec(ctx, Program{"p", []string{"/absent/x"}}, nil, io.Discard, supervise.Options{}); !errors.Is(err, context.Canceled) {
		t.Errorf("Exec = %v, want context.Canceled", err)
	}
}

type counter struct{ bytes, largest int }

func (c *counter) Write(p []byte) (int, error) {
	c.bytes += len(p)
	c.largest = max(c.largest, len(p))
	return len(p), nil
}

func TestLargeOutputIsStreamedInSmallPieces(t *testing.T) {
	size := testtier.Size(10<<20, 100<<20)
	var c counter
	testkit.OK(t, Exec(t.Context(), sh(`head -c "$1" /dev/zero`, strconv.Itoa(size)), nil, &c, supervise.Options{}))
	if c.bytes != size || c.largest > 1<<20 {
		t.Errorf("Exec wrote %d bytes, up to %d at a time, want %d, at most 1 MiB at a time", c.bytes, c.largest, size)
	}
}

// The script sends its output through a child process, which prints only after the script has ended. A child that timestamps each line
// on a busy machine behaves like this.
func TestOutputPipedThroughChildProcessIsKept(t *testing.T) {
	const script = `mkfifo "$1/f"; (text=$(cat <"$1/f"); sleep 0.05; echo "stamp $text") &
		exec >"$1/f" 2>&1; echo "ERROR: login refused"; exit 1`
	var out bytes.Buffer
	defer failIfHung(t)()
	patient := supervise.Options{Grace: time.Hour}
	checkError(t, Exec(t.Context(), sh(script, t.TempDir()), nil, &out, patient), "program p: exit status 1", false)
	if want := "stamp ERROR: login refused\n"; out.String() != want {
		t.Errorf("printed %q, want %q", &out, want)
	}
}

func TestChildThatKeepsPrintingDoesNotBlockRun(t *testing.T) {
	defer failIfHung(t)()
	brief := supervise.Options{Grace: 50 * time.Millisecond}
	checkError(t, Exec(t.Context(), sh(`while :; do echo more; sleep 0.01; done &`), nil, io.Discard, brief), "", false)
}

func TestProgramGetsTheTimeZoneOfItsTask(t *testing.T) {
	r := &Runner{programs: []Program{sh(`echo $TZ`)}}
	for zone, want := range map[string]string{"": "UTC", "America/Los_Angeles": "America/Los_Angeles"} {
		var out bytes.Buffer
		o := r.program(t.Context(), scheduler.Job{Program: "p", Zone: zone, Timeout: time.Hour}, &out)
		// A note comes first if this machine lacks the zone.
		if got := "\n" + out.String(); o.Err != nil || !strings.HasSuffix(got, "\n"+want+"\n") {
			t.Errorf("TZ is %q, want %q (%v)", got, want, o.Err)
		}
	}
}

func TestOutputSaysIfTheMachineLacksTheTimeZone(t *testing.T) {
	r := &Runner{programs: []Program{sh(`true`)}}
	for zone, isMissing := range map[string]bool{"": false, "UTC": false, "Not/Installed": true} {
		var out bytes.Buffer
		o := r.program(t.Context(), scheduler.Job{Program: "p", Zone: zone, Timeout: time.Hour}, &out)
		if o.Err != nil || strings.Contains(out.String(), "lacks the time zone "+zone) != isMissing {
			t.Errorf("with the zone %q, the output is %q (%v), want a note: %t", zone, &out, o.Err, isMissing)
		}
	}
}

// The error of a program that timed out must say so, because users read it in the task's history.
func TestTimedOutProgramReportsItsTimeout(t *testing.T) {
	r := &Runner{programs: []Program{{Name: "slow", Argv: []string{"/bin/sleep", "600"}}}}
	o := r.program(t.Context(), scheduler.Job{Program: "slow", Timeout: time.Millisecond}, io.Discard)
	if o.Err == nil || !strings.Contains(o.Err.Error(), "longer than 1ms") || o.Permanent {
		t.Errorf("outcome = %+v, want a retryable error that names the timeout", o)
	}
}
