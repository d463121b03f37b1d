package library

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/library/folder"
)

// A scan sees a rename as a deletion and a new file. If the deletion were published and the new file refused, the other nodes
// would have neither name. So changes that depend on each other form a group, which is published whole or not at all.

// moveKey is what the two halves of a rename have in common. The zero key matches nothing.
type moveKey struct {
	inode         uint64
	size, changed int64
	name          string
}

// moveClue is one way to recognize a rename: a deletion and a new file match if key returns the same value for both. A weak clue applies
// only to changes that were first seen at about the same time.
type moveClue struct {
	key  func(*pendingChange) moveKey
	weak bool
}

// moveClues returns the ways to recognize a rename, the most reliable first.
func moveClues() []moveClue {
	return []moveClue{
		{key: func(s *pendingChange) moveKey {
			if s.reusesInode {
				return moveKey{}
			}
			return moveKey{inode: s.lastStat().Inode}
		}},
		// Match by the earlier pairing, in case an editor has replaced the renamed file since the last scan.
		{key: func(s *pendingChange) moveKey { return moveKey{name: cmp.Or(s.movedTo, s.Path)} }},
		// Match by size and time, in case the system has no inode numbers or the file was moved by copying it.
		{key: (*pendingChange).stamp, weak: true},
		// Match by base name, in case the file was replaced just before its directory got a name that the library refuses.
		{key: func(s *pendingChange) moveKey {
			if !s.Gone && !s.badName {
				return moveKey{}
			}
			return moveKey{name: path.Base(s.Path)}
		}, weak: true},
	}
}

// lastStat returns the metadata that a file has, or had before it was deleted.
func (s *pendingChange) lastStat() folder.Stat {
	if s.Gone {
		return s.Was
	}
	return s.Stat
}

func (s *pendingChange) stamp() moveKey {
	return moveKey{size: s.lastStat().Size, changed: s.lastStat().Changed}
}

// markReusedInodes finds the new files that have only inherited the inode number of a deleted one. Taken for its new name, such a file
// would hold back that deletion and its whole set, for as long as it is open, withheld or refused.
func (w *watcher) markReusedInodes() {
	deleted := map[uint64]*pendingChange{}
	for _, s := range w.seen {
		if s.Gone && s.Was.Inode != 0 {
			deleted[s.Was.Inode] = s
		}
	}

	for path, s := range w.seen {
		old := deleted[s.Stat.Inode]
		s.reusesInode = old != nil && old.stamp() != s.stamp() && w.f.IsCreatedAfter(path, old.Was)
	}
}

// pairMoves sets movedTo for each deletion that looks like half of a rename.
func pairMoves(all []*pendingChange) {
	gone := slices.DeleteFunc(slices.Clone(all), func(s *pendingChange) bool { return !s.Gone })
	paired := map[*pendingChange]bool{}
	for _, clue := range moveClues() {
		if len(gone) == 0 {
			return
		}
		byKey := map[moveKey][]*pendingChange{}
		for _, s := range all {
			if key := clue.key(s); key != (moveKey{}) && !s.Gone && !paired[s] {
				byKey[key] = append(byKey[key], s)
			}
		}
		gone = slices.DeleteFunc(gone, func(s *pendingChange) bool {
			key := clue.key(s)
			if len(byKey[key]) == 0 || clue.weak && byKey[key][0].first.Sub(s.first).Abs() > stableDeleted {
				return false
			}
			to := byKey[key][0]
			byKey[key], paired[to] = byKey[key][1:], true
			s.movedTo, s.survives = to.Path, s.stamp() == to.stamp()
			return true
		})
	}
	for _, s := range gone {
		s.movedTo, s.survives = "", false
	}
}

// isConsumed reports whether a file has moved into another, validly named directory during a direct run.
func (s *pendingChange) isConsumed() bool {
	isDirect := s.direct || s.exempt != nil // Only the exemption survives a crash.
	dir := path.Dir(s.movedTo)
	return isDirect && dir != path.Dir(s.Path) && checkName(path.Join(dir, path.Base(s.Path))) == nil
}

// groups pairs renames and divides changes into the groups that must be published together, in the order of their paths. It
// leaves out files with names that the library refuses, and the deletions of their former names.
func groups(seen map[string]*pendingChange) (out [][]*pendingChange) {
	all := slices.SortedFunc(maps.Values(seen), func(a, b *pendingChange) int { return strings.Compare(a.Path, b.Path) })
	pairMoves(all)

	// Other nodes would consume a file again if its deletion waited for a name that is never published. The history keeps the file.
	for _, s := range all {
		if s.movedTo != "" && seen[s.movedTo].badName && s.isConsumed() {
			s.movedTo, s.survives = "", false
		}
	}

	sets := unions[*pendingChange]{}
	joinSets(sets, all)
	// If the library refuses a renamed file's new name, the deletion of its old name is left out too. Publishing it alone would remove the
	// file from the other nodes.
	all = slices.DeleteFunc(all, func(s *pendingChange) bool { return s.badName || s.movedTo != "" && seen[s.movedTo].badName })
	for _, s := range all {
		// A run's output must not wait for the confirmation of a deletion that it only resembles.
		if s.movedTo != "" && (s.survives || !s.pinned) {
			sets.join(s, seen[s.movedTo])
		}
	}
	sets.joinNames(all, func(s *pendingChange) (string, bool) { return s.Path, s.Gone })
	return sets.split(all)
}
