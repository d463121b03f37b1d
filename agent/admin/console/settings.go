package console

import (
	"encoding/json"
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// settingsPage lists the settings and lets the user edit one inline.
type settingsPage struct {
	*request
	Finder   *finder
	Settings []api.Setting
	Open     string // key of the expanded setting
	History  []api.Audit
}

func settings(v *request) (*pageModel, error) {
	p := &settingsPage{request: v, Open: v.Query("open")}
	var err error
	if p.Settings, p.Finder, err = find(v, v.api.Settings, "key", v.T("Search settings")); err != nil {
		return nil, err
	}
	p.Finder.state("changed", v.T("Changed"), false)
	for _, group := range p.Finder.names() {
		if group != "changed" {
			p.Finder.state(group, group, false)
		}
	}
	if p.Open != "" {
		history, err := v.api.SettingHistory(v.ctx(), p.Open, api.Page(3, ""))
		if err != nil {
			return nil, err
		}
		p.History = history.Items
	}
	differ, err := v.differing()
	if err != nil {
		return nil, err
	}
	return &pageModel{
		Title: v.T("Settings"), Lead: differ + v.T("Changes take effect immediately on all nodes and can be undone."),
		Buttons: v.buttons(
			button{Name: v.T("Rename cluster"), Href: at("rename-cluster"), Needs: "admin"},
			button{Name: v.T("Apply cluster file"), Href: at("apply-cluster"), Needs: "admin"},
			button{Name: v.T("Download cluster file"), Href: at("cluster.yaml"), Needs: "admin", Page: true},
			button{Name: v.T("Import"), Href: at("import-settings"), Needs: "admin"},
			button{Name: v.T("Download"), Href: "/v1/settings/export", Page: true},
		), Parts: []string{"finder", "settings"}, Data: p,
	}, nil
}

// differing returns a sentence that lists the settings that differ from their defaults, or says that there are none. The sentence
// ends with a space.
func (v *request) differing() (string, error) {
	l, err := v.api.Settings(v.ctx(), api.InState("changed"), api.Page(api.MaxPage, ""))
	switch {
	case len(l.Items) == 0:
		return v.T("All settings have their default values.") + " ", err
	}
	keys := make([]string, len(l.Items))
	for i, s := range l.Items {
		keys[i] = s.Key
	}
	return v.T("Changed: %s.", v.Some(keys)) + " ", nil
}

// settingAt returns the URL of the settings page with one setting expanded. It also searches for the key, so that the setting is
// visible in the long list.
func settingAt(key string) string {
	return at("settings") + "?" + url.Values{"open": {key}, "search": {key}}.Encode()
}

// SettingText formats a setting's value for display.
func (v *request) SettingText(s api.Setting) string {
	if s.Type != "picture" || s.Value == "" {
		return s.Value
	}
	_, text, _ := strings.Cut(s.Value, ",")
	return v.T("image, %s", v.Size(int64(len(text))*3/4))
}

// SettingButtons returns the buttons that reset a setting or undo its last change.
func (p *settingsPage) SettingButtons(s api.Setting) []button {
	if s.Source == api.SourceDefault {
		return nil
	}
	name := p.T("Reset to default")
	if s.Default != "" && len(s.Default) < 20 {
		name = p.T("Reset to %s", s.Default)
	}
	all := []button{{Name: name, Href: at("settings", s.Key, "unset"), Needs: "admin"}}
	if before := valueBefore(s, p.History); before != "" {
		all = append(all, button{
			Name: p.T("Undo last change"), Href: at("settings", s.Key, "set") + "?" + url.Values{"value": {before}}.Encode(),
			Needs: "admin",
		})
	}
	return p.buttons(all...)
}

// valueBefore returns a setting's value before its last change, given its history, newest first. It returns "" if that value was
// the default or may not be recorded in full: the history hides secrets and truncates long values.
func valueBefore(s api.Setting, history []api.Audit) string {
	if len(history) == 0 || len(history[0].Changes) != 1 || s.Type == "secret" || s.Type == "picture" {
		return ""
	}
	c := history[0].Changes[0]
	// If the newest entry did not produce the current value, undoing it would restore the wrong one.
	if c.After != s.Value || c.Before == s.Default || c.Before == s.Value || len(c.Before) > 64 {
		return ""
	}
	return c.Before
}

// SetCommand returns the command line that is equivalent to the setting's form.
func (v *request) SetCommand(s api.Setting) string {
	if s.Type == "secret" || s.Type == "picture" {
		return command("usher", "setting", "set", s.Key, "--file", "FILE")
	}
	return command("usher", "setting", "set", s.Key, "--", "VALUE")
}

func setDialog(v *request) (*dialog, error) {
	s, err := v.api.Setting(v.ctx(), v.r.PathValue("key"))
	if err != nil {
		return nil, err
	}
	f := field{Name: "value", Label: v.T("New value"), Value: s.Value, Code: true, Help: sentence(s.Accepts)}
	if value := v.Query("value"); value != "" { // a link from another page prefills the value
		f.propose(value)
	}
	if s.Type == "secret" {
		f.Kind, f.Value = "password", ""
	}
	for _, value := range s.Values {
		f.Kind, f.Options = "select", append(f.Options, option{value, value})
	}
	return &dialog{
		Title: v.T("Change %s", s.Key), Text: []string{sentence(s.Help), v.T("The change takes effect immediately on all nodes.")},
		Fields:  []field{f, {Name: "etag", Kind: "hidden", Value: s.Etag}},
		Command: v.SetCommand(s), Do: v.T("Save"), Back: at("settings"),
	}, nil
}

func set(v *request, form url.Values) (*pageModel, error) {
	key := v.r.PathValue("key")
	only := api.IfAbsent()
	// A setting that has its default value has no etag. In that case, the condition is that it is still unset.
	if etag := form.Get("etag"); etag != "" {
		only = api.IfMatch(etag)
	}
	s, err := v.api.SetSetting(v.ctx(), key, form.Get("value"), only)
	return v.afterSetting(key, s.Warnings), err
}

// afterSetting redirects to the changed setting. If the change produced warnings, it shows those first.
func (v *request) afterSetting(key string, warnings []string) *pageModel {
	if len(warnings) == 0 {
		return redirectTo(settingAt(key))
	}
	for i, w := range warnings {
		warnings[i] = sentence(w)
	}
	return &pageModel{
		Title: v.T("%s was changed, with warnings", key), Lead: strings.Join(warnings, " "), Static: true,
		Buttons: []button{{Name: v.T("Back"), Href: settingAt(key), Page: true}},
	}
}

func unsetDialog(v *request) (*dialog, error) {
	s, err := v.api.Setting(v.ctx(), v.r.PathValue("key"))
	if err != nil {
		return nil, err
	}
	return &dialog{
		Title:   v.T("Reset %s to its default?", s.Key),
		Text:    []string{v.T("The current value is %q. The default is %q.", v.SettingText(s), s.Default)},
		Fields:  []field{{Name: "etag", Kind: "hidden", Value: s.Etag}},
		Command: command("usher", "setting", "unset", s.Key), Do: v.T("Reset"), Back: at("settings"),
	}, nil
}

func unset(v *request, form url.Values) (*pageModel, error) {
	key := v.r.PathValue("key")
	var only []api.Option
	if etag := form.Get("etag"); etag != "" {
		only = append(only, api.IfMatch(etag))
	}
	s, err := v.api.UnsetSetting(v.ctx(), key, only...)
	return v.afterSetting(key, s.Warnings), err
}

func importDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Import settings"),
		Text:  []string{v.T("The file is applied completely or not at all. It takes effect immediately on all nodes.")},
		Fields: []field{
			{Name: "file", Label: v.T("File"), Kind: "file", Required: true, Help: v.T("Use a file downloaded from the Settings page.")},
			{Name: "reset", Label: v.T("Reset settings that are not in the file to their defaults"), Kind: "check"},
		},
		Command: command("usher", "setting", "import", "FILE"), Do: v.T("Import"), Back: at("settings"),
	}, nil
}

