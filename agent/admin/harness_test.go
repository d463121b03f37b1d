package admin

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin/cluster"
	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	record "github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/inventory"
	"github.com/ushercluster/usher/agent/library/home"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// The nodes of the test cluster: n1 leads, n2 follows, and n3 is an edge node.
const n1, n2, n3 = statetest.N1, statetest.N2, statetest.N3

// runInBubble runs f as a subtest in fake time.
func runInBubble(t *testing.T, name string, f func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}

// runStep replaces t.Run inside a bubble, which does not allow subtests. If f is the first to fail, it logs the step's name.
func runStep(t *testing.T, name string, f func(*testing.T)) {
	t.Helper()
	failedBefore := t.Failed()
	defer func() {
		if t.Failed() && !failedBefore {
			t.Logf("the first step that failed is %q", name)
		}
	}()
	f(t)
}

// testConfig returns a configuration with fakes for everything but the calls to other nodes.
func testConfig(t testing.TB, b *fakeBackend) Config {
	return Config{
		Backend: b, Files: newFakeFiles(t, b), Figures: stats.NewKeeper(stats.Config{Self: b.self}), Now: b.Now, Log: zerolog.Nop(),
		Pauses:     home.New(nil, nil),
		SocketUser: func(net.Conn) (string, fsm.Role, error) { return "root", fsm.RoleAdmin, nil },
		ValidateTask: func(k fsm.Task) error {
			if k.Cron == "bad" {
				return errors.New("cron \"bad\": 1 field, 5 are needed")
			}
			return nil
		},
		NextDue: func(_ fsm.Task, after time.Time, n int) []time.Time {
			out := []time.Time{}
			for i := range n {
				out = append(out, after.Truncate(time.Hour).Add(time.Duration(i+1)*time.Hour))
			}
			return out
		},
		TryProvider: func(context.Context, fsm.View, string) (string, error) {
			return "https://bi.example/usher/sign-in/callback", nil
		},
		ProviderMetadata: func(context.Context, string) (api.ProviderMetadata, error) {
			return api.ProviderMetadata{
				XML: "<EntityDescriptor/>", EntityID: "https://bi.example/usher/sign-in/metadata",
				Callback: "https://bi.example/usher/sign-in/callback"}, nil
		},
		HashPassword: func(_ context.Context, password string) (string, error) {
			return fmt.Sprintf("$argon2id$%x", sha256.Sum256([]byte(password))), nil
		},
		ValidateSetting: func(key, value string) error {
			if key == "door.document_patterns" && !strings.Contains(value, "{document}") {
				return errors.New("setting door.document_patterns: a pattern needs {document}")
			}
			return nil
		},
		CheckPorts: func(_, _ fsm.View) error { return nil },
		ValidateRule: func(resource, condition string) error {
			if strings.Contains(condition, "moon") {
				return markedError{}
			}
			return nil
		},
		Seal: func(name string, plain []byte) (uint64, []byte, error) {
			return 0, append([]byte(name+":"), plain...), nil
		},
		Open:          b.open,
		Debug:         fakeDebug(),
		ConsoleSealer: testSealer{},
		Metrics:       http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "usher_up 1\n") }),

		ValidateApplication: func(*fsm.Application) error { return nil },
		ValidateProvider:    func(*fsm.Provider) error { return nil },
		HostProblems:        func(fsm.View, *fsm.Application) []api.Advice { return nil },
		WaitReason:          func(fsm.View, *fsm.Task, *fsm.Occurrence) string { return "" },
		TaskRules:           func() scheduler.BlockingRule { return nil },
		RulesLeftEmpty:      func(_ fsm.View, _, _ []*fsm.Node) []string { return nil },
		TaskPlaces:          func(fsm.View, *fsm.Task) []fsm.Place { return nil },
		TaskGroup:           func(fsm.View, *fsm.Task) *api.DirectGroup { return nil },
		Output:              func(uint64, int64) (api.OutputPage, error) { return api.OutputPage{}, fs.ErrNotExist },
		DescribeSession:     func(*api.Session) {},
		Engines:             func() []*engine.Engine { return nil },
		Inventory:           listing(n1, "sales"),
		TurnedAway:          func() []api.TurnedAway { return nil },
		Accesses:            func(record.Query) (record.Found, error) { return record.Found{}, nil },
		SavedSnapshots:      func() ([]api.SavedSnapshot, error) { return nil, nil },
		ArchivedAudit:       func(_, _ uint64, _ func(*fsm.Audit) error) error { return nil },
	}
}

