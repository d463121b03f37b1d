package main

import (
	"net/http"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestApplicationAddWithEngineURLSaysWhatWorks(t *testing.T) {
	const url, add = "http://127.0.0.1:3000", "application add wiki --host wiki.example --engine "
	one := api.EngineCheck{Engine: peer.MakeEngineID(id1, "wiki"), Node: ref(id1, "bi-1"), URL: url}
	two := api.EngineCheck{Engine: peer.MakeEngineID(id2, "wiki"), Node: ref(id2, "bi-2"), URL: url, Problem: "nothing listens on bi-2"}
	listed := func(at string, health peer.Health, problem string) any {
		return api.List[api.Engine]{Items: []api.Engine{
			{ID: one.Engine, Name: "wiki", Node: one.Node, Origin: api.OriginCluster, URL: at, Health: health, Error: problem},
		}}
	}
	healthy := listed(url, peer.Healthy, "")
	for name, tt := range map[string]struct {
		line    string
		doubt   api.Code // the agent refuses the change until the request accepts this
		engines []any
		exit    int
		want    string
	}{
		"waits for the probe": {line: url, want: "wiki is served at http://wiki.example:8080 by 1 of 2 engines; nothing listens on bi-2\nnext: ",
			engines: []any{api.List[api.Engine]{}, listed(url, peer.Unhealthy, engine.NotProbed), listed(url, peer.Unhealthy, ""), healthy}},
		"ignores the previous URL": {line: url, want: "no engine serves it yet; the engine on bi-1 is not healthy: status 500",
			engines: []any{listed("http://127.0.0.1:1", peer.Healthy, ""), listed(url, peer.Unhealthy, "status 500")}},
		"gives up":         {line: url, engines: []any{api.List[api.Engine]{}}, want: "bi-1 has not started its engine yet"},
		"unreachable":      {line: url + " --yes", doubt: api.CodeEngineUnreachable, exit: command.ExitFailed, want: "add --force"},
		"forced":           {line: url + " --force", doubt: api.CodeEngineUnreachable, engines: []any{healthy}, want: "is served"},
		"license":          {line: url + " --force", doubt: api.CodeExceedsLicense, exit: command.ExitUsage, want: "add --yes"},
		"license accepted": {line: url + " --yes", doubt: api.CodeExceedsLicense, engines: []any{healthy}, want: "warning: in doubt"},
		"node without URL": {line: ", --engines wiki --node n1", exit: command.ExitUsage, want: "has no engine URL"},
	} {
		t.Run(name, func(t *testing.T) {
			f, server := newFixture(t), newFakeAPI(t)
			server.on("GET /v1/engines", tt.engines...)
			server.on("GET /v1/application-status", api.List[api.ApplicationStatus]{
				Items: []api.ApplicationStatus{{Name: "wiki", URL: "http://wiki.example:8080/"}},
			})
			server.answers["PUT /v1/applications/wiki"] = func(r *http.Request) answer {
				if !strings.Contains(r.URL.Query().Get("accept"), string(tt.doubt)) {
					return refusedFor(api.Caution{Kind: tt.doubt, Text: "in doubt", Ask: api.AskAlways})
				}
				return answer{status: 200, body: api.Application{
					Name: "wiki", ApplicationSpec: api.ApplicationSpec{Hosts: []string{"wiki.example"}}, EngineChecks: []api.EngineCheck{one, two},
				}}
			}
			f.Vars["USHER_ADDRESS"] = server.URL
			if code, out, errs := f.Do(strings.Fields(add + tt.line)...); code != tt.exit || !strings.Contains(out+errs, tt.want) {
				t.Errorf("exit %d with\n%s%s\nwant exit %d with %q", code, out, errs, tt.exit, tt.want)
			}
		})
	}
}

func TestApplicationListShowsApplicationsThatCannotServe(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	some := []peer.EngineID{peer.MakeEngineID(id1, "e")}
	server.on("GET /v1/applications", api.List[api.Application]{
		Items: []api.Application{{Name: "down", EngineIDs: some}, {Name: "empty"}, {Name: "up", EngineIDs: some}},
	})
	server.on("GET /v1/application-status", api.List[api.ApplicationStatus]{Items: []api.ApplicationStatus{
		{Name: "down", Engines: 1}, {Name: "empty"}, {Name: "default"},
		{Name: "up", Engines: 2, Healthy: 1, OpenTo: &api.Audience{To: []string{fsm.ToAnyone}}},
	}})
	f.Vars["USHER_ADDRESS"] = server.URL
	_, out, _ := f.Do("application", "list")
	const want = "down - - no healthy engine - empty - - no engine - up - - available anyone default all others all others no engine -"
	if got := strings.Join(strings.Fields(out), " "); !strings.HasSuffix(got, want) {
		t.Errorf("application list prints\n%s\nwant the rows %q", out, want)
	}
}
