package history

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// library is the history of a library's files.
//
// Each publication has a revision, which its response includes. If a publication's outcome is unknown, a read that returned its
// content reveals the revision. So versions are ordered by revision, not by time.
type library struct {
	changes  map[string][]*Op // by path: those that have taken effect, or may have
	by       map[string]*Op   // publications by their values, refused ones too
	revision map[*Op]uint64   // each change's revision, if known
	reads    map[string][]*Op // by path: through the API
	folders  map[string][]*Op // by node and path: reads directly from disk
}

func newLibrary(ops []*Op, nodes []NodeState) *library {
	l := &library{
		changes: map[string][]*Op{}, by: map[string]*Op{}, revision: map[*Op]uint64{},
		reads: map[string][]*Op{}, folders: map[string][]*Op{},
	}
	for _, o := range ops {
		switch {
		case o.Kind == Put || o.Kind == Delete:
			if o.Kind == Put {
				l.by[o.Value] = o
			}
			if o.Outcome == Refused {
				continue
			}
			l.revision[o] = o.Revision
			for _, path := range o.paths() {
				l.changes[path] = append(l.changes[path], o)
			}
		case o.Outcome != OK: // a failed read shows nothing
		case o.Kind == FileRead:
			l.reads[o.Key] = append(l.reads[o.Key], o)
		case o.Kind == FolderRead:
			l.folders[o.Node+" "+o.Key] = append(l.folders[o.Node+" "+o.Key], o)
		}
	}
	learn := func(value string, revision uint64) {
		if o := l.by[value]; o != nil && o.Outcome == Unknown && l.revision[o] == 0 {
			l.revision[o] = revision
		}
	}
	for _, path := range sortedKeys(l.reads) {
		for _, o := range l.reads[path] {
			learn(o.Value, o.Revision)
		}
	}
	for i := range nodes {
		for _, is := range nodes[i].Files {
			learn(is.Value, is.Revision)
		}
	}
	return l
}

// paths returns the files that a publication changes.
func (o *Op) paths() []string { return strings.Fields(o.Key) }

// sets groups the paths that are always published together. Every other path forms a set of its own.
func (l *library) sets() [][]string {
	var out [][]string
	done := map[string]bool{}
	for _, path := range sortedKeys(l.changes) {
		if done[path] {
			continue
		}
		key := l.changes[path][0].Key
		set := strings.Fields(key)
		for _, p := range set {
			if slices.ContainsFunc(l.changes[p], func(o *Op) bool { return o.Key != key }) {
				set = []string{path}
				break
			}
		}
		for _, p := range set {
			done[p] = true
		}
		out = append(out, set)
	}
	return out
}

// last returns the acknowledged change of a path with the highest revision, or nil.
func (l *library) last(path string) *Op {
	var last *Op
	for _, o := range l.changes[path] {
		if o.Outcome == OK && (last == nil || o.Revision > last.Revision) {
			last = o
		}
	}
	return last
}

// mayBeGone reports whether a deletion can explain why a read that ended at end found no file, although the file existed at
// revision.
func (l *library) mayBeGone(path string, revision uint64, end time.Duration) bool {
	return slices.ContainsFunc(l.changes[path], func(o *Op) bool {
		return o.Kind == Delete && o.Begin <= end && (l.revision[o] == 0 || l.revision[o] >= revision)
	})
}

// filesCheck collects the four verdicts on a library.
type filesCheck struct {
	*library
	kept, returned, together, whole verdict
}

func (e *evidence) files() []verdict {
	c := filesCheck{
		newLibrary(e.ops, e.in.Nodes), verdict{Verdict{Name: VerdictFiles}}, verdict{Verdict{Name: VerdictReturned}},
		verdict{Verdict{Name: VerdictTogether}}, verdict{Verdict{Name: VerdictWhole}},
	}
	for _, set := range c.sets() {
		c.readInOrder(set)
		for i := range e.in.Nodes {
			if n := &e.in.Nodes[i]; n.Files != nil {
				c.endTogether(n, set)
			}
		}
	}
	for i := range e.in.Nodes {
		if n := &e.in.Nodes[i]; n.Files != nil {
			c.end(n)
		}
	}
	for _, path := range sortedKeys(c.reads) {
		c.contents(c.reads[path])
	}
	for _, at := range sortedKeys(c.folders) {
		c.contents(c.folders[at])
		c.folderInOrder(e, c.folders[at])
	}
	return []verdict{c.kept, c.returned, c.together, c.whole}
}

// end checks a node's final folder. Each file must have the last acknowledged version, or a later one whose outcome was unknown.
func (c *filesCheck) end(n *NodeState) {
	for _, path := range sortedKeys(c.changes) {
		last, is := c.last(path), n.Files[path]
		v := &c.kept
		if last != nil && last.Kind == Delete {
			v = &c.returned
		}
		v.Checked++
		switch {
		// The folder ended with the last acknowledged change, which is correct.
		case last == nil && is.Value == "" || last != nil && is.Value == last.Value:
		case slices.ContainsFunc(c.changes[path], func(o *Op) bool {
			return o.Outcome == Unknown && o.Value == is.Value && (last == nil || is.Revision > last.Revision)
		}): // also correct: the folder ended with a later change whose outcome was unknown
		case last == nil:
			v.violation(fmt.Sprintf("%s: the folder of %s ended with %q, which nobody published", path, n.Name, is.Value))
		default:
			v.violation(fmt.Sprintf("%s: the folder of %s ended with %q, and the last that was acknowledged is: %s",
				path, n.Name, is.Value, last))
		}
	}
	for _, path := range sortedKeys(n.Files) {
		if is := n.Files[path]; is.Value != "" && len(c.changes[path]) == 0 {
			c.kept.violation(fmt.Sprintf("%s: the folder of %s ended with %q, and nobody published that file", path, n.Name, is.Value))
		}
	}
}