// fakeDebug provides fixed diagnostic data.
func fakeDebug() cluster.Debug {
	return cluster.Debug{
		Reload: func(context.Context) (api.ConfigReload, error) {
			return api.ConfigReload{Applied: []string{"engines"}, NeedsRestart: []string{}}, nil
		},
		Diagnose: func(context.Context) ([]api.Line, error) {
			return []api.Line{{Check: "clock", Verdict: api.VerdictFailed, Seen: "an hour off", Next: "set it"}}, nil
		},
		Installation: func(context.Context) api.Installation {
			return api.Installation{Version: "v1", FeatureLevel: fsm.FeatureLevel}
		},
		Reach: func(_ context.Context, id peer.ID) error {
			if id == n2 {
				return errors.New("connection refused")
			}
			return nil
		},
		Config:  func(w io.Writer) error { _, err := io.WriteString(w, "data_dir: /var/lib/usher\n"); return err },
		Machine: func(context.Context) ([]byte, error) { return []byte(`{"os":"linux"}`), nil },
		Logs:    func() ([][]byte, uint64) { return [][]byte{[]byte(`{"message":"hunter2"}`), []byte(`{}`)}, 7 },
		Scrub:   func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("hunter2"), []byte("x")) },
	}
}

// testCluster has a Server on memory listeners for each of three nodes.
type testCluster struct {
	t    testing.TB
	net  *memnet.Net
	hub  *memnet.Host // the simulated machine from which the test's clients connect
	tr   *sharedState
	tok  statetest.Tokens
	node map[peer.ID]*clusterNode

	registry map[peer.ID]*prometheus.Registry
}

type clusterNode struct {
	cfg    Config
	host   *memnet.Host
	b      *fakeBackend
	s      *Server
	f      *rpc.Client
	stop   context.CancelFunc
	served sync.WaitGroup
}

// peerOf identifies the dialing node by its address.
func (r *testCluster) peerOf(c net.Conn) (peer.ID, peer.Class, bool) {
	host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	for id, n := range r.node {
		if n.host.IP() == host {
			class := peer.ClassServer
			if id == n3 {
				class = peer.ClassEdge
			}
			return id, class, true
		}
	}
	return "", "", false
}

// newTestCluster starts the three nodes. change may alter their configurations. Call it inside a synctest bubble: the
// servers have timeouts of less than a second, which would expire in real time on a busy machine.
func newTestCluster(t testing.TB, change ...func(peer.ID, *Config)) *testCluster {
	t.Helper()
	r := &testCluster{t: t, net: memnet.New(), tr: newSharedState(),
		node: map[peer.ID]*clusterNode{}, registry: map[peer.ID]*prometheus.Registry{}}
	r.hub = r.net.Host("hub", "10.0.0.100")
	r.tok = r.tr.Seed(t)
	for i, id := range []peer.ID{n1, n2, n3} {
		host := r.net.Host(string(id), fmt.Sprintf("10.0.0.%d", i+1))
		n := &clusterNode{host: host, b: &fakeBackend{sharedState: r.tr, self: id}}
		r.node[id] = n
		n.f = rpc.NewClient(func(ctx context.Context, to peer.ID) (net.Conn, error) {
			return host.DialContext(ctx, "tcp", r.node[to].host.IP()+":14747")
		}, n.b.View)
		n.b.forward = n.f
		r.registry[id] = prometheus.NewRegistry()
		cfg := testConfig(t, n.b)
		cfg.Registerer, cfg.Peers, cfg.Hosts = r.registry[id], n.f, []string{host.IP(), "alpha.example"}
		for _, c := range change {
			c(id, &cfg)
		}
		n.cfg, n.s = cfg, New(cfg)
	}
	for _, n := range r.node {
		r.start(n)
	}
	t.Cleanup(r.close)
	return r
}

