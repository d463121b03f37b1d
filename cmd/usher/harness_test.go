package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/machine"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// fixture is the whole program with a fake environment and a fake local node.
type fixture struct {
	*commandtest.Fixture
	host    *machine.Host
	machine *fakeMachine
}

func newFixture(t testing.TB) *fixture {
	f := &fixture{Fixture: commandtest.NewFixture(t), machine: &fakeMachine{}}
	f.host = &machine.Host{Program: f.Program, Node: f.machine}
	addCommands(f.host)
	return f
}

// transcript formats a run for a golden file.
func transcript(args []string, code int, out, err, requests string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "$ usher %s\nexit %d\n", strings.Join(args, " "), code)
	for _, part := range []struct{ name, text string }{{"stdout", out}, {"stderr", err}, {"requests", requests}} {
		if part.text != "" {
			fmt.Fprintf(&b, "--- %s\n%s", part.name, part.text)
		}
	}
	return b.String()
}

// refusingAddress returns a loopback address that refuses connections until the test ends. Its port belongs to the
// client's end of an open connection, so no other process can start listening there, as it could on a closed port.
func refusingAddress(t *testing.T) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	t.Cleanup(func() { _ = ln.Close() })
	// Binding the port explicitly also keeps other outgoing connections from using it.
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}}
	conn, err := dialer.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn.LocalAddr().String()
}

// fakeAPI responds to admin API requests from a table.
type fakeAPI struct {
	*httptest.Server
	mu       sync.Mutex
	answers  map[string]func(*http.Request) answer // by "METHOD /path"
	received strings.Builder
}

type answer struct {
	status int
	header map[string]string
	body   any
}

func newFakeAPI(t *testing.T) *fakeAPI {
	t.Helper()
	api := &fakeAPI{answers: map[string]func(*http.Request) answer{}}
	api.Server = httptest.NewServer(api)
	t.Cleanup(api.Close)
	return api
}

// on sets the responses to a request. They are returned in order, and the last one repeats.
func (a *fakeAPI) on(request string, answers ...any) {
	n := 0
	a.answers[request] = func(*http.Request) answer {
		v := answers[min(n, len(answers)-1)]
		n++
		if as, ok := v.(answer); ok {
			return as
		}
		return answer{status: 200, body: v}
	}
}

func (a *fakeAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	body, _ := io.ReadAll(r.Body)
	fmt.Fprintf(&a.received, "%s %s", r.Method, r.URL.RequestURI())
	if m := r.Header.Get("If-None-Match"); m != "" {
		fmt.Fprintf(&a.received, " If-None-Match: %s", m)
	}
	if len(body) > 0 {
		fmt.Fprintf(&a.received, " %s", body)
	}
	a.received.WriteByte('\n')
	find, ok := a.answers[r.Method+" "+r.URL.Path]
	as := refused(404, "not_found", "there is no such thing", "")
	if ok {
		as = find(r)
	}
	w.Header().Set("X-Usher-Index", "812")
	w.Header().Set("Content-Type", "application/json")
	if _, bad := as.body.(*api.Problem); bad {
		w.Header().Set("Content-Type", "application/problem+json")
	}
	for k, v := range as.header {
		w.Header().Set(k, v)
	}
	if raw, ok := as.body.([]byte); ok {
		w.WriteHeader(as.status)
		_, _ = w.Write(raw)
		return
	}
	w.WriteHeader(as.status)
	_ = json.NewEncoder(w).Encode(as.body)
}

func (a *fakeAPI) requests() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	s := a.received.String()
	a.received.Reset()
	return s
}

func refused(status int, code api.Code, detail, next string) answer {
	return answer{status: status, body: &api.Problem{Status: status, Code: code, Detail: detail, Next: next}}
}

// refusedFor is the refusal of a change whose cautions the caller has not accepted.
func refusedFor(cautions ...api.Caution) answer {
	p := &api.Problem{Status: http.StatusConflict, Code: cautions[0].Kind, Detail: cautions[0].Text, Cautions: &cautions}
	return answer{status: p.Status, body: p}
}

func stale(body any) answer {
	return answer{status: 200, body: body, header: map[string]string{"X-Usher-Stale": "true", "X-Usher-Age": "42"}}
}

// fakeMachine fakes the operations on the local node.
type fakeMachine struct {
	collisions []error

	mu      sync.Mutex
	has     bool
	id      peer.ID
	initial setup.InitResult
	err     error // returned by every call
	joined  []setup.JoinOptions
	cfg     config.Config
	options agent.Options
	runs    *commandtest.Agent
	held    int // the number of purges that fail because an agent is still running
	joining func(context.Context) error
	purged  string
	member  setup.Membership
	warns   []string // the warnings of a join

	recovery struct {
		setup.Recovery
		Ignored []string
	}
}

func (m *fakeMachine) HasIdentity(string) (bool, error) { return m.has, nil }
func (m *fakeMachine) NodeID(string) (peer.ID, error)   { return m.id, nil }
func (m *fakeMachine) Init(_ context.Context, cfg config.Config, name string, _ func() time.Time) (setup.InitResult, error) {
	m.cfg = cfg
	r := m.initial
	r.ClusterName = name
	return r, m.err
}

func (m *fakeMachine) Compare(context.Context, config.Config, string, bool) setup.Membership {
	return m.member
}

func (m *fakeMachine) Bootstrap(cfg config.Config, now func() time.Time, showKey func(string) error) (setup.InitResult, error) {
	if err := showKey(m.initial.RecoveryKey); err != nil {
		return setup.InitResult{}, err
	}
	return m.Init(context.Background(), cfg, "usher", now)
}

func (m *fakeMachine) Join(ctx context.Context, cfg config.Config, o setup.JoinOptions) (pki.JoinAnswer, error) {
	m.cfg = cfg
	m.joined = append(m.joined, o)
	o.Progress("asking 10.0.0.1:14747")
	if m.joining != nil {
		return pki.JoinAnswer{}, m.joining(ctx)
	}
	return pki.JoinAnswer{
		ClusterID: "c", ClusterName: "prod", NodeName: cfg.Node.Name, Contacts: []string{"10.0.0.1:14747"}, Warnings: m.warns,
	}, m.err
}

func (m *fakeMachine) Collisions(context.Context, config.Config) []error { return m.collisions }

func (m *fakeMachine) Open(cfg config.Config, o agent.Options) (machine.RunningAgent, error) {
	m.cfg, m.options = cfg, o
	if m.err != nil {
		return nil, m.err
	}
	return m.runs, nil
}

