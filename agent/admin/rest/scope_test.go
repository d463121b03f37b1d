package rest

import (
	"net/http"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestScopeIncludesOnlyMatchingTasksAndNodes(t *testing.T) {
	docs, tags := &Scope{Documents: []string{"sales*", "hr"}}, &Scope{Tags: []string{"night", "dmz"}}
	both := &Scope{Documents: docs.Documents, Tags: tags.Tags}
	named := &Scope{Tasks: []string{"load*"}}
	tr := statetest.New()
	tr.Seed(t)
	tr.Must(t, &fsm.PutApplication{Application: fsm.Application{
		Name: "finance", Hosts: []string{"finance.example"}, Engines: []string{"finance-*"},
	}})
	v := tr.FSM.View()
	task := func(document, tag string) func(*Scope) bool {
		return func(s *Scope) bool { return s.IncludesTask(v, &fsm.Task{Document: document, Tag: tag}) }
	}
	node := func(tags ...string) func(*Scope) bool { return func(s *Scope) bool { return s.IncludesNode(tags) } }
	call := &fsm.Task{Name: "load-it", Action: fsm.ActionHTTP, Tag: "dmz"}
	sales := &fsm.Task{Name: "sales", Document: "sales"}
	finance := &Scope{Documents: []string{"finance:*"}}
	for _, c := range []struct {
		s    *Scope
		t    *fsm.Task
		want bool
	}{
		{named, call, true}, {named, sales, false}, {docs, call, false}, {tags, call, true},
		{&Scope{Documents: docs.Documents, Tasks: named.Tasks}, sales, false},
		{docs, &fsm.Task{Document: "sales", Engine: "finance-1"}, false}, {docs, &fsm.Task{Document: "sales", Engine: "main"}, true},
		{finance, &fsm.Task{Document: "sales", Engine: "finance-1"}, true}, {finance, &fsm.Task{Document: "sales"}, false},
		{finance, &fsm.Task{Document: "../hr", Engine: "finance-1"}, false},
	} {
		if got := c.s.IncludesTask(v, c.t); got != c.want {
			t.Errorf("IncludesTask(%s) for the scope %s = %t, want %t", c.t.Name, c.s, got, c.want)
		}
	}
	if named.IncludesSession(fsm.View{}, api.Session{}) ||
		named.FilterDocument(fsm.View{}, &api.Document{Key: "sales", Tasks: []string{"load"}}) || named.IncludesNode([]string{"dmz"}) {
		t.Error("a scope of tasks includes a session, a document or a node, want none")
	}
	cases := []struct {
		name                    string
		inside                  func(*Scope) bool
		all, docs, tagged, both bool
	}{
		{"a task", task("sales-eu", "night"), true, true, true, true},
		{"a task that runs anywhere", task("sales", ""), true, true, false, false},
		{"a task of another tag", task("hr", "day"), true, true, false, false},
		{"a task for another document", task("HR", "dmz"), true, false, true, false},
		{"a task for a path out of a document", task("sales/../salaries", "dmz"), true, false, true, false},
		{"the same the other way", task(`sales\..\salaries`, "dmz"), true, false, true, false},
		{"a task that was removed", func(s *Scope) bool { return s.IncludesTask(v, nil) }, true, false, false, false},
		{"a node", node("big", "dmz"), true, false, true, true},
		{"a node of another tag", node("big"), true, false, false, false},
		{"a node without tags", node(), true, false, false, false},
	}
	for _, c := range cases {
		got := []bool{c.inside(nil), c.inside(docs), c.inside(tags), c.inside(both)}
		if want := []bool{c.all, c.docs, c.tagged, c.both}; !cmp.Equal(got, want) {
			t.Errorf("%s is included by no scope, documents, tags and both: %v, want %v", c.name, got, want)
		}
	}
}

// permitCases returns commands, and whether each of two scoped tokens may propose them. One token is limited to the documents
// sales*, the other to the tag dmz. The only task is sales, which has no tag. Only the node gamma has the tag.
func permitCases() map[string]struct {
	cmd          fsm.Command
	docs, tagged bool
} {
	put := func(name, document, tag string) fsm.Command {
		return &fsm.PutTask{Task: fsm.Task{Name: name, Document: document, Tag: tag}}
	}
	type c = struct {
		cmd          fsm.Command
		docs, tagged bool
	}
	return map[string]c{
		"a new task":        {put("new", "sales-eu", "dmz"), true, true},
		"a new one outside": {put("new", "hr", ""), false, false},
		"changed within":    {put("sales", "sales-eu", "dmz"), true, false},
		"taken out":         {put("sales", "hr", "dmz"), false, false},
		"taken over":        {put("hr", "sales", "dmz"), false, false},
		"a call":            {&fsm.PutTask{Task: fsm.Task{Name: "new", Action: fsm.ActionHTTP, Tag: "dmz"}}, false, false},
		"a chain out of it": {
			&fsm.PutTask{Task: fsm.Task{
				Name: "new", Document: "sales", Tag: "dmz", Triggers: []fsm.Trigger{{Kind: fsm.TriggerAfter, Tasks: []string{"hr"}}},
			}}, false, false,
		},
		"run":                         {&fsm.RequestRun{Task: "sales"}, true, false},
		"run outside":                 {&fsm.RequestRun{Task: "hr"}, false, false},
		"cancelled":                   {&fsm.CancelOccurrence{OccurrenceID: fsm.OccurrenceID{Task: "sales"}}, true, false},
		"cancelled outside":           {&fsm.CancelOccurrence{OccurrenceID: fsm.OccurrenceID{Task: "hr"}}, false, false},
		"paused":                      {&fsm.PauseTask{Name: "sales"}, true, false},
		"paused outside":              {&fsm.PauseTask{Name: "hr"}, false, false},
		"removed":                     {&fsm.RemoveTask{Name: "sales"}, true, false},
		"removed outside":             {&fsm.RemoveTask{Name: "hr"}, false, false},
		"removed already":             {&fsm.RemoveTask{Name: "none"}, true, true},
		"a node":                      {&fsm.SetNodeState{ID: statetest.N3}, false, true},
		"a node outside":              {&fsm.SetNodeState{ID: statetest.N1}, false, false},
		"a drain":                     {&fsm.DrainNode{ID: statetest.N3}, false, true},
		"a drain outside":             {&fsm.DrainNode{ID: statetest.N1}, false, false},
		"a command for admins":        {&fsm.SetSetting{Key: "log.level", Value: "warn"}, false, false},
		"a command that has no scope": {&fsm.UpdateNode{ID: statetest.N3}, false, false},
		"another's browsers":          {&fsm.SignOut{ID: "other"}, false, false},
		"one's own browsers":          {&fsm.SignOut{ID: "mine"}, true, true},
	}
}

func TestScopedTokenMayProposeOnlyCommandsInScope(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	tr.Must(t, &fsm.UpdateNode{ID: statetest.N3, Tags: &[]string{"dmz"}})
	tr.Must(t, &fsm.PutTask{Task: fsm.Task{
		Name: "hr", Document: "hr", Every: time.Hour, Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour,
	}})
	v := tr.FSM.View()
	who := Caller{Kind: fsm.ActorToken, ID: "mine", Role: fsm.RoleOperator}
	for name, c := range permitCases() {
		for _, s := range []struct {
			scope *Scope
			want  bool
		}{{&Scope{Documents: []string{"sales*"}}, c.docs}, {&Scope{Tags: []string{"dmz"}}, c.tagged}} {
			who.Scope = s.scope
			p := checkPermission(v, who, c.cmd)
			if (p == nil) != s.want || p != nil && (p.Status != http.StatusForbidden && p.Status != http.StatusNotFound || p.Detail == "") {
				t.Errorf("checkPermission(%s) for the scope %s = %v, want allowed: %v", name, s.scope, p, s.want)
			}
		}
		who.Scope = nil
		if p := checkPermission(v, who, c.cmd); (p == nil) == (name == "another's browsers") {
			t.Errorf("checkPermission(%s) without a scope = %v, want all allowed but signing out another token", name, p)
		}
	}
	root := Caller{Kind: fsm.ActorLocal, ID: "root", Role: fsm.RoleAdmin}
	if p := checkPermission(v, root, &fsm.SignOut{ID: "other"}); p != nil {
		t.Errorf("checkPermission for an admin who signs out another token = %v, want allowed", p)
	}
	if p := checkPermission(v, Caller{Kind: fsm.ActorLocal, ID: "mine", Role: fsm.RoleViewer}, &fsm.SignOut{ID: "mine"}); p == nil {
		t.Error("a socket user may sign out the token of the same name, want a refusal")
	}
}

func TestLeaderDerivesActorOfForwardedCommands(t *testing.T) {
	tr := statetest.New()
	tok := tr.Seed(t)
	v := tr.FSM.View()
	admin, _ := checkToken(v, tok.Admin, tr.Now())
	operator, _ := checkToken(v, tok.Operator, tr.Now())
	set := &fsm.SetSetting{Key: "log.level", Value: "warn"} // needs admin
	run := &fsm.RequestRun{Task: "sales"}                   // needs operator
	report := &fsm.ReportNode{ID: statetest.N2}
	server, edge := peerIdentity{statetest.N2, peer.ClassServer}, peerIdentity{statetest.N3, peer.ClassEdge}
	tokenActor := func(id string, via peer.ID) fsm.Actor { return fsm.Actor{Kind: fsm.ActorToken, ID: id, Via: via} }
	cases := []struct {
		name string
		from peerIdentity
		item rpc.ApplyItem
		cmd  fsm.Command
		want fsm.Actor
		code api.Code
	}{
		{"admin token", server, rpc.ApplyItem{Token: tok.Admin}, set, tokenActor(admin.ID, statetest.N2), ""},
		{"admin token through an edge", edge, rpc.ApplyItem{Token: tok.Admin}, set, tokenActor(admin.ID, statetest.N3), ""},
		{"operator's command", server, rpc.ApplyItem{Token: tok.Operator}, run, tokenActor(operator.ID, statetest.N2), ""},
		{"operator, admin's command", server, rpc.ApplyItem{Token: tok.Operator}, set, fsm.Actor{}, api.CodeDenied},
		{"viewer", server, rpc.ApplyItem{Token: tok.Viewer}, run, fsm.Actor{}, api.CodeDenied},
		{"unknown token", server, rpc.ApplyItem{Token: tok.Unknown}, run, fsm.Actor{}, api.CodeUnauthenticated},
		{"expired token", server, rpc.ApplyItem{Token: tok.Expired}, run, fsm.Actor{}, api.CodeUnauthenticated},
		{"revoked token", server, rpc.ApplyItem{Token: tok.Revoked}, run, fsm.Actor{}, api.CodeUnauthenticated},
		{
			"a bad token does not become a vouched caller", server,
			rpc.ApplyItem{Token: tok.Revoked, Kind: rpc.ActorLocal, Actor: "root"}, run, fsm.Actor{}, api.CodeUnauthenticated,
		},
		{
			"the actor beside a token is not believed", server, rpc.ApplyItem{Token: tok.Operator, Kind: rpc.ActorToken, Actor: admin.ID},
			run, tokenActor(operator.ID, statetest.N2), "",
		},
		{"token for an agent's command", server, rpc.ApplyItem{Token: tok.Admin}, report, fsm.Actor{}, api.CodeDenied},
		{"token for a leader's command", server, rpc.ApplyItem{Token: tok.Admin}, &fsm.PutDataKey{KeyID: 1}, fsm.Actor{}, api.CodeDenied},
		{"claimed token without its secret", server, rpc.ApplyItem{Kind: rpc.ActorToken, Actor: admin.ID}, set, fsm.Actor{}, api.CodeDenied},
		{"local on a server", server, rpc.ApplyItem{Kind: rpc.ActorLocal, Actor: "root"}, set, fsm.Actor{Kind: fsm.ActorLocal, ID: "root", Via: statetest.N2}, ""},
		{"local on an edge", edge, rpc.ApplyItem{Kind: rpc.ActorLocal, Actor: "root"}, set, fsm.Actor{}, api.CodeDenied},
		{"local without a name", server, rpc.ApplyItem{Kind: rpc.ActorLocal}, set, fsm.Actor{}, api.CodeDenied},
		{"local with a strange name", server, rpc.ApplyItem{Kind: rpc.ActorLocal, Actor: "root\nnode:x"}, set, fsm.Actor{}, api.CodeDenied},
		{"local for an agent's command", server, rpc.ApplyItem{Kind: rpc.ActorLocal, Actor: "root"}, report, fsm.Actor{}, api.CodeDenied},
		{"local for a leader's command", server, rpc.ApplyItem{Kind: rpc.ActorLocal, Actor: "root"}, &fsm.RaiseFeatureLevel{To: 2}, fsm.Actor{}, api.CodeDenied},
		{
			"node about itself", server, rpc.ApplyItem{Kind: rpc.ActorNode, Actor: string(statetest.N2)}, report,
			fsm.Actor{Kind: fsm.ActorNode, ID: string(statetest.N2), Via: statetest.N2}, "",
		},
		{
			"edge about itself", edge, rpc.ApplyItem{Kind: rpc.ActorNode, Actor: string(statetest.N3)}, &fsm.ReportNode{ID: statetest.N3},
			fsm.Actor{Kind: fsm.ActorNode, ID: string(statetest.N3), Via: statetest.N3}, "",
		},
		{"node about another", server, rpc.ApplyItem{Kind: rpc.ActorNode, Actor: string(statetest.N2)}, &fsm.ReportNode{ID: statetest.N1}, fsm.Actor{}, api.CodeDenied},
		{
			"node that calls itself another", server, rpc.ApplyItem{Kind: rpc.ActorNode, Actor: string(statetest.N1)},
			&fsm.ReportNode{ID: statetest.N1}, fsm.Actor{}, api.CodeDenied,
		},
		{
			"node about its own run", server, rpc.ApplyItem{Kind: rpc.ActorNode}, &fsm.StartOccurrence{Node: statetest.N2},
			fsm.Actor{Kind: fsm.ActorNode, ID: string(statetest.N2), Via: statetest.N2}, "",
		},
		{"node about another's run", server, rpc.ApplyItem{Kind: rpc.ActorNode}, &fsm.FinishOccurrence{Node: statetest.N1}, fsm.Actor{}, api.CodeDenied},
		{"node for an operator's command", server, rpc.ApplyItem{Kind: rpc.ActorNode, Actor: string(statetest.N2)}, set, fsm.Actor{}, api.CodeDenied},
		{"node for a leader's command", server, rpc.ApplyItem{Kind: rpc.ActorNode, Actor: string(statetest.N2)}, &fsm.LoseOccurrence{}, fsm.Actor{}, api.CodeDenied},
		{"nobody", server, rpc.ApplyItem{}, set, fsm.Actor{}, api.CodeDenied},
		{"an invented kind", server, rpc.ApplyItem{Kind: "root", Actor: "root"}, set, fsm.Actor{}, api.CodeDenied},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			got, p := newTestServer(tr).authorize(v, tr.Now(), c.from, c.item, c.cmd, new(callerCache))
			code := api.Code("")
			if p != nil {
				code = p.Code
			}
			if got != c.want || code != c.code {
				t.Errorf("authorize = %+v, %q; want %+v, %q", got, code, c.want, c.code)
			}
		})
	}
}

