package api

import (
	"context"
	"net/http"
)

// ConfigReload is the result of reloading a node's configuration. Both lists hold keys of the configuration file.
type ConfigReload struct {
	Meta
	Applied      []string `json:"applied"`       // keys that this reload has changed
	NeedsRestart []string `json:"needs_restart"` // keys that keep their running values until the agent restarts
	// Removed names the engines and programs that the node no longer has, as "engine NAME" and "program NAME".
	Removed []string `json:"removed,omitempty"`
}

// ReloadConfig makes the responding node read its configuration again. If that is invalid, nothing changes. It needs no quorum.
func (c *Client) ReloadConfig(ctx context.Context, opts ...Option) (ConfigReload, error) {
	return c.exchange[ConfigReload](ctx, http.MethodPost, "/v1/reload", nil, opts)
}
