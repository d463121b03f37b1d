package membership

import (
	"bytes"
	"encoding/binary"
	"math"
	"reflect"
	"slices"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ushercluster/usher/fsm/peer"
)

// reportVersion is the version of the report layout that this code writes. Later versions may only append fields after the last
// engine.
const reportVersion = 1

// Limits of a report. Senders truncate reports to fit, and receivers reject those that exceed a limit.
const (
	maxReport       = 4 << 10
	maxEngines      = 16
	maxEngineName   = 63
	maxDocumentName = 128
	maxRefusal      = 256
	maxResponseTime = 1 << 20 // in units of minuteUnit
	maxUnixTime     = 1 << 38 // later than the year 9999, the maximum in X.509
)

// minuteUnit is the resolution of response times in a report.
const minuteUnit = 100 * time.Microsecond

// report is a node's load as it is gossiped.
type report struct {
	ID   peer.ID
	Boot uint64
	Load peer.Load // Received is not transmitted
}

// newer reports whether r supersedes an earlier report of the same node.
func (r report) newer(old report) bool {
	if r.Boot != old.Boot {
		return r.Boot > old.Boot
	}
	return r.Load.Seq > old.Load.Seq
}

// hasNews reports whether r differs from the node's earlier report in its boot, engines, edges, door or refusal.
func (r report) hasNews(old report) bool {
	return r.Boot != old.Boot || r.Load.Refuses != old.Load.Refuses || !slices.EqualFunc(r.Load.Engines, old.Load.Engines, sameNews) ||
		!slices.Equal(r.Load.Edges, old.Load.Edges) || r.Load.DoorDown != old.Load.DoorDown
}

// isUrgent reports whether r differs from the node's earlier report in which engines, doors and nodes are usable.
func (r report) isUrgent(old report) bool {
	sameHealth := func(a, b peer.EngineLoad) bool { return a.Name == b.Name && a.Health == b.Health }
	return r.Boot != old.Boot || !slices.Equal(r.Load.Unreachable, old.Load.Unreachable) || r.Load.DoorDown != old.Load.DoorDown ||
		!slices.EqualFunc(r.Load.Engines, old.Load.Engines, sameHealth)
}

// sameNews compares two engine loads. It ignores the averages in Usage, which drift even while an engine is idle.
func sameNews(a, b peer.EngineLoad) bool {
	news := func(u peer.Usage) peer.Usage {
		return peer.Usage{Saturated: u.Saturated, Work: peer.Work{Failures: u.Failures}}
	}
	a.Usage, b.Usage = news(a.Usage), news(b.Usage)
	return reflect.DeepEqual(a, b)
}

var healthCodes = []peer.Health{0: "", 1: peer.Healthy, 2: peer.Unhealthy, 3: peer.Dead, busyCode: peer.Unhealthy}

// busyCode encodes the health of an engine that is unhealthy because it is busy. Older versions decode it as plain unhealthy.
const busyCode = 4

func healthCode(e peer.EngineLoad) byte {
	if e.Busy && e.Health == peer.Unhealthy {
		return busyCode
	}
	return byte(max(0, slices.Index(healthCodes, e.Health)))
}

