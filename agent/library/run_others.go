package library

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
)

// People keep working while a run writes its declared files, and an edit does not show who made it. Two kinds of change are certainly not
// the run's, so they take effect at once and are never taken back:
//
//   - a version that arrives from the cluster, for a file that the run has not changed;
//   - a delivery: a new file of another owner in a shared folder, if the run is a program. Programs run as the agent's user.
//
// Once such a file is installed or published, it is an arrival. The run may consume it, and a failure puts it back.

// fileID identifies a file across a rename, which changes only its status change time.
func fileID(is folder.Stat) folder.Stat {
	is.Touched = 0
	return is
}

// noteOrigins records the declared files as they are before a program works, given their metadata by path.
func (p *runFiles) noteOrigins(stats map[string]folder.Stat) {
	p.origins, p.redelivered = map[folder.Stat]bool{}, map[string]bool{}
	for path, file := range p.kept {
		if !file.Deleted {
			p.origins[fileID(stats[path])] = true
		}
	}
}

// isDelivery reports whether the file at a path is a new one of another user. A declared file that has only been moved or edited keeps its
// owner, but is no delivery. Other goroutines than the run's hold r.runsMu.
func (p *runFiles) isDelivery(path string) bool {
	if p.origins == nil {
		return false
	}
	is, other := p.f.OfOtherOwner(path)
	if !other || p.origins[fileID(is)] {
		return false
	}
	return !p.had(path) || p.f.IsCreatedDuring(p.fence, path)
}

// had reports whether a declared path had a file when the run began.
func (p *runFiles) had(path string) bool {
	was, ok := p.kept[path]
	return ok && !was.Deleted
}

// noteDelivery tells the runs that the watcher is about to publish a file that none of them has reserved.
func (r *replica) noteDelivery(path string) {
	r.runsMu.RLock()
	defer r.runsMu.RUnlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.runs {
		if p.origins != nil && p.had(path) {
			p.redelivered[path] = true
		}
	}
}

// isRedelivered reports whether a delivery has been published in place of a file that the run began with.
func (p *runFiles) isRedelivered(path string) bool {
	p.r.mu.Lock()
	defer p.r.mu.Unlock()
	return p.redelivered[path]
}

// keepSuperseded sets aside the files that a failed run cannot put back, because deliveries have taken their names. The next attempt will
// not see them, so an operator must.
func (p *runFiles) keepSuperseded() {
	for path, was := range p.kept {
		isSuperseded := p.had(path) && (p.isRedelivered(path) || p.isDelivery(path))
		if !isSuperseded {
			continue
		}
		err := p.f.KeepCopy(was, p.keeping.Aside)
		if err != nil { // The other files must be restored anyway.
			p.r.log.Warn().Err(err).Str("task", p.task).Str("file", path).Msg("cannot set aside a file that was replaced during a failed run")
		}
	}
}

// isReserved reports whether a local change to a path may be a run's output, which only that run may publish. The caller holds r.runsMu.
func (r *replica) isReserved(path string) bool {
	for _, p := range r.runs {
		if p.mayWrite(path) && (p.before.Files == nil || !p.isDelivery(path)) {
			return true
		}
	}
	return false
}

// markDeclared prepares a version for Folder.Put. While a run copies its files, or after it has been interrupted, all of them are held.
// The caller holds r.runsMu.
func (r *replica) markDeclared(file *folder.File) {
	file.Declared, file.Held = false, false
	for _, p := range r.runs {
		if p.mayWrite(file.Path) {
			file.Declared, file.Held = true, file.Held || p.before.Files == nil
		}
	}
}

// noteArrivals tells the runs which versions of a batch have been installed. The caller holds r.runsMu.
func (r *replica) noteArrivals(batch []folder.File) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, file := range batch {
		if !file.Declared || r.missing[file.Path] != nil {
			continue
		}
		file.Declared, file.Change = false, 0
		for _, p := range r.runs {
			if p.mayWrite(file.Path) {
				p.arrived[file.Path] = file
			}
		}
	}
}

// arrivals returns the versions of declared files that have been installed during the run.
func (p *runFiles) arrivals() map[string]folder.File {
	p.r.mu.Lock()
	defer p.r.mu.Unlock()
	return maps.Clone(p.arrived)
}

// awaitConsumed waits for the publication of the deliveries that the run has deleted in the meantime. They would otherwise become arrivals
// only after the run, which could then neither publish their deletion nor put them back.
func (p *runFiles) awaitConsumed(ctx context.Context) {
	for began := time.Now(); p.origins != nil && time.Since(began) < publishTimeout; {
		p.r.mu.Lock()
		sending := p.r.changes.sending
		p.r.mu.Unlock()
		isConsumed := func(path string) bool { return p.mayWrite(path) && p.f.IsGone(path) }
		if !slices.ContainsFunc(sending, isConsumed) || poll(ctx, began) != nil {
			return
		}
	}
}

// releaseHeld queues for installation the versions that are held back for a run. The caller holds r.runsMu.
func (r *replica) releaseHeld(p *runFiles) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for path, held := range r.missing {
		if held.Held && p.mayWrite(path) {
			held.Held, held.fresh, r.worthTrying = false, true, true
			r.notify()
		}
	}
}
