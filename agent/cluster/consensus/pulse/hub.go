package pulse

import (
	"context"
	"errors"
	"fmt"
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

// How the connections are kept.
const (
	beatEvery    = time.Second
	silence      = 3500 * time.Millisecond // without a frame a connection counts as lost
	writeTimeout = 2 * time.Second
	dialTimeout  = time.Second // shorter than TCP's second try: each of ours begins anew
	redialFirst  = 100 * time.Millisecond
	redialMost   = time.Second
	outboxLength = 256 // frames
	maxReads     = 32  // confirmations for other servers at once; they share theirs already
	readTimeout  = 5 * time.Second
)

// Config is what New needs. The functions are called from several goroutines and may
// call the hub. Only Dial and Read may block: those that are told of a frame hold up
// its connection, Up and Down hold up every connection that begins or ends. State is
// called for each frame, and must read Raft's term as it is then, not a copy of it: an
// answer that says less than a vote already given would make a stale read linearizable.
type Config struct {
	Self     peer.ID
	Boot     uint64
	Listener net.Listener                   // closed when Run returns
	Remote   func(net.Conn) (peer.ID, bool) // who is at the other end
	Dial     func(ctx context.Context, to peer.ID) (net.Conn, error)
	// Peers are the other servers; it is looked at again every time PeersChanged is called.
	Peers func() []peer.ID
	// Needed are those of them that a connection is kept to, as Peers is looked at; nil: all. With the others there is
	// one if they want it.
	Needed func() []peer.ID
	State  func() State
	Now    func() time.Time // wall clock; nil: time.Now

	// Read confirms a linearizable read here, at the leader, and gives the revision
	// that it has to show. It may block until ctx ends. Nil: refused.
	Read func(ctx context.Context) (revision uint64, err error)
	// Crashed is told that from was refused by leader, which led term.
	Crashed func(from, leader peer.ID, term uint64, at State)
	// Stand is told that from wants us to stand for election.
	Stand func(from peer.ID, term, index uint64)
	// Up and Down are told that a server is reached, and that it no longer is; of each server
	// in turn. A connection that takes another's place says neither.
	Up   func(peer.ID)
	Down func(peer.ID)
	// Restarted is told that a server's frames are from a later start of its process.
	Restarted func(peer.ID)

	Log        zerolog.Logger
	Registerer prometheus.Registerer // nil: not registered
}

// Hub holds the connections. Safe for concurrent use.
type Hub struct {
	cfg          Config
	log          zerolog.Logger
	metrics      *metrics
	peersChanged chan struct{} // Peers may have changed
	reads        chan struct{} // slots of confirmations for others

	lastAnswered lastAnswered

	eventOrder sync.Mutex // Up and Down come in the order of what they tell; taken before mu

	// No function of Config is called while mu is held.
	mu      sync.Mutex
	links   map[peer.ID]*link           // open connections
	beats   map[peer.ID]Beat            // what was heard last, also of servers that are down
	waiting map[uint64]*question        // by nonce
	up      map[peer.ID][]chan struct{} // who waits for a server
	ended   bool
}

// New makes a hub; nothing happens before Run.
func New(cfg Config) *Hub {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Needed == nil {
		cfg.Needed = cfg.Peers
	}
	return &Hub{
		cfg: cfg, log: cfg.Log, metrics: newMetrics(cfg.Registerer),
		peersChanged: make(chan struct{}, 1), reads: make(chan struct{}, maxReads),
		links: map[peer.ID]*link{}, beats: map[peer.ID]Beat{}, waiting: map[uint64]*question{}, up: map[peer.ID][]chan struct{}{},
	}
}

// PeersChanged says that Peers gives another answer.
func (h *Hub) PeersChanged() {
	select {
	case h.peersChanged <- struct{}{}:
	default:
	}
}

// Run keeps the connections until ctx ends; then it closes them, and what waits on
// the hub gets an error.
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

// release ends all waiting on the hub.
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

// dialAll keeps a goroutine for each needed server whose ID is higher than ours.
func (h *Hub) dialAll(ctx context.Context, wg *sync.WaitGroup) {
	stops := map[peer.ID]context.CancelFunc{}
	done := make(chan peer.ID) // of a goroutine that ends
	for {
		peers := h.cfg.Peers()
		for id, stop := range stops {
			if !slices.Contains(peers, id) {
				stop()
			}
		}
		h.forgetOthers(peers)
		for _, id := range h.cfg.Needed() {
			if id <= h.cfg.Self || stops[id] != nil || !slices.Contains(peers, id) {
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
		case id := <-done: // it may be needed again by now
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

// forgetOthers drops what is known of all servers that are no longer peers.
func (h *Hub) forgetOthers(peers []peer.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id := range h.beats {
		if !slices.Contains(peers, id) {
			delete(h.beats, id)
		}
	}
	for id, l := range h.links {
		if !slices.Contains(peers, id) {
			l.hangUp()
		}
	}
	for id, list := range h.up {
		if !slices.Contains(peers, id) {
			delete(h.up, id)
			for _, ch := range list {
				close(ch)
			}
		}
	}
}

// keepConnected dials a server for as long as ctx lives and the server is needed. A connection that stands stays: it
// costs little, and the next leader finds it.
func (h *Hub) keepConnected(ctx context.Context, wg *sync.WaitGroup, id peer.ID) {
	wait := redialFirst
	for ctx.Err() == nil && slices.Contains(h.cfg.Needed(), id) {
		dctx, cancel := context.WithTimeout(ctx, dialTimeout)
		c, err := h.cfg.Dial(dctx, id)
		cancel()
		spoke := false
		if err == nil {
			spoke = h.serve(ctx, wg, id, c)
		} else {
			h.log.Debug().Err(err).Str(logs.Peer, string(id)).Msg("pulse dial failed")
		}
		if spoke {
			wait = redialFirst
		}
		// Half of it at random, so that a cluster that starts does not knock in step.
		t := time.NewTimer(wait/2 + rand.N(wait/2))
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
		}
		if !spoke { // also when it took the connection and closed it: it does not know us
			wait = min(2*wait, redialMost)
		}
	}
}

// Latest is what a server said last; false when it has never spoken.
func (h *Hub) Latest(id peer.ID) (Beat, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	b, ok := h.beats[id]
	return b, ok
}

// Alive reports whether the connection to a server is open now.
func (h *Hub) Alive(id peer.ID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.links[id] != nil
}

// AwaitUp returns a channel that is closed when the server is reached, when it is
// none any more, or when the hub ends, so whoever is woken looks again; nil when
// there is nothing to wait for, because one of these is so already. Whoever stops
// waiting calls cancel, which may be called at any time and more than once.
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
	// Only now that forgetOthers can find ch: so a server that is removed is noticed here or there.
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

// AnnounceCrash tells every server that the leader of a term refuses us. It returns what it told
// of ourselves with that.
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

// Stand asks a server to stand for election. Whether it did is seen by its votes.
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
		links:    prometheus.NewGauge(prometheus.GaugeOpts{Name: "usher_pulse_connections", Help: "Open pulse connections to other servers."}),
		sent:     prometheus.NewCounter(prometheus.CounterOpts{Name: "usher_pulse_frames_sent_total", Help: "Pulse frames sent."}),
		received: prometheus.NewCounter(prometheus.CounterOpts{Name: "usher_pulse_frames_received_total", Help: "Pulse frames received."}),
	}
	if r != nil {
		r.MustRegister(s.links, s.sent, s.received)
	}
	return s
}
