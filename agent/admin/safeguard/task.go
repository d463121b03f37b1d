package safeguard

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// EffectOnPeople says how the program task of a name with these write patterns affects other changes in writable libraries.
func EffectOnPeople(l locale.Locale, task string, writes []string, libraries []*fsm.Library) []api.Caution {
	advice := l.T("to avoid that, use --writes direct, or declare files in a library that is not writable")
	for _, library := range libraries {
		switch {
		case library.Mode != fsm.ModeFolder:
		case len(writes) == 0:
			return warning(l.T("while task %s runs, its node holds back people's changes in writable libraries, and those can fail the run; %s",
				task, advice))
		case slices.ContainsFunc(writes, func(w string) bool { return strings.HasPrefix(w, library.Name+"/") }):
			return warning(l.T("a failed run of task %s also undoes what people on its node have changed in the declared files of library %s; %s",
				task, library.Name, advice))
		}
	}
	return nil
}
