package consensus

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/fsm/peer"
)

// transport is Raft's network transport with some changes. It embeds the concrete type, so
// that optional interfaces such as PreVote are kept.
type transport struct {
	*raft.NetworkTransport
	self      raft.ServerAddress
	consumer  chan raft.RPC
	done      chan struct{} // closed when the pump has ended
	wg        sync.WaitGroup
	local     localServer
	catchUp   *catchUp
	log       *writeBehind
	repeats   repeats
	exclusive chan struct{} // held by what no election may interrupt
}

// localServer is what the transport has to know of this server.
type localServer interface {
	// voteRequested is told when a candidate asks for this server's vote.
	voteRequested(*raft.RequestVoteRequest)
	// awaitReachable waits while a server is known to be away, and the sender's term lasts.
	awaitReachable(raft.ServerID)
	// awaitHeartbeat waits until the next one is due; false: it is not to be sent any more.
	awaitHeartbeat(raft.ServerID) bool
	// untilRepeat is how long a request may be held back that says nothing new.
	untilRepeat() time.Duration
	// heartbeatAnswered is told when a server has answered a heartbeat.
	heartbeatAnswered(raft.ServerID)
	// diskHangs reports whether this server's disk hangs.
	diskHangs() bool
	// skipKnownEntries moves a request past entries that this server has.
	skipKnownEntries(*raft.AppendEntriesRequest)
	// obsoleteSnapshot reports whether a snapshot holds nothing new, and our term.
	obsoleteSnapshot(*raft.InstallSnapshotRequest) (term uint64, yes bool)
	// hasIndex reports whether Raft knows of an entry of this index or a later one.
	hasIndex(index uint64) bool
	// resetLogEnd makes Raft forget what came after a snapshot that it has installed. ask
	// hands it a request and waits for the answer.
	resetLogEnd(req *raft.InstallSnapshotRequest, ask func(command any) raft.RPCResponse)
}

var (
	_ raft.Transport   = (*transport)(nil)
	_ raft.WithPreVote = (*transport)(nil)
	_ raft.WithClose   = (*transport)(nil)
)

// errDiskHangs means that this server's disk does not answer.
var errDiskHangs = errors.New("the disk hangs")

// errTimeoutNow answers a TimeoutNow from the network.
var errTimeoutNow = errors.New("an election is not started from outside")

const (
	rpcTimeout = 10 * time.Second
	maxPool    = 3
)

// newTransport listens; Raft gets nothing before start.
func newTransport(self peer.ID, stream raft.StreamLayer, log hclog.Logger, local localServer, entries *writeBehind) *transport {
	nt := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: stream, MaxPool: maxPool, Timeout: rpcTimeout, Logger: log,
		MaxRPCsInFlight: 1, // no pipeline: it can stand still for ever (raft#612)
	})
	return &transport{
		NetworkTransport: nt, self: raft.ServerAddress(self), consumer: make(chan raft.RPC), done: make(chan struct{}),
		exclusive: make(chan struct{}, 1), local: local, catchUp: new(catchUp), log: entries,
	}
}

// LocalAddr implements raft.Transport. It is the node's ID, never where the node
// listens: Raft keeps the address of the candidate it has voted for, and takes whoever
// asks from the same address in the same term for the same candidate. "[::]:14747" is
// everybody's, and one voter would help two leaders into one term.
func (t *transport) LocalAddr() raft.ServerAddress { return t.self }

// start begins to hand the network's RPCs to Raft, until stop.
func (t *transport) start(stop <-chan struct{}) { go t.pump(stop) }

// pump hands on what intercept leaves, one request after the other, as Raft does: what a
// request is checked against must not change until Raft has answered.
func (t *transport) pump(stop <-chan struct{}) {
	defer close(t.done)
	defer t.wg.Wait()
	for {
		select {
		case rpc := <-t.NetworkTransport.Consumer():
			if err := t.log.await(); err != nil { // it is checked against the disk
				rpc.Respond(nil, err)
			} else if !t.intercept(rpc) {
				t.deliver(rpc, stop)
			}
		case <-stop:
			return
		}
	}
}

// deliver has Raft answer a request.
func (t *transport) deliver(rpc raft.RPC, stop <-chan struct{}) {
	var resp raft.RPCResponse
	if req, ok := rpc.Command.(*raft.InstallSnapshotRequest); ok && t.local.hasIndex(req.LastLogIndex) {
		resp = t.installOverLog(rpc, req, stop)
	} else {
		resp = t.askRaft(rpc, stop)
	}
	if err := t.log.await(); err != nil { // it may have led until this request
		resp = raft.RPCResponse{Error: err}
	}
	if req, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && resp.Error == nil {
		resp.Error = t.catchUp.afterAppend(req, resp.Response.(*raft.AppendEntriesResponse))
	}
	rpc.Respond(resp.Response, resp.Error)
}

