package supervise

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// group is a program and everything that it starts. It is the agent's side of a supervisor: see supervise.
type group struct {
	cmd    *exec.Cmd      // the supervisor
	orders io.WriteCloser // the supervisor's standard input
	report *os.File       // its standard error
	gone   chan struct{}  // closed when it has exited
}

// startGroup starts cmd under a supervisor. If the program cannot be started, wait returns the error.
func startGroup(cmd *exec.Cmd, o Options) (*group, error) {
	report, reporter, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer reporter.Close()
	s := &exec.Cmd{
		Path: "/proc/self/exe", // the running version, even if an upgrade has replaced the file
		Args: append([]string{supervisorName}, cmd.Args...),
		Dir:  cmd.Dir, Env: cmd.Env, Stdout: cmd.Stdout, Stderr: reporter, ExtraFiles: cmd.ExtraFiles,
		// Its own process group keeps the supervisor from receiving the terminal's signals, which are meant for the agent.
		SysProcAttr: &syscall.SysProcAttr{Setpgid: true},
	}
	g := &group{cmd: s, report: report, gone: make(chan struct{})}
	if g.orders, err = s.StdinPipe(); err == nil {
		o.Deadline.Follow(func(at time.Time) { g.killAt(at, o.Grace) })
		err = s.Start()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start its supervisor: %w", err), report.Close())
	}
	go func() { // This goroutine outlives Run only if a process cannot be killed.
		_ = s.Wait() // group.wait reports a supervisor that ends too early.
		close(g.gone)
	}()
	return g, nil
}

// notStarted begins the supervisor's report about a program that it could not start.
const notStarted = "\t"

// wait returns how the program itself ended.
func (g *group) wait() error {
	line, err := bufio.NewReader(io.LimitReader(g.report, 8<<10)).ReadString('\n')
	switch {
	case err != nil:
		return errors.New("its supervisor process was killed")
	case line == "\n":
		return nil
	case strings.HasPrefix(line, notStarted):
		return StartError{errors.New(strings.TrimSpace(line))}
	}
	return errors.New(strings.TrimSpace(line))
}

func (g *group) terminate(sig syscall.Signal) { _, _ = g.orders.Write([]byte{byte(sig)}) } //nolint:gosec // signals are below 65

// killAt tells the supervisor to kill everything at a time plus grace, or never if the time is zero. The order names a reading of the
// system's clock and not a duration, so that a delay on its way cannot postpone it.
func (g *group) killAt(at time.Time, grace time.Duration) {
	reading := time.Duration(math.MaxInt64)
	if !at.IsZero() {
		reading = monotonic() + time.Until(at) + grace
	}
	_, _ = g.orders.Write(binary.BigEndian.AppendUint64([]byte{orderDeadline}, uint64(reading))) //nolint:gosec // it is converted back
}

// monotonic reads the clock that Go's timers use, which all processes share.
func monotonic() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // It fails only for invalid arguments.
	return time.Duration(now.Nano())
}

// processes describes the supervisor's descendants.
func (g *group) processes() (out []Process) {
	children := childrenByParent()
	for ids := children[g.cmd.Process.Pid]; len(ids) > 0; ids = append(ids[1:], children[ids[0]]...) {
		dir := "/proc/" + strconv.Itoa(ids[0])
		name, err := os.ReadFile(dir + "/comm")
		if err != nil { // It has just ended.
			continue
		}
		p := Process{Name: strings.TrimSpace(string(name))}
		open, _ := filepath.Glob(dir + "/fd/*")
		for _, link := range open {
			if file, err := os.Readlink(link); err == nil && filepath.IsAbs(file) {
				p.Files = append(p.Files, file)
			}
		}
		out = append(out, p)
	}
	return out
}

func (g *group) kill()  { _ = g.orders.Close() }
func (g *group) close() { _ = g.report.Close() }

func (g *group) alive() bool {
	select {
	case <-g.gone:
		return false
	default:
		return true
	}
}

// supervisorName is the first argument of a process that is a supervisor.
const supervisorName = "usher-run"

