package api

import (
	"context"
	"io"
	"net/http"
	"time"
)

// SnapshotIdle is how long a download of a snapshot may receive no data before it fails.
const SnapshotIdle = 30 * time.Second

// SavedSnapshot describes a snapshot of the state that a node has saved automatically.
type SavedSnapshot struct {
	Node Ref       `json:"node"`
	Name string    `json:"name"` // the file name
	At   time.Time `json:"at"`
	Size int64     `json:"size"`

	// Libraries names the libraries that have a verified backup of the same name, separated by commas.
	Libraries string `json:"libraries,omitempty"`
	// RecoveryKeyID identifies the key that opens the snapshot. It is absent if an older version saved the file.
	RecoveryKeyID string `json:"recovery_key_id,omitempty"`
}

// RecoveryKeyChange is the body of POST /v1/recovery-key/rotate. The caller generates the key, so no node ever sees its private half.
type RecoveryKeyChange struct {
	PublicKey []byte `json:"public_key"`
	Replaces  string `json:"replaces"` // the current Cluster.RecoveryKeyID
}

// RotateRecoveryKey makes the cluster encrypt later snapshots to another key. Store that key first, because the change may take effect
// even if this call fails.
func (c *Client) RotateRecoveryKey(ctx context.Context, change RecoveryKeyChange, opts ...Option) (Cluster, error) {
	return c.exchange[Cluster](ctx, http.MethodPost, "/v1/recovery-key/rotate", change, opts)
}

// SavedSnapshots lists the snapshots that nodes have saved, newest first. List.Missing names the nodes that did not respond.
func (c *Client) SavedSnapshots(ctx context.Context, opts ...Option) (List[SavedSnapshot], error) {
	return c.get[List[SavedSnapshot]](ctx, "/v1/snapshots", opts)
}

// Snapshot writes the whole state, encrypted to the recovery key, to w. Verify the snapshot's checksum to be sure that it is
// complete. The only time limits are ctx and SnapshotIdle.
func (c *Client) Snapshot(ctx context.Context, w io.Writer, opts ...Option) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(SnapshotIdle, func() { cancel(context.DeadlineExceeded) })
	defer idle.Stop()
	resp, err := c.send(ctx, http.MethodGet, "/v1/snapshot", nil, newQuery(opts))
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return c.refusal(resp)
	}
	_, err = io.Copy(w, &watched{resp.Body, idle})
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// watched is a reader that resets an idle timer whenever data arrives.
type watched struct {
	io.Reader
	idle *time.Timer
}

// Read implements io.Reader.
func (w *watched) Read(b []byte) (int, error) {
	n, err := w.Reader.Read(b)
	if n > 0 {
		w.idle.Reset(SnapshotIdle)
	}
	return n, err
}
