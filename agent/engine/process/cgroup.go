package process

import (
	"context"
	"fmt"
	"math/bits"
	"os"
	"path"
	"strconv"
	"strings"
)

const cgroupRoot = "sys/fs/cgroup"

// machine reads the parts of Linux's /proc and cgroup v2 hierarchy that gopsutil does not cover. On other systems
// the files are missing, so no limits apply and no unit is found.
type machine struct {
	root string // contains proc and sys
	cpus int
}

// value returns the rest of the line that begins with key in one of the kernel's small files, or "" if there is none.
func (m machine) value(file, key string) string {
	text, _ := os.ReadFile(path.Join(m.root, file))
	_, rest, _ := strings.Cut("\n"+string(text), "\n"+key)
	line, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(line)
}

// cores returns how many cores a process may use, given its CPU affinity and the quota of its cgroup.
func (m machine) cores(pid int32) float64 {
	dir, allowed := fmt.Sprint("proc/", pid), 0
	for word := range strings.SplitSeq(m.value(dir+"/status", "Cpus_allowed:"), ",") {
		mask, _ := strconv.ParseUint(word, 16, 64)
		allowed += bits.OnesCount64(mask)
	}
	if allowed == 0 {
		allowed = m.cpus
	}
	return min(float64(allowed), m.quota(path.Join(cgroupRoot, m.value(dir+"/cgroup", "0::"))))
}

// quota returns how many cores a cgroup may use. The limits of its ancestors apply too.
func (m machine) quota(dir string) float64 {
	cores := float64(m.cpus)
	for ; strings.HasPrefix(dir, cgroupRoot); dir = path.Dir(dir) {
		var quota, period float64
		if _, err := fmt.Sscan(m.value(dir+"/cpu.max", ""), &quota, &period); err == nil && quota > 0 && period > 0 {
			cores = min(cores, quota/period)
		}
	}
	return cores
}

// findUnit returns the cgroup of a running systemd unit. It searches slices and users' service managers. If the
// machine also has cgroup v1, the v2 hierarchy is in the directory "unified".
func (m machine) findUnit(name string) (string, error) {
	for dirs := []string{cgroupRoot}; len(dirs) > 0; dirs = dirs[1:] {
		entries, _ := os.ReadDir(path.Join(m.root, dirs[0])) // a slice may have been removed meanwhile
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

// openUnit returns a source that reads a systemd unit's CPU usage.
func (m machine) openUnit(name string) (source, error) {
	dir, err := m.findUnit(name)
	if err != nil {
		return nil, err
	}
	read := func() (int64, error) { return strconv.ParseInt(m.value(dir+"/cpu.stat", "usage_usec "), 10, 64) }
	before, err := read()
	if err != nil {
		return nil, fmt.Errorf("/%s/cpu.stat is unreadable or has no usage_usec", dir)
	}
	return func(context.Context) (usage, bool) {
		now, err := read()
		used := now - before
		before = now
		return usage{total: float64(used) / 1e6, cores: m.quota(dir)}, err == nil && used >= 0 // a restart resets the counter
	}, nil
}
