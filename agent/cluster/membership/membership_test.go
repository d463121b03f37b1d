package membership

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestNodesDiscoverEachOther(t *testing.T) {
	for _, n := range []int{1, 3, 5} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			bubble(t, n, func(t *testing.T, c *cluster) {
				took := c.settle()
				for _, nd := range c.nodes {
					nd.checkList()
				}
				last := c.nodes[n-1]
				got, ok := c.nodes[0].m.Peer(last.id)
				want := peer.Peer{ID: last.id, Boot: 1, Name: last.host.Name(), Addr: last.advertise,
					Version: "1.2.3", Class: peer.ClassServer, Status: peer.StatusAlive}
				if diff := cmp.Diff(want, got, cmpopts.IgnoreFields(peer.Peer{}, "Since")); !ok || diff != "" {
					t.Errorf("peer (-want +got):\n%s", diff)
				}
				if age := time.Since(got.Since); age < 0 || age > took {
					t.Errorf("alive since %v, want within the last %v", got.Since, took)
				}
			})
		})
	}
}

func TestSteadyClusterHasNoSuspects(t *testing.T) {
	bubble(t, 5, func(t *testing.T, c *cluster) {
		c.settle()
		for range 1200 {
			time.Sleep(100 * time.Millisecond)
			if !c.agree(c.nodes) {
				t.Fatalf("peers = %v, want all nodes to stay alive", c.nodes[0].describe())
			}
		}
	})
}

func TestNodesAreReachableByAdvertisedDNSName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stop()
		for range 3 {
			nd := c.add()
			nd.advertise = nd.host.Name() + ":" + packetPort
		}
		for _, nd := range c.nodes { // all contacts are DNS names
			nd.contacts = []string{c.nodes[0].advertise}
			nd.start()
		}
		c.settle()
		if p, _ := c.nodes[1].m.Peer(c.nodes[2].id); p.Addr != "node-3:14747" {
			t.Errorf("the peer's address = %q, want node-3:14747", p.Addr)
		}
		time.Sleep(20 * time.Second) // probes reach them by name
		if !c.agree(c.nodes) {
			t.Errorf("peers = %v, want all nodes alive", c.nodes[0].describe())
		}
	})
}

func TestSubscribersGetCoalescedNotificationsUntilCanceled(t *testing.T) {
	bubble(t, 1, func(t *testing.T, c *cluster) {
		m := c.nodes[0].m
		first, cancelFirst := m.Subscribe()
		defer cancelFirst()
		second, cancel := m.Subscribe()
		for range 2 { // The nodes start only now, because they could otherwise converge before the subscriptions.
			c.add().start()
			c.settle()
		}
		synctest.Wait()
		<-first
		synctest.Wait()
		select {
		case <-first:
			t.Error("a second notification was pending, want them coalesced")
		default:
		}
		c.nodes[2].kill()
		c.within(c.failureLimit(), "failed", func() bool { return c.nodes[0].status(c.nodes[2]) == peer.StatusFailed })
		synctest.Wait() // A change is published before its notices are sent.
		for name, ch := range map[string]<-chan struct{}{"first": first, "second": second} {
			select {
			case <-ch:
			default:
				t.Errorf("subscriber %s has no notification, want one", name)
			}
		}
		cancel()
		cancel()
		c.nodes[2].boot++
		c.nodes[2].start()
		c.settle()
		select {
		case <-second:
			t.Error("a notification arrived after cancel, want none")
		default:
		}
	})
}

func TestContactGivenByNameIsJoinedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stop()
		first, second := c.add(), c.add()
		first.contacts = []string{"node-1:" + packetPort} // its own DNS name
		second.contacts = []string{"nobody:" + packetPort, "node-1:" + packetPort, second.advertise}
		first.start()
		second.start()
		c.settle()
		time.Sleep(5 * joinInterval)
		for _, nd := range c.nodes { // the node behind each name is remembered
			if n := nd.joins.Load(); n != 1 {
				t.Errorf("%s dialed contacts %d times, want once", nd.host.Name(), n)
			}
		}
	})
}

func TestNodesFindEachOtherOnceTheirSharedContactStarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stop()
		for range 3 {
			c.add()
		}
		for _, nd := range c.nodes {
			nd.contacts = []string{c.nodes[2].advertise}
		}
		c.nodes[0].start()
		c.nodes[1].start()
		time.Sleep(3 * time.Second)
		c.nodes[2].start()
		c.within(2*contactCheckInterval, "both have joined the contact", func() bool {
			return c.agree([]*node{c.nodes[0], c.nodes[2]}) && c.agree(c.nodes[1:])
		})
		c.settle()
	})
}

