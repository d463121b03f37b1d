package process

import (
	"os"
	"path"
	"strconv"
	"strings"
)

// ContainerMemory takes the machine's available and total memory in bytes, and returns those of this process's container instead
// if its limit leaves less available.
func ContainerMemory(free, total uint64) (uint64, uint64) {
	return machine{root: "/"}.memory(free, total)
}

func (m machine) memory(free, total uint64) (uint64, uint64) {
	base, own := cgroupRoot, m.value("proc/self/cgroup", "0::")
	limitFile, usageFile, statPrefix := "/memory.max", "/memory.current", ""
	groups, _ := os.ReadFile(path.Join(m.root, "proc/self/cgroup"))
	if _, rest, v1 := strings.Cut(string(groups), ":memory:"); v1 {
		own, _, _ = strings.Cut(rest, "\n")
		base, limitFile, usageFile, statPrefix = cgroupRoot+"/memory", "/memory.limit_in_bytes", "/memory.usage_in_bytes", "total_"
	}
	physical := total
	// The limits of ancestors apply too. A container may see its own cgroup at the root, whatever its path is.
	for dir := path.Join(base, own); strings.HasPrefix(dir, base); dir = path.Dir(dir) {
		number := func(file, key string) uint64 {
			n, _ := strconv.ParseUint(m.value(dir+file, key), 10, 64) // 0 for "max" or a missing file
			return n
		}
		limit := number(limitFile, "")
		// Skip a cgroup without an effective limit, and the agent's own systemd unit, which does not contain the engines.
		if limit == 0 || limit >= physical || strings.HasSuffix(dir, ".service") {
			continue
		}
		// Subtract cached files: they count as used, but the kernel drops them when memory is needed.
		cached := number("/memory.stat", statPrefix+"active_file ") + number("/memory.stat", statPrefix+"inactive_file ")
		used := max(number(usageFile, ""), cached) - cached
		if left := limit - min(used, limit); left < free {
			free, total = left, limit
		}
	}
	return free, total
}
