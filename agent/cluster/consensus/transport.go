package consensus

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/fsm/peer"
)

// transport wraps Raft's network transport to check incoming requests and pace outgoing ones. It embeds the concrete type, so that
// optional interfaces such as PreVote are kept.
type transport struct {
	*raft.NetworkTransport
	self      raft.ServerAddress
	consumer  chan raft.RPC
	done      chan struct{} // closed when the pump has ended
	wg        sync.WaitGroup
	local     localNode
	catchUp   *catchUp
	log       *writeBehind
	repeats   repeats
	exclusive chan struct{} // held during operations that an election must not interrupt
	logger    hclog.Logger
	busy      atomic.Bool // a leader's request is being handled

	// Only the pump uses these: the term of the last request from a leader, and when it was completed.
	leaderTerm uint64
	leaderSeen time.Time
}

// localNode is what the transport needs from the Store's parts; see transportHooks.
type localNode interface {
	// voteRequested is called when a candidate requests this node's vote.
	voteRequested(*raft.RequestVoteRequest)
	// awaitReachable blocks while a node is unreachable and this node remains leader.
	awaitReachable(raft.ServerID)
	// awaitHeartbeat blocks until the next heartbeat is due. It returns false if the heartbeat must not be sent.
	awaitHeartbeat(raft.ServerID) bool
	// awaitHeartbeatRetry blocks until a failed heartbeat should be sent again. It returns false if it should not.
	awaitHeartbeatRetry(id raft.ServerID, term uint64) bool
	// responded is called when a node has responded to a request.
	responded(id raft.ServerID, sent time.Time)
	// leaderResumed is called with the time between two consecutive requests from a leader.
	leaderResumed(silence time.Duration)
	// awaitTurn blocks until a request other than a heartbeat is due.
	awaitTurn(raft.ServerID, *raft.AppendEntriesRequest)
	// restAfter is called when a follower has accepted such a request, and blocks until Raft should prepare the next one.
	restAfter(raft.ServerID, *raft.AppendEntriesRequest)
	// heartbeatAnswered is called when a follower has responded to a heartbeat.
	heartbeatAnswered(raft.ServerID)
	// DiskHangs reports whether this node's disk hangs.
	DiskHangs() bool
	// yielding reports whether this node is letting the others elect a leader.
	yielding() bool
	// checkHistory returns an error if a leader's request contradicts an entry that this node knows to be committed.
	checkHistory(request any) error
	// skipKnownEntries rewrites a request to start after the entries that this node already has.
	skipKnownEntries(*raft.AppendEntriesRequest)
	// obsoleteSnapshot returns our term and reports whether a snapshot contains nothing new.
	obsoleteSnapshot(*raft.InstallSnapshotRequest) (term uint64, yes bool)
	// hasIndex reports whether Raft's last index is at least index.
	hasIndex(index uint64) bool
	// resetLogEnd makes Raft forget the entries beyond a snapshot that it has installed. The callback passes a request to Raft and
	// returns the response.
	resetLogEnd(req *raft.InstallSnapshotRequest, call func(command any) raft.RPCResponse)
}

var (
	_ raft.Transport   = (*transport)(nil)
	_ raft.WithPreVote = (*transport)(nil)
	_ raft.WithClose   = (*transport)(nil)
)

// errDiskHangs means that this node's disk is not responding.
var errDiskHangs = errors.New("this node's disk is not responding")

// errTimeoutNow is the response to a TimeoutNow request from the network.
var errTimeoutNow = errors.New("other nodes may not start an election on this node")

const (
	rpcTimeout = 10 * time.Second
	maxPool    = 3
	startGrace = 10 * time.Second // until failed heartbeats cause a warning, because a node becomes a member before its agent starts
)

