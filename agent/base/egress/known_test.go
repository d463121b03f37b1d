package egress

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// scriptedNames is a network whose lookups call lookup, and whose dials only note their address.
type scriptedNames struct {
	lookup func(context.Context) ([]string, error)
	dialed string
}

func (n *scriptedNames) LookupHost(ctx context.Context, _ string) ([]string, error) {
	return n.lookup(ctx)
}

func (n *scriptedNames) DialContext(ctx context.Context, _, addr string) (net.Conn, error) {
	if ctx.Err() == nil {
		n.dialed = addr
	}
	return nil, ctx.Err()
}

func TestKnownNameKeepsItsAddressOnlyWhileLookupsFail(t *testing.T) {
	returns := func(err error, found ...string) func(context.Context) ([]string, error) {
		return func(context.Context) ([]string, error) { return found, err }
	}
	fails := returns(&net.DNSError{Err: "server misbehaving", IsTemporary: true})
	hangs := func(ctx context.Context) ([]string, error) { <-ctx.Done(); return nil, ctx.Err() }
	synctest.Test(t, func(t *testing.T) {
		network := &scriptedNames{}
		g := New(network)
		for i, step := range []struct {
			lookup func(context.Context) ([]string, error)
			want   string
		}{
			{fails, ""},
			{returns(nil, "10.0.0.1"), "10.0.0.1:80"}, {fails, "10.0.0.1:80"}, {hangs, "10.0.0.1:80"},
			{returns(nil, "10.0.0.2"), "10.0.0.2:80"}, {hangs, "10.0.0.2:80"},
			{returns(&net.DNSError{IsNotFound: true}), ""}, {fails, ""},
		} {
			network.lookup, network.dialed = step.lookup, ""
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, err := g.DialKnown(ctx, "tcp", "engine:80")
			if cancel(); network.dialed != step.want || (err != nil) != (step.want == "") {
				t.Errorf("step %d: dialed %q, %v; want %q", i, network.dialed, err, step.want)
			}
		}
	})
}
