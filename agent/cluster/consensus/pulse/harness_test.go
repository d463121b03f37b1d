package pulse

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// testNetwork is a network of nodes named a, b, c ... at 10.0.0.1, .2, .3 ... Each either runs a hub or is played by the test.
type testNetwork struct {
	*testing.T
	net     *memnet.Net
	servers []*server
}

type server struct {
	network *testNetwork
	id      peer.ID
	host    *memnet.Host
	ln      net.Listener
	cfg     Config // used by start
	hub     *Hub
	end     context.CancelFunc // cancels Run
	done    chan error

	facts atomic.Pointer[State]
	dials atomic.Int32

	mu     sync.Mutex
	peers  []peer.ID
	events []string
}

const addr = ":14747"

// These repeat the values in doc.go, so that the tests notice if the package's constants change.
const (
	second     = time.Second
	silentFor  = 3500 * time.Millisecond
	writingFor = 2 * time.Second
	readingFor = 5 * time.Second
)

func nodeID(c byte) peer.ID { return peer.ID(strings.Repeat(string(c), 16)) }

// run calls body with a network of n nodes in a synctest bubble, and then checks for leaks.
func run(t *testing.T, n int, body func(l *testNetwork)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := &testNetwork{T: t, net: memnet.New()}
		for i := range n {
			l.add(i)
		}
		for _, s := range l.servers {
			s.setPeers(l.others(s)...)
		}
		defer l.clean() // even if body fails the test
		body(l)
	})
}

func (l *testNetwork) clean() {
	for _, s := range l.servers {
		s.stop()
		s.ln.Close()
	}
	synctest.Wait()
	if n := l.net.Conns(); n != 0 {
		l.Errorf("%d connection ends are still open, want 0", n)
	}
}

func (l *testNetwork) add(i int) {
	c := byte('a' + i)
	s := &server{network: l, id: nodeID(c), host: l.net.Host(string(c), fmt.Sprintf("10.0.0.%d", i+1))}
	s.facts.Store(&State{Term: 1, LastTerm: 1, LastIndex: uint64(c), Revision: uint64(c)})
	s.cfg = Config{
		Self: s.id, Boot: 1, Remote: l.remote, Dial: s.dial,
		Peers: s.getPeers,
		State: func() State { return *s.facts.Load() },
		Crashed: func(from, leader peer.ID, term uint64, at State) {
			s.note("%c says that %c is gone in %d, at %d/%d", from[0], leader[0], term, at.LastTerm, at.LastIndex)
		},
		Stand: func(from peer.ID, term, index uint64) { s.note("%c says stand in %d at %d", from[0], term, index) },
		Up:    func(id peer.ID) { s.note("up %c", id[0]) },
		Down:  func(id peer.ID) { s.note("down %c", id[0]) },
	}
	s.listen()
	l.servers = append(l.servers, s)
}

func (l *testNetwork) others(s *server) (ids []peer.ID) {
	for _, o := range l.servers {
		if o != s {
			ids = append(ids, o.id)
		}
	}
	return ids
}

func (l *testNetwork) remote(c net.Conn) (peer.ID, bool) {
	ip := c.RemoteAddr().(*net.TCPAddr).IP.String()
	for _, s := range l.servers {
		if s.host.IP() == ip {
			return s.id, true
		}
	}
	return "", false
}

// startAll starts a hub on every node and waits until they are idle.
func (l *testNetwork) startAll() {
	for _, s := range l.servers {
		s.start()
	}
	synctest.Wait()
}

func (s *server) listen() {
	s.network.Helper()
	ln, err := s.host.Listen(s.network.Context(), "tcp", addr)
	testkit.OK(s.network, err)
	s.ln = ln
}

func (s *server) start() {
	s.cfg.Listener = s.ln
	s.hub = New(s.cfg)
	ctx, cancel := context.WithCancel(context.Background())
	hub, done := s.hub, make(chan error, 1)
	s.end, s.done = cancel, done
	go func() { done <- hub.Run(ctx) }()
}

// stop ends the hub and checks for leaks.
func (s *server) stop() {
	s.network.Helper()
	if s.hub == nil {
		return
	}
	s.end()
	if err := <-s.done; err != nil {
		s.network.Errorf("%s: Run = %v, want nil", s.id, err)
	}
	h := s.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	if n := [...]int{len(h.waiting), len(h.links), len(h.up), len(h.reads)}; n != [4]int{} {
		s.network.Errorf("%s still has %v queries, connections, waiters and reads, want none", s.id, n)
	}
	s.hub = nil
}

