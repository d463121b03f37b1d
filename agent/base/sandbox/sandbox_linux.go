package sandbox

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Version returns the version of Landlock's ABI. If no rules can be applied, it returns 0 and an error that says what is needed.
func Version() (int, error) {
	abi, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	switch {
	case errno == unix.EOPNOTSUPP:
		return 0, errors.New("needs landlock in the kernel's boot parameter lsm")
	case errno == unix.EPERM:
		return 0, errors.New("needs the landlock_* calls, which the unit's SystemCallFilter or the container's seccomp profile denies")
	case errno != 0 || abi < ABIFiles:
		return 0, errors.New("needs Linux 5.19 with Landlock")
	case auditArch() == 0:
		return 0, errors.New("needs an amd64 or arm64 processor")
	}
	return int(abi), nil
}

const (
	self   = "/proc/self/exe"
	marker = "usher-sandbox" // the first argument of a process that confines itself and then becomes the program

	// inert precedes the name of each of the program's variables until it starts.
	inert = "USHER_SANDBOX_"
)

// Wrap changes cmd, whose first argument must be the program's path, so that it runs under the rules.
// Its variables take effect only under the rules, because one such as LD_PRELOAD would run code in the processes before that.
// If the rules cannot be applied, the program does not run: the process prints why, and exits with status 126.
func Wrap(cmd *exec.Cmd, r Rules) {
	text, _ := json.Marshal(r) // Strings and numbers cannot fail.
	cmd.Path, cmd.Args = self, append([]string{self, marker, string(text)}, cmd.Args...)

	cmd.Env = cmd.Environ()
	for i := range cmd.Env {
		cmd.Env[i] = inert + cmd.Env[i]
	}
}

// programEnv returns the variables that Wrap has found in the command.
func programEnv() (env []string) {
	for _, variable := range os.Environ() {
		if own, ok := strings.CutPrefix(variable, inert); ok {
			env = append(env, own)
		}
	}
	return env
}

// This is an init function so that every binary that can call Wrap can also apply the rules, test binaries included. Landlock confines
// only the calling thread. That suffices, because init stays on the main thread, and execve ends all others.
func init() {
	if len(os.Args) < 4 || os.Args[0] != self || os.Args[1] != marker {
		return
	}
	var r Rules
	err := json.Unmarshal([]byte(os.Args[2]), &r)
	if err == nil {
		err = r.apply()
	}
	if err == nil {
		err = syscall.Exec(os.Args[3], os.Args[3:], programEnv())
	}
	fmt.Fprintf(os.Stderr, "usher: cannot run %s in isolation: %v\n", os.Args[3], err)
	syscall.Exit(126)
}

// Sets of Landlock's rights on files.
const (
	readRights   = unix.LANDLOCK_ACCESS_FS_EXECUTE | unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_READ_DIR
	writeRights  = ^uint64(unix.LANDLOCK_ACCESS_FS_MAKE_CHAR | unix.LANDLOCK_ACCESS_FS_MAKE_BLOCK)
	sharedRights = unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE | unix.LANDLOCK_ACCESS_FS_TRUNCATE |
		unix.LANDLOCK_ACCESS_FS_MAKE_REG | unix.LANDLOCK_ACCESS_FS_REMOVE_FILE
	// fileRights are the only ones that a rule may have if its path is not a directory.
	fileRights = unix.LANDLOCK_ACCESS_FS_EXECUTE | unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE |
		unix.LANDLOCK_ACCESS_FS_TRUNCATE | unix.LANDLOCK_ACCESS_FS_RESOLVE_UNIX
)

// ruleset is the start of struct landlock_ruleset_attr. Older kernels accept it if the fields that they lack are 0.
type ruleset struct{ files, network, scopes uint64 }

