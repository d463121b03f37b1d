//go:build !linux

package process

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"runtime"
	"time"

	"github.com/shirou/gopsutil/v4/net"
	"github.com/shirou/gopsutil/v4/process"
)

// Local returns the System of this machine.
func Local() System { return portable{} }

// portable is the System of Windows and macOS. It uses a new handle for each call, because gopsutil caches what it has read.
type portable struct{}

func handle(pid int) *process.Process { return &process.Process{Pid: int32(pid)} }

func (portable) PIDs(ctx context.Context) ([]int, error) {
	all, err := process.PidsWithContext(ctx)
	var pids []int
	for _, pid := range all {
		if int(pid) != os.Getpid() {
			pids = append(pids, int(pid))
		}
	}
	return pids, err
}

func (portable) Listeners(ctx context.Context, port uint16) (map[netip.Addr][]int, error) {
	all, err := net.ConnectionsWithContext(ctx, "tcp")
	bound := map[netip.Addr][]int{}
	for _, c := range all {
		if c.Status != "LISTEN" || c.Laddr.Port != uint32(port) {
			continue
		}
		addr, err := netip.ParseAddr(c.Laddr.IP)
		if err != nil { // macOS writes "*"
			addr = netip.IPv6Unspecified()
		}
		bound[addr.Unmap()] = append(bound[addr.Unmap()], int(c.Pid))
	}
	return bound, err
}

func (portable) Names(ctx context.Context, pid int) []string {
	name, _ := handle(pid).NameWithContext(ctx) // an empty name matches nothing
	return []string{name}
}

func (portable) Parent(ctx context.Context, pid int) int {
	parent, _ := handle(pid).PpidWithContext(ctx) // 0 on failure
	return int(parent)
}

func (portable) Times(ctx context.Context, pid int) (Times, bool) {
	started, err := handle(pid).CreateTimeWithContext(ctx)
	if err != nil {
		return Times{}, false
	}
	t, err := handle(pid).TimesWithContext(ctx)
	if err != nil {
		return Times{}, false
	}
	own := time.Duration((t.User + t.System) * float64(time.Second))
	return Times{Started: started, Own: own}, own > 0 // macOS returns zeros for a process of another user
}

func (portable) Cores(int) float64 { return float64(runtime.NumCPU()) }

var errNoUnits = errors.New("systemd units exist only on Linux")

func (portable) FindUnit(string) (string, error) { return "", errNoUnits }

func (portable) Cgroup(string) (time.Duration, float64, error) { return 0, 0, errNoUnits }
