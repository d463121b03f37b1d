package agent

import (
	"cmp"
	"context"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/shirou/gopsutil/v4/cpu"
	"github.com/shirou/gopsutil/v4/mem"

	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const loadEvery = time.Second

// loadReporter tells the other nodes how loaded this one is.
type loadReporter struct {
	door    *door.Door
	engines []*engine.Engine
	gossip  *membership.Membership
	machine func() Machine
	refused func() string // why the door lets no new user in
	view    func() fsm.View
	now     func() time.Time
	minute  stats.Meter
	gauges  []placement.Gauge // one for each of engines

	unreachable func() []peer.ID // see consensus.Store.Unreachable
	certs       *certs.Store     // of the door; nil: there are none

	changed chan struct{} // an engine's health did; has room for one
	last    atomic.Pointer[peer.Load]
}

// run reports once a second, and at once when an engine's health changed.
func (r *loadReporter) run(ctx context.Context) error {
	t := time.NewTicker(loadEvery)
	defer t.Stop()
	var seq uint64
	r.gauges = make([]placement.Gauge, len(r.engines))
	m := Machine{Cores: runtime.GOMAXPROCS(0)} // within a container's limits
	for {
		seq++
		m = m.smooth(r.machine(), seq)
		l := r.report(seq, m)
		r.last.Store(&l)
		r.gossip.Report(l)
		select {
		case <-t.C:
		case <-r.changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// watch wakes run when the health of an engine changes.
func (r *loadReporter) watch(ctx context.Context, e *engine.Engine) error {
	for {
		select {
		case <-e.Changed():
		case <-ctx.Done():
			return nil
		}
		select {
		case r.changed <- struct{}{}:
		default:
		}
	}
}

// report gathers what the door counts, what the engines say of themselves, and the machine.
func (r *loadReporter) report(seq uint64, m Machine) peer.Load {
	l := peer.Load{Refuses: r.refused(), Seq: seq, CPUPermille: m.CPUPermille, MemFreeBytes: m.MemFreeBytes, MemTotalBytes: m.MemTotalBytes}
	l.Minute = r.minute.Minute(r.now(), r.door.Answered, r.door.Users)
	l.Engines = r.door.Loads()
	l.Unreachable, l.CertificateEnds = r.unreachable(), r.certs.EndsSoon()
	v := r.view()
	names, applications := document.NamesIn(v), v.Applications()
	for i := range l.Engines {
		e := &l.Engines[i]
		if a := fsm.OwnerOf(applications, e.Name); a != nil { // reports have documents as engines call them
			for i, key := range e.Documents {
				e.Documents[i] = strings.TrimPrefix(key, a.DocumentKey(""))
			}
			slices.Sort(e.Documents) // some may be from before the application was there
			e.Documents = slices.Compact(e.Documents)
		}
		for k, local := range r.engines {
			if local.Name() != e.Name {
				continue
			}
			st := local.Status()
			if keys := st.Report.Keys(peer.MaxDocuments); keys != nil {
				e.Documents = keys
				if st.Report.Driver != engine.DriverProcess { // the portal trusts the documents of engines that have a Permille
					e.Permille = st.Report.Permille()
				}
			}
			reserve := int(v.For(fsm.OwnerOf(applications, e.Name)).Int("placement.memory_reserve"))
			e.Usage = r.gauges[k].Assess(signalsOf(e.Usage.Work, st, m, reserve), r.now())
		}
		if names.IgnoreCase { // engines say names as they know them
			e.Documents = names.Keys(e.Documents)
		}
	}
	slices.SortFunc(l.Engines, func(a, b peer.EngineLoad) int { return strings.Compare(a.Name, b.Name) })
	return l
}

// signalsOf collects what is known about the load of one engine.
func signalsOf(work peer.Work, st engine.Status, m Machine, memoryReserve int) placement.Signals {
	s := placement.Signals{
		Work: work, Probe: st.ProbePermille, Blocked: st.Blocked,
		CPU: m.CPUPermille, MemFreeBytes: m.MemFreeBytes, MemTotalBytes: m.MemTotalBytes, MemoryReserve: memoryReserve,
	}
	if load := st.Report.Permille(); load >= 0 {
		s.Driver, s.DriverSignal = load, peer.SignalReport
		switch st.Report.Driver {
		case engine.DriverProcess:
			s.DriverSignal = peer.SignalProcess
		case engine.DriverMetrics:
			s.DriverSignal = peer.SignalMetrics
		}
	}
	return s
}

// collectors returns the gauges that show the latest report.
func (r *loadReporter) collectors() []prometheus.Collector {
	var out []prometheus.Collector
	for _, e := range r.engines {
		gauge := func(name, help string, value func(peer.Usage) float64) prometheus.Collector {
			return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: prometheus.Labels{"engine": e.Name()}}, func() float64 {
				l, _ := cmp.Or(r.last.Load(), &peer.Load{}).Engine(e.Name())
				return value(l.Usage)
			})
		}
		out = append(out,
			gauge("usher_engine_load_ratio", "Load of an engine, from 0 to 1.", func(u peer.Usage) float64 { return float64(u.Permille()) / 1000 }),
			gauge("usher_engine_saturated", "1 while an engine is saturated, otherwise 0.", func(u peer.Usage) float64 {
				if u.Saturated {
					return 1
				}
				return 0
			}))
	}
	return out
}

// Machine is the load of the whole machine.
type Machine struct {
	Cores         int
	CPUPermille   int
	MemFreeBytes  uint64
	MemTotalBytes uint64

	cpu float64 // the average before rounding; a rounded one would stop moving long before it reaches the load
}

// cpuReports is how many reports the CPU is averaged over: a session lasts for an
// hour, so what counts is the last minute and not the last second.
const cpuReports = 60

// smooth is the machine's load with the CPU averaged; n counts the reports from 1.
func (m Machine) smooth(now Machine, n uint64) Machine {
	now.cpu = m.cpu + (float64(now.CPUPermille)-m.cpu)/float64(min(n, cpuReports))
	now.CPUPermille = int(now.cpu + 0.5)
	return now
}

// systemLoad reads the machine's load. What cannot be read stays zero, which
// placement takes as unknown: a hardened service may not see /proc.
func systemLoad() Machine {
	m := Machine{Cores: runtime.GOMAXPROCS(0)} // within a container's limits
	if p, err := cpu.Percent(0, false); err == nil && len(p) == 1 {
		m.CPUPermille = min(max(int(p[0]*10), 0), 1000)
	}
	if v, err := mem.VirtualMemory(); err == nil {
		m.MemFreeBytes, m.MemTotalBytes = v.Available, v.Total
	}
	return m
}
