package process

import (
	"context"
	"errors"
	"runtime"
	"slices"

	"github.com/shirou/gopsutil/v4/process"
)

// openTree returns a source that reads the CPU usage of the given processes and their descendants.
func (m *meter) openTree(ctx context.Context, roots []int32) (source, error) {
	before := m.family.times(ctx, roots)
	if len(before) == 0 {
		return nil, errors.New("the agent cannot read the CPU time of the engine's process")
	}
	cores, interpreter := m.machine.cores(roots[0]), isInterpreter(ctx, roots[0])
	return func(ctx context.Context) (usage, bool) {
		u, now := usage{cores: cores}, m.family.times(ctx, roots)
		for pid, seconds := range now {
			u.total += max(seconds-before[pid], 0) // a new process counts in full
		}
		roots = slices.DeleteFunc(roots, func(pid int32) bool {
			seconds, alive := now[pid]
			return !alive || seconds < before[pid] // if its time has decreased, another process has its ID
		})
		for _, pid := range roots {
			if interpreter {
				u.serial += (now[pid] - before[pid]) / float64(len(roots))
			}
		}
		before = now
		return u, len(roots) > 0
	}, nil
}

// family remembers the parent of each process of the machine, so that only new processes have to be read.
type family struct{ parents map[int32]int32 }

// children returns the IDs of the machine's processes by the IDs of their parents.
func (f *family) children(ctx context.Context) map[int32][]int32 {
	pids, _ := process.PidsWithContext(ctx) // after a failure, this sample includes no children
	parents, children := make(map[int32]int32, len(pids)), map[int32][]int32{}
	for _, pid := range pids {
		parent, known := f.parents[pid]
		if !known && isOther(pid) {
			parent, _ = handle(pid).PpidWithContext(ctx) // a process that cannot be read has no valid parent
		}
		parents[pid], children[parent] = parent, append(children[parent], pid)
	}
	f.parents = parents
	return children
}

// times returns the CPU seconds of those of the roots and their descendants that can be read.
func (f *family) times(ctx context.Context, roots []int32) map[int32]float64 {
	seconds, children := map[int32]float64{}, f.children(ctx)
	var add func(pid int32, notBefore int64)
	add = func(pid int32, notBefore int64) {
		if _, added := seconds[pid]; added {
			return
		}
		// An orphan keeps the ID of its parent, which a younger process may have now.
		started, _ := handle(pid).CreateTimeWithContext(ctx)
		t, err := handle(pid).TimesWithContext(ctx)
		if err != nil || started < notBefore || t.User+t.System == 0 && runtime.GOOS == "darwin" { // macOS has zeros for other users
			return
		}
		seconds[pid] = t.User + t.System
		for _, child := range children[pid] {
			add(child, started-1000) // in milliseconds; the boot time that Linux's start times depend on varies by a second
		}
	}
	for _, pid := range roots {
		add(pid, 0)
	}
	return seconds
}
