package process

import (
	"context"
	"runtime"
)

// Usage is what a tree of processes uses.
type Usage struct {
	Bytes   int64   // resident memory; pages that several processes share count for each
	Seconds float64 // CPU time of the processes that still exist
}

// Trees measures programs that run under package supervise. The zero value is ready, and is not safe for concurrent use.
type Trees struct{ family family }

// Measure returns the usage of each root and its descendants.
func (t *Trees) Measure(ctx context.Context, roots []int) map[int]Usage {
	if len(roots) == 0 {
		t.family = family{} // The IDs may have been reused by the next call.
		return nil
	}
	for pid, parent := range t.family.parents {
		if _, alive := t.family.parents[parent]; !alive && parent != 0 { // A supervisor may have adopted it.
			delete(t.family.parents, pid)
		}
	}
	children, all, out := t.family.children(ctx), readTable(), map[int]Usage{}
	for _, root := range roots {
		var u Usage
		for pid, seconds := range treeTimes(ctx, children, all, []int32{int32(root)}) {
			supervisor := runtime.GOOS == "linux" && int(pid) == root
			if m, err := handle(pid).MemoryInfoWithContext(ctx); err == nil && !supervisor {
				u.Bytes, u.Seconds = u.Bytes+int64(m.RSS), u.Seconds+seconds
			}
		}
		out[root] = u
	}
	return out
}