// newTransport starts listening. No request reaches Raft until start is called.
func newTransport(self peer.ID, stream raft.StreamLayer, log hclog.Logger, local localNode, entries *writeBehind) *transport {
	nt := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: stream, MaxPool: maxPool, Timeout: rpcTimeout, Logger: log,
		MaxRPCsInFlight: 1, // disables pipelining, which can deadlock (raft#612)
	})
	return &transport{
		NetworkTransport: nt, self: raft.ServerAddress(self), consumer: make(chan raft.RPC), done: make(chan struct{}),
		exclusive: make(chan struct{}, 1), local: local, catchUp: new(catchUp), log: entries, logger: log,
	}
}

// LocalAddr implements raft.Transport. It returns the node's ID, never its listen address. Raft identifies the candidate that it
// voted for by address, and every node may listen on "[::]:14747", so one voter could otherwise elect two leaders in one term.
func (t *transport) LocalAddr() raft.ServerAddress { return t.self }

// start begins passing incoming RPCs to Raft, until stop is closed.
func (t *transport) start(stop <-chan struct{}) { go t.pump(stop) }

// pump passes the requests that intercept does not handle to Raft, one at a time. The state against which a request was checked
// must not change until Raft has responded.
func (t *transport) pump(stop <-chan struct{}) {
	defer close(t.done)
	defer t.wg.Wait()
	for {
		select {
		case rpc := <-t.NetworkTransport.Consumer():
			// Wait for any background write of the log, because the request is checked against the log on disk.
			if err := t.log.await(); err != nil {
				rpc.Respond(nil, err)
			} else if !t.intercept(rpc) {
				t.deliver(rpc, stop)
			}
		case <-stop:
			return
		}
	}
}

// deliver passes a request to Raft and sends Raft's response.
func (t *transport) deliver(rpc raft.RPC, stop <-chan struct{}) {
	if term := leaderTermOf(rpc.Command); term > 0 && term >= t.leaderTerm {
		if term == t.leaderTerm {
			t.local.leaderResumed(time.Since(t.leaderSeen))
		}
		t.busy.Store(true)
		defer func() {
			t.leaderTerm, t.leaderSeen = term, time.Now()
			t.busy.Store(false)
		}()
	}
	var resp raft.RPCResponse
	if req, ok := rpc.Command.(*raft.InstallSnapshotRequest); ok && t.local.hasIndex(req.LastLogIndex) {
		resp = t.installOverLog(rpc, req, stop)
	} else {
		resp = t.callRaft(rpc, stop)
	}
	// If this node was leader until this request, its last entries may still be on their way to disk. It must not acknowledge them
	// before they are written.
	if err := t.log.await(); err != nil {
		resp = raft.RPCResponse{Error: err}
	}
	if req, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && resp.Error == nil {
		resp.Error = t.catchUp.afterAppend(req, resp.Response.(*raft.AppendEntriesResponse))
	}
	rpc.Respond(resp.Response, resp.Error)
}

// leaderTermOf returns the term of a request that only leaders send, and 0 for any other.
func leaderTermOf(request any) uint64 {
	switch req := request.(type) {
	case *raft.AppendEntriesRequest:
		return req.Term
	case *raft.InstallSnapshotRequest:
		return req.Term
	}
	return 0
}

// installOverLog makes Raft install a snapshot that replaces existing entries, and forget those entries before it can start an
// election based on them.
func (t *transport) installOverLog(rpc raft.RPC, req *raft.InstallSnapshotRequest, stop <-chan struct{}) raft.RPCResponse {
	select {
	case t.exclusive <- struct{}{}:
		defer func() { <-t.exclusive }()
	case <-stop:
		return raft.RPCResponse{Error: raft.ErrTransportShutdown}
	}
	resp := t.callRaft(rpc, stop)
	if r, ok := resp.Response.(*raft.InstallSnapshotResponse); ok && r.Success && resp.Error == nil {
		t.local.resetLogEnd(req, func(command any) raft.RPCResponse { return t.callRaft(raft.RPC{Command: command}, stop) })
	}
	return resp
}

