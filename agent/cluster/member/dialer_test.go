package member

import (
	"context"
	"net"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/transport"
)

// TestOnlyTheOwnersRefusalCounts checks that a stopped or silent --join address does not decide whether a node's sessions move.
func TestOnlyTheOwnersRefusalCounts(t *testing.T) {
	addrs, refused, silent := []string{"own", "join"}, syscall.ECONNREFUSED, os.ErrDeadlineExceeded
	for name, c := range map[string]struct {
		proto          transport.Proto
		own, join      error
		tries          int
		fails, refused bool
	}{
		"the owner is slow and the contact has stopped":   {transport.ProtoSession, silent, refused, 2, true, false},
		"the owner has stopped and the contact is silent": {transport.ProtoSession, refused, silent, 1, true, true},
		"the owner is at the contact address":             {transport.ProtoSession, silent, nil, 2, false, false},
		"Raft finds a node that has moved":                {transport.ProtoRaft, refused, nil, 2, false, false},
	} {
		var tried []string
		_, err := tryAddresses(t.Context(), addrs, c.proto, func(_ context.Context, addr string) (net.Conn, error) {
			tried = append(tried, addr)
			return nil, map[string]error{"own": c.own, "join": c.join}[addr]
		})
		if !slices.Equal(tried, addrs[:c.tries]) || (err != nil) != c.fails || upstream.Refused(err) != c.refused {
			t.Errorf("%s: tried %v, got %v", name, tried, err)
		}
	}
}
