package admin

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net/http"
	"slices"
	"sync"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// listSnapshots collects the lists of saved snapshots from all nodes that store the Raft log.
func listSnapshots(c *call) (api.List[api.SavedSnapshot], error) {
	limit, err := c.limitOr(math.MaxInt / 2)
	if err != nil {
		return api.List[api.SavedSnapshot]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.SavedSnapshot]{}, err
	}
	var servers []api.Ref
	for _, n := range v.Nodes() {
		if n.Class == peer.ClassServer {
			servers = append(servers, api.Ref{ID: n.ID, Name: n.Name})
		}
	}
	return c.s.snapshots.answer(c, func(c *call, partial *progress[api.SavedSnapshot]) api.List[api.SavedSnapshot] {
		var mu sync.Mutex
		var failures []string
		query := func(ctx context.Context, n api.Ref) ([]api.SavedSnapshot, error) {
			part, err := c.snapshotsOn(ctx, n.ID)
			if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeInternal {
				mu.Lock()
				defer mu.Unlock()
				failures = append(failures, n.Name+": "+p.Detail)
			}
			part.Items = slices.Clone(part.Items)
			for i := range part.Items {
				part.Items[i].Node = n
			}
			return part.Items, err
		}
		out := gatherParts(c, servers, partial, query, topOfParts(limit, func(a, b *api.SavedSnapshot) int {
			return cmp.Or(b.At.Compare(a.At), cmp.Compare(a.Node.Name, b.Node.Name))
		}))
		slices.Sort(failures)
		out.Failures = failures
		return out
	})
}

func (c *call) snapshotsOn(ctx context.Context, id peer.ID) (api.List[api.SavedSnapshot], error) {
	if id == c.self() {
		return internalSnapshots(c, api.Nothing{})
	}
	return c.s.cfg.Peers.SavedSnapshots(ctx, id)
}

func internalSnapshots(c *call, _ api.Nothing) (api.List[api.SavedSnapshot], error) {
	all, err := c.s.cfg.SavedSnapshots()
	if err != nil {
		return api.List[api.SavedSnapshot]{}, problem(http.StatusInternalServerError, api.CodeInternal, "cannot read the snapshot directory: "+err.Error(), "")
	}
	return api.List[api.SavedSnapshot]{Items: list(all)}, nil
}
