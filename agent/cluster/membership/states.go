package membership

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"

	"github.com/ushercluster/usher/fsm/peer"
)

// memberlist's API does not say whether a node is suspect, has failed or has left:
// Members lists alive and suspect nodes and leaves Node.State at zero, and NotifyLeave
// is called for failed and left nodes alike. Its push/pull protocol does say, so we
// query our own memberlist as another node would, over an in-memory connection.

// pushPull is the type byte of memberlist's state exchange.
const pushPull = 6

// msgpack is memberlist's encoding. A handle analyzes each type once, which costs more than a small message, so all share one.
var msgpack = new(codec.MsgpackHandle)

// pushPullHeader precedes the states in memberlist's protocol.
type pushPullHeader struct {
	Nodes        int
	UserStateLen int
	Join         bool
}

// nodeState holds the fields of memberlist's node state that we need.
type nodeState struct {
	Name  string
	Addr  []byte
	Port  uint16
	Meta  []byte
	State memberlist.NodeStateType
}

// queried caches the result of the last query to memberlist.
type queried struct {
	peers []peer.Peer
	at    time.Time
}

// maxQueryInterval is the longest interval between queries. It catches changes that memberlist does not gossip because it has no peer to
// send them to.
const maxQueryInterval = 2 * time.Second

// activeFor returns how long memberlist is queried at every refresh after a status change, because more changes tend to follow. In a
// large cluster, queries are expensive and changes are frequent.
func (m *Membership) activeFor() time.Duration {
	if m.reports.onRing.Load() {
		return 2 * idleInterval
	}
	return 10 * time.Second
}

// noteActivity records that a node's status may have changed. After a quiet period, it also triggers an immediate refresh.
func (m *Membership) noteActivity() {
	now := time.Now()
	if now.Sub(time.Unix(0, m.lastActivity.Swap(now.UnixNano()))) > m.activeFor() {
		signal(m.refreshNow)
	}
}

// noteChange triggers an immediate refresh, because memberlist has changed a node's status.
func (m *Membership) noteChange() {
	m.noteActivity()
	signal(m.refreshNow)
}

// noteJoin is called when memberlist lists a node as alive that it did not list before.
func (m *Membership) noteJoin(id peer.ID, boot uint64) {
	// Users may be waiting for a node that returns. Nobody waits for a new one, so a large cluster lists several at a time.
	_, isKnown := m.Peer(id)
	returns := isKnown || boot > 1
	if returns || !m.reports.onRing.Load() {
		m.noteChange()
		return
	}
	signal(m.joined)
}

// noteGossip is called when memberlist sends a status change. For suspicions and their ends, it has no callback.
func (m *Membership) noteGossip(packet []byte) {
	isSuspect := func(p peer.Peer) bool { return p.Status == peer.StatusSuspect }
	onlyJoins := m.reports.onRing.Load() && !hasFailure(packet) && !slices.ContainsFunc(m.Peers(), isSuspect)
	if !onlyJoins {
		m.noteActivity()
	}
}

func (m *Membership) isActive() bool {
	return time.Since(time.Unix(0, m.lastActivity.Load())) <= m.activeFor()
}

// states returns memberlist's view of the nodes. memberlist gossips every change, so the cached result is reused while it gossips
// none.
func (m *Membership) states(ctx context.Context) ([]peer.Peer, error) {
	// Let the cached result expire somewhat before maxQueryInterval, because the next refresh is up to idleInterval away.
	if !m.isActive() && time.Since(m.queried.at) < maxQueryInterval-idleInterval/2 {
		return m.queried.peers, nil
	}
	m.queried = queried{}
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	states, err := m.transport.queryStates(ctx)
	if err != nil {
		return nil, err
	}
	m.queried = queried{peersFromStates(states), time.Now()}
	return m.queried.peers, nil
}