func (s *server) dial(ctx context.Context, to peer.ID) (net.Conn, error) {
	s.dials.Add(1)
	return s.host.DialContext(ctx, "tcp", string(to[:1])+addr)
}

func (s *server) setTerm(term uint64) {
	f := *s.facts.Load()
	f.Term = term
	s.facts.Store(&f)
}

func (s *server) getPeers() []peer.ID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.peers
}

func (s *server) setPeers(ids ...peer.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.peers = ids
}

// change sets the peers and notifies the hub.
func (s *server) change(ids ...peer.ID) {
	s.setPeers(ids...)
	s.hub.PeersChanged()
	synctest.Wait()
}

func (s *server) note(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.events = append(s.events, fmt.Sprintf(format, args...))
}

// heard checks the sequence of callbacks since the previous call.
func (s *server) heard(want ...string) {
	s.network.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if diff := cmp.Diff(want, s.events); diff != "" {
		s.network.Errorf("callbacks on %s (-want +got):\n%s", s.id, diff)
	}
	s.events = nil
}

// alive checks which nodes s is connected to.
func (s *server) alive(want string) {
	s.network.Helper()
	var got []byte
	for _, o := range s.network.servers {
		if s.hub.Alive(o.id) {
			got = append(got, o.id[0])
		}
	}
	if string(got) != want {
		s.network.Errorf("%c is connected to %q, want %q", s.id[0], got, want)
	}
}

// soon returns a context that times out after d.
func (l *testNetwork) soon(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(l.Context(), d)
	l.Cleanup(cancel)
	return ctx
}

// took checks how long something took, in the bubble's time.
func (l *testNetwork) took(began time.Time, want time.Duration) {
	l.Helper()
	if got := time.Since(began); got != want {
		l.Errorf("the step took %v, want %v", got, want)
	}
}

// wire is the test's end of a connection.
type wire struct {
	*testing.T
	net.Conn
}

// accept accepts a connection from a hub and sends a first frame.
func (s *server) accept() wire {
	s.network.Helper()
	c, err := s.ln.Accept()
	testkit.OK(s.network, err)
	w := wire{s.network.T, c}
	w.send(frame{kind: kindBeat})
	synctest.Wait()
	return w
}

// call dials a hub without sending anything.
func (s *server) call(to *server) wire {
	s.network.Helper()
	c, err := s.dial(s.network.Context(), to.id)
	testkit.OK(s.network, err)
	synctest.Wait()
	return wire{s.network.T, c}
}

func (w wire) send(frames ...frame) {
	w.Helper()
	var b []byte
	for _, f := range frames {
		b = f.append(b)
	}
	if _, err := w.Write(b); err != nil {
		w.Error(err)
	}
	synctest.Wait()
}

// next reads frames until it finds one of the given kinds.
func (w wire) next(kinds ...kind) frame {
	w.Helper()
	var b [frameSize]byte
	var f frame
	for {
		if _, err := io.ReadFull(w, b[:]); err != nil {
			w.Fatalf("read = %v, want a frame of kind %v", err, kinds)
		}
		testkit.OK(w, f.parse(b[:]))
		if slices.Contains(kinds, f.kind) {
			return f
		}
	}
}

// none reads the frames that have arrived, and fails if one has kind k.
func (w wire) none(k kind) {
	w.Helper()
	testkit.OK(w, w.SetReadDeadline(time.Now().Add(time.Nanosecond)))
	defer func() {
		if err := w.SetReadDeadline(time.Time{}); err != nil {
			w.Error(err)
		}
	}()
	var b [frameSize]byte
	for {
		if _, err := io.ReadFull(w, b[:]); err != nil {
			if !errors.Is(err, os.ErrDeadlineExceeded) {
				w.Fatal(err)
			}
			return
		}
		var f frame
		if err := f.parse(b[:]); err != nil || f.kind == k {
			w.Fatalf("received a frame of kind %v, error %v, want no frame of kind %v", f.kind, err, k)
		}
	}
}

// over reads until the connection ends, and returns how long that took.
func (w wire) over() time.Duration {
	w.Helper()
	began := time.Now()
	_, err := io.Copy(io.Discard, w)
	if err != nil {
		w.Error(err)
	}
	w.Close()
	synctest.Wait() // the hub calls Down only after closing
	return time.Since(began)
}

// ticking keeps the connection alive with a beat every second, until stop is called.
func (w wire) ticking() (stop func()) {
	ctx, cancel := context.WithCancel(w.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		t := time.NewTicker(second)
		defer t.Stop()
		for {
			select {
			case <-t.C:
				_, _ = w.Write((&frame{kind: kindBeat}).append(nil))
			case <-ctx.Done():
				return
			}
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}
