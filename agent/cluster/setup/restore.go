package setup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
)

// RestoreOptions are what Restore needs beside the configuration.
type RestoreOptions struct {
	From        io.Reader // a snapshot
	Key         pki.RecoveryKey
	ClusterName string // "" is the snapshot's
	By          string // user who asked, for the audit
	Now         func() time.Time
}

// Restore makes a cluster, with this machine as its first node, that goes on with the
// settings, tasks, tokens, secrets and history of a snapshot. It is another cluster than
// the one of the snapshot, with a UUID and a CA of its own: machines of the old one that
// come back find no way into it, and its machines none into the old one. The recovery key
// stays. It refuses where a node exists; a try that was cut short leaves no identity.
func Restore(_ context.Context, cfg config.Config, o RestoreOptions) (InitResult, error) {
	dir, lock, err := openEmptyDir(cfg)
	if err != nil {
		return InitResult{}, err
	}
	defer lock.Close()
	advertise, err := cfg.AdvertisedAddr(cfg.Cluster.Bind)
	if err != nil {
		return InitResult{}, config.Permanent(err)
	}
	s, err := snapshot.Open(o.From, o.Key)
	if err != nil {
		return InitResult{}, fmt.Errorf("restore: %w", err)
	}
	old := s.State.View().Cluster()
	if old == nil {
		return InitResult{}, fmt.Errorf("restore: %w", fsm.ErrNoState)
	}
	if o.ClusterName == "" {
		o.ClusterName = old.Name
	}
	now := o.Now()
	f, err := drawCluster(dir, o.ClusterName, now)
	if err != nil {
		return InitResult{}, fmt.Errorf("restore: %w", err)
	}
	f.node.Name, f.node.Addr = cfg.Node.Name, advertise
	f.recoveryPublic, f.tokenName = old.RecoveryPublic, "restored-"+strings.ToLower(now.UTC().Format("20060102t150405"))
	held := scheduler.Repeats(s.State.View(), now)
	state, err := f.stateFrom(s, o.By, now, held)
	if err != nil {
		return InitResult{}, fmt.Errorf("restore: %w", err)
	}
	link, err := drawLink(cfg, now)
	if err != nil {
		return InitResult{}, fmt.Errorf("restore: %w", err)
	}
	if err := f.write(cfg.DataDir, dir, state); err != nil {
		return InitResult{}, fmt.Errorf("restore: %w", err)
	}
	r := f.result(cfg.DataDir, now)
	r.ConsoleLink, r.Held = link, held
	r.RecoveryKey = "" // the one that was given
	for _, l := range s.State.View().Libraries() {
		if l.Files > 0 {
			r.Libraries = append(r.Libraries, Library{l.Name, l.Files, l.Bytes})
		}
	}
	return r, nil
}

// stateFrom is the initial state of the new cluster, made from a snapshot of the old one. The held tasks are paused.
func (f *newCluster) stateFrom(s *snapshot.Snapshot, by string, now time.Time, held []scheduler.Repeat) (*fsm.Snapshot, error) {
	cmd, err := f.command(now)
	if err != nil {
		return nil, err
	}
	kept, err := s.Secrets(f.dataKey, 1)
	if err != nil {
		return nil, err
	}
	cmd.Secrets = onePerName(append(kept, cmd.Secrets...)) // cookie keys of old go before the new one
	actor := fsm.Actor{Kind: fsm.ActorLocal, ID: by, Via: f.node.ID}
	var pause []string
	for _, r := range held {
		pause = append(pause, r.Task)
	}
	if err := s.State.MoveToNewCluster(cmd, fsm.StampOf(now), actor, pause...); err != nil {
		return nil, err
	}
	return s.State.Snapshot()
}

// onePerName keeps the first of each name.
func onePerName(all []fsm.Secret) []fsm.Secret {
	var out []fsm.Secret
	seen := map[string]bool{}
	for _, s := range all {
		if !seen[s.Name] {
			seen[s.Name] = true
			out = append(out, s)
		}
	}
	return out
}

// openEmptyDir takes a data directory in which no node is.
func openEmptyDir(cfg config.Config) (*pki.Dir, io.Closer, error) {
	dir, err := pki.OpenDir(cfg.DataDir)
	if err != nil {
		return nil, nil, config.Permanent(err)
	}
	lock, err := dir.Lock()
	if err != nil {
		return nil, nil, err
	}
	switch _, err := dir.Load(); {
	case err == nil:
		err = fmt.Errorf("in %s: %w", cfg.DataDir, pki.ErrHasIdentity)
		return nil, nil, errors.Join(config.Permanent(err), lock.Close())
	case !errors.Is(err, pki.ErrNoIdentity):
		return nil, nil, errors.Join(config.Permanent(err), lock.Close())
	}
	return dir, lock, nil
}
