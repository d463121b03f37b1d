package console

import (
	"cmp"
	"slices"
	"strings"
)

// actionLabels returns the label of each action that the audit log records.
func (v *view) actionLabels() map[string]string {
	return map[string]string{
		"application.put": v.T("Save application"), "application.remove": v.T("Delete application"),
		"app.secret": v.T("Change secret of an app"),
		"ca.replace": v.T("Rotate CA"), "recovery-key.replace": v.T("Replace recovery key"),
		"catalogue.put": v.T("Save document details"), "catalogue.remove": v.T("Remove document details"),
		"certificate.put": v.T("Add certificate"), "certificate.remove": v.T("Delete certificate"),
		"certificate.renew": v.T("Renew certificate"), "cluster.rename": v.T("Rename cluster"),
		"cluster.apply": v.T("Apply several changes"), "cluster.stage": v.T("Prepare several changes"),
		"cluster.recover": v.T("Recover cluster"), "cluster.restore": v.T("Restore backup"), "cluster.drill": v.T("Start restore drill"),
		"engine.set": v.T("Change engine"), "file.publish": v.T("Change files"), "app.publish": v.T("Deploy app with a script"),
		"grant.put": v.T("Save grant"), "grant.remove": v.T("Remove grant"),
		"join-token.create": v.T("Create join token"), "join-token.revoke": v.T("Revoke join token"),
		"library.put": v.T("Save library"), "library.put-writer": v.T("Save library with one writer"),
		"library.put-expiring": v.T("Save library with expiry"), "node.restart": v.T("Restart node"),
		"node.restart-agent": v.T("Restart agent, keep apps"), "node.abandon-work": v.T("Abandon work"),
		"library.clean": v.T("Clean up library"), "library.remove": v.T("Remove library"),
		"license.apply": v.T("Change license"), "node.set": v.T("Edit node"), "node.state": v.T("Change node state"),
		"node.drain": v.T("Drain node"), "node.log": v.T("Read node log"), "node.remove": v.T("Remove node"),
		"provider.put": v.T("Save provider"), "provider.remove": v.T("Remove provider"),
		"receiver.put": v.T("Save receiver"), "receiver.remove": v.T("Remove receiver"),
		"rule.put": v.T("Save rule"), "rule.remove": v.T("Delete rule"),
		"seat.assign-list": v.T("Assign seats to a list"), "seat.stage": v.T("Prepare a list of seats"),
		"seat.assign": v.T("Assign seat"), "seat.release": v.T("Release seat"), "seat.group": v.T("Change seats of a group"),
		"seat.free-document": v.T("Release seats of a document"), "session.move": v.T("Move session"),
		"secret.seal": v.T("Save secret"), "secret.forget": v.T("Delete secret"),
		"setting.set": v.T("Change setting"), "setting.seal": v.T("Change secret setting"),
		"setting.unset": v.T("Reset setting"), "setting.import": v.T("Import settings"),
		"task.put": v.T("Save task"), "task.put-writing": v.T("Save task with output files"), "task.remove": v.T("Delete task"),
		"task.pause": v.T("Pause or resume task"), "task.run": v.T("Run task"), "task.run-at": v.T("Run task for a given time"),
		"occurrence.cancel": v.T("Cancel run"), "token.create": v.T("Create API token"), "token.issue": v.T("Issue API token"),
		"token.revoke": v.T("Revoke API token"), "token.sign-out": v.T("Sign out of the console"),
		"session.close": v.T("End session"), "app.remove-grants": v.T("Remove grants of an app"),
		"user.put": v.T("Save user"), "user.remove": v.T("Remove user"), "user.sign-out": v.T("Sign out user"),
		"user-token.create": v.T("Create user token"), "user-token.revoke": v.T("Revoke user token"),
		"warning.acknowledge": v.T("Acknowledge warning"), "warning.silence": v.T("Silence warning"),
		"warning.test": v.T("Send test warning"),
	}
}

// Words turns a name from the API for which the console has no label, such as widens_access, into words.
func (v *view) Words(name string) string {
	all := strings.FieldsFunc(name, func(r rune) bool { return strings.ContainsRune(".-_", r) })
	for i, word := range all {
		if slices.Contains([]string{"hsts", "http2", "https", "jwt", "url"}, word) {
			all[i] = strings.ToUpper(word)
		}
	}
	return capital(strings.Join(all, " "))
}

// Actions returns the choices for the audit log's filter. They include the selected action, which may be one of a newer version.
func (p *auditPage) Actions() []option {
	labels := p.actionLabels()
	if a := p.Filter.Action; a != "" && labels[a] == "" {
		labels[a] = p.Words(a)
	}
	var all []option
	for action, label := range labels {
		all = append(all, option{action, label})
	}
	slices.SortFunc(all, func(a, b option) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Value, b.Value)) })
	return append([]option{{"", p.T("All actions")}}, all...)
}