// encodeReport encodes r, which must be a result of fit.
func encodeReport(r report) []byte {
	b := make([]byte, 0, 128)
	b = append(b, reportVersion)
	b = appendString(b, string(r.ID))
	b = binary.AppendUvarint(b, r.Boot)
	b = binary.AppendUvarint(b, r.Load.Seq)
	b = binary.AppendUvarint(b, uint64(r.Load.CPUPermille))
	b = binary.AppendUvarint(b, r.Load.MemFreeBytes)
	b = binary.AppendUvarint(b, r.Load.MemTotalBytes)
	b = binary.AppendUvarint(b, uint64(len(r.Load.Engines)))
	for _, e := range r.Load.Engines {
		b = appendString(b, e.Name)
		b = append(b, healthCode(e))
		b = binary.AppendUvarint(b, uint64(e.Sessions))
		b = binary.AppendUvarint(b, uint64(e.InFlight))
		b = binary.AppendVarint(b, int64(e.Permille))
		b = binary.AppendUvarint(b, uint64(len(e.Documents)))
		for _, doc := range e.Documents {
			b = appendString(b, doc)
		}
	}
	// Optional parts follow. Each is written if it, or a later one, has a value.
	var noReload, fromCluster, builtin, failures uint64 // failures has two bits for each engine, and the others have one
	for i, e := range r.Load.Engines {
		failures |= uint64(e.Usage.Failures) << (2 * i)
		if e.NoReload {
			noReload |= 1 << i
		}
		if e.FromCluster {
			fromCluster |= 1 << i
		}
		if e.Builtin {
			builtin |= 1 << i
		}
	}
	traced := slices.ContainsFunc(r.Load.Engines, func(e peer.EngineLoad) bool { return e.Traced != 0 })
	kinds := fromCluster != 0 || builtin != 0 || traced
	door := r.Load.DoorDown || failures != 0 || kinds
	edges := len(r.Load.Edges) > 0 || noReload != 0 || door
	lists := edges || slices.ContainsFunc(r.Load.Engines, func(e peer.EngineLoad) bool { return e.ListHash != 0 })
	usage := lists || slices.ContainsFunc(r.Load.Engines, func(e peer.EngineLoad) bool { return e.Usage.Measured() })
	m, alarms := r.Load.Minute, !r.Load.CertificateEnds.IsZero() || len(r.Load.Unreachable) > 0 || usage
	if r.Load.Refuses != "" || m != (peer.Minute{}) || alarms {
		b = appendString(b, r.Load.Refuses)
	}
	if m != (peer.Minute{}) || alarms {
		for _, v := range []uint64{
			uint64(m.Requests), uint64(m.Failures), uint64(m.Users), uint64(m.Half / minuteUnit), uint64(m.Most / minuteUnit),
		} {
			b = binary.AppendUvarint(b, v)
		}
	}
	if alarms {
		b = binary.AppendUvarint(b, uint64(max(r.Load.CertificateEnds.Unix(), 0)))
		b = binary.AppendUvarint(b, uint64(len(r.Load.Unreachable)))
		for _, id := range r.Load.Unreachable {
			b = appendString(b, string(id))
		}
	}
	if usage {
		for _, e := range r.Load.Engines {
			b = appendUsage(b, e.Usage)
		}
	}
	if lists {
		for _, e := range r.Load.Engines {
			b = binary.AppendUvarint(b, e.ListHash)
		}
	}
	if edges {
		b = binary.AppendUvarint(b, uint64(len(r.Load.Edges)))
		for _, id := range r.Load.Edges {
			b = binary.AppendUvarint(b, uint64(id))
		}
	}
	if noReload != 0 || door {
		b = binary.AppendUvarint(b, noReload)
	}
	if r.Load.DoorDown {
		b = append(b, 1)
	} else if door {
		b = append(b, 0)
	}
	if failures != 0 || kinds {
		b = binary.AppendUvarint(b, failures)
	}
	if kinds {
		b = binary.AppendUvarint(b, fromCluster)
	}
	if builtin != 0 || traced {
		b = binary.AppendUvarint(b, builtin)
	}
	if traced {
		for _, e := range r.Load.Engines {
			b = binary.AppendUvarint(b, uint64(e.Traced))
		}
	}
	return b
}

