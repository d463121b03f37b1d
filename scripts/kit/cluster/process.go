//go:build unix

package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/shirou/gopsutil/v4/process"

	"github.com/ushercluster/usher/agent/base/cadence"
)

const (
	stopWithin  = time.Minute // a guard against a process that never stops
	againAfter  = time.Second // the restart delay of the systemd unit
	exitForGood = 78          // exit code for errors that a restart cannot fix
)

// Process is a restartable child process. It is safe for concurrent use, but only one goroutine at a time may start or stop it.
type Process struct {
	Name string   // used in messages
	Args []string // the program and its arguments
	Env  []string // added to the environment from plainEnv
	Log  string   // the file to which its output is appended
	// Again restarts the process if it exits unexpectedly, as systemd would.
	Again bool
	// Born, if set, is called with the ID of each new process.
	Born func(pid int) error

	mu      sync.Mutex
	cmd     *exec.Cmd     // nil if not running
	ended   chan struct{} // closed once cmd has been reaped
	wanted  bool          // it should be running, so an exit is unexpected
	due     *time.Timer   // timer of the automatic restart, if any
	next    [2][]string   // extra environment and arguments for the next start only
	excused int           // number of Excuse calls in effect
	deaths  []Death
}

// Death records an exit that was not requested.
type Death struct {
	Node    string
	At      time.Time
	Code    int    // -1 if killed by a signal
	Words   string // the end of its log
	Excused bool   // an injected fault allowed the exit
}

// Next adds environment variables and arguments for the next start only.
func (p *Process) Next(env, args []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.next = [2][]string{env, args}
}

// Start starts the process, which must not be running.
func (p *Process) Start() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cmd != nil {
		return fmt.Errorf("start %s: already running", p.Name)
	}
	p.wanted = true
	return p.spawn()
}

// StartAt starts the process and waits until address accepts connections. On error, it stops the process.
func (p *Process) StartAt(ctx context.Context, address string) error {
	if err := p.Start(); err != nil {
		return err
	}
	err := Until(ctx, time.Minute, p.Name+" listens", func(ctx context.Context) error {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err == nil {
			err = c.Close()
		}
		return err
	})
	if err != nil {
		return errors.Join(fmt.Errorf("%w; end of its log:\n%s", err, p.Words()), p.Stop(ctx))
	}
	return nil
}

// spawn launches the process. The caller must hold p.mu.
func (p *Process) spawn() error {
	out, err := os.OpenFile(p.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("open log of %s: %w", p.Name, err)
	}
	defer out.Close() // the child has its own descriptor
	args := append(p.Args[1:len(p.Args):len(p.Args)], p.next[1]...)
	cmd := exec.Command(p.Args[0], args...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(append(plainEnv(), p.Env...), p.next[0]...), out, out
	// Use a separate process group, so that Ctrl-C reaches only this program, which stops its children in order.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", p.Name, err)
	}
	p.cmd, p.ended, p.next = cmd, make(chan struct{}), [2][]string{}
	go p.reap(cmd, p.ended)
	if p.Born != nil {
		return p.Born(cmd.Process.Pid)
	}
	return nil
}

// plainEnv returns the environment without the variables that configure usher, etcd or Go programs.
func plainEnv() []string {
	var out []string
	for _, kv := range os.Environ() {
		if !strings.HasPrefix(kv, "USHER_") && !strings.HasPrefix(kv, "ETCD_") && !strings.HasPrefix(kv, "GO") {
			out = append(out, kv)
		}
	}
	return out
}

// reap waits for the process to exit. It records an unexpected exit and, if enabled, schedules a restart.
func (p *Process) reap(cmd *exec.Cmd, ended chan<- struct{}) {
	_ = cmd.Wait() // the exit status is in cmd.ProcessState
	p.mu.Lock()
	defer p.mu.Unlock()
	close(ended)
	p.cmd = nil
	if !p.wanted {
		return
	}
	d := Death{Node: p.Name, At: time.Now(), Code: cmd.ProcessState.ExitCode(), Words: p.Words(), Excused: p.excused > 0}
	p.deaths = append(p.deaths, d)
	if p.Again && d.Code != exitForGood {
		p.due = time.AfterFunc(againAfter, p.again)
	}
}

func (p *Process) again() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cmd != nil || !p.wanted {
		return
	}
	if err := p.spawn(); err != nil {
		p.deaths = append(p.deaths, Death{Node: p.Name, At: time.Now(), Code: -1, Words: err.Error()})
	}
}

// Words returns the last lines of the process's log, or the start of its panic message.
func (p *Process) Words() string {
	text, err := os.ReadFile(p.Log)
	if err != nil {
		return err.Error()
	}
	if i := strings.Index(string(text), "\npanic: "); i >= 0 {
		return string(text[i+1 : min(len(text), i+3000)])
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return strings.Join(lines[max(0, len(lines)-6):], "\n")
}

// Excuse marks exits as expected until the returned function is called.
func (p *Process) Excuse() func() {
	add := func(n int) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.excused += n
	}
	add(1)
	return sync.OnceFunc(func() { add(-1) })
}

