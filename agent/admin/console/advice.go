package console

import (
	"net/url"
	"slices"

	"github.com/ushercluster/usher/agent/api"
)

// onlineManual is where the pages of the manual are published. The console's users usually cannot read the copy on the node.
const onlineManual = "https://github.com/ushercluster/usher/blob/main/"

// Advised is actionButtons for a problem or a check, whose actions may be nil.
func (v *view) Advised(actions *[]api.Action) []button {
	if actions == nil {
		return nil
	}
	return v.actionButtons(*actions)
}

// actionButtons returns buttons for the console's own forms that do the same as the actions' commands, and for their pages of the manual.
func (v *view) actionButtons(actions []api.Action) []button {
	var all []button
	for _, a := range actions {
		b := v.formFor(a.Command, a.Name)
		if a.Page != "" {
			b = button{Name: v.T("Read the manual"), Href: onlineManual + a.Page, Page: true}
		}
		if b.Href != "" && !slices.ContainsFunc(all, func(other button) bool { return other.Href == b.Href }) {
			all = append(all, b)
		}
	}
	return v.buttons(all...)
}

// formFor returns the button that replaces a command. It has no URL if the console has no such form.
func (v *view) formFor(command, name string) button {
	form := func(label, needs string, path ...string) button {
		return button{Name: label, Href: at(path...), Needs: needs}
	}
	switch command {
	case "license apply":
		return form(v.T("Update license"), "license", "apply-license")
	case "warning test":
		return form(v.T("Send test warning"), "operator", "test-alarms")
	case "central move":
		return form(v.T("Move the central role"), "operator", "move-central")
	case "application add":
		return form(v.T("New application"), "admin", "new-application")
	case "user add":
		return form(v.T("New user"), "admin", "new-user")
	case "grant add":
		b := form(v.T("New grant"), "admin", "new-grant")
		b.Href += "?" + url.Values{"application": {name}}.Encode()
		return b
	}
	if name == "" {
		return button{}
	}
	return map[string]button{
		"setting set":                 form(v.T("Change %s", name), "admin", "settings", name, "set"),
		"setting unset":               form(v.T("Reset %s", name), "admin", "settings", name, "unset"),
		"application set":             form(v.T("Edit %s", name), "admin", "applications", name, "edit"),
		"application set --setting":   form(v.T("Settings"), "admin", "applications", name, "settings"),
		"library set":                 form(v.T("Edit %s", name), "admin", "libraries", name, "edit"),
		"library clean":               form(v.T("Clean up"), "admin", "libraries", name, "clean"),
		"node set":                    form(v.T("Edit %s", name), "admin", "nodes", name, "edit"),
		"node standby --abandon-work": form(v.T("Abandon work"), "operator", "nodes", name, "standby"),
		"node remove":                 form(v.T("Remove %s", name), "admin", "nodes", name, "remove"),
		"node log":                    {Name: v.T("Log"), Href: at("nodes", name, "log"), Needs: "operator", Page: true},
		"task resume":                 form(v.T("Resume"), "scheduler", "tasks", name, "resume"),
		"token rotate":                form(v.T("Rotate"), "admin", "tokens", name, "rotate"),
		"provider test":               form(v.T("Test"), "admin", "providers", name, "test"),
		"provider use":                form(v.T("Use for sign-in"), "admin", "providers", name, "use"),
		"cluster certificate":         map[string]button{"add": form(v.T("Add certificate"), "admin", "new-certificate")}[name],
	}[command]
}

// settingLinks returns links to the settings that a form's text mentions.
func settingLinks(keys ...string) []link {
	out := make([]link, len(keys))
	for i, key := range keys {
		out[i] = link{key, settingAt(key)}
	}
	return out
}
