package admin

import (
	"testing"
)

func TestClientsBehindNAT64CountApart(t *testing.T) {
	if limitedAddress("[64:ff9b::192.0.2.1]:1") == limitedAddress("[64:ff9b::192.0.2.2]:1") {
		t.Error("two clients behind NAT64 share a limit")
	}
}
