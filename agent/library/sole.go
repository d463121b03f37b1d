package library

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Sole counts what a replica has that certain others lack.
type Sole struct {
	Files       int    `json:"files"`
	Past        int    `json:"past"`        // past versions
	Unpublished int    `json:"unpublished"` // changes in a writable folder, up to maxMissing
	Example     string `json:"example"`     // the path of one of them
	Blocked     string `json:"blocked"`     // why some changes will not be published unless a person acts
	Delay       string `json:"delay"`       // why Example is not published yet, although it may be later
	Unknown     bool   `json:"unknown"`     // the folder may have further changes, because no scan has finished in time
}

// Any reports whether the others lack anything, or may do so.
func (s Sole) Any() bool { return s.Files+s.Past+s.Unpublished > 0 || s.Unknown }

// OwnFolders returns the names of the libraries that this node keeps a replica of, whatever their tags are.
func (l *Libraries) OwnFolders() []string { return slices.Sorted(maps.Keys(l.cfg.Folders)) }

// version is a version of a file that has content.
type version struct {
	path    string
	content content.ID
	isPast  bool
}

// unproven returns the versions of which the state does not show that one of the keepers has them.
func unproven(v fsm.View, library uint64, keepers []peer.ID) (out []version) {
	var complete uint64
	disks := map[uint64]bool{}
	for _, id := range keepers {
		// A stopped replica may have lost its disk since its last report.
		if c := v.Carrier(library, id); c != nil && c.Stopped() == "" {
			complete = max(complete, c.Complete)
			disks[c.Number] = true
		}
	}

	for file := range v.FilesSince(library, 0) {
		for i, one := range file.Versions() {
			isInstalled := i == 0 && one.Revision <= complete // A complete replica may still lack past versions.
			isStored := slices.ContainsFunc(one.Disks, func(disk uint64) bool { return disks[disk] })
			if !one.Deleted && !folder.IsDirEntry(file.Path) && !isInstalled && !isStored {
				out = append(out, version{file.Path, content.ID(one.Content), i > 0})
			}
		}
	}
	return out
}

func (s *Sole) add(v version) {
	if s.Example == "" {
		s.Example = v.path
	}

	if v.isPast {
		s.Past++
	} else {
		s.Files++
	}
}

// SoleByState stands in for Libraries.Sole if a replica cannot be asked. It assumes that the replica has every file that the keepers have
// not reported, which they do within a minute. It ignores past versions, because no report ever confirms them.
func SoleByState(v fsm.View, library uint64, keepers []peer.ID) (out Sole) {
	for _, one := range unproven(v, library, keepers) {
		if !one.isPast {
			out.add(one)
		}
	}
	return out
}

// Sole returns what this node's replica of a library has that all keepers lack, as of a revision or later. A keeper that does not
// respond counts as lacking what the state does not prove.
func (l *Libraries) Sole(ctx context.Context, library, revision uint64, keepers []peer.ID) (Sole, error) {
	r, err := l.replicaOf(library)
	if err != nil {
		return Sole{}, err
	}

	// Scan before reading the state, so that a change that is published meanwhile is found in one of the two.
	out := r.soleChanges(ctx)
	v, err := r.viewAt(ctx, revision)
	if err != nil {
		return Sole{}, err
	}
	f := r.folder.Load()
	if f == nil {
		return Sole{}, ErrNotHere
	}

	doubtful := unproven(v, library, keepers)
	var ids []content.ID
	for _, one := range doubtful {
		ids = append(ids, one.content)
	}
	for _, keeper := range keepers {
		if ids, err = l.client.lackedBy(ctx, keeper, library, ids); err != nil {
			r.log.Debug().Err(err).Str("node", string(keeper)).Msg("cannot query a node for missing files")
		}
	}

	// Content that this node lacks too is not lost with it.
	isSole := map[content.ID]bool{}
	for _, id := range ids {
		isSole[id] = f.Has(id)
	}
	for _, one := range doubtful {
		if isSole[one.content] {
			out.add(one)
		}
	}
	return out, nil
}

// soleScanWait is how long Sole waits for a scan of a writable folder.
const soleScanWait = 4 * time.Second

// soleChanges counts the changes in a writable folder that are not published yet.
func (r *replica) soleChanges(ctx context.Context) (out Sole) {
	if !r.shared.Load() {
		return out
	}
	asked := time.Now()
	paths := r.unpublishedPaths(ctx, soleScanWait)
	out.Unknown = !r.scannedAfter(asked)
	if len(paths) == 0 {
		return out
	}

	out.Unpublished = len(paths)
	out.Example = slices.Min(paths)

	r.mu.Lock()
	defer r.mu.Unlock()
	switch c := &r.changes; {
	case len(c.refused) > 0:
		out.Example = c.refused[0].Path
		out.Blocked = c.refused[0].Why
	case c.gone != nil:
		out.Blocked = c.gone.Error()
	case c.err != nil:
		out.Delay = c.err.Error()
	case c.delayed.Why != "":
		out.Example = c.delayed.Path
		out.Delay = c.delayed.Why
	}
	return out
}