func (r *testCluster) start(n *clusterNode) {
	ctx, cancel := context.WithCancel(context.Background())
	n.stop = cancel
	serve := func(network, addr string, f func(context.Context, net.Listener) error) {
		ln, err := n.host.Listen(ctx, network, addr)
		testkit.OK(r.t, err)
		n.served.Go(func() {
			if err := f(ctx, ln); err != nil && !errors.Is(err, net.ErrClosed) {
				r.t.Errorf("serving %s returned %v, want no error", addr, err)
			}
		})
	}
	serve("tcp", ":14748", n.s.ServeTCP)
	serve("unix", "/sock", n.s.ServeLocal)
	serve("tcp", ":443", func(ctx context.Context, ln net.Listener) error {
		door := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { n.s.ServeDoor(w, r, ctx.Done()) })}
		context.AfterFunc(ctx, func() { _ = door.Close() })
		_ = door.Serve(ln) // It ends with the test.
		return nil
	})
	serve("tcp", ":14747", func(ctx context.Context, ln net.Listener) error { return n.s.ServePeers(ctx, ln, r.peerOf) })
}

// stop closes the listeners of a node.
func (r *testCluster) stop(id peer.ID) {
	r.node[id].stop()
	r.node[id].served.Wait()
}

// reconfigure restarts a node's server with a changed configuration.
func (r *testCluster) reconfigure(id peer.ID, change func(*Config)) {
	n := r.node[id]
	r.stop(id)
	r.registry[id] = prometheus.NewRegistry()
	n.cfg.Registerer = r.registry[id]
	change(&n.cfg)
	n.s = New(n.cfg)
	r.start(n)
}

// forward makes n2 forward a command that needs an admin to the leader, without checking the credential. It returns the status.
func (r *testCluster) forward(credential string) int {
	r.t.Helper()
	_, err := r.node[n2].f.Apply(rpc.WithCredential(r.t.Context(), credential), n1, fsm.Proposal{
		ID: fsm.CommandID{9}, Actor: fsm.Actor{Kind: fsm.ActorToken, ID: "x"}, Command: &fsm.SetSetting{Key: "log.level", Value: "warn"},
	})
	if p, ok := errors.AsType[*api.Problem](err); ok {
		return p.Status
	} else if err != nil {
		r.t.Fatal(err)
	}
	return http.StatusOK
}

func (r *testCluster) close() {
	for _, n := range r.node {
		n.stop()
		n.f.Close()
	}
	for _, n := range r.node {
		n.served.Wait()
	}
}

// client returns a client for a node's TCP listener.
func (r *testCluster) client(id peer.ID, token string) *api.Client {
	r.t.Helper()
	c, err := api.NewClient(api.ClientConfig{Address: "http://" + r.node[id].host.IP() + ":14748", Token: token, Dial: r.hub.DialContext})
	testkit.OK(r.t, err)
	r.t.Cleanup(c.Close)
	return c
}

func (r *testCluster) local(id peer.ID) *api.Client {
	r.t.Helper()
	c, err := api.NewClient(api.ClientConfig{Address: "unix:/sock", Dial: r.node[id].host.DialContext})
	testkit.OK(r.t, err)
	r.t.Cleanup(c.Close)
	return c
}

// fakeBackend is one node's Backend over the sharedState.
type fakeBackend struct {
	*sharedState
	self    peer.ID
	forward *rpc.Client // forwards a follower's commands to the leader

	mu        sync.Mutex
	sessions  []api.Session
	contact   time.Duration
	moved     []peer.ID
	removed   []bool // the argument force of each RemoveNode call
	forgot    []peer.ID
	readWait  bool // if set, reads hang until their context ends
	onApply   func(fsm.Proposal) error
	reads     atomic.Int64 // number of linearizable reads
	joinErr   *pki.JoinError
	explained api.RouteQuery // the last query passed to Explain
	tested    api.RuleTest
	route     api.RouteView            // the result of Explain
	behind    atomic.Pointer[fsm.View] // an outdated state for View to return; nil if the node is up to date
}