// decodeReport reads what encodeReport of this or a later version wrote.
func decodeReport(b []byte) (report, error) {
	d := decoder{b: b}
	if len(b) > maxReport {
		d.fail("report size")
	}
	if d.byte("report version") == 0 {
		d.fail("report version")
	}
	var r report
	r.ID = peer.ID(d.string("node id", len("aaaaaaaaaaaaaaaa")))
	if !r.ID.Valid() {
		d.fail("node id")
	}
	r.Boot = d.uint("boot", math.MaxUint64)
	r.Load.Seq = d.uint("sequence", math.MaxUint64)
	r.Load.CPUPermille = int(d.uint("cpu", 1000))
	r.Load.MemFreeBytes = d.uint("free memory", math.MaxUint64)
	r.Load.MemTotalBytes = d.uint("memory", math.MaxUint64)
	for range d.uint("engine count", maxEngines) {
		e := decodeEngine(&d)
		if n := len(r.Load.Engines); n > 0 && r.Load.Engines[n-1].Name >= e.Name {
			d.fail("engine order")
		}
		r.Load.Engines = append(r.Load.Engines, e)
	}
	// The remaining parts are optional: older versions do not send them, and empty ones at the end are omitted.
	if d.err == nil && len(d.b) > 0 {
		r.Load.Refuses = strings.ToValidUTF8(d.string("refusal", maxRefusal), "")
	}
	if d.err == nil && len(d.b) > 0 {
		r.Load.Minute = peer.Minute{
			Requests: int(d.uint("requests in a minute", math.MaxInt32)), Failures: int(d.uint("failures in a minute", math.MaxInt32)),
			Users: int(d.uint("users", math.MaxInt32)),
			Half:  time.Duration(d.uint("median response time", maxResponseTime)) * minuteUnit,
			Most:  time.Duration(d.uint("tail response time", maxResponseTime)) * minuteUnit,
		}
	}
	if d.err == nil && len(d.b) > 0 {
		decodeAlarms(&d, &r.Load)
	}
	if d.err == nil && len(d.b) > 0 {
		for i := range r.Load.Engines {
			r.Load.Engines[i].Usage = decodeUsage(&d)
		}
	}
	if d.err == nil && len(d.b) > 0 {
		for i := range r.Load.Engines {
			r.Load.Engines[i].ListHash = d.uint("list hash", math.MaxUint64)
		}
	}
	if d.err == nil && len(d.b) > 0 {
		for range d.uint("edge count", peer.MaxEdges) {
			r.Load.Edges = append(r.Load.Edges, peer.EdgeID(d.uint("edge", math.MaxUint32)))
		}
	}
	if d.err == nil && len(d.b) > 0 {
		noReload := d.uint("engines without reloads", 1<<maxEngines-1)
		for i := range r.Load.Engines {
			r.Load.Engines[i].NoReload = noReload>>i&1 != 0
		}
	}
	if d.err == nil && len(d.b) > 0 {
		r.Load.DoorDown = d.byte("door") != 0
	}
	if d.err == nil && len(d.b) > 0 {
		failures := d.uint("failing engines", 1<<(2*maxEngines)-1)
		for i := range r.Load.Engines {
			if u := &r.Load.Engines[i].Usage; u.Measured() {
				u.Failures = min(peer.Failures(failures>>(2*i)&3), peer.FailuresConfirmed)
			}
		}
	}
	if d.err == nil && len(d.b) > 0 {
		fromCluster := d.uint("engines of applications", 1<<maxEngines-1)
		for i := range r.Load.Engines {
			r.Load.Engines[i].FromCluster = fromCluster>>i&1 != 0
		}
	}
	if d.err == nil && len(d.b) > 0 {
		builtin := d.uint("built-in engines", 1<<maxEngines-1)
		for i := range r.Load.Engines {
			r.Load.Engines[i].Builtin = builtin>>i&1 != 0
		}
	}
	if d.err == nil && len(d.b) > 0 {
		for i := range r.Load.Engines {
			r.Load.Engines[i].Traced = int(d.uint("traced sessions", math.MaxInt32))
		}
	}
	if d.err != nil {
		return report{}, d.err
	}
	return r, nil
}

