package agent

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/wire/edge"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// connectEdges keeps the door connected to the edges in the state, from the moment when it can serve users.
func (a *Agent) connectEdges(ctx context.Context, r *running) error {
	var secret []byte
	for changed := r.projection.Opened(); ; {
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
		v := a.node.View()
		addresses := v.EdgesOf(a.node.Self)
		if len(addresses) == 0 || fsm.EdgeSecret.In(v) == "" {
			addresses, secret = nil, nil
		} else if plain, err := a.vault.Secret(v, fsm.SettingSecret(string(fsm.EdgeSecret))); err != nil {
			a.node.Log.Warn().Err(err).Msg("cannot decrypt edge.secret; the previous secret stays in use")
		} else {
			secret = plain
		}
		r.door.Edges().Set(addresses, string(secret))
		changed = v.Newer()
		select {
		// Update at most once a second, because a busy cluster changes its state thousands of times in that time.
		case <-time.After(time.Second):
		case <-ctx.Done():
		}
	}
}

// connectedEdges returns the IDs of the configured edges that can send users to this door, for the node's load report. If the door has
// no TLS, d is nil and the result is empty.
func connectedEdges(v fsm.View, d *edge.Dialer) (out []peer.EdgeID) {
	for _, address := range fsm.EdgeAddresses.In(v) {
		if d != nil && d.Err(address) == nil {
			out = append(out, peer.EdgeIDOf(address))
		}
	}
	return out
}