func (b *fakeBackend) View() fsm.View {
	if v := b.behind.Load(); v != nil {
		return *v
	}
	return b.FSM.View()
}

// open decrypts a secret that the test's Seal has stored.
func (b *fakeBackend) open(name string) ([]byte, error) {
	row := b.View().Secret(name)
	if row == nil {
		return nil, errors.New("no such secret")
	}
	return bytes.TrimPrefix(row.Sealed, []byte(name+":")), nil
}

func (b *fakeBackend) ID() peer.ID { return b.self }

func (b *fakeBackend) state() (leader peer.ID, quorum bool) {
	b.sharedState.mu.Lock()
	defer b.sharedState.mu.Unlock()
	return b.leader, b.quorum
}

func (b *fakeBackend) Read(ctx context.Context) (fsm.View, error) {
	b.reads.Add(1)
	leader, quorum := b.state()
	switch {
	case b.readWait:
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		<-ctx.Done()
		return fsm.View{}, ctx.Err()
	case !quorum:
		return fsm.View{}, &consensus.QuorumError{Reachable: 1, Voters: 3}
	case leader == "":
		return fsm.View{}, consensus.ErrNoQuorum
	}
	return b.FSM.View(), nil // A real read waits until the node has caught up, so b.behind is ignored.
}

func (b *fakeBackend) ReadHere(context.Context) (fsm.View, error) {
	leader, quorum := b.state()
	if leader != b.self {
		return fsm.View{}, consensus.ErrNotLeader
	}
	if !quorum {
		return fsm.View{}, consensus.ErrNoQuorum
	}
	return b.View(), nil
}

func (b *fakeBackend) Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	leader, quorum := b.state()
	if !quorum {
		return fsm.Result{}, &consensus.QuorumError{Reachable: 1, Voters: 3}
	}
	if leader != b.self {
		if p.ID == (fsm.CommandID{}) {
			rand.Read(p.ID[:])
		}
		r, err := b.forward.Apply(ctx, leader, p)
		if err == nil {
			err = r.Err()
		}
		return r, err
	}
	r, err := b.Propose(ctx, p)
	if err == nil {
		err = r.Err()
	}
	return r, err
}

func (b *fakeBackend) PushCommit(peer.ID) {}

func (b *fakeBackend) ProposeAll(ctx context.Context, ps []fsm.Proposal) []consensus.Outcome {
	out := make([]consensus.Outcome, len(ps))
	for i, p := range ps {
		out[i].Result, out[i].Err = b.Propose(ctx, p)
	}
	return out
}

func (b *fakeBackend) Propose(_ context.Context, p fsm.Proposal) (fsm.Result, error) {
	if leader, _ := b.state(); leader != b.self {
		return fsm.Result{}, &consensus.NotSentError{Err: consensus.ErrNotLeader}
	}
	if b.onApply != nil {
		if err := b.onApply(p); err != nil {
			return fsm.Result{}, err
		}
	}
	return b.State.Apply(p)
}

func (b *fakeBackend) LogEnd() (index, term uint64) { return 40, 3 }

func (b *fakeBackend) CommittedEntry(uint64) disk.Fingerprint { return disk.Fingerprint{} }

func (b *fakeBackend) NoteFork(peer.ID) {}

func (b *fakeBackend) ArchiveLogs(context.Context) error { return nil }

func (b *fakeBackend) Raft() rest.RaftStatus {
	leader, quorum := b.state()
	s := rest.RaftStatus{
		State: "follower", Leader: leader, Term: 3, LastIndex: 40, CommitIndex: 40, AppliedIndex: 40,
		Voters: []peer.ID{n1, n2}, Nonvoters: []peer.ID{}, Quorum: quorum,
	}
	if !quorum {
		s.Leader = ""
	}
	b.mu.Lock()
	s.LastContact = b.contact
	b.mu.Unlock()
	return s
}

