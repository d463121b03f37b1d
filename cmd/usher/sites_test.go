package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

// taggedNode is a fake admin API for one node's tags. If rival is set, it simulates another operator who adds that tag just before the
// first change arrives.
type taggedNode struct {
	mu    sync.Mutex
	tags  []string
	rival string
}

func (n *taggedNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if r.Method == http.MethodPatch {
		n.tags, n.rival = append(n.tags, strings.Fields(n.rival)...), ""
		if etag := strings.Trim(r.Header.Get("If-Match"), `"`); etag != "" && etag != fmt.Sprint(len(n.tags)) {
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusPreconditionFailed)
			_ = json.NewEncoder(w).Encode(api.Problem{Status: http.StatusPreconditionFailed, Code: api.CodePrecondition})
			return
		}
		var u api.NodeUpdate
		if json.NewDecoder(r.Body).Decode(&u) == nil && u.Tags != nil {
			n.tags = *u.Tags
		}
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(api.Node{ID: "n", Tags: n.tags, Row: api.Row{Etag: fmt.Sprint(len(n.tags))}})
}

func TestAddAndRemoveTagKeepTheOtherTags(t *testing.T) {
	const before = "gpu site.a"
	for _, c := range []struct{ flags, rival, want, err string }{
		{flags: "--add-tag x,y --add-tag gpu", want: "gpu site.a x y"},
		{flags: "--remove-tag gpu --remove-tag site.a", want: ""},
		{flags: "--remove-tag absent", want: before},
		{flags: "--add-tag site.b", want: "gpu site.b"},
		{flags: "--add-tag x --remove-tag gpu", rival: "y", want: "site.a x y"},
		{flags: "--add-tag site.b", rival: "site.c", want: "gpu site.b"},
		{flags: "--add-tag site.b,site.c", want: before, err: "only one site"},
		{flags: "--add-tag x --remove-tag x", want: before, err: "in both"},
		{flags: "--add-tag x --tags y", want: before, err: "cannot be combined"},
		{flags: "--add-tag x --engine e --weight 5", want: before, err: "cannot be combined"},
		{flags: "--add-tag site.", want: before, err: "not a valid tag"},
		{flags: "--remove-tag GPU", want: before, err: "not a valid tag"},
		{flags: "--add-tag ,", want: before, err: "nothing to set"},
	} {
		f, node := newFixture(t), &taggedNode{tags: strings.Fields(before), rival: c.rival}
		server := httptest.NewServer(node)
		f.Vars["USHER_ADDRESS"] = server.URL
		code, _, err := f.Do(strings.Fields("node set n " + c.flags)...)
		server.Close()
		if got := strings.Join(node.tags, " "); got != c.want || (code == 0) != (c.err == "") || !strings.Contains(err, c.err) {
			t.Errorf("node set %s: tags %q, exit %d, %q; want %q, %q", c.flags, got, code, err, c.want, c.err)
		}
	}
}

func TestStatusAndRouteExplainShowEachNodesSite(t *testing.T) {
	responses := map[string]any{
		"/v1/status": api.Status{Started: commandtest.Now(), Sites: []api.Site{
			{Nodes: 1}, {Name: "berlin", Nodes: 3, NodesAlive: 2, Voters: 1, Sessions: 40},
		}},
		"/v1/nodes": api.List[api.Node]{Items: []api.Node{{Name: "n1", Site: "berlin"}, {Name: "n2"}}},
		"/v1/route": api.Route{Site: "berlin", Engines: []api.RouteEngine{{Node: api.Ref{Name: "n3"}, Site: "paris"}}},
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(responses[r.URL.Path])
	}))
	defer server.Close()
	f := newFixture(t)
	f.Vars["USHER_ADDRESS"] = server.URL
	for line, wants := range map[string][]string{
		"status":        {"SITE NODES ALIVE VOTERS SESSIONS (untagged) 0/1 0 0 berlin 2/3 1 40", "NAME SITE STATUS", "n1 berlin"},
		"route explain": {"site berlin", "NODE ENGINE SITE", "n3 - paris"},
	} {
		_, out, err := f.Do(strings.Fields(line)...)
		for _, want := range wants {
			if !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
				t.Errorf("usher %s lacks %q:\n%s%s", line, want, out, err)
			}
		}
	}
}
