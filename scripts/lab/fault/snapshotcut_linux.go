package fault

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/cluster"
)

// snapshotCut cuts a follower off while it is receiving a snapshot.
type snapshotCut struct {
	snapshotTransfer
	link *cut
}

func newSnapshotCut(e Env) Fault {
	return &snapshotCut{snapshotTransfer: snapshotTransfer{Env: e}, link: newCut(e, both)}
}

// Setting rateKey to its minimum, slowRate, makes the transfer slow enough to interrupt.
const (
	rateKey  = "raft.snapshot_rate"
	slowRate = "64KiB"
)

func (f *snapshotCut) Healthy(ctx context.Context) error {
	return errors.Join(f.snapshotTransfer.Healthy(ctx), f.link.Healthy(ctx))
}

func (f *snapshotCut) Inject(ctx context.Context) error {
	if err := f.snapshotTransfer.Inject(ctx); err != nil {
		return err
	}
	if err := f.snapshotTransfer.Bites(ctx); err != nil {
		return err
	}
	if err := f.set(ctx, func(ctx context.Context) error {
		_, err := f.others()[0].Client.SetSetting(ctx, rateKey, slowRate)
		return err
	}); err != nil {
		return err
	}
	if err := startAll(f.Victim); err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for !f.arriving() {
		if !sleep(bounded, 10*time.Millisecond) {
			return errors.New("no snapshot was sent to the follower, or the transfer was too fast to observe")
		}
	}
	return f.link.Inject(ctx)
}

// set retries a settings change, because the leader may change meanwhile.
func (f *snapshotCut) set(ctx context.Context, change func(ctx context.Context) error) error {
	return cluster.Until(ctx, 20*time.Second, rateKey+" is changed", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return change(ctx)
	})
}

// arriving reports whether the victim is writing a snapshot that it cannot have made itself.
func (f *snapshotCut) arriving() bool {
	entries, _ := os.ReadDir(filepath.Join(f.Victim.Data(), "raft", "snapshots"))
	for _, e := range entries {
		parts := strings.Split(e.Name(), "-")
		if len(parts) != 3 || !strings.HasSuffix(parts[2], ".tmp") {
			continue
		}
		if index, err := strconv.ParseUint(parts[1], 10, 64); err == nil && index > f.last {
			return true
		}
	}
	return false
}

// Bites checks that the link was cut before the snapshot arrived. It then waits for the fault's length, which counts from the cut
// and excludes the long preparation.
func (f *snapshotCut) Bites(ctx context.Context) error {
	if err := f.link.Bites(ctx); err != nil {
		return err
	}
	index, _, err := newest(f.Victim)
	if err != nil {
		return err
	}
	if index > f.last {
		return errors.New("the snapshot arrived before the link was cut")
	}
	sleep(ctx, f.Use.Length)
	return ctx.Err()
}

func (f *snapshotCut) Heal(ctx context.Context) error {
	err := errors.Join(f.link.Heal(ctx), f.set(ctx, func(ctx context.Context) error {
		_, err := f.others()[0].Client.UnsetSetting(ctx, rateKey)
		return err
	}))
	return errors.Join(err, f.snapshotTransfer.Heal(ctx))
}