func decodeAlarms(d *decoder, l *peer.Load) {
	if ends := d.uint("certificate expiry", maxUnixTime); ends > 0 {
		l.CertificateEnds = time.Unix(int64(ends), 0).UTC()
	}
	for range d.uint("unreachable count", peer.MaxUnreachable) {
		id := peer.ID(d.string("unreachable node", len("aaaaaaaaaaaaaaaa")))
		if !id.Valid() {
			d.fail("unreachable node")
		}
		l.Unreachable = append(l.Unreachable, id)
	}
}

func decodeEngine(d *decoder) peer.EngineLoad {
	e := peer.EngineLoad{Name: d.string("engine name", maxEngineName)}
	if !peer.ValidName(e.Name) {
		d.fail("engine name")
	}
	// Treat an unknown health code from a later version as unhealthy, so that the engine gets no new sessions.
	e.Health = peer.Unhealthy
	if code := d.byte("health"); int(code) < len(healthCodes) {
		e.Health, e.Busy = healthCodes[code], code == busyCode
	}
	e.Sessions = int(d.uint("sessions", math.MaxInt32))
	e.InFlight = int(d.uint("requests", math.MaxInt32))
	e.Permille = d.int("engine load", -1, 1000)
	for range d.uint("document count", peer.MaxDocuments) {
		doc := d.string("document", maxDocumentName)
		if n := len(e.Documents); doc == "" || n > 0 && e.Documents[n-1] >= doc {
			d.fail("document order")
		}
		e.Documents = append(e.Documents, doc)
	}
	return e
}

// fit returns a copy of r that can be encoded: sorted, within the limits, and with as many documents per engine as fit in
// maxReport.
func fit(r report) report {
	l := &r.Load
	l.CPUPermille = clamp(l.CPUPermille, 0, 1000)
	l.Refuses = strings.ToValidUTF8(l.Refuses[:min(len(l.Refuses), maxRefusal)], "")
	l.Minute = fitMinute(l.Minute)
	l.Unreachable = truncate(l.Unreachable, peer.MaxUnreachable)
	l.Edges = truncate(l.Edges, peer.MaxEdges)
	l.Engines = slices.Clone(l.Engines)
	l.Engines = slices.DeleteFunc(l.Engines, func(e peer.EngineLoad) bool { return !peer.ValidName(e.Name) })
	slices.SortFunc(l.Engines, func(a, b peer.EngineLoad) int { return strings.Compare(a.Name, b.Name) })
	l.Engines = slices.CompactFunc(l.Engines, func(a, b peer.EngineLoad) bool { return a.Name == b.Name })
	l.Engines = truncate(l.Engines, maxEngines)
	for i := range l.Engines {
		e := &l.Engines[i]
		e.Sessions = clamp(e.Sessions, 0, math.MaxInt32)
		e.Traced = clamp(e.Traced, 0, math.MaxInt32)
		e.InFlight = clamp(e.InFlight, 0, math.MaxInt32)
		e.Permille = clamp(e.Permille, -1, 1000)
		e.Documents, e.Usage = documents(e.Documents), fitUsage(e.Usage)
	}
	if len(encodeReport(r)) <= maxReport {
		return r
	}
	room := sort.Search(peer.MaxDocuments, func(n int) bool {
		return len(encodeReport(withDocuments(r, n+1))) > maxReport
	})
	return withDocuments(r, room)
}

func fitMinute(m peer.Minute) peer.Minute {
	exact := func(d time.Duration) time.Duration {
		return (min(max(d, 0), (maxResponseTime-1)*minuteUnit) + minuteUnit - 1) / minuteUnit * minuteUnit
	}
	return peer.Minute{
		Requests: clamp(m.Requests, 0, math.MaxInt32), Failures: clamp(m.Failures, 0, math.MaxInt32), Users: clamp(m.Users, 0, math.MaxInt32),
		Half: exact(m.Half), Most: exact(m.Most),
	}
}

// withDocuments returns a copy of r with at most room documents per engine.
func withDocuments(r report, room int) report {
	r.Load.Engines = slices.Clone(r.Load.Engines)
	for i := range r.Load.Engines {
		r.Load.Engines[i].Documents = truncate(r.Load.Engines[i].Documents, room)
	}
	return r
}

