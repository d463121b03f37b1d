// Package safeguard decides, in pure functions, the defaults, refusals, questions and warnings of a change.
//
// A rule for the configuration is a method of Trial, so it holds for a route and for a cluster file alike. The functions beside those are
// for other changes, and for what a state does not show, such as a password. The command and the console show their words, and pass on
// consent. In agent/clustertest, TestSafeguards tries each safeguard, and samerules_test.go compares the two ways.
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

	Before   fsm.View // a stored state
	After    fsm.View // has no files, tokens or certificates; see Try
	Commands []fsm.Command

	Entries   func() []*fsm.CatalogueEntry // the catalog after the change, which a preview lacks
	Documents func() []string              // the keys of all documents
	TLSPort   int                          // the port of this node's door if that has TLS of its own, and otherwise 0

	TakesQuestions bool // the caller has opted in to questions
	IsScoped       bool // the caller must not learn of other objects
	IsFile         bool // the commands come from a cluster file
	IsRestore      bool // that file comes from a snapshot, so its objects are not new, and no one can correct it
}

// Refusal says why a rule forbids the change of an object.
type Refusal struct {
	Section, Name string // where a cluster file has the object
	Text, Next    string
	Actions       *[]api.Action // see api.Problem
	IsConflict    bool          // the change is valid, but something depends on the object
}

func (r *Refusal) Error() string { return r.Text }

// Refusal returns the first reason to forbid the change, or nil.
func (t Trial) Refusal() *Refusal {
	for _, rule := range []func() *Refusal{
		t.uselessGrant, t.usedLibrary, t.endOfReplication, t.usedLocalProvider, t.omittedHTTPS, t.hiddenDefault, t.unfitLibrary,
		t.unreadableByOldNodes,
	} {
		if refusal := rule(); refusal != nil {
			return refusal
		}
	}
	return nil
}

// Verdict holds what a caller has to know or accept about a change that is allowed.
type Verdict struct {
	Cautions     []api.Caution
	Widenings    []api.Widening
	EngineChecks []api.EngineCheck // what the nodes have found when they tried new engine URLs
	Files        []api.SoleFiles   // those that the change takes out of the cluster
	TakesAccess  bool              // see UnreachedNodes
}

// Add adds the cautions that v does not have yet.
func (v *Verdict) Add(all ...api.Caution) {
	for _, c := range all {
		if !slices.Contains(v.Cautions, c) {
			v.Cautions = append(v.Cautions, c)
		}
	}
}

// Verdict returns the questions, the warnings and the widenings that follow from the change alone.
func (t Trial) Verdict() (out Verdict) {
	for _, cmd := range t.Commands {
		out.Add(t.cautionsOf(cmd)...)
	}
	out.TakesAccess = slices.ContainsFunc(t.Commands, Revokes)
	if t.StandsAlone() {
		return out
	}

	for _, old := range t.Before.Applications() {
		if kept := t.After.Application(old.Name); kept != nil {
			out.Add(t.endOfHTTPS(old, kept)...)
		} else {
			out.Add(t.removal(old.Name)...)
		}
	}

	opened, missed := t.newBypasses()
	out.Add(slices.Concat(t.firstGrants(), t.newRoots(), t.unreachableSignIns(), t.publicApps(), t.providerSwitch(), t.unknownSignInHost(),
		t.staleSignInHost(), t.uselessRules(), missed, t.inheritedAccess(), t.servedLibraries())...)
	out.Widenings = slices.DeleteFunc(append(grant.Widened(t.Before, t.After), opened...), t.givesRole)
	out.TakesAccess = out.TakesAccess || t.takesAccess()
	return out
}

// cautionsOf returns the cautions about the object that a command stores.
func (t Trial) cautionsOf(cmd fsm.Command) []api.Caution {
	switch cmd := cmd.(type) {
	case *fsm.PutProvider:
		return t.allowedUsers(&cmd.Provider)
	case *fsm.PutUser:
		return Lists(t.Locale, cmd.User.Groups, orZero(t.Before.User(cmd.User.Name)).Groups)
	case *fsm.PutGrant:
		return Lists(t.Locale, cmd.Grant.To, orZero(t.Before.Grant(cmd.Grant.Name)).To)
	case *fsm.PutLibrary:
		return t.writableLibrary(cmd)
	case *fsm.PutOneWriterLibrary:
		return t.writableLibrary(&cmd.Library)
	case *fsm.PutExpiringLibrary:
		return t.writableLibrary(&cmd.Library)
	case *fsm.PutTask:
		return append(t.missingProgram(&cmd.Task), t.taskOutput(&cmd.Task, nil)...)
	case *fsm.PutWritingTask:
		return append(t.missingProgram(&cmd.Task), t.taskOutput(&cmd.Task, cmd.Writes)...)
	case *fsm.PutCatalogueEntry:
		return t.uselessEntry(cmd.Entry.Document)
	}
	return nil
}

// commandsOf returns the commands of a trial that have the type C.
func commandsOf[C fsm.Command](t Trial) (out []C) {
	for _, cmd := range t.Commands {
		if own, ok := cmd.(C); ok {
			out = append(out, own)
		}
	}
	return out
}

func orZero[Row any](row *Row) *Row {
	if row == nil {
		return new(Row)
	}
	return row
}

// Warning returns a caution that stops no one.
func Warning(text string) []api.Caution { return []api.Caution{{Kind: api.KindWarning, Text: text}} }

// question returns a caution that stops a person, but not a script.
func question(text string) []api.Caution {
	return []api.Caution{{Kind: api.CodeNeedsConsent, Text: text, Ask: api.AskPerson}}
}

// lockout returns a caution that stops a script too.
func lockout(text string) []api.Caution {
	return []api.Caution{{Kind: api.CodeNeedsConsent, Text: text, Ask: api.AskAlways}}
}
