// Package plan decides what happens in a run of the laboratory: which faults, on whom,
// when and for how long. It is pure: the same seed and size give the same plan, on every
// machine.
package plan

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// Role selects a fault's victim. The actual node is determined when the fault is injected.
type Role string

// The nodes that a fault can strike.
const (
	Leader   Role = "leader"
	Follower Role = "follower"
	Anybody  Role = "anybody"
	All      Role = "all" // all nodes, or victims that the fault selects
)

// Kind describes a type of fault for planning. Package fault implements it under the same name.
type Kind struct {
	Name  string
	About string
	Roles []Role // one is chosen at random
	// Min and Max bound the fault's duration. If they are zero, it lasts until its work is done.
	Min, Max time.Duration
	Alone    bool // never overlaps another fault
	Disks    bool // needs a separate file system for each node
	Long     bool // usually takes over ten seconds, so the smallest size omits it
}

// Use is one planned injection of a fault.
type Use struct {
	Fault  string        `json:"fault"`
	Role   Role          `json:"role"`
	Pick   uint64        `json:"pick"` // seeds the fault's other random choices
	After  time.Duration `json:"after"`
	Length time.Duration `json:"length"`
}

// String returns a short description.
func (u Use) String() string {
	s := u.Fault
	if u.Role != All {
		s += " " + string(u.Role)
	}
	if u.Length > 0 {
		s += " " + u.Length.Round(100*time.Millisecond).String()
	}
	return s
}

// Step is one fault, or two overlapping faults. The cluster is healthy before and after each step.
type Step struct {
	Uses []Use         `json:"uses"`
	Rest time.Duration `json:"rest"` // the pause after the faults are healed
}

// Lasts returns the effective duration of the i-th fault, given that all faults of a step are healed together.
func (s Step) Lasts(i int) time.Duration {
	var end time.Duration
	for _, u := range s.Uses {
		end = max(end, u.After+u.Length)
	}
	return end - s.Uses[i].After
}

// Run is the plan for one cluster.
type Run struct {
	Seed  uint64 `json:"seed"`
	Nodes int    `json:"nodes"`
	Disks bool   `json:"disks"`
	Steps []Step `json:"steps"`
}

// Size is a preset for the scale of a series of runs.
type Size struct {
	Name  string
	Runs  int
	Nodes []int // cluster sizes, which the runs cycle through
	Steps int   // per run
	Pairs int   // percentage of steps with two faults
	Long  bool  // includes the kinds that are marked Long
	// Longest caps the duration of faults that have a Min and Max.
	Longest  time.Duration
	Rest     time.Duration // between two steps, at most
	Sessions int
}

// Sizes returns all presets, the smallest first.
func Sizes() []Size {
	return []Size{
		{Name: "smoke", Runs: 1, Nodes: []int{3}, Steps: 8, Longest: 1500 * time.Millisecond, Rest: 500 * time.Millisecond, Sessions: 60},
		{Name: "nightly", Runs: 12, Nodes: []int{3, 3, 5}, Steps: 10, Pairs: 30, Long: true, Longest: 12 * time.Second, Rest: 2 * time.Second, Sessions: 2000},
		{Name: "release", Runs: 60, Nodes: []int{3, 5}, Steps: 20, Pairs: 40, Long: true, Longest: time.Minute, Rest: 3 * time.Second, Sessions: 2000},
	}
}

// SizeOf finds a size by name.
func SizeOf(name string) (Size, bool) {
	all := Sizes()
	i := slices.IndexFunc(all, func(s Size) bool { return s.Name == name })
	if i < 0 {
		return Size{}, false
	}
	return all[i], true
}

// smoke returns the faults of the smallest size, which injects each of them once, briefly.
func smoke() []string {
	return []string{"kill", "isolate", "pause", "power-cut", "one-way", "clock", "delay", "kill-all"}
}

