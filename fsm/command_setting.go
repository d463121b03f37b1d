package fsm

import (
	"fmt"
	"strings"
)

// SetSetting gives a setting a value.
type SetSetting struct {
	Key   string
	Value string // any accepted spelling; stored in canonical form
	If    Match
}

func (*SetSetting) kind() Kind                       { return KindSetSetting }
func (c *SetSetting) auditSummary() (string, string) { return c.Key, clip(c.Value, 256) }
func (c *SetSetting) level() uint32                  { return levelOf(c.Key, c.Value) }

func (c *SetSetting) apply(t *tx) *Error {
	old := get[*Setting](t.txn, tableSettings, c.Key)
	if err := match(c.If, metaOf(old), "setting "+c.Key); err != nil {
		return err
	}
	canon, err := t.settings().canonical(c.Key, c.Value)
	if err != nil {
		return err
	}
	t.putSetting(old, c.Key, canon)
	return nil
}

// UnsetSetting resets a setting to its default.
type UnsetSetting struct {
	Key string
	If  Match
}

func (*UnsetSetting) kind() Kind                       { return KindUnsetSetting }
func (c *UnsetSetting) auditSummary() (string, string) { return c.Key, "default" }
func (c *UnsetSetting) level() uint32                  { return levelOf(c.Key, "") }

func (c *UnsetSetting) apply(t *tx) *Error {
	if _, ok := t.settings().find(c.Key); !ok {
		return t.settings().unknown(c.Key)
	}
	old := get[*Setting](t.txn, tableSettings, c.Key)
	if err := match(c.If, metaOf(old), "setting "+c.Key); err != nil {
		return err
	}
	if old == nil {
		return nil // unset already
	}
	t.del(tableSettings, old)
	t.dropSettingSecret(c.Key)
	return nil
}

// ImportSettings sets several settings atomically.
type ImportSettings struct {
	Pairs []Pair
	Reset bool // reset all other settings, except secrets, to their defaults
}

func (*ImportSettings) kind() Kind { return KindImportSettings }
func (c *ImportSettings) auditSummary() (string, string) {
	keys := make([]string, len(c.Pairs))
	for i, p := range c.Pairs {
		keys[i] = p.Key
	}
	return "settings", clip(fmt.Sprintf("%d: %s", len(keys), strings.Join(keys, ",")), 256)
}

func (c *ImportSettings) level() uint32 {
	level := uint32(1)
	for _, p := range c.Pairs {
		level = max(level, levelOf(p.Key, p.Value))
	}
	return level
}

func (c *ImportSettings) apply(t *tx) *Error {
	canon := make(map[string]string, len(c.Pairs))
	for _, p := range c.Pairs {
		v, err := t.settings().canonical(p.Key, p.Value)
		if err != nil {
			return err
		}
		if _, twice := canon[p.Key]; twice {
			return refuse(CodeInvalid, "setting %q is named twice", p.Key)
		}
		canon[p.Key] = v
	}
	if c.Reset {
		for _, s := range all[*Setting](t.txn, tableSettings) {
			if _, named := canon[s.Key]; !named && s.Value != SealedValue { // an import cannot contain secrets
				t.del(tableSettings, s)
			}
		}
	}
	for _, p := range c.Pairs { // the given order, never map order
		old := get[*Setting](t.txn, tableSettings, p.Key)
		if old == nil || old.Value != canon[p.Key] {
			t.putSetting(old, p.Key, canon[p.Key])
		}
	}
	return nil
}

// settings returns the settings that exist at the cluster's feature level.
func (t *tx) settings() settingList { return settingsOf(t.txn) }

func (t *tx) putSetting(old *Setting, key, value string) {
	row := &Setting{Meta: t.changed(metaOf(old)), Key: key, Value: value, By: t.actor.String(), At: t.now}
	t.put(tableSettings, row)
}

func metaOf(s *Setting) Meta {
	if s == nil {
		return Meta{}
	}
	return s.Meta
}

// IsState reports whether a setting records a temporary state of the cluster instead of its configuration. Exports, imports
// and restores into a running cluster leave such settings alone.
func IsState(key string) bool { return key == string(SchedulerPause) || key == SettingClosed }
