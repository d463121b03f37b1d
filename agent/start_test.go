package agent

import (
	"errors"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/transport/memnet"
)

// TestStartAfterAChangeOfTheMachine restarts a node that has run at 10.0.0.1.
func TestStartAfterAChangeOfTheMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, o := newNode(t)
		noCertificate := cfg
		noCertificate.Door.TLSCerts, noCertificate.Door.TLSKeys = []string{filepath.Join(t.TempDir(), "crt")}, []string{"key"}
		if _, err := New(noCertificate, o); !errors.Is(err, config.ErrPermanent) {
			t.Errorf("a missing file at the first start: %v", err)
		}
		runAgent(t, cfg, o, func(*Agent) {
			if _, err := New(cfg, o); err == nil || errors.Is(err, config.ErrPermanent) {
				t.Errorf("while another process has the data directory: %v", err)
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
				t.Errorf("%s: address %q after %v, %v", what, got, took, err)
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

// TestClusterOfALaterVersion lets the node claim a later feature level, as if a newer usher had run in its place.
func TestClusterOfALaterVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, o := newNode(t)
		a, err := New(cfg, o)
		if err != nil {
			t.Fatal(err)
		}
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
				t.Errorf("%s: %v", what, err)
			}
		}
		select {
		case err := <-ended:
			refuses("the running agent", err)
		case <-time.After(time.Minute):
			t.Fatal("the agent keeps running")
		}
		if a, err = New(cfg, o); err == nil { // the cache may be older than the log
			err = a.Run(t.Context())
		}
		refuses("the next start", err)
	})
}