func (b *fakeBackend) Peers() []peer.Peer {
	now := b.Now()
	load := peer.Load{Seq: 1, Received: now.Add(-time.Second), CPUPermille: 250, MemFreeBytes: 1 << 30, MemTotalBytes: 4 << 30}
	load.Engines = []peer.EngineLoad{
		{Name: "builtin", Health: peer.Healthy, Sessions: 2, InFlight: 1, Permille: -1, Documents: []string{"sales"}},
	}
	return append([]peer.Peer{
		{ID: n1, Name: "alpha", Status: peer.StatusAlive, Version: "1.0.0", Load: load, Since: statetest.Epoch()},
		{ID: n2, Name: "beta", Status: peer.StatusAlive, Version: "1.0.0", Load: load, Since: statetest.Epoch()},
	}, b.morePeers...)
}

func (b *fakeBackend) Local() rpc.Local {
	return rpc.Local{
		Version: "1.0.0", Started: statetest.Epoch(), Door: "127.0.0.1:8080", API: "127.0.0.1:14748", Warnings: []string{},
		Engines: []rpc.LocalEngine{{
			Name: "builtin", URL: "http://127.0.0.1:8787", Health: peer.Healthy, Since: statetest.Epoch(),
			Sessions: 2, Documents: []string{"sales"}}},
	}
}

func (b *fakeBackend) Count() api.Count {
	b.mu.Lock()
	defer b.mu.Unlock()
	return api.Count{Sessions: len(b.sessions), Revision: b.View().Revision()}
}

func (b *fakeBackend) Sessions(rpc.SessionFilter) []api.Session {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.sessions)
}

func (b *fakeBackend) Explain(_ string, q api.RouteQuery) (api.RouteView, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.explained = q
	v := b.route
	v.Engines = slices.Clone(v.Engines)
	return v, true
}

func (b *fakeBackend) TestRule(t api.RuleTest) (fits bool, engines []api.RuleTestEngine) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.tested = t
	return false, []api.RuleTestEngine{
		{Engine: peer.MakeEngineID(n1, "builtin"), Node: api.Ref{ID: n1}, Allowed: true},
		{Engine: peer.MakeEngineID(n2, "builtin"), Node: api.Ref{ID: n2}},
	}
}

func (b *fakeBackend) CloseSession(id string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := len(b.sessions)
	b.sessions = slices.DeleteFunc(b.sessions, func(s api.Session) bool { return s.ID == id })
	return len(b.sessions) < n
}

func (b *fakeBackend) CloseSharedSessions(string) {}

func (b *fakeBackend) MoveSession(_ context.Context, id string, m rpc.SessionMove) (rpc.SessionMoved, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.IndexFunc(b.sessions, func(s api.Session) bool { return s.ID == id })
	switch {
	case i < 0:
		return rpc.SessionMoved{}, &rest.SessionStaysError{Text: "the session has ended, or has moved", Gone: true}
	case slices.Contains(m.Among, b.sessions[i].Engine):
		return rpc.SessionMoved{}, &rest.SessionStaysError{Text: "beta/builtin has the session already"}
	case m.Choose:
		to := peer.MakeEngineID(n1, "builtin")
		if b.self == n1 {
			to = peer.MakeEngineID(n2, "builtin")
		}
		return rpc.SessionMoved{To: to}, nil
	}
	b.sessions[i].Engine = m.Among[0]
	return rpc.SessionMoved{To: m.Among[0], WebSockets: 2, Requests: 1}, nil
}

func (b *fakeBackend) MoveCentral(ctx context.Context, to peer.ID) error {
	if leader, _ := b.state(); leader != b.self {
		return b.forward.MoveCentral(ctx, leader, to)
	}
	if to == "" {
		return errors.New("no other live voter can take the central role")
	}
	if to == n3 {
		return &fsm.Error{Code: fsm.CodeState, Message: "only a voter can take the central role"}
	}
	b.sharedState.mu.Lock()
	b.leader = to
	b.sharedState.mu.Unlock()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.moved = append(b.moved, to)
	return nil
}

