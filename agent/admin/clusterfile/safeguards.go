package clusterfile

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/fsm"
)

// judge applies the rules to the commands. The plan lists the cautions as warnings, because it is shown before the one question of usher
// cluster apply.
func (p *planner) judge(sections []section, after fsm.View) error {
	trial := p.call.Trial(p.before, after, p.commands...)
	trial.Entries, trial.IsFile, trial.IsRestore = after.Catalogue, true, p.in.KeepSecrets
	verdict, err := p.call.Judge(trial)
	if err != nil {
		return p.locate(sections, err)
	}

	verdict.Add(p.verdict.Cautions...)
	verdict.Widenings = slices.Concat(verdict.Widenings, omittedHTTPS(p.before, after), p.verdict.Widenings)
	p.verdict = verdict
	for _, c := range verdict.Cautions {
		if c.IsAdvisory() { // The plan has a field of its own for files.
			p.warn("%s", c.Text)
		}
	}
	return nil
}

// locate gives a refusal the line of its object, or that of the section from which the object is pruned.
func (p *planner) locate(sections []section, err error) error {
	refusal, ok := errors.AsType[*safeguard.Refusal](err)
	at := slices.IndexFunc(sections, func(s section) bool { return ok && s.section == refusal.Section })
	if at < 0 {
		return err
	}

	s := sections[at]
	if i := slices.IndexFunc(s.entries, func(e yamlfile.Pair) bool { return e.Key == refusal.Name }); i >= 0 {
		return p.fault(s, s.entries[i], err)
	}
	return p.pruneFault(s, refusal.Name, err)
}

// omittedHTTPS returns a widening for each application that the file keeps, and whose HTTPS ends because the file does not mention
// door.https. Such a file was usually written before HTTPS was turned on. grant.Widened does not compare this setting, because its other
// callers name what they change.
func omittedHTTPS(before, after fsm.View) (out []api.Widening) {
	const key = string(fsm.DoorHTTPS)
	for _, old := range before.DefaultAndApplications() {
		name := fsm.ApplicationName(old)
		isOmitted := after.SettingRow(key) == nil // The default application has the cluster's settings.
		if old != nil {
			kept := after.Application(name)
			isOmitted = kept != nil && !kept.HasSetting(key)
		}

		if before.HTTPS(old) && isOmitted {
			out = append(out, api.Widening{Setting: key, Text: fmt.Sprintf("application %s: the file omits %s, which ends its HTTPS; "+
				"add %[2]s: true to its settings to keep HTTPS, or false to end it", name, key)})
		}
	}
	return out
}
