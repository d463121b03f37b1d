package console

import (
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/admin/clusterfile"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// settingsPage lists the settings and lets the user edit one inline.
type settingsPage struct {
	*view
	Finder   *finder
	Settings []api.Setting
	Open     string // key of the expanded setting
	History  []api.Audit
}

func settings(v *request) (*pageModel, error) {
	p := &settingsPage{view: &v.view, Open: v.Query("open")}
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
			button{Name: v.T("Download"), Href: at("settings.yaml"), Page: true},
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

// SettingText formats a setting's value for display. Except for an image, the API accepts the result as a value.
func (v *view) SettingText(s api.Setting) string {
	if s.Type == "picture" && s.Value != "" {
		_, text, _ := strings.Cut(s.Value, ",")
		return v.T("image, %s", v.Size(int64(len(text))*3/4))
	}
	return v.ValueText(s, s.Value)
}

// ValueText formats a past or default value of a setting.
func (v *view) ValueText(s api.Setting, value string) string {
	if s.Type == "size" {
		return exactSize(value)
	}
	return value
}

// exactSize writes a number of bytes in the largest unit that divides it, such as "1 GiB". It returns any other text unchanged.
func exactSize(text string) string {
	n, _ := strconv.ParseInt(text, 10, 64) // 0 if it is not a number
	for _, unit := range []string{"KiB", "MiB", "GiB", "TiB"} {
		if n <= 0 || n%1024 != 0 {
			break
		}
		n /= 1024
		text = strconv.FormatInt(n, 10) + " " + unit
	}
	return text
}

// isSize reports whether a setting, or a field in a list of changes, holds a number of bytes.
func isSize(name string) bool {
	spec, _ := fsm.SchemaOf(strings.TrimPrefix(name, "settings."))
	return name == "quota" || spec.Type == fsm.TypeSize
}

// byteRange matches the limits in the description of a setting's valid values.
var byteRange = regexp.MustCompile(`(?:(\d+) to )?(\d+) bytes`)

// Accepts turns the API's description of valid values into a sentence with readable sizes.
func (v *view) Accepts(text string) string {
	return sentence(byteRange.ReplaceAllStringFunc(text, func(limits string) string {
		found := byteRange.FindStringSubmatch(limits)
		if exactSize(found[2]) == found[2] {
			return limits
		}
		return strings.TrimPrefix(exactSize(found[1])+" to "+exactSize(found[2]), " to ")
	}))
}

// SettingButtons returns the buttons that reset a setting or undo its last change.
func (p *settingsPage) SettingButtons(s api.Setting) []button {
	if s.Source == api.SourceDefault {
		return nil
	}
	name := p.T("Reset to default")
	if s.Default != "" && len(s.Default) < 20 {
		name = p.T("Reset to %s", p.ValueText(s, s.Default))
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

// Multiline reports whether a value has line breaks, which a browser would remove from an input element.
func (v *view) Multiline(value string) bool { return strings.Contains(value, "\n") }

// SetCommand returns the command line that is equivalent to the setting's form.
func (v *view) SetCommand(s api.Setting) string {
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
	f := field{Name: "value", Label: v.T("New value"), Value: v.ValueText(s, s.Value), Code: true, Help: v.Accepts(s.Accepts)}
	if value := v.Query("value"); value != "" { // a link from another page prefills the value
		f.propose(value)
	}
	if v.Multiline(f.Value) {
		f.Kind = "area"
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
	s, err := v.api.SetSetting(v.ctx(), key, form.Get("value"), sparingPages(form, only)...)
	return v.afterSetting(key, s), err
}

// afterSetting redirects to the changed setting. If the change produced warnings, it shows those first.
func (v *request) afterSetting(key string, s api.Setting) *pageModel {
	if len(s.Warnings) == 0 {
		return redirectTo(settingAt(key))
	}
	return v.warned(v.T("%s was changed, with warnings", key), settingAt(key), s.Warnings, s.Actions...)
}

// warned returns the page that follows a change which has succeeded with warnings.
func (v *request) warned(title, back string, warnings []string, actions ...api.Action) *pageModel {
	for i, w := range warnings {
		warnings[i] = sentence(w)
	}
	buttons := append(v.actionButtons(actions), button{Name: v.T("Back"), Href: back, Page: true})
	return &pageModel{Title: title, Lead: strings.Join(warnings, " "), Static: true, Buttons: buttons}
}

func unsetDialog(v *request) (*dialog, error) {
	s, err := v.api.Setting(v.ctx(), v.r.PathValue("key"))
	if err != nil {
		return nil, err
	}
	return &dialog{
		Title:   v.T("Reset %s to its default?", s.Key),
		Text:    []string{v.T("The current value is %q. The default is %q.", v.SettingText(s), v.ValueText(s, s.Default))},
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
	s, err := v.api.UnsetSetting(v.ctx(), key, sparingPages(form, only...)...)
	return v.afterSetting(key, s), err
}

// exportSettings returns the output of usher setting export as a download.
func exportSettings(v *request) (*pageModel, error) {
	s, err := v.api.ExportSettings(v.ctx(), false)
	if err != nil {
		return nil, err
	}
	text, err := clusterfile.FormatSettings(s)
	return &pageModel{File: v.fileName("settings", ".yaml"), Data: text}, err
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
	in, err := clusterfile.ParseSettings([]byte(form.Get("file")))
	if err != nil {
		return nil, &fieldError{"file", v.T("This is not a valid settings file: %s.", err.Error())}
	}
	if in.Reset = form.Get("reset") != ""; len(in.Settings) == 0 && !in.Reset { // the export of a cluster that has only defaults
		return redirectTo(at("settings")), nil
	}
	out, err := v.api.ImportSettings(v.ctx(), in, sparingPages(form)...)
	if len(out.Warnings) > 0 {
		return v.warned(v.T("The settings were imported, with warnings"), at("settings"), out.Warnings, out.Actions...), nil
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
