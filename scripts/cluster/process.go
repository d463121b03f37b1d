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
)

const (
	stopWithin  = time.Minute // a guard against a process that never stops
	againAfter  = time.Second // as the systemd unit has it
	exitForGood = 78          // starting again does not help
)

// Process is a program that can be started again after its end. It is safe for concurrent use,
// but one at a time may start or end it.
type Process struct {
	Name string   // for people
	Args []string // the program, and what is behind it
	Env  []string // on top of ours, of which what configures usher, etcd or Go programs is kept away
	Log  string   // what it prints is appended to this file
	// Again starts one that ends by itself again, as systemd does it.
	Again bool
	// Born is called with the ID of each new process; nil: it is not.
	Born func(pid int) error

	mu      sync.Mutex
	cmd     *exec.Cmd     // nil: it does not run
	ended   chan struct{} // closed when cmd was reaped
	wanted  bool
	due     *time.Timer // of a start that comes by itself; nil: there was none
	next    [2][]string // environment and arguments of the next start alone
	excused int
	deaths  []Death
}

// Death is an end that nobody asked for.
type Death struct {
	Node    string
	At      time.Time
	Code    int // -1: by a signal
	Words   string
	Excused bool // by a fault that makes agents end
}

// Next makes the next start, and only that, have more environment and arguments.
func (p *Process) Next(env, args []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.next = [2][]string{env, args}
}

// Start starts it; it must not be running.
func (p *Process) Start() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cmd != nil {
		return fmt.Errorf("start %s: it runs", p.Name)
	}
	p.wanted = true
	return p.spawn()
}

// StartAt is Start for a server: it returns when an address takes connections. After an error the process does not run.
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
		return errors.Join(fmt.Errorf("%w; its last words:\n%s", err, p.Words()), p.Stop(ctx))
	}
	return nil
}

// spawn is called with the lock held.
func (p *Process) spawn() error {
	out, err := os.OpenFile(p.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("open log of %s: %w", p.Name, err)
	}
	defer out.Close() // the child has its own
	args := append(p.Args[1:len(p.Args):len(p.Args)], p.next[1]...)
	cmd := exec.Command(p.Args[0], args...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(append(plainEnv(), p.Env...), p.next[0]...), out, out
	// A Ctrl-C is ours: we end what we started, in order.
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

// plainEnv keeps settings of the shell that we were started from away.
func plainEnv() []string {
	var out []string
	for _, kv := range os.Environ() {
		if !strings.HasPrefix(kv, "USHER_") && !strings.HasPrefix(kv, "ETCD_") && !strings.HasPrefix(kv, "GO") {
			out = append(out, kv)
		}
	}
	return out
}

// reap ends with the process.
func (p *Process) reap(cmd *exec.Cmd, ended chan<- struct{}) {
	_ = cmd.Wait() // how it ended is in its state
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

// Words are the last lines that it printed, or the first ones of its panic.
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

// Excuse says that it may end by itself from now on; the returned function takes that back.
func (p *Process) Excuse() func() {
	add := func(n int) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.excused += n
	}
	add(1)
	return sync.OnceFunc(func() { add(-1) })
}

// Deaths are the ends so far that nobody asked for.
func (p *Process) Deaths() []Death {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]Death(nil), p.deaths...)
}

// PID of the process; 0: it does not run.
func (p *Process) PID() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cmd == nil {
		return 0
	}
	return p.cmd.Process.Pid
}

// Running reports whether there is a process.
func (p *Process) Running() bool { return p.PID() != 0 }

// Signal sends a signal to the process, such as SIGSTOP.
func (p *Process) Signal(s syscall.Signal) error {
	pid := p.PID()
	if pid == 0 {
		return fmt.Errorf("signal %s: it does not run", p.Name)
	}
	if err := syscall.Kill(pid, s); err != nil {
		return fmt.Errorf("signal %s: %w", p.Name, err)
	}
	return nil
}

// Kill is kill -9. It is no error if it does not run.
func (p *Process) Kill(ctx context.Context) error { return p.end(ctx, syscall.SIGKILL) }

// Stop ends it as a service manager does, with force in the end. It is no error if it does not run.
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
	_ = cmd.Process.Signal(syscall.SIGCONT) // it may have been stopped by us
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
		return fmt.Errorf("%s does not end, not even when killed", p.Name)
	}
	return errors.Join(ctx.Err(), fmt.Errorf("%s did not stop within %s and was killed", p.Name, stopWithin))
}

// Processor is the processor time, user's and system's, that the processes have taken so far.
func Processor(ctx context.Context, pids ...int) (time.Duration, error) {
	var sum float64
	for _, pid := range pids {
		p, err := process.NewProcessWithContext(ctx, int32(pid))
		if err != nil {
			return 0, fmt.Errorf("look at process %d: %w", pid, err)
		}
		t, err := p.TimesWithContext(ctx)
		if err != nil {
			return 0, fmt.Errorf("read processor time of %d: %w", pid, err)
		}
		sum += t.User + t.System
	}
	return time.Duration(sum * float64(time.Second)), nil
}

// Ports that systems do not give to outgoing connections (Linux does from 32768 on): one of those may be
// taken before the process that it is for listens.
const firstPort, lastPort = 20_000, 32_767

// Ports are tried in turn, from one chosen by chance: one that is handed out looks free until its process has started, and
// while that restarts.
var (
	portOffset = rand.Int64N(lastPort - firstPort + 1)
	portsTried atomic.Int64
)

// FreePorts are addresses on loopback that nobody listens on now, and that no other caller has got lately.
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
		_ = ln.Close() // nobody has connected
		out = append(out, addr)
	}
	return nil, fmt.Errorf("find a free port: %w", last)
}

// Until tries every 20 ms until there is no error, at most for the time; then the last one is in the error.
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
			last = err // not the one that the end of our patience made
		}
		if Sleep(bounded, 20*time.Millisecond) != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return fmt.Errorf("waited %s, in vain, until %s: %w", limit, what, last)
		}
	}
}

// Sleep ends early, with an error, when ctx does.
func Sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return ctx.Err()
	case <-ctx.Done():
		return ctx.Err()
	}
}