// Make generates a run from the given kinds, using each once before it repeats any. run is the zero-based index in the series, and
// nodes may be 0 for the size's default. If chosen is set, the size does not filter the kinds.
func Make(seed uint64, size Size, kinds []Kind, run, nodes int, chosen bool) (Run, error) {
	if !chosen {
		kinds = sized(size, kinds)
	}
	if len(kinds) == 0 {
		return Run{}, fmt.Errorf("no fault is left that the size %s has", size.Name)
	}
	if nodes == 0 {
		nodes = size.Nodes[run%len(size.Nodes)]
	}
	r := rand.New(rand.NewPCG(seed, 0x6c6162))
	out := Run{Seed: seed, Nodes: nodes}
	order := r.Perm(len(kinds))
	for i := range size.Steps {
		k := kinds[order[i%len(order)]]
		step := Step{Uses: []Use{use(r, k, size, 0)}, Rest: upTo(r, size.Rest)}
		if second, ok := partner(r, k, kinds); ok && r.IntN(100) < size.Pairs {
			first := step.Uses[0]
			step.Uses = append(step.Uses, use(r, second, size, first.Length/4+upTo(r, first.Length/2)))
			out.Disks = out.Disks || second.Disks
		}
		out.Disks = out.Disks || k.Disks
		out.Steps = append(out.Steps, step)
	}
	return out, nil
}

// sized returns those of the kinds that the size includes.
func sized(size Size, kinds []Kind) []Kind {
	var out []Kind
	for _, k := range kinds {
		if size.Name == "smoke" && !slices.Contains(smoke(), k.Name) || k.Long && !size.Long {
			continue
		}
		out = append(out, k)
	}
	return out
}

func use(r *rand.Rand, k Kind, size Size, after time.Duration) Use {
	u := Use{Fault: k.Name, Role: k.Roles[r.IntN(len(k.Roles))], Pick: r.Uint64(), After: after}
	if most := max(min(k.Max, size.Longest), k.Min); most > 0 {
		// Squaring makes short faults more frequent. They are as interesting as long ones.
		f := r.Float64()
		u.Length = (k.Min + time.Duration(f*f*float64(most-k.Min))).Round(10 * time.Millisecond)
	}
	return u
}

// partner picks a random kind of fault that may overlap a fault of kind k. It returns false if there is none.
func partner(r *rand.Rand, k Kind, kinds []Kind) (Kind, bool) {
	var can []Kind
	for _, o := range kinds {
		if !o.Alone && o.Name != k.Name {
			can = append(can, o)
		}
	}
	if k.Alone || k.Max == 0 || len(can) == 0 {
		return Kind{}, false
	}
	return can[r.IntN(len(can))], true
}

func upTo(r *rand.Rand, d time.Duration) time.Duration {
	if d <= 0 {
		return 0
	}
	return time.Duration(r.Int64N(int64(d))).Round(10 * time.Millisecond)
}

// Least returns the minimum number of acknowledged operations for the run to be meaningful: ten per second of planned time, which
// is a fraction of the clients' normal rate.
func (r Run) Least() int {
	var lasts time.Duration
	for _, s := range r.Steps {
		longest := time.Second
		for _, u := range s.Uses {
			longest = max(longest, u.After+u.Length)
		}
		lasts += longest + s.Rest
	}
	return int(10 * lasts.Seconds())
}

