// Package process measures how much of the available CPU an engine's processes use.
//
// A [Meter] searches for the engine rarely, because a search examines every process of the machine. Between
// searches it reads only the list of process IDs, the processes that are new, and those of the engine.
package process

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// System is a machine's view of its processes. Any process may exit between two calls.
type System interface {
	// PIDs lists the visible processes, except for the agent itself.
	PIDs(ctx context.Context) ([]int, error)
	// Listeners returns the visible processes that listen on a TCP port, by the address that they have bound.
	Listeners(ctx context.Context, port uint16) (map[netip.Addr][]int, error)
	// Names returns the name of a process and of its executable file, as far as they can be read.
	Names(ctx context.Context, pid int) []string
	// Parent returns the ID of a process's parent, or 0 if it cannot be read.
	Parent(ctx context.Context, pid int) int
	// Times returns false if the process has exited or cannot be read.
	Times(ctx context.Context, pid int) (Times, bool)
	// Cores returns how many cores a process may use.
	Cores(pid int) float64
	// FindUnit returns the cgroup of a running systemd unit.
	FindUnit(name string) (string, error)
	// Cgroup returns the CPU time that a cgroup has used, and how many cores it may use.
	Cgroup(path string) (time.Duration, float64, error)
}

// Times holds the clocks of one process.
type Times struct {
	Started int64         // in the system's own unit; it distinguishes processes that have had the same ID
	Own     time.Duration // CPU time of the process itself
	Reaped  time.Duration // CPU time of its children that have exited; 0 if the system does not record it
}

const (
	firstRetry  = 2 * time.Second // after a search that found nothing; it doubles up to searchEvery
	searchEvery = 5 * time.Minute
	searchSoon  = time.Minute // replaces searchEvery if the engine's processes change, because a new worker may listen too
)

// Meter measures one engine. Set the exported fields before the first sample. It is not safe for concurrent use.
type Meter struct {
	System System
	Name   string // of a process or a systemd unit; if it is empty, the engine is found by its port

	source     source // nil while the engine has not been found
	err        error  // of the last search
	sampledAt  time.Time
	searchedAt time.Time
	wait       time.Duration // from searchedAt to the next search
}

// source is an engine that has been found.
type source interface {
	// usage returns what the engine has used since the previous call, or false if the engine is gone.
	usage(ctx context.Context) (usage, bool)
}

type usage struct {
	total     time.Duration // CPU time of all processes
	cores     float64       // that they may use together
	perThread time.Duration // mean CPU time of the listeners, if each can use only one core; otherwise 0
	changed   bool          // a process has started or exited
}

// share returns the load from 0 to 1. If cores is not 0, it replaces the automatic choice.
func (u usage) share(elapsed time.Duration, cores int) float64 {
	if elapsed <= 0 {
		return 0
	}
	busy := max(u.total.Seconds()/u.cores, u.perThread.Seconds())
	if cores > 0 {
		busy = u.total.Seconds() / min(float64(cores), u.cores)
	}
	return min(max(busy/elapsed.Seconds(), 0), 1)
}

// Sample returns the share of its cores, from 0 to 1, that the engine at addr has used since the previous sample. The
// first sample of an engine is 0. If cores is 0, the number of cores is determined automatically.
func (m *Meter) Sample(ctx context.Context, now time.Time, addr netip.AddrPort, cores int) (float64, error) {
	share := 0.0
	if m.source != nil {
		u, ok := m.source.usage(ctx)
		if ok {
			share = u.share(now.Sub(m.sampledAt), cores)
		} else {
			m.source, m.wait = nil, 0
		}
		if u.changed {
			m.wait = min(m.wait, searchSoon)
		}
	}
	m.sampledAt = now
	if now.Sub(m.searchedAt).Abs() >= m.wait {
		if m.err == nil {
			m.wait = 0
		}
		m.searchedAt, m.wait = now, min(max(2*m.wait, firstRetry), searchEvery)
		if m.source, m.err = m.search(ctx, addr); m.err == nil {
			m.wait = searchEvery
		}
	}
	return share, m.err
}

func (m *Meter) search(ctx context.Context, addr netip.AddrPort) (source, error) {
	if isUnit(m.Name) {
		return openUnit(m.System, m.Name)
	}
	pids, err := m.System.PIDs(ctx)
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	if m.Name != "" {
		named := slices.DeleteFunc(slices.Clone(pids), func(pid int) bool { return !hasName(m.System.Names(ctx, pid), m.Name) })
		if len(named) == 0 {
			return nil, fmt.Errorf("no process named %s is visible to the agent", m.Name)
		}
		return openTree(ctx, m.System, named)
	}
	bound, err := m.System.Listeners(ctx, addr.Port())
	if err != nil {
		return nil, fmt.Errorf("list listening sockets: %w", err)
	}
	var listeners []int
	err = fmt.Errorf("the process that listens on port %d is not visible to the agent", addr.Port())
	for _, pid := range receivers(bound, addr.Addr()) {
		if names := m.System.Names(ctx, pid); slices.ContainsFunc(names, isForwarder) {
			err = fmt.Errorf("port %d belongs to %s, which only forwards connections", addr.Port(), names[0])
		} else if slices.Contains(pids, pid) {
			listeners = append(listeners, pid)
		}
	}
	if len(listeners) == 0 {
		return nil, err
	}
	return openTree(ctx, m.System, listeners)
}

// receivers returns the listeners that get the connections to addr. The most specific address wins.
func receivers(bound map[netip.Addr][]int, addr netip.Addr) []int {
	if pids, ok := bound[addr]; ok {
		return pids
	}
	if pids, ok := bound[netip.IPv4Unspecified()]; ok && addr.Is4() {
		return pids
	}
	return bound[netip.IPv6Unspecified()]
}

// unit is the cgroup of a systemd unit.
type unit struct {
	system System
	path   string
	used   time.Duration
}

func openUnit(s System, name string) (source, error) {
	path, err := s.FindUnit(name)
	if err != nil {
		return nil, err
	}
	used, _, err := s.Cgroup(path)
	if err != nil {
		return nil, fmt.Errorf("read the cgroup of %s: %w", name, err)
	}
	return &unit{system: s, path: path, used: used}, nil
}

func (u *unit) usage(context.Context) (usage, bool) {
	used, cores, err := u.system.Cgroup(u.path)
	before := u.used
	u.used = used
	return usage{total: used - before, cores: cores}, err == nil && used >= before // a restart resets the counter
}

var errUnreadable = errors.New("the agent cannot read the CPU time of the engine's process")
