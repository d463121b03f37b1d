package library

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// HeldFile is a file that a node holds back until a task run there has ended.
type HeldFile struct {
	Node peer.ID `json:"-"`
	Path string  `json:"path"`
	Task string  `json:"task"`
	// Revision is that of the version which the node does not install. It is zero for a local change that a node of an
	// earlier release does not publish.
	Revision uint64 `json:"revision,omitempty"`
}

// heldTimeout limits the time for asking nodes what they hold back.
const heldTimeout = 2 * time.Second

// Held asks nodes what they hold back once they have reached a revision, and returns up to maxMissing files of each. It leaves out the
// nodes that do not respond in time.
func (l *Libraries) Held(ctx context.Context, library, revision uint64, nodes []peer.ID) []HeldFile {
	ctx, cancel := context.WithTimeout(ctx, heldTimeout)
	defer cancel()
	byNode := make([][]HeldFile, len(nodes))
	target := fmt.Sprintf("/held/%d/%d", library, revision)
	var asking sync.WaitGroup
	for i, node := range nodes {
		asking.Go(func() {
			if r, err := l.replicaOf(library); err == nil && node == l.cfg.Node.Self {
				byNode[i] = r.heldAt(ctx, revision)
			} else if err := l.client.query(ctx, node, http.MethodGet, target, nil, &byNode[i]); err != nil {
				l.cfg.Node.Log.Debug().Err(err).Str("node", string(node)).Msg("cannot query a node for the files that it holds back")
			}
			for j := range byNode[i] {
				byNode[i][j].Node = node
			}
		})
	}
	asking.Wait()
	return slices.Concat(byNode...)
}

// heldAt returns what this replica holds back, the newest versions first. A held version takes along the rest of its change.
func (r *replica) heldAt(ctx context.Context, revision uint64) (out []HeldFile) {
	_ = r.waitFor(ctx, revision) // What it holds back already is still worth reporting.
	r.runsMu.RLock()
	defer r.runsMu.RUnlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, change := range changesIn(r.missing, time.Now()) {
		i := slices.IndexFunc(change, func(p *pending) bool { return p.Held })
		if i < 0 {
			continue
		}
		task := r.writerOf(change[i].Path)
		for _, p := range change {
			out = append(out, HeldFile{Path: p.Path, Task: task, Revision: p.Revision})
		}
	}
	slices.SortFunc(out, func(a, b HeldFile) int {
		return cmp.Or(cmp.Compare(b.Revision, a.Revision), cmp.Compare(a.Path, b.Path))
	})
	return out[:min(len(out), maxMissing)]
}

// writerOf returns the task whose run has declared a path, or "". The caller holds r.runsMu.
func (r *replica) writerOf(path string) string {
	for _, p := range r.runs {
		if p.mayWrite(path) {
			return p.task
		}
	}
	return ""
}

func (l *Libraries) serveHeld(w http.ResponseWriter, r *http.Request) {
	library, _ := strconv.ParseUint(r.PathValue("library"), 10, 64) // admit refuses an invalid number.
	revision, _ := strconv.ParseUint(r.PathValue("revision"), 10, 64)
	ctx, cancel := context.WithTimeout(r.Context(), heldTimeout/2)
	defer cancel()
	if c, ok := l.admit(w, r, library); ok {
		_ = json.NewEncoder(w).Encode(c.heldAt(ctx, revision)) // The client detects a truncated response.
	}
}
