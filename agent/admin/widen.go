package admin

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/fsm"
)

// accessKinds lists the commands that guardAccess checks. The OpenAPI document uses it.
var accessKinds = []fsm.Kind{
	fsm.KindSetSetting, fsm.KindUnsetSetting, fsm.KindImportSettings, fsm.KindPutApplication, fsm.KindRemoveApplication,
	fsm.KindPutGrant, fsm.KindRemoveGrant, fsm.KindPutRule, fsm.KindRemoveRule, fsm.KindRemoveUser,
}

// accessChange returns the settings and the application that a command names. ok is false if it cannot widen access.
func accessChange(cmd fsm.Command) (settings []string, application string, ok bool) {
	switch cmd := cmd.(type) {
	case *fsm.SetSetting:
		return []string{cmd.Key}, "", grant.Restricts(cmd.Key)
	case *fsm.UnsetSetting:
		return []string{cmd.Key}, "", grant.Restricts(cmd.Key)
	case *fsm.ImportSettings:
		return keysOfPairs(cmd.Pairs), "", cmd.Reset || slices.ContainsFunc(keysOfPairs(cmd.Pairs), grant.Restricts)
	case *fsm.PutApplication:
		return keysOfPairs(cmd.Application.Settings), cmd.Application.Name, true
	case *fsm.RemoveApplication:
		return nil, cmd.Name, true
	case *fsm.PutGrant, *fsm.RemoveGrant, *fsm.PutRule, *fsm.RemoveRule, *fsm.RemoveUser:
		return nil, "", true
	}
	return nil, "", false
}

func keysOfPairs(pairs []fsm.Pair) []string { return slices.Collect(maps.Keys(mapOf(pairs))) }

// guardAccess runs before a command is proposed. It closes the protected engines that an application is about to lose, and
// returns a problem if the command would still widen access without the caller's consent: see api.HeaderWiden.
func (c *call) guardAccess(cmd fsm.Command) error {
	named, application, ok := accessChange(cmd)
	if !ok {
		return nil
	}
	consent := c.r.Header.Get(api.HeaderWiden)
	if consent != "" && consent != api.WidenAllow && consent != api.WidenNever {
		return malformed(api.HeaderWiden+" is malformed", "use "+api.WidenAllow+" or "+api.WidenNever)
	}
	before, err := c.read()
	if err != nil {
		return err
	}
	after, rejection := before.Preview(cmd)
	if rejection != nil {
		return nil //nolint:nilerr // the state machine will reject and audit it, or return the result of a repeated request
	}
	if put, ok := cmd.(*fsm.PutApplication); ok && put.If != 0 && put.If != fsm.Absent {
		// The caller has read this version of the application, so it omits settings on purpose.
		named = append(named, keysOfPairs(before.Application(application).Settings)...)
	}
	var closing fsm.Command
	if patterns := grant.PatternsToClose(before, after, application); len(patterns) > 0 {
		patterns = append(patterns, before.List(fsm.SettingClosed)...)
		slices.Sort(patterns)
		set := &fsm.SetSetting{Key: fsm.SettingClosed, Value: strings.Join(slices.Compact(patterns), ","), If: fsm.Absent}
		if row := before.SettingRow(fsm.SettingClosed); row != nil {
			set.If = fsm.Match(row.Modified)
		}
		// During an upgrade the cluster may not know the setting yet. The caller must then consent to the wider access instead.
		if closed, err := before.Preview(set, cmd); err == nil {
			after, closing = closed, set
		}
	}
	if err := refuseWidening(grant.Widened(before, after), named, consent); err != nil || closing == nil {
		return err
	}
	// Close the engines first, so that they are never exposed. This has no effect while the application still has the same
	// patterns.
	_, err = c.awaitApplied(c.s.cfg.Backend.Apply(c.contextWithCredential(), fsm.Proposal{Known: before.Revision(), Actor: c.caller.actor(c.self()), Command: closing}))
	return err
}

// refuseWidening returns nil if the caller has consented to all widenings. named are the settings that the request names.
func refuseWidening(all []api.Widening, named []string, consent string) error {
	const limit = 20 // clients limit the size of a problem
	var sideEffects, purposes []api.Widening
	for _, w := range all {
		if w.Named = w.Named || slices.Contains(named, w.Setting); w.Named {
			purposes = append(purposes, w)
		} else {
			sideEffects = append(sideEffects, w)
		}
	}
	if len(all) == 0 || consent == api.WidenAllow || consent == "" && len(sideEffects) == 0 {
		return nil
	}
	shown := slices.Concat(sideEffects, purposes)[:min(len(all), limit)]
	texts := make([]string, len(shown))
	for i, w := range shown {
		texts[i] = w.Text
	}
	p := problem(http.StatusConflict, api.CodeWidensAccess, "this change widens access: "+strings.Join(texts, "; "),
		"nothing was changed; if you want this, repeat the request with the header "+api.HeaderWiden+": "+api.WidenAllow)
	p.Widens = &shown
	return p
}