func (m *fakeMachine) Restore(_ context.Context, cfg config.Config, o setup.RestoreOptions) (setup.InitResult, error) {
	m.cfg = cfg
	r := m.initial
	r.ClusterName, r.RecoveryKey, r.Drill = o.ClusterName, "", o.Drill
	return r, m.err
}

func (m *fakeMachine) Recover(_ context.Context, cfg config.Config, o setup.RecoverOptions) (setup.Recovery, error) {
	m.cfg = cfg
	m.recovery.Ignored = o.Ignore
	if m.err == nil && !m.recovery.Finished {
		return m.recovery.Recovery, o.Confirm(m.recovery.Recovery)
	}
	return m.recovery.Recovery, m.err
}

func (m *fakeMachine) Purge(dir string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.held > 0 {
		m.held--
		return &pki.LockedError{Path: dir, PID: 7}
	}
	m.purged = dir
	return nil
}

const (
	id1 = peer.ID("aaaaaaaaaaaaaaaa")
	id2 = peer.ID("bbbbbbbbbbbbbbbb")
	id3 = peer.ID("cccccccccccccccc")

	sid1 = "e8de93a0c2168e61b0b1b2b3b4b5b6b7"
	sid2 = "e8de93a0ffffffff0000000000000001"
)

func ref(id peer.ID, name string) api.Ref { return api.Ref{ID: id, Name: name} }

func node1() api.Node {
	half := 500
	return api.Node{
		ID: id1, Name: "bi-1", Class: peer.ClassServer, ClusterAddr: "10.0.0.1:14747", Door: "10.0.0.1:8080", Version: "v0.1.0",
		Boot: 3, Joined: commandtest.Ago(50 * time.Hour), State: peer.StateActive, Weight: 100, Tags: []string{"big", "reload"},
		Status: peer.StatusAlive, Since: commandtest.Ago(3 * time.Minute), Central: true, Voter: true, Self: true, Role: "central",
		Load: api.NodeLoad{
			ReportAge: api.Duration(time.Second), CPUPermille: 123, MemFreeBytes: 3 << 30, MemTotalBytes: 8 << 30, Sessions: 7,
		},
		Engines: []api.Engine{
			{ID: peer.MakeEngineID(id1, "shiny"), Name: "shiny", Health: peer.Healthy, Sessions: 7, InFlight: 1, LoadPermille: &half, Documents: []string{"sales", "people"},
				Usage: api.Usage{Permille: 500, Signal: peer.SignalReport}},
			{ID: peer.MakeEngineID(id1, "jupyter"), Name: "jupyter", Health: peer.Dead, Error: "connection refused", Usage: api.Usage{Permille: 1000, Signal: peer.SignalMemory, Saturated: true}},
		},
	}
}

const drainedAt = 812

// drained returns node1 in the draining state, with the session count that the node itself reports.
func drained(own *api.Count) api.Node {
	n := node1()
	if own != nil {
		own.Door = &api.DoorCount{}
	}
	n.State, n.Modified, n.Count = peer.StateDraining, drainedAt, own
	return n
}

func nodes() api.List[api.Node] {
	return api.List[api.Node]{Items: []api.Node{
		node1(),
		{ID: id2, Name: "bi-2", Class: peer.ClassServer, Status: peer.StatusFailed, State: peer.StateActive, Voter: true, Role: "voter", Door: "10.0.0.2:8080", ClusterAddr: "10.0.0.2:14747"},
		// A name with an escape sequence must not reach the terminal.
		{ID: id3, Name: "bi-3\x1b[2J", Class: peer.ClassServer, Status: peer.StatusAlive, State: peer.StateDraining, Role: "non-voter", Load: api.NodeLoad{ReportAge: 1, CPUPermille: 5}},
	}}
}

func statusOK() api.Status {
	return api.Status{
		Cluster: api.ClusterRef{ID: "7f3c", Name: "prod"}, Node: ref(id1, "bi-1"),
		Version: "v0.1.0", Started: commandtest.Ago(26 * time.Hour),
		Quorum: true, Central: &api.Ref{ID: id1, Name: "bi-1"}, Index: 812, Servers: api.Servers{Voters: 3, Reachable: 2},
		Counts: api.Counts{Nodes: 3, NodesAlive: 2, Engines: 2, EnginesHealthy: 1, Sessions: 7, Tasks: 4, TasksPaused: 1, Running: 2},
		Door:   "10.0.0.1:8080", API: "127.0.0.1:14748", NewUsers: &api.NewUsers{Admitted: true, Refused: []api.Refusal{}},
		Warnings: []string{"clock of bi-2 is 3 s off"},
	}
}

func statusAlone() api.Status {
	s := statusOK()
	s.Quorum, s.Central, s.Servers.Reachable = false, nil, 1
	return s
}

func sampleSessions() api.List[api.Session] {
	return api.List[api.Session]{
		Items: []api.Session{{
			ID: sid1, Engine: peer.MakeEngineID(id1, "shiny"), Node: ref(id1, "bi-1"), User: "ada",
			Client: "192.0.2.7", Documents: []string{"sales"},
			Created: commandtest.Ago(90 * time.Minute), LastSeen: commandtest.Ago(4 * time.Second),
			Requests: 17, InFlight: 1, WebSockets: 2,
			Moved: moved(),
		}},
		Missing: []api.Ref{ref(id2, "bi-2")},
	}
}

func moved() *api.Move {
	return &api.Move{
		From: peer.MakeEngineID(id2, "shiny"), Node: ref(id2, "bi-2"), Reason: "node-lost", At: commandtest.Ago(30 * time.Minute),
	}
}

func settings() api.List[api.Setting] {
	return api.List[api.Setting]{Items: []api.Setting{
		{Key: "door.show_node", Value: "true", Source: api.SourceCluster, Default: "false", Type: "bool", Accepts: "true or false", Help: "name the node"},
		{Key: "door.trusted_networks", Value: "", Source: api.SourceDefault, Type: "networks", Accepts: "CIDRs", Help: "whose headers are believed"},
	}}
}

func task1() api.Task {
	return api.Task{
		Name: "nightly",
		TaskSpec: api.TaskSpec{
			Document: "sales", Cron: "30 2 * * *", Zone: "Europe/Berlin", Attempts: 3,
			Timeout: api.Duration(time.Hour), CatchUp: api.Duration(time.Hour),
		},
		By: "token:abc", Next: []time.Time{commandtest.Now().Add(5 * time.Hour)}, Last: occurrence("succeeded"),
	}
}

