package rest

import (
	"errors"
	"maps"
	"net/http"
	"slices"

	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// A Check is a rule for changes of the configuration that has to query nodes or this machine, and so cannot be part of package safeguard.
// It refuses the change with an error, or adds to the verdict.
type Check func(*Call, safeguard.Trial, *safeguard.Verdict) error

// Trial returns the comparison of a stored state with the preview or the draft that some commands leave.
func (c *Call) Trial(before, after fsm.View, commands ...fsm.Command) safeguard.Trial {
	return safeguard.Trial{
		Locale: c.Locale(), Before: before, After: after, Commands: commands, Entries: before.Catalogue, TLSPort: c.s.cfg.TLSPort,
		Documents:      func() []string { return c.s.cfg.Documents(c, before) },
		TakesQuestions: !c.Accepts(api.CodeNeedsConsent), IsScoped: c.Caller.Scope != nil,
	}
}

// Judge applies all rules to a change of the configuration, whether a route or a cluster file has built its commands. If the error concerns
// one object, it wraps the *safeguard.Refusal beside the problem.
func (c *Call) Judge(t safeguard.Trial) (safeguard.Verdict, error) {
	if refusal := t.Refusal(); refusal != nil {
		return safeguard.Verdict{}, errors.Join(refusalProblem(refusal), refusal)
	}

	verdict := t.Verdict()
	if t.StandsAlone() {
		return verdict, nil
	}
	for _, check := range c.s.cfg.Checks {
		if err := check(c, t, &verdict); err != nil {
			return verdict, err
		}
	}
	return verdict, nil
}

// refusalProblem returns the problem for a change that a rule forbids.
func refusalProblem(r *safeguard.Refusal) *api.Problem {
	p := Invalid(r.Text, r.Next)
	if r.IsConflict {
		p = NewProblem(http.StatusConflict, api.CodeConflict, r.Text, r.Next)
	}
	p.Actions = r.Actions
	return p
}

// judgeCommand completes and judges the command of a route, and notes the verdict. It returns the command that has to precede it, or nil.
func (c *Call) judgeCommand(cmd fsm.Command) (closing fsm.Command, err error) {
	if !safeguard.Judges(cmd) {
		return nil, nil
	}

	// Only what can change access is worth the round trip to a quorum.
	before := c.s.cfg.Backend.View()
	if safeguard.ConcernsAccess(cmd) {
		if before, err = c.Read(); err != nil {
			return nil, err
		}
	}
	after, rejection := safeguard.Try(before, cmd)
	if rejection != nil {
		return nil, nil //nolint:nilerr // the state machine will reject and audit it, or return the result of a repeated request
	}

	trial, closing := c.Trial(before, after, cmd).Completed()
	verdict, err := c.Judge(trial)
	c.verdict.Add(verdict.Cautions...)
	c.verdict.EngineChecks, c.verdict.TakesAccess = verdict.EngineChecks, verdict.TakesAccess

	named := namedSettings(before, cmd)
	for _, w := range verdict.Widenings {
		w.Named = w.Named || slices.Contains(named, w.Setting)
		c.verdict.Widenings = append(c.verdict.Widenings, w)
	}
	return closing, err
}

// EngineChecks returns what the nodes have found when they tried the engine URLs of the proposed command.
func (c *Call) EngineChecks() []api.EngineCheck { return c.verdict.EngineChecks }

// namedSettings returns the settings that a command changes on purpose.
func namedSettings(before fsm.View, cmd fsm.Command) []string {
	keysOf := func(pairs []fsm.Pair) []string { return slices.Collect(maps.Keys(MapOf(pairs))) }
	switch cmd := cmd.(type) {
	case *fsm.SetSetting:
		return []string{cmd.Key}
	case *fsm.UnsetSetting:
		return []string{cmd.Key}
	case *fsm.ImportSettings:
		return keysOf(cmd.Pairs)
	case *fsm.PutApplication:
		if cmd.If == 0 || cmd.If == fsm.Absent {
			return keysOf(cmd.Application.Settings)
		}
		// The caller has read this version of the application, so it omits stored settings on purpose.
		return keysOf(slices.Concat(cmd.Application.Settings, before.Application(cmd.Application.Name).Settings))
	}
	return nil
}

// wideningKinds lists the commands that can widen access. The OpenAPI document uses it.
var wideningKinds = []fsm.Kind{
	fsm.KindSetSetting, fsm.KindUnsetSetting, fsm.KindImportSettings, fsm.KindPutApplication, fsm.KindRemoveApplication,
	fsm.KindPutGrant, fsm.KindRemoveGrant, fsm.KindPutRule, fsm.KindRemoveRule, fsm.KindRemoveUser, fsm.KindUpdateNode,
	fsm.KindCommitTransaction,
}