// installOverLog has Raft install a snapshot in place of entries, and forget those before it
// could stand for election with them.
func (t *transport) installOverLog(rpc raft.RPC, req *raft.InstallSnapshotRequest, stop <-chan struct{}) raft.RPCResponse {
	select {
	case t.exclusive <- struct{}{}:
		defer func() { <-t.exclusive }()
	case <-stop:
		return raft.RPCResponse{Error: raft.ErrTransportShutdown}
	}
	resp := t.askRaft(rpc, stop)
	if r, ok := resp.Response.(*raft.InstallSnapshotResponse); ok && r.Success && resp.Error == nil {
		t.local.resetLogEnd(req, func(command any) raft.RPCResponse { return t.askRaft(raft.RPC{Command: command}, stop) })
	}
	return resp
}

// askRaft hands Raft a request and waits for the answer. When stop is closed, Raft has ended.
func (t *transport) askRaft(rpc raft.RPC, stop <-chan struct{}) raft.RPCResponse {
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

// intercept answers what Raft is not to see. A TimeoutNow is refused: only we ourselves
// may ask us to stand for election.
func (t *transport) intercept(rpc raft.RPC) bool {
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
		t.wg.Go(func() { // a sender that stalls must not keep the others' requests from Raft
			_, err := io.Copy(io.Discard, rpc.Reader) // else the connection would be out of step
			rpc.Respond(&raft.InstallSnapshotResponse{
				RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}, Term: term, Success: true,
			}, err)
		})
		return true
	}
	return false
}

// AppendEntries implements raft.Transport. Entries for a server that is away wait here
// until it is reached: Raft's own waits between failures grow to ten seconds, and a
// server that comes back would be kept waiting. Heartbeats are sent in any case,
// but by a leader whose disk hangs: the others are to elect one that can write.
func (t *transport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	heartbeat := len(req.Entries) == 0 && req.PrevLogEntry == 0 && req.LeaderCommitIndex == 0
	if heartbeat && !t.local.awaitHeartbeat(id) {
		return raft.ErrTransportShutdown // which is not logged
	}
	if t.local.diskHangs() {
		return errDiskHangs
	}
	if heartbeat {
		return withFreshConn(func() error { return t.heartbeat(id, to, req, resp) })
	}
	t.local.awaitReachable(id)
	t.repeats.await(id, req, t.local.untilRepeat)
	err := t.NetworkTransport.AppendEntries(id, to, req, resp)
	t.repeats.answered(id, req, err == nil && resp.Success)
	if n := len(req.Entries); n > 0 && err == nil {
		return t.log.awaitIndex(req.Entries[n-1].Index) // Raft would take this answer and its own word for a majority
	}
	return err
}

func (t *transport) heartbeat(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if err := t.NetworkTransport.AppendEntries(id, to, req, resp); err != nil {
		t.repeats.answered(id, req, false) // it may have been restarted
		return err
	}
	// Only VerifyLeader reads this, and the late refusal of an earlier term's heartbeat would make it depose the leader of a later one.
	// Of a newer term Raft learns by the requests beside heartbeats.
	resp.Success = true
	t.local.heartbeatAnswered(id)
	return nil
}

// InstallSnapshot implements raft.Transport, and waits like AppendEntries.
func (t *transport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	t.local.awaitReachable(id)
	return t.NetworkTransport.InstallSnapshot(id, to, req, resp, data)
}

// Consumer implements raft.Transport.
func (t *transport) Consumer() <-chan raft.RPC { return t.consumer }

// SetHeartbeatHandler implements raft.Transport and does nothing: heartbeats that
// are handled beside the main loop can make nodes diverge (raft#695).
func (t *transport) SetHeartbeatHandler(func(raft.RPC)) {}

// stand asks our own Raft to stand for election at once.
func (t *transport) stand(ctx context.Context, self raft.ServerID) error {
	if t.catchUp.active.Load() {
		return errCatchingUp
	}
	select {
	case t.exclusive <- struct{}{}:
		defer func() { <-t.exclusive }()
	case <-ctx.Done():
		return ctx.Err()
	}
	resp := make(chan raft.RPCResponse, 1)
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self), Addr: []byte(self)}
	rpc := raft.RPC{Command: &raft.TimeoutNowRequest{RPCHeader: header}, RespChan: resp}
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
func (t *transport) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return t.canvass(func() error { return t.NetworkTransport.RequestVote(id, to, req, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *transport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return t.canvass(func() error { return t.NetworkTransport.RequestPreVote(id, to, req, resp) })
}

// canvass asks for a vote, but not for a server whose disk hangs: Raft goes on beside such a write, and would lead again.
func (t *transport) canvass(ask func() error) error {
	if t.local.diskHangs() {
		return errDiskHangs
	}
	return withFreshConn(ask)
}

// staleWithin is how soon a call over a connection that is gone fails.
const staleWithin = 500 * time.Millisecond

// withFreshConn asks until it was over a connection that is not one of those kept from
// earlier elections and terms. Raft keeps a few for each server, does not see that they
// ended, and counts a question that got no answer as a vote refused; asked twice, a
// voter says the same. A leader that found one with each heartbeat would lose its lease.
func withFreshConn(ask func() error) error {
	began := time.Now()
	for used := 0; ; used++ {
		err := ask()
		if err == nil || used == maxPool || isDial(err) || time.Since(began) > staleWithin {
			return err
		}
	}
}

func isDial(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}
