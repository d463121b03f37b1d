package library

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// A replica installs all files of a publication or none. The state has only the latest version of each file, so a publication that is
// partly overwritten can be completed only with the later one. The publications that are tied together in this way form a change.

// pending is a version that is not installed yet.
type pending struct {
	folder.File
	links []uint64  // revisions of the publications that it must be installed with; empty if it only repairs a file
	floor uint64    // the folder is not complete beyond this revision
	found bool      // a node found it in its folder, so it may share its publication with unrelated saves
	since time.Time // when the path fell behind

	fresh   bool      // it has not been tried in its present state
	retryAt time.Time // when to try again after an open file or an error
	failed  bool      // an error has kept its change from being installed
	locked  bool      // Waits, because Windows does not let the agent replace the file
}

// unbroken is how many of the newest versions in a history follow each other without a gap.
const unbroken = 3

// pendingOf returns the current version of a file, of which the folder has the revision had. gap reports that the history no longer
// shows all publications that have changed the file since.
func pendingOf(row *fsm.File, had uint64) (p *pending, gap bool) {
	all := row.Versions()
	p = &pending{File: fileOf(row), floor: row.Modified - 1, found: strings.HasPrefix(all[0].By, "node:")}
	for i, version := range all {
		if version.Revision == had {
			return p, i >= unbroken
		}
		if i == 0 || version.Revision > had {
			p.links, p.floor = append(p.links, version.Revision), version.Revision-1
		}
	}
	return p, had != 0
}

// replace makes p the successor of an older version of its path that was not installed either. old may be nil.
func (p *pending) replace(old *pending, now time.Time) {
	if p.since, p.fresh = now, true; old == nil {
		return
	}
	p.since, p.floor, p.found = old.since, min(p.floor, old.floor), p.found && old.found
	p.Waits = old.Waits // The file is probably still open, and a log must not hold back each of its publications again.
	p.links = slices.Compact(slices.Sorted(slices.Values(append(p.links, old.links...))))
	if len(p.links) > maxLinks { // The oldest publications are the ones that still have other files.
		p.links = append(p.links[:maxLinks/2], p.links[len(p.links)-maxLinks/2:]...)
	}
}

// maxLinks limits the memory for a file that keeps changing while it cannot be installed.
const maxLinks = 1_000

// maxDelay is how long an open file holds back the saves that a node happened to publish together with it.
const maxDelay = 10 * time.Minute

// isLoose reports whether an open file no longer holds back the rest of its publications. A local program may never close it.
func (p *pending) isLoose(now time.Time) bool {
	return p.Waits && p.found && (folder.IsLog(p.Path) || now.Sub(p.since) >= maxDelay)
}

// changesIn divides pending versions into the changes that must be installed whole, the oldest first.
func changesIn(missing map[string]*pending, now time.Time) [][]*pending {
	all := slices.SortedFunc(maps.Values(missing), func(a, b *pending) int {
		return cmp.Or(cmp.Compare(a.Revision, b.Revision), strings.Compare(a.Path, b.Path))
	})
	sets, first := unions[*pending]{}, map[uint64]*pending{}
	for _, p := range all {
		if p.isLoose(now) {
			continue
		}
		for _, revision := range p.links {
			first[revision] = cmp.Or(first[revision], p)
			sets.join(p, first[revision])
		}
	}
	sets.joinNames(all, func(p *pending) (string, bool) { return p.Path, p.Deleted })
	return sets.split(all)
}

// isDue reports whether it is worth trying to install a change.
func isDue(change []*pending, now time.Time) bool {
	return slices.ContainsFunc(change, func(p *pending) bool { return p.fresh }) ||
		!slices.ContainsFunc(change, func(p *pending) bool { return p.Lacks || p.Held || now.Before(p.retryAt) })
}

// topOf returns the top-level directory of a path, or "" for a file outside all directories.
func topOf(path string) string {
	dir, _, nested := strings.Cut(path, "/")
	if !nested {
		return ""
	}
	return dir
}
