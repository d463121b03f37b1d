package apps

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/home"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// This file has three machines with the real libraries, homes and engines. Raft, gossip and the door are imitated, because they would
// take ten times as long as everything else.

// cluster is the log that all machines share. It always has a quorum.
type cluster struct {
	t        *testing.T
	net      *memnet.Net
	machines []*machine

	mu    sync.Mutex
	state *fsm.FSM
	log   [][]byte
}

func newCluster(t *testing.T, run func(*machine) system) *cluster {
	c := &cluster{t: t, net: memnet.New(), state: fsm.New(fsm.Options{})}
	for i := range 3 {
		dir, ip := t.TempDir(), fmt.Sprint("10.0.1.", i+1)
		m := &machine{c: c, id: peer.ID(strings.Repeat(string(rune('a'+i)), 16)), name: fmt.Sprint("n", i+1), state: fsm.New(fsm.Options{})}
		m.host, m.data = c.net.Host(m.name, ip), filepath.Join(dir, "app-data")
		m.apps = &testServer{T: t, host: memnet.New().Host("node", "10.0.0.1")}
		cfg, err := ParseConfig([]byte(`kinds: {fake: {file: main, command: "fake {port}"}}`))
		testkit.OK(t, err)
		m.apps.o = Options{Dir: filepath.Join(dir, "apps"), StateDir: filepath.Join(dir, "state"), Config: cfg, system: run(m)}
		m.apps.client = &http.Client{Transport: &http.Transport{DialContext: m.apps.dial, DisableKeepAlives: true}}
		c.machines = append(c.machines, m)
		row := fsm.Node{ID: m.id, Name: m.name, Class: peer.ClassServer, Weight: peer.DefaultWeight, Addr: ip + ":1", FeatureLevel: fsm.FeatureLevel}
		if i == 0 {
			token := fsm.JoinToken{ID: "join", Hash: make([]byte, 32), Uses: 9, Expires: fsm.StampOf(time.Now().Add(time.Hour))}
			c.must(&fsm.InitCluster{UUID: "1", Name: "test", Node: row, JoinToken: token})
		} else {
			c.must(&fsm.AdmitNode{TokenID: "join", Node: row})
		}
	}
	c.must(&fsm.PutOneWriterLibrary{Library: fsm.PutLibrary{Name: "app-data", Mode: fsm.ModeFolder, Copies: 2, Least: 1}, Patterns: []string{"*"}})
	leader := node.New("", fsm.View{}, time.Now, zerolog.Nop())
	leader.UseState(c)
	stop := runAll(t, func(ctx context.Context) error {
		return home.New(leader, nil).Lead(ctx, func(id peer.ID) bool { return !c.machine(id).reachable() })
	})
	t.Cleanup(func() {
		for _, m := range c.machines {
			m.stopAgent()
			m.stopEngine()
		}
		stop()
	})
	return c
}

func runAll(t *testing.T, all ...func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	for _, run := range all {
		done.Go(func() {
			if err := run(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	return func() { cancel(); done.Wait() }
}

func (c *cluster) machine(id peer.ID) *machine { return c.machines[id[0]-'a'] }

func (c *cluster) library() uint64 { return c.View().Library("app-data").ID() }

// serving implements home.Serving for the only app.
func (c *cluster) serving(string) map[peer.EngineID]bool {
	out := map[peer.EngineID]bool{}
	for _, m := range c.machines {
		if e := m.listing.Load(); e != nil && m.reachable() {
			for _, d := range e.Status().Listing.Documents {
				out[peer.MakeEngineID(m.id, "apps")] = d.Version != "" || d.Error == ""
			}
		}
	}
	return out
}

// View implements node.State.
func (c *cluster) View() fsm.View { return c.state.View() }

// Apply implements node.State.
func (c *cluster) Apply(_ context.Context, p fsm.Proposal) (fsm.Result, error) {
	defer c.replicate()
	c.mu.Lock()
	defer c.mu.Unlock()
	command, err := fsm.Encode(p.Command)
	testkit.OK(c.t, err)
	item := fsm.Item{Known: c.View().Revision(), Actor: p.Actor, Command: command}
	binary.BigEndian.PutUint64(item.ID[:], uint64(len(c.log)+1))
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(time.Now()), Items: []fsm.Item{item}})
	testkit.OK(c.t, err)
	c.log = append(c.log, entry)
	out, err := c.state.Apply(entry)
	testkit.OK(c.t, err)
	return out[0], out[0].Err()
}

func (c *cluster) must(command fsm.Command) {
	c.t.Helper()
	_, err := c.Apply(c.t.Context(), fsm.Proposal{Command: command})
	testkit.OK(c.t, err)
}

// replicate brings the machines that are not cut off up to date.
func (c *cluster) replicate() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.machines {
		for ; m.applied < len(c.log) && !m.cut.Load(); m.applied++ {
			_, err := m.state.Apply(c.log[m.applied])
			testkit.OK(c.t, err)
		}
	}
}

// machine runs an agent and an engine, each of which may be down.
type machine struct {
	c    *cluster
	id   peer.ID
	name string
	host *memnet.Host
	data string // the folder of the library

	state   *fsm.FSM
	applied int // guarded by cluster.mu
	cut, up atomic.Bool

	apps     *testServer
	engineUp bool
	unfit    atomic.Bool // no process starts
	killed   atomic.Bool // the engine's processes end without saving

	files     *library.Libraries
	homes     *home.Homes
	engine    *engine.Engine
	stopAgent func()
	listing   atomic.Pointer[engine.Engine] // engine, for other machines

	mu      sync.Mutex
	used    time.Time // when the door last had a request; it has a session for some time after that
	closeAt context.CancelFunc
	tabs    context.Context // ends when the sessions are displaced
	open    atomic.Int32    // requests in progress
}

func (m *machine) reachable() bool { return m.up.Load() && !m.cut.Load() }

// View implements node.State.
func (m *machine) View() fsm.View { return m.state.View() }

// Apply implements node.State.
func (m *machine) Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	if m.reachable() {
		return m.c.Apply(ctx, p)
	}
	select {
	case <-ctx.Done():
	case <-time.After(time.Second):
	}
	return fsm.Result{}, errors.New("there is no quorum")
}

