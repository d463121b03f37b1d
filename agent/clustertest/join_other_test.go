package clustertest

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/cluster/setup"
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
