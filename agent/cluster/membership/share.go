package membership

import (
	"math/rand/v2"
	"net"
	"sync"

	"github.com/ushercluster/usher/fsm/peer"
)

// Handshakes are most of what gossip costs when a large cluster starts. Such a cluster saves them in two ways: a pair of nodes shares
// one connection, and news goes to nodes that are already connected.

// offerPacket says that the dialing node reads packets from this connection too. It has none of memberlist's types, so older agents
// drop it.
const offerPacket = "\xf0"

// minRecipients is the number of connections from which news alone opens no further one. It is how often memberlist repeats a message
// in a cluster of 10 to 99 nodes.
const minRecipients = 8

// offers holds the newest connection that each node has offered.
type offers struct{ byNode sync.Map }

func (o *offers) add(id peer.ID, conn net.Conn)    { o.byNode.Store(id, conn) }
func (o *offers) remove(id peer.ID, conn net.Conn) { o.byNode.CompareAndDelete(id, conn) }

// shares reports whether this node saves handshakes with the given one.
func (p *pool) shares(id peer.ID) bool { return p.large.Load() && !p.cfg.Leads(id) }

// offeredBy returns a working connection that a node has dialed and that this one may send on, or nil.
func (p *pool) offeredBy(id peer.ID) net.Conn {
	v, _ := p.offers.byNode.Load(id)
	if conn, ok := v.(net.Conn); ok && p.shares(id) && p.cfg.Delivers(conn) {
		return conn
	}
	return nil
}

// recipient returns the node that gets the news which memberlist has addressed to a random one. It prefers a connected node to a
// new connection. A node that already has a sender keeps its packets, because they are how it learns that it was declared failed.
func (p *pool) recipient(chosen endpoint) endpoint {
	if !p.shares(chosen.id) || p.offeredBy(chosen.id) != nil {
		return chosen
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.senders[chosen] != nil {
		return chosen
	}
	var connected []endpoint
	for to, s := range p.senders {
		if s.working.Load() {
			connected = append(connected, to)
		}
	}
	if len(connected) < minRecipients {
		return chosen
	}
	return connected[rand.IntN(len(connected))]
}
