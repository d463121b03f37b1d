package rpc

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Boot holds the number and nonce of the calling node's last start according to the responding node's table; both are zero if it
// has never reported a start. LastIndex and LastTerm are the end of the responding node's log.
type Boot struct {
	api.Meta
	Number    uint64 `json:"number"`
	Nonce     []byte `json:"nonce"`
	LastIndex uint64 `json:"last_index"`
	LastTerm  uint64 `json:"last_term"`

	Addr      string           `json:"addr,omitempty"` // the address that the calling node had at that start
	Committed disk.Fingerprint `json:"committed,omitzero"`
}

// CodeRolledBack is the code of the problem with which a node responds while it stays out of Raft after a rollback.
const CodeRolledBack = "rolled_back"

// Boot queries another node for its record of this node's last start, and for its newest committed entry up to the index committed.
func (c *Client) Boot(ctx context.Context, node peer.ID, committed uint64) (Boot, error) {
	return c.ask[Boot](ctx, node, http.MethodGet, "/v1/internal/boot?committed="+strconv.FormatUint(committed, 10), nil)
}

// ReportFork tells another node that this one stops, because their committed entries differ.
func (c *Client) ReportFork(ctx context.Context, node peer.ID) error {
	return c.Call(ctx, node, http.MethodPost, "/v1/internal/fork", nil, new(api.Nothing))
}

// ArchiveLogs has another node add its newest lines to the log archive.
func (c *Client) ArchiveLogs(ctx context.Context, node peer.ID) error {
	return c.Call(ctx, node, http.MethodPost, "/v1/internal/archive-logs", nil, new(api.Nothing))
}

// MoveCentral asks the leader to transfer leadership to the given voter, or to any voter if to is empty.
func (c *Client) MoveCentral(ctx context.Context, leader, to peer.ID) error {
	return c.Call(ctx, leader, http.MethodPost, "/v1/internal/move", MoveRequest{To: to, Token: credential(ctx)}, new(api.Nothing))
}

// MoveRequest asks the leader to transfer leadership.
type MoveRequest struct {
	To    peer.ID `json:"to"`
	Token string  `json:"token,omitempty"` // the caller's token; if empty, the sending node vouches for the request
}

// ForgetRequest asks for the sender to be removed from Raft. A node that forwards the request to the leader sets For to the
// original sender.
type ForgetRequest struct {
	For peer.ID `json:"for,omitempty"`
}

// RemoveFromRaft asks the leader, through node, to remove id from Raft's configuration. An empty id means this node. The removed
// node stays in the node table, and the autopilot adds it again as a non-voter.
func (c *Client) RemoveFromRaft(ctx context.Context, node, id peer.ID) error {
	return c.Call(ctx, node, http.MethodPost, "/v1/internal/forget", ForgetRequest{For: id}, new(api.Nothing))
}

// Join forwards a join request to the leader. If the leader rejects it, the error is a *pki.JoinError.
func (c *Client) Join(ctx context.Context, leader peer.ID, r pki.JoinRequest) (pki.JoinAnswer, error) {
	var out JoinAnswer
	switch err := c.Call(ctx, leader, http.MethodPost, "/v1/internal/join", JoinRequest{r}, &out); {
	case err != nil:
		return pki.JoinAnswer{}, err
	case out.Error != nil:
		return pki.JoinAnswer{}, out.Error
	case out.Answer == nil:
		return pki.JoinAnswer{}, fmt.Errorf("call node %s: the response is empty", leader)
	}
	return *out.Answer, nil
}

// DialBack asks another node to check that a joining machine is reachable at addr and proves that it knows nonce.
func (c *Client) DialBack(ctx context.Context, node peer.ID, addr string, nonce []byte) error {
	var out DialBackAnswer
	if err := c.Call(ctx, node, http.MethodPost, "/v1/internal/dialback", DialBackRequest{addr, nonce}, &out); err != nil {
		return err
	}
	if out.Error != "" {
		return errors.New(out.Error)
	}
	return nil
}

// JoinRequest is a join request that is forwarded to the leader.
type JoinRequest struct {
	Request pki.JoinRequest `json:"request"`
}

// JoinAnswer is the response to a JoinRequest. Exactly one of Answer and Error is set.
type JoinAnswer struct {
	api.Meta
	Answer *pki.JoinAnswer `json:"answer,omitempty"`
	Error  *pki.JoinError  `json:"error,omitempty"`
}

// DialBackRequest asks a node to check the address of a joining machine.
type DialBackRequest struct {
	Addr  string `json:"addr"`
	Nonce []byte `json:"nonce"`
}

// DialBackAnswer is the response to a DialBackRequest.
type DialBackAnswer struct {
	api.Meta
	Error string `json:"error,omitempty"` // empty on success
}

// AuditSum is a digest of a node's audit rows in a range of revisions.
type AuditSum struct {
	api.Meta
	fsm.AuditDigest
}

// SumAudit returns the digest of a node's audit rows between two revisions.
func (c *Client) SumAudit(ctx context.Context, node peer.ID, from, to uint64) (AuditSum, error) {
	q := url.Values{"from": {strconv.FormatUint(from, 10)}, "to": {strconv.FormatUint(to, 10)}}
	out, err := c.ask[AuditSum](ctx, node, http.MethodGet, "/v1/internal/audit?"+q.Encode(), nil)
	if not, ok := errors.AsType[*consensus.NotSentError](err); ok {
		err = not.Err // for a read, it does not matter whether the call was sent
	}
	return out, err
}