// queryStates asks memberlist for every node that it knows.
func (t *transport) queryStates(ctx context.Context) ([]nodeState, error) {
	q, err := newStateQuery()
	if err != nil {
		return nil, err
	}
	select {
	case t.streams <- q:
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-t.ctx.Done():
		return nil, net.ErrClosed
	}
	select {
	case <-q.done:
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-t.ctx.Done():
		return nil, net.ErrClosed
	}
	return decodeStates(q.out.Bytes())
}

// newStateQuery returns a push/pull request without any state of its own.
func newStateQuery() (*stateQuery, error) {
	request := bytes.NewBuffer([]byte{pushPull})
	if err := codec.NewEncoder(request, msgpack).Encode(pushPullHeader{}); err != nil {
		return nil, fmt.Errorf("encode query: %w", err)
	}
	return &stateQuery{in: request, done: make(chan struct{})}, nil
}

// decodeStates reads the response to a stateQuery.
func decodeStates(answer []byte) ([]nodeState, error) {
	if len(answer) == 0 || answer[0] != pushPull {
		return nil, errors.New("memberlist returned no states")
	}
	d := codec.NewDecoderBytes(answer[1:], msgpack)
	var head pushPullHeader
	if err := d.Decode(&head); err != nil {
		return nil, fmt.Errorf("decode header: %w", err)
	}
	if head.Nodes < 0 || head.Nodes > 4*maxNodes {
		return nil, fmt.Errorf("%w: %d nodes", errMalformed, head.Nodes)
	}
	states := make([]nodeState, head.Nodes)
	for i := range states {
		if err := d.Decode(&states[i]); err != nil {
			return nil, fmt.Errorf("decode node: %w", err)
		}
	}
	return states, nil
}

// peersFromStates converts memberlist's node states to peers, skipping malformed ones.
func peersFromStates(states []nodeState) []peer.Peer {
	seen := make([]peer.Peer, 0, len(states))
	for _, s := range states {
		id, boot, ok := parseName(s.Name)
		m, err := decodeMeta(s.Meta)
		if !ok || err != nil {
			continue // NotifyAlive rejects such nodes
		}
		p := peer.Peer{ID: id, Boot: boot, Name: m.Name, Version: m.Version, Class: m.Class, API: m.API,
			Addr: addrOf(s.Addr, s.Port, m), Status: statusOf(s.State)}
		seen = append(seen, p)
	}
	return seen
}

// addrOf returns the address to dial: the node's DNS name if it has one, or else its IP address.
func addrOf(ip net.IP, port uint16, m meta) string {
	if m.Addr != "" {
		return m.Addr
	}
	return net.JoinHostPort(ip.String(), strconv.Itoa(int(port)))
}

func statusOf(s memberlist.NodeStateType) peer.Status {
	switch s {
	case memberlist.StateAlive:
		return peer.StatusAlive
	case memberlist.StateSuspect:
		return peer.StatusSuspect
	case memberlist.StateLeft:
		return peer.StatusLeft
	}
	return peer.StatusFailed
}

// stateQuery is an in-memory connection. memberlist reads the request from in, writes its response to out, and closes the
// connection. out may be read once done is closed.
type stateQuery struct {
	in   *bytes.Buffer
	out  bytes.Buffer
	once sync.Once
	done chan struct{}
}

func (q *stateQuery) Read(p []byte) (int, error)  { return q.in.Read(p) }
func (q *stateQuery) Write(p []byte) (int, error) { return q.out.Write(p) }

func (q *stateQuery) Close() error {
	q.once.Do(func() { close(q.done) })
	return nil
}

func (q *stateQuery) LocalAddr() net.Addr              { return memoryAddr{} }
func (q *stateQuery) RemoteAddr() net.Addr             { return memoryAddr{} }
func (q *stateQuery) SetDeadline(time.Time) error      { return nil }
func (q *stateQuery) SetReadDeadline(time.Time) error  { return nil }
func (q *stateQuery) SetWriteDeadline(time.Time) error { return nil }

var _ io.ReadWriteCloser = (*stateQuery)(nil)

// memoryAddr is the address of both ends of a stateQuery.
type memoryAddr struct{}

func (memoryAddr) Network() string { return "memory" }
func (memoryAddr) String() string  { return "self" }
