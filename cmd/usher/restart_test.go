package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// restartingAPI is a cluster of the nodes a, b and c, which is the central one. A restart takes two polls, unless the node is broken.
type restartingAPI struct {
	*fakeAPI
	nodes     map[string]*api.Node
	installed map[string]*api.Installation
	broken    string
}

func newRestartingAPI(t *testing.T) *restartingAPI {
	r := &restartingAPI{fakeAPI: newFakeAPI(t), nodes: map[string]*api.Node{}, installed: map[string]*api.Installation{}}
	respond := func(route string, f func() any) {
		r.answers[route] = func(*http.Request) answer { return answer{status: 200, body: f()} }
	}
	r.on("GET /v1/cluster", api.Cluster{FeatureLevel: fsm.StartLevel})
	r.on("GET /v1/settings", api.List[api.Setting]{Items: []api.Setting{{Key: "placement.slow_start", Source: api.SourceDefault}}})
	r.on("GET /v1/status", api.Status{Node: api.Ref{ID: "a"}, Quorum: true, Servers: api.Servers{Voters: 3, Reachable: 3}})
	respond("GET /v1/nodes", func() any { return api.List[api.Node]{Items: []api.Node{*r.nodes["c"], *r.nodes["b"], *r.nodes["a"]}} })
	for _, name := range []string{"a", "b", "c"} {
		n := &api.Node{ID: peer.ID(name), Name: name, State: peer.StateActive, Version: "v1", Central: name == "c", Self: name == "a"}
		installed := &api.Installation{FeatureLevel: fsm.StartLevel + 1, Outdated: true, Disconnected: 2}
		r.nodes[name], r.installed[name] = n, installed
		respond("POST /v1/nodes/"+name+"/installation", func() any { return installed })
		respond("POST /v1/nodes/"+name+"/restart", func() any {
			n.Restart = &api.PlannedRestart{Boot: n.Boot, Automatic: true}
			return n
		})
		respond("GET /v1/nodes/"+name, func() any {
			switch {
			case n.Restart != nil && n.Boot == n.Restart.Boot:
				n.Boot, installed.Outdated = n.Boot+1, false
			case r.broken != name:
				n.Restart = nil
			}
			return n
		})
	}
	return r
}

// run runs usher node restart, and returns its exit code, all its output, and the nodes whose restart it has requested.
func (r *restartingAPI) run(f *fixture, flags string) (code int, said, restarted string) {
	now := commandtest.Now()
	f.Now = func() time.Time { now = now.Add(10 * time.Second); return now }
	code, out, err := f.Do(strings.Fields("--address " + r.URL + " node restart " + flags)...)
	for _, m := range regexp.MustCompile(`POST /v1/nodes/(\w)/restart`).FindAllStringSubmatch(r.requests(), -1) {
		restarted += m[1]
	}
	return code, err + out, restarted
}