func occurrence(state string) *api.Occurrence {
	o := api.Occurrence{
		ID: "nightly@2030-01-02T02:30:00Z", Task: "nightly", Due: commandtest.Ago(34 * time.Minute), State: state, Attempt: 1, Fence: 9,
		Node: &api.Ref{ID: id1, Name: "bi-1"}, Engine: "shiny",
	}
	switch state {
	case "succeeded":
		o.Ended, o.Rows, o.Took = commandtest.Ago(33*time.Minute), 20000, api.Duration(1500*time.Millisecond)
	case "failed":
		o.Ended, o.Error = commandtest.Ago(33*time.Minute), "line 7: too many fields"
	}
	return &o
}

// retried returns a run that was retried after its first node was lost.
func retried() api.Occurrence {
	o := *occurrence("succeeded")
	o.Asked, o.Claimed, o.Started, o.Renewed, o.Attempt, o.Fence = o.Due, commandtest.Ago(33*time.Minute), commandtest.Ago(33*time.Minute), commandtest.Ago(33*time.Minute), 2, 17
	o.History = []api.Attempt{
		{Number: 1, Node: id2, Fence: 9, Started: o.Due, Ended: commandtest.Ago(33 * time.Minute), State: "lost", Error: "node did not renew its lease for 45s"},
	}
	return o
}

// rotating returns a CA rotation in the given phase that is waiting for the given nodes.
func rotating(phase string, waits ...api.Ref) api.Authority {
	old, next := strings.Repeat("ab", 32), strings.Repeat("cd", 32)
	a := api.Authority{
		Phase: phase, Since: commandtest.Ago(time.Minute), Waits: waits,
		Roots: []api.Root{
			{Fingerprint: next, Signs: true, From: commandtest.Ago(time.Minute), Until: commandtest.Ago(-20 * 365 * 24 * time.Hour)},
		},
		Members: []api.Certificate{
			{Node: ref(id1, "bi-1"), Issuer: next, From: commandtest.Ago(time.Minute), Until: commandtest.Ago(-30 * 24 * time.Hour)},
		},
	}
	if len(waits) > 0 {
		a.Roots = append(a.Roots, api.Root{Fingerprint: old, From: commandtest.Ago(time.Hour), Until: commandtest.Ago(-time.Hour)})
		a.Members = append(a.Members, api.Certificate{
			Node: waits[0], Issuer: old, From: commandtest.Ago(time.Hour), Until: commandtest.Ago(-24 * time.Hour),
		})
	}
	return a
}

// fill sets the responses of a healthy cluster for all requests.
func (a *fakeAPI) fill() {
	a.fillApps()
	a.fillLicense()
	a.fillLibraries()
	a.fillApplications()
	a.fillProviders()
	a.fillGrants()
	a.fillClusterFile()
	a.fillCatalogue()
	a.on("GET /v1/status", statusOK())
	a.on("GET /v1/ca", rotating("issue", ref(id2, "bi-2")), rotating("done"))
	a.on("POST /v1/ca/rotate", rotating("asked"))
	a.on("GET /v1/nodes", nodes())
	a.on("GET /v1/nodes/bi-1", node1())
	a.on("PATCH /v1/nodes/bi-1", node1())
	a.on("DELETE /v1/nodes/"+string(id1), struct{}{})
	then, standby := drained(nil), node1()
	then.StateThen, standby.State, standby.Modified = peer.StateStandby, peer.StateStandby, drainedAt+1
	for _, n := range []string{"bi-1", string(id1)} {
		a.on("POST /v1/nodes/"+n+"/drain", then)
		a.on("POST /v1/nodes/"+n+"/activate", node1())
		a.on("POST /v1/nodes/"+n+"/standby", node1())
	}
	a.on("GET /v1/nodes/"+string(id1), drained(&api.Count{Revision: drainedAt - 1}), drained(&api.Count{Sessions: 7, Revision: drainedAt}),
		drained(&api.Count{Sessions: 1, Revision: 900}), drained(&api.Count{Revision: 901}), standby)
	a.on("GET /v1/central", api.Central{Node: &api.Ref{ID: id1, Name: "bi-1"}, Term: 5, Quorum: true})
	a.on("POST /v1/central/move", api.Central{Node: &api.Ref{ID: id3, Name: "bi-3"}, Term: 6, Quorum: true})
	a.on("POST /v1/cluster/rename", api.Cluster{ID: "7f3c", Name: "new"})
	a.on("GET /v1/cluster", api.Cluster{
		ID: "7f3c", Name: "new", RecoveryKeyID: "5be1c0de5be1c0de", Fingerprints: []string{"ab12"},
		Authorities: []string{"-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"},
	})
	a.on("GET /v1/sessions", sampleSessions())
	a.on("GET /v1/sessions/"+sid1, sampleSessions().Items[0])
	a.on("POST /v1/sessions/"+sid1+"/move", api.MovedSession{
		ID: sid1, From: peer.MakeEngineID(id1, "shiny"), To: peer.MakeEngineID(id3, "shiny"),
		Node: ref(id3, "bi-3"), WebSockets: 2, Requests: 1,
	})
	a.on("DELETE /v1/sessions/"+sid1, struct{}{})
	engines := node1().Engines
	engines[0].Node, engines[1].Node = api.Ref{ID: id1, Name: "bi-1"}, api.Ref{ID: id1, Name: "bi-1"}
	engines[0].Recent = &api.Responses{Requests: 200, Errors: 3, P95: api.Duration(time.Second)}
	a.on("GET /v1/engines", api.List[api.Engine]{Items: engines})
	a.on("GET /v1/documents", api.List[api.Document]{Items: []api.Document{{
		Key: "sales", Engines: []peer.EngineID{peer.MakeEngineID(id1, "shiny")}, Tasks: []string{"nightly"},
	},
		{Key: "grafana:map", Title: "Map", Engines: []peer.EngineID{peer.MakeEngineID(id1, "apps")}, Tasks: []string{},
			Processes: 2, Users: 11, Bytes: 1 << 28, Versions: []string{"3f9a"}, Error: "no module"}}})
	a.on("GET /v1/documents/sales/log", api.List[api.DocumentLine]{Missing: []api.Ref{ref(id3, "bi-3")}, Items: []api.DocumentLine{
		{Time: time.Unix(1.9e9, 0).UTC(), Node: ref(id1, "bi-1"), Text: "\tline 3: 100%s \x1b]0;title\a"},
	}})
	a.on("GET /v1/documents/sales", api.Document{
		Key: "sales", Engines: []peer.EngineID{peer.MakeEngineID(id1, "shiny")},
		Tasks: []string{"nightly"}, Sessions: sampleSessions().Items,
	})
	a.fillNode()
	a.fillSettings()
	a.fillAudit()
	a.fillRules()
	a.fillTasks()
	a.fillTokens()
}

