package process

import (
	"context"
	"errors"
	"unsafe"

	"golang.org/x/sys/windows"
)

// table is the kernel's list of processes, which any account may read. gopsutil opens each process instead, and the service's account
// may not open those of the engines.
type table map[int32]tableEntry

type tableEntry struct {
	name         string
	started, cpu int64 // in units of 100 ns
}

// readTable returns the current processes, or none after a failure.
func readTable() table {
	for size := uint32(512 << 10); size <= 256<<20; size *= 2 {
		buffer := make([]uint64, size/8) // Use uint64, because the table's entries must be aligned.
		first := unsafe.Pointer(&buffer[0])
		err := windows.NtQuerySystemInformation(windows.SystemProcessInformation, first, size, nil)
		if err == nil {
			return parseTable(first)
		}
		if !errors.Is(err, windows.STATUS_INFO_LENGTH_MISMATCH) {
			break
		}
	}
	return nil
}

func parseTable(at unsafe.Pointer) table {
	all := table{}
	for {
		p := (*windows.SYSTEM_PROCESS_INFORMATION)(at)
		// Skip a process without threads. It has exited, and is listed only because handles to it are still open.
		if p.NumberOfThreads > 0 {
			name := windows.UTF16ToString(unsafe.Slice(p.ImageName.Buffer, p.ImageName.Length/2))
			all[int32(p.UniqueProcessID)] = tableEntry{normalize(name), p.CreateTime, p.UserTime + p.KernelTime}
		}
		if p.NextEntryOffset == 0 {
			return all
		}
		at = unsafe.Add(at, p.NextEntryOffset)
	}
}

func (t table) names(_ context.Context, pid int32) []string { return []string{t[pid].name} }

func (t table) times(_ context.Context, pid int32) (started int64, seconds float64, ok bool) {
	p, ok := t[pid]
	return p.started / 1e4, float64(p.cpu) / 1e7, ok
}
