package admin

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// scope is the part of the cluster that a token is limited to; nil is all of it. Everything
// that is not listed here is out of scope:
//
//	                 documents only          tags only                        both
//	task, its runs   its document fits       its tag is one of them           both hold
//	session          all its documents fit   its node has one of them         both hold
//	document         its key fits            such a node holds it, or         both hold
//	                                         such a task reloads it
//	node             none                    it has one of them               it has one of them
//	file             LIBRARY/PATH fits       none                             none
//
// A token that names tasks is limited to those of them for which the above holds; if it names
// only tasks, it is for nothing else. It may run a task that reloads no document, but not create
// one: what such a task does is for others to decide.
//
// Where the case of names does not count, sessions and what engines hold are known by keys, and a pattern is for all
// that has the key of something that it is for. What a task reloads must fit as it is typed: so the engine gets it, and
// one that tells case apart would open a document for which the token is not.
//
// Documents are known by NAME:DOCUMENT where the engine belongs to an application, also those that tasks reload. A task that
// names no engine is the default application's.
//
// So a token for documents only has no access to nodes, because they serve other documents
// too, and one for tags has none to tasks that may run anywhere. Documents are patterns, as in
// rules, which have the application before the name: grafana:sales. Only routes marked withScope accept a limited token at all.
type scope fsm.Token

// scopeOf returns nil for an unlimited token.
func scopeOf(t *fsm.Token) *scope {
	if !t.Scoped() {
		return nil
	}
	return (*scope)(t)
}

// String describes the scope in messages.
func (s *scope) String() string {
	var parts []string
	if len(s.Documents) > 0 {
		parts = append(parts, "documents "+strings.Join(s.Documents, ", "))
	}
	if len(s.Tags) > 0 {
		parts = append(parts, "the tags "+strings.Join(s.Tags, ", "))
	}
	if len(s.Tasks) > 0 {
		parts = append(parts, "the tasks "+strings.Join(s.Tasks, ", "))
	}
	return strings.Join(parts, " and ")
}

// matchesDocument reports whether the scope's documents allow a document that is known by that name. A name with ..
// matches no pattern: an engine might take it for a path and open another document. names is how names are read.
func (s *scope) matchesDocument(names document.Names, name string) bool {
	if s == nil || len(s.Documents) == 0 {
		return true
	}
	parts := strings.FieldsFunc(name, func(r rune) bool { return r == '/' || r == '\\' || r == ':' }) // behind an application's name, or a drive's
	key := names.Key(name)
	return !slices.Contains(parts, "..") && slices.ContainsFunc(s.Documents, func(p string) bool { return rules.Matches(names.Key(p), key) })
}

// matchesTags reports whether the scope's tags allow something with these tags.
func (s *scope) matchesTags(tags ...string) bool {
	return s == nil || len(s.Tags) == 0 || slices.ContainsFunc(tags, func(t string) bool { return slices.Contains(s.Tags, t) })
}

// matchesNode reports whether the scope's tags allow what is on a node.
func (s *scope) matchesNode(v fsm.View, id peer.ID) bool {
	if s == nil || len(s.Tags) == 0 {
		return true
	}
	n := v.Node(id)
	return n != nil && s.matchesTags(n.Tags...)
}

// includesNode reports whether a node with these tags is in scope.
func (s *scope) includesNode(tags []string) bool {
	return s == nil || len(s.Tags) > 0 && s.matchesTags(tags...)
}

// includesTask reports whether a task is in scope; nil, a removed one, is not.
func (s *scope) includesTask(v fsm.View, t *fsm.Task) bool {
	switch {
	case s == nil:
		return true
	case t == nil, len(s.Documents) > 0 && t.Action != fsm.ActionReload:
		return false
	case len(s.Tasks) > 0 && !slices.ContainsFunc(s.Tasks, func(p string) bool { return rules.Matches(p, t.Name) }):
		return false
	}
	key := fsm.OwnerOf(v.Applications(), t.Engine).DocumentKey(t.Document)
	return s.matchesDocument(document.Names{}, key) && s.matchesTags(t.Tag)
}

// tasksOnly reports whether the token is limited by task names only.
func (s *scope) tasksOnly() bool { return len(s.Documents)+len(s.Tags) == 0 }

// includesSession reports whether a session is in scope.
func (s *scope) includesSession(v fsm.View, x api.Session) bool {
	if s == nil {
		return true
	}
	if s.tasksOnly() || len(s.Documents) > 0 && len(x.Documents) == 0 || !s.matchesNode(v, x.Engine.Node()) {
		return false
	}
	names := document.NamesIn(v)
	return !slices.ContainsFunc(x.Documents, func(key string) bool { return !s.matchesDocument(names, key) })
}

// filterDocument removes engines and tasks that are out of scope, and reports whether anything
// remains.
func (s *scope) filterDocument(v fsm.View, d *api.Document) bool {
	if s == nil {
		return true
	}
	if s.tasksOnly() {
		return false
	}
	d.Engines = inScope(s, d.Engines, func(id peer.EngineID) bool { return s.matchesNode(v, id.Node()) })
	d.Tasks = inScope(s, d.Tasks, func(name string) bool { return s.includesTask(v, v.Task(name)) })
	return s.matchesDocument(document.NamesIn(v), d.Key) && len(d.Engines)+len(d.Tasks) > 0
}

