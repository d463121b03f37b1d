package agent

import (
	"context"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/fsm/peer"
)

// sessionsOf returns a function that queries another node for a user's sessions. It serves the portal page on which users end their
// own sessions.
func sessionsOf(calls *rpc.Client) func(context.Context, peer.ID, door.SessionQuery) ([]door.SessionInfo, error) {
	return func(ctx context.Context, node peer.ID, q door.SessionQuery) ([]door.SessionInfo, error) {
		f := rpc.SessionFilter{User: q.User}
		if q.User == "" {
			f.Search = q.ID.String()
		}
		found, err := calls.Sessions(ctx, node, f, api.MaxPage, "")
		if err != nil {
			return nil, err
		}
		var out []door.SessionInfo
		for _, s := range found.Items {
			id, err := door.ParseSessionID(s.ID)
			if err != nil || q.User == "" && id != q.ID { // older versions ignore the Search filter
				continue
			}
			out = append(out, door.SessionInfo{ID: id, Engine: s.Engine, Created: s.Created, LastSeen: s.LastSeen, Documents: s.Documents, User: s.User})
		}
		return out, nil
	}
}
