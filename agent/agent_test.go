package agent

import (
	"context"
	"errors"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/group"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// A node that has run at 10.0.0.1 is restarted while a file or its address is missing, or its data directory is locked. New must wait up
// to addressWait for the address. If New fails, the error must not be permanent, so that a supervisor tries again.
func TestStartWaitsForAddressesAndMarksErrorsRetryable(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, func(t *testing.T) {
		cfg, o := newNode(t)
		noCertificate := cfg
		noCertificate.Door.TLSCerts, noCertificate.Door.TLSKeys = []string{filepath.Join(t.TempDir(), "crt")}, []string{"key"}
		if _, err := New(noCertificate, o); !errors.Is(err, config.ErrPermanent) {
			t.Errorf("first New with a missing file = %v, want ErrPermanent", err)
		}
		runAgent(t, cfg, o, func(*Agent) {
			if _, err := New(cfg, o); err == nil || errors.Is(err, config.ErrPermanent) {
				t.Errorf("New while the data directory is locked = %v, want a retryable error", err)
			}
			time.Sleep(12 * time.Second) // wait until the cache is written
		})

		// expect starts the agent. An empty address means that the start must fail with a retryable error.
		expect := func(what string, cfg config.Config, address string, after time.Duration) {
			t.Helper()
			began, got := time.Now(), ""
			a, err := New(cfg, o)
			if err == nil {
				got, err = a.Addrs().Advertise, a.Close()
			}
			if took := time.Since(began).Truncate(time.Second); got != address || errors.Is(err, config.ErrPermanent) || took != after {
				t.Errorf("%s: New gave the address %q after %v (%v), want %q after %v and no permanent error",
					what, got, took, err, address, after)
			}
		}
		expect("a file system that is not mounted", noCertificate, "", 0)

		host := o.Network.(*memnet.Host)
		host.SetIP("10.0.0.77")
		expect("no address to bind", cfg, "", addressWait)
		signalAt := time.Now().Add(2500 * time.Millisecond)
		o.Interrupted = func() bool { return time.Now().After(signalAt) }
		expect("a signal during the wait", cfg, "", 3*time.Second)
		o.Interrupted = nil
		time.AfterFunc(4500*time.Millisecond, func() { host.SetIP("10.0.0.1") })
		expect("a late address to bind", cfg, "10.0.0.1:14747", 5*time.Second)

		cfg.Cluster.Bind = ":14747"
		eth0 := func(delay time.Duration, addrs ...string) {
			up := time.Now().Add(delay)
			o.Interfaces = func() ([]config.Interface, error) {
				i := config.Interface{Name: "eth0", Up: !time.Now().Before(up)}
				for _, a := range addrs {
					i.Addrs = append(i.Addrs, netip.MustParsePrefix(a))
				}
				return []config.Interface{i}, nil
			}
		}
		eth0(0, "10.0.0.100/32", "10.0.0.1/24")
		expect("a floating address", cfg, "10.0.0.1:14747", 0)
		eth0(20*time.Second, "10.0.0.1/24")
		expect("a slow DHCP server", cfg, "10.0.0.1:14747", 20*time.Second)
		eth0(time.Hour, "10.0.0.1/24")
		expect("no DHCP server", cfg, "", addressWait)
		eth0(0, "10.7.0.1/24")
		expect("another network", cfg, "10.7.0.1:14747", addressWait)
	})
}

