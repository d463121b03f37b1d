package setup

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/transport"
)

const discoverEvery = time.Second

// Discover waits until a node at one of the join addresses trades the cluster secret for a join token, and returns that token. It
// returns "" if this machine must create the cluster: it is the bootstrap node, its data directory is unused, and every join address
// has responded that its own data directory is unused too. Discover waits for addresses that do not respond, because a cluster may
// exist there.
func Discover(ctx context.Context, cfg config.Config, o JoinOptions) (token string, err error) {
	o = o.withDefaults()
	secret, err := pki.ReadClusterSecret(cfg.Cluster.SecretFile)
	if err != nil {
		return "", config.Permanent(err)
	}
	dir, lock, err := openEmptyDir(cfg)
	if err != nil {
		return "", err
	}
	defer lock.Close()
	pending, err := dir.Prepare("", o.Now())
	if err != nil {
		return "", err
	}
	files, err := os.ReadDir(cfg.DataDir)
	if err != nil {
		return "", err
	}
	mayCreate := cfg.Cluster.Bootstrap == cfg.Node.Name
	if i := slices.IndexFunc(files, leftByCluster); i >= 0 {
		mayCreate = false
		o.Progress("the data directory holds " + files[i].Name() + " of an earlier node, so no new cluster will be created")
	} else {
		answering, err := pki.AnswerNoCluster(ctx, o.Network, cfg.Cluster.Bind)
		if err != nil {
			return "", config.Permanent(config.ListenError("cluster port", cfg.Cluster.Bind, "--bind", err))
		}
		defer answering.Close()
	}
	return pollPeers(ctx, cfg.Cluster.Join, mayCreate, o.Progress, func(addr string) (string, error) {
		return pki.Enroll(ctx, o.Network, transport.WithPort(addr), secret, pki.Enrollment{NodeID: pending.ID, Name: cfg.Node.Name})
	})
}

// leftByCluster reports whether a file in the data directory shows that a cluster has existed.
func leftByCluster(f os.DirEntry) bool {
	_, ours := datadir.Of(f.Name())
	return ours && !slices.Contains([]string{datadir.Lock, datadir.NodeID, datadir.NodeKey, datadir.SealKey, datadir.ConsoleLink}, f.Name())
}

// pollPeers tries all addresses in rounds, and reports an address's response whenever it changes.
func pollPeers(ctx context.Context, addrs []string, mayCreate bool, report func(string), try func(string) (string, error)) (string, error) {
	last := map[string]string{}
	for {
		create := mayCreate
		for _, addr := range addrs {
			token, err := try(addr)
			if token != "" {
				return token, nil
			}
			create = create && errors.Is(err, pki.ErrNoCluster)
			if err != nil && last[addr] != err.Error() {
				last[addr] = err.Error()
				report("waiting for " + addr + ": " + err.Error())
			}
		}
		if create {
			return "", nil
		}
		select {
		case <-time.After(discoverEvery):
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
}
