package fsm

import (
	"net/netip"
	"testing"
)

// TestNetworks checks that an IPv4 network and its IPv4-mapped IPv6 form are equivalent.
func TestNetworks(t *testing.T) {
	for _, c := range []struct {
		typed, address string
		want           bool
	}{
		{"127.0.0.1", "127.0.0.1", true},
		{"::ffff:127.0.0.1", "127.0.0.1", true},
		{"::ffff:10.0.0.0/104", "10.1.2.3", true},
		{"::ffff:10.0.0.0/104", "11.1.2.3", false},
		{"::ffff:0:0/96", "192.0.2.1", true},
		{"fd00::/8, ::ffff:10.0.0.7", "10.0.0.7", true},
		{"fd00::/8", "fd00::1", true},
		{"::/0", "2001:db8::1", true},
	} {
		canon, err := Canonical("door.trusted_networks", c.typed)
		if err != nil {
			t.Fatal(err)
		}
		got := false
		for _, p := range Networks(canon) {
			got = got || p.Contains(netip.MustParseAddr(c.address))
		}
		if got != c.want {
			t.Errorf("%s in %s: %v", c.address, c.typed, got)
		}
	}
}
