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
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ushercluster/usher/fsm/peer"
)

// reportVersion is the layout that this code writes. A later one only appends
// fields after the last engine.
const reportVersion = 1

// Limits of a report. Writers cut, readers refuse.
const (
	maxReport       = 4 << 10
	maxEngines      = 16
	maxEngineName   = 63
	maxDocumentName = 128
	maxRefusal      = 256
	maxAnswerTime   = 1 << 20 // in units of minuteUnit
	maxUnixTime     = 1 << 38 // beyond the year 9999, the last of X.509
)

// minuteUnit is how exactly answer times travel.
const minuteUnit = 100 * time.Microsecond

// report is a node's load as it travels.
type report struct {
	ID   peer.ID
	Boot uint64
	Load peer.Load // Received does not travel
}

// newer reports whether r supersedes an earlier report of the same node.
func (r report) newer(old report) bool {
	if r.Boot != old.Boot {
		return r.Boot > old.Boot
	}
	return r.Load.Seq > old.Load.Seq
}

// hasNews reports whether r says something of engines or refusals that an earlier report of the same node did not.
func (r report) hasNews(old report) bool {
	return r.Boot != old.Boot || r.Load.Refuses != old.Load.Refuses || !slices.EqualFunc(r.Load.Engines, old.Load.Engines, sameNews)
}

// sameNews ignores the averages in Usage, which drift even while an engine is idle.
func sameNews(a, b peer.EngineLoad) bool {
	a.Usage, b.Usage = peer.Usage{Saturated: a.Usage.Saturated}, peer.Usage{Saturated: b.Usage.Saturated}
	return reflect.DeepEqual(a, b)
}

var healthCodes = []peer.Health{0: "", 1: peer.Healthy, 2: peer.Unhealthy, 3: peer.Dead, busyCode: peer.Unhealthy}

// busyCode is the health of an engine that is unhealthy because it is busy. Versions that do not know it take
// it for unhealthy.
const busyCode = 4

func healthCode(e peer.EngineLoad) byte {
	if e.Busy && e.Health == peer.Unhealthy {
		return busyCode
	}
	return byte(max(0, slices.Index(healthCodes, e.Health)))
}

