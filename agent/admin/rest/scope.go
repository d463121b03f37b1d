package rest

import (
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Scope is the part of the cluster that a token is limited to. A nil scope is unlimited. Anything that this table does not list is
// out of scope:
//
//	token limited by:   documents only            tags only                     both
//	task and its runs   its document matches      its tag is listed             both conditions
//	session             all its documents match   its node has a listed tag     both conditions
//	document            its key matches           such a node has loaded it,    both conditions
//	                                              or such a task reloads it
//	node                never                     it has a listed tag           it has a listed tag
//	file                LIBRARY/PATH matches      never                         never
//	app                 all its files match       never                         never
//
// An app's secrets, and the task that runs its script, are also in scope if the app is.
//
// So a token limited only by documents cannot access nodes, which also serve other documents. A token limited by tags cannot access
// tasks that may run on any node.
//
// If the token also lists task names, a task must match one of them too. If it lists only task names, it can access nothing but
// those tasks. It may run a task that does not reload a document, but not create one, because it must not choose what such a task
// does.
//
// If document names are case-insensitive, sessions and loaded documents are matched by their normalized keys. The document of a
// reload task must still match exactly as written. The engine receives that spelling, and a case-sensitive engine might otherwise
// open a document outside the scope.
//
// Documents are given as patterns, as in rules. If an engine belongs to an application, its documents are named
// APPLICATION:DOCUMENT, such as grafana:sales. This includes the documents of tasks; a task without an engine belongs to the
// default application.
//
// Only routes marked WithScope accept a scoped token at all.
type Scope fsm.Token

// scopeOf returns the scope to which a token is limited, or nil for an unlimited token.
func scopeOf(t *fsm.Token) *Scope {
	if !t.Scoped() {
		return nil
	}
	return (*Scope)(t)
}

// String describes the scope in messages.
func (s *Scope) String() string {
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

// matchesDocument reports whether a document name matches the scope's patterns, after names has normalized both. A name with a ".."
// element never matches, because an engine might treat it as a path and open another document.
func (s *Scope) matchesDocument(names document.Names, name string) bool {
	if s == nil || len(s.Documents) == 0 {
		return true
	}
	// Split at colons too, so that ".." is also found after an application name or a drive letter.
	parts := strings.FieldsFunc(name, func(r rune) bool { return r == '/' || r == '\\' || r == ':' })
	key := names.Key(name)
	return !slices.Contains(parts, "..") && slices.ContainsFunc(s.Documents, func(p string) bool {
		return glob.Matches(names.Key(p), key)
	})
}

// matchesTags reports whether one of the tags is in the scope. It is true if the scope lists no tags.
func (s *Scope) matchesTags(tags ...string) bool {
	return s == nil || len(s.Tags) == 0 || slices.ContainsFunc(tags, func(t string) bool { return slices.Contains(s.Tags, t) })
}

// MatchesNode reports whether the scope's tags allow access to the sessions and documents on a node.
func (s *Scope) MatchesNode(v fsm.View, id peer.ID) bool {
	if s == nil || len(s.Tags) == 0 {
		return true
	}
	n := v.Node(id)
	return n != nil && s.matchesTags(n.Tags...)
}

// IncludesNode reports whether a node with these tags is in scope.
func (s *Scope) IncludesNode(tags []string) bool {
	return s == nil || len(s.Tags) > 0 && s.matchesTags(tags...)
}

// IncludesTask reports whether a task is in scope. A removed (nil) task is visible only to unlimited tokens.
func (s *Scope) IncludesTask(v fsm.View, t *fsm.Task) bool {
	switch {
	case s == nil:
		return true
	case t != nil && v.RefreshedApp(t.Name) != "" && s.IncludesApp(v.RefreshedApp(t.Name)):
		return true
		// A token that is limited to documents covers only reloads, because other tasks have no document.
	case t == nil, len(s.Documents) > 0 && t.Action != fsm.ActionReload:
		return false
	case len(s.Tasks) > 0 && !slices.ContainsFunc(s.Tasks, func(p string) bool { return glob.Matches(p, t.Name) }):
		return false
	}
	key := fsm.OwnerOf(v.Applications(), t.Engine).DocumentKey(t.Document)
	return s.matchesDocument(document.Names{}, key) && s.matchesTags(t.Tag)
}

// tasksOnly reports whether the token is limited by task names only.
func (s *Scope) tasksOnly() bool { return len(s.Documents)+len(s.Tags) == 0 }

// IncludesSession reports whether a session is in scope.
func (s *Scope) IncludesSession(v fsm.View, x api.Session) bool {
	if s == nil {
		return true
	}
	// If the token is limited to documents, exclude a session without any. It would pass the check below, although no pattern
	// matches it.
	if s.tasksOnly() || len(s.Documents) > 0 && len(x.Documents) == 0 || !s.MatchesNode(v, x.Engine.Node()) {
		return false
	}
	names := document.NamesIn(v)
	return !slices.ContainsFunc(x.Documents, func(key string) bool { return !s.matchesDocument(names, key) })
}

// FilterDocument removes engines and tasks that are out of scope, and reports whether anything
// remains.
func (s *Scope) FilterDocument(v fsm.View, d *api.Document) bool {
	if s == nil {
		return true
	}
	if s.tasksOnly() {
		return false
	}
	d.Engines = InScope(s, d.Engines, func(id peer.EngineID) bool { return s.MatchesNode(v, id.Node()) })
	d.Tasks = InScope(s, d.Tasks, func(name string) bool { return s.IncludesTask(v, v.Task(name)) })
	// A document that engines only list is on no particular node, so it stays visible unless the token is limited to node tags.
	listed := d.Title != "" && len(s.Tags) == 0
	return s.IncludesDocument(v, d.Key) && (len(d.Engines)+len(d.Tasks) > 0 || listed)
}

// IncludesDocument reports whether a document's name is in scope.
func (s *Scope) IncludesDocument(v fsm.View, key string) bool {
	return s == nil || !s.tasksOnly() && s.matchesDocument(document.NamesIn(v), key)
}

// FilterNode removes the documents that are out of scope.
func (s *Scope) FilterNode(v fsm.View, n api.Node) api.Node {
	if s == nil {
		return n
	}
	names := document.NamesIn(v)
	for i := range n.Engines {
		n.Engines[i].Documents = InScope(s, n.Engines[i].Documents, func(key string) bool { return s.matchesDocument(names, key) })
	}
	return n
}

// InScope returns the rows that are in scope, without changing the slice.
func InScope[R any](s *Scope, rows []R, includes func(R) bool) []R {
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

// Uses reports whether the caller has authenticated with an API token of that ID.
func (who Caller) Uses(token string) bool { return who.Kind == fsm.ActorToken && who.ID == token }

// checkPermission decides whether a caller who has the required role may propose a command. The receiving node runs this check, and
// the leader repeats it against its own state, which may lack the latest log entries. A missing row is not rejected here, because
// the state machine reports it, for example when a removal is sent twice.
func checkPermission(v fsm.View, who Caller, cmd fsm.Command) *api.Problem {
	if c, ok := cmd.(*fsm.SignOut); ok {
		if who.Role == fsm.RoleAdmin || who.Uses(c.ID) {
			return nil
		}
		return NewProblem(http.StatusForbidden, api.CodeDenied, "only an admin may sign out browsers that signed in with another token",
			"use that token, or an admin token")
	}
	if c, ok := cmd.(*fsm.SignOutUser); ok {
		if who.Role == fsm.RoleAdmin || who.Kind == fsm.ActorUser && who.Name == c.User {
			return nil
		}
		return NewProblem(http.StatusForbidden, api.CodeDenied, "only an admin may sign out another user", "use an admin token")
	}

	_, controls := controlledTask(cmd)
	if who.Role == fsm.RoleAuthor && controls && !controlsOwnTask(v, who, cmd) {
		return NewProblem(http.StatusForbidden, api.CodeDenied, "an author can control only the tasks that run the scripts of their apps",
			"usher app show names an app's task; other tasks need the role "+string(fsm.KindOf(cmd).Role()))
	}

	s := who.Scope
	if s == nil {
		return nil
	}

	// A task outside the scope is reported as not found, so that its existence is not revealed.
	task := func(name string) *api.Problem {
		if t := v.Task(name); t != nil && !s.IncludesTask(v, t) {
			return NotFound("there is no task %q", excerpt.Of(name, 64))
		}
		return nil
	}
	node := func(id peer.ID) *api.Problem {
		if n := v.Node(id); n != nil && !s.IncludesNode(n.Tags) {
			return OutOfScope(s, "node "+n.Name)
		}
		return nil
	}

	switch c := cmd.(type) {
	case *fsm.PutTask:
		if !s.IncludesTask(v, &c.Task) || c.Task.Action != fsm.ActionReload {
			return OutOfScope(s, "the new task")
		}
		if task(c.Task.Name) != nil {
			return OutOfScope(s, "the existing task with that name")
		}
		for _, name := range addedUpstream(v.Task(c.Task.Name), &c.Task) {
			if !s.IncludesTask(v, v.Task(name)) {
				return NotFound("there is no task %q that this one could wait for", excerpt.Of(name, 64))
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
		if !s.IncludesTask(v, v.Task(c.Task)) { // This also rejects the runs of a removed task.
			return UnknownOccurrence(c.Task)
		}
		return nil
	case *fsm.SetNodeState:
		return node(c.ID)
	case *fsm.DrainNode:
		return node(c.ID)
	case *fsm.DrainForRestart:
		return node(c.ID)
	case *fsm.SetEngine:
		return node(c.ID.Node())
	case *fsm.MoveSession: // The handler has already checked that the session is in scope.
		for _, engine := range []string{c.From, c.To} {
			name, _, _ := strings.Cut(engine, "/")
			if n := v.FindNode(name); s.tasksOnly() || n != nil && !s.matchesTags(n.Tags...) {
				return OutOfScope(s, "node "+name)
			}
		}
		return nil
	case *fsm.SetAppSecret:
		if !s.IncludesApp(c.App) {
			return OutOfScope(s, "app "+excerpt.Of(c.App, 64))
		}
		return nil
	case *fsm.RemoveAppGrants:
		if !s.IncludesApp(c.App) {
			return OutOfScope(s, "app "+excerpt.Of(c.App, 64))
		}
		return nil
	case *fsm.CloseSession: // The handler has already checked that the session is in scope.
		return nil
	case *fsm.PublishFiles:
		return checkFiles(s, c.Library, v.StagedChanges(c.ID))
	case *fsm.PublishApps:
		if i := slices.IndexFunc(c.Refreshes, func(r fsm.Refresh) bool { return !s.IncludesApp(r.App) }); i >= 0 {
			return OutOfScope(s, "app "+excerpt.Of(c.Refreshes[i].App, 64))
		}
		return checkFiles(s, api.AppsLibrary, v.StagedChanges(c.ID))
	}
	return OutOfScope(s, fsm.KindOf(cmd).String())
}

// controlledTask returns the task that a command runs, cancels, pauses or resumes. ok is false for other commands.
func controlledTask(cmd fsm.Command) (name string, ok bool) {
	switch c := cmd.(type) {
	case *fsm.RequestRun:
		return c.Task, true
	case *fsm.RequestRunAt:
		return c.Task, true
	case *fsm.CancelOccurrence:
		return c.Task, true
	case *fsm.PauseTask:
		return c.Name, true
	}
	return "", false
}

// controlsOwnTask reports whether an author's command controls the script of one of their apps, for which they need no other role.
func controlsOwnTask(v fsm.View, who Caller, cmd fsm.Command) bool {
	task, _ := controlledTask(cmd)
	app := v.RefreshedApp(task)
	return who.Role == fsm.RoleAuthor && app != "" && who.Scope.IncludesApp(app)
}

// setsAppSecret reports whether a command is an author's change to a secret of an app, which they could also read by deploying code.
// checkPermission limits that to their apps.
func setsAppSecret(who Caller, cmd fsm.Command) bool {
	return who.Role == fsm.RoleAuthor && fsm.KindOf(cmd) == fsm.KindSetAppSecret
}

// checkFiles returns a problem if one of the changes to a library is out of scope. A token that may delete a file may also keep its
// directory.
func checkFiles(s *Scope, library string, changes []fsm.FileChange) *api.Problem {
	keeps := map[string]bool{}
	for _, change := range changes {
		if change.Deleted {
			keeps[fsm.FoldPath(folder.DirEntryOf(path.Dir(change.Path)))] = true
		}
	}
	for _, change := range changes {
		isKept := !change.Deleted && keeps[fsm.FoldPath(change.Path)]
		if !s.IncludesFile(library, change.Path) && !isKept {
			return OutOfScope(s, library+"/"+excerpt.Of(change.Path, 256))
		}
	}
	return nil
}

// OutOfScope returns the problem for an object or action outside the token's scope.
func OutOfScope(s *Scope, what string) *api.Problem {
	return NewProblem(http.StatusForbidden, api.CodeDenied, fmt.Sprintf("the token is limited to %s, and %s is out of its scope", s, what),
		"use a token with a wider scope")
}

// checkScope rejects a scoped token on routes that do not respect scopes. It also rejects waiting for changes, which would reveal
// changes outside the scope.
func (c *Call) checkScope() error {
	if c.Caller.Scope == nil {
		return nil
	}
	if !c.Route.Scoped {
		return OutOfScope(c.Caller.Scope, c.Route.Method+" "+c.Route.Pattern)
	}
	if _, wait, _ := c.parseIndex(); wait > 0 { // Ignore the error, because malformed parameters are rejected later.
		return OutOfScope(c.Caller.Scope, "waiting for changes")
	}
	return nil
}

func matchesAny(patterns []string, text string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool { return glob.Matches(p, text) })
}

// IncludesFile reports whether a file is in scope. The token's document patterns are matched against LIBRARY/PATH.
func (s *Scope) IncludesFile(library, path string) bool {
	app, _, _ := strings.Cut(path, "/")
	switch {
	case s == nil:
		return true
	case library == api.AppDataLibrary && s.Role.Includes(fsm.RoleAuthor) && s.IncludesApp(app):
		return true // An app's author can download, restore and remove its data.
	case library == api.AppsLibrary:
		path = strings.TrimPrefix(path, api.KeptOutputs) // What is kept of an app belongs to it.
	}
	return len(s.Tags)+len(s.Tasks) == 0 && matchesAny(s.Documents, library+"/"+path)
}

// IncludesApp reports whether an app is in scope. That depends on its files, because a token that can replace them can also make the
// app reveal anything.
func (s *Scope) IncludesApp(name string) bool {
	return s.IncludesFile(api.AppsLibrary, name+"/") && s.IncludesFile(api.AppsLibrary, name+"/*")
}

// addedUpstream returns the tasks that the new or changed triggers of t refer to. old is the previous version of t, or nil. A
// scoped token may keep an existing trigger on a task outside its scope, but may not add or change one.
func addedUpstream(old, t *fsm.Task) []string {
	var out []string
	for _, g := range t.Triggers {
		if old == nil || !slices.ContainsFunc(old.Triggers, func(was fsm.Trigger) bool { return was.String() == g.String() }) {
			out = append(out, g.Tasks...)
		}
	}
	return out
}

// UnknownOccurrence returns the problem for an occurrence that does not exist.
func UnknownOccurrence(task string) *api.Problem {
	return NotFound("task %s has no occurrence due at that time", excerpt.Of(task, 64))
}