// Deaths returns the unrequested exits so far.
func (p *Process) Deaths() []Death {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]Death(nil), p.deaths...)
}

// PID returns the process ID, or 0 if the process is not running.
func (p *Process) PID() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cmd == nil {
		return 0
	}
	return p.cmd.Process.Pid
}

// Running reports whether the process has started and not yet exited.
func (p *Process) Running() bool { return p.PID() != 0 }

// Signal sends a signal to the process, such as SIGSTOP.
func (p *Process) Signal(s syscall.Signal) error {
	pid := p.PID()
	if pid == 0 {
		return fmt.Errorf("signal %s: not running", p.Name)
	}
	if err := syscall.Kill(pid, s); err != nil {
		return fmt.Errorf("signal %s: %w", p.Name, err)
	}
	return nil
}

// Kill sends SIGKILL and waits for the exit. It does nothing if the process is not running.
func (p *Process) Kill(ctx context.Context) error { return p.end(ctx, syscall.SIGKILL) }

// Stop sends SIGTERM and waits for the exit, killing the process after a timeout. It does nothing if the process is not running.
func (p *Process) Stop(ctx context.Context) error { return p.end(ctx, syscall.SIGTERM) }

func (p *Process) end(ctx context.Context, s syscall.Signal) error {
	p.mu.Lock()
	p.wanted = false
	if p.due != nil {
		p.due.Stop()
	}
	cmd, ended := p.cmd, p.ended
	p.mu.Unlock()
	if cmd == nil {
		return nil
	}
	_ = cmd.Process.Signal(s)
	_ = cmd.Process.Signal(syscall.SIGCONT) // in case it was paused with SIGSTOP
	select {
	case <-ended:
		return nil
	case <-time.After(stopWithin):
	case <-ctx.Done():
	}
	_ = cmd.Process.Kill()
	select {
	case <-ended:
	case <-time.After(stopWithin):
		return fmt.Errorf("%s did not exit after SIGKILL", p.Name)
	}
	return errors.Join(ctx.Err(), fmt.Errorf("%s did not stop within %s and was killed", p.Name, stopWithin))
}

// CPUTime returns the total user and system CPU time that the processes have used.
func CPUTime(ctx context.Context, pids ...int) (time.Duration, error) {
	var sum float64
	for _, pid := range pids {
		p, err := process.NewProcessWithContext(ctx, int32(pid))
		if err != nil {
			return 0, fmt.Errorf("inspect process %d: %w", pid, err)
		}
		t, err := p.TimesWithContext(ctx)
		if err != nil {
			return 0, fmt.Errorf("read processor time of %d: %w", pid, err)
		}
		sum += t.User + t.System
	}
	return time.Duration(sum * float64(time.Second)), nil
}

// Memory returns a size from /proc/PID/status in bytes. VmRSS is the current resident memory, and VmHWM its peak.
func Memory(pid int, name string) (float64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, fmt.Errorf("read the memory: %w", err)
	}
	_, rest, _ := strings.Cut(string(text), "\n"+name+":")
	var kib float64
	if _, err := fmt.Sscanf(rest, "%f kB", &kib); err != nil {
		return 0, fmt.Errorf("read the memory of process %d: no %s", pid, name)
	}
	return kib * 1024, nil
}

// These ports are below the ephemeral range (from 32768 on Linux). An ephemeral port could be taken by an outgoing connection
// before the intended process listens on it. They are above the apps' ports, 23000 to 23999, which an engine may take at any time.
const firstPort, lastPort = 24_000, 32_767

// Ports are allocated sequentially from a random start, so that none is returned twice. An allocated port still looks free until
// its process starts, and during restarts.
var (
	portOffset = rand.Int64N(lastPort - firstPort + 1)
	portsTried atomic.Int64
)

// FreePorts returns n loopback addresses that are unused and were not returned recently.
func FreePorts(ctx context.Context, n int) ([]string, error) {
	var out []string
	var last error
	for range 100 * n {
		if len(out) == n {
			return out, nil
		}
		addr := fmt.Sprintf("127.0.0.1:%d", firstPort+(portOffset+portsTried.Add(1))%(lastPort-firstPort+1))
		ln, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
		if err != nil {
			last = err
			continue
		}
		_ = ln.Close() // the listener has accepted no connections, so an error does not matter
		out = append(out, addr)
	}
	return nil, fmt.Errorf("find a free port: %w", last)
}

// Until calls try every 20 ms until it succeeds or limit has passed. On timeout, it wraps the last error.
func Until(ctx context.Context, limit time.Duration, what string, try func(context.Context) error) error {
	bounded, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var last error
	for {
		err := try(bounded)
		if err == nil {
			return nil
		}
		if last == nil || bounded.Err() == nil {
			last = err // prefer an error that the timeout itself did not cause
		}
		if cadence.Sleep(bounded, 20*time.Millisecond) != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return fmt.Errorf("timed out after %s waiting until %s: %w", limit, what, last)
		}
	}
}
