package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/access"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

func (h *handlers) settingRoutes() []rest.Route {
	return []rest.Route{
		rest.FindRoute("/v1/settings", fsm.RoleViewer, "List all settings with their current values",
			listSettings, rest.WithTables(fsm.InSettings), rest.WithFind("key", "changed")),
		rest.ReadRoute("/v1/settings/{key}", fsm.RoleViewer, "Show a setting", showSetting, rest.WithTables(fsm.InSettings)),
		rest.WriteRoute(http.MethodPut, "/v1/settings/{key}", fsm.KindSetSetting, "Change a setting", h.setSetting, rest.WithCondition),
		rest.WriteRoute(http.MethodDelete, "/v1/settings/{key}", fsm.KindUnsetSetting, "Reset a setting to its default",
			h.unsetSetting, rest.WithCondition),
		rest.ReadRoute("/v1/settings/{key}/history", fsm.RoleViewer, "List the changes to a setting, newest first",
			settingHistory, rest.WithTables(fsm.InAudit|fsm.InNodes), rest.WithPages,
			rest.WithWholeState),
		rest.ReadRoute("/v1/settings-history", fsm.RoleViewer, "List the changes to all settings, newest first",
			settingHistory, rest.WithTables(fsm.InAudit|fsm.InNodes), rest.WithPages,
			rest.WithWholeState),
		rest.ReadRoute("/v1/settings/export", fsm.RoleViewer, "Export the settings that have been set, in the import format",
			exportSettings, rest.WithTables(fsm.InSettings), rest.WithQuery("all", "include settings that have their default values")),
		rest.WriteRoute(http.MethodPost, "/v1/settings/import", fsm.KindImportSettings, "Change several settings atomically",
			h.importSettings),
	}
}

func listSettings(_ *rest.Call, v fsm.View, q rest.FindRequest) (api.List[api.Setting], error) {
	var all []api.Setting
	for _, s := range fsm.Schema() {
		all = append(all, settingOf(v, s))
	}
	return rest.Find(q, all, settingFinder(), func(s api.Setting) api.Setting { return s })
}

func settingFinder() rest.Finder[api.Setting] {
	return rest.Finder[api.Setting]{
		Key: func(s api.Setting) string { return s.Key },
		Text: func(s api.Setting) string {
			// Leave an image's value out of the search text, because its encoding would match almost any search.
			if s.Type == string(fsm.TypePicture) {
				return s.Key + "\n" + s.Help
			}
			return s.Key + "\n" + s.Value + "\n" + s.Help
		},
		Known: []string{"changed"},
		States: func(s api.Setting, in func(string)) {
			if s.Source != api.SourceDefault {
				in("changed")
			}
			group, _, _ := strings.Cut(s.Key, ".")
			in(group)
		},
		Columns: map[string]func(api.Setting) string{
			"key":     func(s api.Setting) string { return s.Key },
			"changed": func(s api.Setting) string { return rest.TimeKey(s.At) },
		},
	}
}

// requestedSetting returns the schema of the setting in the request path.
func requestedSetting(c *rest.Call) (fsm.Spec, error) {
	key := c.Request.PathValue("key")
	if s, ok := fsm.SchemaOf(key); ok {
		return s, nil
	}
	_, err := fsm.Canonical(key, "") // The key is unknown, and the error of Canonical suggests the right one.
	return fsm.Spec{}, cmp.Or(config.NotASetting(key), err)
}

