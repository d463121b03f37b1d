package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/cluster/backup"
	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
)

// ErrRestorePanic means that a restore or a trial restore panicked, which is a bug in usher.
var ErrRestorePanic = errors.New("this version of usher cannot restore the snapshot because of an internal error")

// RestoreOptions holds the parameters of Restore.
type RestoreOptions struct {
	From        io.Reader // the snapshot file
	Key         pki.RecoveryKey
	ClusterName string // if empty, the name in the snapshot
	By          string // the requesting user, for the audit log
	Drill       bool   // the original is still running, so hold everything that could affect it
	Now         func() time.Time
}

// Restore creates a cluster, with this machine as its first node, from the settings, tasks, tokens, secrets and history in a
// snapshot. The cluster gets a new UUID and CA, so nodes of the old and the new cluster cannot connect to each other. The recovery
// key stays the same. Restore fails if the data directory already belongs to a node; an interrupted attempt leaves no identity.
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

	c, err := restoreInMemory(o, cfg.Node.Name, advertise)
	if err != nil {
		return InitResult{}, fmt.Errorf("restore: %w", err)
	}

	link, err := generateLink(cfg, c.at)
	if err != nil {
		return InitResult{}, fmt.Errorf("restore: %w", err)
	}
	if err := c.write(cfg.DataDir, dir, c.state); err != nil {
		return InitResult{}, fmt.Errorf("restore: %w", err)
	}

	r := c.result(cfg.DataDir, c.at)
	r.ConsoleLink, r.Held, r.Drill = link, c.held, o.Drill
	r.RecoveryKey = "" // the existing recovery key stays valid
	for _, l := range c.state.View().Libraries() {
		if l.Files > 0 {
			r.Libraries = append(r.Libraries, Library{l.Name, l.Files, l.Bytes})
		}
	}
	return r, nil
}

// TryRestore does everything that Restore does with a snapshot, including the steps of a drill, but writes nothing. It returns the
// snapshot's header.
func TryRestore(from io.Reader, key pki.RecoveryKey, now func() time.Time) (backup.Header, error) {
	c, err := restoreInMemory(RestoreOptions{From: from, Key: key, Drill: true, Now: now}, "trial", "")
	if err != nil {
		return backup.Header{}, err
	}
	return c.header, nil
}

// restoredCluster is a cluster that was made from a snapshot, and is not on disk yet.
type restoredCluster struct {
	*newCluster
	header backup.Header
	at     time.Time
	held   []scheduler.Repeat
	state  *fsm.Snapshot
}

// restoreInMemory makes a new cluster from a snapshot, with a first node of the given name and address. It returns a panic as an
// error, which is safe because the state is private to this call.
func restoreInMemory(o RestoreOptions, nodeName, addr string) (_ *restoredCluster, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%w: %v", ErrRestorePanic, cause)
		}
	}()

	s, err := snapshot.Open(o.From, o.Key)
	if err != nil {
		return nil, err
	}
	old := s.State.View().Cluster()
	if old == nil {
		return nil, fsm.ErrNoState
	}

	now := o.Now()
	pending, err := pki.NewPending()
	if err != nil {
		return nil, err
	}
	f, err := generateCluster(pending, cmp.Or(o.ClusterName, old.Name), now)
	if err != nil {
		return nil, err
	}
	f.node.Name, f.node.Addr = nodeName, addr
	f.recoveryPublic, f.tokenName = old.RecoveryPublic, "restored-"+strings.ToLower(now.UTC().Format("20060102t150405"))

	held := scheduler.Repeats(s.State.View(), now)
	state, err := f.stateFrom(s, o, now, held)
	if err != nil {
		return nil, err
	}
	return &restoredCluster{newCluster: f, header: s.Header, at: now, held: held, state: state}, nil
}

// stateFrom builds the new cluster's initial state from a snapshot of the old one, and pauses the tasks in held.
func (f *newCluster) stateFrom(s *snapshot.Snapshot, o RestoreOptions, now time.Time, held []scheduler.Repeat) (*fsm.Snapshot, error) {
	cmd, err := f.command(now)
	if err != nil {
		return nil, err
	}
	kept, err := s.Secrets(f.dataKey, 1)
	if err != nil {
		return nil, err
	}
	cmd.Secrets = onePerName(append(kept, cmd.Secrets...)) // the old cookie keys take precedence over the new one
	actor := fsm.Actor{Kind: fsm.ActorLocal, ID: o.By, Via: f.node.ID}
	var pause []string
	for _, r := range held {
		pause = append(pause, r.Task)
	}
	if err := s.State.MoveToNewCluster(cmd, fsm.StampOf(now), actor, pause...); err != nil {
		return nil, err
	}
	if o.Drill {
		if err := s.State.HoldForDrill(fsm.StampOf(now), actor); err != nil {
			return nil, err
		}
	}
	return s.State.Snapshot()
}

// onePerName returns the first secret with each name.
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

// openEmptyDir opens and locks the data directory. It fails if the directory already belongs to a node.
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
