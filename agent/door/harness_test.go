package door

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/serve"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// testCluster is an in-memory cluster of doors, each with one engine. It runs in a synctest bubble, so time is fake.
type testCluster struct {
	keepsWork atomic.Bool // the engines outlive their agents; otherwise they count as built-in ones

	drainWaits atomic.Bool // the result of Config.DrainAdmits

	t     *testing.T
	net   *memnet.Net
	users *memnet.Host
	nodes []*node
	keys  []Key

	clients int // the number of hosts that severalAt has created

	mu           sync.Mutex
	settings     *Settings
	narrow       func(balancer.FilterRequest, []placement.Candidate) ([]placement.Candidate, string) // the rules; nil for none
	ruledOut     []string                                                                            // the rules that excluded all engines
	admit        session.Admit
	status       map[peer.ID]peer.Status // what gossip says; alive by default
	since        map[peer.ID]time.Time   // when gossip changed the status
	state        map[peer.ID]peer.State
	reports      map[peer.EngineID]peer.EngineLoad
	reported     map[peer.ID]time.Time
	noView       bool                 // the doors have no directory yet
	access       bytes.Buffer         // the access log of the first node
	out          bytes.Buffer         // the first node's access log in the combined format
	slowPathOnly atomic.Bool          // all requests take the slow path
	registry     *prometheus.Registry // the metrics of the first node
	tick         chan struct{}
	wait         sync.WaitGroup
	http2        bool // browsers use HTTP/2; see TestOverHTTP2
	trunks       bool // doors use trunks whenever possible; see TestOverTrunks

	configure     func(*node, *Config)
	editDirectory func(*peers.Directory) // if set, it changes each directory; guarded by mu
}

type peerDialer = func(context.Context, peer.ID) (net.Conn, error)

const trunkPort = ":14748"

// agentsFunc intercepts requests from other agents. inner is the door's own handler.
type agentsFunc func(inner http.Handler, w http.ResponseWriter, r *http.Request)

type node struct {
	id     peer.ID
	name   string
	ip     string
	host   *memnet.Host
	door   *Door
	engine *fakeEngine
	cancel context.CancelFunc
	done   chan error
	agents atomic.Pointer[agentsFunc] // nil to use the door's own handler
	ahead  atomic.Int64               // offset of the wall clock, in nanoseconds

	// These are guarded by the cluster's lock.
	signals    placement.Signals // load signals other than the door's own measurements
	gauge      placement.Gauge
	unmeasured bool // the node reports its load without measurements, as an older agent does
}

// bubble runs f with a cluster of n nodes in fake time and takes it down again.
func bubble(t *testing.T, n int, f func(s *testCluster)) {
	t.Helper()
	bubbleWith(t, n, func(*node, *Config) {}, f)
}

// bubbleWith is like bubble but lets configure modify each door's configuration.
func bubbleWith(t *testing.T, n int, configure func(*node, *Config), f func(s *testCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := newTestCluster(t, n, configure)
		f(s)
		s.close()
		if left := s.net.Conns(); left > 0 {
			t.Errorf("%d connections are open after the cluster has stopped, want none", left)
		}
	})
}

func newTestCluster(t *testing.T, n int, configure func(*node, *Config)) *testCluster {
	s := &testCluster{
		t: t, net: memnet.New(), settings: settingsWithoutAffinity(), keys: []Key{{ID: 7, Key: [32]byte{1, 2, 3}}},
		status: map[peer.ID]peer.Status{}, since: map[peer.ID]time.Time{}, state: map[peer.ID]peer.State{},
		reports: map[peer.EngineID]peer.EngineLoad{}, reported: map[peer.ID]time.Time{}, tick: make(chan struct{}),
		registry: prometheus.NewRegistry(), configure: configure, http2: strings.HasPrefix(t.Name(), "TestOverHTTP2/"),
		trunks: strings.HasPrefix(t.Name(), "TestOverTrunks/"),
	}
	s.users = s.net.Host("users", "10.9.0.1")
	for i := range n {
		s.add(i)
	}
	if s.trunks {
		s.dialTrunks()
	}
	s.report()
	s.wait.Go(func() {
		for {
			select {
			case <-s.tick:
				return
			case <-time.After(time.Second):
				s.report()
			}
		}
	})
	return s
}

func (s *testCluster) add(i int) {
	nd := &node{
		id: peer.ID(strings.Repeat(string(rune('a'+i)), 16)), name: fmt.Sprintf("n%d", i), ip: fmt.Sprintf("10.0.0.%d", i+1),
	}
	nd.host = s.net.Host(nd.name, nd.ip)
	nd.engine = newFakeEngine(s, nd)
	s.nodes = append(s.nodes, nd)
	s.start(nd)
}

