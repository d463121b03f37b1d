package fault

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/lab/history"
)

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
	f.pardon = f.Victim.Excuse() // it may exit once before it has recovered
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
	sleep(ctx, f.between(500*time.Millisecond, 3*time.Second)) // the clients write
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

// Bites waits until the agent has set its old state aside.
func (f *rolledBack) Bites(ctx context.Context) error {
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
