package admin

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestLeaderEnforcesScopeOfForwardedCommands(t *testing.T) {
	synctest.Test(t, testLeaderEnforcesScopeOfForwardedCommands)
}

func testLeaderEnforcesScopeOfForwardedCommands(t *testing.T) {
	r := newTestCluster(t)
	r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{
		Name: "hr", Document: "hr", Every: time.Hour, Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour,
	}})
	limited := r.token(fsm.RoleOperator, []string{"sales"}, nil)
	ctx := rpc.WithCredential(context.Background(), limited)
	for i, c := range []struct {
		cmd  fsm.Command
		good bool
	}{
		{&fsm.RequestRun{Task: "sales"}, true},
		{&fsm.RequestRun{Task: "hr"}, false},
		{&fsm.SetNodeState{ID: n3, State: peer.StateStandby}, false},
		{&fsm.SignOut{ID: "other"}, false},
		{&fsm.SignOut{ID: statetest.TokenID(limited)}, true},
	} {
		actor := fsm.Actor{Kind: fsm.ActorToken, ID: statetest.TokenID(limited)}
		_, err := r.node[n2].f.Apply(ctx, n1, fsm.Proposal{ID: fsm.CommandID{byte(i + 1)}, Actor: actor, Command: c.cmd})
		var p *api.Problem
		if c.good && err != nil || !c.good && (!errors.As(err, &p) || p.Code != api.CodeDenied && p.Code != api.CodeNotFound) {
			t.Errorf("Apply(%+v) = %v, want allowed: %t", c.cmd, err, c.good)
		}
	}
	if err := r.node[n2].f.MoveCentral(ctx, n1, n2); err == nil {
		t.Error("MoveCentral with a scoped token succeeded, want an error")
	}
}

func TestLeaderLetsAnAuthorChangeOnlyTheSecretsOfTheirApps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		token := r.token(fsm.RoleAuthor, []string{"apps/sales/*"}, nil)
		actor := fsm.Actor{Kind: fsm.ActorToken, ID: statetest.TokenID(token)}

		for i, app := range []string{"sales", "hr"} {
			proposal := fsm.Proposal{ID: fsm.CommandID{byte(i + 1)}, Actor: actor, Command: &fsm.SetAppSecret{App: app, Variable: "V"}}
			_, err := r.node[n2].f.Apply(rpc.WithCredential(t.Context(), token), n1, proposal)
			p, ok := errors.AsType[*api.Problem](err)
			if isDenied := ok && p.Code == api.CodeDenied; isDenied != (app == "hr") {
				t.Errorf("deleting a secret of %s = %v, want it denied only for hr", app, err)
			}
		}
	})
}

// TestScopedTokensSeeOnlyTheirScope tries every read route that accepts scoped tokens.
func TestScopedTokensSeeOnlyTheirScope(t *testing.T) {
	synctest.Test(t, testScopedTokensSeeOnlyTheirScope)
}

