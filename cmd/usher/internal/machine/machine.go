// Package machine implements the commands that create, run, diagnose, recover and remove the node on this machine.
package machine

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

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
	"github.com/ushercluster/usher/cmd/usher/internal/service"
	"github.com/ushercluster/usher/fsm/peer"
)

// SetupCommands returns the commands that make this machine a node and run its agent.
func SetupCommands(h *Host) []*cli.Command {
	return []*cli.Command{h.initCommand(), h.joinTokenCommand(), h.joinCommand(), h.agentCommand()}
}

// Commands returns the commands that manage this machine.
func Commands(h *Host) []*cli.Command {
	return []*cli.Command{engineCommand(h.Program), validateCommand(h.Program), edgeCommand(h.Program), h.serviceCommand(), h.leaveCommand()}
}

// RepairCommands returns the commands that diagnose and recover the local node.
func RepairCommands(h *Host) []*cli.Command {
	return []*cli.Command{h.doctorCommand(), h.debugCommand(), h.recoverCommand()}
}

// Host is a program with access to this machine's node.
type Host struct {
	*command.Program
	Node     Node
	Examiner Examiner
	Options  agent.Options // only ReloadDelay and LogBudget are used, which a build with the lab tag sets
	service  *service.Link // nil unless the agent runs as a Windows service

	// Starting the services needs the following.
	Manage     func(ctx context.Context, verb, unit string) error // applies a verb of systemctl to a service
	Listen     func(network, address string) (net.Listener, error)
	LibraryDir string // where the agent keeps libraries, if that directory exists
	AppsConfig string // the apps engine's file
	AppsFolder string // the folder that its service serves
	AppsState  string // that service's state directory

	// Scheduling backups needs the following.
	DropIns string   // the directory with the drop-ins of the agent's unit
	Hidden  []string // directories in which the service cannot keep files
}

// NewHost returns a host for the real machine.
func NewHost(p *command.Program) *Host {
	return &Host{
		Program: p, Node: systemNode{version: p.Build.Version, createAsOwner: pki.CreateAsOwner}, Examiner: systemExaminer{},
		Manage: manageService, Listen: net.Listen, AppsConfig: appsConfig, AppsFolder: filepath.Join(agent.SharedLibraryDir, api.AppsLibrary),
		AppsState: "/var/lib/usher-apps", LibraryDir: agent.SharedLibraryDir,
		DropIns: "/etc/systemd/system/usher.service.d", Hidden: hiddenFromService,
	}
}

// Node is the set of operations on the local node. Tests replace it with a fake.
type Node interface {
	HasIdentity(dataDir string) (bool, error)
	Init(ctx context.Context, cfg config.Config, clusterName string, now func() time.Time) (setup.InitResult, error)
	Bootstrap(cfg config.Config, now func() time.Time, showKey func(string) error) (setup.InitResult, error)
	Join(ctx context.Context, cfg config.Config, o setup.JoinOptions) (pki.JoinAnswer, error)
	Discover(ctx context.Context, cfg config.Config, o setup.JoinOptions) (token string, err error)
	// Collisions returns an error for the data directory and for each port that an agent could not have now.
	Collisions(ctx context.Context, cfg config.Config) []error
	Open(cfg config.Config, o agent.Options) (RunningAgent, error)
	Restore(ctx context.Context, cfg config.Config, o setup.RestoreOptions) (setup.InitResult, error)
	Recover(ctx context.Context, cfg config.Config, o setup.RecoverOptions) (setup.Recovery, error)
	// NodeID returns the ID of the node that the data directory belongs to.
	NodeID(dataDir string) (peer.ID, error)
	// Compare reports how the node relates to the cluster of a join token, which may be empty, and of cfg's join addresses.
	Compare(ctx context.Context, cfg config.Config, token string, askAlways bool) setup.Membership
	Purge(dataDir string) error
}

// RunningAgent is an agent that has been opened. Run blocks until its context is canceled.
type RunningAgent interface {
	Run(ctx context.Context) error
	Reload(ctx context.Context) (api.ConfigReload, error)
	Ready() <-chan struct{}
	Stopping() <-chan struct{}
	Saves() bool
	ID() peer.ID
	Addrs() agent.Addrs
}

// systemNode operates on the real node. Files that root creates in a data directory are given to the directory's owner, which is
// the user that the agent runs as.
type systemNode struct {
	version       string
	createAsOwner func(dataDir string) error
}

// asOwner runs work so that the files in dataDir end up belonging to the directory's owner, even if this process runs as root.
func asOwner[T any](dataDir string, work func() (T, error)) (T, error) {
	if err := pki.CreateAsOwner(dataDir); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		var none T
		return none, err
	}
	v, err := work()
	return v, errors.Join(err, pki.ChownToOwner(dataDir)) // also fixes files that root created earlier
}

func (systemNode) HasIdentity(dataDir string) (bool, error) { return setup.HasIdentity(dataDir) }

func (systemNode) Init(ctx context.Context, cfg config.Config, clusterName string, now func() time.Time) (setup.InitResult, error) {
	return asOwner(cfg.DataDir, func() (setup.InitResult, error) { return setup.Init(ctx, cfg, clusterName, now) })
}

func (systemNode) Bootstrap(cfg config.Config, now func() time.Time, showKey func(string) error) (setup.InitResult, error) {
	return asOwner(cfg.DataDir, func() (setup.InitResult, error) { return setup.Bootstrap(cfg, now, showKey) })
}

func (m systemNode) Join(ctx context.Context, cfg config.Config, o setup.JoinOptions) (pki.JoinAnswer, error) {
	o.Version = m.version
	return asOwner(cfg.DataDir, func() (pki.JoinAnswer, error) { return setup.Join(ctx, cfg, o) })
}

