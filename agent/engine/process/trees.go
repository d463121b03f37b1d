package process

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"strings"
)

// Usage is what a tree of processes uses.
type Usage struct {
	Bytes   int64   // resident memory; except on Linux, shared pages count for each process
	Seconds float64 // CPU time of the processes that still exist
}

// Trees measures programs that run under package supervise. The zero value is ready, and is not safe for concurrent use.
type Trees struct{ family family }

// Measure returns the usage of each root and its descendants.
func (t *Trees) Measure(ctx context.Context, roots []int) map[int]Usage {
	if len(roots) == 0 {
		t.family = family{} // Forget all parents, because the process IDs may be reused before the next call.
		return nil
	}
	for pid, parent := range t.family.parents {
		// The parent has exited, and a supervisor may have adopted the process, so its parent must be read again.
		if _, alive := t.family.parents[parent]; !alive && parent != 0 {
			delete(t.family.parents, pid)
		}
	}
	children, all, out := t.family.children(ctx), readTable(), map[int]Usage{}
	for _, root := range roots {
		var u Usage
		tree := treeTimes(ctx, children, all, []int32{int32(root)})
		if runtime.GOOS == "linux" {
			delete(tree, int32(root)) // The root is the supervisor, which is not part of the program.
		}
		for pid, seconds := range tree {
			u.Bytes, u.Seconds = u.Bytes+residentBytes(ctx, pid, len(tree) > 1), u.Seconds+seconds
		}
		out[root] = u
	}
	return out
}

// residentBytes returns a process's memory, or 0 if it is gone. Forked workers share most of their pages, so if forked is set, it
// returns the proportional set size where possible. That takes longer to read; see proc_pid_smaps(5).
func residentBytes(ctx context.Context, pid int32, forked bool) int64 {
	if forked && runtime.GOOS == "linux" {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		_, rest, _ := strings.Cut(string(text), "\nPss:")
		var kib int64
		if _, err := fmt.Sscan(rest, &kib); err == nil {
			return kib << 10
		}
	}
	m, err := handle(pid).MemoryInfoWithContext(ctx)
	if err != nil {
		return 0
	}
	return int64(m.RSS)
}
