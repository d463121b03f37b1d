package door

import (
	"context"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	warmPeers   = 16               // agents to which a door keeps a connection; it dials the others on demand
	warmFor     = 40 * time.Second // an idle connection is used again after this time, before the pool closes it
	warmMost    = 8                // requests begun in one sweep, because all doors do the same when a cluster starts
	warmTimeout = 4 * peerDial     // long, because giving up on a slow agent costs it another handshake
)

// warm keeps a connection open to each of warmNodes. Without one, the first placement queries of a burst would wait for a TLS
// handshake and time out, and all those sessions would go to the local engine.
func (d *Door) warm(dir *Directory) {
	begun := 0
	for id := range warmNodes(d.cfg.Self, dir) {
		if s, _ := d.peerWatch.of(id); s != reachable {
			continue // it is being checked anyway
		}
		if dir.Nodes[id].Status != peer.StatusAlive || d.peers.To(id).UsedWithin(warmFor) {
			continue
		}
		if _, already := d.warming.LoadOrStore(id, true); already {
			continue
		}
		d.spawn(func() {
			defer d.warming.Delete(id)
			if !d.sendWarmingRequest(id) {
				select { // doors must not retry in step
				case <-time.After(rand.N(askAgainMost)):
				case <-d.life.ctx.Done():
				}
			}
		})
		if begun++; begun == warmMost {
			return
		}
	}
}

// sendWarmingRequest makes an empty call and reports whether it was answered. No user waits for it, so a late answer
// starts no reachability check. On an overloaded cluster, such checks would cut connections that then had to be warmed
// again.
func (d *Door) sendWarmingRequest(id peer.ID) bool {
	ctx, cancel := context.WithTimeout(d.life.ctx, warmTimeout)
	defer cancel()
	resp, err := d.peers.To(id).RoundTrip(ctx, &upstream.Request{
		Method: http.MethodPost, Target: askPath, Host: string(id), Background: true,
		Header: http.Header{"Content-Type": {"application/json"}}, Content: []byte("{}"),
	})
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, io.LimitReader(resp.Body, maxControlBytes))
	return err == nil && resp.Status == http.StatusOK
}

// warmNodes returns the next warmPeers nodes with engines after self, in the order of their IDs and without lost ones.
// Each agent is thus kept warm by about as many doors, however large the cluster is.
func warmNodes(self peer.ID, dir *Directory) map[peer.ID]bool {
	nodes := nodesWithEngines(dir)
	maps.DeleteFunc(nodes, func(id peer.ID, _ bool) bool { return id == self || lostNode(dir.Nodes[id].Status) })
	if len(nodes) <= warmPeers {
		return nodes
	}
	ids := slices.Sorted(maps.Keys(nodes))
	next, _ := slices.BinarySearch(ids, self)
	clear(nodes)
	for i := range warmPeers {
		nodes[ids[(next+i)%len(ids)]] = true
	}
	return nodes
}
