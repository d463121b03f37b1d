package pulse

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// Timeouts and limits of pulse connections.
const (
	beatEvery    = time.Second
	silence      = 3500 * time.Millisecond // a connection is lost after this long without a frame
	writeTimeout = 2 * time.Second
	dialTimeout  = time.Second // a new dial is faster than waiting for TCP's retransmissions
	redialFirst  = 100 * time.Millisecond
	redialMax    = time.Second
	outboxLength = 256 // the most frames that may wait to be sent on one connection
	maxReads     = 32  // concurrent read confirmations for other nodes, each of which batches its own reads
	readTimeout  = 5 * time.Second
)

// Config holds the parameters of New. Its functions are called from several goroutines and may call the hub. Only Dial and Read may
// block: a callback for a frame stalls that frame's connection, and Up and Down stall every connection that opens or closes.
//
// State is called for each frame and must return Raft's current term, not a cached copy. If a response showed a lower term than a
// vote that the node has already cast, a stale read would be accepted as linearizable.
type Config struct {
	Self     peer.ID
	Boot     uint64
	Listener net.Listener                   // closed when Run returns
	Remote   func(net.Conn) (peer.ID, bool) // identifies the node at the other end
	Dial     func(ctx context.Context, to peer.ID) (net.Conn, error)
	// Peers returns the other Raft members. It is called again after each call of PeersChanged.
	Peers func() []peer.ID
	// Needed returns the peers to which this node keeps a connection, and is called whenever Peers is. If it is nil, all peers are
	// needed. Other peers may still connect.
	Needed func() []peer.ID
	State  func() State
	Now    func() time.Time // the wall clock; nil means time.Now
	// ExtraTime returns how much is currently added to all timeouts. It may be nil.
	ExtraTime func() time.Duration

	// Read confirms a linearizable read on the leader and returns the revision that the read must reflect. It may block until ctx
	// ends. If it is nil, all reads are refused.
	Read func(ctx context.Context) (revision uint64, err error)
	// Behind is called when a node lacks the revision that Read has returned for it.
	Behind func(peer.ID)
	// Paced is called when a connection opens, or its other end changes its slow flag.
	Paced func()
	// Crashed is called when the node from reports that the leader of term refuses its connections.
	Crashed func(from, leader peer.ID, term uint64, at State)
	// Stand is called when the node from asks this node to start an election.
	Stand func(from peer.ID, term, index uint64)
	// Up and Down are called, alternately for each node, when it becomes reachable and unreachable. Neither is called when one
	// connection replaces another.
	Up   func(peer.ID)
	Down func(peer.ID)
	// Restarted is called when a node's frames show a higher boot number than before.
	Restarted func(peer.ID)

	Log        zerolog.Logger
	Registerer prometheus.Registerer // if nil, no metrics are registered
}

// Hub manages a node's pulse connections. It is safe for concurrent use.
type Hub struct {
	cfg          Config
	log          zerolog.Logger
	metrics      *metrics
	peersChanged chan struct{} // Peers may have changed
	reads        chan struct{} // semaphore for read confirmations

	lastAnswered lastAnswered

	eventOrder sync.Mutex // keeps calls of Up and Down in order; locked before mu

	// No function of Config is called while mu is held.
	mu      sync.Mutex
	links   map[peer.ID]*link           // open connections
	beats   map[peer.ID]Beat            // the latest frame from each node, even if it is down
	waiting map[uint64]*query           // queries that await responses, by nonce
	up      map[peer.ID][]chan struct{} // waiters registered by AwaitUp
	retries map[peer.ID]chan struct{}   // waiters registered by AwaitRetry
	ended   bool
}

// New returns a hub, which does nothing until Run is called.
func New(cfg Config) *Hub {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.ExtraTime == nil {
		cfg.ExtraTime = func() time.Duration { return 0 }
	}
	if cfg.Needed == nil {
		cfg.Needed = cfg.Peers
	}
	return &Hub{
		cfg: cfg, log: cfg.Log, metrics: newMetrics(cfg.Registerer),
		peersChanged: make(chan struct{}, 1), reads: make(chan struct{}, maxReads),
		links: map[peer.ID]*link{}, beats: map[peer.ID]Beat{}, waiting: map[uint64]*query{}, up: map[peer.ID][]chan struct{}{},
		retries: map[peer.ID]chan struct{}{},
	}
}