func (b *fakeBackend) RemoveNode(ctx context.Context, p fsm.Proposal, force bool) (fsm.Result, error) {
	b.mu.Lock()
	b.removed = append(b.removed, force)
	b.mu.Unlock()
	if id := p.Command.(*fsm.RemoveNode).ID; id == n2 && !force {
		return fsm.Result{}, &fsm.Error{Code: fsm.CodeState, Message: "the voters that remain would be no majority"}
	}
	return b.Apply(ctx, p)
}

func (b *fakeBackend) Admit(_ context.Context, r pki.JoinRequest, via peer.ID) (pki.JoinAnswer, *pki.JoinError) {
	if b.joinErr != nil {
		return pki.JoinAnswer{}, b.joinErr
	}
	return pki.JoinAnswer{NodeName: r.Name, ClusterName: string(via)}, nil
}

func (b *fakeBackend) Forget(_ context.Context, id peer.ID) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.forgot = append(b.forgot, id)
	return nil
}

func (b *fakeBackend) Snapshot(w io.Writer, confirmed bool) error {
	_, err := fmt.Fprintf(w, "snapshot, confirmed %v", confirmed)
	return err
}

func (b *fakeBackend) DialBack(_ context.Context, addr string, nonce []byte) error {
	if string(nonce) != "right" {
		return fmt.Errorf("%s is another machine", addr)
	}
	return nil
}

// sharedState is the state that the backends of a test share, to simulate replication.
type sharedState struct {
	*statetest.State
	morePeers []peer.Peer // gossip entries in addition to alpha and beta

	mu     sync.Mutex
	leader peer.ID
	quorum bool
}

func newSharedState() *sharedState {
	return &sharedState{State: statetest.New(), leader: n1, quorum: true}
}

func (tr *sharedState) setLeader(id peer.ID) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.leader = id
}

func (tr *sharedState) setQuorum(q bool) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.quorum = q
}

// token creates an API token, optionally with a scope.
func (r *testCluster) token(role fsm.Role, documents, tags []string) string {
	r.t.Helper()
	return r.tr.IssueToken(r.t, role, documents, tags)
}

// reply is a raw HTTP response.
type reply struct {
	status int
	header http.Header
	body   []byte
}

func (p reply) problem(t testing.TB) api.Problem {
	t.Helper()
	var out api.Problem
	if err := json.Unmarshal(p.body, &out); err != nil {
		t.Fatalf("the response is %d %s, want a problem document", p.status, p.body)
	}
	if out.Status != p.status || out.Type != "urn:usher:problem:"+string(out.Code) || out.Title == "" ||
		p.header.Get("Content-Type") != api.ProblemType {
		t.Errorf("the response is %d %v %s, want a problem document whose status, type, title and Content-Type match",
			p.status, p.header, p.body)
	}
	return out
}

const originLoopback rest.Origin = "loopback" // TCP from the node's own machine; used only in tests

// request is a raw request of a test.
type request struct {
	method, path, token, body string
	header                    map[string]string
	host                      string
}

// originDoor is the listener that stands in for a node's door.
const originDoor rest.Origin = "door"

// consoleHost is the host at which the doors serve the API.
const consoleHost = "admin.example"

