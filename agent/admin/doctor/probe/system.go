package probe

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"github.com/shirou/gopsutil/v4/disk"
	"github.com/shirou/gopsutil/v4/host"
	"github.com/shirou/gopsutil/v4/load"
	"github.com/shirou/gopsutil/v4/mem"

	"github.com/ushercluster/usher/agent/admin/doctor"
)

// Description describes this process and its machine for remote troubleshooting. It contains no environment variables, command line
// or file contents.
type Description struct {
	OS       string `json:"os"`
	Arch     string `json:"arch"`
	Platform string `json:"platform,omitempty"` // distribution and its version
	Kernel   string `json:"kernel,omitempty"`
	Virtual  string `json:"virtualization,omitempty"`
	UpFor    string `json:"up_for,omitempty"`

	CPUs        int     `json:"cpus"`
	Load1       float64 `json:"load_1"`
	Load15      float64 `json:"load_15"`
	MemoryFree  uint64  `json:"memory_free_bytes"`
	MemoryTotal uint64  `json:"memory_total_bytes"`
	DiskFree    uint64  `json:"disk_free_bytes"`
	DiskTotal   uint64  `json:"disk_total_bytes"`
	FileSystem  string  `json:"file_system,omitempty"`

	Process Process `json:"process"`
	Entries []Entry `json:"data_directory"`
}

// Process describes the current process.
type Process struct {
	PID         int    `json:"pid"`
	Go          string `json:"go"`
	MaxProcs    int    `json:"gomaxprocs"`
	MemoryLimit string `json:"gomemlimit"`
	Goroutines  int    `json:"goroutines"`
	HeapBytes   uint64 `json:"heap_bytes"`
	SystemBytes uint64 `json:"system_bytes"`
	Collections uint32 `json:"collections"`
	FilesLimit  uint64 `json:"files_limit,omitempty"`
	FilesOpen   int    `json:"files_open,omitempty"`
}

// Entry is a file in the data directory.
type Entry struct {
	Path     string    `json:"path"` // relative to the data directory
	Mode     string    `json:"mode"`
	Bytes    int64     `json:"bytes"`
	Modified time.Time `json:"modified"`
}

// Describe returns a Description as JSON. It omits values that it cannot determine.
func Describe(ctx context.Context, dataDir string) ([]byte, error) {
	d := Description{OS: runtime.GOOS, Arch: runtime.GOARCH, CPUs: runtime.NumCPU(), Process: ownProcess(), Entries: entries(dataDir)}
	if h, err := host.InfoWithContext(ctx); err == nil {
		d.Platform, d.Kernel, d.Virtual = h.Platform+" "+h.PlatformVersion, h.KernelVersion, h.VirtualizationSystem
		d.UpFor = (time.Duration(min(h.Uptime, math.MaxInt32)) * time.Second).String() //nolint:gosec // bounded
	}
	if l, err := load.AvgWithContext(ctx); err == nil {
		d.Load1, d.Load15 = l.Load1, l.Load15
	}
	if m, err := mem.VirtualMemoryWithContext(ctx); err == nil {
		d.MemoryFree, d.MemoryTotal = m.Available, m.Total
	}
	if u, err := disk.UsageWithContext(ctx, dataDir); err == nil {
		d.DiskFree, d.DiskTotal, d.FileSystem = u.Free, u.Total, u.Fstype
	}
	return json.MarshalIndent(d, "", "  ")
}

func ownProcess() Process {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	p := Process{
		PID: os.Getpid(), Go: runtime.Version(), MaxProcs: runtime.GOMAXPROCS(0), MemoryLimit: "none",
		Goroutines: runtime.NumGoroutine(), HeapBytes: m.HeapAlloc, SystemBytes: m.Sys, Collections: m.NumGC,
	}
	if l := debug.SetMemoryLimit(-1); l != math.MaxInt64 {
		p.MemoryLimit = fmt.Sprintf("%d bytes", l)
	}
	if f := Files(); f.Err == nil {
		p.FilesLimit, p.FilesOpen = f.Limit, max(f.Open, 0)
	}
	return p
}

func entries(dir string) []Entry {
	out := []Entry{}
	_ = filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error { // unreadable entries are omitted
		if len(out) >= maxEntries {
			return filepath.SkipAll
		}
		if err != nil {
			return nil
		}
		info, err := e.Info()
		rel, relErr := filepath.Rel(dir, path)
		if err != nil || relErr != nil {
			return nil
		}
		out = append(out, Entry{Path: rel, Mode: info.Mode().String(), Bytes: info.Size(), Modified: info.ModTime().UTC()})
		return nil
	})
	return out
}

// Unit queries Windows or systemd for the state of the service. It returns nil on other machines.
func Unit(ctx context.Context) *doctor.Unit {
	if runtime.GOOS == "windows" {
		return windowsService()
	}
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		return nil
	}
	systemctl, err := exec.LookPath("systemctl")
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, systemctl, "show", "usher.service", "--no-pager",
		"--property=LoadState,ActiveState,Result,UnitFileState,NRestarts,LimitNOFILE")
	cmd.WaitDelay = time.Second
	text, err := cmd.Output()
	if err != nil {
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && len(exit.Stderr) > 0 {
			err = errors.New(strings.TrimSpace(string(exit.Stderr)))
		}
		return &doctor.Unit{Err: fmt.Errorf("systemctl show usher: %w", err)}
	}
	return parseUnit(string(text))
}

// journalLines is how many lines of the journal are read.
const journalLines = "2000"

// Journal returns the latest journal entries of usher.service, or nil on a machine without systemd.
func Journal(ctx context.Context) ([]byte, error) {
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		return nil, nil
	}
	journalctl, err := exec.LookPath("journalctl")
	if err != nil {
		return nil, nil
	}
	cmd := exec.CommandContext(ctx, journalctl, "--unit=usher.service", "--lines="+journalLines,
		"--output=short-iso", "--no-pager", "--quiet")
	cmd.WaitDelay = time.Second
	text, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("journalctl: %w", err)
	}
	return text, nil
}

// parseUnit reads systemctl's KEY=VALUE lines.
func parseUnit(text string) *doctor.Unit {
	u := &doctor.Unit{}
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		switch key {
		case "LoadState":
			u.Load = value
		case "ActiveState":
			u.Active = value
		case "Result":
			u.Result = value
		case "UnitFileState":
			u.File = value
		case "NRestarts":
			u.Restarts, _ = strconv.Atoi(value) // 0 if malformed
		case "LimitNOFILE":
			u.Limit, _ = strconv.ParseUint(value, 10, 64)
		}
	}
	return u
}
