package clustertest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/fsm"
)

const clusterSecret = "0123456789abcdef0123456789abcdef"

func (n *Node) useSecret(text string) {
	n.Config.Cluster.SecretFile = filepath.Join(n.Config.DataDir, "..", "secret")
	testkit.OK(n.c.T, os.WriteFile(n.Config.Cluster.SecretFile, []byte(text), 0o600))
}

// discover returns a join token, "create", or the progress and error of an attempt that got neither.
func (n *Node) discover(first *Node, peers ...*Node) string {
	n.Config.Cluster.Bootstrap, n.Config.Cluster.Join = first.Name, nil
	for _, p := range peers {
		n.Config.Cluster.Join = append(n.Config.Cluster.Join, p.Host.IP())
	}
	ctx, cancel := context.WithTimeout(n.c.T.Context(), 5500*time.Millisecond)
	defer cancel()
	var said string
	token, err := setup.Discover(ctx, n.Config, setup.JoinOptions{Network: n.Host, Progress: func(line string) { said += line + "\n" }})
	switch {
	case err != nil:
		return said + err.Error()
	case token == "":
		return "create"
	}
	return token
}

func TestOnlyTheFirstInstanceCreatesACluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.useSecret(clusterSecret) })
		first, second, down, used := c.Add(), c.Add(), c.Add(), c.Add()
		for _, dir := range []string{down.Config.DataDir, filepath.Join(used.Config.DataDir, datadir.Snapshots)} {
			testkit.OK(t, os.MkdirAll(dir, 0o700))
		}
		for name, s := range map[string]struct {
			bootstrap, creates *Node
			peers              []*Node
		}{
			"all are new":            {first, first, []*Node{first, second}},
			"a peer is down":         {first, nil, []*Node{first, down, second}},
			"a peer has old data":    {first, nil, []*Node{first, used}},
			"the first has old data": {used, nil, []*Node{second}},
			"a peer has a cluster":   {first, nil, []*Node{first, c.Node(1)}},
		} {
			var all sync.WaitGroup
			for _, n := range []*Node{first, second, used} {
				all.Go(func() {
					if got := n.discover(s.bootstrap, s.peers...); (got == "create") != (n == s.creates) {
						t.Errorf("%s: discovery on %s returned %q, want create: %t", name, n.Name, got, n == s.creates)
					}
				})
			}
			all.Wait()
		}
	})
}

// An agent may be killed while its standard output blocks. The next start must then create a cluster and show its key.
func TestNoClusterExistsUntilItsRecoveryKeyIsShown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		n, killed := c.Add(), errors.New("killed")
		n.useSecret(clusterSecret)
		for _, want := range []error{killed, nil} {
			if got := n.discover(n, n); got != "create" {
				t.Fatalf("discovery: %q, want create", got)
			}
			var shown string
			r, err := setup.Bootstrap(n.Config, time.Now, func(key string) error {
				if has, err := setup.HasIdentity(n.Config.DataDir); has || err != nil {
					t.Errorf("while the key is shown, HasIdentity = %v, %v; want false", has, err)
				}
				shown = key
				return want
			})
			if !errors.Is(err, want) || err == nil && shown != r.RecoveryKey {
				t.Fatalf("Bootstrap showed %q and returned %q, %v; want that key and %v", shown, r.RecoveryKey, err, want)
			}
		}
	})
}

func TestMachineJoinsWithTheClusterSecret(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, func(n *Node) { n.useSecret(clusterSecret) })
		n, without := c.Add(), c.NewNeighbor(1).Node(1)
		for _, s := range []struct {
			secret, name, want string
			at                 *Node
		}{
			{clusterSecret + "x", "n3", "does not have this secret", c.Node(2)},
			{clusterSecret, "n3", "does not have this secret", without},
			{"changeme", "n3", "fewer than 32", c.Node(2)},
			{clusterSecret, "n1", "usher node remove n1", c.Node(2)},
		} {
			n.useSecret(s.secret)
			n.Config.Node.Name = s.name
			if got := n.discover(n, s.at); !strings.Contains(got, s.want) || len(s.at.Agent.View().JoinTokens()) != 1 {
				t.Errorf("got %q, want %q and no new token", got, s.want)
			}
		}
		n.Config.Node.Name = n.Name
		c.Node(2).useSecret("changed" + clusterSecret)
		n.useSecret("\ufeffchanged" + clusterSecret + "\r\n")
		c.join = n.discover(n, c.Node(2))
		c.JoinNode(n)
		c.WaitVoters(3)
	})
}

func TestRotatingTheCARevokesTheClusterSecret(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := &logLines{}
		c := New(t, 1, func(n *Node) { n.useSecret(clusterSecret); n.Log = log })
		n, stranger, ctx := c.Node(1), c.Add(), t.Context()
		stranger.useSecret(clusterSecret)
		c.succeeds(n.API().RotateCA(ctx))
		c.Eventually(time.Minute, "the new CA", func() bool { return n.Agent.View().Authority().Phase == fsm.CADone })
		// Resetting the settings must not make the revoked secret valid again.
		c.succeeds(n.API().ImportSettings(ctx, api.Settings{Settings: map[string]string{}, Reset: true}))
		if got := stranger.discover(n, n); !strings.Contains(got, "the cluster secret is revoked") {
			t.Fatalf("enroll after the rotation: %q, want a refusal", got)
		}
		if st, err := n.API().Status(ctx); !strings.Contains(strings.Join(st.Warnings, "\n"), "unset cluster.accept_secret") {
			t.Errorf("warnings %q (%v), want one about the refused machine", st.Warnings, err)
		}

		n.useSecret("new" + clusterSecret)
		c.succeeds(n.API().UnsetSetting(ctx, "cluster.accept_secret"))
		for range 3 { // 18 attempts within a minute
			if got := stranger.discover(n, n); !strings.Contains(got, "does not have this secret") {
				t.Fatalf("enroll with the old secret: %q, want a refusal", got)
			}
		}
		log.mu.Lock()
		text := strings.Join(log.all, "\n")
		log.mu.Unlock()
		if got := strings.Count(text, "different cluster secret"); got != 10 {
			t.Errorf("the log has %d lines about the wrong secret, want 10", got)
		}
		stranger.useSecret("new" + clusterSecret)
		c.join = stranger.discover(n, n)
		c.JoinNode(stranger)
	})
}