func TestLeaderOnlyCommandsCannotBeForwarded(t *testing.T) {
	tr := statetest.New()
	tok := tr.Seed(t)
	leaders := []fsm.Command{
		&fsm.InitCluster{}, &fsm.AdmitNode{}, &fsm.RaiseFeatureLevel{}, &fsm.PutSecret{}, &fsm.PutDataKey{},
		&fsm.ClaimOccurrence{Node: statetest.N2}, &fsm.LoseOccurrence{}, &fsm.SkipOccurrence{},
	}
	for _, cmd := range leaders {
		if fsm.KindOf(cmd).Proposer() != fsm.ByLeader {
			t.Fatalf("%s may be proposed by others, want a command that only the leader proposes", fsm.KindOf(cmd))
		}
		for _, it := range []rpc.ApplyItem{
			{Token: tok.Admin}, {Kind: rpc.ActorLocal, Actor: "root"}, {Kind: rpc.ActorNode, Actor: string(statetest.N2)},
		} {
			from := peerIdentity{statetest.N2, peer.ClassServer}
			if _, p := newTestServer(tr).authorize(tr.FSM.View(), tr.Now(), from, it, cmd, new(callerCache)); p == nil {
				t.Errorf("authorize accepted %s from %+v, want a refusal", fsm.KindOf(cmd), it)
			}
		}
	}
}

func TestOnlyAnAuthorsScopeIncludesTheDataOfItsApp(t *testing.T) {
	for _, c := range []struct {
		role fsm.Role
		path string
		want bool
	}{{fsm.RoleAuthor, "survey/a.csv", true}, {fsm.RoleAuthor, "other/a.csv", false}, {fsm.RoleViewer, "survey/a.csv", false}} {
		s := &Scope{Role: c.role, Documents: []string{"apps/survey/*"}}
		if got := s.IncludesFile(api.AppDataLibrary, c.path); got != c.want {
			t.Errorf("for the role %s, IncludesFile(%s) = %v, want %v", c.role, c.path, got, c.want)
		}
	}
}