func TestRestartOfAllNodesStopsAtFirstProblem(t *testing.T) {
	for _, tt := range []struct {
		flags      string
		prepare    func(*restartingAPI)
		code       int
		said, want string
	}{
		{"--all --yes", func(*restartingAPI) {}, 0, "3 nodes restarted; 6 open pages disconnected", "abc"},
		{"--all --keep-apps --yes", func(r *restartingAPI) { // b is already draining without the flag
			r.nodes["b"].Restart = &api.PlannedRestart{Boot: 1, Automatic: true}
			r.nodes["b"].Boot = 1
		}, 0, "3 nodes restarted", "bac"},
		{"b --yes", func(*restartingAPI) {}, 0, "1 node restarted", "b"},
		{"b", func(r *restartingAPI) {
			r.on("GET /v1/sessions", api.List[api.Session]{Items: []api.Session{{Engine: "a/lab", WebSockets: 1}, {Engine: "b/lab", WebSockets: 2}}})
		}, 2, "this may end 2 open pages", ""},
		{"--all", func(*restartingAPI) {}, 2, "restart a, then b, then c, and raise the feature level", ""},
		{"b", func(r *restartingAPI) {
			wiki, lab := api.Engine{Application: "wiki", Health: peer.Healthy}, api.Engine{Application: "lab", Health: peer.Healthy}
			r.nodes["a"].Engines, r.nodes["b"].Engines = []api.Engine{wiki}, []api.Engine{wiki, lab}
		}, 2, "restart b, interrupting application lab, which only b serves", ""},
		{"b --yes", func(r *restartingAPI) {
			b, later, polls := r.nodes["b"], r.answers["GET /v1/nodes/b"], 0
			b.Count = &api.Count{Door: &api.DoorCount{Streams: 1, Wait: 1}}
			r.on("GET /v1/sessions", api.List[api.Session]{Items: []api.Session{{User: "ben"}, {User: "ada", Application: "lab", WebSockets: 1}}})
			r.answers["GET /v1/nodes/b"] = func(q *http.Request) answer {
				if polls++; polls <= 2 {
					return answer{status: 200, body: b}
				}
				return later(q)
			}
		}, 0, "waiting for 1 open page at its door or engines (ada in lab)", "b"},
		{"--all --yes", func(r *restartingAPI) {
			r.answers["POST /v1/nodes/b/installation"] = func(*http.Request) answer {
				return answer{status: http.StatusBadGateway, body: &api.Problem{Status: 502, Code: api.CodeUnreachable, Detail: "no response"}}
			}
		}, 4, "usher node remove b", ""},
		{"--all --yes", func(r *restartingAPI) { r.installed["c"].Problem = "unknown key" }, 1, "cannot restart c: unknown key", ""},
		{"--all --yes", func(r *restartingAPI) { r.nodes["b"].Engines = []api.Engine{{Name: "wiki"}} }, 1, "wiki on b is not healthy", ""},
		{"--all --yes", func(r *restartingAPI) {
			r.on("GET /v1/status", api.Status{Quorum: true, Servers: api.Servers{Voters: 3, Reachable: 2}})
		},
			1, "only 2 of 3 voters", ""},
		{"a --yes", func(r *restartingAPI) {
			for _, n := range r.nodes {
				n.Voter, n.Status = true, peer.StatusAlive
			}
			r.nodes["b"].Restart = &api.PlannedRestart{}
		}, 1, "a planned restart: b", ""},
		{"a --yes", func(r *restartingAPI) { r.nodes["a"].Voter, r.nodes["b"].Voter = true, true }, 0, "no quorum while a is down", "a"},
	} {
		r := newRestartingAPI(t)
		tt.prepare(r)
		if code, said, got := r.run(newFixture(t), tt.flags); code != tt.code || !strings.Contains(said, tt.said) || got != tt.want {
			t.Errorf("node restart %s exited with %d, restarted %q and said\n%s\nwant %d, %q and %q", tt.flags, code, got, said,
				tt.code, tt.want, tt.said)
		}
	}
}