// do sends a raw request to a node's listener: tcp, unix or peer.
func (r *testCluster) do(ctx context.Context, id peer.ID, via rest.Origin, q request) reply {
	r.t.Helper()
	node := r.node[id].host
	network, addr, from := "tcp", node.IP()+":14748", r.hub
	switch via {
	case originLoopback:
		addr = "127.0.0.1:14748"
	case originDoor:
		addr, from = "127.0.0.1:443", node
	case rest.OriginSocket:
		network, addr, from = "unix", "/sock", node
	case rest.OriginPeer:
		addr, from = node.IP()+":14747", r.node[n2].host
		if q.host == "edge" {
			from, q.host = r.node[n3].host, ""
		} else if q.host == "stranger" {
			from, q.host = r.hub, ""
		}
	}
	tr := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return from.DialContext(ctx, network, addr)
	}}
	defer tr.CloseIdleConnections()
	req, err := http.NewRequestWithContext(ctx, q.method, "http://"+node.IP()+q.path, strings.NewReader(q.body))
	testkit.OK(r.t, err)
	if q.host != "" {
		req.Host = q.host
	}
	if q.body != "" {
		req.Header.Set("Content-Type", "application/json")
	}
	if q.token != "" {
		req.Header.Set("Authorization", "Bearer "+q.token)
	}
	for k, v := range q.header {
		req.Header.Set(k, v)
	}
	resp, err := tr.RoundTrip(req)
	if err != nil {
		r.t.Fatalf("%s %s failed: %v", q.method, q.path, err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil && ctx.Err() == nil {
		r.t.Fatalf("%s %s: reading the body failed: %v", q.method, q.path, err)
	}
	return reply{resp.StatusCode, resp.Header, bytes.TrimSpace(b)}
}

// overTCP sends a raw request to a node from the clients' host.
func (r *testCluster) overTCP(id peer.ID, q request) reply {
	r.t.Helper()
	return r.do(context.Background(), id, rest.OriginTCP, q)
}

// overSocket sends a raw request to a node's Unix socket.
func (r *testCluster) overSocket(id peer.ID, q request) reply {
	r.t.Helper()
	return r.do(context.Background(), id, rest.OriginSocket, q)
}

// loopback sends a raw request from the node itself.
func (r *testCluster) loopback(id peer.ID, q request) reply {
	r.t.Helper()
	hub := r.hub
	defer func() { r.hub = hub }()
	r.hub = r.node[id].host
	q.host = "127.0.0.1"
	return r.do(context.Background(), id, originLoopback, q)
}

// admin sends a raw request as an administrator to n1.
func (r *testCluster) admin(q request) reply {
	r.t.Helper()
	q.token = r.tok.Admin
	return r.overTCP(n1, q)
}

func testSession(id string, node peer.ID, docs ...string) api.Session {
	return api.Session{
		ID: id, Engine: peer.MakeEngineID(node, "builtin"), Client: "192.0.2.7", Documents: docs,
		Created: statetest.Epoch(), LastSeen: statetest.Epoch()}
}

func mustJSON(t testing.TB, v any) string {
	t.Helper()
	b, err := json.Marshal(v)
	testkit.OK(t, err)
	return string(b)
}

// requests returns how many requests a node has served on a route.
func (r *testCluster) requests(id peer.ID, route string) float64 {
	r.t.Helper()
	families, err := r.registry[id].Gather()
	testkit.OK(r.t, err)
	total := 0.0
	for _, f := range families {
		if f.GetName() != "usher_admin_requests_total" {
			continue
		}
		for _, m := range f.GetMetric() {
			for _, l := range m.GetLabel() {
				if l.GetName() == "route" && l.GetValue() == route {
					total += m.GetCounter().GetValue()
				}
			}
		}
	}
	return total
}

func mustRead(t testing.TB, b []byte, v any) {
	t.Helper()
	testkit.OK(t, json.Unmarshal(b, v))
}

// listing returns an inventory in which one engine lists one document.
func listing(node peer.ID, key string) *inventory.Inventory {
	list := &engine.DocumentList{Documents: []engine.ListedDocument{{Key: key}}}
	load := peer.Load{Engines: []peer.EngineLoad{{Name: "builtin", ListHash: list.Hash()}}}
	in := &inventory.Inventory{
		Peers: func() []peer.Peer { return []peer.Peer{{ID: node, Status: peer.StatusAlive, Load: load}} },
		Fetch: func(context.Context, peer.EngineID) (*engine.DocumentList, error) { return list, nil },
	}
	once, cancel := context.WithCancel(context.Background())
	cancel()
	_ = in.Run(once)
	return in
}
