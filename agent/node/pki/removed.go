package pki

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// A node that was removed while it was down fails every handshake, and the TLS alert does not say why. The join protocol needs no
// client certificate, so the node can ask there. The response is as trustworthy as the caller's check of the responder's
// certificate. It reveals nothing to a caller that does not know a node's ID.

// removedRequest is the first frame of a connection that asks whether a node was removed.
type removedRequest struct {
	CheckRemoved peer.ID `json:"standing"`
}

// removedReply is the response to a removedRequest.
type removedReply struct {
	Removed bool `json:"removed"`
}

// AskRemoved asks another node whether its state lists id as removed. conn must be a join connection on which the caller has
// verified that node's certificate. The call is aborted when ctx ends. The caller must close conn.
func AskRemoved(ctx context.Context, conn net.Conn, id peer.ID) (removed bool, err error) {
	defer closeOnDone(ctx, conn)()
	_ = conn.SetDeadline(time.Now().Add(joinReadTimeout))
	if err := writeFrame(conn, removedRequest{id}); err != nil {
		return false, err
	}
	var reply struct {
		removedReply
		Error *JoinError `json:"error"` // sent by a node that mistakes the request for a join
	}
	if err := readFrame(conn, &reply); err != nil {
		return false, fmt.Errorf("ask whether this node was removed: %w", err)
	}
	if reply.Error != nil {
		return false, errors.New("the other node does not support queries about removed nodes")
	}
	return reply.Removed, nil
}
