package membership

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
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

// queried is what memberlist said when it was asked last.
type queried struct {
	peers []peer.Peer
	at    time.Time
}

// queryAnyway bounds how late a change is noticed that memberlist had nobody to tell of.
const queryAnyway = 2 * time.Second

// stirredFor is how long memberlist is asked at each refresh after it told of a state: one change brings others.
const stirredFor = 10 * time.Second

// stir notes that memberlist has told of a state. The first time in a while, it is asked at once.
func (m *Membership) stir() {
	now := time.Now()
	if now.Sub(time.Unix(0, m.stirred.Swap(now.UnixNano()))) > stirredFor {
		signal(m.refreshNow)
	}
}

func (m *Membership) isStirred() bool {
	return time.Since(time.Unix(0, m.stirred.Load())) <= stirredFor
}

// states are the nodes as memberlist has them. It gossips each change, so while it sends none it need not be asked.
func (m *Membership) states(ctx context.Context) ([]peer.Peer, error) {
	if !m.isStirred() && time.Since(m.queried.at) < queryAnyway-restingInterval/2 { // the next refresh would be too late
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
	if err := codec.NewEncoder(request, new(codec.MsgpackHandle)).Encode(pushPullHeader{}); err != nil {
		return nil, fmt.Errorf("encode question: %w", err)
	}
	return &stateQuery{in: request, done: make(chan struct{})}, nil
}

// decodeStates reads the response to a stateQuery.
func decodeStates(answer []byte) ([]nodeState, error) {
	if len(answer) == 0 || answer[0] != pushPull {
		return nil, errors.New("memberlist gave no states")
	}
	d := codec.NewDecoder(bytes.NewReader(answer[1:]), new(codec.MsgpackHandle))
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

// peersFromStates are the states that make sense, in the vocabulary of package peer.
func peersFromStates(states []nodeState) []peer.Peer {
	seen := make([]peer.Peer, 0, len(states))
	for _, s := range states {
		id, boot, ok := parseName(s.Name)
		m, err := decodeMeta(s.Meta)
		if !ok || err != nil {
			continue // the alive delegate has refused it
		}
		p := peer.Peer{ID: id, Boot: boot, Name: m.Name, Version: m.Version, Class: m.Class,
			Addr: addrOf(s.Addr, s.Port, m), Status: statusOf(s.State)}
		seen = append(seen, p)
	}
	return seen
}

// addrOf is the address to dial: the node's DNS name if it has one, or its IP address.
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

// stateQuery is the connection in memory: memberlist reads in, writes out and closes
// it. out may be read when done is closed.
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
