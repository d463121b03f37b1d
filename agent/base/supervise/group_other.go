//go:build unix && !linux

package supervise

import (
	"os/exec"
	"syscall"
)

// group is a program and the children that stay in its process group.
type group struct {
	cmd *exec.Cmd
	id  int
}

// startGroup starts cmd as the leader of a process group.
func startGroup(cmd *exec.Cmd, _ Options) (*group, error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	return &group{cmd: cmd, id: cmd.Process.Pid}, nil
}

// A process group ID is reserved while the group has a member. These methods use the ID only briefly after that, and the kernel
// assigns IDs in increasing order, so it will not have been reused yet.

func (g *group) wait() error                  { return g.cmd.Wait() }
func (g *group) terminate(sig syscall.Signal) { _ = syscall.Kill(-g.id, sig) }
func (g *group) kill()                        { _ = syscall.Kill(-g.id, syscall.SIGKILL) }
func (g *group) alive() bool                  { return syscall.Kill(-g.id, 0) == nil }
func (g *group) processes() []Process         { return []Process{{Name: "its process group"}} }
func (g *group) close()                       {}