func TestRestartListsTheUpgradeStepsUntilTheClusterIsUpgraded(t *testing.T) {
	const step, notes, restarts = "this setting has its default", "upgrade-notes.md", "/restart"
	unchanged := func(*restartingAPI) {}
	upgraded := func(r *restartingAPI) { r.on("GET /v1/cluster", api.Cluster{FeatureLevel: fsm.FeatureLevel}) }
	older := func(r *restartingAPI) { r.on("GET /v1/cluster", api.Cluster{FeatureLevel: fsm.StartLevel - 1}) }
	forbidden := func(r *restartingAPI) {
		r.on("GET /v1/settings", refused(403, "forbidden", "this needs the role admin", ""))
	}
	last := func(r *restartingAPI) { r.installed["a"].Outdated, r.installed["c"].Outdated = false, false }

	for _, tt := range []struct {
		flags     string
		prepare   func(*restartingAPI)
		want, not []string
	}{
		{"--all --dry-run", unchanged, []string{"exit 0", "found 1 upgrade step", step, "placement.slow_start", notes},
			[]string{"POST /", "cannot check"}},
		{"b --dry-run", unchanged, []string{"exit 2", "concerns the whole cluster"}, []string{notes}},
		{"--all --dry-run --output json", unchanged, []string{"exit 0", `"id": "slow_start"`, `"unchecked": []`}, []string{"POST /"}},
		{"--all --dry-run", forbidden, []string{"exit 6", "cannot check the settings: this needs the role admin"}, nil},
		{"--all --dry-run --output json", upgraded, []string{"exit 0", `"steps": []`}, []string{"/v1/settings"}},
		{"--all --dry-run", upgraded, []string{"exit 0", "has been upgraded"}, []string{"found 0"}},
		{"--all --dry-run", older, []string{"exit 1", step, "upgrade to 0.12.0 first"}, nil},
		{"--all", unchanged, []string{"exit 2", step, "add --yes"}, []string{restarts}},
		{"--all --yes", forbidden, []string{"exit 0", "cannot check the settings", "3 nodes restarted"}, nil},
		{"--all --yes", upgraded, []string{"exit 0"}, []string{notes, "/v1/settings"}},
		{"b --yes", unchanged, []string{"exit 0"}, []string{notes}},
		{"b --yes", last, []string{"exit 0", step}, nil},
	} {
		r := newRestartingAPI(t)
		tt.prepare(r)
		got := runCommand(t, newFixture(t), r.fakeAPI, strings.Fields("node restart "+tt.flags)...)
		expectParts(t, tt.flags, got, tt.want, tt.not)
	}

	// A script keeps its standard output, and its log has the steps before the first restart.
	_, out, said := newFixture(t).Do("--address", newRestartingAPI(t).URL, "node", "restart", "--all", "--yes", "--output", "json")
	before, _, _ := strings.Cut(said, "[1/3]")
	if !json.Valid([]byte(out)) || !strings.Contains(before, step) {
		t.Errorf("a script got\n%s\nand the messages\n%s\nwant JSON, and the steps before the first restart", out, said)
	}
}

func TestTotalDeadlineIsSharedByTheNodesThatRemain(t *testing.T) {
	for _, tt := range []struct {
		flags string
		took  []time.Duration // by each node
		want  string
	}{
		{"--total 30m", []time.Duration{0, 0, 0}, "[10m0s 15m0s 30m0s]"},
		{"--total 30m", []time.Duration{12 * time.Minute, time.Hour, 0}, "[10m0s 9m0s 1s]"},
		{"--total 30m --deadline 12m", []time.Duration{0, 0, 0}, "[10m0s 12m0s 12m0s]"},
	} {
		r, f, now := newRestartingAPI(t), newFixture(t), commandtest.Now()
		var mu sync.Mutex
		f.Now = func() time.Time {
			mu.Lock()
			defer mu.Unlock()
			return now
		}
		for i, name := range []string{"a", "b", "c"} {
			route := "POST /v1/nodes/" + name + "/restart"
			restart := r.answers[route]
			r.answers[route] = func(q *http.Request) answer {
				mu.Lock()
				defer mu.Unlock()
				now = now.Add(tt.took[i])
				return restart(q)
			}
		}
		code, _, said := f.Do(strings.Fields("--address " + r.URL + " node restart --all --yes " + tt.flags)...)
		var got []time.Duration
		for _, m := range regexp.MustCompile(`"deadline":"(\w+)"`).FindAllStringSubmatch(r.requests(), -1) {
			d, _ := time.ParseDuration(m[1])
			got = append(got, d)
		}
		if code != 0 || fmt.Sprint(got) != tt.want {
			t.Errorf("with %s and nodes that take %v, the deadlines are %v, want %s; exit code %d: %s", tt.flags, tt.took, got, tt.want, code, said)
		}
	}
}

func TestRestartOfAllNodesContinuesAfterBrokenNodeIsRepaired(t *testing.T) {
	r := newRestartingAPI(t)
	r.broken = "b"
	if code, said, got := r.run(newFixture(t), "--all --yes"); code != 1 || got != "ab" || !strings.Contains(said, "b has not come back") {
		t.Fatalf("exit %d after restarting %q:\n%s\nwant 1 after a and b", code, got, said)
	}
	r.broken = ""
	if code, said, got := r.run(newFixture(t), "--all --yes"); code != 0 || got != "c" {
		t.Errorf("the second call exited with %d after restarting %q:\n%s\nwant 0 after c alone", code, got, said)
	}
}

