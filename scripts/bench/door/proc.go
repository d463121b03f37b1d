//go:build linux

package door

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// tick is the unit of CPU times in /proc.
const tick = 10 * time.Millisecond

var errProc = errors.New("unexpected format in /proc")

// parseParent reads /proc/PID/stat. The second field is the program's name in parentheses
// and may hold blanks and parentheses itself.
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
			if i != 3 && i != 4 { // idle, iowait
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

// parseRSS reads the resident memory in /proc/PID/smaps_rollup, in bytes.
func parseRSS(text []byte) (int64, error) {
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) == 3 && fields[0] == "Rss:" && fields[2] == "kB" {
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
