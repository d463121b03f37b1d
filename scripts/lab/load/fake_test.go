//go:build unix

package load

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/transport/memnet"
)

// fakeCluster is a correct in-memory cluster. Its nodes share one state, and each has an engine and a door.
type fakeCluster struct {
	mu       sync.Mutex
	revision uint64
	settings map[string]api.Setting
	tasks    map[string]api.TaskSpec
	paused   bool
	runs     []api.Occurrence
	sessions map[string]int // the index of each session's owner, by the door's cookie
	files    map[string]fakeFile
	uploads  map[string]string // by content
	nodes    []*fakeNode
	next     int
	host     *memnet.Host // has all servers and clients

	forget   bool // seeded bug: an acknowledged write is not kept
	swapAll  bool // seeded bug: If-Match is ignored
	unmarked bool // seeded bug: stale responses have no label
	twice    bool // seeded bug: a run starts its attempt twice
	wander   bool // seeded bug: sessions move for no reason
	lose     bool // seeded bug: an acknowledged publication is not kept
	restore  bool // seeded bug: deleted files return to the folders
	halves   bool // seeded bug: one file of a publication is not updated
	tear     bool // seeded bug: folders have half of each file
}

type fakeNode struct {
	c                 *fakeCluster
	name              string
	n                 int
	api, door, engine string // host:port
	reloader          http.Handler
	users             *listener // the door's listener
	folder            string
	dead              bool
}

// serve serves h on a free port of host until the test ends.
func serve(t *testing.T, host *memnet.Host, h http.Handler) *listener {
	t.Helper()
	ln, err := host.Listen(context.Background(), "tcp", host.IP()+":0")
	testkit.OK(t, err)
	l, s := &listener{Listener: ln}, &http.Server{Handler: h}
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() {
		_ = s.Close()
		l.cut()
	})
	return l
}

func newHost() *memnet.Host { return memnet.New().Host("lab", "10.0.0.1") }

// newCluster starts a cluster on a network in memory. Call it inside a synctest bubble.
func newCluster(t *testing.T, nodes int) *fakeCluster {
	t.Helper()
	c := &fakeCluster{
		settings: map[string]api.Setting{}, tasks: map[string]api.TaskSpec{}, sessions: map[string]int{},
		files: map[string]fakeFile{}, uploads: map[string]string{},
	}
	c.host = newHost()
	dir := documents(t)
	for i := range nodes {
		n := &fakeNode{c: c, name: fmt.Sprintf("n%d", i+1), n: i, folder: t.TempDir()}
		e, err := builtin.New(builtin.Options{Dir: dir, Log: zerolog.Nop()})
		testkit.OK(t, err)
		n.reloader, n.users = e, serve(t, c.host, http.HandlerFunc(n.user))
		n.api, n.door, n.engine = serve(t, c.host, n.routes()).Addr().String(), n.users.Addr().String(), serve(t, c.host, e).Addr().String()
		t.Cleanup(func() { _ = e.Close() })
		c.nodes = append(c.nodes, n)
	}
	return c
}

func (c *fakeCluster) config() []Node {
	var out []Node
	for _, n := range c.nodes {
		out = append(out, Node{Name: n.name, API: "http://" + n.api, Door: n.door, Token: "secret", Folder: n.folder})
	}
	return out
}

// apiLatency makes the operations of different clients overlap in fake time.
const apiLatency = 2 * time.Millisecond

func (n *fakeNode) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/settings", n.listSettings)
	mux.HandleFunc("GET /v1/settings/{key}", n.getSetting)
	mux.HandleFunc("PUT /v1/settings/{key}", n.putSetting)
	mux.HandleFunc("PUT /v1/tasks/{name}", n.putTask)
	mux.HandleFunc("POST /v1/tasks/{name}/run", n.runTask)
	mux.HandleFunc("POST /v1/tasks/{name}/pause", func(w http.ResponseWriter, _ *http.Request) {
		n.c.paused = true
		n.answer(w, 200, api.Task{})
	})
	mux.HandleFunc("GET /v1/occurrences", n.listRuns)
	mux.HandleFunc("GET /v1/nodes", func(w http.ResponseWriter, _ *http.Request) {
		n.answer(w, 200, api.List[api.Node]{Items: []api.Node{{Name: n.name}}})
	})
	mux.HandleFunc("GET /v1/nodes/{name}", func(w http.ResponseWriter, _ *http.Request) {
		n.answer(w, 200, api.Node{Name: n.name, Engines: []api.Engine{{URL: "http://" + n.engine}}})
	})
	n.libraryRoutes(mux)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(apiLatency)
		n.c.mu.Lock()
		defer n.c.mu.Unlock()
		switch {
		case n.dead:
			n.refuse(w, 503, api.CodeNoQuorum)
		case r.Header.Get("Authorization") != "Bearer secret":
			n.refuse(w, 401, api.CodeUnauthenticated)
		default:
			mux.ServeHTTP(w, r)
		}
	})
}

