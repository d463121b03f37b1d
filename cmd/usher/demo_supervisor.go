package main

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

func (p *program) supervisorCommand() *cli.Command {
	return &cli.Command{
		Name: "keep", Usage: "supervise a demo until standard input is closed", Hidden: true,
		Action: p.runSupervisor,
	}
}

// runSupervisor implements usher demo keep. It cleans up and exits when its standard input closes, which happens however the demo
// process ends.
func (p *program) runSupervisor(c *cli.Context) error {
	if err := exactly(0).check(c); err != nil {
		return err
	}
	signal.Ignore(syscall.SIGPIPE)          // the demo may have ended already
	temp, err := filepath.Abs(os.TempDir()) // the printed commands must work in any directory
	if err != nil {
		return p.reportSupervisorError(fmt.Errorf("find the temporary directory: %w", err))
	}
	dir, err := os.MkdirTemp(temp, demoPrefix)
	if err != nil {
		return p.reportSupervisorError(fmt.Errorf("create demo directory: %w", err))
	}
	l, err := openOrphanGuard(dir)
	if err != nil {
		return p.reportSupervisorError(errors.Join(err, os.RemoveAll(dir)))
	}
	over := make(chan struct{})
	go func() { // a read of standard input cannot be interrupted; it ends with the process
		defer close(over)
		_, _ = io.Copy(io.Discard, p.stdin)
	}()
	err = p.emitJSONLine(supervisorReply{Dir: dir})
	if err == nil {
		select {
		case <-over:
		case <-p.signals:
		}
	}
	l.release(demoStopTimeout)
	return errors.Join(err, removeDemo(dir))
}

// reportSupervisorError passes the error to the demo, which prints it.
func (p *program) reportSupervisorError(err error) error {
	f := p.explain(err)
	return errors.Join(err, p.emitJSONLine(supervisorReply{Error: f.Error(), Next: f.next}))
}