func TestRunRefusesToRunTwiceAndEndsOnClose(t *testing.T) {
	bubble(t, 1, func(t *testing.T, c *cluster) {
		m := c.nodes[0].m
		synctest.Wait()
		if err := m.Run(t.Context()); err == nil {
			t.Error("a second concurrent Run succeeded, want an error")
		}
		if err := m.Close(); err != nil { // ends Run
			t.Error(err)
		}
		if m.life.running {
			t.Error("Close returned while Run was active, want it to wait")
		}
		c.nodes[0].ran.Wait()
		if err := m.Run(t.Context()); !errors.Is(err, ErrClosed) {
			t.Errorf("Run after Close = %v, want ErrClosed", err)
		}
		if err := m.Close(); err != nil {
			t.Errorf("second Close = %v, want nil", err)
		}
		m.Report(peer.Load{}) // Report must be harmless after Close
	})
}

func TestOpenRejectsInvalidConfigAndClosesListeners(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*Config)
		want   string
	}{
		"id":          {func(c *Config) { c.Self = "short" }, "node id"},
		"no port":     {func(c *Config) { c.Advertise = "10.0.0.1" }, "want host:port"},
		"port 0":      {func(c *Config) { c.Advertise = "10.0.0.1:0" }, "port must be"},
		"no host":     {func(c *Config) { c.Advertise = ":1" }, "host must have"},
		"wildcard":    {func(c *Config) { c.Advertise = "0.0.0.0:1" }, "wildcard address"},
		"wildcard v6": {func(c *Config) { c.Advertise = "[::]:1" }, "wildcard address"},
		"long host":   {func(c *Config) { c.Advertise = strings.Repeat("a", 254) + ":1" }, "host must have"},
		"no Dial":     {func(c *Config) { c.Dial = nil }, "required"},
		"no PeerOf":   {func(c *Config) { c.PeerOf = nil }, "required"},
		"no listener": {func(c *Config) { c.Streams.Close(); c.Streams = nil }, "required"},
		"metrics twice": {func(c *Config) {
			r := prometheus.NewRegistry()
			_, err := newMetrics(r)
			testkit.OK(t, err)
			c.Registerer = r
		}, "register metrics"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				nd := c.add()
				cfg := nd.config()
				tc.change(&cfg)
				m, err := Open(cfg)
				if err == nil || !strings.Contains(err.Error(), tc.want) {
					t.Errorf("Open = %v, %v, want an error with %q", m, err, tc.want)
				}
				for _, port := range []string{packetPort, streamPort} { // Open must have closed the listeners
					ln, err := nd.host.Listen(t.Context(), "tcp", ":"+port)
					testkit.OK(t, err)
					ln.Close()
				}
			})
		})
	}
}

func TestCloseUnregistersMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		nd := c.add()
		registry := prometheus.NewPedanticRegistry()
		for range 2 { // open, close, open again on the same registry
			cfg := nd.config()
			cfg.Registerer = registry
			m, err := Open(cfg)
			testkit.OK(t, err)
			families, err := registry.Gather()
			if err != nil {
				t.Error(err)
			}
			var names []string
			for _, f := range families {
				names = append(names, f.GetName())
			}
			if !slices.Contains(names, "usher_membership_members") {
				t.Errorf("metrics = %v, want usher_membership_members among them", names)
			}
			testkit.OK(t, m.Close())
		}
		if families, _ := registry.Gather(); len(families) != 0 {
			t.Errorf("%d metrics remain after Close, want 0", len(families))
		}
	})
}

func TestUnauthenticatedConnectionIsClosedUnread(t *testing.T) {
	bubble(t, 1, func(t *testing.T, c *cluster) {
		stranger := c.net.Host("stranger", "10.0.9.9")
		for _, port := range []string{packetPort, streamPort} {
			conn, err := stranger.DialContext(t.Context(), "tcp", net.JoinHostPort(c.nodes[0].host.IP(), port))
			testkit.OK(t, err)
			conn.SetReadDeadline(time.Now().Add(time.Second))
			if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("port %s: Read = %v, want the connection closed", port, err)
			}
			var timeout net.Error
			if _, err := conn.Read(make([]byte, 1)); errors.As(err, &timeout) && timeout.Timeout() {
				t.Errorf("port %s: the connection is still open, want it closed", port)
			}
			conn.Close()
		}
	})
}