// fillNode sets the responses to requests about another node.
func (a *fakeAPI) fillNode() {
	day := api.Figures{From: commandtest.Ago(4 * time.Hour), Step: api.Duration(30 * time.Minute), Sessions: []int{0, 7, -1, 412}, Users: []int{0, 6, -1, 398}, Requests: []int{0, 80, -1, 8123}, Failures: []int{0, 0, -1, 3},
		AnswerP50: []int{0, 12, -1, 20}, AnswerP95: []int{0, 40, -1, 84}, CPU: []int{20, 100, -1, 380},
		Memory: []int{300, 300, -1, 610}, Running: []int{0, 1, -1, 0}, Failed: []int{0, 0, -1, 1}, Nodes: []int{3, 3, -1, 2}}
	day.Absences = []api.Absence{
		{Node: api.Ref{ID: "bbbbbbbbbbbbbbbb", Name: "bi-1"}, From: commandtest.Ago(3 * time.Hour), Until: commandtest.Ago(3*time.Hour - 40*time.Second)},
	}
	a.on("GET /v1/figures", day)
	a.on("POST /v1/reload", api.ConfigReload{Applied: []string{"engines", "programs"}, NeedsRestart: []string{"door.listen"},
		Removed: []string{"engine wiki"}})
	a.on("GET /v1/nodes/bi-1/log", api.NodeLog{Node: ref(id1, "bi-1"), Before: 7, Lines: []api.LogLine{
		{At: commandtest.Ago(time.Hour), Level: "warn", Message: "engine refused a probe", Fields: map[string]string{"engine": "shiny", "error": "connection refused\x1b[2J"}},
	}})
	a.on("POST /v1/nodes/bi-1/doctor", api.Doctor{
		Node: ref(id1, "bi-1"), At: commandtest.Ago(0), Checks: []api.Line{{Check: "clock", Verdict: api.VerdictOK, Seen: "3ms off"}},
	})
	a.on("GET /v1/snapshots", api.List[api.SavedSnapshot]{
		Items: []api.SavedSnapshot{
			{Node: ref(id1, "bi-1"), Name: "aaaaaaaa-20300102T030405Z.usher-snapshot", At: commandtest.Ago(time.Hour), Size: 123_456},
		},
		Missing: []api.Ref{ref(id2, "bi-2")},
	})
	a.on("GET /v1/audit/access", api.List[api.Access]{Items: []api.Access{
		{At: commandtest.Ago(time.Minute), Kind: api.AccessRefused, User: "ben", Document: "=finance", Application: "default", Client: "10.9.0.2", Reason: "not_granted", Node: ref(id1, "bi-1")},
		{At: commandtest.Ago(time.Hour), Kind: api.AccessOpened, User: "ada", Document: "sales", Application: "default", Client: "10.9.0.1", Session: "0102030405060708", Node: ref(id2, "bi-2")},
		{At: commandtest.Ago(2 * time.Hour), Kind: api.AccessEnded, User: "ada", Application: "default", Reason: "agent-stopped", Explanation: "The agent stopped.", Node: ref(id2, "bi-2")},
	}})
	a.on("GET /v1/turned-away", api.List[api.TurnedAway]{Items: []api.TurnedAway{
		{User: "ada", Document: "sales", Reason: "No license seat is available for this session.", Count: 3, First: commandtest.Ago(2 * time.Hour), Last: commandtest.Ago(time.Minute), Node: ref(id1, "bi-1")},
	}})
	a.on("GET /v1/seats/days", api.List[api.SeatDay]{
		Items: []api.SeatDay{{Day: "2030-01-02", Kind: "named", Taken: 2}, {Day: "2030-01-01", Kind: "document", Taken: 1}},
	})
	engine := node1().Engines[0]
	engine.Node = ref(id1, "bi-1")
	engine.State, engine.Weight, engine.Modified, engine.Sessions = peer.StateDraining, 50, 9, 1
	empty := engine
	empty.Sessions = 0
	for _, at := range []string{"/v1/engines/bi-1/shiny", "/v1/engines/" + string(id1) + "/shiny"} {
		a.on("GET "+at, engine, empty)
		a.on("PATCH "+at, engine)
		a.on("POST "+at+"/drain", engine)
		a.on("POST "+at+"/activate", node1().Engines[0])
	}
}

func (a *fakeAPI) fillSettings() {
	a.on("GET /v1/settings", settings())
	a.on("GET /v1/settings/door.show_node", settings().Items[0])
	a.on("PUT /v1/settings/door.show_node", settings().Items[0])
	logo := api.Setting{Key: "site.logo", Type: "picture", Value: "data:image/png;base64,iVBORw0KGgoAAAAN", Source: api.SourceCluster}
	a.on("GET /v1/settings/site.logo", logo)
	a.on("PUT /v1/settings/site.logo", logo)
	a.on("PUT /v1/settings/sign_in.access", api.Setting{
		Key: "sign_in.access", Value: "granted", Source: api.SourceCluster, Warnings: []string{"no user can access application default"},
	})
	a.on("PUT /v1/settings/scheduler.pause", api.Setting{Key: "scheduler.pause", Value: "month end"})
	a.on("DELETE /v1/settings/scheduler.pause", api.Setting{Key: "scheduler.pause"})
	a.on("DELETE /v1/settings/door.trusted_networks", settings().Items[1])
	a.on("GET /v1/settings/export", api.Settings{Settings: map[string]string{"door.show_node": "true", "log.level": "debug"}})
	a.on("POST /v1/settings/import", api.Settings{Settings: map[string]string{"log.level": "debug"}})
	audit := api.List[api.Audit]{Items: []api.Audit{
		{Revision: 9, At: commandtest.Ago(time.Hour), Actor: "token:abc", Via: ref(id1, "bi-1"), Action: "setting.set", Target: "log.level", Detail: "debug", Result: api.AuditDone},
		{Revision: 8, At: commandtest.Ago(2 * time.Hour), Actor: "local:root", Via: ref(id3, ""), Action: "setting.set", Target: "log.level", Detail: "loud", Result: api.AuditRefused, Code: "invalid"},
	}}
	a.on("GET /v1/settings-history", audit)
	a.on("GET /v1/settings/log.level/history", audit)
}

func auditRows() []api.Audit {
	return []api.Audit{
		{Revision: 9, At: commandtest.Ago(time.Hour), Actor: "token:abc", From: "192.0.2.7", Via: ref(id1, "bi-1"), Action: "node.set", Target: string(id2), Name: "bi-2", Result: api.AuditDone,
			Changes: []api.AuditChange{
				{Field: "weight", Before: "100", After: "50"}, {Field: "tags", After: "a,b"}, {Field: "public_name", Before: "x"},
			}},
		{Revision: 8, At: commandtest.Ago(2 * time.Hour), Actor: "token:abc", From: "192.0.2.7", Via: ref(id1, "bi-1"), Action: "setting.set", Target: "log.level", Detail: "error", Result: api.AuditDone,
			Changes: []api.AuditChange{{Before: "warn", After: "error"}}},
		{Revision: 7, At: commandtest.Ago(3 * time.Hour), Actor: "local:root", Via: ref(id3, ""), Action: "task.run", Target: "nightly", Detail: "by hand", Result: api.AuditRefused, Code: "state"},
	}
}

