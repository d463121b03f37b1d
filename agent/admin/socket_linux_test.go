package admin

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

// TestRealSocketAdmitsTheAgentsOwnUser uses the kernel's peer credentials. This process is at both ends of the socket, so it is
// admitted.
func TestRealSocketAdmitsTheAgentsOwnUser(t *testing.T) {
	tr := newSharedState()
	tr.Seed(t)
	cfg := testConfig(t, &fakeBackend{sharedState: tr, self: n1})
	cfg.SocketUser = func(c net.Conn) (string, fsm.Role, error) { return SystemUser(c, NoGroup) }
	s := New(cfg)
	path := filepath.Join(t.TempDir(), "usher.sock")
	ctx, cancel := context.WithCancel(context.Background())
	ln, err := new(net.ListenConfig).Listen(ctx, "unix", path)
	testkit.OK(t, err)
	done := make(chan error, 1)
	go func() { done <- s.ServeLocal(ctx, ln) }()
	c, err := api.NewClient(api.ClientConfig{Address: "unix:" + path})
	testkit.OK(t, err)
	who, err := c.Whoami(ctx)
	if err != nil || who.Kind != "local" || who.ID == "" || who.Role != "admin" {
		t.Errorf("Whoami = %+v, %v; want a local admin", who, err)
	}
	c.Close()
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// TestSocketRoleDependsOnUserAndGroups connects as other users, which requires root. One thread assumes their IDs and is then
// discarded. This works because setresuid(2) and related system calls affect only the calling thread.
func TestSocketRoleDependsOnUserAndGroups(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can become another user")
	}
	const nobody, ops, many = 65534, 4711, 300
	other := make([]uint32, many) // more groups than fit in the initial buffer
	for i := range other {
		other[i] = uint32(10_000 + i)
	}
	for _, c := range []struct {
		name        string
		uid, gid    uint32
		groups      []uint32
		group       int
		role        fsm.Role
		errContains string
	}{
		{"nobody", nobody, nobody, nil, NoGroup, "", "65534 is neither root nor the agent's user"},
		{"nobody, where there is a group", nobody, nobody, nil, ops, "", "nor in group 4711"},
		{"by the main group", nobody, ops, nil, ops, fsm.RoleOperator, ""},
		{"by another group", nobody, nobody, append(other, ops), ops, fsm.RoleOperator, ""},
		{"a member, where there is no group", nobody, ops, []uint32{ops}, NoGroup, "", "65534"},
		{"root", 0, nobody, nil, ops, fsm.RoleAdmin, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			name, role, err := SystemUser(connectedAs(t, c.uid, c.gid, c.groups), c.group)
			if c.errContains != "" {
				if err == nil || name != "" || role != "" || !strings.Contains(err.Error(), c.errContains) {
					t.Errorf("SystemUser = %q, %q, %v; want an error with %q", name, role, err, c.errContains)
				}
				return
			}
			if err != nil || name == "" || role != c.role {
				t.Errorf("SystemUser = %q, %q, %v; want the role %q", name, role, err, c.role)
			}
		})
	}
}

// connectedAs returns the agent's end of another user's connection.
func connectedAs(t *testing.T, uid, gid uint32, groups []uint32) net.Conn {
	t.Helper()
	path := filepath.Join(t.TempDir(), "usher.sock")
	ln, err := new(net.ListenConfig).Listen(t.Context(), "unix", path)
	testkit.OK(t, err)
	defer ln.Close()
	for dir := path; dir != "/"; dir = filepath.Dir(dir) {
		if strings.HasPrefix(dir, os.TempDir()+"/") {
			testkit.OK(t, os.Chmod(dir, 0o777))
		}
	}
	dialled := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // It stays locked, so the thread exits with the goroutine.
		first := unsafe.Pointer(unsafe.SliceData(groups))
		for _, call := range [][4]uintptr{
			{unix.SYS_SETGROUPS, uintptr(len(groups)), uintptr(first)},
			{unix.SYS_SETRESGID, uintptr(gid), uintptr(gid), uintptr(gid)},
			{unix.SYS_SETRESUID, uintptr(uid), uintptr(uid), uintptr(uid)},
		} {
			if _, _, e := unix.RawSyscall(call[0], call[1], call[2], call[3]); e != 0 {
				dialled <- e
				return
			}
		}
		runtime.KeepAlive(groups)
		c, err := net.Dial("unix", path)
		if err == nil {
			defer c.Close()
		}
		dialled <- err
	}()
	testkit.OK(t, <-dialled)
	c, err := ln.Accept()
	testkit.OK(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

func TestSystemUserNeedsASocket(t *testing.T) {
	a, b := net.Pipe()
	defer a.Close()
	defer b.Close()
	if name, _, err := SystemUser(a, NoGroup); err == nil || name != "" || !strings.Contains(err.Error(), "Unix socket") {
		t.Errorf("SystemUser of a pipe = %q, %v; want an error that asks for a Unix socket", name, err)
	}
}