func testScopedTokensSeeOnlyTheirScope(t *testing.T) {
	r := newTestCluster(t)
	r.tr.Must(t, &fsm.UpdateNode{ID: n2, Tags: &[]string{"dmz"}})
	r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{
		Name: "hr", Document: "hr", Tag: "dmz", Every: time.Hour, Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour,
	}})
	for _, name := range []string{"hr", "sales"} {
		r.tr.Must(t, &fsm.RequestRun{Task: name})
	}
	run := r.tr.FSM.View().Occurrences("hr")[0]
	r.node[n1].b.sessions = []api.Session{
		testSession("s1", n1, "sales"), testSession("s2", n1, "hr"), testSession("s3", n1, "sales", "hr"), testSession("s4", n1),
	}
	r.node[n2].b.sessions = []api.Session{testSession("s5", n2, "sales"), testSession("s6", n2)}
	docs, tags := r.token(fsm.RoleOperator, []string{"sales*"}, nil), r.token(fsm.RoleOperator, nil, []string{"dmz"})
	cases := []struct{ path, docs, tags string }{
		{"/v1/tasks", "sales", "hr"},
		{"/v1/tasks/hr", "404", "hr"},
		{"/v1/tasks/none", "404", "404"},
		{"/v1/occurrences", "sales", "hr"},
		{"/v1/occurrences?state=open", "sales", "hr"},
		{"/v1/occurrences?task=hr", "404", "hr"},
		{"/v1/tasks/hr/occurrences", "404", "hr"},
		{"/v1/occurrences/" + fsm.OccurrenceID{Task: "hr", Due: run.Due}.String(), "404", "hr"},
		{"/v1/sessions", "s1 s5", "s5 s6"},
		{"/v1/sessions?limit=1", "s1", "s5"},
		{"/v1/sessions/s2", "404", "404"},
		{"/v1/sessions/s5", "s5", "s5"},
		{"/v1/documents", "sales", "hr sales"},
		{"/v1/documents/hr", "404", "hr"},
		{"/v1/nodes", "", "beta"},
		{"/v1/nodes/beta", "404", "beta"},
		{"/v1/nodes/alpha", "404", "404"},
		{"/v1/tasks?index=1", "403", "403"},
		{"/v1/tasks?index=1&wait=1ms", "403", "403"},
		{"/v1/tasks?index=1&wait=0s", "sales", "hr"}, // The console sends this query, which is allowed because it does not wait.
		{"/v1/engines", "403", "403"},
	}
	for _, c := range cases {
		for i, tok := range []string{docs, tags} {
			got := r.overTCP(n1, request{method: "GET", path: c.path, token: tok})
			if want := []string{c.docs, c.tags}[i]; seenIn(t, got) != want {
				t.Errorf("GET %s with token %d shows %q, want %q\n%s", c.path, i, seenIn(t, got), want, got.body)
			}
		}
	}
	first, err := r.client(n1, docs).Sessions(context.Background(), api.SessionFilter{}, api.Page(1, ""))
	if err != nil || first.Next != sessionCursor(first.Items[0]) {
		t.Fatalf("the first page of Sessions = %+v, %v; want a cursor that names the session in scope", first, err)
	}
	next, err := r.client(n1, docs).Sessions(context.Background(), api.SessionFilter{}, api.Page(1, first.Next))
	if err != nil || len(next.Items) != 1 || next.Items[0].ID != "s5" || next.Next != "" {
		t.Errorf("the second page of Sessions = %+v, %v; want only s5", next, err)
	}
	for path, want := range map[string][2]int{
		"/v1/tasks/sales/run": {201, 404}, "/v1/tasks/hr/run": {404, 201},
		"/v1/nodes/beta/drain": {404, 200}, "/v1/nodes/alpha/drain": {404, 404},
	} {
		for i, tok := range []string{docs, tags} {
			if got := r.overTCP(n1, request{method: "POST", path: path, token: tok}); got.status != want[i] {
				t.Errorf("POST %s with token %d = %d, want %d: %s", path, i, got.status, want[i], got.body)
			}
		}
	}
	for id, want := range map[string]int{"s2": 404, "s3": 404, "s1": 200} {
		if got := r.overTCP(n1, request{method: "DELETE", path: "/v1/sessions/" + id, token: docs}); got.status != want {
			t.Errorf("DELETE of session %s = %d %s, want %d", id, got.status, got.body, want)
		}
	}
}

// TestScopeIgnoresCaseForSessionsButNotTasks uses case-insensitive document names. A token sees exactly the sessions on its
// documents, in any spelling. But it may reload only names that match its patterns exactly, because the engine receives the name
// as written and may be case-sensitive.
func TestScopeIgnoresCaseForSessionsButNotTasks(t *testing.T) {
	synctest.Test(t, testScopeIgnoresCaseForSessionsButNotTasks)
}

func testScopeIgnoresCaseForSessionsButNotTasks(t *testing.T) {
	r := newTestCluster(t)
	r.tr.Must(t, &fsm.SetSetting{Key: "document.ignore_case", Value: "true"})
	for name, document := range map[string]string{"upper": "Finance 1", "lower": "finance 2"} {
		r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{
			Name: name, Document: document, Every: time.Hour, Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour,
		}})
	}
	r.node[n1].b.sessions = []api.Session{
		testSession("s1", n1, "finance 2026.qvw"), testSession("s2", n1, "hr"), testSession("s3", n1, "finance/../hr"),
	}
	limited := r.token(fsm.RoleScheduler, []string{"Finance*"}, nil)
	for path, want := range map[string]string{
		"/v1/sessions": "s1", "/v1/sessions?document=Finance%202026.QVW": "s1", "/v1/tasks": "upper",
		"/v1/documents/FINANCE%201": "finance 1",
	} {
		if got := r.overTCP(n1, request{method: "GET", path: path, token: limited}); seenIn(t, got) != want {
			t.Errorf("GET %s = %s, want %q", path, got.body, want)
		}
	}
	for document, good := range map[string]bool{"Finance 3": true, "finance 3": false, "Finance/../hr": false, `Finance\\..\\hr`: false} {
		body := `{"document": "` + document + `", "every": "1h"}`
		got := r.overTCP(n1, request{method: "PUT", path: "/v1/tasks/mine", body: body, token: limited})
		if good != (got.status/100 == 2) || !good && got.status != http.StatusForbidden {
			t.Errorf("PUT of a task for %s = %d %s, want allowed: %t", document, got.status, got.body, good)
		}
	}
}