func showSetting(c *rest.Call) (api.Setting, error) {
	spec, err := requestedSetting(c)
	if err != nil {
		return api.Setting{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.Setting{}, err
	}
	return settingOf(v, spec), nil
}

// CheckSetting runs the state machine's validation of a value, and then the checks that only the agent can make.
func (d Deps) CheckSetting(c *rest.Call, key, value string) error {
	canon, err := fsm.Canonical(key, value)
	if err != nil {
		return cmp.Or(config.NotASetting(key), err)
	}
	if err := d.ValidateSetting(key, canon); err != nil {
		return rest.Invalid(err.Error(), "")
	}
	if key == grant.SettingRoles {
		if _, err := grant.Operators(canon); err != nil {
			return rest.Invalid(err.Error(), "")
		}
	}
	if key == fsm.SettingClosed && strings.Trim(canon, "abcdefghijklmnopqrstuvwxyz0123456789-.*?,") != "" {
		return rest.Invalid(fmt.Sprintf("setting %s: %.64q is not a list of engine name patterns", key, canon),
			"use a-z, 0-9, '-', '.', * and ?")
	}
	return c.CheckNoLockout(key, canon)
}

func (h *handlers) setSetting(c *rest.Call, in api.SettingValue) (api.Setting, error) {
	spec, err := requestedSetting(c)
	if err != nil {
		return api.Setting{}, err
	}
	if spec.Type == fsm.TypeSecret {
		return h.sealSetting(c, spec, in.Value)
	}
	if err := h.CheckSetting(c, spec.Key, in.Value); err != nil {
		return api.Setting{}, err
	}
	before := c.Backend().View()
	if _, err := c.Propose(&fsm.SetSetting{Key: spec.Key, Value: in.Value, If: c.Condition.Match}); err != nil {
		return api.Setting{}, err
	}
	out := settingOf(c.View, spec)
	out.Warnings, out.Actions = settingWarnings(c, before, spec.Key)
	if why := grant.NobodyGranted(c.View, nil); why != "" && spec.Key == access.SettingAccess && !grant.DefaultUnused(c.View) {
		out.Warnings = append(out.Warnings, why+"; "+access.GrantAdvice(c.View, nil))
		out.Actions = append(out.Actions, access.GrantActions(c.View, nil)...)
	}
	return out, nil
}

// settingWarnings describes the effects of a change to some settings that an operator may not expect.
func settingWarnings(c *rest.Call, before fsm.View, keys ...string) ([]string, []api.Action) {
	after := c.View
	out, actions := unreachedWarnings(after, keys...)
	if len(grant.DroppedRoles(before, after)) > 0 {
		out = append(out, access.LossWarnings(c.Locale(), before, after)...)
	}
	if fsm.SignInProvider.In(before) != fsm.SignInProvider.In(after) {
		out = append(out, access.LocalUserWarnings(before, after)...)
	}
	return out, actions
}

// unreachedWarnings names the applications in which the cluster's values of some settings do not apply.
func unreachedWarnings(v fsm.View, keys ...string) (out []string, actions []api.Action) {
	for _, key := range keys {
		names := projection.Unreached(v, key)
		if len(names) == 0 {
			continue
		}
		text := key + " does not reach these applications: " + excerpt.List(names, 10, ", ")
		if len(names) == len(v.Applications()) && grant.DefaultUnused(v) {
			text += "; application default serves nothing, so it has no effect on users now"
		}
		endsGrants := key == access.SettingAccess && v.Access(v.Application(names[0])) == fsm.AccessGranted
		if fsm.IsApplicationSetting(key) && !endsGrants {
			text += "; to change one, run usher application set " + names[0] + " --setting " + key + "=" + plainValue(fsm.TextKey(key).In(v))
			actions = append(actions, api.Action{Command: "application set --setting", Name: names[0]})
		}
		out = append(out, text)
	}
	return out, actions
}

// plainValue returns a value for a printed command, or a placeholder if some shell would need quotes.
func plainValue(value string) string {
	if strings.Trim(value, "abcdefghijklmnopqrstuvwxyz0123456789-./:") != "" {
		return "VALUE"
	}
	return value
}

// sealSetting encrypts and stores a secret setting. Afterward, only the agents can read it.
func (h *handlers) sealSetting(c *rest.Call, spec fsm.Spec, value string) (api.Setting, error) {
	if strings.TrimSpace(value) == fsm.SealedValue {
		return api.Setting{}, rest.Invalid(fmt.Sprintf("setting %s: %s is only the placeholder that usher shows for a secret", spec.Key,
			fsm.SealedValue), "give the secret itself")
	}
	if len(value) == 0 || len(value) > fsm.MaxSecretBytes {
		return api.Setting{}, rest.Invalid(fmt.Sprintf("setting %s: the value must be %s", spec.Key, spec.Range()), "")
	}
	if err := h.ValidateSetting(spec.Key, value); err != nil {
		return api.Setting{}, rest.Invalid(err.Error(), "")
	}
	keyID, sealed, err := h.Seal(fsm.SettingSecret(spec.Key), []byte(value))
	if err != nil {
		return api.Setting{}, err
	}
	if _, err := c.Propose(&fsm.SealSetting{Key: spec.Key, KeyID: keyID, Sealed: sealed, If: c.Condition.Match}); err != nil {
		return api.Setting{}, err
	}
	return settingOf(c.View, spec), nil
}

func (h *handlers) unsetSetting(c *rest.Call, _ api.Nothing) (api.Setting, error) {
	spec, err := requestedSetting(c)
	if err != nil {
		return api.Setting{}, err
	}
	before := c.Backend().View()
	if _, err := c.Propose(&fsm.UnsetSetting{Key: spec.Key, If: c.Condition.Match}); err != nil {
		return api.Setting{}, err
	}
	out := settingOf(c.View, spec)
	out.Warnings, out.Actions = settingWarnings(c, before, spec.Key)
	return out, nil
}

func exportSettings(c *rest.Call) (api.Settings, error) {
	all, err := c.BoolParam("all")
	if err != nil {
		return api.Settings{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.Settings{}, err
	}
	return exported(v, all), nil
}

func exported(v fsm.View, all bool) api.Settings {
	out := api.Settings{Settings: map[string]string{}}
	for _, s := range fsm.Schema() {
		if s.Type != fsm.TypeSecret && !fsm.IsState(s.Key) && (all || v.SettingRow(s.Key) != nil) {
			out.Settings[s.Key] = fsm.TextKey(s.Key).In(v)
		}
	}
	return out
}

func (h *handlers) importSettings(c *rest.Call, in api.Settings) (api.Settings, error) {
	if len(in.Settings) == 0 && !in.Reset {
		return api.Settings{}, rest.Invalid("the request contains no settings", `give them as {"settings": {"KEY": "VALUE"}}`)
	}
	values := map[string]string{}
	var warnings []string
	var actions []api.Action
	for _, key := range slices.Sorted(maps.Keys(in.Settings)) {
		if fsm.IsState(key) { // Skip keys that hold runtime state. Exports from older versions contain them.
			warnings = append(warnings,
				key+" is not imported, because it is runtime state rather than configuration: change it with usher setting set")
			continue
		}
		if err := h.CheckSetting(c, key, in.Settings[key]); err != nil {
			return api.Settings{}, err
		}
		values[key] = in.Settings[key]
	}
	if in.Reset {
		v, err := c.Read()
		if err != nil {
			return api.Settings{}, err
		}
		for _, row := range v.SettingRows() {
			if _, named := values[row.Key]; !named && survivesReset(row, c.Request.Header.Get(api.HeaderWiden) != "") {
				values[row.Key] = row.Value
				warnings = append(warnings,
					fmt.Sprintf("%s is not reset, and stays %q: usher setting unset %[1]s resets it", row.Key, row.Value))
				actions = append(actions, api.Action{Command: "setting unset", Name: row.Key})
			}
		}
	}
	before := c.Backend().View()
	if _, err := c.Propose(&fsm.ImportSettings{Pairs: rest.PairsOf(values), Reset: in.Reset}); err != nil {
		return api.Settings{}, err
	}
	out := exported(c.View, false)
	out.Warnings, out.Actions = settingWarnings(c, before, slices.Sorted(maps.Keys(values))...)
	out.Warnings = append(warnings, out.Warnings...)
	out.Actions = append(actions, out.Actions...)
	return out, nil
}

// survivesReset reports whether a setting keeps its value when an import with Reset does not list the setting. canAsk means that the
// request says whether it may widen access.
func survivesReset(row *fsm.Setting, canAsk bool) bool {
	switch row.Key {
	// Adding the first grant set this value. An import does not include grants, so it must not switch off their enforcement either.
	case access.SettingAccess:
		return row.Value == fsm.AccessGranted
	case "door.identity_headers", "door.websocket_origins":
		// usher init sets these settings more strictly than their defaults, so resetting them widens access. The manual promises
		// that a request without api.HeaderWiden keeps them, because most such resets would otherwise be refused.
		return !canAsk && row.Value != "*"
	}
	return fsm.IsState(row.Key)
}

// settingHistory lists the audit rows about one setting, or about all settings.
func settingHistory(c *rest.Call) (api.List[api.Audit], error) {
	key := ""
	if c.Request.PathValue("key") != "" {
		spec, err := requestedSetting(c)
		if err != nil {
			return api.List[api.Audit]{}, err
		}
		key = spec.Key
	}
	return auditPage(c, func(fsm.View) auditMatcher { return func(a *fsm.Audit) bool { return touchesSetting(a, key) } })
}

// touchesSetting reports whether an audit row concerns a setting, or any setting if key is "". An import whose list of keys was
// truncated always matches, because it may have included the key.
func touchesSetting(a *fsm.Audit, key string) bool {
	switch a.Action {
	case fsm.KindSetSetting.String(), fsm.KindUnsetSetting.String(), fsm.KindSealSetting.String():
		return key == "" || a.Target == key
	case fsm.KindImportSettings.String():
		_, keys, _ := strings.Cut(a.Detail, ": ")
		return key == "" || strings.HasSuffix(keys, "…") || slices.Contains(strings.Split(keys, ","), key)
	}
	return false
}

func settingOf(v fsm.View, spec fsm.Spec) api.Setting {
	s := api.Setting{
		Key: spec.Key, Value: fsm.TextKey(spec.Key).In(v), Source: api.SourceDefault, Default: spec.Default,
		Type: string(spec.Type), Accepts: spec.Range(), Values: spec.Values, Help: spec.Help,
	}
	if row := v.SettingRow(spec.Key); row != nil {
		s.Row, s.Source, s.By, s.At = rest.RowOf(row.Meta), api.SourceCluster, row.By, row.At.Time()
	}
	return s
}