func auditCheck() api.AuditCheck {
	sum := "0123456789abcdef0123456789abcdef"
	return api.AuditCheck{Result: api.AuditSame, From: 1, To: 9, Copies: []api.AuditCopy{
		{Node: ref(id1, "bi-1"), Result: api.AuditSame, Rows: 3, First: 7, Last: 9, SHA256: sum}, {Node: ref(id2, "bi-2"), Result: api.AuditSame, Rows: 3, First: 7, Last: 9, SHA256: sum},
	}}
}

func (a *fakeAPI) fillAudit() {
	a.on("GET /v1/audit", api.List[api.Audit]{Items: auditRows()})
	a.on("POST /v1/audit/verify", auditCheck())
}

func rule1() api.Rule {
	return api.Rule{
		Name: "app", Action: api.RuleOpens, Resource: "App_*",
		Condition: "node.is_central == false &&\n  'fast' in node.tags", Priority: 100, Comment: "reloads come first",
		By: "token:abc", At: commandtest.Ago(time.Hour),
	}
}

func batchRule() api.Rule {
	return api.Rule{Name: "batch", Action: api.RuleRuns, Resource: "nightly*", Condition: "'batch' in node.tags", Priority: 100}
}

func (a *fakeAPI) fillRules() {
	failed := api.Warning{
		ID: "task_failed/nightly", Code: api.WarnTaskFailed, Severity: api.SeverityWarning,
		Object: api.WarningObject{Kind: "task", Name: "nightly"},
		Text:   "the last run of task nightly failed", Next: "usher task history nightly",
		Since: commandtest.Ago(3 * time.Hour), Event: true,
	}
	seen := failed
	seen.Acknowledged = &api.Acknowledgement{By: "token:ada", At: commandtest.Ago(2 * time.Hour), Note: "known"}
	silent := failed
	silent.Silenced = &api.Silence{By: "token:ada", At: commandtest.Ago(0), Until: commandtest.Ago(-48 * time.Hour), Reason: "we move"}
	a.on("GET /v1/warnings", api.List[api.Warning]{Items: []api.Warning{
		{ID: "no_quorum", Code: api.WarnNoQuorum, Severity: api.SeverityCritical, Object: api.WarningObject{Kind: "cluster"}, Text: "no quorum: 1 of 3 servers reachable"}, failed, seen, silent,
	}})
	a.on("POST /v1/warnings/acknowledge", seen)
	a.on("POST /v1/warnings/silence", silent)
	a.on("POST /v1/warnings/test", api.AlarmTest{Receivers: &[]api.Delivery{
		{Receiver: "chat", Failure: "the webhook responded with 404 Not Found"}, {Receiver: "ops", Delivered: true},
	},
		Node: ref(id1, "bi-1"), Until: commandtest.Ago(-10 * time.Minute),
		MetricsRead: &api.TokenUse{At: commandtest.Ago(time.Minute), From: "192.0.2.9"}})
	chat := api.Receiver{
		Row: api.Row{Etag: "5"}, Name: "chat", Waiting: 2, Delivered: commandtest.Ago(time.Hour),
		Failure:      "the webhook responded with 404 Not Found",
		ReceiverSpec: api.ReceiverSpec{Format: "slack", Codes: []string{"task_failed"}, Objects: []string{"<b>*"}},
	}
	a.on("GET /v1/receivers", api.List[api.Receiver]{Items: []api.Receiver{chat}})
	a.on("GET /v1/receivers/chat", chat)
	a.on("PUT /v1/receivers/chat", chat)
	a.on("DELETE /v1/receivers/chat", struct{}{})
	a.on("GET /v1/rules", api.List[api.Rule]{Items: []api.Rule{
		rule1(), {Name: "finance", Action: api.RuleOpens, Resource: "Finance*", Condition: "'finance' in node.tags", Priority: 10},
		batchRule(),
	}})
	a.on("GET /v1/rules/app", rule1())
	a.on("PUT /v1/rules/app", rule1())
	a.on("PUT /v1/rules/batch", batchRule())
	a.on("DELETE /v1/rules/app", struct{}{})
	one, two := peer.MakeEngineID(id1, "shiny"), peer.MakeEngineID(id2, "shiny")
	a.on("POST /v1/rules/test", api.RuleTested{Action: api.RuleOpens, Fits: true, Engines: []api.RuleTestEngine{
		{Engine: one, Node: ref(id1, "bi-1"), Allowed: true}, {Engine: two, Node: ref(id2, "bi-2"), Error: "index out of range"},
	}})
	a.on("GET /v1/route", api.Route{
		Door: ref(id1, "bi-1"), Strategy: "least-loaded",
		RouteQuery: api.RouteQuery{Document: "App_1", User: "ada"}, Rules: []string{"app"},
		Verdict: "a new session goes to shiny on node bi-1, the only engine that may take it",
		Engines: []api.RouteEngine{
			{Engine: one, Node: ref(id1, "bi-1"), Verdict: api.RouteChosen, Sessions: 3, Weight: 100, Spare: 912, Score: 43, Usage: api.Usage{Permille: 88, Signal: peer.SignalRequests}},
			{Engine: two, Node: ref(id2, "bi-2"), Verdict: api.RouteOut, Reason: "rule", Rule: "app", Sessions: 1, Weight: 100, Spare: 1000, Score: 20},
			{Node: ref(id3, "bi-3"), Verdict: api.RouteOut, Reason: "no-engine"},
		},
	})
}