// documents returns a sorted copy of names. Names that are too long are omitted, because a truncated name could refer to another
// document.
func documents(names []string) []string {
	names = slices.DeleteFunc(slices.Clone(names), func(s string) bool { return s == "" || len(s) > maxDocumentName })
	slices.Sort(names)
	return truncate(slices.Compact(names), peer.MaxDocuments)
}

// truncate returns at most the first n elements of s, or nil if there are none.
func truncate[E any](s []E, n int) []E {
	if n = min(n, len(s)); n == 0 {
		return nil
	}
	return s[:n:n]
}

func clamp(v, lowest, highest int) int { return min(max(v, lowest), highest) }

// The bandwidth budget of load reports. Each node forwards each report to a few others, so a node's traffic grows with the cluster.
// If each of n nodes sends a report of size bytes every interval, each node transmits
//
//	n * reportMult * ceil(log10(n+1)) * size / interval
//
// bytes per second, which must not exceed reportBudget. With the smallest report, that allows one report per second for up to 43
// nodes.
const (
	reportBudget      = 20_000 // bytes per second that a node may send
	reportMult        = 3      // memberlist's retransmit multiplier
	smallestReport    = 76
	minReportInterval = time.Second
)

// maxLocalState limits the total size of the reports in one push/pull exchange.
const maxLocalState = 4 << 20

// localStateVersion is the version byte that precedes the reports in a push/pull exchange.
const localStateVersion = 1

// reportInterval returns how long a node waits between two reports of size bytes in a cluster of
// n nodes.
func reportInterval(n, size int) time.Duration {
	copies := float64(n) * reportMult * math.Ceil(math.Log10(float64(n)+1))
	seconds := copies * float64(max(size, smallestReport)) / reportBudget
	return max(minReportInterval, time.Duration(seconds*float64(time.Second)))
}

// reports keeps the newest load report of every node and gossips ours. It is safe for concurrent use and never blocks.
type reports struct {
	self    peer.ID
	boot    uint64
	now     func() time.Time
	nodes   func() int // returns the number of live nodes, including this one
	metrics *metrics
	queue   memberlist.TransmitLimitedQueue
	news    chan struct{} // signals a report for which hasNews is true; capacity 1
	onRing  atomic.Bool   // reports are forwarded along the ring (see fresh) instead of gossiped (see queue)
	// When a report arrives for which isUrgent is true, urgent wakes awaitRefresh and forwardNow wakes runRing. Each has capacity 1.
	urgent, forwardNow chan struct{}

	mu       sync.Mutex
	byNode   map[peer.ID]storedReport
	fresh    map[peer.ID][]byte // reports to forward along the ring
	seq      uint64
	nextSend time.Time // when our next report may go out
	unsent   bool      // our newest report is waiting for nextSend
}

// storedReport is a report together with its encoding.
type storedReport struct {
	report
	raw []byte
}

func newReports(c Config, nodes func() int, m *metrics) *reports {
	r := &reports{
		self: c.Self, boot: c.Boot, now: c.Now, nodes: nodes, metrics: m,
		news: make(chan struct{}, 1), byNode: make(map[peer.ID]storedReport),
	}
	r.urgent, r.forwardNow, r.fresh = make(chan struct{}, 1), make(chan struct{}, 1), map[peer.ID][]byte{}
	r.queue = memberlist.TransmitLimitedQueue{NumNodes: nodes, RetransmitMult: reportMult}
	return r
}

// publish stores our own newest load. It is sent when the budget allows, and replaces
// one that is still waiting.
func (r *reports) publish(l peer.Load) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seq++
	l.Seq, l.Received = r.seq, r.now()
	own := fit(report{ID: r.self, Boot: r.boot, Load: l})
	r.keep(storedReport{own, encodeReport(own)})
	r.unsent = true
}