// The test raises the cluster's feature level above the one that this binary supports, as a newer usher would. The running agent must
// stop with a permanent error, and so must its next start.
func TestAgentRefusesAClusterOfALaterFeatureLevel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, o := newNode(t)
		a, err := New(cfg, o)
		testkit.OK(t, err)
		ended := make(chan error, 1)
		go func() { ended <- a.Run(t.Context()) }()
		<-a.Ready()
		row := a.View().Node(a.ID())
		if _, err := a.node.Propose(t.Context(), &fsm.ReportNode{
			ID: row.ID, Addr: row.Addr, Boot: row.Boot, Nonce: row.Nonce, Engines: row.Engines, FeatureLevel: fsm.FeatureLevel + 1,
		}); err != nil {
			t.Fatal(err)
		}
		_, _ = a.node.Propose(t.Context(), &fsm.RaiseFeatureLevel{To: fsm.FeatureLevel + 1}) // the agent may stop before it responds
		refuses := func(what string, err error) {
			t.Helper()
			if !errors.Is(err, config.ErrPermanent) || !strings.Contains(err.Error(), "feature level") {
				t.Errorf("%s ended with %v, want ErrPermanent about the feature level", what, err)
			}
		}
		select {
		case err := <-ended:
			refuses("the running agent", err)
		case <-time.After(time.Minute):
			t.Fatal("the agent still runs after a minute, want it to stop")
		}
		// The cached state may predate the new level. New then succeeds, and Run must refuse instead.
		if a, err = New(cfg, o); err == nil {
			err = a.Run(t.Context())
		}
		refuses("the next start", err)
	})
}

func TestTeardownDoesNotRepeatTheErrorThatCausedIt(t *testing.T) {
	failed, other := errors.New("failed"), errors.New("cannot be closed")
	g := group.New(t.Context())
	var s teardown
	s.push("other", func() error { return other })
	s.push("services", g.Stop)
	g.Go("self", func(context.Context) error { return failed })
	<-g.Context().Done()
	cause := context.Cause(g.Context())
	err := errors.Join(cause, s.unwind(cause))
	if !errors.Is(err, failed) || !errors.Is(err, other) || strings.Count(err.Error(), failed.Error()) != 1 {
		t.Fatalf("the combined error is %q, want the cause once and the other error", err)
	}
}

func TestAverageCPULoadConvergesToAConstantLoad(t *testing.T) {
	var m Machine
	n := uint64(0)
	for _, target := range []int{100, 1000, 0} {
		for range 10 * cpuReports {
			n++
			m = m.smooth(Machine{CPUPermille: target}, n)
		}
		if m.CPUPermille != target {
			t.Errorf("after ten minutes at %d permille the smoothed value is %d, want the same", target, m.CPUPermille)
		}
	}
}

// A new node is in the state before gossip knows it. It must not count as having been lost ever since this agent started, or its seats
// would be reclaimed immediately.
func TestNodeIsNotCountedAsLostForTheTimeBeforeItJoined(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, func(t *testing.T) {
		withAgent(t, func(a *Agent) {
			started := a.running.Load().backend.started
			const other = peer.ID("aaaaaaaaaaaaaaaz")
			time.Sleep(5 * time.Minute)
			for _, c := range []fsm.Command{
				&fsm.CreateJoinToken{ID: "more", Hash: make([]byte, 32), Uses: 1, Expires: fsm.StampOf(a.node.Now().Add(time.Hour))},
				&fsm.AdmitNode{TokenID: "more", Node: fsm.Node{
					ID: other, Name: "n2", Class: peer.ClassEdge, Weight: 100, FeatureLevel: fsm.FeatureLevel,
					Addr: "10.0.0.2:14747", KeyHash: make([]byte, 32),
				}},
			} {
				_, err := a.node.Propose(t.Context(), c)
				testkit.OK(t, err)
			}
			if since, gone := lostSince(a.View(), a.nodes.Peer(other), started); gone && a.node.Now().Sub(since) > time.Minute {
				t.Errorf("a node that just joined counts as lost for %v, want at most a minute", a.node.Now().Sub(since))
			}
			if since, gone := lostSince(a.View(), a.nodes.Peer("aaaaaaaaaaaaaaay"), started); !gone ||
				a.node.Now().Sub(since) < 5*time.Minute {
				t.Errorf("lostSince of an unknown node = %v, %t, want it lost since the agent started", since, gone)
			}
		})
	})
}
