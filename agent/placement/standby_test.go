package placement

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// parseNodes parses a list of nodes. Each is a name followed by keywords for how it differs from a live, active node.
func parseNodes(t *testing.T, text string) []EngineNode {
	t.Helper()
	var out []EngineNode
	for part := range strings.SplitSeq(text, ",") {
		f := strings.Fields(part)
		n := EngineNode{ID: peer.ID(f[0]), Name: f[0], State: peer.StateActive, Ready: true, Stable: true, Duties: map[Duty]Ability{}}
		if !strings.Contains(part, "=") {
			n.Duties[Duty{}] = Proven
		}
		for _, word := range f[1:] {
			if d, ability := parseDuty(word); ability > 0 {
				n.Duties[d] = ability
				continue
			}
			switch word {
			case "standby", "draining":
				n.State = peer.State(word)
			case "license":
				n.Waits, n.Reason = true, fsm.ReasonLicense
			case "replaced":
				n.Waits, n.Reason = true, fsm.ReasonReplaced
			case "emptied":
				n.Reason = fsm.ReasonDrained
			case "lost", "away", "sick":
				n.Ready, n.Stable, n.Lost, n.Restarting = false, false, word == "lost", word == "away"
			case "special":
				n.Traits = word
			case "fresh":
				n.Stable = false
			case "drained":
				n.Drained = true
			case "late":
				n.Priority = 5
			default:
				t.Fatalf("unknown word %q", word)
			}
		}
		out = append(out, n)
	}
	return out
}

func (s StandbyChange) String() string {
	out := "-"
	if s.Activate != "" {
		out = "+" + string(s.Activate)
	}
	if s.Deactivate != "" {
		out += " for " + string(s.Deactivate)
	}
	if s.Drain {
		out += ", which drains"
	}
	return out
}

func TestNodesAreActivatedOrPutOnStandbyAfterFailuresAndLicenseChanges(t *testing.T) {
	const none = "-"
	for _, c := range []struct {
		name, nodes string
		limit       int
		autoReturn  bool
		want        string
	}{
		{"all nodes are healthy", "a, b, c", 0, false, none},
		{"a spare", "a, b, c standby", 0, true, none},
		{"lost without a spare", "a, b lost", 0, false, none},
		{"lost", "a, b lost, c standby", 0, false, "+c for b"},
		{"the central node cannot tell yet", "a, b sick, c standby", 0, false, none},
		{"stopped for a moment", "a, b away, c standby", 0, false, none},
		{"stopped for a moment, and no node serves", "a lost, b away, c standby", 0, false, "+c for a"},
		{"the only one stopped for a moment", "b away, c standby", 0, false, "+c for b"},
		{"the first by name", "a lost, d standby, c standby, b standby sick", 0, false, "+c for a"},
		{"the first by priority", "a lost, b standby late, c standby", 0, false, "+c for a"},
		{"drains", "a, b draining, c standby", 0, false, none},
		{"has drained", "a, b draining drained, c standby", 0, false, "+c for b"},
		{"lost while it drained", "a, b draining lost, c standby", 0, false, "+c for b"},
		{"has drained, and its successor drains", "a standby emptied, b, c draining drained", 0, false, none},
		{"a drained node is not activated", "a standby emptied, b lost, c", 0, false, none},
		{"has come back", "a, b standby replaced, c", 0, false, none},
		{"has come back and takes over", "a, b standby replaced, c lost", 0, false, "+b for c"},
		{"one that the cluster drains takes over", "a lost, b draining license", 1, false, "+b for a"},

		{"within the license", "a, b", 2, true, none},
		{"license of two, lost", "a, b lost, c standby license", 2, false, "+c for b"},
		{"license of two, has drained", "a, b draining drained, c standby license", 2, false, "+c for b"},
		{"license of two, drains", "a, b draining, c standby license", 2, false, none},
		{"has drained, and its slot is in use", "a, b draining drained, c, d standby license", 2, false, none},
		{"license shrunk", "c, a, b", 2, false, "- for c, which drains"},
		{"license shrunk, by priority", "c, a late, b", 2, false, "- for a, which drains"},
		{"license shrunk, one is lost", "a lost, b, c", 2, false, "- for a"},
		{"license shrunk, one drains already", "a, b draining license", 1, false, none},
		{"license grown", "a, c standby license, b standby replaced", 2, false, "+b"},
		{"license grown while one drains for it", "a, b draining license", 2, false, "+b"},
		{"license grown, an operator's spare", "a, b standby", 2, false, none},
		{"license removed", "a, b standby license", 0, false, "+b"},

		{"returns", "a standby replaced, b, c", 2, true, "+a for c, which drains"},
		{"returns, without a license", "a standby replaced, b, c", 0, true, "+a for c, which drains"},
		{"has only just returned", "a standby replaced fresh, b, c", 2, true, none},
		{"one of its engines has only just returned", "a standby replaced x=able y=proven, b x=proven y=proven", 1, true, none},
		{"returns with a lower rank", "a, b, c standby replaced", 2, true, none},
		{"an operator keeps it on standby", "a standby, b, c", 2, true, none},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, ok := NextStandbyChange(parseNodes(t, c.nodes), c.limit, c.autoReturn)
			if got.String() != c.want || ok != (c.want != none) {
				t.Errorf("NextStandbyChange(%s) = %v, %t; want %s", c.nodes, got, ok, c.want)
			}
		})
	}
}

