package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Dialer connects to other nodes by ID and tracks which of them are reachable. It is safe for concurrent use.
type Dialer struct {
	*node.Node
	Network   transport.Network
	Port      *transport.Port
	Advertise string   // this node's address
	Join      []string // addresses given with --join
	Saved     []string // addresses of other nodes, for as long as this one has no state

	gossip   atomic.Pointer[membership.Membership]
	mu       sync.Mutex
	failures map[peer.ID]dialFailures
}

// dialFailures records the failed dials to one node. A successful dial by ID clears both fields. A successful gossip dial clears
// only its own.
type dialFailures struct {
	byID   time.Time             // when a dial by node ID last failed, by this node's clock; see Reachable
	gossip consensus.FailedDials // the failed dials for gossip; see GossipFailures
}

func (d *Dialer) failuresOf(id peer.ID) dialFailures {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.failures[id]
}

func (d *Dialer) updateFailures(id peer.ID, update func(*dialFailures)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f := d.failures[id]
	update(&f)
	if f == (dialFailures{}) {
		delete(d.failures, id)
		return
	}
	if d.failures == nil {
		d.failures = map[peer.ID]dialFailures{}
	}
	d.failures[id] = f
}

// UseGossip makes d use the addresses and statuses that gossip reports. Gossip is opened after d, because it dials through d.
func (d *Dialer) UseGossip(m *membership.Membership) { d.gossip.Store(m) }

