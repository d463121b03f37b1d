package library

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Unpublished returns the sorted paths that have changes in a writable folder which the library lacks, as of each replica's last scan.
// silent lists the replicas that did not respond.
func (l *Libraries) Unpublished(ctx context.Context, library uint64) (paths []string, silent []peer.ID) {
	v := l.cfg.Node.View()
	if row := v.LibraryByID(library); row == nil || row.Mode != fsm.ModeFolder {
		return nil, nil
	}
	if r, err := l.replicaOf(library); err == nil {
		paths = r.unpublishedPaths(ctx, time.Second)
	}
	for _, c := range v.Carriers(library) {
		if c.Node == l.cfg.Node.Self {
			continue
		}
		var some []string
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		if !l.cfg.Alive(c.Node) || l.client.query(ctx, c.Node, http.MethodGet, fmt.Sprint("/unpublished/", library), nil, &some) != nil {
			silent = append(silent, c.Node)
		}
		cancel()
		paths = append(paths, some...)
	}
	slices.Sort(paths)
	return slices.Compact(paths), silent
}

// unpublishedPaths first waits for a new scan, at most for the given time.
func (r *replica) unpublishedPaths(ctx context.Context, wait time.Duration) []string {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	for asked := time.Now(); !r.scannedAfter(asked); {
		if cadence.Sleep(ctx, 20*time.Millisecond) != nil {
			break
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.changes.differing)
}

func (l *Libraries) serveUnpublished(w http.ResponseWriter, r *http.Request) {
	library, _ := strconv.ParseUint(r.PathValue("library"), 10, 64) // admit refuses an invalid number.
	if c, ok := l.admit(w, r, library); ok {
		_ = json.NewEncoder(w).Encode(c.unpublishedPaths(r.Context(), time.Second)) // The client detects a truncated response.
	}
}