// start opens the node's door and serves.
func (s *testCluster) start(nd *node) {
	listen := func(addr string) net.Listener {
		l, err := nd.host.Listen(context.Background(), "tcp", addr)
		testkit.OK(s.t, err)
		return l
	}
	dial := func(port string) peerDialer {
		return func(ctx context.Context, to peer.ID) (net.Conn, error) {
			for _, o := range s.nodes {
				if o.id == to {
					return nd.host.DialContext(ctx, "tcp", o.ip+port)
				}
			}
			return nil, fmt.Errorf("no node %s", to)
		}
	}
	cfg := Config{
		Self: nd.id, Users: listen(":80"),
		Peers: Peers{
			Listener: listen(":14747"),
			Remote: func(c net.Conn) peer.ID {
				from := c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap().String()
				for _, o := range s.nodes {
					if o.ip == from {
						return o.id
					}
				}
				return ""
			},
			Dial: dial(":14747"), Trunks: listen(trunkPort), DialTrunk: dial(trunkPort),
		},
		Local:       []session.Engine{nd.engine},
		Directory:   func() *peers.Directory { return s.directory(nd) },
		Settings:    s.current,
		DrainAdmits: func(peer.EngineID) bool { return s.drainWaits.Load() },
		Keys:        func() []Key { s.mu.Lock(); defer s.mu.Unlock(); return s.keys },
		Admit: func(ctx context.Context, o session.Opening) error {
			s.mu.Lock()
			admit := s.admit
			s.mu.Unlock()
			if admit == nil {
				return nil
			}
			return admit(ctx, o)
		},
		Rules:    clusterRules{s},
		Identify: identifyByWord,
		Private:  []string{"/engine-api/"},
		Now:      func() time.Time { return time.Now().Add(time.Duration(nd.ahead.Load())) },
		Rand:     &seqReader{n: 2*nd.ip[len(nd.ip)-1] + 1},
		Log:      zerolog.Nop(), AccessLog: zerolog.Nop(),
	}
	if nd == s.nodes[0] {
		cfg.AccessLog, cfg.AccessOut = zerolog.New(zerolog.SyncWriter(&s.access)), &s.out
		if nd.door == nil { // a second door cannot register the same metrics
			cfg.Registerer = s.registry
		}
	}
	if s.trunks {
		cfg.Peers.Crowd = 1
	}
	s.configure(nd, &cfg)
	d, err := Open(cfg)
	testkit.OK(s.t, err)
	d.servers.agents.Answer = func(c *serve.Conn, q *http1.Request) {
		answer := nd.agents.Load()
		if answer == nil && !s.slowPathOnly.Load() {
			d.handleAgent(c, q)
			return
		}
		d.active.enter()
		defer d.active.leave()
		r := d.readAgent(c.Net().(*clientConn), q)
		defer r.free()
		h := http.Handler(d.serveAgent(r, nil))
		if answer != nil {
			inner := h
			h = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { (*answer)(inner, w, r) })
		}
		c.Handle(q, h)
	}
	d.servers.users.Answer = func(c *serve.Conn, q *http1.Request) {
		if !s.slowPathOnly.Load() {
			d.handleUser(c, q)
			return
		}
		d.active.enter()
		defer d.active.leave()
		r := d.readUser(c.Net().(*clientConn), q)
		defer r.free()
		c.Handle(q, d.serveUser(r, nil))
	}
	if s.http2 {
		go serveHTTP2(d, listen(http2Port))
	}
	s.mu.Lock()
	nd.door, nd.done = d, make(chan error, 1)
	s.mu.Unlock()
	ctx, cancel := context.WithCancel(context.Background())
	nd.cancel = cancel
	go func() { nd.done <- d.Run(ctx) }()
	synctest.Wait()
}

// seqReader is a source of bytes that never repeat within a test.
type seqReader struct {
	mu sync.Mutex
	n  byte
	c  uint64
}

func (r *seqReader) Read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range p {
		r.c = r.c*6364136223846793005 + 1442695040888963407 + uint64(r.n)
		p[i] = byte(r.c >> 56)
	}
	return len(p), nil
}

func (s *testCluster) current() *Settings {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.settings
}

// change changes a copy of the settings.
func (s *testCluster) change(f func(*Settings)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := *s.settings
	f(&c)
	s.settings = &c
}

func (s *testCluster) gossip(nd *node, st peer.Status) {
	s.mu.Lock()
	s.status[nd.id], s.since[nd.id] = st, time.Now()
	s.mu.Unlock()
}

