//go:build linux

package door

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// The proxy has one core to itself; the load and the backend share the other.
const (
	proxyCore = 0
	loadCore  = 1
)

// mark is a snapshot of the counters.
type mark struct {
	at          time.Time
	cpu         time.Duration
	proxy, load coreTime
	done        float64 // number of requests completed so far
}

// takeMark reads the CPU times of the proxy's processes and of both cores.
func takeMark(pids []int, done float64) (mark, error) {
	cpu, err := totalTime(pids)
	if err != nil {
		return mark{}, err
	}

	m := mark{done: done, cpu: cpu}
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return m, fmt.Errorf("read the times of the cores: %w", err)
	}
	var err2 error
	m.proxy, err = parseCore(text, proxyCore)
	m.load, err2 = parseCore(text, loadCore)
	m.at = time.Now()
	return m, errors.Join(err, err2)
}

// between returns the difference between two marks.
func between(from, to mark) sample {
	s := sample{Requests: to.done - from.done, Window: to.at.Sub(from.at), CPU: to.cpu - from.cpu, LoadCore: to.load.taken(from.load)}
	s.Others = to.proxy.taken(from.proxy) - s.CPU.Seconds()/s.Window.Seconds()
	return s
}

// awaitRest waits until a proxy has finished its work, and returns its CPU time.
func awaitRest(pids []int) (time.Duration, error) {
	const (
		window = 10 * time.Millisecond // The clock of a running process advances only at the kernel's ticks.
		limit  = 20 * time.Second
	)

	before := -window
	for range limit / window {
		cpu, err := totalTime(pids)
		if err != nil || cpu-before < window/20 {
			return cpu, err
		}
		before = cpu
		time.Sleep(window)
	}
	return 0, fmt.Errorf("the proxy is still busy %s after its load has stopped", limit)
}

func totalTime(pids []int) (sum time.Duration, err error) {
	for _, pid := range pids {
		cpu, err := processorTime(pid)
		if err != nil {
			return 0, fmt.Errorf("read the processor time of the proxy, which may have crashed: %w", err)
		}
		sum += cpu
	}
	return sum, nil
}

// processorTime reads a process's CPU clock, using the ID that clock_getcpuclockid(3) would return. /proc is too coarse: its
// resolution is an eighth of a turn.
func processorTime(pid int) (time.Duration, error) {
	var t unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|2), &t) //nolint:gosec // IDs have 22 bits
	return time.Duration(t.Nano()), err
}

func readParent(pid int) (int, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	return parseParent(text)
}

// withChildren returns pids and their descendants, because some proxies have worker processes.
func withChildren(pids []int) []int {
	parents := map[int]int{}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return pids
	}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		if parent, err := readParent(pid); err == nil { // an error means that the process has just exited
			parents[pid] = parent
		}
	}
	var out []int
	for _, pid := range pids {
		out = append(out, family(pid, parents)...)
	}
	slices.Sort(out)
	return out
}

// resident returns the total private memory of pids and their descendants, in bytes. Pages of files do not count, because the kernel
// drops those of a program's unused code at any time.
func resident(pids []int) (int64, error) {
	var sum int64
	for _, pid := range withChildren(pids) {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		if err != nil {
			return 0, fmt.Errorf("read the memory of the proxy: %w", err)
		}
		n, err := parseRSS(text)
		if err != nil {
			return 0, err
		}
		sum += n
	}
	return sum, nil
}

// tick is the unit of CPU times in /proc.
const tick = 10 * time.Millisecond

var errProc = errors.New("unexpected format in /proc")

// parseParent returns the parent's ID from /proc/PID/stat. The second field is the program's name in parentheses, which may itself
// contain spaces and parentheses.
func parseParent(text []byte) (int, error) {
	i := bytes.LastIndexByte(text, ')')
	fields := strings.Fields(string(text[i+1:]))
	if i < 0 || len(fields) < 2 {
		return 0, fmt.Errorf("read the stat of a process: %w", errProc)
	}
	return strconv.Atoi(fields[1])
}

// coreTime holds a core's cumulative busy and total time.
type coreTime struct{ busy, all time.Duration }

// parseCore parses one core's line in /proc/stat. I/O wait counts as idle, and guest time is already included in user time. Steal
// time was not available to this machine, so it counts as busy.
func parseCore(text []byte, core int) (t coreTime, err error) {
	name := fmt.Sprintf("cpu%d", core)
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) < 9 || fields[0] != name {
			continue
		}
		for i, field := range fields[1:9] {
			n, err := strconv.ParseInt(field, 10, 64)
			if err != nil {
				return t, fmt.Errorf("read the times of core %d: %w", core, err)
			}
			d := time.Duration(n) * tick
			t.all += d
			if i != 3 && i != 4 { // columns 3 and 4 are idle and iowait, which are not busy time
				t.busy += d
			}
		}
		return t, nil
	}
	return t, fmt.Errorf("read the times of core %d: %w", core, errProc)
}

// taken returns the fraction of time that the core has been busy since the earlier reading.
func (t coreTime) taken(since coreTime) float64 {
	if t.all == since.all {
		return 0
	}
	return float64(t.busy-since.busy) / float64(t.all-since.all)
}

// parseRSS reads the resident memory that no file backs in /proc/PID/smaps_rollup, in bytes.
func parseRSS(text []byte) (int64, error) {
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) == 3 && fields[0] == "Anonymous:" && fields[2] == "kB" {
			n, err := strconv.ParseInt(fields[1], 10, 64)
			return n * 1024, err
		}
	}
	return 0, fmt.Errorf("read the memory of a process: %w", errProc)
}

// family returns pid and its descendants, given each process's parent.
func family(pid int, parents map[int]int) []int {
	out := []int{pid}
	for i := 0; i < len(out); i++ {
		for child, parent := range parents {
			if parent == out[i] {
				out = append(out, child)
			}
		}
	}
	return out
}