func (a *fakeAPI) fillTasks() {
	paused := task1()
	paused.Paused, paused.Reason, paused.Next = true, "month end", nil
	past := task1()
	past.Usual = api.Duration(24 * time.Minute)
	for i, state := range []string{"succeeded", "failed", "succeeded"} {
		past.Runs = append(past.Runs, api.PastRun{
			ID: "nightly@" + commandtest.Ago(time.Duration(3-i)*24*time.Hour).Format(time.RFC3339), State: state,
			Ended: commandtest.Ago(time.Duration(3-i) * 24 * time.Hour), Took: api.Duration(time.Duration(20+i) * time.Minute),
		})
	}
	a.on("GET /v1/tasks", api.List[api.Task]{Items: []api.Task{past, {
		Name: "quick", TaskSpec: api.TaskSpec{Document: "people", Every: api.Duration(30 * time.Second)},
	},
		{Name: "report", TaskSpec: api.TaskSpec{HTTP: &api.HTTPCall{Method: "GET", URL: "https://example.com/"}, Triggers: []string{"all-of nightly quick within 2h"}}, After: []string{"nightly", "quick"}},
		{Name: "tell", TaskSpec: api.TaskSpec{Program: "tell", Triggers: []string{"after report any", "cron x"}}, After: []string{"report"}, Error: "cron \"x\": a field is missing"}}})
	secret := api.Secret{Name: "hook", At: commandtest.Ago(time.Hour), Tasks: []string{"report"}}
	a.on("PUT /v1/secrets/hook", secret)
	a.on("GET /v1/secrets", api.List[api.Secret]{Items: []api.Secret{secret}})
	cert := api.DoorCertificate{Name: "bi.example", Source: "acme", State: "valid", Hosts: []string{"bi.example"}, Issuer: "Example CA",
		Expires: commandtest.Ago(-90 * 24 * time.Hour), NextOrder: commandtest.Ago(-60 * 24 * time.Hour)}
	failed := api.DoorCertificate{Name: "wiki.example", Source: "acme", State: "failed", Error: "http-01: no such host (dns)"}
	a.on("GET /v1/certificates", api.List[api.DoorCertificate]{Items: []api.DoorCertificate{cert, failed}})
	a.on("POST /v1/certificates", cert)
	a.on("POST /v1/certificates/bi.example/renew", api.DoorCertificate{Name: cert.Name, State: "pending"})
	a.on("POST /v1/certificates/wiki.example/renew", api.DoorCertificate{Name: failed.Name, State: "pending"})
	a.on("DELETE /v1/certificates/bi.example", api.Nothing{})
	a.on("DELETE /v1/secrets/hook", struct{}{})
	a.on("POST /v1/tasks/nightly/trigger", *occurrence("pending"))
	a.on("GET /v1/occurrences/nightly@2030-01-02T02:30:00Z/output",
		api.Output{Attempt: 1, Node: ref(id1, "bi-1"), Text: "reading sales.csv\n\x1b[2J", Next: 22},
		api.Output{Attempt: 1, Node: ref(id1, "bi-1"), Text: "20000 rows\n", From: 40, Next: 51, Done: true})
	shown := task1()
	shown.Runs, shown.Usual = past.Runs, past.Usual
	shown.Successes = []api.Success{{Trigger: "all-of load clean within 2h", Task: "load", At: commandtest.Ago(50 * time.Minute), ByHand: true}}
	shown.Chain = []api.Link{
		{Task: "load", Step: -1, State: "succeeded", At: commandtest.Ago(50 * time.Minute)}, {Task: "report", Step: 1, Paused: true},
		{Task: "tell", Step: 2, HeldBy: []string{"report"}, State: "failed", At: commandtest.Ago(time.Hour), Error: "exit code 1"},
	}
	a.on("GET /v1/tasks/nightly", shown)
	a.on("PUT /v1/tasks/nightly", task1())
	a.on("PUT /v1/tasks/weekly", task1())
	a.on("POST /v1/tasks/preview", api.TaskPreview{Nodes: []api.Ref{{Name: "bi-1"}}})
	a.on("DELETE /v1/tasks/nightly", struct{}{})
	a.on("POST /v1/tasks/nightly/run", *occurrence("pending"))
	a.on("POST /v1/tasks/nightly/pause", paused)
	a.on("POST /v1/tasks/nightly/resume", task1())
	a.on("GET /v1/occurrences/nightly@2030-01-02T02:30:00Z", *occurrence("started"), *occurrence("started"), *occurrence("succeeded"))
	a.on("GET /v1/occurrences/nightly@2030-01-02T03:30:00Z", retried())
	a.on("GET /v1/occurrences", api.List[api.Occurrence]{Items: []api.Occurrence{*occurrence("started")}})
	a.on("POST /v1/occurrences/nightly@2030-01-02T02:30:00Z/cancel", *occurrence("started"), *occurrence("cancelled"))
	a.on("GET /v1/tasks/nightly/occurrences", api.List[api.Occurrence]{
		Items: []api.Occurrence{*occurrence("started"), *occurrence("failed"), *occurrence("succeeded")},
	})
}

func library1() api.Library {
	return api.Library{
		Row: api.Row{Etag: "7"}, Name: "documents", Copies: 2, Least: 1, Quota: 10 << 30, Tags: []string{"big"},
		Ignore: []string{"*.tmp"}, Files: 2, Bytes: 3 << 30, Latest: 800, By: "local:root", At: commandtest.Ago(50 * time.Hour),
		Carriers: []api.Carrier{
			{Node: ref(id1, "bi-1"), Folder: "/srv/usher/documents", Complete: true, At: commandtest.Ago(30 * time.Second)},
			{Node: ref(id2, "bi-2"), Folder: "/srv/usher/documents", Missing: 3, At: commandtest.Ago(time.Second)},
		},
	}
}

func libraryFile(path string, revision uint64, size int64) api.File {
	return api.File{
		Row: api.Row{Etag: fmt.Sprint(revision)}, Library: "documents", Path: path, Revision: revision,
		Content: strings.Repeat("ab", 32), Size: size, Changed: commandtest.Ago(3 * time.Hour),
		At: commandtest.Ago(2 * time.Hour), By: "token:ada", Nodes: []api.Ref{ref(id1, "bi-1"), ref(id2, "bi-2")},
	}
}

func (a *fakeAPI) fillApplications() {
	grafana := api.Application{
		Row: api.Row{Etag: "7"}, Name: "grafana", By: "local:root", At: commandtest.Ago(time.Hour),
		EngineIDs: []peer.EngineID{peer.MakeEngineID(id1, "grafana"), peer.MakeEngineID(id2, "grafana")},
		ApplicationSpec: api.ApplicationSpec{
			Hosts: []string{"grafana.example"}, Engines: []string{"grafana*"}, AnswerHeaders: map[string]string{"Server": ""},
			Settings: map[string]string{"session.scope": "browser", "engine.health_probe": "/api/health 200"},
		},
	}
	const at = "/v1/applications/grafana"
	a.on("GET /v1/applications", api.List[api.Application]{Items: []api.Application{grafana}})
	a.on("GET "+at, grafana)
	a.on("DELETE "+at, struct{}{})
	a.on("GET "+at+"/user", api.AssertedUser{
		Application: "grafana", User: "ada@corp.example", Name: `CORP\ada`, Headers: []string{"X-WEBAUTH-USER"},
	})
	a.on("GET /v1/applications/default/user", api.AssertedUser{Application: "default", User: "ada", Problem: "engine.identity is none"})
	grafana.Maintenance = "Back at noon.\nSorry."
	a.on("PUT "+at, grafana)
}