// callRaft passes a request to Raft and waits for the response. stop is closed once Raft has shut down.
func (t *transport) callRaft(rpc raft.RPC, stop <-chan struct{}) raft.RPCResponse {
	answer := make(chan raft.RPCResponse, 1)
	rpc.RespChan = answer
	select {
	case t.consumer <- rpc:
	case <-stop:
		return raft.RPCResponse{Error: raft.ErrTransportShutdown}
	}
	select {
	case resp := <-answer:
		return resp
	case <-stop:
		return raft.RPCResponse{Error: raft.ErrTransportShutdown}
	}
}

// intercept inspects a request before Raft does, and reports whether it has responded in Raft's place. It rejects TimeoutNow,
// because only this node may make itself start an election.
func (t *transport) intercept(rpc raft.RPC) bool {
	if err := t.local.checkHistory(rpc.Command); err != nil {
		rpc.Respond(nil, err)
		return true
	}
	switch req := rpc.Command.(type) {
	case *raft.TimeoutNowRequest:
		rpc.Respond(nil, errTimeoutNow)
		return true
	case *raft.RequestVoteRequest:
		t.local.voteRequested(req)
	case *raft.AppendEntriesRequest:
		limitCommit(req)
		if err := t.catchUp.beforeAppend(req); err != nil {
			rpc.Respond(nil, err)
			return true
		}
		t.local.skipKnownEntries(req)
	case *raft.InstallSnapshotRequest:
		term, yes := t.local.obsoleteSnapshot(req)
		if !yes {
			return false
		}
		t.wg.Go(func() { // a stalled sender must not block other requests
			_, err := io.Copy(io.Discard, rpc.Reader) // consume the snapshot so that the next request can be parsed
			rpc.Respond(&raft.InstallSnapshotResponse{
				RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}, Term: term, Success: true,
			}, err)
		})
		return true
	}
	return false
}

// AppendEntries implements raft.Transport. Entries for an unreachable node wait here until it is reachable, because Raft's own
// backoff grows to ten seconds and would delay a node that returns. Heartbeats are always sent, unless the leader's disk hangs: the
// others should then elect a leader that can write.
func (t *transport) AppendEntries(id raft.ServerID, to raft.ServerAddress,
	req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	heartbeat := len(req.Entries) == 0 && req.PrevLogEntry == 0 && req.LeaderCommitIndex == 0
	if heartbeat && !t.local.awaitHeartbeat(id) {
		return raft.ErrTransportShutdown // skip the heartbeat with an error that does not get logged
	}
	for began := time.Now(); heartbeat; {
		err := t.call(id, func() error { return t.heartbeat(id, to, req, resp) })
		if err == nil || !t.local.awaitHeartbeatRetry(id, req.Term) {
			return err
		}
		level := hclog.Warn
		if time.Since(began) < startGrace {
			level = hclog.Debug
		}
		t.logger.Log(level, "failed to heartbeat to", "peer", to, "error", err)
	}
	if err := t.whySilent(); err != nil {
		return err
	}
	t.local.awaitReachable(id)
	t.local.awaitTurn(id, req)
	err := t.send(id, to, req, resp)
	if err == nil && resp.Success {
		t.local.restAfter(id, req)
	}
	return err
}

func (t *transport) send(id raft.ServerID, to raft.ServerAddress,
	req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	err := t.NetworkTransport.AppendEntries(id, to, req, resp)
	t.repeats.answered(id, req, err == nil && resp.Success)
	if err == nil {
		t.local.responded(id, time.Now()) // The time that entries take depends on their size, so it is not a delay.
	}
	if n := len(req.Entries); n > 0 && err == nil {
		return t.log.awaitIndex(req.Entries[n-1].Index) // otherwise Raft could commit entries that are not on our disk yet
	}
	return err
}

