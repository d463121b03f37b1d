package history

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"
)

// register is the history of one key.
//
// Every change has a revision, which responses include. So the checks need not search for the order of the writes, and can give
// each operation a rank:
//
//   - A write or read of revision r has rank 2r.
//   - An acknowledged write whose response already showed a later revision r, and whose value was never read, has rank
//     2r-1. It happened at some point before r, and can be placed immediately before r: no read saw it, and any operation
//     that began after its response comes after r. If r was created by a compare-and-set on revision e, nothing can lie
//     between the two, so the write is placed before e. If the write is itself a compare-and-set on revision e, it has
//     rank 2e+1, for the same reason.
//   - A write with an unknown outcome whose value was read took effect with that revision, at any time after it began.
//   - A write with an unknown outcome whose value was never read is a ghost. It can be placed after all other operations,
//     so it affects none of them, except that it may explain a rejected compare-and-set.
type register struct {
	key      string
	ranked   []access          // sorted by rank, and within a rank in the order of the history
	stale    []*Op             // successful stale reads
	ghosts   []*Op             // writes with an unknown outcome whose value was never read
	refused  []*Op             // rejected writes and compare-and-sets
	lastSure uint64            // the highest rank of an acknowledged write
	sure     []*Op             // acknowledged writes
	odd      []*Op             // acknowledged writes that cannot be ranked
	seen     map[string]row    // values that were shown, or acknowledged with their revision
	written  map[string]*Op    // all attempted writes, by value
	from     map[uint64]uint64 // maps the revision that a compare-and-set created to the one it replaced
}

type row struct {
	revision uint64
	by       *Op // the operation that saw the row; nil if it comes from a node's final state
}

// access is a register operation that is known to have taken effect.
type access struct {
	op       *Op
	rank     uint64
	write    bool
	expected uint64        // rank of the row that a compare-and-set changed; 0 for none
	end      time.Duration // the latest time at which it can have taken effect
}

// forever is the end of an operation that may happen at any time.
const forever = time.Duration(math.MaxInt64)

func newRegister(key string, ops []*Op, nodes []NodeState) *register {
	g := &register{key: key, seen: map[string]row{}, written: map[string]*Op{}, from: map[uint64]uint64{}}
	for _, o := range ops {
		if o.isWrite() {
			g.written[o.Value] = o
		}
		if o.Outcome == OK && (o.Revision != 0 || !o.isWrite()) {
			g.see(o.Value, row{o.Revision, o})
		}
	}
	for i := range nodes {
		if s, ok := nodes[i].Settings[key]; ok {
			g.see(s.Value, row{s.Revision, nil})
		}
	}
	for value, r := range g.seen {
		if w := g.written[value]; w != nil && w.Expected != 0 && w.Expected < r.revision {
			g.from[r.revision] = w.Expected
		}
	}
	for _, o := range ops {
		g.add(o)
	}
	slices.SortStableFunc(g.ranked, func(a, b access) int { return cmp.Compare(a.rank, b.rank) })
	return g
}

// see records the lowest revision at which a value was seen. A different revision is a violation, which the check of that read
// detects.
func (g *register) see(value string, r row) {
	if old, ok := g.seen[value]; !ok || r.revision < old.revision {
		g.seen[value] = r
	}
}

func (o *Op) isWrite() bool { return o.Kind == Write || o.Kind == CompareAndSet }

func (g *register) add(o *Op) {
	switch {
	case o.Kind == StaleRead && o.Outcome == OK:
		g.stale = append(g.stale, o)
	case o.Kind == Read && o.Outcome == OK:
		g.ranked = append(g.ranked, access{op: o, rank: 2 * o.Revision, end: o.End})
	case !o.isWrite():
	case o.Outcome == Refused:
		g.refused = append(g.refused, o)
	case o.Outcome == Unknown:
		r, ok := g.seen[o.Value]
		if !ok {
			g.ghosts = append(g.ghosts, o)
			return
		}
		g.ranked = append(g.ranked, g.change(o, 2*r.revision, forever))
	default:
		g.addSure(o)
	}
}

// addSure ranks an acknowledged write, by the rules in the comment on register.
func (g *register) addSure(o *Op) {
	g.sure = append(g.sure, o)
	rank := 2 * o.Revision
	if r, ok := g.seen[o.Value]; rank == 0 && ok {
		rank = 2 * r.revision
	}
	switch {
	case rank != 0:
	case o.Kind == CompareAndSet && o.Expected != 0:
		rank = 2*o.Expected + 1
	case o.Index != 0:
		rank = 2*g.before(o.Index) - 1
	default:
		g.odd = append(g.odd, o)
		return
	}
	g.lastSure = max(g.lastSure, rank)
	g.ranked = append(g.ranked, g.change(o, rank, o.End))
}

// before returns the latest revision that an unseen write preceding revision can be placed before. It steps back through a chain of
// compare-and-sets, because no write can lie within one.
func (g *register) before(revision uint64) uint64 {
	for g.from[revision] != 0 {
		revision = g.from[revision]
	}
	return revision
}

func (g *register) change(o *Op, rank uint64, end time.Duration) access {
	return access{op: o, rank: rank, write: true, expected: 2 * o.Expected, end: end}
}

// writeOf returns the write with the given rank, or nil.
func (g *register) writeOf(rank uint64) *Op {
	i, _ := slices.BinarySearchFunc(g.ranked, rank, func(a access, r uint64) int { return cmp.Compare(a.rank, r) })
	for ; i < len(g.ranked) && g.ranked[i].rank == rank; i++ {
		if g.ranked[i].write {
			return g.ranked[i].op
		}
	}
	return nil
}

// firstWrite returns the rank of the first known change, or 2*maxRevision if there is none.
func (g *register) firstWrite() uint64 {
	for _, a := range g.ranked {
		if a.write {
			return a.rank
		}
	}
	return 2 * maxRevision
}

func sortedKeys[T any](m map[string]T) []string { return slices.Sorted(maps.Keys(m)) }

func compareTimes(a, b, a2, b2 time.Duration) int {
	return cmp.Or(cmp.Compare(a, b), cmp.Compare(a2, b2))
}