// filterNode removes the documents that are out of scope.
func (s *scope) filterNode(v fsm.View, n api.Node) api.Node {
	if s == nil {
		return n
	}
	names := document.NamesIn(v)
	for i := range n.Engines {
		n.Engines[i].Documents = inScope(s, n.Engines[i].Documents, func(key string) bool { return s.matchesDocument(names, key) })
	}
	return n
}

// inScope returns the rows that are in scope, without changing the slice.
func inScope[R any](s *scope, rows []R, includes func(R) bool) []R {
	if s == nil {
		return rows
	}
	out := make([]R, 0, len(rows))
	for _, r := range rows {
		if includes(r) {
			out = append(out, r)
		}
	}
	return out
}

// checkPermission decides whether a caller with the necessary role may propose a command. The node
// that was asked checks it, and the leader again in its own state, which may lack the latest
// entries of the log. A missing row is no reason to refuse: the state reports it, as when a removal
// is sent twice.
func checkPermission(v fsm.View, who caller, cmd fsm.Command) *api.Problem {
	if c, ok := cmd.(*fsm.SignOut); ok {
		if who.role == fsm.RoleAdmin || who.kind == fsm.ActorToken && who.id == c.ID {
			return nil
		}
		return problem(http.StatusForbidden, api.CodeDenied, "only an admin may sign out browsers that signed in with another token", "use that token, or an admin's")
	}
	if c, ok := cmd.(*fsm.SignOutUser); ok {
		if who.role == fsm.RoleAdmin || who.user != nil && who.user.Name == c.User {
			return nil
		}
		return problem(http.StatusForbidden, api.CodeDenied, "only an admin may sign out somebody else", "use an admin's token")
	}
	s := who.scope
	if s == nil {
		return nil
	}
	task := func(name string) *api.Problem { // does not reveal whether there is one
		if t := v.Task(name); t != nil && !s.includesTask(v, t) {
			return notFound("there is no task %q", truncate(name, 64))
		}
		return nil
	}
	node := func(id peer.ID) *api.Problem {
		if n := v.Node(id); n != nil && !s.includesNode(n.Tags) {
			return outOfScope(s, "node "+n.Name)
		}
		return nil
	}
	switch c := cmd.(type) {
	case *fsm.PutTask:
		if !s.includesTask(v, &c.Task) || c.Task.Action != fsm.ActionReload {
			return outOfScope(s, "the new task")
		}
		if task(c.Task.Name) != nil {
			return outOfScope(s, "the task of that name")
		}
		for _, name := range addedUpstream(v.Task(c.Task.Name), &c.Task) {
			if !s.includesTask(v, v.Task(name)) {
				return notFound("there is no task %q that this one could wait for", truncate(name, 64))
			}
		}
		return nil
	case *fsm.RemoveTask:
		return task(c.Name)
	case *fsm.PauseTask:
		return task(c.Name)
	case *fsm.RequestRun:
		return task(c.Task)
	case *fsm.RequestRunAt:
		return task(c.Task)
	case *fsm.CancelOccurrence:
		if !s.includesTask(v, v.Task(c.Task)) { // including runs of a removed task
			return unknownOccurrence(c.Task)
		}
		return nil
	case *fsm.SetNodeState:
		return node(c.ID)
	case *fsm.DrainNode:
		return node(c.ID)
	case *fsm.SetEngine:
		return node(c.ID.Node())
	case *fsm.MoveSession: // whoever asked for it has checked the session
		for _, engine := range []string{c.From, c.To} {
			name, _, _ := strings.Cut(engine, "/")
			if n := v.FindNode(name); s.tasksOnly() || n != nil && !s.matchesTags(n.Tags...) {
				return outOfScope(s, "node "+name)
			}
		}
		return nil
	case *fsm.PublishFiles:
		for _, change := range v.StagedChanges(c.ID) {
			if !s.includesFile(c.Library, change.Path) {
				return outOfScope(s, c.Library+"/"+truncate(change.Path, 256))
			}
		}
		return nil
	}
	return outOfScope(s, fsm.KindOf(cmd).String())
}

// outOfScope refuses what the scope does not include.
func outOfScope(s *scope, what string) *api.Problem {
	return problem(http.StatusForbidden, api.CodeDenied, fmt.Sprintf("the token is limited to %s, and %s is out of its scope", s, what),
		"use a token with a wider scope")
}

// checkScope refuses a limited token on routes that do not respect its scope. Nor may it wait for
// changes: they would reveal those out of scope.
func (c *call) checkScope() error {
	if c.caller.scope == nil {
		return nil
	}
	if !c.route.scoped {
		return outOfScope(c.caller.scope, c.route.method+" "+c.route.pattern)
	}
	if _, wait, _ := c.parseIndex(); wait > 0 { // malformed ones are refused later
		return outOfScope(c.caller.scope, "to wait for changes")
	}
	return nil
}
