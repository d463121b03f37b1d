package door

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// newPeerPools returns the connection pools, one for each other agent.
func (d *Door) newPeerPools(m *upstream.Metrics) *upstream.Pools[peer.ID] {
	return upstream.NewPools(func(id peer.ID) upstream.Config {
		return upstream.Config{
			Dial:      func(ctx context.Context) (net.Conn, error) { return d.dialPeer(ctx, id) },
			DialTrunk: func(ctx context.Context) (net.Conn, error) { return d.dialTrunk(ctx, id) },
			Crowd:     d.cfg.Peers.Crowd, DialTimeout: peerDial, MaxDials: peerDials,
			Buffers: &d.buffers, Metrics: m, Now: d.cfg.Now, AnyByte: true, KeepsIdle: true,
		}
	})
}

// refusalPause is the delay before a refused connection is retried. A single refusal may only mean that the listener is just
// starting.
const refusalPause = 10 * time.Millisecond

// dialPeer connects to another agent's door; a refused connection is tried twice.
func (d *Door) dialPeer(ctx context.Context, to peer.ID) (net.Conn, error) {
	conn, err := d.cfg.Peers.Dial(ctx, to)
	if upstream.Refused(err) {
		select {
		case <-time.After(refusalPause):
			conn, err = d.cfg.Peers.Dial(ctx, to)
		case <-ctx.Done():
		}
	}
	if err != nil {
		return nil, fmt.Errorf("dial agent %s: %w", to, err)
	}
	return conn, nil
}

// dialTrunk opens a trunk to another agent's door. It logs failures, because no request waits for the result.
func (d *Door) dialTrunk(ctx context.Context, to peer.ID) (net.Conn, error) {
	conn, err := d.cfg.Peers.DialTrunk(ctx, to)
	if err != nil {
		d.log.Debug().Str(logs.Peer, string(to)).Err(err).Msg("cannot open a trunk to an agent: each request uses its own connection")
	}
	return conn, err
}
