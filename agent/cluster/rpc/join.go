package rpc

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm/peer"
)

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
