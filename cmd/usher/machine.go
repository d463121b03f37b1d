package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm/peer"
)

// host is a program with access to this machine's node.
type host struct {
	*program
	machine  machine
	examiner localExaminer
	options  agent.Options // only NoDetection, ReloadDelay and LogBudget are used, which a build with the lab tag sets
}

// newHost returns a host for the real machine.
func newHost(p *program) *host {
	return &host{program: p, machine: systemMachine{version: p.build.Version}, examiner: systemExaminer{}}
}

// machine is the set of operations on the local node. Tests replace it with a fake.
type machine interface {
	HasIdentity(dataDir string) (bool, error)
	Init(ctx context.Context, cfg config.Config, clusterName string, now func() time.Time) (setup.InitResult, error)
	Join(ctx context.Context, cfg config.Config, o setup.JoinOptions) (pki.JoinAnswer, error)
	Open(cfg config.Config, o agent.Options) (runningAgent, error)
	Restore(ctx context.Context, cfg config.Config, o setup.RestoreOptions) (setup.InitResult, error)
	Recover(ctx context.Context, cfg config.Config, o setup.RecoverOptions) (setup.Recovery, error)
	// NodeID returns the ID of the node that the data directory belongs to.
	NodeID(dataDir string) (peer.ID, error)
	Purge(dataDir string) error
}

// runningAgent is an agent that has been opened. Run blocks until its context is canceled.
type runningAgent interface {
	Run(ctx context.Context) error
	Ready() <-chan struct{}
	Stopping() <-chan struct{}
	ID() peer.ID
	Addrs() agent.Addrs
}

// systemMachine operates on the real node. Files that root creates in a data directory are given to the directory's owner, which is
// the user that the agent runs as.
type systemMachine struct{ version string }

// asOwner runs work so that the files in dataDir end up belonging to the directory's owner, even if this process runs as root.
func asOwner[T any](dataDir string, work func() (T, error)) (T, error) {
	if err := pki.CreateAsOwner(dataDir); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		var none T
		return none, err
	}
	v, err := work()
	return v, errors.Join(err, pki.ChownToOwner(dataDir)) // also fixes files that root created earlier
}

func (systemMachine) HasIdentity(dataDir string) (bool, error) { return setup.HasIdentity(dataDir) }

func (systemMachine) Init(ctx context.Context, cfg config.Config, clusterName string, now func() time.Time) (setup.InitResult, error) {
	return asOwner(cfg.DataDir, func() (setup.InitResult, error) { return setup.Init(ctx, cfg, clusterName, now) })
}

func (m systemMachine) Join(ctx context.Context, cfg config.Config, o setup.JoinOptions) (pki.JoinAnswer, error) {
	o.Version = m.version
	return asOwner(cfg.DataDir, func() (pki.JoinAnswer, error) { return setup.Join(ctx, cfg, o) })
}

func (m systemMachine) Open(cfg config.Config, o agent.Options) (runningAgent, error) {
	o.Version = m.version
	return asOwner(cfg.DataDir, func() (runningAgent, error) {
		a, err := agent.New(cfg, o)
		if err != nil {
			return nil, err // avoid wrapping a nil pointer in the interface
		}
		return a, nil
	})
}

func (systemMachine) Restore(ctx context.Context, cfg config.Config, o setup.RestoreOptions) (setup.InitResult, error) {
	return asOwner(cfg.DataDir, func() (setup.InitResult, error) { return setup.Restore(ctx, cfg, o) })
}

func (systemMachine) Recover(ctx context.Context, cfg config.Config, o setup.RecoverOptions) (setup.Recovery, error) {
	return asOwner(cfg.DataDir, func() (setup.Recovery, error) { return setup.Recover(ctx, cfg, o) })
}

func (systemMachine) NodeID(dataDir string) (peer.ID, error) {
	dir, err := pki.OpenDir(dataDir)
	if err != nil {
		return "", err
	}
	n, err := dir.Load()
	return n.Identity.ID, err
}

// Purge removes the agent's files from its data directory, and no others. It fails if an agent is
// running there.
func (systemMachine) Purge(dataDir string) error {
	if _, err := os.Stat(dataDir); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	dir, err := pki.OpenDir(dataDir)
	if err != nil {
		return err
	}
	lock, err := dir.Lock()
	if err != nil {
		return err
	}
	err = dir.Purge()
	entries, readErr := os.ReadDir(dataDir)
	err = errors.Join(err, readErr)
	for _, e := range entries {
		if known, ours := datadir.Of(e.Name()); ours && !known.Stays {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dataDir, e.Name())))
		}
	}
	if err = errors.Join(err, lock.Close()); err != nil {
		return fmt.Errorf("purge %s: %w", dataDir, err)
	}
	return nil
}

// missingCertificate returns the path of the node's certificate if the directory holds a node whose certificate is missing, and
// otherwise "". An unfinished join is not reported, because it has no certificate yet.
func missingCertificate(dataDir string) string {
	there := func(name string) bool {
		_, err := os.Stat(filepath.Join(dataDir, name))
		return err == nil
	}
	if path := filepath.Join(dataDir, datadir.Certificate); !there(datadir.Certificate) && (there(datadir.Raft) || there(datadir.Authorities) && !there(datadir.Pending)) {
		return path
	}
	return ""
}

// isRemoved reports whether err means that the cluster has removed this node.
func isRemoved(err error) bool { return errors.Is(err, agent.ErrRemoved) }

// isDamaged reports whether err means that the node has lost data that it had acknowledged.
func isDamaged(err error) bool { return errors.Is(err, setup.ErrDamaged) }

// isRolledBack reports whether err means that the node's data is older than its last start that the cluster knows of.
func isRolledBack(err error) bool { return errors.Is(err, agent.ErrRolledBack) }

// isPermanent reports whether a restart will not fix the error.
func isPermanent(err error) bool { return errors.Is(err, config.ErrPermanent) }

// portForbidden reports whether err means that this user may not listen on a TCP port.
func portForbidden(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "listen" && strings.HasPrefix(op.Net, "tcp") && errors.Is(err, fs.ErrPermission)
}

// isLocked reports whether err means that a running agent has locked the data directory.
func isLocked(err error) bool {
	var locked *pki.LockedError
	return errors.As(err, &locked)
}