// endTogether checks that files that were always published together end with the same version in a node's folder.
func (c *filesCheck) endTogether(n *NodeState, set []string) {
	for _, path := range set[1:] {
		c.together.Checked++
		if a, b := n.Files[set[0]], n.Files[path]; a != b {
			c.together.violation(fmt.Sprintf("%s ended with %q of revision %d in %s, and with %q of revision %d in %s, which are always published together",
				n.Name, a.Value, a.Revision, set[0], b.Value, b.Revision, path))
		}
	}
}

// readInOrder finds API reads that return an older version than one that was acknowledged or read, for any file of the set, before
// they began.
func (c *filesCheck) readInOrder(set []string) {
	var reads, shown []*Op // each operation in shown proves that its revision existed when it ended
	for _, path := range set {
		reads = append(reads, c.reads[path]...)
	}
	for _, o := range reads {
		if o.Revision != 0 {
			shown = append(shown, o)
		}
	}
	for _, o := range c.changes[set[0]] {
		if o.Outcome == OK {
			shown = append(shown, o)
		}
	}
	slices.SortStableFunc(reads, func(a, b *Op) int { return cmp.Compare(a.Begin, b.Begin) })
	slices.SortStableFunc(shown, func(a, b *Op) int { return cmp.Compare(a.End, b.End) })
	var best *Op
	for _, o := range reads {
		for ; len(shown) > 0 && shown[0].End < o.Begin; shown = shown[1:] {
			if best == nil || shown[0].Revision > best.Revision {
				best = shown[0]
			}
		}
		if best == nil {
			continue
		}
		// The violation belongs to a different verdict, depending on what the read missed: a sibling, the file, or a newer version.
		v := &c.together
		same := slices.Contains(best.paths(), o.Key)
		switch {
		case same && o.Value == "":
			v = &c.kept
		case same:
			v = &c.returned
		}
		if o.Value == "" && !c.mayBeGone(o.Key, best.Revision, o.End) || o.Value != "" && o.Revision < best.Revision {
			v.violation(fmt.Sprintf("%s; then %s", best, o))
		}
	}
}

// folderInOrder finds an older version, or a deleted one, that came back in a node's folder. A power cut may bring back what
// was there a moment before.
func (c *filesCheck) folderInOrder(e *evidence, reads []*Op) {
	reads = slices.SortedStableFunc(slices.Values(reads), func(a, b *Op) int { return cmp.Compare(a.Begin, b.Begin) })
	var least uint64 // the lowest revision that may still appear
	var last *Op
	life := 0
	for _, o := range reads {
		cuts, during := e.powerCuts(o)
		if during {
			continue
		}
		if cuts != life {
			life, least, last = cuts, 0, nil
		}
		c.returned.Checked++
		revision := c.revision[c.by[o.Value]]
		switch {
		case o.Value == "": // the file was deleted, so only a newer version may appear from now on
			if last != nil && last.Value != "" {
				least = max(least, c.revision[c.by[last.Value]]+1)
			}
		case revision != 0 && revision < least:
			c.returned.violation(fmt.Sprintf("it came back: %s; then %s", last, o))
		default:
			least = max(least, revision)
		}
		last = o
	}
}

// powerCuts counts the power cuts of o's node before o. during reports whether o overlapped one.
func (e *evidence) powerCuts(o *Op) (n int, during bool) {
	for _, l := range e.losses {
		if l.Node != o.Node || !l.is(LossPower) {
			continue
		}
		if l.overlaps(o.Begin, o.End, 0) {
			return 0, true
		}
		if l.over() < o.Begin {
			n++
		}
	}
	return n, false
}

// contents checks that each read returned the complete content of a version that had been published at that path.
func (c *filesCheck) contents(reads []*Op) {
	for _, o := range reads {
		c.whole.Checked++
		if o.Value == "" {
			continue
		}
		switch w := c.by[o.Value]; {
		case w == nil:
			c.whole.violation("nobody published what this shows: " + o.String())
		case w.Outcome == Refused:
			c.whole.violation(fmt.Sprintf("what was refused is there: %s; then %s", w, o))
		case !slices.Contains(w.paths(), o.Key):
			c.whole.violation(fmt.Sprintf("these are another file's bytes: %s; then %s", w, o))
		case w.Begin > o.End:
			c.whole.violation(fmt.Sprintf("it shows the future: %s; then %s", o, w))
		case o.Revision != 0 && c.revision[w] != o.Revision:
			c.whole.violation(fmt.Sprintf("it shows the bytes of another revision: %s; then %s", w, o))
		}
	}
}
