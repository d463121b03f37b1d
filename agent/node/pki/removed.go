package pki

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// A node that was removed while it was down is refused in every handshake, and cannot tell the
// reason from a TLS alert. The join exchange requires no client certificate, so the node can ask
// there. The answer is as trustworthy as the caller's check of the server's certificate; the
// request reveals nothing to anybody who does not know a node's ID.

// removedRequest is another possible first frame of a join connection.
type removedRequest struct {
	CheckRemoved peer.ID `json:"standing"`
}

// removedReply is the answer to it.
type removedReply struct {
	Removed bool `json:"removed"`
}

// AskRemoved asks a server whether the cluster has removed a node, as far as that server knows. conn
// is a join connection on which the caller has verified the server's certificate. AskRemoved returns
// when ctx ends; the caller closes conn.
func AskRemoved(ctx context.Context, conn net.Conn, id peer.ID) (removed bool, err error) {
	defer closeOnDone(ctx, conn)()
	_ = conn.SetDeadline(time.Now().Add(joinReadTimeout))
	if err := writeFrame(conn, removedRequest{id}); err != nil {
		return false, err
	}
	var reply struct {
		removedReply
		Error *JoinError `json:"error"` // from a server that mistakes the request for a join
	}
	if err := readFrame(conn, &reply); err != nil {
		return false, fmt.Errorf("ask whether this node was removed: %w", err)
	}
	if reply.Error != nil {
		return false, errors.New("the server does not answer whether a node was removed")
	}
	return reply.Removed, nil
}
