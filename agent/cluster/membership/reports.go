package membership

import (
	"bytes"
	"encoding/binary"
	"math"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ushercluster/usher/fsm/peer"
)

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

// hasNews reports whether r differs from the node's earlier report in its boot, engines, edges, door, disk or refusal.
func (r report) hasNews(old report) bool {
	return r.Boot != old.Boot || r.Load.Refuses != old.Load.Refuses || !slices.EqualFunc(r.Load.Engines, old.Load.Engines, sameNews) ||
		!slices.Equal(r.Load.Edges, old.Load.Edges) || r.Load.DoorDown != old.Load.DoorDown || r.Load.DiskHangs != old.Load.DiskHangs
}

// isUrgent reports whether r differs from the node's earlier report in which engines, doors and nodes are usable.
func (r report) isUrgent(old report) bool {
	sameHealth := func(a, b peer.EngineLoad) bool { return a.Name == b.Name && a.Health == b.Health }
	return r.Boot != old.Boot || !slices.Equal(r.Load.Unreachable, old.Load.Unreachable) || r.Load.DoorDown != old.Load.DoorDown ||
		r.Load.DiskHangs != old.Load.DiskHangs || !slices.EqualFunc(r.Load.Engines, old.Load.Engines, sameHealth) ||
		!slices.Equal(r.Load.BrokenLinks, old.Load.BrokenLinks)
}

// resembles reports whether r differs from the node's earlier report only by the drift of an idle machine.
func (r report) resembles(old report) bool {
	const drift = 50 // per mille
	near := func(a, b int) bool { return max(a, b)-min(a, b) < drift }
	free := func(l peer.Load) int { return int(1000 * l.MemFreeBytes / max(l.MemTotalBytes, 1)) }
	is, was := r.Load, old.Load
	sameMachine := near(is.CPUPermille, was.CPUPermille) && near(free(is), free(was))
	sameDoor := is.Minute == was.Minute && is.CertificateEnds.Equal(was.CertificateEnds)
	sameUsage := slices.EqualFunc(is.Engines, was.Engines, func(a, b peer.EngineLoad) bool {
		return near(a.Usage.Permille(), b.Usage.Permille())
	})
	changed := r.hasNews(old) || r.isUrgent(old)
	return !changed && sameMachine && sameDoor && sameUsage
}

// sameNews compares two engine loads. It ignores the averages in Usage, which drift even while an engine is idle, and the outcomes and
// the address, which no door uses.
func sameNews(a, b peer.EngineLoad) bool {
	news := func(u peer.Usage) peer.Usage {
		return peer.Usage{Saturated: u.Saturated, Work: peer.Work{Failures: u.Failures}}
	}
	a.Usage, b.Usage = news(a.Usage), news(b.Usage)
	a.Outcomes, a.Sockets, a.Address = b.Outcomes, b.Sockets, b.Address
	return reflect.DeepEqual(a, b)
}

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

// repeatInterval returns how long a non-voter in a large cluster of n nodes waits before it repeats an unchanged load. That is at
// most a third of the age at which doors stop trusting a report.
func repeatInterval(n int) time.Duration {
	return min(time.Duration(n)*100*time.Millisecond, 10*time.Second)
}

// reports keeps the newest load report of every node and gossips ours. It is safe for concurrent use and never blocks.
type reports struct {
	self    peer.ID
	boot    uint64
	now     func() time.Time
	nodes   func() int  // returns the number of live nodes, including this one
	votes   func() bool // reports whether this node is a voter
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
	sent     report    // our last report that went out
	unsent   bool      // our newest report is waiting for nextSend
}

// storedReport is a report together with its encoding.
type storedReport struct {
	report
	raw []byte
}

func newReports(c Config, nodes func() int, m *metrics) *reports {
	r := &reports{
		self: c.Self, boot: c.Boot, now: c.Now, nodes: nodes, metrics: m, votes: c.Votes,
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
	old, known := r.byNode[newest.ID]
	if newest.hasNews(old.report) {
		signal(r.news)
	}

	// No user waits for a node that has just joined, until it has a healthy engine. The ring changes with each join, so each early round
	// would also dial new neighbors.
	isNewcomer := !known && newest.Boot == 1 && newest.ID != r.self
	serves := slices.ContainsFunc(newest.Load.Engines, func(e peer.EngineLoad) bool { return e.Health == peer.Healthy })
	if newest.isUrgent(old.report) && (serves || !isNewcomer) {
		signal(r.urgent)
		signal(r.forwardNow)

		// Our own urgent report does not wait for the budget on the ring, or if it says that a node has returned.
		hasReturned := len(newest.Load.Unreachable) < len(old.Load.Unreachable)
		switch {
		case newest.ID != r.self:
		case r.onRing.Load():
			r.nextSend = time.Time{}
		case hasReturned: // nextSend stays, or every later report would wait for the shifted schedule.
			r.queue.QueueBroadcast(broadcast{r.self, newest.raw})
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
	isRepetition := own.resembles(r.sent) && now.Sub(r.sent.Load.Received).Abs() < repeatInterval(r.nodes())
	if r.onRing.Load() && isRepetition && !r.votes() {
		return
	}
	r.sent = own.report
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

// load returns the newest load of one boot of a node. If there is none, it has only the broken links of the last boot, because a restart
// does not repair them.
func (r *reports) load(id peer.ID, boot uint64) peer.Load {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.byNode[id]
	if k.Boot == boot {
		return k.Load
	}
	return peer.Load{BrokenLinks: k.Load.BrokenLinks}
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
