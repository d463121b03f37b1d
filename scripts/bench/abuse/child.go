//go:build linux

package abuse

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// childWithin is the time limit for a child to respond or exit.
const childWithin = 90 * time.Second

// child is a process of this program in another role. It exits when its standard input closes, so it cannot outlive the driver.
type child struct {
	cmd   *exec.Cmd
	in    io.WriteCloser
	out   *bufio.Reader
	words strings.Builder
}

// start starts a child and passes it task as JSON. The child is killed when ctx ends.
func start(ctx context.Context, role string, task any) (*child, error) {
	text, err := json.Marshal(task)
	if err != nil {
		return nil, fmt.Errorf("write the task: %w", err)
	}
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	c := &child{cmd: exec.CommandContext(ctx, self, "abuse", role, string(text))}
	c.cmd.Stderr = &c.words
	c.cmd.WaitDelay = time.Second
	c.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // only the driver receives Ctrl-C
	if c.in, err = c.cmd.StdinPipe(); err != nil {
		return nil, fmt.Errorf("make a pipe: %w", err)
	}
	out, err := c.cmd.StdoutPipe()
	if err != nil {
		return nil, fmt.Errorf("make a pipe: %w", err)
	}
	c.out = bufio.NewReader(out)
	if err := c.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", role, err)
	}
	return c, nil
}

func (c *child) pid() int { return c.cmd.Process.Pid }

// line reads the child's next line of output.
func (c *child) line() (string, error) {
	late := time.AfterFunc(childWithin, func() { _ = c.cmd.Process.Kill() })
	defer late.Stop()
	s, err := c.out.ReadString('\n')
	if err != nil {
		return "", fmt.Errorf("a child ended or was too slow: %w", err)
	}
	return s, nil
}

// ask reads the child's results since the previous call into out.
func (c *child) ask(out any) error {
	if _, err := io.WriteString(c.in, "mark\n"); err != nil {
		return fmt.Errorf("ask a child: %w", err)
	}
	return c.read(out)
}

func (c *child) read(out any) error {
	s, err := c.line()
	if err != nil {
		return err
	}
	if err := json.Unmarshal([]byte(s), out); err != nil {
		return fmt.Errorf("decode a child's results: %w", err)
	}
	return nil
}

// end stops the child and waits for it. If out is not nil, it receives the child's final report.
func (c *child) end(out any) error {
	err := c.in.Close()
	if out != nil && err == nil {
		err = c.read(out)
	}
	late := time.AfterFunc(childWithin, func() { _ = c.cmd.Process.Kill() })
	defer late.Stop()
	_, _ = io.Copy(io.Discard, c.out)
	if err = errors.Join(err, c.cmd.Wait()); err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(c.words.String()))
	}
	return nil
}