func (a *fakeAPI) fillProviders() {
	corp := api.Provider{
		Row: api.Row{Etag: "7"}, Name: "corp", By: "local:root", At: commandtest.Ago(time.Hour),
		HasSecret: true, InUse: true, Callback: "https://bi.example/usher/sign-in/callback",
		ProviderSpec: api.ProviderSpec{
			Issuer: "https://login.corp.example", ClientID: "usher",
			Allow: []string{"group:analysts"}, Scopes: []string{"email", "profile"},
			NameClaim: "preferred_username", GroupsClaim: "groups",
		},
	}
	const at = "/v1/providers/corp"
	a.on("GET /v1/providers", api.List[api.Provider]{Items: []api.Provider{corp}})
	a.on("GET "+at, corp)
	a.on("DELETE "+at, struct{}{})
	a.on("POST "+at+"/use", api.ProviderInUse{
		Name: "corp", URL: "https://bi.example", Callback: corp.Callback, Warnings: []string{"application wiki still admits anonymous users"},
	})
	a.on("POST "+at+"/test", api.ProviderTest{
		OK: true, Callback: corp.Callback,
		HostProblems: []string{"browsers will refuse wiki.example: this node's door has no certificate for it (--door-cert)"},
	})
	a.on("POST /v1/users/ada@corp.example/sign-out", struct{}{})
	night := api.User{Row: api.Row{Etag: "9"}, Name: "night", Groups: []string{"guests"}, By: "local:root", At: commandtest.Ago(time.Hour)}
	a.on("GET /v1/users", api.List[api.User]{Items: []api.User{night}})
	a.on("GET /v1/users/night", night)
	a.on("GET /v1/users/night/access", api.UserAccess{
		Name: "night", Local: true, Groups: night.Groups, Role: "viewer", Rule: "local:night=viewer", LockedUntil: commandtest.Ago(-time.Hour / 2),
		Grants: []string{"wiki"},
		Places: []api.UserPlace{
			{Application: "news", Open: true, Limited: true}, {Application: "wiki", Document: "*", Open: true, Grant: "wiki"},
			{Application: "wiki", Path: "/payroll/*"},
		},
		Seats:    []api.Seat{{Kind: "named", State: api.SeatInUse, User: "night", Since: night.At}},
		Sessions: []api.Session{},
		Tokens: &api.HeldTokens{
			API:  []api.Token{{ID: "0123456789abcdef", Name: "night", Role: "viewer", State: api.TokenValid, By: "local:root"}},
			Join: []api.JoinToken{{ID: "fedcba9876543210", State: api.TokenSuspended, Expires: commandtest.Ago(-time.Hour), By: "user:own/night"}},
		},
	})
	export := api.UserToken{
		ID: "k7qm2xwa", User: "ada@corp.example", Groups: []string{"finance"},
		Application: "default", Note: "nightly export", State: api.TokenValid,
		Expires: commandtest.Ago(-30 * 24 * time.Hour), By: "local:root", Born: commandtest.Ago(0),
	}
	a.on("GET /v1/user-tokens", api.List[api.UserToken]{Items: []api.UserToken{export}})
	a.on("POST /v1/user-tokens", api.NewUserToken{UserToken: export, Secret: "ushd_k7qm2xwa_secret"})
	a.on("DELETE /v1/user-tokens/k7qm2xwa", export)
	a.on("PUT /v1/users/night", night)
	a.on("DELETE /v1/users/night", struct{}{})
	a.on("PUT /v1/providers/adfs", api.Provider{
		Row: api.Row{Etag: "9"}, Name: "adfs", By: "local:root", At: commandtest.Ago(time.Hour),
		HasSecret: true, Callback: "https://bi.example.com/usher/sign-in/callback",
		ProviderSpec: api.ProviderSpec{
			Kind: "saml", MetadataURL: "https://login.corp.example/metadata.xml", GroupsClaim: "groups", Allow: []string{"group:analysts"},
		},
	})
	a.on("GET /v1/providers/adfs/metadata", api.ProviderMetadata{
		XML: "<EntityDescriptor>\n</EntityDescriptor>\n", EntityID: "https://bi.example.com/usher/sign-in/metadata",
		Callback: "https://bi.example.com/usher/sign-in/callback",
		Address:  "https://bi.example.com/usher/sign-in/metadata",
	})
	a.on("PUT /v1/providers/own", api.Provider{
		Row: api.Row{Etag: "8"}, Name: "own", By: "local:root", At: commandtest.Ago(time.Hour),
		ProviderSpec: api.ProviderSpec{Kind: "local", Allow: []string{"everybody"}},
	})
	directory := api.Provider{
		Row: api.Row{Etag: "8"}, Name: "directory", By: "local:root", At: commandtest.Ago(time.Hour), HasSecret: true,
		ProviderSpec: api.ProviderSpec{
			Kind: "ldap", URLs: []string{"ldaps://dc1.corp.example", "ldaps://dc2.corp.example"},
			BindName: "usher@corp.example", Allow: []string{"group:analysts"},
		},
	}
	a.on("PUT /v1/providers/directory", directory)
	a.on("GET /v1/providers/directory", directory)
	a.on("POST /v1/providers/directory/test", api.ProviderTest{
		OK: true, Steps: []string{"ldaps://dc1.corp.example answers, by TLS", "ada is CN=Ada,OU=People,DC=corp,DC=example"},
	})
	corp.InUse, corp.Callback = false, ""
	a.on("PUT "+at, corp)
}

func (a *fakeAPI) fillGrants() {
	finance := api.Grant{
		Row: api.Row{Etag: "7"}, Name: "finance", By: "local:root", At: commandtest.Ago(time.Hour),
		GrantSpec: api.GrantSpec{Application: "default", Document: "Finance*", To: []string{"group:finance", "user:ada"}},
	}
	wiki := api.Grant{
		Row: api.Row{Etag: "8"}, Name: "hook", By: "local:root", At: commandtest.Ago(time.Hour),
		GrantSpec: api.GrantSpec{Application: "wiki", Path: "/hook", To: []string{"anyone"}},
	}
	a.on("GET /v1/grants", api.List[api.Grant]{Items: []api.Grant{finance, wiki}})
	a.on("GET /v1/applications/default/audience", api.Audience{To: []string{"group:finance"}})
	finance.Warnings = []string{"application default signs nobody in"}
	stored, changed := finance, finance
	stored.IfRemoved = []api.AccessChange{{Document: "Finance*", Refuses: finance.To}}
	changed.Changes = []api.AccessChange{{Document: "Finance*", Admits: finance.To}, {Document: "*", Refuses: []string{"signed-in"}},
		{Admits: []string{"user:ada"}}}
	a.on("GET /v1/grants/finance", stored)
	a.on("PUT /v1/grants/finance", changed)
	a.on("DELETE /v1/grants/finance", struct{}{})
}