// restricted returns what is denied unless a rule allows it.
func restricted(abi int) ruleset {
	a := ruleset{files: unix.LANDLOCK_ACCESS_FS_REFER<<1 - 1}
	if abi >= ABITruncation {
		a.files |= unix.LANDLOCK_ACCESS_FS_TRUNCATE
	}
	if abi >= ABIPorts {
		a.network = unix.LANDLOCK_ACCESS_NET_BIND_TCP | unix.LANDLOCK_ACCESS_NET_CONNECT_TCP
	}
	if abi >= ABISignals {
		a.scopes = unix.LANDLOCK_SCOPE_SIGNAL | unix.LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET
	}
	if abi >= ABISockets {
		a.files |= unix.LANDLOCK_ACCESS_FS_RESOLVE_UNIX
	}
	return a
}

// apply confines the calling thread.
func (r Rules) apply() error {
	attr := restricted(r.ABI)
	set, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr), 0)
	if errno != 0 {
		return fmt.Errorf("create the rules: %w", errno)
	}
	for rights, paths := range map[uint64][]string{
		readRights: r.Read, writeRights: r.Write, sharedRights: r.Shared, unix.LANDLOCK_ACCESS_FS_RESOLVE_UNIX: r.Sockets,
	} {
		for _, path := range paths {
			if err := allowPath(set, path, rights&attr.files); err != nil {
				return fmt.Errorf("allow %s: %w", path, err)
			}
		}
	}
	if attr.network != 0 {
		if err := r.allowPorts(set); err != nil {
			return err
		}
	}
	if err := dropPrivileges(); err != nil {
		return fmt.Errorf("drop privileges: %w", err)
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, set, 0, 0); errno != 0 {
		return fmt.Errorf("apply the rules: %w", errno)
	}
	return filterCalls()
}

func allowPath(set uintptr, path string, rights uint64) error {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return nil // The program could not reach the path anyway.
	} else if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	var info unix.Stat_t
	if unix.Fstat(fd, &info) != nil || info.Mode&unix.S_IFMT != unix.S_IFDIR {
		rights &= fileRights
	}
	if rights == 0 {
		return nil
	}
	return addRule(set, unix.LANDLOCK_RULE_PATH_BENEATH,
		unsafe.Pointer(&unix.LandlockPathBeneathAttr{Allowed_access: rights, Parent_fd: int32(fd)}))
}

// allowPorts adds a rule for each open port, because Landlock has neither ranges nor rules that deny.
func (r Rules) allowPorts(set uintptr) error {
	const ruleNetPort = 2
	for port := range 1 << 16 {
		has := func(p Ports) bool { return p[0] <= port && port <= p[1] }
		rule := struct{ rights, port uint64 }{unix.LANDLOCK_ACCESS_NET_CONNECT_TCP, uint64(port)}
		if port != r.Own && slices.ContainsFunc(r.Closed, has) {
			continue
		}
		if port == r.Own || !slices.ContainsFunc(r.NoListen, has) {
			rule.rights |= unix.LANDLOCK_ACCESS_NET_BIND_TCP
		}
		if err := addRule(set, ruleNetPort, unsafe.Pointer(&rule)); err != nil {
			return fmt.Errorf("allow port %d: %w", port, err)
		}
	}
	return nil
}

func addRule(set, kind uintptr, rule unsafe.Pointer) error {
	if _, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, set, kind, uintptr(rule), 0, 0, 0); errno != 0 {
		return errno
	}
	return nil
}

// dropPrivileges matters if the caller is root, whose capabilities open other processes' environments and raw sockets in spite of
// Landlock. It keeps the capability to ignore the modes of files, which the rules limit to the allowed paths.
func dropPrivileges() error {
	header, sets := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return err
	}
	kept := sets[0].Permitted & (1 << unix.CAP_DAC_OVERRIDE)
	sets = [2]unix.CapUserData{{Effective: kept, Permitted: kept}}
	return errors.Join(unix.Capset(&header, &sets[0]), unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
}

// auditArch returns the kernel's name for this processor's system calls, or 0 if filterCalls does not support it.
func auditArch() uint32 {
	return map[string]uint32{"amd64": unix.AUDIT_ARCH_X86_64, "arm64": unix.AUDIT_ARCH_AARCH64}[runtime.GOARCH]
}