// Peer implements autopilot.Nodes. It always reports this node as alive.
func (d *Dialer) Peer(id peer.ID) peer.Peer {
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

// DialFunc returns a function that dials nodes for one protocol.
func (d *Dialer) DialFunc(proto transport.Proto) func(context.Context, peer.ID) (net.Conn, error) {
	return func(ctx context.Context, id peer.ID) (net.Conn, error) { return d.dial(ctx, id, proto) }
}

// maxAddressTimeout limits the time spent on one of several addresses, so that an address that silently drops packets leaves time
// to try the others.
const maxAddressTimeout = 2 * time.Second

// Addresses returns the addresses at which a node may be reachable, the most likely first: the latest one from gossip, the one in
// the node table (live or from state.cache), and those given with --join. The certificate identifies the node, so a wrong address
// never connects the caller to another node.
func (d *Dialer) Addresses(id peer.ID) []string {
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
	for _, c := range d.Join {
		add(transport.WithPort(c))
	}
	return out
}

// dial connects to the node with the given ID, trying each of its addresses in turn.
func (d *Dialer) dial(ctx context.Context, id peer.ID, proto transport.Proto) (net.Conn, error) {
	addrs := d.Addresses(id)
	if len(addrs) == 0 {
		return nil, fmt.Errorf("dial node %s: no address is known", id)
	}
	c, err := tryAddresses(ctx, addrs, proto, func(ctx context.Context, addr string) (net.Conn, error) {
		return d.Port.Dial(ctx, transport.Target{ID: id, Addr: addr}, proto)
	})
	if err == nil {
		d.updateFailures(id, func(f *dialFailures) { *f = dialFailures{} })
		return c, nil
	}
	// Neither a canceled dial nor the refusal of a trunk means that the node is unreachable.
	if !errors.Is(ctx.Err(), context.Canceled) && proto != transport.ProtoTrunk {
		d.updateFailures(id, func(f *dialFailures) { f.byID = d.Now() })
	}
	return nil, fmt.Errorf("dial node %s: %w", id, err)
}

// tryAddresses returns a connection to the first address that works. addrs must not be empty.
//
// A door moves a node's sessions if the node refuses a connection. A session dial therefore reports only the error of the first
// address, because the others may belong to other machines, and it reports a refusal at once, before the node can restart.
// A node that has restarted at a new address thus counts as stopped until gossip delivers that address.
func tryAddresses(
	ctx context.Context, addrs []string, proto transport.Proto, dial func(context.Context, string) (net.Conn, error),
) (net.Conn, error) {
	forSession := proto == transport.ProtoSession || proto == transport.ProtoTrunk
	var errs []error
	for i, addr := range addrs {
		try, cancel := ctx, context.CancelFunc(func() {})
		if left := len(addrs) - i; left > 1 {
			try, cancel = context.WithTimeout(ctx, addressTimeout(ctx, left))
		}
		c, err := dial(try, addr)
		cancel()
		if err == nil {
			return c, nil
		}
		errs = append(errs, err)
		if ctx.Err() != nil || forSession && upstream.Refused(errs[0]) {
			break
		}
	}
	if forSession {
		return nil, errs[0]
	}
	return nil, errors.Join(errs...)
}

// addressTimeout returns the timeout for the next of the remaining addresses: an equal share of the time until ctx's deadline, up
// to maxAddressTimeout.
func addressTimeout(ctx context.Context, left int) time.Duration {
	if end, ok := ctx.Deadline(); ok {
		return min(maxAddressTimeout, time.Until(end)/time.Duration(left))
	}
	return maxAddressTimeout
}

// Refused implements autopilot.Nodes. It reports whether the node's host refuses connections to the cluster port, which means that
// the agent has exited. It tries only the latest address, because an older one may now belong to another machine.
func (d *Dialer) Refused(ctx context.Context, id peer.ID) bool {
	addrs := d.Addresses(id)
	if len(addrs) == 0 {
		return false
	}
	c, err := d.Network.DialContext(ctx, "tcp", addrs[0])
	if err != nil {
		return upstream.Refused(err)
	}
	c.Close()
	return false
}

// failedDialFor is how long a node is considered unreachable after a failed dial, even if gossip reports it as alive.
const failedDialFor = 10 * time.Second

// Reachable implements autopilot.Nodes. It reports whether gossip considers the node alive and no dial to it has failed recently.
// The result is an estimate, intended for messages to operators.
func (d *Dialer) Reachable(id peer.ID) bool {
	if t := d.failuresOf(id).byID; !t.IsZero() && d.Now().Sub(t) < failedDialFor {
		return false
	}
	return d.Peer(id).Status == peer.StatusAlive
}

// DialGossip connects to a node at addr only, because gossip discovers addresses itself. An empty ID accepts any node of the
// cluster.
func (d *Dialer) DialGossip(ctx context.Context, to peer.ID, addr string, stream bool) (net.Conn, error) {
	proto := transport.ProtoGossip
	if stream {
		proto = transport.ProtoGossipStream
	}
	c, err := d.Port.Dial(ctx, transport.Target{ID: to, Addr: addr}, proto)
	d.updateFailures(to, func(f *dialFailures) {
		if err == nil {
			f.gossip = consensus.FailedDials{}
		} else if to != "" && !errors.Is(ctx.Err(), context.Canceled) {
			now := time.Now()
			f.gossip = consensus.FailedDials{First: cmp.Or(f.gossip.First, now), Last: now}
		}
	})
	return c, err
}

// GossipFailures returns when gossip's dials to a node first and last failed since the last successful dial of any kind.
func (d *Dialer) GossipFailures(id peer.ID) consensus.FailedDials { return d.failuresOf(id).gossip }

// Contacts returns the addresses that gossip keeps trying to join unless they belong to live members: those of all other nodes in
// the node table, and those given with --join. Until the node has that table, the saved addresses take its place.
func (d *Dialer) Contacts() []string {
	var out []string
	v := d.View()
	nodes, more := v.Nodes(), d.Join
	if len(nodes) == 0 {
		more = slices.Concat(more, d.Saved)
	}
	for _, n := range nodes {
		// After a minute, a node that the leader cannot reach is dialed like any other.
		isAwaited := consensus.Awaited(n, len(nodes)) && d.Now().Sub(n.Joined.Time()) < time.Minute
		if n.ID != d.Self && n.Addr != "" && !isAwaited {
			out = append(out, n.Addr)
		}
	}
	for _, c := range more {
		if c = transport.WithPort(c); c != d.Advertise && !slices.Contains(out, c) {
			out = append(out, c)
		}
	}
	return out
}

// checkTimeout limits CheckReachable, so that diagnosing an overloaded node yields a result quickly.
const checkTimeout = 1500 * time.Millisecond

// CheckReachable opens a new connection to another node, verifies its certificate and closes the connection. It returns the address
// that worked.
func (d *Dialer) CheckReachable(ctx context.Context, id peer.ID) (where string, err error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	c, err := d.dial(ctx, id, transport.ProtoAPI)
	if err != nil {
		return "", err
	}
	defer c.Close()
	return c.RemoteAddr().String(), nil
}

// LockedOut reports whether the setting cluster.allow_networks excludes this node's own address, as it does in a state from before a move
// to another network. extra holds the networks that the node's configuration adds.
func LockedOut(v fsm.View, advertise string, extra []netip.Prefix) bool {
	allowed := fsm.ClusterAllowNetworks.In(v)
	own, err := netip.ParseAddrPort(advertise)
	includes := func(p netip.Prefix) bool { return p.Contains(own.Addr()) }
	return err == nil && len(allowed) > 0 && !slices.ContainsFunc(slices.Concat(allowed, extra), includes)
}

// WarnIfLockedOut raises a notice if LockedOut is true for the node's state.
func WarnIfLockedOut(n *node.Node, advertise string, extra []netip.Prefix) {
	if !LockedOut(n.View(), advertise, extra) {
		return
	}
	n.Log.Error().Func(logs.Notify("allowed networks")).Str(logs.Addr, advertise).
		Msg("the setting cluster.allow_networks excludes this node's address; if the cluster has no quorum to change it, add the new " +
			"network to cluster.extra_networks in each node's configuration file")
}
