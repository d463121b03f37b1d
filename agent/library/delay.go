package library

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// Windows cannot replace or delete a file that a program holds open, so such a file delays its whole change.

// openFiles returns the sorted paths of the open files whose versions satisfy matches.
func (r *replica) openFiles(matches func(*pending) bool) (paths []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for path, p := range r.missing {
		if p.locked && matches(p) {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	return paths
}

// firstOpen returns the path of a file that would delay these changes on this node, or "" if there is none. It skips the files that a
// task run may write, which Held reports.
func (r *replica) firstOpen(changes []fsm.FileChange) string {
	f, disk := r.folder.Load(), uint64(0)
	if f == nil || !f.CanBlock() {
		return ""
	}
	if r.shared.Load() {
		disk = r.diskNumber()
	}
	r.runsMu.RLock()
	defer r.runsMu.RUnlock()
	for i := range changes {
		c := &changes[i]
		version := folder.File{Path: c.Path, Deleted: c.Deleted, Executable: c.Executable, Content: content.ID(c.Content)}
		if !r.isWritten(c.Path, nil) && f.Blocks(version, disk) {
			return c.Path
		}
	}
	return ""
}

// awaitDelayed waits for the delayed publications up to revision, so that a run does not read outdated output of an earlier run. After
// maxDelay, the cluster knows that the replica is stuck, and only the runs that are known to need the files wait.
func (r *replica) awaitDelayed(ctx context.Context, revision uint64) error {
	for {
		open := r.openFiles(func(p *pending) bool { return p.floor < revision && time.Since(p.since) < maxDelay })
		if len(open) == 0 {
			return nil
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return fmt.Errorf("library %s is out of date on this node, because %s is open in another program", r.name, open[0])
		}
	}
}
