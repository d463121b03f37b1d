package demo

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/ipc"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
)

// supervisor is the demo's handle on the process that makes its directory, stops orphaned
// agents and removes the directory. See demo.
type supervisor struct {
	dir    string
	stdin  io.Closer // closing it ends the supervisor
	exited chan struct{}
	kill   func()
}

const (
	supervisorStartTimeout = demoStartTimeout
	supervisorStopGrace    = 2 * time.Second // added to the time that the agents get to stop
)

// supervisorReply is the only line that the supervisor prints.
type supervisorReply struct {
	Dir   string `json:"dir,omitempty"`
	Error string `json:"error,omitempty"`
	Next  string `json:"next,omitempty"`
}

func supervisorCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "keep", Usage: "supervise a demo until standard input is closed", Hidden: true,
		Action: p.PlainAction(runSupervisor),
	}
}

// runSupervisor implements usher demo keep. It cleans up and exits when its standard input closes, which happens however the demo
// process ends.
func runSupervisor(p *command.Program, c *cli.Context) error {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}
	// If the demo has already ended, writing to it must not kill the supervisor before it has cleaned up.
	signal.Ignore(syscall.SIGPIPE)
	temp, err := filepath.Abs(os.TempDir()) // the printed commands must work in any directory
	if err != nil {
		return reportSupervisorError(p, fmt.Errorf("find the temporary directory: %w", err))
	}
	dir, err := os.MkdirTemp(temp, DirPrefix)
	if err != nil {
		return reportSupervisorError(p, fmt.Errorf("create demo directory: %w", err))
	}
	l, err := OpenOrphanGuard(dir)
	if err != nil {
		return reportSupervisorError(p, errors.Join(err, os.RemoveAll(dir)))
	}
	over := make(chan struct{})
	go func() { // a read of standard input cannot be interrupted; it ends with the process
		defer close(over)
		_, _ = io.Copy(io.Discard, p.Stdin)
	}()
	err = p.EmitJSONLine(supervisorReply{Dir: dir})
	if err == nil {
		select {
		case <-over:
		case <-p.Signals:
		}
	}
	l.Release(demoStopTimeout)
	return errors.Join(err, removeDemo(dir))
}

// reportSupervisorError passes the error to the demo, which prints it.
func reportSupervisorError(p *command.Program, err error) error {
	f := p.Explain(err)
	return errors.Join(err, p.EmitJSONLine(supervisorReply{Error: f.Error(), Next: f.Next}))
}

// startSupervisor returns when the directory exists and its OrphanGuard is listening.
func startSupervisor(p *command.Program) (*supervisor, error) {
	cmd := exec.Command(p.Executable, "demo", "keep")
	cmd.Env = EnvWithoutUsher(os.Environ())
	platform.OwnGroup(cmd)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, fmt.Errorf("start demo: %w", err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, fmt.Errorf("start demo: %w", err)
	}
	if err := cmd.Start(); err != nil {
		return nil, command.Failed("check that this executable still exists, because the demo runs it again", "start demo: %w", err)
	}
	// Errors from Kill are ignored, because the supervisor may have exited already.
	k := &supervisor{stdin: stdin, exited: make(chan struct{}), kill: func() { _ = cmd.Process.Kill() }}
	late := time.AfterFunc(supervisorStartTimeout, k.kill)
	line, err := bufio.NewReader(stdout).ReadBytes('\n')
	late.Stop()
	go func() {
		defer close(k.exited)
		_ = cmd.Wait() // the exit status does not matter
	}()
	var reply supervisorReply
	switch err = errors.Join(err, json.Unmarshal(line, &reply)); {
	case err != nil:
		k.close()
		return nil, command.Failed("try again", "start demo: its supervisor did not respond: %w", err)
	case reply.Error != "":
		k.close()
		return nil, command.Failed(reply.Next, "%s", reply.Error)
	}
	k.dir = reply.Dir
	return k, nil
}

// close makes the supervisor stop all agents and remove the directory, and waits for it.
func (k *supervisor) close() {
	_ = k.stdin.Close()
	late := time.AfterFunc(demoStopTimeout+supervisorStopGrace, k.kill)
	defer late.Stop()
	<-k.exited
}

// DirPrefix starts the name of every demo's temporary directory.
const DirPrefix = "usher-demo-"

const (
	guardSocket  = "alive.sock"
	guardTimeout = time.Minute // only guards against a hang: connecting to a local socket succeeds or fails immediately
)

// OrphanGuard is the supervisor's end of the connections to the agents: when it closes, they stop.
type OrphanGuard struct {
	ln    net.Listener
	mu    sync.Mutex
	conns map[net.Conn]struct{} // nil after release
	wg    sync.WaitGroup
}

// OpenOrphanGuard listens for agents on the socket in dir. The caller must call Release.
func OpenOrphanGuard(dir string) (*OrphanGuard, error) {
	ln, err := ipc.Listen(ipc.Path(dir, guardSocket))
	if err != nil {
		return nil, command.Failed("set TMPDIR to a directory with a shorter path", "open demo socket: %w", err)
	}
	l := &OrphanGuard{ln: ln, conns: map[net.Conn]struct{}{}}
	l.wg.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			if l.add(c) {
				l.wg.Go(func() { l.watch(c) })
			}
		}
	})
	return l, nil
}

func (l *OrphanGuard) add(c net.Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conns == nil {
		_ = c.Close()
		return false
	}
	l.conns[c] = struct{}{}
	return true
}

