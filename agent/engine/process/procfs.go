package process

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"io/fs"
	"math/bits"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	tick           = 10 * time.Millisecond // the unit of times in /proc, on all architectures that Go supports
	maxFile        = 64 << 10
	maxSocketTable = 256 << 20
	maxEntries     = 4 << 20 // of a directory; Linux has no more process IDs
	maxDescriptors = 1024    // examined in each process; servers open their listening sockets early
	cgroupRoot     = "sys/fs/cgroup"
)

// ProcFS is the System of Linux. It reads /proc and the cgroup v2 hierarchy.
type ProcFS struct {
	Root fs.FS // contains proc and sys
	Self int   // the agent's process ID
	CPUs int   // of the machine
}

// read returns the text of a small file, or "" if it cannot be read.
func (p ProcFS) read(name string) string {
	f, err := p.Root.Open(name)
	if err != nil {
		return ""
	}
	defer f.Close()
	b, _ := io.ReadAll(io.LimitReader(f, maxFile)) // callers reject incomplete text
	return string(b)
}

// value returns the rest of the line that begins with key.
func (p ProcFS) value(name, key string) string {
	_, rest, _ := strings.Cut("\n"+p.read(name), "\n"+key)
	line, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(line)
}

// list returns up to limit entries of a directory without sorting them.
func (p ProcFS) list(dir string, limit int) ([]fs.DirEntry, error) {
	f, err := p.Root.Open(dir)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if d, ok := f.(fs.ReadDirFile); ok {
		return d.ReadDir(limit)
	}
	return nil, fmt.Errorf("%s is not a directory", dir)
}

func procFile(pid int, name string) string { return "proc/" + strconv.Itoa(pid) + "/" + name }

// PIDs implements System.
func (p ProcFS) PIDs(context.Context) ([]int, error) {
	entries, err := p.list("proc", maxEntries)
	var pids []int
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil && pid != p.Self {
			pids = append(pids, pid)
		}
	}
	return pids, err
}

// Listeners implements System.
func (p ProcFS) Listeners(ctx context.Context, port uint16) (map[netip.Addr][]int, error) {
	sockets, bound := map[string]netip.Addr{}, map[netip.Addr][]int{}
	if err := p.readSockets("proc/net/tcp", port, sockets); err != nil {
		return nil, err
	}
	_ = p.readSockets("proc/net/tcp6", port, sockets) // it is missing if IPv6 is disabled
	if len(sockets) == 0 {
		return bound, nil
	}
	for _, addr := range sockets {
		bound[addr] = nil // a hidden process still takes precedence over one with a less specific address
	}
	pids, err := p.PIDs(ctx)
	for _, pid := range pids {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		descriptors, _ := p.list(procFile(pid, "fd"), maxDescriptors) // those of other users cannot be read
		for _, d := range descriptors {
			link, _ := fs.ReadLink(p.Root, procFile(pid, "fd/"+d.Name()))
			if addr, ok := sockets[link]; ok {
				bound[addr] = append(bound[addr], pid)
			}
		}
	}
	return bound, err
}

// readSockets adds the sockets of a table that listen on port. Their keys are the targets of the links in /proc/PID/fd.
func (p ProcFS) readSockets(table string, port uint16, sockets map[string]netip.Addr) error {
	f, err := p.Root.Open(table)
	if err != nil {
		return err
	}
	defer f.Close()
	const listening = "0A"
	suffix := fmt.Sprintf(":%04X", port)
	lines := bufio.NewScanner(io.LimitReader(f, maxSocketTable))
	for lines.Scan() {
		fields := strings.Fields(lines.Text())
		if len(fields) < 10 || fields[3] != listening || !strings.HasSuffix(fields[1], suffix) {
			continue
		}
		ip, _ := hex.DecodeString(strings.TrimSuffix(fields[1], suffix)) // AddrFromSlice rejects a partial address
		for word := ip; len(word) >= 4; word = word[4:] {
			binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
		}
		if addr, ok := netip.AddrFromSlice(ip); ok {
			sockets["socket:["+fields[9]+"]"] = addr.Unmap()
		}
	}
	return lines.Err()
}

