package safeguard

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/fsm"
)

// This file prepares the trial of a single command, and adds its defaults.

// Judges reports whether a command changes the configuration.
func Judges(cmd fsm.Command) bool {
	_, isImport := cmd.(*fsm.ImportSettings)
	return isImport || fsm.InTransaction(cmd)
}

// ConcernsAccess reports whether a command can decide who gets in, or whether files are kept. Its trial needs the newest state.
func ConcernsAccess(cmd fsm.Command) bool {
	matters := func(key string) bool {
		return grant.Restricts(key) || key == string(fsm.SignInURL) || key == string(fsm.APIHost)
	}

	switch cmd := cmd.(type) {
	case *fsm.SetSetting:
		return matters(cmd.Key)
	case *fsm.UnsetSetting:
		return matters(cmd.Key)
	case *fsm.ImportSettings:
		return cmd.Reset || slices.ContainsFunc(cmd.Pairs, func(p fsm.Pair) bool { return matters(p.Key) })
	}
	return !standsAlone(cmd)
}

// standsAlone reports whether a command stores an object on which the rules for other objects do not depend.
func standsAlone(cmd fsm.Command) bool {
	switch cmd.(type) {
	case *fsm.PutTask, *fsm.PutWritingTask, *fsm.PauseTask, *fsm.RemoveTask, *fsm.SealTaskSecret, *fsm.ForgetTaskSecret, *fsm.SealSetting,
		*fsm.PutCatalogueEntry, *fsm.RemoveCatalogueEntry, *fsm.PutReceiver, *fsm.RemoveReceiver:
		return true
	}
	return false
}

// StandsAlone reports whether all commands of the trial do.
func (t Trial) StandsAlone() bool {
	return !slices.ContainsFunc(t.Commands, func(cmd fsm.Command) bool { return !standsAlone(cmd) })
}

// Try returns the state after a command, or its rejection. Copying all tasks and catalog entries for each of them would make an import
// take quadratic time, so it returns v itself for a command that stands alone, whose rules read the object from Trial.Commands.
func Try(v fsm.View, cmd fsm.Command) (fsm.View, error) {
	switch cmd.(type) {
	case *fsm.PutLibrary, *fsm.PutOneWriterLibrary, *fsm.PutExpiringLibrary, *fsm.RemoveLibrary, *fsm.PutProvider, *fsm.RemoveProvider:
		return v.PreviewTransaction([]fsm.Command{cmd}) // A preview lacks libraries and secrets.
	}
	if standsAlone(cmd) {
		return v, nil
	}
	return v.Preview(cmd)
}

// Completed adds the defaults to the trial's only command, which it changes in place. closing is the command that has to come first, or nil.
func (t Trial) Completed() (_ Trial, closing fsm.Command) {
	for _, put := range t.lackingHTTPS() {
		put.Application.Settings = append(slices.Clip(put.Application.Settings), fsm.Pair{Key: string(fsm.DoorHTTPS), Value: "true"})
		slices.SortFunc(put.Application.Settings, func(a, b fsm.Pair) int { return strings.Compare(a.Key, b.Key) })
		if after, err := Try(t.Before, put); err == nil { // Otherwise the state machine rejects it too.
			t.After = after
		}
	}

	_, set := t.EnginesToClose()
	if set == nil {
		return t, nil
	}
	set.If = fsm.Absent
	if row := t.Before.SettingRow(fsm.SettingClosed); row != nil {
		set.If = fsm.Match(row.Modified)
	}

	// If the setting cannot hold these patterns, the caller must consent to the wider access instead.
	closed, err := t.Before.Preview(set, t.Commands[0])
	if err != nil {
		return t, nil
	}
	t.After = closed
	return t, set
}

// EnginesToClose returns the patterns of the protected engines that applications lose, and the command that closes them, or nil.
func (t Trial) EnginesToClose() (patterns []string, _ *fsm.SetSetting) {
	for _, a := range t.Before.Applications() {
		if t.After.Application(a.Name) != a {
			patterns = append(patterns, grant.PatternsToClose(t.Before, t.After, a.Name)...)
		}
	}
	if len(patterns) == 0 {
		return nil, nil
	}

	all := slices.Concat(patterns, fsm.EngineClosed.In(t.Before))
	slices.Sort(all)
	return patterns, &fsm.SetSetting{Key: fsm.SettingClosed, Value: strings.Join(slices.Compact(all), ",")}
}