// startSupervisor returns when the directory exists and its orphanGuard is listening.
func (p *program) startSupervisor() (*supervisor, error) {
	cmd := exec.Command(p.executable, "demo", "keep")
	cmd.Env = envWithoutUsher(os.Environ())
	ownGroup(cmd)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, fmt.Errorf("start demo: %w", err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, fmt.Errorf("start demo: %w", err)
	}
	if err := cmd.Start(); err != nil {
		return nil, failed("check that this executable still exists, because the demo runs it again", "start demo: %w", err)
	}
	k := &supervisor{stdin: stdin, exited: make(chan struct{}), kill: func() { _ = cmd.Process.Kill() }} // it may have ended meanwhile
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
		return nil, failed("try again", "start demo: its supervisor did not respond: %w", err)
	case reply.Error != "":
		k.close()
		return nil, failed(reply.Next, "%s", reply.Error)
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

const (
	demoPrefix   = "usher-demo-"
	guardSocket  = "alive.sock"
	guardTimeout = time.Minute // only guards against a hang: connecting to a local socket succeeds or fails immediately
)

// orphanGuard is the supervisor's end of the connections to the agents: when it closes, they stop.
type orphanGuard struct {
	ln    net.Listener
	mu    sync.Mutex
	conns map[net.Conn]struct{} // nil after release
	wg    sync.WaitGroup
}

func openOrphanGuard(dir string) (*orphanGuard, error) {
	ln, err := net.Listen("unix", filepath.Join(dir, guardSocket))
	if err != nil {
		return nil, failed("set TMPDIR to a directory with a shorter path", "open demo socket: %w", err)
	}
	l := &orphanGuard{ln: ln, conns: map[net.Conn]struct{}{}}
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

func (l *orphanGuard) add(c net.Conn) bool {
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
func (l *orphanGuard) watch(c net.Conn) {
	_, _ = io.Copy(io.Discard, c)
	_ = c.Close()
	l.mu.Lock()
	delete(l.conns, c)
	l.mu.Unlock()
}

// release tells all agents to stop, and waits up to bound for them to exit.
func (l *orphanGuard) release(bound time.Duration) {
	_ = l.ln.Close()
	l.mu.Lock()
	held := l.conns
	l.conns = nil
	for c := range held {
		if u, ok := c.(*net.UnixConn); ok {
			_ = u.CloseWrite() // the agent reads EOF and stops; then it closes its end
		}
		_ = c.SetReadDeadline(time.Now().Add(bound))
	}
	l.mu.Unlock()
	l.wg.Wait()
}

// guardClient is an agent's connection to the supervisor of its demo.
type guardClient struct {
	dir       string
	conn      net.Conn
	demoEnded chan struct{} // closed when the demo ends; nil if the agent is not part of a demo
}

// connectGuard connects this agent to the supervisor of the demo in dir, so that the agent stops when the demo does. If dir is "",
// the returned client does nothing.
func (p *program) connectGuard(dir string) (*guardClient, error) {
	if dir == "" {
		return &guardClient{}, nil
	}
	conn, err := net.DialTimeout("unix", filepath.Join(dir, guardSocket), guardTimeout)
	if err != nil {
		return nil, permanent("start a new one with usher demo", "the demo in %s is no longer running", dir)
	}
	f := &guardClient{dir: dir, conn: conn, demoEnded: make(chan struct{})}
	go func() {
		defer close(f.demoEnded)
		_, _ = io.Copy(io.Discard, conn)
	}()
	return f, nil
}

// context returns a context that is canceled when the demo ends. The caller must call the returned function.
func (f *guardClient) context(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	done := make(chan struct{})
	go func() {
		defer close(done)
		select {
		case <-f.demoEnded:
			cancel(errDemoOver)
		case <-ctx.Done():
		}
	}()
	return ctx, func() {
		cancel(context.Canceled)
		<-done
	}
}

// openWhenUnlocked calls open. For a demo node it retries briefly while the data directory is locked: if the user
// pastes the kill and restart commands together, the killed process may not have exited yet.
func openWhenUnlocked(ctx context.Context, inDemo bool, open func() (runningAgent, error)) (runningAgent, error) {
	const lockWait, retryInterval = 3 * time.Second, 100 * time.Millisecond
	giveUp := time.After(lockWait)
	for {
		a, err := open()
		if !isLocked(err) || !inDemo {
			return a, err
		}
		select {
		case <-time.After(retryInterval):
		case <-giveUp:
			return nil, err
		case <-ctx.Done():
			return nil, err
		}
	}
}

// errDemoOver is the cancellation cause for an agent that is still starting when its demo ends.
var errDemoOver = failed("start a new one with usher demo", "the demo ended while this agent was starting")

// Close must be called after the agent has stopped. If the supervisor was killed, Close removes the demo's directory.
func (f *guardClient) Close() {
	if f.conn == nil {
		return
	}
	select {
	case <-f.demoEnded:
		// A running supervisor removes the directory itself, once this process has exited and the connection has closed. The write
		// fails only if the supervisor was killed.
		_ = f.conn.SetWriteDeadline(time.Now().Add(guardTimeout))
		_, err := f.conn.Write([]byte{'.'})
		if err != nil && strings.HasPrefix(filepath.Base(f.dir), demoPrefix) {
			_ = removeDemo(f.dir) // another agent that still writes there removes the rest
		}
	default:
		_ = f.conn.Close()
		<-f.demoEnded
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

// removeDeadDemos removes the directories of demos that were killed together with their
// supervisors and all of their agents.
func removeDeadDemos(temp string) {
	for _, dir := range demoDirs(temp) {
		if isDeadDemo(dir) {
			_ = removeDemo(dir) // the next demo tries again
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
	return errors.Is(err, fs.ErrNotExist) || connRefused(err)
}

// demoRuns reports whether the demo in dir is running. An error other than a refused connection means that its state is unknown.
func demoRuns(dir string) (bool, error) {
	c, err := net.DialTimeout("unix", filepath.Join(dir, guardSocket), guardTimeout)
	if err != nil {
		return false, err
	}
	_ = c.Close()
	return true, nil
}

// demoDirs returns the directories of this user's demos. It checks the owner, because anyone can create such names in a shared
// temporary directory.
func demoDirs(temp string) []string {
	all, err := filepath.Glob(filepath.Join(temp, demoPrefix+"*"))
	if err != nil {
		return nil
	}
	var out []string
	for _, dir := range all {
		info, err := os.Lstat(dir)
		if err == nil && info.IsDir() && ownedByUs(info) {
			out = append(out, dir)
		}
	}
	return out
}
