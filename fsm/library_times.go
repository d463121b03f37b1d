package fsm

import (
	"cmp"
	"slices"
)

// A touch is a version that differs from the one before only in its modification time. Conflicts, limits and the retention of contents
// are decided as if it had not happened. See ADR 0094.

// Origin returns the revision from which the file has had this version's content.
func (v Version) Origin() uint64 { return cmp.Or(v.Since, v.Revision) }

// Continues reports whether v is the version with the given revision, or only touches have led from that one to v.
func (v Version) Continues(revision uint64) bool {
	return v.Origin() <= revision && revision <= v.Revision
}

// isTouch reports whether a change gives the file in old, which may be nil, only another time. A change that repeats the time too is no
// touch, because deployments use such changes to conflict with each other.
func (t *tx) isTouch(c *FileChange, old *File) bool {
	is, there := old.Present()
	if !there || old.Path != c.Path || levelIn(t.txn) < LevelTrees {
		return false
	}
	return c.Content == is.Content && c.Executable == is.Executable && c.Changed != is.Changed
}

// countStaged returns how many changes count toward MaxPublished whatever the library holds. The commit counts the rest, because looking
// up all files again for each part would be slow.
func (t *tx) countStaged(changes []FileChange) (n int) {
	if levelIn(t.txn) < LevelTrees {
		return len(changes)
	}
	for i := range changes {
		if c := &changes[i]; c.Deleted || c.If == 0 || c.If == Absent {
			n++
		}
	}
	return n
}

func checkCount(changes int) *Error {
	if changes > MaxPublished {
		return refuse(CodeLimit, "%d changes cannot take effect together: at most %d", changes, MaxPublished)
	}
	return nil
}

// retainedContents is retainedVersions from LevelTrees. all[0] is new. For each origin that it keeps, it keeps the first and the last
// version, and the recent touches.
func retainedContents(all []Version) (out []Version) {
	isFirst := func(i int) bool { return i == len(all)-1 || all[i+1].Origin() != all[i].Origin() }
	var firsts []Version
	for i, v := range all {
		if isFirst(i) {
			firsts = append(firsts, v)
		}
	}
	origins, recent := map[uint64]bool{}, map[uint64]bool{}
	for _, v := range slices.Concat(retainedVersions(firsts), distinctContents(all)) {
		origins[v.Origin()] = true
	}
	for _, v := range retainedVersions(all) {
		recent[v.Revision] = true
	}
	for i, v := range all {
		isEnd := i == 0 || isFirst(i-1) || isFirst(i)
		if origins[v.Origin()] && (isEnd || recent[v.Revision]) {
			out = append(out, v)
		}
	}
	return out
}

// distinctContents returns the newest version of each content that must stay. Only a content that the history lacks displaces others, so
// a touch, a restore and a deletion never do.
func distinctContents(all []Version) (out []Version) {
	uses := map[Content]int{}
	for _, v := range all {
		if uses[v.Content]++; uses[v.Content] == 1 && !v.Deleted {
			out = append(out, v)
		}
	}
	if isNew := !all[0].Deleted && uses[all[0].Content] == 1; isNew {
		return out[:min(len(out), 1+newestPast)]
	}
	return out
}
