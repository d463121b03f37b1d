// Package peers manages a door's connections to the doors of other agents.
//
// It pools the connections, keeps some of them warm, and makes JSON control calls. It also detects a hung or partitioned agent
// sooner than gossip does; see Reachability.
package peers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// Paths of control calls.
const (
	// PathPrefix begins the path of every control call. The door refuses such paths from users.
	PathPrefix = "/.well-known/usher"
	// QueryPath is the path of placement queries. A call without any query serves as a probe.
	QueryPath = PathPrefix + "/ask"
	// ReachPath is the path that Set.ServeReach serves.
	ReachPath = PathPrefix + "/reach"
)

// Limits of connections and calls.
const (
	MaxCallBytes = 64 << 10        // maximum body size of a control call
	peerDial     = 5 * time.Second // timeout for connecting to another agent, including the handshake

	// peerDials limits the concurrent dials to one agent. The cluster port queues most dials in order of arrival, so with a higher
	// limit, probes would wait in that queue behind WebSockets. With a lower limit, too few dials would be in progress for requests to
	// switch to the trunk; see upstream.Config.Crowd.
	peerDials = 4
	// smallClusterDials replaces peerDials in a cluster of up to smallCluster nodes. If a small cluster loses a node, all of that node's
	// WebSockets reconnect to the one or two agents that remain, so each door needs more concurrent dials per agent. The cluster port
	// (transport.Port) lets this many dials for sessions run at once to one address.
	smallClusterDials = 8
	smallCluster      = 4
	// siteDials replaces peerDials for an agent in another site. Such dials take two long round trips, and the cluster port does not
	// queue them.
	siteDials = 64
)

// NodeInfo is what the door needs to know about a node.
type NodeInfo struct {
	Name       string
	Status     peer.Status // according to gossip
	Since      time.Time   // when gossip last changed Status, by Config.Wall
	Replaces   peer.ID     // the node that went on standby when this one was activated, if neither has changed since
	Restarting bool        // the node drains only for a restart of its agent
	Replaced   bool        // the node is on standby only because the cluster considered it lost
	State      peer.State  // set by operators or by the cluster
	Addr       string
	Site       string    // see fsm.Node.Site
	Reported   time.Time // when its last load report arrived here
	DoorDown   bool      // it reports that its door fails its own health check, or lacks its HTTPS port
	AtEdge     bool      // it reports that its door is connected to an edge
}

// Directory is an immutable snapshot of the cluster as this agent knows it.
type Directory struct {
	Engines []placement.Candidate // on all nodes, including this one; the door fills in Unreported
	Nodes   map[peer.ID]NodeInfo  // includes this node
	// Unreported lists the engines of nodes from which no load report has arrived, as after a start of either agent.
	Unreported []placement.Candidate
	// Routes holds the ways to each shared engine. Engines lists such an engine once, and Shared has its entry for every route.
	Routes routes.Table
	Shared map[peer.EngineID]placement.Candidate
	// Builtin is the set of engines that run inside their agent. It may be nil.
	Builtin map[peer.EngineID]bool
	// Documents holds the sorted documents of each engine's last report. It may be nil.
	Documents map[peer.EngineID][]string
	// Draining is the set of engines that are draining although their node is active. It may be nil.
	Draining map[peer.EngineID]bool
	// Irreplaceable is the set of engines that take new users although their node drains for a restart, because no other node serves
	// their application. Engines lists them as active. It may be nil.
	Irreplaceable map[peer.EngineID]bool
	Revision      uint64
	Stale         bool          // read from state.cache, or without a quorum
	Age           time.Duration // age of the data if it is stale
	// Avoided means that an operator is draining this node and that another door serves, so new connections should go there.
	Avoided bool
	// OtherDoorServes means that another live node has a door that is not down and not on loopback.
	OtherDoorServes bool
	// BestAtEdges means that no door that is connected to an edge is better suited for new connections than this node's.
	BestAtEdges bool
	// DefaultUnused means that no node has recorded an engine of the default application. Unlike Engines, this does not depend on gossip.
	DefaultUnused bool
}

// NodeName returns the name of a node, or its ID if the name is unknown. dir may be nil.
func (dir *Directory) NodeName(id peer.ID) string {
	if dir != nil {
		if name := dir.Nodes[id].Name; name != "" {
			return name
		}
	}
	return string(id)
}

// SitesDiffer reports whether two nodes are in different sites. dir may be nil.
func (dir *Directory) SitesDiffer(a, b peer.ID) bool {
	return dir != nil && dir.Nodes[a].Site != dir.Nodes[b].Site
}

// EngineName returns NODE/ENGINE with the node's name instead of its ID. dir may be nil.
func (dir *Directory) EngineName(id peer.EngineID) string {
	return dir.NodeName(id.Node()) + "/" + id.Name()
}

// NodesWithEngines returns the set of nodes that have at least one engine.
func (dir *Directory) NodesWithEngines() map[peer.ID]bool {
	out := make(map[peer.ID]bool, len(dir.Nodes))
	for i := range dir.Engines {
		out[dir.Engines[i].Engine.Node()] = true
	}
	return out
}

