package membership

import (
	"errors"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/fsm/peer"
)

// metrics holds the package's Prometheus metrics. Every label has a fixed set of values.
type metrics struct {
	registerer prometheus.Registerer

	members         *prometheus.GaugeVec
	packets         *prometheus.CounterVec
	ways            *prometheus.CounterVec
	packetBytes     *prometheus.CounterVec
	dropped         *prometheus.CounterVec
	dialsFailed     *prometheus.CounterVec
	reportsSent     prometheus.Counter
	reportsReceived prometheus.Counter
	reportsRejected prometheus.Counter
}

// The label values for a packet's direction, the reason why it was dropped, and the purpose of a failed dial.
const (
	directionIn, directionOut = "in", "out"

	droppedAddress = "address"    // no address is known
	droppedQueue   = "queue_full" // the peer's queue is full
	droppedBackoff = "backoff"    // a recent dial to the peer failed
	droppedDial    = "dial"       // the dial for this packet failed
	droppedWrite   = "write"      // the connection broke

	dialPackets, dialStream, dialJoin = "packets", "stream", "join"
)

var statuses = []peer.Status{peer.StatusAlive, peer.StatusSuspect, peer.StatusFailed, peer.StatusLeft}

func newMetrics(r prometheus.Registerer) (*metrics, error) {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Namespace: "usher", Subsystem: "membership", Name: name, Help: help})
	}
	vec := func(name, help, label string) *prometheus.CounterVec {
		opts := prometheus.CounterOpts{Namespace: "usher", Subsystem: "membership", Name: name, Help: help}
		return prometheus.NewCounterVec(opts, []string{label})
	}
	m := &metrics{
		registerer: r,
		members: prometheus.NewGaugeVec(prometheus.GaugeOpts{Namespace: "usher", Subsystem: "membership", Name: "members",
			Help: "Nodes known to gossip, including this one, by status."}, []string{"status"}),
		packets:         vec("packets_total", "Gossip packets received and sent.", "direction"),
		ways:            vec("packets_by_way_total", "Gossip packets received and sent, as a datagram or on a connection.", "way"),
		packetBytes:     vec("packet_bytes_total", "Bytes of gossip packets, without framing and TLS.", "direction"),
		dropped:         vec("packets_dropped_total", "Gossip packets that were not sent.", "reason"),
		dialsFailed:     vec("dials_failed_total", "Connections to other nodes that could not be made.", "kind"),
		reportsSent:     counter("reports_sent_total", "Load reports that this node queued for gossip."),
		reportsReceived: counter("reports_received_total", "New load reports received from other nodes."),
		reportsRejected: counter("reports_rejected_total", "Load reports from other nodes that could not be decoded."),
	}
	if r == nil {
		return m, nil
	}
	for i, c := range m.all() {
		if err := r.Register(c); err != nil {
			for _, done := range m.all()[:i] {
				r.Unregister(done)
			}
			return nil, fmt.Errorf("register metrics: %w", err)
		}
	}
	return m, nil
}

func (m *metrics) all() []prometheus.Collector {
	return []prometheus.Collector{m.members, m.packets, m.ways, m.packetBytes, m.dropped, m.dialsFailed,
		m.reportsSent, m.reportsReceived, m.reportsRejected}
}

// Close unregisters the metrics.
func (m *metrics) Close() error {
	if m.registerer == nil {
		return nil
	}
	ok := true
	for _, c := range m.all() {
		ok = m.registerer.Unregister(c) && ok
	}
	if !ok {
		return errors.New("metrics were not registered")
	}
	return nil
}

func (m *metrics) packet(direction string, by way, size int) {
	m.ways.WithLabelValues(string(by)).Inc()
	m.packets.WithLabelValues(direction).Inc()
	m.packetBytes.WithLabelValues(direction).Add(float64(size))
}

func (m *metrics) drop(reason string, n int) { m.dropped.WithLabelValues(reason).Add(float64(n)) }

// count sets how many peers have each status.
func (m *metrics) count(peers []peer.Peer) {
	n := make(map[peer.Status]int, len(statuses))
	for _, p := range peers {
		n[p.Status]++
	}
	for _, s := range statuses {
		m.members.WithLabelValues(string(s)).Set(float64(n[s]))
	}
}