func (s *testCluster) operator(nd *node, st peer.State) {
	s.mu.Lock()
	s.state[nd.id] = st
	s.mu.Unlock()
}

// report delivers the load reports of all nodes.
func (s *testCluster) report() {
	s.mu.Lock()
	nodes := slices.Clone(s.nodes)
	s.mu.Unlock()
	for _, nd := range nodes {
		s.reportOne(nd)
	}
}

// reportOne delivers the load report of one node.
func (s *testCluster) reportOne(nd *node) {
	s.mu.Lock()
	d := nd.door
	s.mu.Unlock()
	l := d.Loads()[0]
	s.mu.Lock()
	defer s.mu.Unlock()
	signals := nd.signals
	signals.Work = l.Usage.Work
	if !nd.unmeasured {
		l.Usage = nd.gauge.Assess(signals, time.Now())
	}
	s.reports[nd.engine.id], s.reported[nd.id] = l, time.Now()
}

func (s *testCluster) directory(self *node) *peers.Directory {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.noView {
		return nil
	}
	dir := &peers.Directory{Nodes: map[peer.ID]peers.NodeInfo{}, Documents: map[peer.EngineID][]string{}}
	dir.Engines = make([]placement.Candidate, 0, len(s.nodes))
	for _, nd := range s.nodes {
		status, state := s.status[nd.id], s.state[nd.id]
		if status == "" || nd == self {
			status = peer.StatusAlive
		}
		if state == "" {
			state = peer.StateActive
		}
		dir.Nodes[nd.id] = peers.NodeInfo{
			Name: nd.name, Status: status, Since: s.since[nd.id], State: state, Addr: nd.ip, Reported: s.reported[nd.id],
		}
		l := s.reports[nd.engine.id]
		if l.Health == "" {
			l.Health = peer.Healthy
		}
		if l.Documents != nil {
			dir.Documents[nd.engine.id] = l.Documents
		}
		dir.Engines = append(dir.Engines, placement.Candidate{
			Engine: nd.engine.id, NodeName: nd.name, Weight: 100, State: state, Status: status, Health: l.Health, Busy: l.Busy,
			Load: placement.Load{Sessions: l.Sessions, Usage: l.Usage, Permille: -1}, MaxSessions: nd.engine.MaxSessions(),
		})
	}
	if !s.keepsWork.Load() {
		dir.Builtin = map[peer.EngineID]bool{}
		for _, nd := range s.nodes {
			dir.Builtin[nd.engine.id] = true
		}
	}
	if s.editDirectory != nil {
		s.editDirectory(dir)
	}
	return dir
}

// kill stops a node's agent and engine as a power failure would. It ignores Run's error about the lost listener.
func (s *testCluster) kill(nd *node) {
	s.net.Reset(nd.host)
	nd.cancel()
	<-nd.done
	nd.cancel = nil
	nd.engine.stop()
}

func (nd *node) stop(t *testing.T) {
	if nd.cancel == nil {
		return
	}
	nd.cancel()
	if err := <-nd.done; err != nil {
		t.Errorf("Run of %s = %v, want nil", nd.name, err)
	}
	nd.cancel = nil
}

// freezeReports stops the periodic load reports, so that the test controls them.
func (s *testCluster) freezeReports() {
	if s.tick != nil {
		close(s.tick)
		s.wait.Wait()
		s.tick = nil
	}
}

func (s *testCluster) close() {
	s.freezeReports()
	for _, nd := range s.nodes {
		nd.stop(s.t)
		nd.engine.stop()
	}
	time.Sleep(time.Second) // net/http lingers for half a second after refusing a request
}

// sessions counts the sessions of all owners.
func (s *testCluster) sessions() int {
	n := 0
	for _, nd := range s.nodes {
		n += len(nd.door.Sessions(nil))
	}
	return n
}

// browser is a user with cookies.
type browser struct {
	s       *testCluster
	cookies map[string]string
	client  *http.Client
	host    string // the Host header; "" means the door's address, or app.example.test in do
}

