package placement

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// parseDuty parses a word such as wiki=failed or #batch=proven, in which # marks a tag.
func parseDuty(word string) (Duty, Ability) {
	name, ability, _ := strings.Cut(word, "=")
	a := Ability(slices.Index([]string{"unable", "failed", "unknown", "able", "stable", "proven"}, ability))
	if tag, ok := strings.CutPrefix(name, "#"); ok {
		return Duty{Tag: tag}, a
	}
	return Duty{Application: name}, a
}

func TestStandbysOfUnequalNodesAreChosenByWhatTheyServe(t *testing.T) {
	for _, c := range []struct {
		nodes string
		limit int
		want  string
	}{
		{"a lost x=unknown, b standby y=proven", 0, "-"},
		{"a sick x=failed, b standby y=proven", 1, "-"},
		{"a sick x=failed, b standby x=proven", 1, "+b for a"},
		{"a lost x=unknown y=unknown, b standby x=proven", 0, "+b"},
		{"a lost x=unknown y=unknown, b standby x=proven", 1, "+b for a"},
		{"a lost x=unknown #t=unknown, b standby x=proven, c standby x=proven #t=proven", 0, "+c for a"},
		{"a standby replaced x=stable #t=stable, b x=proven", 0, "+a"},
		{"a standby replaced x=able #t=able, b x=proven", 0, "-"},
		{"a standby replaced x=stable y=stable, b x=proven", 1, "+a for b, which drains"},
		{"a x=failed y=proven, b standby x=proven y=proven", 0, "+b"},
		{"a x=failed y=proven, b standby x=proven y=proven", 1, "+b for a, which drains"},
		{"a x=failed y=proven, b standby x=stable y=proven", 0, "-"},
		{"a x=failed y=proven, b standby emptied x=proven y=proven", 0, "-"},
		{"a x=failed y=proven, b standby x=proven", 0, "+b"},
		{"a x=failed y=proven, b standby x=proven", 1, "-"},
		{"a x=failed y=proven, b standby x=proven, c y=proven", 2, "+b for c, which drains"},
		{"a sick x=failed #t=proven, b standby x=proven", 0, "+b"},
		{"a sick x=failed #t=proven, b standby x=proven", 1, "+b for a, which drains"},
		{"a standby x=proven, b standby replaced x=proven", 0, "+b"},
		{"a standby x=proven, b standby replaced lost x=unknown", 0, "-"},
		{"a x=proven, b standby y=proven", 0, "-"},
		{"a special lost x=unknown, b standby x=proven, c x=proven", 0, "-"},
		{"a special lost x=unknown, b standby x=proven, c x=proven", 2, "+b for a"},
		{"a special lost x=unknown, b standby x=proven", 0, "+b"},
		{"a special sick x=failed, b standby x=proven", 0, "+b"},
		{"a special lost x=unknown, b standby x=proven, c special standby x=proven", 0, "+c for a"},
	} {
		if got, _ := NextStandbyChange(parseNodes(t, c.nodes), c.limit, false); got.String() != c.want {
			t.Errorf("NextStandbyChange(%s) with the limit %d = %v, want %s", c.nodes, c.limit, got, c.want)
		}
	}
}

func TestTraitsOfNodesDifferOnlyIfARuleCanTellThemApart(t *testing.T) {
	finance, alike, plain := &fsm.Node{ID: "a", Tags: []string{"finance"}}, &fsm.Node{ID: "b", Tags: []string{"finance"}}, &fsm.Node{ID: "c"}
	for condition, want := range map[string][2]bool{
		"user.name == 'ada'": {true, true}, "node.cpu < 0.8": {true, true}, "'finance' in node.tags": {true, false},
		"'finance' in node.tags && node.name != 'n1'": {false, false}, "node['name'] == 'n1'": {false, false},
	} {
		rules := []*fsm.Rule{{Condition: condition}}
		got := [2]bool{TraitsOf(finance, rules) == TraitsOf(alike, rules), TraitsOf(finance, rules) == TraitsOf(plain, rules)}
		if got != want {
			t.Errorf("under %s, a node equals one with its tags, and one without: %v, want %v", condition, got, want)
		}
	}
}