// This is an init function so that every binary that can start a supervisor can also be one, test binaries included.
func init() {
	if len(os.Args) > 1 && os.Args[0] == supervisorName {
		supervise(os.Args[1:])
		syscall.Exit(0) // os.Exit would wait for a second under the race detector
	}
}

// orderDeadline begins an order that is not a signal. Eight bytes follow: the reading of the monotonic clock at which to kill all.
const orderDeadline = 0

// order is an instruction from the agent.
type order struct {
	signal   syscall.Signal
	deadline time.Duration // if signal is orderDeadline
}

// readOrders sends the orders on standard input to a channel, and closes it at the end of the input.
func readOrders(orders chan<- order) {
	defer close(orders)
	for in := bufio.NewReader(os.Stdin); ; {
		b, err := in.ReadByte()
		o := order{signal: syscall.Signal(b)}
		if err == nil && b == orderDeadline {
			err = binary.Read(in, binary.BigEndian, &o.deadline)
		}
		if err != nil {
			return
		}
		orders <- o
	}
}

// supervise is the main function of the process between the agent and a program. As a subreaper it becomes the parent of
// orphans, so everything that the program starts remains its descendant. It returns when it has none left.
//
//	standard input   a deadline first, and then further deadlines, or signals to send to all; end of file, also if the agent dies: kill all
//	standard output  is passed to the program, for both of its streams
//	standard error   one line when the program has ended: its error, or nothing; after notStarted if it never ran
func supervise(argv []string) {
	// Catch and drop these signals instead of using signal.Ignore, because the program would inherit an ignored signal.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGPIPE)
	exits := make(chan os.Signal, 1)
	signal.Notify(exits, syscall.SIGCHLD)
	orders := make(chan order)
	go readOrders(orders)
	left := (<-orders).deadline - monotonic()
	if left <= 0 {
		fmt.Fprintln(os.Stderr, notStarted+"its deadline passed before it could start")
		return
	}
	deadline := time.NewTimer(left)
	program, err := startProgram(argv)
	if err != nil {
		fmt.Fprintln(os.Stderr, notStarted+err.Error())
		return
	}
	var again <-chan time.Time // when to kill again: a process may have forked just before it was killed
	for pause := pollInterval; reap(&program); {
		select {
		case <-exits:
		case o, open := <-orders:
			switch {
			case !open:
				orders, again = nil, time.After(0)
			case o.signal == orderDeadline:
				deadline.Reset(o.deadline - monotonic())
			default:
				signalAll(program, o.signal)
			}
		case <-deadline.C:
			again = time.After(0)
		case <-again:
			signalAll(program, syscall.SIGKILL)
			again, pause = time.After(pause), min(2*pause, killWait)
		}
	}
}

// startProgram starts the program in a process group of its own, and returns its process ID.
func startProgram(argv []string) (int, error) {
	defer os.Stdout.Close() // Close this copy of the output pipe, so that the agent reads EOF once the program's processes have exited.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return 0, fmt.Errorf("become the parent of its orphans: %w", err)
	}
	// The service may bind ports 443 and 80 for its door, but a program must not take them while they are free. Capabilities belong
	// to threads, and this one starts the program. EINVAL means that the kernel has no ambient capabilities.
	err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_LOWER, unix.CAP_NET_BIND_SERVICE, 0, 0)
	if err != nil && !errors.Is(err, unix.EINVAL) {
		return 0, fmt.Errorf("give up CAP_NET_BIND_SERVICE: %w", err)
	}
	syscall.CloseOnExec(3) // The first extra file is for the supervisor alone.
	null, err := os.Open(os.DevNull)
	if err != nil {
		return 0, err
	}
	defer null.Close()
	p, err := os.StartProcess(argv[0], argv, &os.ProcAttr{
		Files: []*os.File{null, os.Stdout, os.Stdout},
		// Pdeathsig is sent when the parent thread ends. This code runs in init, on the main thread, which never ends early.
		Sys: &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL},
	})
	if err != nil {
		return 0, err
	}
	unprotect(p.Pid)
	return p.Pid, nil
}