func (n *fakeNode) answer(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Usher-Index", strconv.FormatUint(n.c.revision, 10))
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v)
}

func (n *fakeNode) refuse(w http.ResponseWriter, status int, code api.Code) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(api.Problem{Status: status, Code: code, Detail: "it is so"})
}

func (n *fakeNode) getSetting(w http.ResponseWriter, r *http.Request) {
	if r.URL.Query().Has("stale") && !n.c.unmarked {
		w.Header().Set("X-Usher-Stale", "true")
	}
	s, ok := n.c.settings[r.PathValue("key")]
	if !ok {
		s = api.Setting{Key: r.PathValue("key"), Value: "5m0s"}
	}
	n.answer(w, 200, s)
}

func (n *fakeNode) putSetting(w http.ResponseWriter, r *http.Request) {
	var in api.SettingValue
	key := r.PathValue("key")
	if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
		n.refuse(w, 400, api.CodeInvalid)
		return
	}
	old := n.c.settings[key]
	if m := r.Header.Get("If-Match"); m != "" && m != `"`+strconv.FormatUint(old.Modified, 10)+`"` && !n.c.swapAll {
		n.refuse(w, 412, api.CodePrecondition)
		return
	}
	n.c.revision++
	row := api.Setting{Key: key, Value: in.Value, Row: api.Row{Modified: n.c.revision}}
	if !n.c.forget || n.c.revision%10 != 0 {
		n.c.settings[key] = row
	}
	n.answer(w, 200, row)
}

func (n *fakeNode) listSettings(w http.ResponseWriter, _ *http.Request) {
	var l api.List[api.Setting]
	for _, s := range n.c.settings {
		l.Items = append(l.Items, s)
	}
	n.answer(w, 200, l)
}

func (n *fakeNode) putTask(w http.ResponseWriter, r *http.Request) {
	var in api.TaskSpec
	if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
		n.refuse(w, 400, api.CodeInvalid)
		return
	}
	n.c.tasks[r.PathValue("name")] = in
	n.c.addRun(r.PathValue("name"), false) // the only scheduled run that the fake makes
	n.answer(w, 200, api.Task{Name: r.PathValue("name")})
}

// addRun creates an occurrence and runs it at once.
func (c *fakeCluster) addRun(task string, manual bool) api.Occurrence {
	c.revision++
	n := c.nodes[int(c.revision)%len(c.nodes)]
	due := time.Unix(int64(c.revision), 0).UTC()
	o := api.Occurrence{
		ID: task + "@" + due.Format(time.RFC3339Nano), Task: task, Due: due, Manual: manual, State: "succeeded", Attempt: 1,
		Fence: c.revision, Node: &api.Ref{Name: n.name}, Started: due, Ended: due, Row: api.Row{Modified: c.revision},
	}
	if c.tasks[task].Program != "" {
		c.write(o.Fence)
		c.runs = append(c.runs, o)
		return o
	}
	n.reload(o)
	if c.twice && manual {
		c.nodes[int(c.revision+1)%len(c.nodes)].reload(o)
	}
	c.runs = append(c.runs, o)
	return o
}

func (n *fakeNode) reload(o api.Occurrence) {
	b, _ := json.Marshal(engine.ReloadRequest{
		Document: document, Task: o.Task, Occurrence: o.Due, Attempt: o.Attempt, Fence: o.Fence, TimeoutSeconds: 60,
	})
	q := httptest.NewRequest(http.MethodPost, "http://"+n.engine+"/.well-known/usher/reload", bytes.NewReader(b))
	q.RemoteAddr = "127.0.0.1:1"
	q.Header.Set("Content-Type", "application/json")
	n.reloader.ServeHTTP(httptest.NewRecorder(), q)
}

func (n *fakeNode) runTask(w http.ResponseWriter, r *http.Request) {
	n.answer(w, 201, n.c.addRun(r.PathValue("name"), true))
}

func (n *fakeNode) listRuns(w http.ResponseWriter, r *http.Request) {
	l := api.List[api.Occurrence]{Items: n.c.runs}
	if r.URL.Query().Get("state") == "open" {
		l.Items = nil
	}
	if task := r.URL.Query().Get("task"); task != "" {
		l.Items = slices.DeleteFunc(slices.Clone(l.Items), func(o api.Occurrence) bool { return o.Task != task })
	}
	n.answer(w, 200, l)
}