// Kinds returns all faults, in the order in which --list prints them.
func Kinds() []Kind {
	return []Kind{
		{Name: "kill", About: "SIGKILL, followed by a restart", Roles: []Role{Leader, Follower}, Min: 50 * ms, Max: 10 * sec},
		{Name: "pause", About: "SIGSTOP, followed by SIGCONT", Roles: []Role{Leader, Follower}, Min: 100 * ms, Max: time.Minute},
		{Name: "isolate", About: "cut off from the other nodes, but not from clients", Roles: []Role{Leader, Follower}, Min: 200 * ms, Max: 20 * sec},
		{Name: "one-way", About: "packets to or from the other nodes are dropped, in one direction only", Roles: []Role{Leader, Follower}, Min: 500 * ms, Max: 20 * sec},
		{Name: "bridge", About: "two nodes do not reach each other; all others reach both", Roles: []Role{Leader, Follower}, Min: 500 * ms, Max: 20 * sec},
		{Name: "black-hole", About: "disconnected from other nodes and from clients", Roles: []Role{Leader, Follower}, Min: 500 * ms, Max: 20 * sec},
		{Name: "loss", About: "a fifth of the packets to and from other nodes are lost", Roles: []Role{Leader, Follower}, Min: 2 * sec, Max: 20 * sec},
		{Name: "resets", About: "connections to the others are reset now and then", Roles: []Role{Leader, Follower}, Min: 2 * sec, Max: 20 * sec},
		{Name: "flapping", About: "cut off and reconnected several times a second", Roles: []Role{Leader, Follower}, Min: 2 * sec, Max: 20 * sec},
		{Name: "delay", About: "a relay delays traffic with other nodes by 20 to 200 ms", Roles: []Role{Leader, Follower}, Min: 2 * sec, Max: 20 * sec},
		{Name: "slow-disk", About: "each sync waits for 30 to 300 ms", Roles: []Role{Leader, Follower}, Min: 2 * sec, Max: 20 * sec},
		{Name: "hanging-disk", About: "the disk hangs", Roles: []Role{Leader, Follower}, Min: 2 * sec, Max: 20 * sec, Disks: true},
		{Name: "failing-fsync", About: "fsync fails; the agent ends and is started again", Roles: []Role{Leader, Follower}, Min: 2 * sec, Max: 10 * sec},
		{Name: "full-disk", About: "the disk is full; the agent keeps exiting until there is space", Roles: []Role{Leader, Follower}, Min: 2 * sec, Max: 10 * sec, Disks: true},
		{Name: "power-cut", About: "what was not synced is lost", Roles: []Role{Leader, Follower}, Min: 50 * ms, Max: 5 * sec, Disks: true},
		{Name: "power-cut-all", About: "the same, all at once", Roles: []Role{All}, Min: 50 * ms, Max: 3 * sec, Alone: true, Disks: true},
		{Name: "kill-all", About: "SIGKILL to all at once", Roles: []Role{All}, Min: 50 * ms, Max: 3 * sec, Alone: true},
		{Name: "quota", About: "CPU is limited to 5 to 20 percent of a core", Roles: []Role{Leader, Follower}, Min: 2 * sec, Max: 20 * sec},
		{Name: "clock", About: "the wall clock is set forward or back, by seconds to hours", Roles: []Role{Leader, Follower}, Min: 2 * sec, Max: 20 * sec},
		{Name: "membership", About: "a node leaves or is removed, and a fresh one joins in its place", Roles: []Role{Leader, Follower}, Alone: true, Long: true},
		{Name: "drain", About: "a node is drained, and activated again", Roles: []Role{Leader, Follower}, Min: sec, Max: 10 * sec},
		{Name: "rolling-restart", About: "each node is restarted gracefully in turn", Roles: []Role{All}, Alone: true, Long: true},
		{Name: "snapshot-transfer", About: "a follower is stopped until it needs a snapshot to catch up", Roles: []Role{Follower}, Alone: true, Long: true},
		{Name: "snapshot-cut", About: "the same, and the follower is cut off while it is sent the snapshot", Roles: []Role{Follower}, Min: 500 * ms, Max: 20 * sec, Alone: true, Long: true},
		{Name: "rolled-back", About: "an earlier copy of the data directory is put in place", Roles: []Role{Leader, Follower}, Alone: true, Long: true},
		{Name: "crash-loop", About: "the current leader is killed repeatedly", Roles: []Role{All}, Min: 2 * sec, Max: 20 * sec, Alone: true},
	}
}

const (
	ms  = time.Millisecond
	sec = time.Second
)

// KindOf finds a kind by name.
func KindOf(name string) (Kind, bool) {
	for _, k := range Kinds() {
		if k.Name == name {
			return k, true
		}
	}
	return Kind{}, false
}
