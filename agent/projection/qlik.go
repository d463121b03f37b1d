package projection

import (
	"strings"

	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/presets"
	"github.com/ushercluster/usher/fsm"
)

const noticeSenseScope = "sessions of Qlik Sense"

func isSense(v fsm.View) bool {
	return presets.IsSense(fsm.EngineDriver.In(v), fsm.DoorDocumentPatterns.In(v)...)
}

// senseWarning returns a warning for the first application that gives each Qlik Sense app its own session.
func senseWarning(v fsm.View) []Warning {
	for _, own := range appViews(v) {
		if isSense(own.View) && door.Scope(fsm.SessionScope.In(own.View)) == door.ScopeDocument {
			return []Warning{{
				noticeSenseScope, "each Qlik Sense app takes one of its user's five sessions, and older tabs cannot reconnect",
				"set session.scope" + own.of + " to browser, and let the load-balancing hook place the apps",
			}}
		}
	}
	return nil
}

// startsQlikTask reports whether the document of a reload task is really the name or ID of a task in Qlik. v must be the view of the
// application that owns the task's engine.
func startsQlikTask(v fsm.View, t *fsm.Task) bool {
	return fsm.EngineDriver.In(v) == engine.DriverQlikView || isSense(v) && strings.HasPrefix(t.Document, "task:")
}
