package process

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"

	"github.com/shirou/gopsutil/v4/net"
	"github.com/shirou/gopsutil/v4/process"
)

// maxDescriptors is how many open files of each process a search examines. Servers open their listening sockets early.
const maxDescriptors = 1024

// handle returns a new handle for each use, because gopsutil caches what it has read.
func handle(pid int32) *process.Process { return &process.Process{Pid: pid} }

// isOther reports whether pid is a process other than the agent. gopsutil returns 0 for a process that it cannot see.
func isOther(pid int32) bool { return pid > 0 && int(pid) != os.Getpid() }

func findByName(ctx context.Context, name string) ([]int32, error) {
	pids, err := process.PidsWithContext(ctx)
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	all := readTable()
	pids = slices.DeleteFunc(pids, func(pid int32) bool { return !isOther(pid) || !slices.Contains(all.names(ctx, pid), normalize(name)) })
	if len(pids) == 0 {
		return nil, fmt.Errorf("no process named %s is visible to the agent", name)
	}
	return pids, nil
}

// findByPort returns the process that accepts the connections to addr.
func findByPort(ctx context.Context, addr netip.AddrPort) ([]int32, error) {
	pid, err := listener(ctx, addr, 0)
	switch {
	case err != nil:
		return nil, fmt.Errorf("list sockets: %w", err)
	case !isOther(pid):
		return nil, fmt.Errorf("the process that listens on port %d is not visible to the agent", addr.Port())
	case isForwarder(ctx, pid):
		return nil, fmt.Errorf("port %d belongs to %s, which only forwards connections", addr.Port(), readTable().names(ctx, pid)[0])
	}
	// A shared socket is listed with only one of its owners. If that is a worker, the engine is its supervisor.
	if parent, _ := handle(pid).PpidWithContext(ctx); isOther(parent) && !isForwarder(ctx, parent) {
		if owner, _ := listener(ctx, addr, parent); owner == parent {
			pid = parent
		}
	}
	return []int32{pid}, nil
}

// listener returns an owner of the socket that accepts the connections to addr, or 0. If pid is not 0, it considers
// only the sockets of that process. The most specific address wins.
func listener(ctx context.Context, addr netip.AddrPort, pid int32) (int32, error) {
	var sockets []net.ConnectionStat
	var err error
	if runtime.GOOS == "linux" { // Only Linux has this cheaper way to list sockets.
		sockets, err = net.ConnectionsPidMaxWithoutUidsWithContext(ctx, "tcp", pid, maxDescriptors)
	} else {
		sockets, err = net.ConnectionsPidWithContext(ctx, "tcp", pid)
	}
	owners := map[netip.Addr]int32{}
	for _, s := range sockets {
		if s.Status == "LISTEN" && s.Laddr.Port == uint32(addr.Port()) {
			ip, err := netip.ParseAddr(s.Laddr.IP)
			if err != nil { // macOS writes "*" for a socket that listens on all addresses.
				ip = netip.IPv6Unspecified()
			}
			owners[ip.Unmap()] = s.Pid
		}
	}
	if owner, ok := owners[addr.Addr()]; ok {
		return owner, err
	}
	if owner, ok := owners[netip.IPv4Unspecified()]; ok && addr.Addr().Is4() {
		return owner, err
	}
	return owners[netip.IPv6Unspecified()], err
}

// normalize removes the differences between operating systems from the name of a program.
func normalize(name string) string { return strings.TrimSuffix(strings.ToLower(name), ".exe") }

// isInterpreter reports whether a process computes on one thread. It ignores a version, as in python3.12.
func isInterpreter(ctx context.Context, pid int32) bool {
	return slices.ContainsFunc(readTable().names(ctx, pid), func(name string) bool {
		interpreters := []string{"r", "rscript", "rterm", "python", "pythonw", "pypy", "node", "nodejs", "ruby"}
		return slices.Contains(interpreters, strings.TrimRight(name, "0123456789."))
	})
}

// isForwarder reports whether a process listens on behalf of another one, so that its CPU time says nothing about the engine.
func isForwarder(ctx context.Context, pid int32) bool {
	return slices.ContainsFunc(readTable().names(ctx, pid), func(name string) bool {
		return slices.Contains([]string{
			"systemd", "systemd-socket-proxyd", "init", "launchd", "inetd", "xinetd", "system", "svchost", "wslrelay",
			"docker-proxy", "dockerd", "com.docker.backend", "vpnkit", "rootlesskit", "rootlessport", "conmon", "slirp4netns",
			"pasta", "pasta.avx2", "gvproxy", "kubectl", "ssh", "sshd", "sshd-session", "socat", "stunnel", "stunnel4",
			"nginx", "haproxy", "envoy", "caddy", "traefik",
		}, name)
	})
}