// KeepsWork reports whether an engine is expected to serve its sessions again after a restart of its agent. dir may be nil.
func (dir *Directory) KeepsWork(e peer.EngineID) bool {
	if dir == nil || dir.Builtin[e] || dir.Draining[e] {
		return false
	}
	n := dir.Nodes[e.Node()]
	return n.State == peer.StateActive || n.Replaced || n.Restarting
}

// Gone reports whether gossip considers a node failed or departed.
func Gone(s peer.Status) bool { return s == peer.StatusFailed || s == peer.StatusLeft }

// failed reports whether gossip considers a node failed. dir may be nil.
func (dir *Directory) failed(id peer.ID) bool {
	return dir != nil && dir.Nodes[id].Status == peer.StatusFailed
}

// Departed reports whether a node was removed or has announced that it stops.
func (dir *Directory) Departed(id peer.ID) bool {
	n, known := dir.Nodes[id]
	return !known || n.Status == peer.StatusLeft
}

// Config configures a Set. All functions are required and must be safe for concurrent use.
type Config struct {
	Self            peer.ID
	Dial, DialTrunk func(ctx context.Context, to peer.ID) (net.Conn, error)
	Crowd           int // see upstream.Config
	Buffers         *upstream.Buffers
	Metrics         *upstream.Metrics

	Directory     func() *Directory    // returns nil until the cluster is known
	FailAfter     func() time.Duration // the current node.fail_after
	HasWebSockets func(peer.ID) bool   // reports whether a WebSocket to the agent is open

	OnChange func(Reachability)    // called when an agent's reachability changes
	OnOutage func(peer.ID, Outage) // called after each check that finds an agent not directly reachable

	Go        func(func()) bool // starts a goroutine that the door waits for, or returns false if the door is closing
	Now, Wall func() time.Time  // Now is a monotonic clock, and Wall is the machine's clock
	Log       zerolog.Logger
}

// Set holds a connection pool for each other agent and tracks whether the agent is reachable. It is safe for concurrent use.
type Set struct {
	*upstream.Pools[peer.ID]
	peerWatch

	cfg     Config
	ctx     context.Context
	probes  peerProbes
	stalls  stalls
	warming sync.Map // IDs of the agents to which a connection is being warmed
}

// New returns a set without connections. Its background work ends when ctx is done. The caller must then call CloseAll.
func New(ctx context.Context, cfg Config) *Set {
	ps := &Set{cfg: cfg, ctx: ctx}
	ps.absences = map[peer.ID]time.Duration{}
	ps.Pools = upstream.NewPools(func(id peer.ID) upstream.Config {
		return upstream.Config{
			Dial:      func(ctx context.Context) (net.Conn, error) { return ps.dialPeer(ctx, id) },
			DialTrunk: func(ctx context.Context) (net.Conn, error) { return ps.dialTrunk(ctx, id) },
			Crowd:     cfg.Crowd, DialTimeout: peerDial, Buffers: cfg.Buffers, Metrics: cfg.Metrics, Now: cfg.Now,
			AnyByte: true, KeepsIdle: true, MaxDials: func() int { return ps.maxDials(id) },
		}
	})
	return ps
}

func (ps *Set) maxDials(to peer.ID) int {
	switch dir := ps.cfg.Directory(); {
	case dir.SitesDiffer(ps.cfg.Self, to):
		return siteDials
	case dir != nil && len(dir.Nodes) <= smallCluster:
		return smallClusterDials
	}
	return peerDials
}

// refusalPause is the delay before a refused connection is retried. A single refusal may only mean that the listener is just
// starting.
const refusalPause = 10 * time.Millisecond

// dialPeer connects to another agent's door; a refused connection is tried twice.
func (ps *Set) dialPeer(ctx context.Context, to peer.ID) (net.Conn, error) {
	conn, err := ps.cfg.Dial(ctx, to)
	if upstream.Refused(err) {
		select {
		case <-time.After(refusalPause):
			conn, err = ps.cfg.Dial(ctx, to)
		case <-ctx.Done():
		}
	}
	if err != nil {
		return nil, fmt.Errorf("dial agent %s: %w", to, err)
	}
	return conn, nil
}

// dialTrunk opens a trunk to another agent's door. It logs failures, because requests fall back to other connections.
func (ps *Set) dialTrunk(ctx context.Context, to peer.ID) (net.Conn, error) {
	conn, err := ps.cfg.DialTrunk(ctx, to)
	if err != nil {
		ps.cfg.Log.Debug().Str(logs.Peer, string(to)).Err(err).
			Msg("cannot open a trunk to an agent: each request uses its own connection")
	}
	return conn, err
}

// ErrAgentStopping means that the other agent refused a call because it is shutting down.
var ErrAgentStopping = errors.New("the agent is stopping")

// Call makes a control call to another agent. It sends in as JSON and decodes the JSON response into out.
func (ps *Set) Call(ctx context.Context, node peer.ID, path string, in, out any) error {
	return ps.call(ctx, node, upstream.Request{Target: path}, in, out)
}