func TestRestartBelowTheStartLevelStopsNothingAndNamesTheObstacle(t *testing.T) {
	for _, tt := range []struct {
		status peer.Status // of node b
		want   string
	}{
		{peer.StatusFailed, "node b is down"},
		{peer.StatusAlive, "upgrade to 0.12.0 first"},
	} {
		for _, flags := range []string{"--all --yes", "--self --yes"} {
			r := newRestartingAPI(t)
			r.on("GET /v1/cluster", api.Cluster{FeatureLevel: fsm.StartLevel - 1})
			for _, n := range r.nodes {
				n.Status = peer.StatusAlive
			}
			r.nodes["b"].Status = tt.status

			if code, said, got := r.run(newFixture(t), flags); code != 1 || got != "" || !strings.Contains(said, tt.want) {
				t.Errorf("%s: exit %d after restarting %q:\n%s\nwant 1, no restart, and %q", flags, code, got, said, tt.want)
			}
		}
	}
}

func TestDrainUntilRestartEndsOnlyIfTheRebootDoesNoHarm(t *testing.T) {
	list := func(nodes ...api.Node) any { return api.List[api.Node]{Items: nodes} }
	voter := func(name string, status peer.Status, drained uint64) api.Node {
		n := api.Node{ID: peer.ID(name), Name: name, Voter: true, Status: status}
		if n.Modified = drained; drained > 0 {
			n.State, n.Count, n.Restart = peer.StateDraining, &api.Count{Revision: drained}, &api.PlannedRestart{}
		}
		return n
	}
	const up = peer.StatusAlive
	a, b, c := voter("a", up, 5), voter("b", up, 0), voter("c", up, 0)
	restarted := a
	restarted.Boot++
	for _, tt := range []struct {
		name  string
		self  api.Node
		lists []any
		want  []string
		not   []string
	}{
		{"all are up", a, []any{list(a, b, c)}, []string{"exit 0"}, []string{"quorum"}},
		{"one is down", a, []any{list(a, b, voter("c", peer.StatusFailed, 0))}, []string{"exit 1", "a planned restart: c"}, []string{"POST"}},
		{"one was drained later", a, []any{list(a, b, c), list(a, b, voter("c", up, 6))}, []string{"exit 0"}, []string{"quorum"}},
		{"one was drained earlier", a, []any{list(a, b, c), list(a, b, voter("c", up, 4)), list(a, b, c)}, []string{"exit 0", "quorum"}, nil},
		{"the agent has restarted", restarted, []any{list(a, b, c)}, []string{"exit 1", "has restarted meanwhile"}, nil},
	} {
		f, server := newFixture(t), newFakeAPI(t)
		server.on("GET /v1/cluster", api.Cluster{FeatureLevel: fsm.FeatureLevel})
		server.on("GET /v1/nodes", tt.lists...)
		server.on("GET /v1/nodes/a", tt.self)
		server.on("POST /v1/nodes/a/drain", a)
		expectParts(t, tt.name, runCommand(t, f, server, "node", "drain", "a", "--until-restart"), tt.want, tt.not)
	}
}

func TestStatusPrintsTheSeverityOfEachWarning(t *testing.T) {
	r := newRestartingAPI(t)
	alarms := []api.Warning{{Severity: api.SeverityCritical, Text: "no quorum"}, {Severity: api.SeverityWarning, Text: "a slow node"}}
	r.on("GET /v1/status", api.Status{Alarms: alarms, Warnings: []string{alarms[0].String(), alarms[1].String()}})
	_, out, _ := newFixture(t).Do("--address", r.URL, "status")
	if want := "\ncritical warning: no quorum\nwarning: a slow node\n"; !strings.HasSuffix(out, want) {
		t.Errorf("usher status printed\n%s\nwant it to end with%s", out, want)
	}
}