func (systemNode) Discover(ctx context.Context, cfg config.Config, o setup.JoinOptions) (string, error) {
	return asOwner(cfg.DataDir, func() (string, error) { return setup.Discover(ctx, cfg, o) })
}

func (systemNode) Collisions(ctx context.Context, cfg config.Config) []error {
	// The check creates the lock file. If that cannot be given to the owner, the join or start that follows reports it.
	problems, _ := asOwner(cfg.DataDir, func() ([]error, error) { return agent.Collisions(ctx, cfg), nil })
	return problems
}

func (m systemNode) Open(cfg config.Config, o agent.Options) (RunningAgent, error) {
	// The other operations end, and then give their files away. An agent keeps creating files, also outside the data directory.
	if owner, other := pki.OtherOwner(cfg.DataDir); other && errors.Is(m.createAsOwner(cfg.DataDir), errors.ErrUnsupported) {
		return nil, command.Permanent(fmt.Sprintf("start the service with usher service start, or run sudo -u '#%d' usher agent", owner),
			"this build cannot run the agent as root, because user %d, who owns %s, could not use the files that it creates",
			owner, cfg.DataDir)
	}
	o.Version = m.version
	return asOwner(cfg.DataDir, func() (RunningAgent, error) {
		a, err := agent.New(cfg, o)
		if err != nil {
			return nil, err // avoid wrapping a nil pointer in the interface
		}
		return a, nil
	})
}

func (systemNode) Restore(ctx context.Context, cfg config.Config, o setup.RestoreOptions) (setup.InitResult, error) {
	return asOwner(cfg.DataDir, func() (setup.InitResult, error) { return setup.Restore(ctx, cfg, o) })
}

func (systemNode) Recover(ctx context.Context, cfg config.Config, o setup.RecoverOptions) (setup.Recovery, error) {
	return asOwner(cfg.DataDir, func() (setup.Recovery, error) { return setup.Recover(ctx, cfg, o) })
}

func (systemNode) Compare(ctx context.Context, cfg config.Config, token string, askAlways bool) setup.Membership {
	return setup.Compare(ctx, cfg, setup.JoinOptions{Token: token}, askAlways)
}

func (systemNode) NodeID(dataDir string) (peer.ID, error) {
	dir, err := pki.OpenDir(dataDir)
	if err != nil {
		return "", err
	}
	n, err := dir.Load()
	return n.Identity.ID, err
}

// Purge removes the agent's files from its data directory, and no others. It fails if an agent is
// running there.
func (systemNode) Purge(dataDir string) error {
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
	if path := filepath.Join(dataDir, datadir.Certificate); !there(datadir.Certificate) &&
		(there(datadir.Raft) || there(datadir.Authorities) && !there(datadir.Pending)) {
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

// IsPermanent reports whether a restart will not fix the error.
func IsPermanent(err error) bool { return errors.Is(err, config.ErrPermanent) }

// portForbidden reports whether err means that this user may not listen on a TCP port.
func portForbidden(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "listen" && strings.HasPrefix(op.Net, "tcp") && errors.Is(err, fs.ErrPermission)
}

// IsLocked reports whether err means that a running agent has locked the data directory.
func IsLocked(err error) bool {
	var locked *pki.LockedError
	return errors.As(err, &locked)
}

// Explain determines the exit code and the next step for an error of the local node. It returns nil for other errors.
func Explain(err error) *command.Failure {
	var refused *pki.JoinError
	var problems config.Problems
	switch {
	case errors.As(err, &refused):
		return joinFailure(err, refused)
	case errors.Is(err, pki.ErrOtherCluster):
		return command.NewFailure(command.ExitPermanent, err, "run usher join-token create on the node at that address, and use its token")
	case errors.As(err, &problems):
		return command.NewFailure(command.ExitPermanent, err, "") // each problem names its own next step
	case isRemoved(err):
		return command.NewFailure(command.ExitPermanent, err,
			"usher leave --purge clears the data directory, so that the machine can join again")
	case platform.DiskFull(err): // checked before IsPermanent, because space may be freed
		return command.NewFailure(command.ExitFailed, err, "free up space on that file system; usher doctor shows how much is left")
	case isDamaged(err):
		return command.NewFailure(command.ExitPermanent, err,
			"check the disk; then run usher join-token create --replace NODE on another node, run "+
				"usher leave --purge here, and join with that token; see docs/operate/runbook.md#a-nodes-state-is-damaged")
	case errors.Is(err, agent.ErrForked):
		return command.NewFailure(command.ExitPermanent, err,
			"nothing was deleted; stop all agents, and run usher recover on a machine that was not reset; see "+
				"docs/operate/runbook.md#machines-were-reset-or-cloned")
	case errors.Is(err, agent.ErrClone):
		return command.NewFailure(command.ExitPermanent, err,
			"on the copy, run usher leave --purge and join under another name, but do not remove the node from the cluster; to move "+
				"the node here instead, stop the other agent first")
	case isRolledBack(err):
		return command.NewFailure(command.ExitFailed, err,
			"start the agent again: once the other voters have a quorum, it sets its old state aside and fetches the current one; see "+
				"docs/operate/runbook.md#machines-were-reset-or-cloned")
	case platform.PortBusy(err): // checked before IsPermanent, because the port may become free
		return command.NewFailure(command.ExitFailed, err, "stop the program that is using the port, or choose another port")
	case portForbidden(err):
		return command.NewFailure(command.ExitPermanent, err,
			"ports below 1024 require a privilege; start the agent as a service or with provision.sh start, or choose another port")
	case IsPermanent(err):
		return command.NewFailure(command.ExitPermanent, err,
			"fix the problem and start again; usher agent --print-config shows where each value comes from")
	}
	return nil
}
