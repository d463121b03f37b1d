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
	"github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	loadEvery        = time.Second
	returnCheckEvery = 50 * time.Millisecond // only while a node is unreachable
)

// loadReporter publishes this node's load to the other nodes.
type loadReporter struct {
	door    *door.Door
	engines func() []*engine.Engine
	gossip  *membership.Membership
	machine func() Machine
	refused func() (why string, causes peer.Causes) // see newcomers.refused
	view    func() fsm.View
	isSpare func(engine string) bool
	now     func() time.Time
	minute  stats.Meter
	gauges  map[string]*placement.Gauge // by engine name

	unreachable func() []peer.ID // see consensus.Store.Unreachable
	brokenLinks func() []peer.ID
	diskHangs   func() bool
	certs       *certs.Store // the door's certificate files; nil if there are none

	changed chan struct{} // signals a change in an engine's health; capacity 1
	last    atomic.Pointer[peer.Load]
}

// run publishes a report every second, and immediately when an engine's health changes or an unreachable node returns.
func (r *loadReporter) run(ctx context.Context) error {
	t := time.NewTicker(loadEvery)
	defer t.Stop()
	var seq uint64
	m := Machine{Cores: runtime.GOMAXPROCS(0)} // GOMAXPROCS respects a container's CPU limit
	for {
		seq++
		m = m.smooth(r.machine(), seq)
		l := r.report(seq, m)
		r.last.Store(&l)
		r.gossip.Report(l)
		if !r.awaitNext(ctx, t.C, len(l.Unreachable)) {
			return nil
		}
	}
}

// awaitNext waits until the next report is due, given the number of unreachable nodes in the last. It returns false if ctx ends.
func (r *loadReporter) awaitNext(ctx context.Context, tick <-chan time.Time, unreachable int) bool {
	for {
		// No node lists a returning one as alive while the report names it.
		var check <-chan time.Time
		if unreachable > 0 {
			check = time.After(returnCheckEvery)
		}

		select {
		case <-tick:
			return true
		case <-r.changed:
			return true
		case <-ctx.Done():
			return false
		case <-check:
			if len(r.unreachable()) < unreachable {
				return true
			}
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

// report combines the door's counters, the engines' own reports and the machine's load.
func (r *loadReporter) report(seq uint64, m Machine) peer.Load {
	l := peer.Load{Seq: seq, CPUPermille: m.CPUPermille, MemFreeBytes: m.MemFreeBytes, MemTotalBytes: m.MemTotalBytes}
	l.Refuses, l.Causes = r.refused()
	l.Minute = r.minute.Minute(r.now(), r.door.Answered, r.door.Users)
	l.Engines = r.door.Loads()
	l.Unreachable, l.CertificateEnds = r.unreachable(), r.certs.EndsSoon()
	l.DiskHangs, l.BrokenLinks = r.diskHangs(), r.brokenLinks()
	v := r.view()
	l.Edges, l.DoorDown = connectedEdges(v, r.door.Edges()), r.door.Down()
	names, applications := document.NamesIn(v), v.Applications()
	engines, gauges := r.engines(), map[string]*placement.Gauge{}
	for i := range l.Engines {
		e := &l.Engines[i]
		if a := fsm.OwnerOf(applications, e.Name); a != nil { // reports name documents without the application prefix
			for i, key := range e.Documents {
				e.Documents[i] = strings.TrimPrefix(key, a.DocumentKey(""))
			}
			slices.Sort(e.Documents) // documents opened before the application existed have no prefix, so duplicates are possible
			e.Documents = slices.Compact(e.Documents)
		}
		for _, local := range engines {
			if local.Name() != e.Name {
				continue
			}
			st := local.Status()
			e.FromCluster, e.Builtin = local.Config().FromCluster || local.Config().Shared, local.Config().Builtin
			e.CertificateEnds = max(st.CertificateEnds.Unix(), 0)
			if e.NoReload = st.NoReload; st.Health != peer.Dead {
				e.ListHash = st.Listing.Hash
			}
			if keys := st.Report.Keys(peer.MaxDocuments); keys != nil {
				e.Documents = keys
				// The portal lists the documents of any engine that reports a Permille. Qlik Sense must not report one, because its
				// documents include users' private apps.
				if st.Report.Driver != engine.DriverProcess && st.Report.Driver != engine.DriverQlikSense {
					e.Permille = st.Report.Permille()
				}
			}
			reserve := int(fsm.PlacementMemoryReserve.In(v.For(fsm.OwnerOf(applications, e.Name))))
			gauges[e.Name] = cmp.Or(r.gauges[e.Name], new(placement.Gauge))
			machine := m
			if local.Config().Shared { // The engine runs elsewhere.
				machine = Machine{}
			}
			e.Usage = gauges[e.Name].Assess(signalsOf(e.Usage.Work, st, machine, reserve), r.now())
		}
		if names.IgnoreCase { // engines report names in their original case
			e.Documents = names.Keys(e.Documents)
		}
	}
	r.gauges = gauges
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

func (*loadReporter) descs() (load, saturated *prometheus.Desc) {
	return prometheus.NewDesc("usher_engine_load_ratio", "Load of an engine, from 0 to 1.", []string{"engine"}, nil),
		prometheus.NewDesc("usher_engine_saturated", "1 while an engine is saturated, otherwise 0.", []string{"engine"}, nil)
}

// Describe implements prometheus.Collector.
func (r *loadReporter) Describe(ch chan<- *prometheus.Desc) {
	load, saturated := r.descs()
	ch <- load
	ch <- saturated
}

// Collect implements prometheus.Collector. It shows the latest report.
func (r *loadReporter) Collect(ch chan<- prometheus.Metric) {
	load, saturated := r.descs()
	for _, e := range r.engines() {
		if r.isSpare(e.Name()) {
			continue
		}
		l, _ := cmp.Or(r.last.Load(), &peer.Load{}).Engine(e.Name())
		full := 0.0
		if l.Usage.Saturated {
			full = 1
		}
		ch <- prometheus.MustNewConstMetric(load, prometheus.GaugeValue, float64(l.Usage.Permille())/1000, e.Name())
		ch <- prometheus.MustNewConstMetric(saturated, prometheus.GaugeValue, full, e.Name())
	}
}

// Machine is the load of the whole machine.
type Machine struct {
	Cores         int
	CPUPermille   int
	MemFreeBytes  uint64
	MemTotalBytes uint64

	cpu float64 // the unrounded average; a rounded one would stop changing long before it reaches the actual load
}

// cpuReports is the number of reports over which CPU usage is averaged. A session may last an hour, so the last minute matters more
// for its placement than the last second.
const cpuReports = 60

// smooth returns now with its CPU usage replaced by a moving average. n is the number of the report, starting at 1.
func (m Machine) smooth(now Machine, n uint64) Machine {
	now.cpu = m.cpu + (float64(now.CPUPermille)-m.cpu)/float64(min(n, cpuReports))
	now.CPUPermille = int(now.cpu + 0.5)
	return now
}

// systemLoad measures the machine's load. A hardened service may have no access to /proc, so values that cannot be read stay zero,
// which placement treats as unknown.
func systemLoad() Machine {
	m := Machine{Cores: runtime.GOMAXPROCS(0)} // GOMAXPROCS respects a container's CPU limit
	if p, err := cpu.Percent(0, false); err == nil && len(p) == 1 {
		m.CPUPermille = min(max(int(p[0]*10), 0), 1000)
	}
	if v, err := mem.VirtualMemory(); err == nil {
		m.MemFreeBytes, m.MemTotalBytes = process.ContainerMemory(v.Available, v.Total)
	}
	return m
}
