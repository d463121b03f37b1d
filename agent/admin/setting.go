package admin

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/fsm"
)

func listSettings(c *call) (api.List[api.Setting], error) {
	q, err := c.parseFind()
	if err != nil {
		return api.List[api.Setting]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Setting]{}, err
	}
	var all []api.Setting
	for _, s := range fsm.Schema() {
		all = append(all, settingOf(v, s))
	}
	return find(q, all, settingFinder(), func(s api.Setting) api.Setting { return s })
}

func settingFinder() finder[api.Setting] {
	return finder[api.Setting]{
		key: func(s api.Setting) string { return s.Key },
		text: func(s api.Setting) string {
			if s.Type == string(fsm.TypePicture) { // An encoded image would match almost any search.
				return s.Key + "\n" + s.Help
			}
			return s.Key + "\n" + s.Value + "\n" + s.Help
		},
		known: []string{"changed"},
		states: func(s api.Setting, in func(string)) {
			if s.Source != api.SourceDefault {
				in("changed")
			}
			group, _, _ := strings.Cut(s.Key, ".")
			in(group)
		},
		columns: map[string]func(api.Setting) string{
			"key":     func(s api.Setting) string { return s.Key },
			"changed": func(s api.Setting) string { return timeKey(s.At) },
		},
	}
}

// spec returns the schema of the setting in the request path.
func (c *call) spec() (fsm.Spec, error) {
	key := c.r.PathValue("key")
	if s, ok := fsm.SchemaOf(key); ok {
		return s, nil
	}
	_, err := fsm.Canonical(key, "") // its error suggests the right key
	return fsm.Spec{}, err
}

