package door

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// fakeEngine is a node's engine. It tracks requests by the door's session header, as a real engine would by its own cookie.
type fakeEngine struct {
	id   peer.EngineID
	name string
	host *memnet.Host

	mu     sync.Mutex
	server *http.Server
	listen net.Listener
	wait   sync.WaitGroup
	max    int
	inner  string // the Host header that the engine asks for
	health peer.Health
	busy   bool
	since  time.Time
	hits   map[string]int
	total  int
	last   *http.Request
	dials  int
	starts int
	handle http.HandlerFunc // replaces the default handler
	raw    func(net.Conn)   // if set, it serves each connection instead of the HTTP server

	isSilent bool // dials are neither accepted nor refused
}

func newFakeEngine(s *testCluster, nd *node) *fakeEngine {
	e := &fakeEngine{
		id: peer.MakeEngineID(nd.id, "app"), name: nd.name, host: nd.host,
		health: peer.Healthy, since: time.Now(), hits: map[string]int{},
	}
	e.start(s.t)
	return e
}

func (e *fakeEngine) start(t *testing.T) {
	l, err := e.host.Listen(context.Background(), "tcp", "127.0.0.1:3838")
	testkit.OK(t, err)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.server, e.listen = &http.Server{Handler: e}, l
	e.hits = map[string]int{}
	e.starts++
	server := e.server
	e.wait.Go(func() {
		if e.raw == nil {
			_ = server.Serve(l)
			return
		}
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			e.wait.Go(func() { e.raw(c); _ = c.Close() })
		}
	})
}

func (e *fakeEngine) stop() {
	e.mu.Lock()
	server, l := e.server, e.listen
	e.mu.Unlock()
	_ = server.Close()
	_ = l.Close() // needed if raw is set
	e.wait.Wait()
}

// die stops the engine so that it refuses connections.
func (e *fakeEngine) die() {
	e.stop()
	e.setHealth(peer.Dead)
}

func (e *fakeEngine) setHealth(h peer.Health) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.health != h {
		e.health, e.since = h, time.Now()
	}
}

func (e *fakeEngine) Name() string { return "app" }
func (e *fakeEngine) Host() string { return "127.0.0.1:3838" }

func (e *fakeEngine) HostHeader() string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.inner
}

func (e *fakeEngine) Busy() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.busy
}

func (e *fakeEngine) MaxSessions() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.max
}

func (e *fakeEngine) set(f func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	f()
}

func (e *fakeEngine) Health() (peer.Health, time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.health, e.since
}

func (e *fakeEngine) Dial(ctx context.Context) (net.Conn, error) {
	e.mu.Lock()
	e.dials++
	isSilent := e.isSilent
	e.mu.Unlock()
	if isSilent {
		<-ctx.Done()
		return nil, ctx.Err()
	}

	c, err := e.host.DialContext(ctx, "tcp", e.Host())
	if upstream.Refused(err) {
		e.setHealth(peer.Dead)
	}
	return c, err
}

// seen is the engine's default response, which describes the request.
type seen struct {
	Engine string
	Hits   int // requests of this session on this engine
	Path   string
	Host   string
	Header http.Header
	Body   string
}

func (e *fakeEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	id := r.Header.Get(fieldSession)
	e.hits[id]++
	e.total++
	n, handle := e.hits[id], e.handle
	e.last = r
	e.mu.Unlock()
	if handle != nil {
		handle(w, r)
		return
	}
	b, _ := io.ReadAll(r.Body)
	_ = json.NewEncoder(w).Encode(seen{e.name, n, r.RequestURI, r.Host, r.Header, string(b)})
}

func (e *fakeEngine) on(h http.HandlerFunc) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.handle = h
}

func (e *fakeEngine) dialCount() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.dials
}

func (e *fakeEngine) requests() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.total
}

// clusterRules implements Rules with the cluster's current narrow function.
type clusterRules struct{ *testCluster }

func (r clusterRules) Narrow(q balancer.FilterRequest, cs []placement.Candidate) ([]placement.Candidate, string) {
	r.mu.Lock()
	narrow := r.narrow
	r.mu.Unlock()
	if narrow == nil {
		return cs, ""
	}
	return narrow(q, cs)
}

func (r clusterRules) Names(string) []string { return nil }

func (clusterRules) GuardAccess(string) bool { return false }

func (r clusterRules) Refused(by string, _ balancer.FilterRequest) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ruledOut = append(r.ruledOut, by)
}
