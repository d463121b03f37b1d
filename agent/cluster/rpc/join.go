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

// Join passes a machine's request to join on to the leader. A refusal is an
// *pki.JoinError.
func (c *Client) Join(ctx context.Context, leader peer.ID, r pki.JoinRequest) (pki.JoinAnswer, error) {
	var out JoinAnswer
	switch err := c.Call(ctx, leader, http.MethodPost, "/v1/internal/join", JoinRequest{r}, &out); {
	case err != nil:
		return pki.JoinAnswer{}, err
	case out.Error != nil:
		return pki.JoinAnswer{}, out.Error
	case out.Answer == nil:
		return pki.JoinAnswer{}, fmt.Errorf("call node %s: the answer is empty", leader)
	}
	return *out.Answer, nil
}

// DialBack lets another node try whether a joining machine answers at addr with the
// proof of its nonce.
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

// JoinRequest passes on what a machine that joins has asked for.
type JoinRequest struct {
	Request pki.JoinRequest `json:"request"`
}

// JoinAnswer has exactly one of the two.
type JoinAnswer struct {
	api.Meta
	Answer *pki.JoinAnswer `json:"answer,omitempty"`
	Error  *pki.JoinError  `json:"error,omitempty"`
}

// DialBackRequest asks a node to try the address of a machine that joins.
type DialBackRequest struct {
	Addr  string `json:"addr"`
	Nonce []byte `json:"nonce"`
}

// DialBackAnswer says how that went.
type DialBackAnswer struct {
	api.Meta
	Error string `json:"error,omitempty"` // "" when the machine answered
}
