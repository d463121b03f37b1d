package engine

import (
	"net"
	"net/netip"
	"os"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestOnlyTrustedOwnersOfTheEnginesPortGetSecrets(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	if got := listenerOwner(netip.MustParseAddrPort(ln.Addr().String())); got != os.Getuid() {
		t.Errorf("listenerOwner(%s) = %d, want %d", ln.Addr(), got, os.Getuid())
	}
	for id, want := range map[int]bool{0: true, os.Getuid(): true, 54321: false, listenerOwner(netip.AddrPort{}): false} {
		if got := mayRunApps(id); got != want {
			t.Errorf("mayRunApps(%d) = %t, want %t", id, got, want)
		}
	}
}
