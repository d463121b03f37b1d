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
}

// SavedSnapshots lists the snapshots that nodes have saved, newest first. List.Missing names the nodes that did not respond.
func (c *Client) SavedSnapshots(ctx context.Context, opts ...Option) (List[SavedSnapshot], error) {
	return get[List[SavedSnapshot]](ctx, c, "/v1/snapshots", opts)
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