// HeaderVia names the node to which an agent must relay a request.
const HeaderVia = "X-Usher-Via"

// CallVia is like Call, but the agent via relays the call.
func (ps *Set) CallVia(ctx context.Context, node, via peer.ID, path string, in, out any) error {
	return ps.call(ctx, via, upstream.Request{Target: path, Header: http.Header{HeaderVia: {string(node)}}}, in, out)
}

// call implements Call. It fills in all of r except for its target, Probe and additional headers.
func (ps *Set) call(ctx context.Context, node peer.ID, r upstream.Request, in, out any) error {
	b, err := json.Marshal(in)
	if err != nil {
		return fmt.Errorf("encode call: %w", err)
	}
	r.Method, r.Host, r.Content = http.MethodPost, string(node), b
	if r.Header == nil {
		r.Header = http.Header{}
	}
	r.Header["Content-Type"] = []string{"application/json"}
	resp, err := ps.To(node).RoundTrip(ctx, &r)
	if err != nil {
		return fmt.Errorf("call agent: %w", err)
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, MaxCallBytes))
	_ = resp.Body.Close() // the connection is reused only if the body was read to the end
	switch {
	case err != nil:
		return fmt.Errorf("read agent response: %w", err)
	case resp.Header.Get(session.HeaderRefused) == string(session.RefusedGone):
		return ErrAgentStopping
	case resp.Status != http.StatusOK:
		return fmt.Errorf("agent responded with status %d", resp.Status)
	}
	if err := json.Unmarshal(body, out); err != nil {
		return fmt.Errorf("decode agent response: %w", err)
	}
	return nil
}

const (
	warmPeers   = 16               // agents to which a door keeps a connection; it dials the others on demand
	warmFor     = 40 * time.Second // idle time after which Warm sends a request, so that the pool keeps the connection
	warmMost    = 8                // requests per call of Warm; limited because all doors dial at once when a cluster starts
	warmTimeout = 4 * peerDial     // long, because a timeout costs a slow agent another handshake
)

// Warm keeps a connection open to each of warmNodes. Without one, the first placement queries of a burst would wait for a TLS
// handshake and time out, and all those sessions would go to the local engine.
func (ps *Set) Warm(dir *Directory) {
	begun := 0
	for id := range warmNodes(ps.cfg.Self, dir) {
		if s, _ := ps.Reach(id); s != Reachable {
			continue // the reachability checks connect to this agent anyway
		}
		if dir.Nodes[id].Status != peer.StatusAlive || ps.To(id).UsedWithin(warmFor) {
			continue
		}
		if _, already := ps.warming.LoadOrStore(id, true); already {
			continue
		}
		ps.cfg.Go(func() {
			defer ps.warming.Delete(id)
			if !ps.sendWarmingRequest(id) {
				select { // A random delay keeps the doors from all retrying at the same moment.
				case <-time.After(rand.N(MaxCheckDelay)):
				case <-ps.ctx.Done():
				}
			}
		})
		// In a large cluster, warm only one connection per call, because other handshakes are more urgent while the cluster starts.
		if begun++; begun == warmMost || len(dir.Nodes) > warmPeers {
			return
		}
	}
}

// sendWarmingRequest makes an empty call and reports whether it succeeded. No user waits for it, so a late response
// starts no reachability check. On an overloaded cluster, such checks would cut connections that then had to be warmed
// again.
func (ps *Set) sendWarmingRequest(id peer.ID) bool {
	ctx, cancel := context.WithTimeout(ps.ctx, warmTimeout)
	defer cancel()
	resp, err := ps.To(id).RoundTrip(ctx, &upstream.Request{
		Method: http.MethodPost, Target: QueryPath, Host: string(id), Background: true,
		Header: http.Header{"Content-Type": {"application/json"}}, Content: []byte("{}"),
	})
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, io.LimitReader(resp.Body, MaxCallBytes))
	return err == nil && resp.Status == http.StatusOK
}

// warmNodes returns the nodes to which self keeps a connection: the next warmPeers nodes after self in the order of their IDs, counting
// only nodes that have engines and are not lost. Nodes in self's own site come first, because its sessions go there. Each agent thus
// gets such connections from about warmPeers doors, however large the cluster is.
func warmNodes(self peer.ID, dir *Directory) map[peer.ID]bool {
	nodes := dir.NodesWithEngines()
	maps.DeleteFunc(nodes, func(id peer.ID, _ bool) bool { return id == self || Gone(dir.Nodes[id].Status) })
	if len(nodes) <= warmPeers {
		return nodes
	}
	ids := slices.Sorted(maps.Keys(nodes))
	next, _ := slices.BinarySearch(ids, self)
	clear(nodes)
	site := dir.Nodes[self].Site
	for _, local := range []bool{true, false} {
		for i := 0; i < len(ids) && len(nodes) < warmPeers; i++ {
			if id := ids[(next+i)%len(ids)]; (dir.Nodes[id].Site == site) == local {
				nodes[id] = true
			}
		}
	}
	return nodes
}
