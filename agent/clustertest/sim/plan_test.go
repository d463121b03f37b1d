package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testtier"
)

// fault is one entry of a plan.
type fault struct {
	at, lasts time.Duration // since the clients began
	what      string
	nodes     []int // by number from 0; leader stands for the leader at that time
	size      int   // depending on the fault: milliseconds, a count, or a bit mask
}

// leader in fault.nodes stands for the leader at the time of the fault, or node 0 if there is none.
const leader = -1

func (s fault) String() string {
	who := make([]string, len(s.nodes))
	for i, n := range s.nodes {
		if who[i] = fmt.Sprintf("n%d", n+1); n == leader {
			who[i] = "leader"
		}
	}
	return fmt.Sprintf("%s %s size %d for %v", s.what, strings.Join(who, ","), s.size, s.lasts)
}

// faultKind holds the parameters for generating one kind of fault.
type faultKind struct {
	what   string
	weight int
	nodes  int           // the number of nodes that the fault selects
	lasts  time.Duration // maximum duration; the minimum is a fifth of it
	size   func(r *rand.Rand) int
}

func between(from, to int) func(*rand.Rand) int {
	return func(r *rand.Rand) int { return from + r.IntN(to-from+1) }
}

// raftFaults returns the faults that apply to Raft stores.
func raftFaults() []faultKind {
	none := between(0, 0)
	return []faultKind{
		{"cut", 4, 2, 12 * time.Second, none},                       // cuts the link between two nodes in both directions
		{"cut-one-way", 4, 2, 12 * time.Second, none},               // cuts the link from the first node to the second
		{"isolate", 5, 1, 12 * time.Second, none},                   // cuts a node off from all others
		{"mute", 3, 1, 10 * time.Second, none},                      // a node receives, but cannot send
		{"deaf", 3, 1, 10 * time.Second, none},                      // a node sends, but cannot receive
		{"split", 4, 0, 12 * time.Second, between(1, 30)},           // the bits of size divide the nodes into two sides
		{"bridge", 3, 3, 12 * time.Second, none},                    // only the third node still reaches the second
		{"flap", 3, 1, 8 * time.Second, between(50, 900)},           // isolates and reconnects a node every size ms
		{"loss", 4, 0, 12 * time.Second, between(2, 30)},            // loses size percent of the segments
		{"jitter", 4, 0, 12 * time.Second, between(1, 120)},         // delays each segment by up to size ms
		{"slow-link", 3, 2, 12 * time.Second, between(20, 400)},     // delays the link between two nodes by up to size ms
		{"break", 4, 2, 0, none},                                    // resets the connections between two nodes
		{"kill", 6, 1, 6 * time.Second, none},                       // kills a node's process
		{"power", 6, 1, 8 * time.Second, none},                      // cuts one machine's power
		{"power-all", 3, 0, 3 * time.Second, none},                  // cuts the power of all machines
		{"crash-loop", 3, 0, 0, between(2, 6)},                      // crashes the current leader size times
		{"restart", 3, 1, 2 * time.Second, none},                    // restarts a node gracefully
		{"slow-disk", 4, 1, 10 * time.Second, between(10, 400)},     // each disk write takes size ms
		{"hung-disk", 1, 1, 0, none},                                // the disk hangs, as in a failover of shared storage
		{"failed-sync", 2, 1, 0, none},                              // one write of the log fails
		{"move", 6, 2, 0, none},                                     // transfers leadership to the second node
		{"demote", 3, 1, 6 * time.Second, none},                     // demotes a voter, and promotes it again later
		{"remove", 2, 1, 6 * time.Second, none},                     // removes a node, and adds it again later
		{"reborn", 2, 1, 3 * time.Second, none},                     // like remove, but the node returns with an empty disk
		{"clock", 4, 1, 15 * time.Second, between(-600000, 600000)}, // sets a node's clock off by size ms
		{"snapshot", 3, 1, 0, none},
	}
}

// maxFaultGap is the longest time between two faults' beginnings.
const maxFaultGap = 8 * time.Second

// plan draws the faults of a run.
func plan(r *rand.Rand, nodes int, d time.Duration, kinds []faultKind) (out []fault) {
	total := 0
	for _, k := range kinds {
		total += k.weight
	}
	for at := time.Second; at < d; {
		for range 1 + r.IntN(3)/2 { // one time in three, two faults begin at once
			k := pick(r, kinds, total)
			s := fault{at: at, what: k.what, size: k.size(r)}
			if k.lasts > 0 {
				s.lasts = k.lasts/5 + time.Duration(r.Int64N(int64(k.lasts*4/5)))
			}
			s.nodes = r.Perm(nodes)[:min(k.nodes, nodes)]
			if len(s.nodes) > 0 && r.IntN(2) == 0 {
				s.nodes[0] = leader
			}
			out = append(out, s)
		}
		at += 200*time.Millisecond + time.Duration(r.Int64N(int64(maxFaultGap)))
	}
	return out
}

func pick(r *rand.Rand, kinds []faultKind, total int) faultKind {
	n := r.IntN(total)
	for _, k := range kinds {
		if n -= k.weight; n < 0 {
			return k
		}
	}
	return kinds[0]
}

// randomFor returns the random source for one purpose within a seed's run.
func randomFor(seed uint64, purpose string) *rand.Rand {
	var h uint64 = 14695981039346656037
	for _, c := range []byte(purpose) {
		h = (h ^ uint64(c)) * 1099511628211
	}
	return rand.New(rand.NewPCG(seed, h))
}

func TestSeedDeterminesVariedFaultPlan(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	draw := func(seed uint64) []fault { return plan(randomFor(seed, "faults"), 5, 10*time.Minute, raftFaults()) }
	if diff := cmp.Diff(draw(7), draw(7), cmp.AllowUnexported(fault{})); diff != "" {
		t.Errorf("two plans of one seed differ (-first +second):\n%s", diff)
	}
	if cmp.Equal(draw(7), draw(8), cmp.AllowUnexported(fault{})) {
		t.Error("two seeds have the same plan, want different ones")
	}
	seen := map[string]int{}
	for seed := range uint64(20) {
		for _, s := range draw(seed) {
			seen[s.what]++
		}
	}
	for _, k := range raftFaults() {
		if seen[k.what] < 10 {
			t.Errorf("%s was drawn %d times in 20 plans, want at least 10", k.what, seen[k.what])
		}
	}
	if len(draw(1)) < 100 || !slices.IsSortedFunc(draw(1), func(a, b fault) int { return int(a.at - b.at) }) {
		t.Errorf("the plan has %d faults, want at least 100, sorted by time", len(draw(1)))
	}
}
