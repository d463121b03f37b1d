package autopilot

import (
	"context"

	"github.com/ushercluster/usher/fsm"
)

// sweepFiles removes abandoned publications and the files of deleted libraries, one batch at a time.
func (a *Autopilot) sweepFiles(ctx context.Context, view fsm.View) (bool, error) {
	if !view.NeedsSweep(fsm.StampOf(a.store.Now())) {
		return false, nil
	}
	_, err := a.Propose(ctx, &fsm.SweepFiles{})
	return true, err
}
