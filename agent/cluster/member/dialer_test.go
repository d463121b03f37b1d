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

// TestSessionDialIgnoresRefusalsFromFallbackAddresses checks that a stopped or silent --join address does not decide whether a node's
// sessions move.
func TestSessionDialIgnoresRefusalsFromFallbackAddresses(t *testing.T) {
	refused, silent := syscall.ECONNREFUSED, os.ErrDeadlineExceeded
	for name, c := range map[string]struct {
		proto          transport.Proto
		results        []error // one for each address
		tries          int
		fails, refused bool
	}{
		"the owner is slow and the contact has stopped":   {transport.ProtoSession, []error{silent, refused}, 2, true, false},
		"the owner has stopped and the contact is silent": {transport.ProtoSession, []error{refused, silent}, 1, true, true},
		"WebSockets wait for a trunk to a stopped owner":  {transport.ProtoTrunk, []error{refused, silent}, 1, true, true},
		"the owner is at the contact address":             {transport.ProtoSession, []error{silent, nil}, 2, false, false},
		"the owner is listed after a stopped contact":     {transport.ProtoSession, []error{silent, refused, nil}, 3, false, false},
		"Raft finds a node that has moved":                {transport.ProtoRaft, []error{refused, nil}, 2, false, false},
	} {
		addrs := []string{"own", "first contact", "second contact"}[:len(c.results)]
		var tried []string
		_, err := tryAddresses(t.Context(), addrs, c.proto, func(_ context.Context, addr string) (net.Conn, error) {
			tried = append(tried, addr)
			return nil, c.results[slices.Index(addrs, addr)]
		})
		if !slices.Equal(tried, addrs[:c.tries]) || (err != nil) != c.fails || upstream.Refused(err) != c.refused {
			t.Errorf("%s: tryAddresses tried %v and returned %v, want %d attempts, an error: %t, a refusal: %t",
				name, tried, err, c.tries, c.fails, c.refused)
		}
	}
}
