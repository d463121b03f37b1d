package admin

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/user"
	"slices"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/fsm"
)

// SystemUser asks the kernel for the user at the other end of a Unix socket (SO_PEERCRED and SO_PEERGROUPS in unix(7)). Root and
// the agent's own user are administrators. Users who were in the group when they connected are operators, and all others are
// rejected. Pass NoGroup if there is no such group.
func SystemUser(c net.Conn, group int) (name string, role fsm.Role, err error) {
	uc, ok := c.(*net.UnixConn)
	if !ok {
		return "", "", errors.New("socket user: not a Unix socket")
	}
	cred, groups, err := peerCredentials(uc)
	if err != nil {
		return "", "", fmt.Errorf("socket user: %w", err)
	}
	switch {
	case cred.Uid == 0 || int64(cred.Uid) == int64(os.Geteuid()):
		role = fsm.RoleAdmin
	case group != NoGroup && slices.Contains(append(groups, cred.Gid), uint32(group)): //nolint:gosec // group IDs fit in 32 bits
		role = fsm.RoleOperator
	case group != NoGroup:
		return "", "", fmt.Errorf("socket user: uid %d is neither root nor the agent's user, nor in group %d", cred.Uid, group)
	default:
		return "", "", fmt.Errorf("socket user: uid %d is neither root nor the agent's user", cred.Uid)
	}
	if u, err := user.LookupId(strconv.FormatUint(uint64(cred.Uid), 10)); err == nil && u.Username != "" {
		return u.Username, role, nil
	}
	return fmt.Sprintf("uid-%d", cred.Uid), role, nil
}

func peerCredentials(c syscall.Conn) (cred *unix.Ucred, groups []uint32, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, nil, err
	}
	var failed error
	if err := raw.Control(func(fd uintptr) {
		if cred, failed = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); failed == nil {
			groups, failed = peerGroups(fd)
		}
	}); err != nil {
		return nil, nil, err
	}
	return cred, groups, failed
}

// peerGroups returns the peer's supplementary groups. If the buffer is too small, the kernel reports the required size.
func peerGroups(fd uintptr) ([]uint32, error) {
	const one = unsafe.Sizeof(uint32(0))
	for groups := make([]uint32, 64); ; {
		size := uint32(uintptr(len(groups)) * one) //nolint:gosec // at most 65,536 groups
		_, _, e := unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_PEERGROUPS,
			uintptr(unsafe.Pointer(&groups[0])), uintptr(unsafe.Pointer(&size)), 0)
		n := int(uintptr(size) / one)
		switch {
		case e == 0:
			return groups[:n], nil
		case e != unix.ERANGE || n <= len(groups):
			return nil, fmt.Errorf("get the peer's groups: %w", e)
		}
		groups = make([]uint32, n)
	}
}