// PeersChanged notifies the hub that the result of Config.Peers may have changed.
func (h *Hub) PeersChanged() {
	select {
	case h.peersChanged <- struct{}{}:
	default:
	}
}

// Run maintains the connections until ctx ends. It then closes them, and pending calls fail.
func (h *Hub) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer h.release()
	defer cancel()
	wg.Go(func() {
		<-ctx.Done()
		h.cfg.Listener.Close()
	})
	wg.Go(func() { h.dialAll(ctx, &wg) })
	for {
		c, err := h.cfg.Listener.Accept()
		if err != nil {
			if ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return nil
			}
			return fmt.Errorf("accept pulse connection: %w", err)
		}
		id, ok := h.cfg.Remote(c)
		if !ok || !slices.Contains(h.cfg.Peers(), id) {
			c.Close()
			continue
		}
		wg.Go(func() { h.serve(ctx, &wg, id, c) })
	}
}

// release wakes all goroutines that are waiting on the hub.
func (h *Hub) release() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ended = true
	for nonce, q := range h.waiting {
		delete(h.waiting, nonce)
		close(q.answers)
	}
	for id, list := range h.up {
		delete(h.up, id)
		for _, ch := range list {
			close(ch)
		}
	}
}

// dialAll runs one dialing goroutine for each needed node whose ID is higher than ours.
func (h *Hub) dialAll(ctx context.Context, wg *sync.WaitGroup) {
	stops := map[peer.ID]context.CancelFunc{}
	done := make(chan peer.ID) // receives a node's ID when its goroutine ends
	for {
		peers := setOf(h.cfg.Peers())
		for id, stop := range stops {
			if !peers[id] {
				stop()
			}
		}
		h.forgetOthers(peers)
		for _, id := range h.cfg.Needed() {
			// Of each pair, only the node with the lower ID dials.
			if id <= h.cfg.Self || stops[id] != nil || !peers[id] {
				continue
			}
			kctx, stop := context.WithCancel(ctx)
			stops[id] = stop
			wg.Go(func() {
				h.keepConnected(kctx, wg, id)
				select {
				case done <- id:
				case <-ctx.Done():
				}
			})
		}
		select {
		case <-h.peersChanged:
			// A dialing goroutine has ended. Forget it, so that the next iteration starts a new one if the node is needed again.
		case id := <-done:
			stops[id]()
			delete(stops, id)
		case <-ctx.Done():
			for _, stop := range stops {
				stop()
			}
			return
		}
	}
}

func setOf(ids []peer.ID) map[peer.ID]bool {
	set := make(map[peer.ID]bool, len(ids))
	for _, id := range ids {
		set[id] = true
	}
	return set
}

// forgetOthers drops the state, connections and waiters of nodes that are no longer peers.
func (h *Hub) forgetOthers(peers map[peer.ID]bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id := range h.beats {
		if !peers[id] {
			delete(h.beats, id)
		}
	}
	maps.DeleteFunc(h.retries, func(id peer.ID, _ chan struct{}) bool { return !peers[id] })
	for id, l := range h.links {
		if !peers[id] {
			l.hangUp()
		}
	}
	for id, list := range h.up {
		if !peers[id] {
			delete(h.up, id)
			for _, ch := range list {
				close(ch)
			}
		}
	}
}