func (a *fakeAPI) fillCatalogue() {
	const at = "/v1/catalogue/sales"
	sales := api.CatalogueEntry{
		Row: api.Row{Etag: "7"}, Document: "sales", By: "local:root",
		At: commandtest.Ago(time.Hour), PictureType: "image/png", PictureBytes: 1234,
		CatalogueSpec: api.CatalogueSpec{Title: "Sales today", Text: "What was sold since midnight", Category: "Sales"},
	}
	a.on("GET /v1/catalogue", api.List[api.CatalogueEntry]{Items: []api.CatalogueEntry{sales}})
	a.on("GET "+at, sales)
	a.on("DELETE "+at, struct{}{})
	sales.Category, sales.PictureType, sales.Hidden = "Finance", "", true
	a.on("PUT "+at, sales)
}

func (a *fakeAPI) fillLibraries() {
	const at = "/v1/libraries/documents"
	l := library1()
	a.on("GET /v1/libraries", api.List[api.Library]{Items: []api.Library{l}})
	a.on("GET "+at, l)
	a.on("DELETE "+at, struct{}{})
	l.Carriers = []api.Carrier{l.Carriers[0], {Node: ref(id2, "bi-2")}}
	a.on("PUT "+at, l)
	a.on("GET "+at+"/folder", api.LibraryFolder{
		Folder: "/srv/usher/documents", Missing: []string{"2030/rates.csv", "sales.qvw"},
		Problem: "folder /srv/usher/documents: the folder contains files that do not belong to the library; to use the folder anyway, run usher library confirm documents",
		Cause:   "folder /srv/usher/documents: the folder contains files that do not belong to the library",
		Aside:   []api.AsideFile{{Path: "rates.csv", Kept: ".usher/aside/1/rates.csv", At: commandtest.Ago(time.Hour), Size: 7}},
	}, api.LibraryFolder{Folder: "/srv/usher/documents", Free: 5 << 30})
	a.on("POST "+at+"/confirm", struct{}{})
	a.on("POST "+at+"/clean", api.Cleaned{Versions: 12, Bytes: 3 << 30})
	sales, rates := libraryFile("sales.qvw", 800, 3<<30), libraryFile("2030/rates.csv", 790, 70)
	gone := api.File{
		Library: "documents", Path: "sales.qvw", Revision: 795, Deleted: true, At: commandtest.Ago(3 * time.Hour), By: "token:ada",
	}
	past := libraryFile("sales.qvw", 780, 2<<30)
	a.on("GET "+at+"/files", api.List[api.File]{Items: []api.File{rates, sales}})
	a.on("GET "+at+"/browse", api.List[api.Entry]{Items: []api.Entry{
		{Path: "2030/", Folder: true, Files: 2, Size: 3 << 20, At: commandtest.Ago(time.Hour), By: "token:ada", Revision: 790},
		{Path: "sales.qvw", Files: 1, Size: sales.Size, At: sales.At, By: sales.By, Revision: sales.Revision},
	}})
	a.on("GET "+at+"/missing", api.List[api.File]{Items: []api.File{sales}, Missing: []api.Ref{ref(id2, "bi-2")}})
	a.on("GET "+at+"/files/sales.qvw", api.FileVersions{Items: []api.File{sales, gone, past}})
	a.on("POST "+at+"/uploads", api.Upload{Content: strings.Repeat("cd", 32), Size: 7})
	a.on("POST "+at+"/changes", []byte(`{"progress": {"files": 0, "all_files": 1, "bytes": 0, "all_bytes": 7}}
{"published": {"files": 1, "bytes": 7, "nodes": [{"id": "`+id1+`", "name": "bi-1"}], "copies": 2, "revision": 812}}
`))
}

func (a *fakeAPI) fillTokens() {
	join := api.JoinToken{
		ID: "jjjjjjjj", State: api.TokenUsedUp, Uses: 2, Used: 2,
		Expires: commandtest.Now().Add(time.Hour), By: "init", Born: commandtest.Ago(time.Hour),
	}
	a.on("GET /v1/join-tokens", api.List[api.JoinToken]{Items: []api.JoinToken{join}})
	a.on("POST /v1/join-tokens", api.NewJoinToken{
		JoinToken: join, Token: "ushj_secret", Contacts: []string{"10.0.0.1:14747", "10.0.0.2:14747"},
	})
	a.on("DELETE /v1/join-tokens/jjjjjjjj", join)
	token := api.Token{
		ID: "tttttttt", Name: "ci", Role: "operator", State: api.TokenValid, By: "local:root", Born: commandtest.Ago(time.Hour),
	}
	limited := api.Token{
		ID: "uuuuuuuu", Name: "reloads", Role: "runner", Documents: []string{"sales*", "hr"},
		Tags: []string{"night"}, State: api.TokenValid, By: "token:tttttttt",
		Born: commandtest.Ago(80 * 24 * time.Hour), Expires: commandtest.Now().Add(10 * 24 * time.Hour),
		LastUse: &api.TokenUse{At: commandtest.Ago(4 * time.Minute), From: "192.0.2.7", Node: ref(id2, "bi-2")},
	}
	a.on("GET /v1/tokens", api.List[api.Token]{Items: []api.Token{token, limited}})
	a.on("GET /v1/tokens/tttttttt", limited)
	a.on("POST /v1/sign-in/links", api.SignInLink{
		URL: "http://127.0.0.1:14748/console/link/abc", Expires: commandtest.Now().Add(2 * time.Minute),
	})
	a.on("GET /v1/whoami", api.Whoami{
		AgentLevel: fsm.FeatureLevel,
		Kind:       "token", ID: limited.ID, Name: limited.Name, Role: limited.Role, Documents: limited.Documents,
		Tags: limited.Tags, Tasks: []string{"load*"}, Expires: limited.Expires, Node: ref(id1, "bi-1"),
	})
	a.on("POST /v1/tokens/tttttttt/rotate", api.NewToken{Token: limited, Secret: "usht_secret"})
	a.on("POST /v1/tokens/tttttttt/sign-out", token)
	a.on("POST /v1/tokens", api.NewToken{Token: token, Secret: "usht_secret"})
	a.on("DELETE /v1/tokens/tttttttt", token)
}
