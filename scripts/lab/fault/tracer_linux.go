package fault

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// tracer attaches strace to an agent to tamper with its syncs. This also slows the agent in general, because strace intercepts
// every system call.
type tracer struct {
	cmd   *exec.Cmd
	file  string
	ended chan struct{}
}

func canTrace() error {
	if _, err := exec.LookPath("strace"); err != nil {
		return fmt.Errorf("%w: strace is not installed", ErrSkipped)
	}
	return nil
}

// openTracer attaches to the victim. what is the action for strace's -e inject= option.
func openTracer(e Env, what string) (*tracer, error) {
	t := &tracer{file: filepath.Join(e.World.Dir, fmt.Sprintf("%s-%x.strace", e.Victim.Name, e.Use.Pick)), ended: make(chan struct{})}
	t.cmd = exec.Command("strace", "-f", "-qq", "-o", t.file, "-p", fmt.Sprint(e.Victim.PID()),
		"-e", "trace=fsync,fdatasync", "-e", "signal=none", "-e", "inject=fsync,fdatasync:"+what)
	// Use a separate process group, so that Ctrl-C does not detach strace prematurely.
	t.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := t.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start strace: %w", err)
	}
	go func() {
		defer close(t.ended)
		_ = t.cmd.Wait() // strace also exits when the agent does
	}()
	return t, nil
}

// hits counts the tampered calls, which strace labels with mark.
func (t *tracer) hits(mark string) (int, error) {
	text, err := os.ReadFile(t.file)
	if err != nil {
		return 0, fmt.Errorf("read what strace has seen: %w", err)
	}
	return strings.Count(string(text), mark), nil
}

// close detaches from the agent. It does nothing if t is nil.
func (t *tracer) close() {
	if t == nil {
		return
	}
	_ = t.cmd.Process.Signal(syscall.SIGTERM) // it may have ended
	select {
	case <-t.ended:
	case <-time.After(10 * time.Second):
		_ = t.cmd.Process.Kill()
		<-t.ended
	}
}