// standbyModel is a cluster to which changes are applied as in package fsm.
type standbyModel struct {
	nodes []EngineNode
	limit int
}

func (s *standbyModel) active() (n int) {
	for i := range s.nodes {
		if s.nodes[i].active() {
			n++
		}
	}
	return n
}

func (s *standbyModel) put(id peer.ID, state peer.State, reason string) {
	for i := range s.nodes {
		if n := &s.nodes[i]; n.ID == id {
			n.State, n.Reason, n.Drained = state, reason, false
			n.Waits = reason == fsm.ReasonLicense || reason == fsm.ReasonReplaced
		}
	}
}

func (s *standbyModel) do(c StandbyChange) {
	was := s.nodes[max(slices.IndexFunc(s.nodes, func(n EngineNode) bool { return n.ID == c.Deactivate }), 0)]
	reason := fsm.ReasonReplaced
	switch {
	case c.Activate == "":
		reason = fsm.ReasonLicense
	case was.drainedByOperator():
		reason = fsm.ReasonDrained
	}
	if c.Drain {
		s.put(c.Deactivate, peer.StateDraining, reason)
	} else {
		s.put(c.Deactivate, peer.StateStandby, reason)
	}
	s.put(c.Activate, peer.StateActive, "")
}

// randomEvent changes a random node, or the license.
func (s *standbyModel) randomEvent(rng *rand.Rand) string {
	n := &s.nodes[rng.IntN(len(s.nodes))]
	switch what := rng.IntN(8); what {
	case 0, 1:
		n.Lost, n.Ready, n.Stable = true, false, false
		return "lose " + n.Name
	case 2, 3:
		n.Lost, n.Ready, n.Stable = false, true, what == 2
		return "return " + n.Name
	case 4:
		s.put(n.ID, peer.StateDraining, "")
		return "drain " + n.Name
	case 5:
		if n.State == peer.StateDraining && n.Waits {
			n.State = peer.StateStandby
		}
		n.Drained = n.drainedByOperator()
		return "last session of " + n.Name
	case 6:
		s.put(n.ID, peer.StateStandby, "")
		return "standby " + n.Name
	}
	s.limit = rng.IntN(len(s.nodes) + 1)
	return fmt.Sprint("license of ", s.limit)
}

// After any event, the changes must come to an end, and none may exceed the license's limit. A live node must stay active unless the
// license or autoReturn requires otherwise. No license slot may stay free while a waiting node is ready.
func TestStandbyChangesSettleWithinLicenseAfterRandomEvents(t *testing.T) {
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(5, seed))
		s, autoReturn := &standbyModel{}, seed%2 == 0
		for i := range 1 + rng.IntN(6) {
			name := fmt.Sprint("n", i)
			s.nodes = append(s.nodes, EngineNode{
				ID: peer.ID(name), Name: name, Priority: rng.IntN(2), State: peer.StateActive, Ready: true, Stable: true,
				Duties: map[Duty]Ability{{}: Proven},
			})
		}
		var story []string
		fail := func(what string) { t.Fatalf("seed %d, %s:\n%s\n%+v", seed, what, strings.Join(story, "\n"), s.nodes) }
		for range 12 {
			story = append(story, s.randomEvent(rng))
			for n := 0; ; n++ {
				before := s.active()
				c, ok := NextStandbyChange(s.nodes, s.limit, autoReturn)
				if !ok {
					break
				}
				story = append(story, "  "+c.String())
				s.do(c)
				above := s.limit > 0 && before > s.limit
				switch after := s.active(); {
				case n > 3*len(s.nodes):
					fail("the changes never end, want them to settle")
				case above && after >= before, !above && s.limit > 0 && after > s.limit:
					fail("too many nodes are active, want each change to approach or keep the license's limit")
				case c.Drain && !above && !autoReturn:
					fail("a live node is drained without need, want it to stay active")
				}
			}
			if s.wasted() {
				fail("a license slot stays free, want the waiting node activated")
			}
		}
	}
}

// wasted reports whether a license slot is free although a waiting node could use it.
func (s *standbyModel) wasted() bool {
	held, waits, lost := 0, false, false
	for _, n := range s.nodes {
		lost = lost || n.active() && n.Lost
		waits = waits || n.Waits && n.Ready
		if n.active() || n.drainedByOperator() {
			held++
		}
	}
	return waits && (lost || s.limit > 0 && held < s.limit)
}