// TestScopedTokenCannotDiscoverOtherTasks requests a task outside the scope, one that was removed while it ran, and one that never
// existed. The responses must differ only in the name, and nothing may change.
func TestScopedTokenCannotDiscoverOtherTasks(t *testing.T) {
	synctest.Test(t, testScopedTokenCannotDiscoverOtherTasks)
}

func testScopedTokenCannotDiscoverOtherTasks(t *testing.T) {
	r := newTestCluster(t)
	for _, name := range []string{"pay", "old"} {
		r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{
			Name: name, Document: "hr", Every: time.Hour, Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour,
		}})
		r.tr.Must(t, &fsm.RequestRun{Task: name})
		run := r.tr.FSM.View().Occurrences(name)[0]
		fence := r.tr.Must(t, &fsm.ClaimOccurrence{OccurrenceID: run.ID(), Attempt: 1, Node: n1, Engine: "main"}).Revision
		r.tr.Must(t, &fsm.StartOccurrence{OccurrenceID: run.ID(), Fence: fence, Node: n1})
	}
	old := r.tr.FSM.View().Occurrences("old")[0].ID()
	r.tr.Must(t, &fsm.RemoveTask{Name: "old"})
	limited := r.token(fsm.RoleScheduler, []string{"sales*"}, nil)
	due := strings.TrimPrefix(old.String(), "old@")
	for _, c := range []request{
		{method: "GET", path: "/v1/tasks/%"},
		{method: "DELETE", path: "/v1/tasks/%"},
		{method: "POST", path: "/v1/tasks/%/run"},
		{method: "POST", path: "/v1/tasks/%/trigger"},
		{method: "POST", path: "/v1/tasks/%/pause"},
		{method: "POST", path: "/v1/tasks/%/resume"},
		{method: "GET", path: "/v1/tasks/%/occurrences"},
		{method: "GET", path: "/v1/occurrences?task=%"},
		{method: "GET", path: "/v1/occurrences/%@" + due},
		{method: "GET", path: "/v1/occurrences/%@" + due + "/output"},
		{method: "POST", path: "/v1/occurrences/%@" + due + "/cancel"},
		{method: "PUT", path: "/v1/tasks/mine", body: `{"document": "sales", "triggers": ["after %"]}`},
		{method: "PUT", path: "/v1/tasks/mine", body: `{"document": "sales", "triggers": ["after %"], "attempts": 1000}`},
	} {
		ask := func(name string) string {
			q := request{
				method: c.method, path: strings.Replace(c.path, "%", name, 1), body: strings.Replace(c.body, "%", name, 1), token: limited,
			}
			return strings.ReplaceAll(string(r.overTCP(n1, q).body), name, "NAME")
		}
		none := ask("xyz")
		for _, name := range []string{"pay", "old"} {
			if diff := cmp.Diff(none, ask(name)); diff != "" || !strings.Contains(none, `"status":404`) {
				t.Errorf("%s %s %s for the task %s is not the 404 of a task that never existed (-want +got):\n%s",
					c.method, c.path, c.body, name, diff)
			}
		}
	}
	if o := r.tr.FSM.View().Occurrence(old); o.Cancel != "" {
		t.Error("the run of the removed task was canceled, want it unchanged")
	}
}

// seenIn returns the names in a response, or its status code if the request failed.
func seenIn(t *testing.T, got reply) string {
	t.Helper()
	if got.status != http.StatusOK {
		return mustJSON(t, got.status)
	}
	type thing struct{ ID, Name, Key, Task string }
	var out struct {
		thing
		Items []thing
	}
	mustRead(t, got.body, &out)
	if out.thing != (thing{}) {
		out.Items = []thing{out.thing}
	}
	var names []string
	for _, x := range out.Items {
		for _, n := range []string{x.Task, x.Key, x.Name, x.ID} {
			if n != "" {
				names = append(names, n)
				break
			}
		}
	}
	return strings.Join(names, " ")
}
