package egress

import (
	"context"
	"net"
	"slices"
	"strings"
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

// rotatingNames is a network whose name servers rotate their records. Dials to the address silent get no response.
type rotatingNames struct {
	records []string
	silent  string
	dialed  []string
}

func (n *rotatingNames) LookupHost(context.Context, string) ([]string, error) {
	n.records[0], n.records[1] = n.records[1], n.records[0]
	return slices.Clone(n.records), nil
}

func (n *rotatingNames) DialContext(ctx context.Context, _, addr string) (net.Conn, error) {
	n.dialed = append(n.dialed, addr)
	if addr == n.silent {
		<-ctx.Done()
	}
	return nil, ctx.Err()
}

func TestEngineKeepsOneAddressAndTriesASilentOneLast(t *testing.T) {
	const first, second = "[fd00::1]:80", "[fd00::2]:80"
	synctest.Test(t, func(t *testing.T) {
		network := &rotatingNames{records: []string{"fd00::1", "fd00::2", "10.0.0.1"}} // The resolver prefers IPv6.
		g := New(network)
		want := func(when string, dial func(context.Context, string, string) (net.Conn, error), addrs ...string) {
			t.Helper()
			network.dialed = nil
			for range 2 {
				_, _ = dial(t.Context(), "tcp", "engine:80")
			}
			if !slices.Equal(network.dialed, addrs) {
				t.Errorf("%s, two connections dialed %v, want %v", when, network.dialed, addrs)
			}
		}

		want("for other hosts", g.DialContext, second, first)
		want("for an engine", g.DialKnown, first, first)
		network.silent = first
		want("while its address is silent", g.DialKnown, first, second, second)
		network.silent = ""
		time.Sleep(avoidFor)
		want("a minute later, because its users have moved", g.DialKnown, second, second)
	})
}

func TestEngineKeepsItsAddressForAsLongAsItsNameHasIt(t *testing.T) {
	network := &scriptedNames{}
	g := New(network)
	for _, step := range []struct{ found, want, rivals string }{
		{"10.0.0.23", "10.0.0.23:80", ""},
		{"10.0.0.22 10.0.0.23", "10.0.0.23:80", "10.0.0.22 10.0.0.23"},
		{"10.0.0.22", "10.0.0.22:80", ""},
		{"10.0.0.21 10.0.0.22", "10.0.0.22:80", "10.0.0.21 10.0.0.22"},
	} {
		network.lookup = func(context.Context) ([]string, error) { return strings.Fields(step.found), nil }
		_, err := g.DialKnown(t.Context(), "tcp", "engine:80")

		rivals := strings.Join(g.KnownRivals("engine"), " ")
		if err != nil || network.dialed != step.want || rivals != step.rivals {
			t.Errorf("with %s: dialed %s, %v, with the rivals %q; want %s and %q", step.found, network.dialed, err, rivals, step.want, step.rivals)
		}
	}
}

func TestOnlySeveralRemoteAddressesOfOneFamilyAreRivals(t *testing.T) {
	for found, want := range map[string]string{
		"10.0.0.2 fd00::1 10.0.0.1": "10.0.0.1 10.0.0.2", "fd00::1 10.0.0.1": "", "127.0.0.1 127.0.1.1 ::1": "", "10.0.0.1 10.0.0.1": "",
	} {
		if got := strings.Join(Rivals(strings.Fields(found)), " "); got != want {
			t.Errorf("Rivals(%s) = %q, want %q", found, got, want)
		}
	}
}
