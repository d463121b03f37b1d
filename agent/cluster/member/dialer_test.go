package member

import (
	"context"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/memnet"
)

// TestWhichFailedDialsCount checks that a node is reported as unreachable only after failures that are evidence about that node.
func TestWhichFailedDialsCount(t *testing.T) {
	const self peer.ID = "aaaaaaaaaaaaaaaa" // the local node counts as alive without gossip
	host := memnet.New().Host("a", "10.0.0.1")
	port, err := transport.Open(t.Context(), transport.Config{Network: host, Addr: ":14747", Credentials: transport.NewCredentials(nil, nil), Log: zerolog.Nop()})
	if err != nil {
		t.Fatal(err)
	}
	defer port.Close()
	left, leave := context.WithCancel(t.Context())
	leave()
	late, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	for name, c := range map[string]struct {
		ctx    context.Context
		proto  transport.Proto
		counts bool
	}{
		"an ordinary one":                   {t.Context(), transport.ProtoAPI, true},
		"one that took too long":            {late, transport.ProtoAPI, true},
		"one whose caller has left":         {left, transport.ProtoAPI, false},
		"a trunk, which older nodes refuse": {t.Context(), transport.ProtoTrunk, false},
	} {
		now := time.Now()
		d := &Dialer{Node: node.New(self, fsm.New(fsm.Options{}).View(), func() time.Time { return now }, zerolog.Nop()), Port: port, Join: []string{"10.0.0.2"}}
		if _, err := d.dial(c.ctx, self, c.proto); err == nil {
			t.Fatalf("%s: the dial did not fail", name)
		}
		if d.Reachable(self) == c.counts {
			t.Errorf("%s: counts %v", name, !c.counts)
		}
		if now = now.Add(failedDialFor); !d.Reachable(self) {
			t.Errorf("%s: still counts after %v", name, failedDialFor)
		}
	}
}
