package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// dialer reaches other nodes by their IDs, and knows which of them can be reached. It is safe for
// concurrent use.
type dialer struct {
	*node.Node
	network   transport.Network
	port      *transport.Port
	advertise string   // this node's address
	join      []string // the operator's contacts

	gossip      atomic.Pointer[membership.Membership]
	failedDials sync.Map // peer.ID -> time.Time of the last dial that failed
	failing     sync.Map // peer.ID -> consensus.FailedDials; see failuresOf
}

// Peer implements autopilot.Nodes. This node itself is alive.
func (d *dialer) Peer(id peer.ID) peer.Peer {
	p := peer.Peer{ID: id, Status: peer.StatusUnknown}
	if m := d.gossip.Load(); m != nil {
		if known, ok := m.Peer(id); ok {
			p = known
		}
	}
	if id == d.Self {
		p.Status = peer.StatusAlive
	}
	return p
}

// dialerFor returns a function that dials nodes for one protocol.
func (d *dialer) dialerFor(proto transport.Proto) func(context.Context, peer.ID) (net.Conn, error) {
	return func(ctx context.Context, id peer.ID) (net.Conn, error) { return d.dial(ctx, id, proto) }
}

// maxAddressTimeout bounds one address of several, so that a black hole does not use up the
// time that the right one needs.
const maxAddressTimeout = 2 * time.Second

// Addresses are where a node may be reached, the likeliest first: gossip's newest
// sighting, then the node table (live or from state.cache), then the contacts that
// the operator gave. The certificate decides whether it is the right node, so a
// wrong address costs a try and nothing else.
func (d *dialer) Addresses(id peer.ID) []string {
	var out []string
	add := func(addr string) {
		if addr != "" && !slices.Contains(out, addr) {
			out = append(out, addr)
		}
	}
	if m := d.gossip.Load(); m != nil {
		if p, ok := m.Peer(id); ok {
			add(p.Addr)
		}
	}
	if n := d.View().Node(id); n != nil {
		add(n.Addr)
	}
	for _, c := range d.join {
		add(transport.WithPort(c))
	}
	return out
}

// dial reaches a node of the cluster by its ID.
func (d *dialer) dial(ctx context.Context, id peer.ID, proto transport.Proto) (net.Conn, error) {
	addrs := d.Addresses(id)
	if len(addrs) == 0 {
		return nil, fmt.Errorf("dial node %s: no address is known", id)
	}
	var errs []error
	for i, addr := range addrs {
		try, cancel := ctx, context.CancelFunc(func() {})
		if left := len(addrs) - i; left > 1 {
			try, cancel = context.WithTimeout(ctx, addressTimeout(ctx, left))
		}
		c, err := d.port.Dial(try, transport.Target{ID: id, Addr: addr}, proto)
		cancel()
		if err == nil {
			d.failedDials.Delete(id)
			d.failing.Delete(id)
			return c, nil
		}
		errs = append(errs, err)
		if ctx.Err() != nil {
			break
		}
	}
	// A caller that has left says nothing of the node, nor does the refusal of a trunk by an older version.
	if !errors.Is(ctx.Err(), context.Canceled) && proto != transport.ProtoTrunk {
		d.failedDials.Store(id, d.Now())
	}
	return nil, fmt.Errorf("dial node %s: %w", id, errors.Join(errs...))
}

// addressTimeout is how long the next of several addresses may take: a fair part of what is
// left of ctx, and never more than maxAddressTimeout.
func addressTimeout(ctx context.Context, left int) time.Duration {
	if end, ok := ctx.Deadline(); ok {
		return min(maxAddressTimeout, time.Until(end)/time.Duration(left))
	}
	return maxAddressTimeout
}

// Refused implements autopilot.Nodes. It reports whether a node's host is there and its cluster port closed: the
// process has ended. The address is the one at which it was seen last, because an older
// one may be refused by anybody.
func (d *dialer) Refused(ctx context.Context, id peer.ID) bool {
	addrs := d.Addresses(id)
	if len(addrs) == 0 {
		return false
	}
	c, err := d.network.DialContext(ctx, "tcp", addrs[0])
	if err != nil {
		return upstream.Refused(err)
	}
	c.Close()
	return false
}

// failedDialFor is how long a failed dial outweighs what gossip says.
const failedDialFor = 10 * time.Second

// Reachable implements autopilot.Nodes: a node can be reached if gossip says so, unless a dial has
// failed since. It is for what people are told.
func (d *dialer) Reachable(id peer.ID) bool {
	if t, ok := d.failedDials.Load(id); ok && d.Now().Sub(t.(time.Time)) < failedDialFor {
		return false
	}
	return d.Peer(id).Status == peer.StatusAlive
}

// dialGossip reaches a node at the address that gossip gives, and at no other: gossip itself finds out where
// nodes are. An empty ID accepts any node of the cluster.
func (d *dialer) dialGossip(ctx context.Context, to peer.ID, addr string, stream bool) (net.Conn, error) {
	proto := transport.ProtoGossip
	if stream {
		proto = transport.ProtoGossipStream
	}
	c, err := d.port.Dial(ctx, transport.Target{ID: to, Addr: addr}, proto)
	if err == nil {
		d.failing.Delete(to)
	} else if to != "" && !errors.Is(ctx.Err(), context.Canceled) {
		f := d.failuresOf(to)
		if f.Last = time.Now(); f.First.IsZero() {
			f.First = f.Last
		}
		d.failing.Store(to, f)
	}
	return c, err
}

// failuresOf returns gossip's failed dials to a node since the last dial of any kind that succeeded.
func (d *dialer) failuresOf(id peer.ID) consensus.FailedDials {
	stored, _ := d.failing.Load(id)
	f, _ := stored.(consensus.FailedDials)
	return f
}

// contacts are the addresses that gossip joins while they are no live members: all
// nodes of the table, and what the operator gave.
func (d *dialer) contacts() []string {
	var out []string
	for _, n := range d.View().Nodes() {
		if n.ID != d.Self && n.Addr != "" {
			out = append(out, n.Addr)
		}
	}
	for _, c := range d.join {
		if c = transport.WithPort(c); c != d.advertise && !slices.Contains(out, c) {
			out = append(out, c)
		}
	}
	return out
}

// freshTimeout bounds CheckReachable: whoever examines a node that is too busy wants to hear so, and soon.
const freshTimeout = 1500 * time.Millisecond

// CheckReachable makes a new connection to another node, whose certificate must be right, and closes it. where
// is the address that worked.
func (d *dialer) CheckReachable(ctx context.Context, id peer.ID) (where string, err error) {
	ctx, cancel := context.WithTimeout(ctx, freshTimeout)
	defer cancel()
	c, err := d.dial(ctx, id, transport.ProtoAPI)
	if err != nil {
		return "", err
	}
	defer c.Close()
	return c.RemoteAddr().String(), nil
}

// remoteID says who is at the other end of a connection of the cluster port.
func remoteID(c net.Conn) (peer.ID, bool) {
	id, ok := transport.PeerOf(c)
	return id.ID, ok
}