// encodeReport writes r, whose load has been through fit.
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
	usage := slices.ContainsFunc(r.Load.Engines, func(e peer.EngineLoad) bool { return e.Usage.Measured() })
	m, alarms := r.Load.Minute, !r.Load.CertificateEnds.IsZero() || len(r.Load.Unreachable) > 0 || usage
	if r.Load.Refuses != "" || m != (peer.Minute{}) || alarms {
		b = appendString(b, r.Load.Refuses)
	}
	if m != (peer.Minute{}) || alarms {
		for _, v := range []uint64{uint64(m.Requests), uint64(m.Failures), uint64(m.Users), uint64(m.Half / minuteUnit), uint64(m.Most / minuteUnit)} {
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
	if d.err == nil && len(d.b) > 0 {
		r.Load.Refuses = strings.ToValidUTF8(d.string("refusal", maxRefusal), "")
	}
	if d.err == nil && len(d.b) > 0 {
		r.Load.Minute = peer.Minute{
			Requests: int(d.uint("requests in a minute", math.MaxInt32)), Failures: int(d.uint("failures in a minute", math.MaxInt32)),
			Users: int(d.uint("users", math.MaxInt32)),
			Half:  time.Duration(d.uint("time of half", maxAnswerTime)) * minuteUnit, Most: time.Duration(d.uint("time of most", maxAnswerTime)) * minuteUnit,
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
	if d.err != nil {
		return report{}, d.err
	}
	return r, nil
}

func decodeAlarms(d *decoder, l *peer.Load) {
	if ends := d.uint("end of the certificate", maxUnixTime); ends > 0 {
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
	// A health that a later version invented is at least not a reason to send
	// sessions there.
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

// fit returns a copy of l that a report can carry: sorted, within the limits, and
// with as many documents per engine as there is room for.
func fit(r report) report {
	l := &r.Load
	l.CPUPermille = clamp(l.CPUPermille, 0, 1000)
	l.Refuses = strings.ToValidUTF8(l.Refuses[:min(len(l.Refuses), maxRefusal)], "")
	l.Minute = fitMinute(l.Minute)
	l.Unreachable = truncate(l.Unreachable, peer.MaxUnreachable)
	l.Engines = slices.Clone(l.Engines)
	l.Engines = slices.DeleteFunc(l.Engines, func(e peer.EngineLoad) bool { return !peer.ValidName(e.Name) })
	slices.SortFunc(l.Engines, func(a, b peer.EngineLoad) int { return strings.Compare(a.Name, b.Name) })
	l.Engines = slices.CompactFunc(l.Engines, func(a, b peer.EngineLoad) bool { return a.Name == b.Name })
	l.Engines = truncate(l.Engines, maxEngines)
	for i := range l.Engines {
		e := &l.Engines[i]
		e.Sessions = clamp(e.Sessions, 0, math.MaxInt32)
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
		return (min(max(d, 0), (maxAnswerTime-1)*minuteUnit) + minuteUnit - 1) / minuteUnit * minuteUnit
	}
	return peer.Minute{
		Requests: clamp(m.Requests, 0, math.MaxInt32), Failures: clamp(m.Failures, 0, math.MaxInt32), Users: clamp(m.Users, 0, math.MaxInt32),
		Half: exact(m.Half), Most: exact(m.Most),
	}
}

// withDocuments is r with at most room documents for each engine.
func withDocuments(r report, room int) report {
	r.Load.Engines = slices.Clone(r.Load.Engines)
	for i := range r.Load.Engines {
		r.Load.Engines[i].Documents = truncate(r.Load.Engines[i].Documents, room)
	}
	return r
}

// documents sorts a copy of names. One that is too long is left out: cut short it
// would name another document.
func documents(names []string) []string {
	names = slices.DeleteFunc(slices.Clone(names), func(s string) bool { return s == "" || len(s) > maxDocumentName })
	slices.Sort(names)
	return truncate(slices.Compact(names), peer.MaxDocuments)
}

// truncate keeps at most the first n elements, nil for none.
func truncate[E any](s []E, n int) []E {
	if n = min(n, len(s)); n == 0 {
		return nil
	}
	return s[:n:n]
}

func clamp(v, lowest, highest int) int { return min(max(v, lowest), highest) }

// The budget of load reports. Each node passes each report on to a few others, so
// the traffic of a node grows with the number of nodes: a report of size bytes
// from each of n nodes every interval costs each of them
//
//	n * reportMult * ceil(log10(n+1)) * size / interval
//
// bytes a second, which must not exceed reportBudget. With the smallest
// report that is one a second up to 43 nodes.
const (
	reportBudget      = 20_000 // bytes a second sent by a node
	reportMult        = 3      // transmissions of a report by each node, times the logarithm
	smallestReport    = 76
	minReportInterval = time.Second
)

// maxLocalState bounds the reports that travel in one push/pull.
const maxLocalState = 4 << 20

// localStateVersion begins the reports in a push/pull.
const localStateVersion = 1

// reportInterval is how long a node waits between two reports of size bytes in a cluster of
// n nodes.
func reportInterval(n, size int) time.Duration {
	copies := float64(n) * reportMult * math.Ceil(math.Log10(float64(n)+1))
	seconds := copies * float64(max(size, smallestReport)) / reportBudget
	return max(minReportInterval, time.Duration(seconds*float64(time.Second)))
}

// reports keeps the newest load report of every node and spreads ours. It is safe
// for concurrent use, and nothing in it waits.
type reports struct {
	self    peer.ID
	boot    uint64
	now     func() time.Time
	nodes   func() int // alive, this one included
	metrics *metrics
	queue   memberlist.TransmitLimitedQueue
	news    chan struct{} // a report had some; has room for one

	mu       sync.Mutex
	byNode   map[peer.ID]storedReport
	seq      uint64
	nextSend time.Time // when our next report may go out
	unsent   bool      // our newest report waits for that
}

// storedReport is a report with the bytes that it came in.
type storedReport struct {
	report
	raw []byte
}

func newReports(c Config, nodes func() int, m *metrics) *reports {
	r := &reports{self: c.Self, boot: c.Boot, now: c.Now, nodes: nodes, metrics: m, news: make(chan struct{}, 1), byNode: make(map[peer.ID]storedReport)}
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

// keep is called with the lock held.
func (r *reports) keep(newest storedReport) {
	if newest.hasNews(r.byNode[newest.ID].report) {
		signal(r.news)
	}
	r.byNode[newest.ID] = newest
}

// broadcasts gives memberlist what to put into a packet, at most limit bytes.
func (r *reports) broadcasts(overhead, limit int) [][]byte {
	r.queueOwn()
	return r.queue.GetBroadcasts(overhead, limit)
}

// queueOwn queues our newest report when its time has come.
func (r *reports) queueOwn() {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	if !r.unsent || now.Before(r.nextSend) {
		return
	}
	own := r.byNode[r.self]
	wait := reportInterval(r.nodes(), len(own.raw))
	// Counted from when it was due, so that the coarse ticks on which we are asked
	// do not lower the rate; but lost time is not made up for.
	if late := now.Sub(r.nextSend); late > minReportInterval {
		r.nextSend = now
	}
	r.nextSend = r.nextSend.Add(wait)
	r.unsent = false
	r.queue.QueueBroadcast(broadcast{r.self, own.raw})
	r.metrics.reportsSent.Inc()
}

// receive handles a report from a packet and forwards it if it is new.
func (r *reports) receive(raw []byte) {
	raw = bytes.Clone(raw) // memberlist may use its buffer again
	if id, news := r.store(raw); news {
		r.queue.QueueBroadcast(broadcast{id, raw})
	}
}

// store stores a report that is newer than what is known of its node.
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
	r.metrics.reportsReceived.Inc()
	return got.ID, true
}

// localState is everything we know, for a push/pull: a version, then each report behind
// its length.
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

// load is the newest load of one boot of a node, zero when there is none.
func (r *reports) load(id peer.ID, boot uint64) peer.Load {
	r.mu.Lock()
	defer r.mu.Unlock()
	if k, ok := r.byNode[id]; ok && k.Boot == boot {
		return k.Load
	}
	return peer.Load{}
}

// prune forgets reports of nodes that are not in peers, once they are older than a
// node needs to become known.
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