func (m *machine) setCut(cut bool) {
	m.cut.Store(cut)
	for _, other := range m.c.machines {
		if cut && other != m {
			m.c.net.Break(m.host, other.host)
		}
	}
	m.c.replicate()
}

func (m *machine) startEngine() {
	if !m.engineUp {
		m.killed.Store(false)
		m.apps.open()
		m.engineUp = true
	}
}

func (m *machine) stopEngine() {
	if m.engineUp {
		m.apps.stop()
		m.engineUp = false
	}
}

func (m *machine) startAgent() {
	if m.up.Swap(true) {
		return
	}
	t, log := m.c.t, zerolog.Nop()
	if os.Getenv("USHER_TEST_LOG") != "" {
		log = zerolog.New(zerolog.NewTestWriter(t)).With().Timestamp().Str("node", m.name).Logger()
	}
	n := node.New(m.id, fsm.View{}, time.Now, log)
	n.UseState(m)
	listener, err := m.host.Listen(t.Context(), "tcp", m.host.IP()+":1")
	testkit.OK(t, err)
	m.files, err = library.Open(library.Config{
		Node: n, Folders: map[string]string{"app-data": m.data}, Memory: m.data + ".json", Listener: listener,
		Alive: func(id peer.ID) bool { return m.reachable() && m.c.machine(id).reachable() },
		Dial: func(ctx context.Context, id peer.ID) (net.Conn, error) {
			if !m.reachable() || !m.c.machine(id).reachable() {
				return nil, errors.New("the node is unreachable")
			}
			return m.host.DialContext(ctx, "tcp", m.c.machine(id).host.IP()+":1")
		},
		Remote: func(c net.Conn) peer.ID { return m.c.machines[c.RemoteAddr().String()[len("10.0.1.")]-'1'].id },
	})
	testkit.OK(t, err)
	timing := engine.DefaultTiming()
	timing.Interval = 4 * time.Second // Probes are most of the cost, and older reports make more races.
	m.engine, err = engine.New(engine.Config{
		Name: "apps", URL: &url.URL{Scheme: "http", Host: "10.0.0.1:80"}, Health: engine.Probe{Kind: engine.ProbeTCP},
	}, engine.Options{Dial: m.apps.dial, Timing: timing})
	testkit.OK(t, err)
	homes, engines := home.New(n, m.files), []home.Engine{m.engine}
	m.homes = homes
	m.listing.Store(m.engine)
	m.Displace(t.Context(), "", false)
	stop := runAll(t, m.files.Run, m.files.Serve, m.engine.Run, func(ctx context.Context) error {
		return homes.Run(ctx, m, func() []home.Engine { return engines }, m.c.serving)
	})
	m.stopAgent = sync.OnceFunc(func() {
		m.up.Store(false)
		m.c.net.Reset(m.host)
		m.Displace(t.Context(), "", false)
		stop()
	})
}

// Documents implements home.Sessions.
func (m *machine) Documents() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.open.Load() > 0 || time.Since(m.used) < 10*time.Second {
		return []string{"apps:a"}
	}
	return nil
}

// Displace implements home.Sessions.
func (m *machine) Displace(context.Context, string, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closeAt != nil {
		m.closeAt()
	}
	m.used = time.Time{}
	m.tabs, m.closeAt = context.WithCancel(context.Background())
}

// Loads implements home.Sessions.
func (m *machine) Loads() []peer.EngineLoad {
	health, _ := m.engine.Health()
	return []peer.EngineLoad{{Name: "apps", Health: health}}
}

// request does what the door does at the owner. The returned function waits for the response, and returns its body if the status is 200.
func (m *machine) request(path string) (response func() (string, bool)) {
	refused := func() (string, bool) { return "", false }
	if !m.up.Load() || !m.engineUp {
		return refused
	}
	leave, err := m.homes.Enter(m.c.t.Context(), "apps:a", len(m.Documents()) > 0)
	if err != nil {
		return refused
	}
	m.mu.Lock()
	m.used = time.Now()
	req, _ := http.NewRequestWithContext(m.tabs, http.MethodGet, "http://10.0.0.1:80/a/"+path, nil)
	m.mu.Unlock()
	m.open.Add(1)
	return func() (string, bool) {
		defer m.open.Add(-1)
		if leave != nil {
			defer leave()
		}
		req.Header.Set(headerSession, "user")
		resp, err := m.apps.client.Do(req)
		if err != nil {
			return refused()
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		return string(body), err == nil && resp.StatusCode == http.StatusOK
	}
}
