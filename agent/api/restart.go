package api

import (
	"context"
	"net/http"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// DefaultRestartDeadline is how long a restart waits for sessions by default.
const DefaultRestartDeadline = 30 * time.Minute

// PlannedRestart describes a drain that ends after the node's next start.
type PlannedRestart struct {
	Boot      uint64     `json:"boot"`      // the node has restarted once Node.Boot is higher
	Then      peer.State `json:"then"`      // the state to which it returns
	Automatic bool       `json:"automatic"` // the agent exits when it is drained
	KeepApps  bool       `json:"keep_apps,omitempty"`
}

// RestartSpec is the body of POST /v1/nodes/{id}/restart.
type RestartSpec struct {
	// Deadline is how long the drain waits for sessions to end. Zero means DefaultRestartDeadline. Task runs are always waited for.
	Deadline Duration `json:"deadline,omitzero"`
	Reason   string   `json:"reason,omitempty"`
	// KeepApps restarts only the agent. The engine for apps restarts when it next has no users.
	KeepApps bool `json:"keep_apps,omitempty"`
}

// Installation describes the binary that a restart of a node would start.
type Installation struct {
	Meta
	Version      string `json:"version"`
	FeatureLevel uint32 `json:"feature_level"`
	Outdated     bool   `json:"outdated"`          // the running agent was started from an earlier file
	Problem      string `json:"problem,omitempty"` // why the node cannot be restarted; "" if it can
	// Disconnected is the number of WebSockets and streams that the agent's last exit has ended, if that was a planned restart.
	Disconnected int `json:"disconnected"`
}

// Installation has a node's installed binary check the node's configuration.
func (c *Client) Installation(ctx context.Context, node string, opts ...Option) (Installation, error) {
	return c.exchange[Installation](ctx, http.MethodPost, "/v1/nodes/"+segment(node)+"/installation", nil, opts)
}

// Restart drains a node, after which its agent exits, is started again and returns the node to its previous state. It returns when the
// drain has begun.
func (c *Client) Restart(ctx context.Context, node string, s RestartSpec, opts ...Option) (Node, error) {
	return c.exchange[Node](ctx, http.MethodPost, "/v1/nodes/"+segment(node)+"/restart", s, opts)
}