// keep stores a node's newest report. The caller holds mu.
func (r *reports) keep(newest storedReport) {
	if newest.hasNews(r.byNode[newest.ID].report) {
		signal(r.news)
	}
	if newest.isUrgent(r.byNode[newest.ID].report) {
		signal(r.urgent)
		signal(r.forwardNow)
		if newest.ID == r.self && r.onRing.Load() {
			r.nextSend = time.Time{} // on the ring, our own urgent report does not wait for the budget
		}
	}
	r.byNode[newest.ID] = newest
}

// broadcasts returns at most limit bytes of reports for memberlist to add to a packet.
func (r *reports) broadcasts(overhead, limit int) [][]byte {
	r.queueOwn()
	return r.queue.GetBroadcasts(overhead, limit)
}

// queueOwn queues our newest report if it is due.
func (r *reports) queueOwn() {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	if !r.unsent || now.Before(r.nextSend) {
		return
	}
	own := r.byNode[r.self]
	wait := reportInterval(r.nodes(), len(own.raw))
	// Count the interval from when the report was due, so that memberlist's coarse polling does not lower the rate. But do not try
	// to catch up after a long delay.
	if late := now.Sub(r.nextSend); late > minReportInterval {
		r.nextSend = now
	}
	r.nextSend = r.nextSend.Add(wait)
	r.unsent = false
	if r.onRing.Load() {
		r.fresh[r.self] = own.raw
	} else {
		r.queue.QueueBroadcast(broadcast{r.self, own.raw})
	}
	r.metrics.reportsSent.Inc()
}

// receive handles a report from a packet and forwards it if it is new.
func (r *reports) receive(raw []byte) {
	raw = bytes.Clone(raw) // memberlist may use its buffer again
	if id, news := r.store(raw); news && !r.onRing.Load() {
		r.queue.QueueBroadcast(broadcast{id, raw})
	}
}

// store decodes a report and keeps it if it is newer than the stored one from the same node.
func (r *reports) store(raw []byte) (id peer.ID, news bool) {
	got, err := decodeReport(raw)
	if err != nil {
		r.metrics.reportsRejected.Inc()
		return "", false
	}
	if got.ID == r.self {
		return "", false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	old, known := r.byNode[got.ID]
	if known && !got.newer(old.report) || !known && len(r.byNode) >= maxNodes {
		return "", false
	}
	got.Load.Received = r.now()
	r.keep(storedReport{got, raw})
	// Forward the report even if it came from a state exchange. The copy that arrives along the ring later is no longer new, so it
	// would not be forwarded.
	if r.onRing.Load() {
		r.fresh[got.ID] = raw
	}
	r.metrics.reportsReceived.Inc()
	return got.ID, true
}

// localState encodes all known reports for a push/pull exchange: a version byte, then each report with a length prefix.
func (r *reports) localState() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	size := 1
	for _, k := range r.byNode {
		size += binary.MaxVarintLen16 + len(k.raw)
	}
	b := append(make([]byte, 0, min(size, maxLocalState)), localStateVersion)
	for _, k := range r.byNode {
		if len(b)+binary.MaxVarintLen16+len(k.raw) > maxLocalState {
			break
		}
		b = binary.AppendUvarint(b, uint64(len(k.raw)))
		b = append(b, k.raw...)
	}
	return b
}

// mergeState reads another node's localState.
func (r *reports) mergeState(b []byte) {
	d := decoder{b: b}
	if d.byte("version") != localStateVersion {
		r.metrics.reportsRejected.Inc()
		return
	}
	for len(d.b) > 0 && d.err == nil {
		n := d.uint("report size", maxReport)
		if raw := d.next("report", int(n)); d.err == nil {
			r.store(bytes.Clone(raw))
		}
	}
	if d.err != nil {
		r.metrics.reportsRejected.Inc()
	}
}

