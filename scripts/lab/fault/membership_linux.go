package fault

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/lab/history"
)

// membership removes a node from the cluster or makes it leave, and then joins a new node under the same name.
type membership struct {
	Env
	id     string // ID of the removed node
	pardon func()
}

func (f *membership) Healthy(ctx context.Context) error {
	n, err := f.row(ctx)
	f.id = string(n.ID)
	return errors.Join(err, running(ctx, f.Victim))
}

func (f *membership) row(ctx context.Context) (api.Node, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return f.others()[0].Client.Node(ctx, f.Victim.Name)
}

func (f *membership) Inject(ctx context.Context) error {
	f.Lost(f.Victim, history.LossRestarted)
	f.pardon = f.Victim.Excuse()
	if f.Rand.IntN(2) == 0 {
		return f.Victim.Leave(ctx)
	}
	return cluster.Until(ctx, 20*time.Second, "the node is removed", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		err := f.someOther().Client.RemoveNode(ctx, f.Victim.Name, false)
		if p, ok := errors.AsType[*api.Problem](err); ok && p.Status == 404 {
			return nil // an earlier attempt succeeded, but its response was lost
		}
		return err
	})
}

// Verify waits until the agent exits on its own, and checks that it is no longer a member.
func (f *membership) Verify(ctx context.Context) error {
	if err := cluster.Until(ctx, 15*time.Second, "the agent that was removed ends", func(context.Context) error {
		if f.Victim.Running() {
			return fmt.Errorf("%s is still running", f.Victim.Name)
		}
		return nil
	}); err != nil {
		return err
	}
	n, err := f.row(ctx)
	var p *api.Problem
	switch {
	case errors.As(err, &p) && (p.Status == 404 || p.Status == 410):
		return nil
	case err != nil:
		return err
	}
	return fmt.Errorf("%s is still a member, with ID %s", f.Victim.Name, n.ID)
}

func (f *membership) Heal(ctx context.Context) error {
	// The fault was never injected, or has already been healed.
	if f.id == "" || f.pardon == nil {
		return nil
	}
	defer f.pardon()
	if err := f.Victim.Kill(ctx); err != nil {
		return err
	}
	if err := empty(f.Victim.Data()); err != nil {
		return err
	}
	var token api.NewJoinToken
	if err := cluster.Until(ctx, 20*time.Second, "there is a join token", func(ctx context.Context) (err error) {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		token, err = f.someOther().Client.CreateJoinToken(ctx, api.JoinTokenSpec{Uses: 1, TTL: api.Duration(time.Hour)})
		return err
	}); err != nil {
		return err
	}
	f.id = ""
	var through []*cluster.Agent
	for _, n := range f.others() {
		through = append(through, n.Agent)
	}
	f.Victim.Rejoin(token.Token, through...)
	return f.Victim.Start()
}

// empty removes everything in a directory.
func empty(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}

// rolledBack copies a stopped node's data directory, runs the node for a while, and then restores the old copy. The agent must
// detect the rollback when it starts.
type rolledBack struct {
	Env
	pardon func()
}

func (f *rolledBack) copy() string { return f.Victim.Data() + ".copy" }

func (f *rolledBack) Healthy(ctx context.Context) error { return running(ctx, f.Victim) }

func (f *rolledBack) Inject(ctx context.Context) error {
	f.Lost(f.Victim, history.LossRestarted)
	f.pardon = f.Victim.Excuse() // allow the agent to exit, which it may do once before it has recovered
	if err := f.Victim.Stop(ctx); err != nil {
		return err
	}
	// Preserve the modes, because the agent refuses files that others can read. Sync the copy, so that a later power cut loses only
	// data that an agent failed to sync.
	for _, args := range [][]string{{"cp", "-a", f.Victim.Data(), f.copy()}, {"sync", "--file-system", f.copy()}} {
		if out, err := exec.CommandContext(ctx, args[0], args[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("copy the data directory: %s: %w: %s", args[0], err, out)
		}
	}
	if err := f.Victim.Start(); err != nil {
		return err
	}
	if err := f.World.Whole(ctx, time.Minute); err != nil {
		return err
	}
	_ = cadence.Sleep(ctx, f.between(500*time.Millisecond, 3*time.Second)) // meanwhile the clients' writes make the copy stale
	if err := f.Victim.Kill(ctx); err != nil {
		return err
	}
	if err := os.RemoveAll(f.Victim.Data()); err != nil {
		return err
	}
	if err := os.Rename(f.copy(), f.Victim.Data()); err != nil {
		return err
	}
	return f.Victim.Start()
}

// Verify waits until the agent has set its old state aside.
func (f *rolledBack) Verify(ctx context.Context) error {
	return cluster.Until(ctx, 30*time.Second, "the agent notices", func(context.Context) error {
		aside, err := filepath.Glob(filepath.Join(f.Victim.Data(), "raft.rolled-back-*"))
		if err == nil && len(aside) == 0 {
			err = errors.New("no old state was set aside")
		}
		return err
	})
}

// Heal removes the state that the agent set aside, as an operator eventually would.
func (f *rolledBack) Heal(context.Context) error {
	if f.pardon != nil {
		defer f.pardon()
	}
	aside, err := filepath.Glob(filepath.Join(f.Victim.Data(), "raft.rolled-back-*"))
	for _, dir := range append(aside, f.copy()) {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	return errors.Join(err, startAll(f.Victim))
}
