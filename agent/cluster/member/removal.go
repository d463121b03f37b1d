package member

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/autopilot"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// ErrRemoved means that this node was permanently removed from the cluster.
var ErrRemoved = config.Permanent(errors.New("this node was removed from the cluster"))

// Removals detects that this node was removed from the cluster, and disconnects other nodes that were removed.
//
// A node that was removed while it was down or partitioned never receives the log entry, because no node replicates to it any more.
// So while a node knows no leader, it asks the others whether it was removed.
type Removals struct {
	*node.Node
	Store *consensus.Store
	Port  *transport.Port
	Nodes *Dialer
}

const (
	removalPause      = 3 * time.Second  // interval between queries while there is no leader
	removalTimeout    = 2 * time.Second  // per address
	removalResponses  = 2                // responses needed per round; each costs a handshake, and all agents query
	splitCheckEvery   = 15 * time.Second // interval between queries to missing nodes while there is a leader
	burstPause        = 10 * time.Millisecond
	stillRunningAfter = 5 * time.Second // a removed node normally queries once and exits; warn if it continues for longer
)

// HandleQuery reports whether the querying node was removed. If a removed node keeps querying, it raises a warning: that node is
// still running, possibly together with other removed nodes.
func (r *Removals) HandleQuery(id peer.ID) bool {
	if !r.View().Removed(id) {
		return false
	}
	about, text, now := "removed "+string(id), "", r.Now()
	if r.Notices.Age(about, now) > stillRunningAfter {
		text = fmt.Sprintf("a removed node is still running (node ID %s), possibly in a separate cluster: "+
			"run usher leave --purge on that machine", id)
	}
	r.Notices.Set(about, text, now)
	return true
}

// WatchSelf queries other nodes while no leader is known, and returns ErrRemoved if one reports that this node was removed. If
// such a report arrives while a leader is known, the cluster has split; see warnIfSplit.
func (r *Removals) WatchSelf(ctx context.Context) error {
	var lastQuery time.Time
	for lastCheck := r.Now(); ; {
		select {
		case <-time.After(removalPause):
		case <-ctx.Done():
			return nil
		}

		// A new node has no leader until it is replicated to. Its only contact is often that leader, which it must not keep busy.
		now := r.Now()
		isWaiting := r.View().Cluster() == nil && now.Sub(lastQuery).Abs() < splitCheckEvery
		switch {
		case isWaiting:
		case r.Store.Status().Leader == "":
			lastQuery = now
			if r.wasRemoved(ctx) {
				return ErrRemoved
			}
		case now.Sub(lastCheck) >= splitCheckEvery:
			lastCheck = now
			r.warnIfSplit(ctx)
		}
	}
}

// warnIfSplit asks the nodes that are missing from gossip whether they have removed this node, and warns if so. That happens
// when usher recover is run on one of them, which creates a second cluster.
func (r *Removals) warnIfSplit(ctx context.Context) {
	alive := map[peer.ID]bool{r.Self: true}
	for _, p := range r.Nodes.gossip.Load().Peers() {
		alive[p.ID] = p.Status.Running()
	}

	for _, n := range r.View().Nodes() {
		hasRun := n.Boot > 0 // Otherwise it has no state from which to form a cluster.
		if n.Class != peer.ClassServer || alive[n.ID] || !hasRun {
			continue
		}
		if removed, err := r.query(ctx, n.Addr); err == nil && removed {
			r.Log.Error().Str(logs.Peer, string(n.ID)).Str(logs.NodeName, n.Name).
				Msg("another node has formed a separate cluster and removed this node")
			r.Notices.SetCritical("disowned "+string(n.ID), fmt.Sprintf("there are two clusters: %s has formed its own and removed this "+
				"node, as usher recover does; choose the cluster to keep, then stop the other cluster's agents and run usher "+
				"leave --purge on its machines", n.Name), r.Now())
		}
	}
}

// wasRemoved queries a few randomly chosen nodes, and reports whether any of them says that this node was removed.
func (r *Removals) wasRemoved(ctx context.Context) bool {
	contacts := r.Nodes.Contacts()
	rand.Shuffle(len(contacts), func(i, j int) { contacts[i], contacts[j] = contacts[j], contacts[i] })
	responses := 0
	for _, addr := range contacts {
		if responses == removalResponses {
			break
		}
		removed, err := r.query(ctx, addr)
		if removed {
			r.Log.Error().Str(logs.Addr, addr).Msg("a member says that this node was removed from the cluster")
			return true
		}
		if err != nil {
			r.Log.Debug().Err(err).Str(logs.Addr, addr).Msg("cannot ask whether this node was removed")
			continue
		}
		responses++
	}
	return false
}

func (r *Removals) query(ctx context.Context, addr string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, removalTimeout)
	defer cancel()
	conn, err := r.Port.Dial(ctx, transport.Target{Addr: addr}, transport.ProtoJoin)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	return pki.AskRemoved(ctx, conn, r.Self)
}

// CloseConnections closes this node's connections to removed nodes; the handshake already rejects new ones. It first waits briefly,
// so that a removed node can learn of its removal and exit instead of retrying forever.
func (r *Removals) CloseConnections(ctx context.Context) error {
	closed := map[peer.ID]bool{}
	for {
		v := r.View()
		due := map[peer.ID]bool{}
		for _, gone := range v.RemovedNodes() {
			if !closed[gone.ID] {
				due[gone.ID] = true
			}
		}
		if len(due) > 0 {
			select {
			case <-time.After(autopilot.RemovalGrace):
			case <-ctx.Done():
				return nil
			}
			for id := range due {
				closed[id] = true
				if id != r.Self {
					r.Port.CloseConns(id)
					r.Log.Debug().Str(logs.Peer, string(id)).Msg("connections with a removed node closed")
				}
			}
			continue // more nodes may have been removed during the wait, so read the view again
		}
		select {
		case <-v.Newer():
		case <-ctx.Done():
			return nil
		}
		select { // handle a burst of changes in one iteration
		case <-time.After(burstPause):
		case <-ctx.Done():
			return nil
		}
	}
}