func (s *testCluster) browser() *browser {
	var tr http.RoundTripper = &http.Transport{DialContext: s.users.DialContext, DisableCompression: true}
	if s.http2 {
		tr = s.bothProtocols()
	}
	return &browser{s: s, cookies: map[string]string{}, client: &http.Client{
		Transport:     tr,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

func (b *browser) closeConnections() { b.client.CloseIdleConnections() }

// answer is a response read to its end.
type answer struct {
	status int
	header http.Header
	body   string
	seen   seen // set for the engine's default response
	code   string
	last   bool // the connection closes after this response
}

// do sends a request to a node's door and keeps the cookies that come back.
func (b *browser) do(nd *node, method, path, body string, fields ...string) (answer, error) {
	var src io.Reader
	if body != "" {
		src = strings.NewReader(body)
	}
	r, err := http.NewRequest(method, "http://"+nd.ip+path, src)
	if err != nil {
		return answer{}, err
	}
	r.Host = cmp.Or(b.host, "app.example.test")
	for i := 0; i+1 < len(fields); i += 2 {
		r.Header.Add(fields[i], fields[i+1])
	}
	for name, value := range b.cookies {
		r.AddCookie(&http.Cookie{Name: name, Value: value})
	}
	resp, err := b.client.Do(r)
	if err != nil {
		return answer{}, err
	}
	defer resp.Body.Close()
	for _, c := range resp.Cookies() {
		if c.MaxAge < 0 {
			delete(b.cookies, c.Name)
		} else {
			b.cookies[c.Name] = c.Value
		}
	}
	raw, err := io.ReadAll(resp.Body)
	a := answer{status: resp.StatusCode, header: resp.Header, body: string(raw), code: resp.Header.Get(page.HeaderError), last: resp.Close}
	_ = json.Unmarshal(raw, &a.seen)
	return a, err
}

// request returns a GET with the browser's cookies, for the caller to send.
func (b *browser) request(nd *node, path string) *http.Request {
	r, err := http.NewRequest(http.MethodGet, "http://"+nd.ip+path, nil)
	testkit.OK(b.s.t, err)
	for name, value := range b.cookies {
		r.AddCookie(&http.Cookie{Name: name, Value: value})
	}
	return r
}

// get sends a GET and fails the test if there is no response.
func (b *browser) get(nd *node, path string, fields ...string) answer {
	b.s.t.Helper()
	a, err := b.do(nd, http.MethodGet, path, "", fields...)
	if err != nil {
		b.s.t.Fatalf("GET %s at %s: %v", path, nd.name, err)
	}
	return a
}

// ok is like get but requires status 200 from an engine.
func (b *browser) ok(nd *node, path string, fields ...string) answer {
	b.s.t.Helper()
	a := b.get(nd, path, fields...)
	if a.status != http.StatusOK {
		b.s.t.Fatalf("GET %s at %s = %d %s %s, want 200", path, nd.name, a.status, a.code, a.body)
	}
	return a
}

// raw writes bytes to a door and reads one response.
func (s *testCluster) raw(nd *node, request string) (answer, error) {
	c, err := s.users.DialContext(context.Background(), "tcp", nd.ip+":80")
	if err != nil {
		return answer{}, err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.WriteString(c, request); err != nil {
		return answer{}, err
	}
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return answer{}, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	a := answer{status: resp.StatusCode, header: resp.Header, body: string(b), code: resp.Header.Get(page.HeaderError)}
	_ = json.Unmarshal(b, &a.seen)
	return a, err
}

// named returns the node with the given name.
func (s *testCluster) named(name string) *node {
	for _, nd := range s.nodes {
		if nd.name == name {
			return nd
		}
	}
	s.t.Fatalf("no node %q", name)
	return nil
}

// others returns all nodes except nd.
func (s *testCluster) others(nd *node) []*node {
	var out []*node
	for _, o := range s.nodes {
		if o != nd {
			out = append(out, o)
		}
	}
	return out
}

func retryAfter(a answer) int {
	n, _ := strconv.Atoi(a.header.Get("Retry-After"))
	return n
}

func prefixes(ss ...string) []netip.Prefix {
	var out []netip.Prefix
	for _, s := range ss {
		out = append(out, netip.MustParsePrefix(s))
	}
	return out
}

// The values that the tests expect package session to use.
const (
	maxRowDocuments = 16
	reservationLife = 2 * time.Second
)

// The values that the tests expect package peers to use.
const (
	warmFor       = 40 * time.Second
	watchInterval = 100 * time.Millisecond
)

// The values that the tests expect package balancer to use.
const (
	maxCalls        = 2
	maxQueryEngines = 16
	maxBatch        = 64
)

// The values that the tests expect package signin to use.
const (
	failuresAtOnce = 20
	frameWord      = "sign-in/frame"
	guessPause     = 31 * time.Minute
	guessesAtOnce  = 5
	maxForm        = 16384
	maxPosted      = 524288
	maxTries       = 3
	postedLife     = time.Minute
	signOutRetry   = 5 * time.Second
	strictGrace    = 10 * time.Minute
	windowWord     = "sign-in/window"
)

// settingsWithoutAffinity spares most tests the lasting cookie. Those about affinity use affinityBubble.
func settingsWithoutAffinity() *Settings {
	s := DefaultSettings()
	s.Session.Affinity = 0
	return s
}
