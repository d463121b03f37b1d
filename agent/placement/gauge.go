package placement

import (
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// lastingSaturation is how long an engine must be saturated before a warning reports it.
	lastingSaturation = 30 * time.Second
	// memoryMargin is how many percent above its reserve a machine must recover. Without it, the free memory of a busy machine
	// would cross the reserve back and forth.
	memoryMargin = 1
)

// Signals is everything that an agent observes about the load of one of its engines. Loads range from 0 to 1000.
type Signals struct {
	Work    peer.Work
	Probe   int  // the share of their timeout that health probes take
	Blocked bool // the last health probe timed out

	Driver       int         // the load according to the engine's driver; 1000 means saturated
	DriverSignal peer.Signal // the source of Driver; "" if there is none

	CPU                         int    // of the machine
	MemFreeBytes, MemTotalBytes uint64 // of the machine; both are zero if unknown
	MemoryReserve               int    // percent of the machine's memory that should stay free
}

// Gauge turns the signals of one engine into its usage. The zero value is ready to use.
type Gauge struct {
	saturatedSince time.Time // zero while the engine is not saturated
	memoryLow      bool
}

// Assess returns the usage that the signals show.
//
// Requests and the machine's CPU never saturate an engine. The agent does not know how many requests the engine can serve at
// once, and a backup that keeps all cores busy may hardly affect it.
func (g *Gauge) Assess(s Signals, now time.Time) peer.Usage {
	memory := g.assessMemory(s)
	u := peer.Usage{Work: s.Work, Signal: peer.SignalRequests}
	for _, other := range []struct {
		signal     peer.Signal
		load       int
		saturating bool
	}{
		{peer.SignalMemory, memory, g.memoryLow},
		{s.DriverSignal, s.Driver, s.Driver >= 1000},
		{peer.SignalProbe, s.Probe, s.Blocked},
		{peer.SignalCPU, s.CPU, false},
	} {
		if other.signal == "" {
			continue
		}
		if !u.Saturated && (other.saturating || other.load > u.Permille()) {
			u.Signal, u.Saturated = other.signal, other.saturating
		}
		u.Pressure = max(u.Pressure, other.load)
	}
	switch {
	case !u.Saturated:
		g.saturatedSince = time.Time{}
	case g.saturatedSince.IsZero():
		g.saturatedSince = now
	}
	u.Lasting = u.Saturated && now.Sub(g.saturatedSince) >= lastingSaturation
	return u
}

// assessMemory returns a load that rises from 0 at twice the reserve to 1000 when no memory is left. Above that level, used
// memory says nothing about load, because engines fill it with caches.
func (g *Gauge) assessMemory(s Signals) int {
	if s.MemTotalBytes == 0 || s.MemoryReserve <= 0 {
		g.memoryLow = false
		return 0
	}
	free, reserve := 100*float64(s.MemFreeBytes)/float64(s.MemTotalBytes), float64(s.MemoryReserve)
	g.memoryLow = free < reserve || g.memoryLow && free < reserve+memoryMargin
	return thousandths(max(0, 1-free/(2*reserve)))
}
