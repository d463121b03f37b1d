//go:build !windows

package process

import (
	"context"
	"path/filepath"
	"runtime"
	"strings"
)

// table describes the machine's processes. Outside Windows, it reads each one on demand.
type table struct{}

func readTable() table { return table{} }

// names returns the normalized names of a process and of its executable file. One that cannot be read matches nothing.
func (table) names(ctx context.Context, pid int32) []string {
	name, _ := handle(pid).NameWithContext(ctx)
	exe, _ := handle(pid).ExeWithContext(ctx)
	return []string{normalize(name), normalize(filepath.Base(strings.TrimSuffix(exe, " (deleted)")))}
}

// times returns a process's start time in milliseconds and its CPU seconds, or false if they cannot be read.
func (table) times(ctx context.Context, pid int32) (started int64, seconds float64, ok bool) {
	started, _ = handle(pid).CreateTimeWithContext(ctx)
	t, err := handle(pid).TimesWithContext(ctx)
	if err != nil {
		return 0, 0, false
	}
	seconds = t.User + t.System
	// macOS reports zero times for the processes of other users, so there zero means that the process cannot be read.
	return started, seconds, seconds > 0 || runtime.GOOS != "darwin"
}