// reap collects the children that have ended, and reports whether any are left. If the program is among them, reap writes
// its result and sets *program to 0, because its ID is now free for other processes.
func reap(program *int) bool {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, syscall.WNOHANG|syscall.WALL, nil)
		if pid <= 0 {
			return !errors.Is(err, syscall.ECHILD)
		}
		if pid == *program {
			*program = 0
			fmt.Fprintln(os.Stderr, exitText(status))
		}
	}
}

// exitText describes how a process ended, as os.ProcessState does. It is empty for success.
func exitText(s syscall.WaitStatus) string {
	switch {
	case s.Signaled():
		return "signal: " + s.Signal().String()
	case s.ExitStatus() != 0:
		return "exit status " + strconv.Itoa(s.ExitStatus())
	}
	return ""
}

// signalAll sends a signal once to every descendant. The program's own group gets it in one call, which also reaches a
// child that is just being forked. program is 0 if it has been reaped.
func signalAll(program int, sig syscall.Signal) {
	all := descendants()
	if program != 0 {
		_ = syscall.Kill(-program, sig)
	}
	for _, p := range all {
		if group, _ := syscall.Getpgid(p.Pid); program == 0 || group != program {
			_ = p.Signal(sig)
		}
		_ = p.Release()
	}
}

// descendants returns handles of this process's descendants, parents first. A handle is a pidfd, which stays with its
// process if the ID is reused. Each process is checked after its handle has been opened, and while its parent still exists,
// so that no handle belongs to an unrelated process.
func descendants() []*os.Process {
	children := childrenByParent()
	children[os.Getpid()] = append(children[os.Getpid()], ownChildren()...)
	self, _ := os.FindProcess(os.Getpid()) // never fails on Unix
	defer func() { _ = self.Release() }()
	found := []*os.Process{self}
	for i := 0; i < len(found); i++ {
		parent := found[i]
		slices.Sort(children[parent.Pid])
		for _, pid := range slices.Compact(children[parent.Pid]) {
			p, _ := os.FindProcess(pid)
			// The ID may have been reused since /proc was read, so check that the process still has the same, living parent. The
			// supervisor's own children need no check, because their IDs cannot be reused before it reaps them.
			if now := parentOf(pid); parent == self || now == self.Pid ||
				now == parent.Pid && !errors.Is(parent.Signal(syscall.Signal(0)), os.ErrProcessDone) {
				found = append(found, p)
			} else {
				_ = p.Release()
			}
		}
		delete(children, parent.Pid)
	}
	return found[1:]
}

// childrenByParent returns the IDs of the processes that /proc shows, by the ID of their parent.
func childrenByParent() map[int][]int {
	children := map[int][]int{}
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			parent := parentOf(pid)
			children[parent] = append(children[parent], pid)
		}
	}
	return children
}

// ownChildren lists this process's children, including those that /proc hides: with ProtectProc=invisible it omits
// processes that cannot be traced, such as ssh-agent. Some kernels do not have these lists.
func ownChildren() []int {
	var out []int
	lists, _ := filepath.Glob("/proc/self/task/*/children")
	for _, path := range lists {
		list, _ := os.ReadFile(path)
		for field := range strings.FieldsSeq(string(list)) {
			if pid, err := strconv.Atoi(field); err == nil {
				out = append(out, pid)
			}
		}
	}
	return out
}

// parentOf returns the ID of a process's parent, or 0 if the process is gone.
func parentOf(pid int) int {
	stat, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	return parentIn(string(stat))
}

// parentIn reads "PID (NAME) STATE PARENT ...", in which the name may contain anything: see proc_pid_stat(5).
func parentIn(stat string) int {
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) < 2 {
		return 0
	}
	parent, _ := strconv.Atoi(fields[1])
	return parent
}

// unprotect makes the kernel's out-of-memory killer treat a program like any other process. The program inherits the agent's
// oom_score_adj, which systemd lowers so that the agent outlives its programs; see proc_pid_oom_score_adj(5). A positive value is
// left unchanged. A child that the program starts within its first microseconds keeps the agent's value.
func unprotect(pid int) {
	path := "/proc/" + strconv.Itoa(pid) + "/oom_score_adj"
	text, err := os.ReadFile(path)
	if err != nil {
		return // the program has already exited
	}
	if n, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil && n < 0 {
		_ = os.WriteFile(path, []byte("0"), 0o600)
	}
}
