package api

import (
	"context"
	"net/http"
	"time"
)

// Setting describes a setting, its current value and the values that it accepts.
type Setting struct {
	Meta
	Row
	Key     string    `json:"key"`
	Value   string    `json:"value"`  // the current value, in canonical form
	Source  string    `json:"source"` // default or cluster
	Default string    `json:"default"`
	Type    string    `json:"type"`
	Accepts string    `json:"accepts"`          // a description of the valid values
	Values  []string  `json:"values,omitempty"` // the choices, if the type is an enum
	Help    string    `json:"help"`
	By      string    `json:"by,omitempty"` // who set it
	At      time.Time `json:"at,omitzero"`
	// Warnings describes possibly unintended effects of a change. It is set only in the response to that change.
	Warnings []string `json:"warnings,omitempty"`
	Actions  []Action `json:"actions,omitempty"` // the steps that Warnings suggest
}

// OnlyRow marks a response that changes only when its etag does, so that If-None-Match can be used.
func (Setting) OnlyRow() {}

// Sources of a setting's value.
const (
	SourceDefault = "default"
	SourceCluster = "cluster"
)

// SettingValue is the body of PUT /v1/settings/{key}.
type SettingValue struct {
	Value string `json:"value"`
}

// Settings is the format of exports and imports, and maps keys to values. With Reset, an import restores the defaults of the
// settings that it does not list. An import is atomic.
type Settings struct {
	Meta
	Settings map[string]string `json:"settings"`
	Reset    bool              `json:"reset,omitempty"`
	// Warnings name the settings that an import has left as they are; only its response has them.
	Warnings []string `json:"warnings,omitempty"`
	Actions  []Action `json:"actions,omitempty"` // the steps that Warnings suggest
}

// Event reports which tables of the state have changed since an earlier revision. One event may cover several changes.
type Event struct {
	Revision uint64   `json:"revision"`
	Tables   []string `json:"tables"` // such as settings, nodes or tasks
	// Since is the earlier revision. It is zero if that is unknown. Tables then lists every table, and the client should reload
	// everything.
	Since uint64 `json:"since,omitempty"`
}

// Settings lists all settings with their current values, sorted by key.
func (c *Client) Settings(ctx context.Context, opts ...Option) (List[Setting], error) {
	return c.get[List[Setting]](ctx, "/v1/settings", opts)
}

// Setting returns one setting.
func (c *Client) Setting(ctx context.Context, key string, opts ...Option) (Setting, error) {
	return c.get[Setting](ctx, "/v1/settings/"+segment(key), opts)
}

// SetSetting gives a setting a value, in any accepted spelling.
func (c *Client) SetSetting(ctx context.Context, key, value string, opts ...Option) (Setting, error) {
	return c.exchange[Setting](ctx, http.MethodPut, "/v1/settings/"+segment(key), SettingValue{Value: value}, opts)
}

// UnsetSetting restores a setting's default.
func (c *Client) UnsetSetting(ctx context.Context, key string, opts ...Option) (Setting, error) {
	return c.exchange[Setting](ctx, http.MethodDelete, "/v1/settings/"+segment(key), nil, opts)
}

// ExportSettings returns the settings that have been set, in the format of ImportSettings. With all, it includes those that have
// their defaults.
func (c *Client) ExportSettings(ctx context.Context, all bool, opts ...Option) (Settings, error) {
	if all {
		opts = append(opts, func(q *query) { q.values.Set("all", "") })
	}
	return c.get[Settings](ctx, "/v1/settings/export", opts)
}

// ImportSettings changes several settings atomically.
func (c *Client) ImportSettings(ctx context.Context, s Settings, opts ...Option) (Settings, error) {
	return c.exchange[Settings](ctx, http.MethodPost, "/v1/settings/import", s, opts)
}

// SettingHistory lists the changes to a setting, newest first. If key is "", it covers all settings.
func (c *Client) SettingHistory(ctx context.Context, key string, opts ...Option) (List[Audit], error) {
	if key == "" {
		return c.get[List[Audit]](ctx, "/v1/settings-history", opts)
	}
	return c.get[List[Audit]](ctx, "/v1/settings/"+segment(key)+"/history", opts)
}