// watch holds the connection until the agent has ended. What the agent sends is ignored.
func (l *OrphanGuard) watch(c net.Conn) {
	_, _ = io.Copy(io.Discard, c)
	_ = c.Close()
	l.mu.Lock()
	delete(l.conns, c)
	l.mu.Unlock()
}

// Release tells all agents to stop, and waits up to bound for them to exit.
func (l *OrphanGuard) Release(bound time.Duration) {
	_ = l.ln.Close()
	l.mu.Lock()
	held := l.conns
	l.conns = nil
	for c := range held {
		if u, ok := c.(*net.UnixConn); ok {
			_ = u.CloseWrite() // the agent reads EOF and stops; then it closes its end
		} else {
			_, _ = c.Write([]byte{'.'}) // a pipe cannot be half closed
		}
		_ = c.SetReadDeadline(time.Now().Add(bound))
	}
	l.mu.Unlock()
	l.wg.Wait()
}

func dialGuard(dir string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), guardTimeout)
	defer cancel()
	return ipc.Dial(ctx, "unix", ipc.Path(dir, guardSocket))
}

// GuardClient is an agent's connection to the supervisor of its demo.
type GuardClient struct {
	dir       string
	conn      net.Conn
	DemoEnded chan struct{} // closed when the demo ends; nil if the agent is not part of a demo
}

// ConnectGuard connects this agent to the supervisor of the demo in dir, so that the agent stops when the demo does. If dir is "",
// the returned client does nothing.
func ConnectGuard(p *command.Program, dir string) (*GuardClient, error) {
	if dir == "" {
		return &GuardClient{}, nil
	}
	conn, err := dialGuard(dir)
	if err != nil {
		return nil, command.Permanent("start a new one with usher demo", "the demo in %s is no longer running", dir)
	}
	f := &GuardClient{dir: dir, conn: conn, DemoEnded: make(chan struct{})}
	go func() {
		defer close(f.DemoEnded)
		_, _ = conn.Read(make([]byte, 1))
	}()
	return f, nil
}

// Context returns a context that is canceled when the demo ends. The caller must call the returned function.
func (f *GuardClient) Context(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	done := make(chan struct{})
	go func() {
		defer close(done)
		select {
		case <-f.DemoEnded:
			cancel(errDemoOver)
		case <-ctx.Done():
		}
	}()
	return ctx, func() {
		cancel(context.Canceled)
		<-done
	}
}

// errDemoOver is the cancellation cause for an agent that is still starting when its demo ends.
var errDemoOver = command.Failed("start a new one with usher demo", "the demo ended while this agent was starting")

// Close must be called after the agent has stopped. If the supervisor was killed, Close removes the demo's directory.
func (f *GuardClient) Close() {
	if f.conn == nil {
		return
	}
	select {
	case <-f.DemoEnded:
		// A running supervisor removes the directory itself, once this process has exited and the connection has closed. The write
		// fails only if the supervisor was killed.
		_ = f.conn.SetWriteDeadline(time.Now().Add(guardTimeout))
		_, err := f.conn.Write([]byte{'.'})
		if err != nil && strings.HasPrefix(filepath.Base(f.dir), DirPrefix) {
			// If this fails because another agent still writes there, that agent removes the rest when it stops.
			_ = removeDemo(f.dir)
		}
	default:
		_ = f.conn.Close()
		<-f.DemoEnded
	}
}

// removeDemo removes a demo's directory. The state file goes last, so that the next
// demo can finish an incomplete removal.
func removeDemo(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	err = errors.Join(err, removeLinkedBin(dir))
	for _, e := range entries {
		if e.Name() != stateName {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	if err == nil {
		err = os.RemoveAll(dir)
	}
	if err != nil {
		return fmt.Errorf("remove demo directory: %w", err)
	}
	return nil
}

// RemoveDeadDemos removes the directories of demos that were killed together with their
// supervisors and all of their agents.
func RemoveDeadDemos(temp string) {
	for _, dir := range demoDirs(temp) {
		if isDeadDemo(dir) {
			_ = removeDemo(dir) // after an error, the next demo that starts tries again
		}
	}
}

// isDeadDemo reports whether dir definitely belongs to a demo that has ended. A demo opens its socket before it writes its state
// file, and they are checked here in the opposite order, so a demo that is still starting is never mistaken for a dead one.
func isDeadDemo(dir string) bool {
	if _, err := os.Stat(filepath.Join(dir, stateName)); err != nil {
		return false
	}
	_, err := demoRuns(dir)
	return errors.Is(err, fs.ErrNotExist) || platform.ConnRefused(err)
}

// demoRuns reports whether the demo in dir is running. An error other than a refused connection means that its state is unknown.
func demoRuns(dir string) (bool, error) {
	c, err := dialGuard(dir)
	if err != nil {
		return false, err
	}
	_ = c.Close()
	return true, nil
}

// demoDirs returns the directories of this user's demos. It checks the owner, because anyone can create such names in a shared
// temporary directory.
func demoDirs(temp string) []string {
	all, err := filepath.Glob(filepath.Join(temp, DirPrefix+"*"))
	if err != nil {
		return nil
	}
	var out []string
	for _, dir := range all {
		info, err := os.Lstat(dir)
		if err == nil && info.IsDir() && platform.OwnedByUs(info) {
			out = append(out, dir)
		}
	}
	return out
}
