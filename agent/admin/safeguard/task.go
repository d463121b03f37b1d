package safeguard

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// missingProgram warns if a task gets a program that no node offers. It does not refuse, because the nodes may be set up later.
func (t Trial) missingProgram(task *fsm.Task) []api.Caution {
	isNew := task.Action == fsm.ActionExec && orZero(t.Before.Task(task.Name)).Program != task.Program
	offers := func(n *fsm.Node) bool { return slices.Contains(n.Programs, task.Program) }
	if !isNew || t.IsRestore || slices.ContainsFunc(t.After.Nodes(), offers) {
		return nil
	}
	return Warning(t.T("no node offers the program %s, so task %s cannot run yet; on each node that may run it, add "+
		"programs: [%[1]s=/PATH] to usher.yaml, and run usher node reload", task.Program, task.Name))
}

// taskOutput warns about a program or a task with write patterns, if these are new.
func (t Trial) taskOutput(task *fsm.Task, writes []string) []api.Caution {
	old := t.Before.Task(task.Name)
	isKnown := old != nil && old.Action == task.Action && slices.Equal(orZero(t.Before.TaskFiles(task.Name)).Writes, writes)
	mayWrite := task.Action == fsm.ActionExec || len(writes) > 0
	if isKnown || !mayWrite || t.IsScoped { // The warning can name a library.
		return nil
	}
	return effectOnPeople(t.Locale, task.Name, writes, t.After.WritableLibraries())
}

// effectOnPeople says what writable libraries mean for a task with these write patterns. If it has none, it must be a program.
func effectOnPeople(l locale.Locale, task string, writes []string, libraries []*fsm.Library) []api.Caution {
	for _, library := range libraries {
		switch {
		case library.Mode != fsm.ModeFolder:
		case len(writes) == 0:
			return Warning(l.T("task %s has no --writes, so it shares one node with other programs, and waits for that node after a crash; "+
				"to avoid that, use --writes none, or give it its own nodes with --tag", task))
		case slices.ContainsFunc(writes, func(w string) bool { return strings.HasPrefix(w, library.Name+"/") }):
			return Warning(l.T("library %s is writable, so other nodes can see a part of what task %s writes there, and nothing is taken back "+
				"if it fails; to avoid that, declare files in a library that is not writable", library.Name, task))
		}
	}
	return nil
}

// writableLibrary is effectOnPeople for the first task that is affected if a library gets another mode.
func (t Trial) writableLibrary(put *fsm.PutLibrary) []api.Caution {
	// Only a restore gets this far with such apps.
	if names := t.unreplicatedApps(put.Name); len(names) > 0 {
		return lockout(t.lostSaves(put.Name, names))
	}
	if was := t.Before.Library(put.Name); was != nil && was.Mode == put.Mode || t.IsScoped {
		return nil
	}

	isFirst := len(t.Before.WritableLibraries()) == 0
	for _, task := range t.After.Tasks() {
		writes := orZero(t.After.TaskFiles(task.Name)).Writes
		joinsGroup := isFirst && t.After.IsDirect(task.Name)
		if len(writes) == 0 && !joinsGroup {
			continue
		}
		if cautions := effectOnPeople(t.Locale, task.Name, writes, []*fsm.Library{{Name: put.Name, Mode: put.Mode}}); cautions != nil {
			return cautions
		}
	}
	return nil
}
