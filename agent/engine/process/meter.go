// Package process measures how much of the available CPU an engine's processes use.
//
// A [Meter] searches for the engine rarely, because a search examines every process and socket of the machine. Between
// searches it reads only the list of process IDs, the processes that are new, and those of the engine.
package process

import (
	"context"
	"net/netip"
	"path"
	"runtime"
	"slices"
	"time"

	"github.com/shirou/gopsutil/v4/cpu"
)

// Meter measures one engine. It is not safe for concurrent use.
type Meter interface {
	// Sample returns the share of its cores, from 0 to 1, that the engine at addr has used since the previous sample. The
	// first sample of an engine is 0. If cores is 0, the number of cores is determined automatically.
	Sample(ctx context.Context, now time.Time, addr netip.AddrPort, cores int) (float64, error)
}

// System returns a new Meter for a program or a systemd unit. If name is empty, the engine is found by its port.
type System func(name string) Meter

// Local is the System of this machine.
func Local(name string) Meter {
	cpus, _ := cpu.Counts(true) // NumCPU alone would apply the agent's own affinity to the engine
	return &meter{machine: machine{root: "/", cpus: max(cpus, runtime.NumCPU())}, name: name}
}

const (
	firstRetry  = 2 * time.Second // after a search that found nothing; it doubles up to searchEvery
	searchEvery = 5 * time.Minute
)

type meter struct {
	machine machine
	name    string
	family  family

	source     source // nil while the engine has not been found
	err        error  // error from the last search
	sampledAt  time.Time
	searchedAt time.Time
	wait       time.Duration // from searchedAt to the next search
}

// source returns what an engine has used since the previous call, or false if the engine is gone.
type source func(context.Context) (usage, bool)

type usage struct {
	total  float64 // CPU seconds of all processes
	cores  float64 // cores that the processes may use in total
	serial float64 // mean CPU seconds of the engine's main processes, if each can use only one core; otherwise 0
}

// share returns the load from 0 to 1. If cores is not 0, it replaces the automatic choice.
func (u usage) share(elapsed time.Duration, cores int) float64 {
	if elapsed <= 0 {
		return 0
	}
	busy := max(u.total/u.cores, u.serial)
	if cores > 0 {
		busy = u.total / min(float64(cores), u.cores)
	}
	return min(busy/elapsed.Seconds(), 1)
}

func (m *meter) Sample(ctx context.Context, now time.Time, addr netip.AddrPort, cores int) (float64, error) {
	share := 0.0
	if m.source != nil {
		if u, ok := m.source(ctx); ok {
			share = u.share(now.Sub(m.sampledAt), cores)
		} else {
			m.wait = 0
		}
	}
	m.sampledAt = now
	if now.Sub(m.searchedAt).Abs() < m.wait {
		return share, m.err
	}
	retry := firstRetry
	if m.err != nil {
		retry = min(2*m.wait, searchEvery)
	}
	m.searchedAt, m.wait = now, searchEvery
	if m.source, m.err = m.search(ctx, addr); m.err != nil {
		m.wait = retry
	}
	return share, m.err
}

func (m *meter) search(ctx context.Context, addr netip.AddrPort) (source, error) {
	if slices.Contains([]string{".service", ".scope", ".slice"}, path.Ext(m.name)) {
		return m.machine.openUnit(m.name)
	}
	var roots []int32
	var err error
	if m.name != "" {
		roots, err = findByName(ctx, m.name)
	} else {
		roots, err = findByPort(ctx, addr)
	}
	if err != nil {
		return nil, err
	}
	return m.openTree(ctx, roots)
}
