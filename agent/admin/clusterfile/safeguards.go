package clusterfile

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/admin/sessions"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
)

// This file has the cluster file's side of the questions and warnings that the commands give. Package safeguard decides when they apply.
// The plan is shown before the one question of usher cluster apply, so a warning is enough.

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

// warnOfApplications gives the warnings of usher application set and usher application remove.
func (p *planner) warnOfApplications(after fsm.View) {
	var have []api.DoorCertificate
	plan := doorcerts.PlanOf(p.before)
	for _, row := range plan.Rows {
		have = append(have, plan.Describe(row, p.call.Now()))
	}

	for _, old := range p.before.Applications() {
		p.warnOfApplication(after, old, have)
	}
}

// warnOfSignInHost gives the question of usher provider use --url as a warning.
func (p *planner) warnOfSignInHost(after fsm.View) {
	host := safeguard.HostOf(fsm.SignInURL.In(after))
	root := doorcerts.RootFor(p.before, host)
	if root == nil {
		return
	}

	var applications []api.Application
	for _, a := range after.Applications() {
		applications = append(applications, api.Application{ApplicationSpec: sessions.ApplicationSpec(a)})
	}
	settings := map[string]string{string(fsm.APIHost): fsm.APIHost.In(after), string(fsm.SignInURL): fsm.SignInURL.In(p.before)}
	if safeguard.IsUnknownSignInHost(host, []api.PrivateCA{{Domain: doorcerts.Domain(root)}}, settings, applications) {
		p.warn("neither the console nor an application has the host %s of sign_in.url; if it is mistyped, no one can sign in", host)
	}
}

// warnOfApplication warns of what the change or the removal of one application means for its users.
func (p *planner) warnOfApplication(after fsm.View, old *fsm.Application, have []api.DoorCertificate) {
	kept := after.Application(old.Name)
	if kept == nil {
		isExposed := func(e *fsm.CatalogueEntry) bool { return safeguard.ExposesEntry(old.Name, e.Document, e.Hidden) }
		if slices.ContainsFunc(after.Catalogue(), isExposed) {
			p.warn("users of the default application may see the catalog entries of application %s; remove them too", old.Name)
		}
		return
	}

	was, next := sessions.ApplicationSpec(old), sessions.ApplicationSpec(kept)
	if safeguard.EndsHTTPSOfSignIn(was.Settings, next.Settings, fsm.UserSource.In(after)) {
		p.warn("signing in requires HTTPS, so this locks out the users of application %s unless something else serves it", old.Name)
	}
	if hosts := safeguard.HostsNeedingRoot(was, next, have, fsm.TextKey("acme.directory").In(after)); len(hosts) > 0 {
		p.warn("browsers will refuse %s until they have the root of a new private CA; usher cluster ca --doors prints it",
			strings.Join(hosts, ", "))
	}
}

// warnOfUsers gives the warnings of usher user add and usher user remove. Only what names a user both before and after counts, because a
// file that adds a user with a grant means that grant.
func (p *planner) warnOfUsers(after fsm.View) {
	names := namesOf(fsm.View.Users, func(u *fsm.User) string { return u.Name })
	for _, name := range union(names(p.before), names(after)) {
		isNew, isRemoved := p.before.User(name) == nil, after.User(name) == nil
		if !isNew && !isRemoved {
			continue
		}

		former := grant.NamedIn(p.before, name)
		lasting := slices.DeleteFunc(grant.NamedIn(after, name), func(in string) bool { return !slices.Contains(former, in) })
		_, entry := grant.RoleOf(after, grant.Account{Name: name, In: grant.MemberOf(nil), Local: after.User(name)})
		if safeguard.InheritsRole(entry, "") && slices.Contains(fsm.SignInRoles.In(p.before), entry) {
			lasting = append(lasting, entry)
		}

		if len(lasting) > 0 {
			p.warn("any user named %s gets access through %s; check that this is intended", name, strings.Join(lasting, ", "))
		}
	}
}

// warnOfLists warns of a new name in the current object that was probably meant as several.
func (p *planner) warnOfLists(names, stored []string) {
	for _, name := range names {
		if grant.LooksLikeList(name) && !slices.Contains(stored, name) {
			p.warn("%s.%s: %q is one name, not a list", p.current.section, p.current.name, name)
		}
	}
}

// warnOfRules warns of the changed rules that apply only to an unused default application.
func (p *planner) warnOfRules(after fsm.View) {
	known := grant.Applications{DefaultUnused: grant.DefaultUnused(after)}
	for _, a := range after.Applications() {
		known.Named = append(known.Named, a.Name)
	}

	for _, r := range after.Rules() {
		old := p.before.Rule(r.Name)
		isChanged := old == nil || old.Resource != r.Resource
		if keys := known.KeysInstead(r.Resource); isChanged && r.Action == fsm.RuleOpen && len(keys) > 0 {
			p.warn("rule %s has no effect, because application default has no engine; name the application, as in %s", r.Name, keys[0])
		}
	}
}

// warnOfProgram gives the note of usher task add for a program task that is new, or has other output files.
func (p *planner) warnOfProgram(name string, in api.TaskSpec) {
	old := p.before.Task(name)
	if in.Program == "" || old != nil && slices.Equal(taskspec.Of(old, p.before.TaskFiles(name)).Writes, in.Writes) {
		return
	}

	var libraries []api.Library
	for _, l := range p.draft.View().Libraries() {
		libraries = append(libraries, api.Library{Name: l.Name, Mode: l.Mode})
	}
	if effect := safeguard.EffectOnPeople(in.Writes, libraries); effect != "" {
		p.warn("task %s: %s", name, effect)
	}
}