// served returns the duties that an active node does.
func (s *standbyModel) served() map[Duty]bool {
	out := map[Duty]bool{}
	for _, n := range s.nodes {
		for d, ability := range n.Duties {
			if n.active() && ability >= Able {
				out[d] = true
			}
		}
	}
	return out
}

// set makes a node lost, or else healthy except for the given application.
func (n *EngineNode) set(lost bool, broken Duty) {
	n.Lost, n.Ready = lost, false
	for d := range n.Duties {
		switch {
		case lost:
			n.Duties[d] = Unknown
		case d == broken:
			n.Duties[d] = Failed
		default:
			n.Duties[d] = Proven
			n.Ready = n.Ready || d.isApplication()
		}
	}
	n.Stable = n.Ready
}

// Each history is played twice: with the standbys, and with only the nodes that were active at first.
func TestClusterWithStandbysServesNoLessThanWithout(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	duties := []Duty{{Application: "x"}, {Application: "y"}, {Application: "z"}, {Tag: "t"}}
	for seed := range uint64(3000) {
		rng := rand.New(rand.NewPCG(95, seed))
		identical, licensed, autoReturn := seed%4 == 0, seed%3 == 0, seed%5 == 0
		with, without, active := &standbyModel{}, &standbyModel{}, 1+rng.IntN(3)
		for i := range active + 1 + rng.IntN(2) {
			name := fmt.Sprint("n", i)
			n := EngineNode{ID: peer.ID(name), Name: name, State: peer.StateStandby, Duties: map[Duty]Ability{duties[rng.IntN(3)]: Proven}}
			for _, d := range duties {
				if identical || rng.IntN(3) == 0 {
					n.Duties[d] = Proven
				}
			}
			if n.set(false, Duty{}); i < active {
				n.State = peer.StateActive
				without.nodes = append(without.nodes, n) // Both share the map, and thus the node's health.
			}
			with.nodes = append(with.nodes, n)
		}
		if licensed {
			with.limit = active
		}
		var story []string
		fail := func(what string) {
			t.Fatalf("seed %d, %s:\n%s\n%+v", seed, what, strings.Join(story, "\n"), with.nodes)
		}
		for range 12 {
			n, lost, broken := &with.nodes[rng.IntN(len(with.nodes))], rng.IntN(4) == 0, Duty{}
			if rng.IntN(3) == 0 && seed%8 != 0 {
				broken = duties[rng.IntN(3)]
				identical = false // An application that fails beside healthy ones can take another node.
			}
			n.set(lost, broken)
			story = append(story, fmt.Sprintf("%s: lost %t, broken %q", n.Name, lost, broken.Application))
			for changes := 0; ; changes++ {
				c, ok := NextStandbyChange(with.nodes, with.limit, autoReturn)
				if !ok {
					break
				}
				before := with.served()
				story = append(story, "  "+c.String())
				displaces := slices.ContainsFunc(with.nodes, func(n EngineNode) bool { return n.ID == c.Deactivate && n.Ready })
				if displaces && !licensed && !autoReturn {
					fail("a node with a healthy application is taken from its users")
				}
				with.do(c)
				maps.DeleteFunc(before, func(d Duty, _ bool) bool { return !d.isApplication() || with.served()[d] })
				if len(before) > 0 || changes > 3*len(with.nodes) {
					fail("an application has lost its last engine, or the changes never end")
				}
			}
			if (identical || licensed) && with.active() != active {
				fail("the number of active nodes has changed")
			}
			for d := range without.served() {
				warned := licensed && slices.ContainsFunc(Vacancies(with.nodes), func(v Vacancy) bool { return v.Duty == d })
				if !with.served()[d] && !warned {
					fail(d.String() + " is served only without standbys")
				}
			}
		}
	}
}
