package door

import (
	"context"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestWarmConnections checks that a door keeps one connection to each agent with engines and does not keep redialing.
func TestWarmConnections(t *testing.T) {
	var mu sync.Mutex
	dials := map[peer.ID]int{}
	var cold peer.ID
	bubbleWith(t, 3, func(nd *node, cfg *Config) {
		cold = cfg.Self // the last one
		directory, dial := cfg.Directory, cfg.Peers.Dial
		cfg.Directory = func() *peers.Directory {
			dir := *directory()
			dir.Engines = slices.DeleteFunc(slices.Clone(dir.Engines), func(c placement.Candidate) bool { return c.Engine.Node() == cold })
			return &dir
		}
		cfg.Peers.Dial = func(ctx context.Context, to peer.ID) (net.Conn, error) {
			mu.Lock()
			defer mu.Unlock()
			dials[to]++
			return dial(ctx, to)
		}
	}, func(s *site) {
		time.Sleep(10 * time.Minute)
		mu.Lock()
		defer mu.Unlock()
		if a, b := dials[s.nodes[0].id], dials[s.nodes[1].id]; a != 2 || b != 2 || dials[cold] != 0 {
			t.Errorf("two agents with engines were dialled %d and %d times by two others each, one without %d times", a, b, dials[cold])
		}
	})
}