// keepConnected redials a node until ctx ends or the node is no longer needed. An established connection stays open regardless,
// because it is cheap and may be useful after the next election.
func (h *Hub) keepConnected(ctx context.Context, wg *sync.WaitGroup, id peer.ID) {
	wait := redialFirst
	for ctx.Err() == nil && slices.Contains(h.cfg.Needed(), id) {
		dctx, cancel := context.WithTimeout(ctx, dialTimeout+h.cfg.ExtraTime())
		c, err := h.cfg.Dial(dctx, id)
		cancel()
		established := false
		if err == nil {
			established = h.serve(ctx, wg, id, c)
		} else {
			h.log.Debug().Err(err).Str(logs.Peer, string(id)).Msg("pulse dial failed")
		}
		if established {
			wait = redialFirst
		}
		// Add jitter, so that the nodes of a starting cluster do not all dial at once.
		select {
		case <-time.After(wait/2 + rand.N(wait/2)):
		case <-h.AwaitRetry(id):
		case <-ctx.Done():
		}
		// Back off unless the connection became usable. A node that does not know us accepts the connection but closes it at once.
		if !established {
			wait = min(2*wait, redialMax)
		}
	}
}

// Retry ends the current pauses between attempts to reach a node: the hub's own, and those of the callers of AwaitRetry.
func (h *Hub) Retry(id peer.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if ch := h.retries[id]; ch != nil {
		close(ch)
		delete(h.retries, id)
	}
}

// AwaitRetry returns a channel that the next call of Retry for the node closes.
func (h *Hub) AwaitRetry(id peer.ID) <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.retries[id] == nil {
		h.retries[id] = make(chan struct{})
	}
	return h.retries[id]
}

// Latest returns the latest information from a node, or false if it has never sent a frame.
func (h *Hub) Latest(id peer.ID) (Beat, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	b, ok := h.beats[id]
	return b, ok
}

// Alive reports whether there is an open connection to a node.
func (h *Hub) Alive(id peer.ID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.links[id] != nil
}

// AwaitUp returns a channel that is closed when the node becomes reachable, stops being a peer, or the hub ends; the caller must
// check which. The channel is nil if one of these is true already. A caller that stops waiting must call cancel, which may be
// called at any time and more than once.
func (h *Hub) AwaitUp(id peer.ID) (up <-chan struct{}, cancel func()) {
	none := func() {}
	ch := make(chan struct{})
	h.mu.Lock()
	if h.links[id] != nil || h.ended {
		h.mu.Unlock()
		return nil, none
	}
	h.up[id] = append(h.up[id], ch)
	h.mu.Unlock()
	cancel = func() { h.stopWaiting(id, ch) }
	// Check this after registering ch, so that either this check or forgetOthers notices a concurrent removal.
	if !slices.Contains(h.cfg.Peers(), id) {
		cancel()
		return nil, none
	}
	return ch, cancel
}

func (h *Hub) stopWaiting(id peer.ID, ch chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	list := h.up[id]
	if i := slices.Index(list, ch); i >= 0 {
		list = slices.Delete(list, i, i+1)
	}
	if len(list) == 0 {
		delete(h.up, id)
		return
	}
	h.up[id] = list
}

// AnnounceCrash notifies all connected nodes that the leader of a term refuses our connections. It returns this node's state as
// sent in the notification.
func (h *Hub) AnnounceCrash(leader peer.ID, term uint64) State {
	f := h.frame(kindCrashed)
	f.argNode, f.argTerm = leader, term
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, l := range h.links {
		l.send(f)
	}
	return f.State
}

// Stand asks a node to start an election. There is no response other than its vote requests.
func (h *Hub) Stand(id peer.ID, term, index uint64) error {
	f := h.frame(kindStand)
	f.argTerm, f.argIndex = term, index
	h.mu.Lock()
	defer h.mu.Unlock()
	l := h.links[id]
	if l == nil || !l.send(f) {
		return ErrDown
	}
	return nil
}

type metrics struct {
	links          prometheus.Gauge
	sent, received prometheus.Counter
}

func newMetrics(r prometheus.Registerer) *metrics {
	s := &metrics{
		links: prometheus.NewGauge(prometheus.GaugeOpts{Name: "usher_pulse_connections",
			Help: "Open pulse connections to other nodes."}),
		sent:     prometheus.NewCounter(prometheus.CounterOpts{Name: "usher_pulse_frames_sent_total", Help: "Pulse frames sent."}),
		received: prometheus.NewCounter(prometheus.CounterOpts{Name: "usher_pulse_frames_received_total", Help: "Pulse frames received."}),
	}
	if r != nil {
		r.MustRegister(s.links, s.sent, s.received)
	}
	return s
}