func (t *transport) heartbeat(id raft.ServerID, to raft.ServerAddress,
	req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if err := t.NetworkTransport.AppendEntries(id, to, req, resp); err != nil {
		// The follower may have restarted, so forget what it has acknowledged.
		t.repeats.answered(id, req, false)
		return err
	}
	// Only VerifyLeader reads Success, and a late rejection of an earlier term's heartbeat would make it depose the leader of a
	// later term. Raft still learns of newer terms from the responses to other requests.
	resp.Success = true
	t.local.heartbeatAnswered(id)
	return nil
}

// InstallSnapshot implements raft.Transport, and waits like AppendEntries.
func (t *transport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse, data io.Reader) error {
	t.local.awaitReachable(id)
	return t.NetworkTransport.InstallSnapshot(id, to, req, resp, data)
}

// Consumer implements raft.Transport.
func (t *transport) Consumer() <-chan raft.RPC { return t.consumer }

// SetHeartbeatHandler implements raft.Transport and does nothing, because handling heartbeats outside the main loop can make nodes
// diverge (raft#695).
func (t *transport) SetHeartbeatHandler(func(raft.RPC)) {}

// stand makes the local Raft start an election immediately.
func (t *transport) stand(ctx context.Context, self raft.ServerID) error {
	if t.catchUp.active.Load() {
		return errCatchingUp
	}
	return t.inject(ctx, &raft.TimeoutNowRequest{RPCHeader: rpcHeader(peer.ID(self))})
}

func rpcHeader(from peer.ID) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(from), Addr: []byte(from)}
}

// inject passes a request from this node to its own Raft, and waits until Raft has handled it.
func (t *transport) inject(ctx context.Context, request any) error {
	select {
	case t.exclusive <- struct{}{}:
		defer func() { <-t.exclusive }()
	case <-ctx.Done():
		return ctx.Err()
	}
	resp := make(chan raft.RPCResponse, 1)
	rpc := raft.RPC{Command: request, RespChan: resp}
	select {
	case t.consumer <- rpc:
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case r := <-resp:
		return r.Error
	case <-ctx.Done():
		return ctx.Err()
	}
}

// RequestVote implements raft.Transport.
func (t *transport) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest,
	resp *raft.RequestVoteResponse) error {
	return t.call(id, func() error { return t.NetworkTransport.RequestVote(id, to, req, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *transport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest,
	resp *raft.RequestPreVoteResponse) error {
	return t.call(id, func() error { return t.NetworkTransport.RequestPreVote(id, to, req, resp) })
}

// call sends a heartbeat or a vote request, and reports how long the response took.
func (t *transport) call(id raft.ServerID, send func() error) error {
	if err := t.whySilent(); err != nil {
		return err
	}
	sent := time.Now()
	if err := withFreshConn(send); err != nil {
		return err
	}
	t.local.responded(id, sent)
	return nil
}

// whySilent returns an error if this node must send no requests. Raft keeps running during a hung background write, and could
// otherwise remain leader or become leader again.
func (t *transport) whySilent() error {
	if t.local.DiskHangs() {
		return errDiskHangs
	}
	if t.local.yielding() {
		return errYielding
	}
	return nil
}

// staleWithin is the time within which a call on a dead connection fails.
const staleWithin = 500 * time.Millisecond

// withFreshConn retries a call until it has used up the pooled connections from earlier terms. Raft pools a few per node without
// noticing when they die, and counts a failed vote request as a rejection. A leader that hit a dead connection with each heartbeat
// would lose its lease. Retrying is safe, because a voter responds to a repeated request in the same way.
func withFreshConn(call func() error) error {
	began := time.Now()
	for used := 0; ; used++ {
		err := call()
		// Retry only a quick failure on an open connection. A failed dial or a slow failure has another cause than a dead pooled
		// connection.
		if err == nil || used == maxPool || isDial(err) || time.Since(began) > staleWithin {
			return err
		}
	}
}

func isDial(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}