func importSettings(v *request, form url.Values) (*pageModel, error) {
	var in api.Settings
	if err := json.Unmarshal([]byte(form.Get("file")), &in); err != nil || len(in.Settings) == 0 {
		return nil, &fieldError{"file", v.T("This is not a valid settings file. Use a file downloaded from the Settings page.")}
	}
	in.Reset = form.Get("reset") != ""
	out, err := v.api.ImportSettings(v.ctx(), in)
	if len(out.Warnings) > 0 {
		for i, w := range out.Warnings {
			out.Warnings[i] = sentence(w)
		}
		return &pageModel{
			Title: v.T("The settings were imported, with warnings"), Lead: strings.Join(out.Warnings, " "), Static: true,
			Buttons: []button{{Name: v.T("Back"), Href: at("settings"), Page: true}},
		}, nil
	}
	return redirectTo(at("settings") + "?state=changed"), err
}

func renameDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Rename cluster"), Text: []string{v.T("The name is only a label. Nothing else changes.")},
		Fields:  []field{{Name: "name", Label: v.T("Name"), Value: v.Cluster.Cluster.Name, Required: true}},
		Command: command("usher", "cluster", "rename", "NAME"), Do: v.T("Rename"), Back: at("settings"),
	}, nil
}

func rename(v *request, form url.Values) (*pageModel, error) {
	_, err := v.api.RenameCluster(v.ctx(), strings.TrimSpace(form.Get("name")))
	return redirectTo(at("settings")), err
}
