// Package safeguard decides, in pure functions, which consequences of a change need a question or a warning.
//
// Only the API's handlers and the planner of cluster files call it. The command and the console show its words, and pass on consent.
// TestSafeguards in agent/clustertest tries each safeguard through the API.
package safeguard

import (
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// Trial compares the stored configuration with the one that a change would leave.
type Trial struct {
	locale.Locale // the caller's language, and the time
	Before, After fsm.View
	Entries       func() []*fsm.CatalogueEntry // the catalog after the change, which a preview lacks
	TLSPort       int                          // the port of this node's door if that has TLS of its own, and otherwise 0
}

// Compares reports whether a trial depends on a setting.
func Compares(key string) bool {
	return grant.Restricts(key) || key == string(fsm.SignInURL) || key == string(fsm.APIHost)
}

// Cautions returns the questions and warnings that follow from the two states alone.
func (t Trial) Cautions() (out []api.Caution) {
	for _, old := range t.Before.Applications() {
		if kept := t.After.Application(old.Name); kept != nil {
			out = slices.Concat(out, t.endOfHTTPS(old, kept), t.newRoots(old, kept))
		} else {
			out = append(out, t.removal(old.Name)...)
		}
	}

	_, bypasses := t.newBypasses()
	return slices.Concat(out, t.providerSwitch(), t.unknownSignInHost(), t.staleSignInHost(), t.uselessRules(), bypasses,
		t.InheritedAccess())
}

// Widenings lists the ways in which the change may admit requests that are refused now; see grant.Widened.
func (t Trial) Widenings() []api.Widening {
	bypasses, _ := t.newBypasses()
	return append(grant.Widened(t.Before, t.After), bypasses...)
}

func warning(text string) []api.Caution { return []api.Caution{{Text: text}} }

// question returns a caution that stops a person, but not a script.
func question(text string) []api.Caution { return []api.Caution{{Text: text, Ask: api.AskPerson}} }

// lockout returns a caution that stops a script too.
func lockout(text string) []api.Caution { return []api.Caution{{Text: text, Ask: api.AskAlways}} }
