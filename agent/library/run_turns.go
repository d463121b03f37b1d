package library

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A run that declares files in a shared folder treats every change to them as its own, and undoes it if it fails. So it takes turns
// with the runs that may write anywhere in such a folder. The wait is short, because most of these pairs use different files.

// maxTurnWait is how long a run waits for its turn. It then begins anyway.
const maxTurnWait = 30 * time.Second

// writesFreely reports whether the run may write anywhere in shared folders: it is direct, or a program that declares nothing.
func (run *Run) writesFreely() bool { return run.cfg.Direct || run.cfg.Program && !run.declares() }

// awaitTurn waits until no run of the other kind is active on this node, and registers the run until endTurn.
func (run *Run) awaitTurn(ctx context.Context, all []*replica) error {
	isFree := run.writesFreely()
	reserves := run.declares() && slices.ContainsFunc(all, func(r *replica) bool {
		return r.shared.Load() && slices.ContainsFunc(run.cfg.Writes, func(w string) bool { return strings.HasPrefix(w, r.name+"/") })
	})
	if !isFree && !reserves {
		return nil
	}

	for began := time.Now(); ; {
		isLate := time.Since(began) >= maxTurnWait-time.Second // poll pauses for up to a second.
		other := run.libs.takeTurn(run, isFree, isLate)
		if other == "" {
			return nil
		}
		if isLate {
			run.remarks = append(run.remarks, fmt.Sprintf("task %q was still running on this node after %s, so this run began anyway; "+
				"a failure of the one that declares files also undoes the other's changes to them", other, maxTurnWait))
			return nil
		}

		if err := poll(ctx, began); err != nil {
			return err
		}
	}
}

// takeTurn returns the task of an active run of the other kind, or "". It registers run if there is none, or if force is set.
func (l *Libraries) takeTurn(run *Run, isFree, force bool) (other string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for active, activeIsFree := range l.turns {
		if activeIsFree != isFree {
			other = max(other, active.cfg.Task)
		}
	}
	if other == "" || force {
		l.turns[run] = isFree
	}
	return other
}

func (l *Libraries) endTurn(run *Run) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.turns, run)
}

// noteOverlaps records, for each run that has declared files in the folder, the runs that write freely at the same time. Both kinds call
// it once they are registered.
func (r *replica) noteOverlaps() {
	r.runsMu.RLock()
	defer r.runsMu.RUnlock()

	var tasks []string
	r.mu.Lock()
	for _, window := range r.changes.windows {
		if window.free {
			tasks = append(tasks, window.task)
		}
	}
	r.mu.Unlock()

	for _, p := range r.runs {
		if len(p.writes) == 0 || p.before.Files == nil { // A run that has not begun yet calls this function itself.
			continue
		}
		for _, task := range tasks {
			if err := p.f.NoteConcurrent(p.fence, task); err != nil {
				r.log.Warn().Err(err).Str("task", p.task).Msg("cannot record that two runs overlap")
			}
		}
	}
}
