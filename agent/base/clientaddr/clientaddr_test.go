package clientaddr

import (
	"net/netip"
	"testing"
)

func TestClientsBehindNAT64HaveSeparateLimits(t *testing.T) {
	for _, c := range []struct {
		a, b string
		same bool
	}{
		{"64:ff9b::192.0.2.1", "64:ff9b::192.0.2.2", false}, {"64:ff9b:1::192.0.2.1", "64:ff9b:1::192.0.2.2", false},
		{"2001:db8::1", "2001:db8::2", true},
	} {
		if same := Key(netip.MustParseAddr(c.a)) == Key(netip.MustParseAddr(c.b)); same != c.same {
			t.Errorf("%s and %s share a limit: %v, want %v", c.a, c.b, same, c.same)
		}
	}
}
