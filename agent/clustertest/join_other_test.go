package clustertest

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
)

func TestJoinOfAnotherClusterIsDetectedAndChangesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		other, n := c.NewNeighbor(1), c.Node(1)
		own, foreign := n.Host.IP(), other.Node(1).Host.IP()
		for _, tt := range []struct {
			token string
			join  []string
			want  setup.Membership
		}{
			{c.join, []string{foreign}, setup.Membership{}}, // the usual start of an agent contacts no one
			{other.join, []string{foreign}, setup.Membership{ForeignToken: true, ForeignAddress: true}},
			{other.join, []string{foreign, own, foreign}, setup.Membership{ForeignToken: true, OwnAddress: true}},
			{other.join, []string{foreign + ":1"}, setup.Membership{ForeignToken: true}},
		} {
			cfg := n.Config
			cfg.Cluster.Join = tt.join
			got := setup.Compare(t.Context(), cfg, setup.JoinOptions{Token: tt.token, Network: n.Host}, false)
			if tt.want.ClusterID = got.ClusterID; got != tt.want || got.ClusterID == "" {
				t.Errorf("Compare with %v = %+v, want %+v", tt.join, got, tt.want)
			}
		}

		m := c.Add()
		m.Config.Cluster.Join = []string{own}
		_, err := setup.Join(t.Context(), m.Config, setup.JoinOptions{Token: other.join, Network: m.Host})
		if _, left := os.Stat(filepath.Join(m.Config.DataDir, datadir.NodeID)); !errors.Is(err, pki.ErrOtherCluster) || left == nil {
			t.Errorf("Join with a foreign token = %v, and left a node ID: %v; want ErrOtherCluster and none", err, left == nil)
		}
	})
}

func TestCompareFindsOutThatAStoppedNodeWasRemoved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		n := c.Node(3)
		isRemoved := func() bool {
			return setup.Compare(t.Context(), n.Config, setup.JoinOptions{Network: n.Host}, true).Removed
		}

		n.Stop()
		if isRemoved() {
			t.Error("a node that has only stopped counts as removed")
		}

		testkit.OK(t, c.patiently(func() error { return c.Node(1).API().RemoveNode(t.Context(), n.Name, true) }))
		time.Sleep(time.Second)
		if !isRemoved() {
			t.Error("a removed node does not count as removed")
		}
	})
}

func TestMachineWithSeveralAddressesAdvertisesTheOneNearTheJoinAddress(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		addresses, advertise string
		joins                bool
	}{
		"one in the subnet":    {"172.17.0.1/16 10.0.0.2/24 192.168.1.5/24", "", true},
		"two in the subnet":    {"10.0.0.2/24 10.0.0.100/24", "", false},
		"none in the subnet":   {"172.17.0.1/16 10.0.0.2/32", "", false},
		"another is asked for": {"172.17.0.1/16 10.0.0.2/24", "192.168.0.0/16", false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New(t, 1)
				n := c.Add()
				n.Config.Cluster.Bind, n.Config.Cluster.Advertise, n.Config.Cluster.Join = ":14747", tt.advertise, []string{"10.0.0.1"}
				eth := config.Interface{Name: "eth0", Up: true}
				for text := range strings.FieldsSeq(tt.addresses) {
					eth.Addrs = append(eth.Addrs, netip.MustParsePrefix(text))
				}
				list := func() ([]config.Interface, error) { return []config.Interface{eth}, nil }

				said := ""
				o := setup.JoinOptions{Token: c.join, Network: n.Host, Interfaces: list, Progress: func(line string) { said += line }}
				_, err := setup.Join(t.Context(), n.Config, o)
				if !tt.joins {
					if !errors.Is(err, config.ErrAdvertise) {
						t.Errorf("Join = %v, want ErrAdvertise", err)
					}
					return
				}
				testkit.OK(t, err)

				// The agent has no state yet, and must come to the same address.
				a, err := agent.New(n.Config, agent.Options{Network: n.Host, Interfaces: list})
				testkit.OK(t, err)
				defer a.Close()
				if got := a.Addrs().Advertise; got != "10.0.0.2:14747" || !strings.Contains(said, "advertising 10.0.0.2") {
					t.Errorf("the join said %q, and the agent advertises %s; want 10.0.0.2 in both", said, got)
				}
			})
		})
	}
}