// Names implements System.
func (p ProcFS) Names(_ context.Context, pid int) []string {
	exe, _ := fs.ReadLink(p.Root, procFile(pid, "exe")) // that of another user cannot be read
	return []string{strings.TrimSpace(p.read(procFile(pid, "comm"))), path.Base(strings.TrimSuffix(exe, " (deleted)"))}
}

// stat returns a function that reads the fields of /proc/PID/stat by their numbers in proc(5).
func (p ProcFS) stat(pid int) (field func(int) int64, ok bool) {
	text := p.read(procFile(pid, "stat"))
	fields := strings.Fields(text[strings.LastIndexByte(text, ')')+1:]) // the name may contain spaces and parentheses
	return func(n int) int64 {
		v, _ := strconv.ParseInt(fields[n-3], 10, 64)
		return v
	}, len(fields) >= 20
}

// Parent implements System.
func (p ProcFS) Parent(_ context.Context, pid int) int {
	if field, ok := p.stat(pid); ok {
		return int(field(4))
	}
	return 0
}

// Times implements System.
func (p ProcFS) Times(_ context.Context, pid int) (Times, bool) {
	field, ok := p.stat(pid)
	if !ok {
		return Times{}, false
	}
	return Times{Started: field(22), Own: time.Duration(field(14)+field(15)) * tick, Reaped: time.Duration(field(16)+field(17)) * tick}, true
}

// Cores implements System. It considers the CPU affinity of the process and the quota of its cgroup.
func (p ProcFS) Cores(pid int) float64 {
	allowed := 0
	for word := range strings.SplitSeq(p.value(procFile(pid, "status"), "Cpus_allowed:"), ",") {
		mask, _ := strconv.ParseUint(word, 16, 64)
		allowed += bits.OnesCount64(mask)
	}
	if allowed == 0 || allowed > p.CPUs { // the mask may include CPUs that are offline
		allowed = p.CPUs
	}
	return min(float64(allowed), p.quota(path.Join(cgroupRoot, p.value(procFile(pid, "cgroup"), "0::"))))
}

// quota returns how many cores a cgroup may use. The limits of its ancestors apply too.
func (p ProcFS) quota(dir string) float64 {
	cores := float64(p.CPUs)
	for ; strings.HasPrefix(dir, cgroupRoot); dir = path.Dir(dir) {
		var quota, period float64
		if _, err := fmt.Sscan(p.read(dir+"/cpu.max"), &quota, &period); err == nil && quota > 0 && period > 0 {
			cores = min(cores, quota/period)
		}
	}
	return cores
}

// FindUnit implements System. It searches slices and users' service managers. If the machine also has cgroup v1, the
// v2 hierarchy is in the directory "unified".
func (p ProcFS) FindUnit(name string) (string, error) {
	for dirs := []string{cgroupRoot}; len(dirs) > 0; dirs = slices.Delete(dirs, 0, 1) {
		entries, _ := p.list(dirs[0], maxEntries) // a slice may have been removed meanwhile
		for _, e := range entries {
			switch n := e.Name(); {
			case n == name:
				return dirs[0] + "/" + n, nil
			case n == "unified" || strings.HasSuffix(n, ".slice") || strings.HasPrefix(n, "user@"):
				dirs = append(dirs, dirs[0]+"/"+n)
			}
		}
	}
	return "", fmt.Errorf("the unit %s is not running, or the machine does not use cgroup v2", name)
}

// Cgroup implements System.
func (p ProcFS) Cgroup(dir string) (time.Duration, float64, error) {
	used, err := strconv.ParseInt(p.value(dir+"/cpu.stat", "usage_usec "), 10, 64)
	if err != nil {
		return 0, 0, fmt.Errorf("/%s/cpu.stat is unreadable or has no usage_usec", dir)
	}
	return time.Duration(used) * time.Microsecond, p.quota(dir), nil
}
