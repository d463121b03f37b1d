package agent

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/autopilot"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// A node that was removed while it was off, or cut off, learns it from no log entry:
// nobody speaks to it any more. While it hears of no leader it therefore asks.

// removal deals with removed nodes: this one, and others.
type removal struct {
	*node.Node
	store *consensus.Store
	port  *transport.Port
	nodes *dialer
}

const (
	removalPause   = 3 * time.Second  // without a leader, and between questions
	removalTimeout = 2 * time.Second  // for one address
	removalAnswers = 2                // are enough for one time: each costs a handshake, and all agents ask
	disownedEvery  = 15 * time.Second // with a leader: of servers that are away
	burstPause     = 10 * time.Millisecond
	mayAskFor      = 5 * time.Second // a node that is removed while it runs asks once and stops
)

// answerRemoved answers a node that asks whether it was removed. One that keeps asking still runs,
// maybe with others that were removed.
func (r *removal) answerRemoved(id peer.ID) bool {
	if !r.View().Removed(id) {
		return false
	}
	about, text, now := "removed "+string(id), "", r.Now()
	if r.Notices.Age(about, now) > mayAskFor {
		text = fmt.Sprintf("a machine that was removed runs on (node ID %s), maybe in another cluster: usher leave --purge there ends that", id)
	}
	r.Notices.Set(about, text, now)
	return true
}

// askIfRemoved asks while no leader is known, and returns ErrRemoved when a member says that this
// node was removed. While a leader is known, that member is in another cluster: see warnIfDisowned.
func (r *removal) askIfRemoved(ctx context.Context) error {
	for asked := r.Now(); ; {
		select {
		case <-time.After(removalPause):
		case <-ctx.Done():
			return nil
		}
		switch now := r.Now(); {
		case r.store.Status().Leader == "":
			if r.wasRemoved(ctx) {
				return ErrRemoved
			}
		case now.Sub(asked) >= disownedEvery:
			asked = now
			r.warnIfDisowned(ctx)
		}
	}
}

// warnIfDisowned asks the servers that gossip does not reach whether they have removed this node. That is so after
// usher recover on one of them, which makes a second cluster.
func (r *removal) warnIfDisowned(ctx context.Context) {
	alive := map[peer.ID]bool{r.Self: true}
	for _, p := range r.nodes.gossip.Load().Peers() {
		alive[p.ID] = p.Status == peer.StatusAlive
	}
	for _, n := range r.View().Nodes() {
		if n.Class != peer.ClassServer || alive[n.ID] {
			continue
		}
		if removed, err := r.ask(ctx, n.Addr); err == nil && removed {
			r.Log.Error().Str(logs.Peer, string(n.ID)).Str(logs.NodeName, n.Name).Msg("a server goes on in a cluster of its own and has removed this node")
			r.Notices.Set("disowned "+string(n.ID), fmt.Sprintf("there are two clusters: %s goes on in one of its own and has removed this node, "+
				"as usher recover does; decide for one, and stop the agents of the other and run usher leave --purge on its machines", n.Name), r.Now())
		}
	}
}

// wasRemoved asks a few nodes whether this one was removed, others each time, until one says yes.
func (r *removal) wasRemoved(ctx context.Context) bool {
	contacts := r.nodes.contacts()
	rand.Shuffle(len(contacts), func(i, j int) { contacts[i], contacts[j] = contacts[j], contacts[i] })
	answers := 0
	for _, addr := range contacts {
		if answers == removalAnswers {
			break
		}
		removed, err := r.ask(ctx, addr)
		if removed {
			r.Log.Error().Str(logs.Addr, addr).Msg("a member says that this node was removed from the cluster")
			return true
		}
		if err != nil {
			r.Log.Debug().Err(err).Str(logs.Addr, addr).Msg("cannot ask whether this node was removed")
			continue
		}
		answers++
	}
	return false
}

func (r *removal) ask(ctx context.Context, addr string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, removalTimeout)
	defer cancel()
	conn, err := r.port.Dial(ctx, transport.Target{Addr: addr}, transport.ProtoJoin)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	return pki.AskRemoved(ctx, conn, r.Self)
}

// closeConnections closes this node's connections with removed nodes; new ones are refused in the
// handshake. A removed node has a moment to learn of it first, so that it stops
// instead of asking for ever.
func (r *removal) closeConnections(ctx context.Context) error {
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
					r.port.CloseConns(id)
					r.Log.Debug().Str(logs.Peer, string(id)).Msg("connections with a removed node closed")
				}
			}
			continue // the view is older than the wait
		}
		select {
		case <-v.Newer():
		case <-ctx.Done():
			return nil
		}
		select { // let a burst of changes pass
		case <-time.After(burstPause):
		case <-ctx.Done():
			return nil
		}
	}
}
