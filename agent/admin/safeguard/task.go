package safeguard

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// EffectOnPeople says what writable libraries mean for a task with these write patterns. If it has none, it must be a program.
func EffectOnPeople(l locale.Locale, task string, writes []string, libraries []*fsm.Library) []api.Caution {
	for _, library := range libraries {
		switch {
		case library.Mode != fsm.ModeFolder:
		case len(writes) == 0:
			return warning(l.T("task %s has no --writes, so it shares one node with other programs, and waits for that node after a crash; "+
				"to avoid that, use --writes none, or give it its own nodes with --tag", task))
		case slices.ContainsFunc(writes, func(w string) bool { return strings.HasPrefix(w, library.Name+"/") }):
			return warning(l.T("library %s is writable, so other nodes can see a part of what task %s writes there, and nothing is taken back "+
				"if it fails; to avoid that, declare files in a library that is not writable", library.Name, task))
		}
	}
	return nil
}

// MakeWritable is EffectOnPeople for the first task that is affected if a library gets a mode.
func MakeWritable(l locale.Locale, v fsm.View, name, mode string) []api.Caution {
	if was := v.Library(name); was != nil && was.Mode == mode {
		return nil
	}

	isFirst := len(v.WritableLibraries()) == 0
	for _, task := range v.Tasks() {
		writes := cmp.Or(v.TaskFiles(task.Name), &fsm.TaskFiles{}).Writes
		joinsGroup := isFirst && v.IsDirect(task.Name)
		if len(writes) == 0 && !joinsGroup {
			continue
		}
		if cautions := EffectOnPeople(l, task.Name, writes, []*fsm.Library{{Name: name, Mode: mode}}); cautions != nil {
			return cautions
		}
	}
	return nil
}