func showSetting(c *call) (api.Setting, error) {
	spec, err := c.spec()
	if err != nil {
		return api.Setting{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.Setting{}, err
	}
	return settingOf(v, spec), nil
}

// checkSetting runs the state machine's validation of a value, and then the checks that only the agent can make.
func (c *call) checkSetting(key, value string) error {
	canon, err := fsm.Canonical(key, value)
	if err != nil {
		return err
	}
	if err := c.s.cfg.ValidateSetting(key, canon); err != nil {
		return invalid(err.Error(), "")
	}
	if key == settingRoles {
		if _, err := grant.Operators(canon); err != nil {
			return invalid(err.Error(), "")
		}
	}
	if key == fsm.SettingClosed && strings.Trim(canon, "abcdefghijklmnopqrstuvwxyz0123456789-.*?,") != "" {
		return invalid(fmt.Sprintf("setting %s: %.64q is not a list of engine name patterns", key, canon), "use a-z, 0-9, '-', '.', * and ?")
	}
	return c.checkNoLockout(key, canon)
}

func setSetting(c *call, in api.SettingValue) (api.Setting, error) {
	spec, err := c.spec()
	if err != nil {
		return api.Setting{}, err
	}
	if spec.Type == fsm.TypeSecret {
		return c.sealSetting(spec, in.Value)
	}
	if err := c.checkSetting(spec.Key, in.Value); err != nil {
		return api.Setting{}, err
	}
	if _, err := c.propose(&fsm.SetSetting{Key: spec.Key, Value: in.Value, If: c.condition.match}); err != nil {
		return api.Setting{}, err
	}
	out := settingOf(c.view, spec)
	if why := grant.NobodyGranted(c.view, nil); why != "" && spec.Key == settingAccess {
		out.Warnings = []string{why + "; " + grantAdvice(c.view, nil)}
	}
	return out, nil
}

// sealSetting encrypts and stores a secret setting. Afterward, only the agents can read it.
func (c *call) sealSetting(spec fsm.Spec, value string) (api.Setting, error) {
	if strings.TrimSpace(value) == fsm.SealedValue {
		return api.Setting{}, invalid(fmt.Sprintf("setting %s: %s is only the placeholder that usher shows for a secret", spec.Key, fsm.SealedValue), "give the secret itself")
	}
	if len(value) == 0 || len(value) > fsm.MaxSecretBytes {
		return api.Setting{}, invalid(fmt.Sprintf("setting %s: the value must be %s", spec.Key, spec.Range()), "")
	}
	if err := c.s.cfg.ValidateSetting(spec.Key, value); err != nil {
		return api.Setting{}, invalid(err.Error(), "")
	}
	keyID, sealed, err := c.s.cfg.Seal(fsm.SettingSecret(spec.Key), []byte(value))
	if err != nil {
		return api.Setting{}, err
	}
	if _, err := c.propose(&fsm.SealSetting{Key: spec.Key, KeyID: keyID, Sealed: sealed, If: c.condition.match}); err != nil {
		return api.Setting{}, err
	}
	return settingOf(c.view, spec), nil
}

func unsetSetting(c *call, _ api.Nothing) (api.Setting, error) {
	spec, err := c.spec()
	if err != nil {
		return api.Setting{}, err
	}
	if _, err := c.propose(&fsm.UnsetSetting{Key: spec.Key, If: c.condition.match}); err != nil {
		return api.Setting{}, err
	}
	return settingOf(c.view, spec), nil
}

func exportSettings(c *call) (api.Settings, error) {
	all, err := c.boolParam("all")
	if err != nil {
		return api.Settings{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.Settings{}, err
	}
	return exported(v, all), nil
}

func exported(v fsm.View, all bool) api.Settings {
	out := api.Settings{Settings: map[string]string{}}
	for _, s := range fsm.Schema() {
		if s.Type != fsm.TypeSecret && !fsm.IsState(s.Key) && (all || v.SettingRow(s.Key) != nil) {
			out.Settings[s.Key] = v.Text(s.Key)
		}
	}
	return out
}

func importSettings(c *call, in api.Settings) (api.Settings, error) {
	if len(in.Settings) == 0 && !in.Reset {
		return api.Settings{}, invalid("the request contains no settings", `give them as {"settings": {"KEY": "VALUE"}}`)
	}
	values, warnings := map[string]string{}, []string(nil)
	for _, key := range slices.Sorted(maps.Keys(in.Settings)) {
		if fsm.IsState(key) { // Exports from older versions contain such keys.
			warnings = append(warnings, key+" is not imported, because it is runtime state rather than configuration: change it with usher setting set")
			continue
		}
		if err := c.checkSetting(key, in.Settings[key]); err != nil {
			return api.Settings{}, err
		}
		values[key] = in.Settings[key]
	}
	if in.Reset {
		v, err := c.read()
		if err != nil {
			return api.Settings{}, err
		}
		for _, row := range v.SettingRows() {
			if _, named := values[row.Key]; !named && survivesReset(row, c.r.Header.Get(api.HeaderWiden) != "") {
				values[row.Key] = row.Value
				warnings = append(warnings, fmt.Sprintf("%s is not reset, and stays %q: usher setting unset %[1]s resets it", row.Key, row.Value))
			}
		}
	}
	if _, err := c.propose(&fsm.ImportSettings{Pairs: pairsOf(values), Reset: in.Reset}); err != nil {
		return api.Settings{}, err
	}
	out := exported(c.view, false)
	out.Warnings = warnings
	return out, nil
}

// survivesReset reports whether an import with Reset keeps a setting that it does not name. canAsk means that the client
// knows how to consent to a change that widens access.
func survivesReset(row *fsm.Setting, canAsk bool) bool {
	switch row.Key {
	case settingAccess: // The first grant set this value, and an import does not include grants.
		return row.Value == fsm.AccessGranted
	case "door.identity_headers", "door.websocket_origins":
		// usher init sets these more strictly than their defaults, so otherwise most resets by older clients would be refused.
		return !canAsk && row.Value != "*"
	}
	return fsm.IsState(row.Key)
}

// settingHistory lists the audit rows about one setting, or about all settings.
func settingHistory(c *call) (api.List[api.Audit], error) {
	key := ""
	if c.r.PathValue("key") != "" {
		spec, err := c.spec()
		if err != nil {
			return api.List[api.Audit]{}, err
		}
		key = spec.Key
	}
	return c.auditPage(func(fsm.View) auditMatcher { return func(a *fsm.Audit) bool { return touchesSetting(a, key) } })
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
		Key: spec.Key, Value: v.Text(spec.Key), Source: api.SourceDefault, Default: spec.Default,
		Type: string(spec.Type), Accepts: spec.Range(), Values: spec.Values, Help: spec.Help,
	}
	if row := v.SettingRow(spec.Key); row != nil {
		s.Row, s.Source, s.By, s.At = rowOf(row.Meta), api.SourceCluster, row.By, row.At.Time()
	}
	return s
}