// load returns the newest load of one boot of a node, or the zero value if there is none.
func (r *reports) load(id peer.ID, boot uint64) peer.Load {
	r.mu.Lock()
	defer r.mu.Unlock()
	if k, ok := r.byNode[id]; ok && k.Boot == boot {
		return k.Load
	}
	return peer.Load{}
}

// prune deletes the reports of nodes that are not in peers. It spares recent reports, because their node may not have been
// discovered yet.
func (r *reports) prune(peers []peer.Peer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, k := range r.byNode {
		if _, ok := findPeer(peers, id); !ok && r.now().Sub(k.Load.Received) > time.Minute {
			delete(r.byNode, id)
		}
	}
}

// broadcast is one node's queued report; a newer one replaces it.
type broadcast struct {
	id  peer.ID
	raw []byte
}

var _ memberlist.NamedBroadcast = broadcast{}

// Name implements memberlist.NamedBroadcast.
func (b broadcast) Name() string { return string(b.id) }

// Invalidates implements memberlist.Broadcast.
func (b broadcast) Invalidates(other memberlist.Broadcast) bool {
	o, ok := other.(broadcast)
	return ok && o.id == b.id
}

// Message implements memberlist.Broadcast.
func (b broadcast) Message() []byte { return b.raw }

// Finished implements memberlist.Broadcast.
func (b broadcast) Finished() {}

// An engine's usage starts with one byte that holds the code of its signal and these flags. The numbers follow, unless the
// code is 0, which stands for a usage that was not measured.
const (
	signalMask    = 0x3f
	saturatedFlag = 0x40
	lastingFlag   = 0x80
)

// signalCodes maps wire codes to signals, and may only be appended to. An unknown code is decoded as peer.SignalReport.
var signalCodes = []peer.Signal{
	0: "", 1: peer.SignalRequests, 2: peer.SignalProbe, 3: peer.SignalProcess, 4: peer.SignalMetrics, 5: peer.SignalReport,
	6: peer.SignalCPU, 7: peer.SignalMemory,
}

// appendUsage encodes u, which must be a result of fitUsage.
func appendUsage(b []byte, u peer.Usage) []byte {
	if !u.Measured() {
		return append(b, 0)
	}
	first := byte(slices.Index(signalCodes, u.Signal))
	if u.Saturated {
		first |= saturatedFlag
	}
	if u.Lasting {
		first |= lastingFlag
	}
	b = append(b, first)
	for _, v := range []int{u.Busy, u.Queue, u.SessionCost, u.Fresh, u.Pressure} {
		b = binary.AppendUvarint(b, uint64(v))
	}
	return b
}

func decodeUsage(d *decoder) peer.Usage {
	first := d.byte("signal")
	code := int(first & signalMask)
	if code == 0 {
		return peer.Usage{}
	}
	u := peer.Usage{Signal: peer.SignalReport, Saturated: first&saturatedFlag != 0, Lasting: first&lastingFlag != 0}
	if code < len(signalCodes) {
		u.Signal = signalCodes[code]
	}
	u.Work = peer.Work{
		Busy: int(d.uint("busy time", 1000)), Queue: int(d.uint("queue", math.MaxInt32)),
		SessionCost: int(d.uint("session cost", math.MaxInt32)), Fresh: int(d.uint("fresh sessions", math.MaxInt32)),
	}
	u.Pressure = int(d.uint("pressure", 1000))
	return u
}

func fitUsage(u peer.Usage) peer.Usage {
	if slices.Index(signalCodes, u.Signal) <= 0 {
		return peer.Usage{}
	}
	u.Failures = min(u.Failures, peer.FailuresConfirmed)
	u.Busy, u.Pressure = clamp(u.Busy, 0, 1000), clamp(u.Pressure, 0, 1000)
	u.Queue, u.Fresh = clamp(u.Queue, 0, math.MaxInt32), clamp(u.Fresh, 0, math.MaxInt32)
	u.SessionCost = clamp(u.SessionCost, 0, math.MaxInt32)
	return u
}
