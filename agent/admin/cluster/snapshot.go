package cluster

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net/http"
	"slices"
	"sync"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (h *handlers) snapshotRoutes() []rest.Route {
	return []rest.Route{
		rest.RawRoute(http.MethodGet, "/v1/snapshot", fsm.RoleAdmin,
			"Download the whole state with its secrets, encrypted to the recovery key", h.serveSnapshot,
			rest.WithQuery("stale", "use this node's local state, even if it may be out of date")),
		rest.ReadRoute("/v1/snapshots", fsm.RoleViewer, "List the snapshots that nodes have saved automatically, newest first",
			h.listSnapshots, rest.WithFallback, fanout.WithSoon,
			rest.WithQuery("limit", "maximum number of items, 1 to 1000; all by default")),
		rest.WriteRoute(http.MethodPost, "/v1/recovery-key/rotate", fsm.KindReplaceRecoveryKey,
			"Encrypt later snapshots to another recovery key", rotateRecoveryKey),
		rest.InternalRoute(http.MethodGet, "/v1/internal/snapshots", "List the snapshots that this node has saved", h.internalSnapshots),
	}
}

func rotateRecoveryKey(c *rest.Call, in api.RecoveryKeyChange) (api.Cluster, error) {
	// Try the key now, because an unusable key would make every later snapshot fail.
	if _, err := pki.SealTo(in.PublicKey, "test", nil); err != nil {
		return api.Cluster{}, rest.NewProblem(http.StatusUnprocessableEntity, api.CodeInvalid,
			"public_key is not the public half of a recovery key", "use usher snapshot key rotate")
	}
	if _, err := c.Propose(&fsm.ReplaceRecoveryKey{Public: in.PublicKey, Replaces: in.Replaces}); err != nil {
		return api.Cluster{}, err
	}
	return clusterOf(c.View)
}

const snapshotType = "application/vnd.usher.snapshot"

// serveSnapshot streams the state. Its length is not known in advance; the file's checksum shows
// whether it is complete.
func (h *handlers) serveSnapshot(c *rest.Call) {
	if _, err := c.Read(); err != nil {
		c.Fail(err)
		return
	}
	c.SetHeaders(snapshotType)
	out := &rest.StreamWriter{C: c}
	err := c.Backend().Snapshot(out, !c.Stale)
	switch {
	case err == nil:
	case errors.Is(err, snapshot.ErrNotReplayed):
		c.Fail(h.notReplayed())
	case !out.Started:
		c.Fail(err)
	default:
		c.Log().Warn().Err(err).Msg("a snapshot was not sent completely")
		panic(http.ErrAbortHandler) // The status 200 has been sent, so only aborting shows the client that the snapshot is incomplete.
	}
}

// notReplayed returns the problem for snapshot.ErrNotReplayed, which names this node's last automatic snapshot.
func (h *handlers) notReplayed() *api.Problem {
	next := "start a majority of the voters, or ask a node that has kept running"
	saved, _ := h.SavedSnapshots() // An error costs only the hint.
	if len(saved) > 0 {
		last := slices.MaxFunc(saved, func(a, b api.SavedSnapshot) int { return a.At.Compare(b.At) })
		next += "; this node's last automatic snapshot is " + last.Name + ", in its snapshot_dir"
	}
	return rest.NewProblem(http.StatusConflict, api.CodeConflict, snapshot.ErrNotReplayed.Error(), next)
}

// listSnapshots collects the lists of saved snapshots from all nodes that store the Raft log.
func (h *handlers) listSnapshots(c *rest.Call) (api.List[api.SavedSnapshot], error) {
	limit, err := c.LimitOr(math.MaxInt / 2)
	if err != nil {
		return api.List[api.SavedSnapshot]{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.List[api.SavedSnapshot]{}, err
	}
	var servers []api.Ref
	for _, n := range v.Nodes() {
		if n.Class == peer.ClassServer {
			servers = append(servers, api.Ref{ID: n.ID, Name: n.Name})
		}
	}
	return h.snapshots.Get(c, func(c *rest.Call, partial *fanout.Progress[api.SavedSnapshot]) api.List[api.SavedSnapshot] {
		var mu sync.Mutex
		var failures []string
		var failed []api.Ref
		query := func(ctx context.Context, n api.Ref) ([]api.SavedSnapshot, error) {
			part, err := h.snapshotsOn(ctx, c, n.ID)
			if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeInternal {
				mu.Lock()
				defer mu.Unlock()
				failures = append(failures, n.Name+": "+p.Detail)
				failed = append(failed, n)
			}
			part.Items = slices.Clone(part.Items)
			for i := range part.Items {
				part.Items[i].Node = n
			}
			return part.Items, err
		}
		out := fanout.Collect(c, servers, partial, query, fanout.TopOfParts(limit, func(a, b *api.SavedSnapshot) int {
			return cmp.Or(b.At.Compare(a.At), cmp.Compare(a.Node.Name, b.Node.Name))
		}))
		slices.Sort(failures)
		slices.SortFunc(failed, rest.ByName)
		out.Failures, out.Failed = failures, failed
		return out
	})
}

func (h *handlers) snapshotsOn(ctx context.Context, c *rest.Call, id peer.ID) (api.List[api.SavedSnapshot], error) {
	if id == c.Self() {
		return h.internalSnapshots(c, api.Nothing{})
	}
	return c.Peers().SavedSnapshots(ctx, id)
}

func (h *handlers) internalSnapshots(c *rest.Call, _ api.Nothing) (api.List[api.SavedSnapshot], error) {
	all, err := h.SavedSnapshots()
	if err != nil {
		return api.List[api.SavedSnapshot]{}, rest.NewProblem(http.StatusInternalServerError, api.CodeInternal,
			"cannot read the snapshot directory: "+err.Error(), "")
	}
	return api.List[api.SavedSnapshot]{Items: rest.NonNil(all)}, nil
}
