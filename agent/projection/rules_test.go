package projection

import (
	"slices"
	"testing"

	"github.com/ushercluster/usher/fsm"
)

func TestRuleIsLeftEmptyOnlyIfItLosesItsLastNode(t *testing.T) {
	needing := func(tag string) fsm.Command {
		return &fsm.PutRule{Rule: fsm.Rule{Name: tag, Resource: "*", Action: fsm.RuleOpen, Condition: "'" + tag + "' in node.tags"}}
	}
	tagged := func(tags ...string) []*fsm.Node { return []*fsm.Node{{ID: "n1", Engines: []string{"e"}, Tags: tags}} }
	v := viewWith(t, needing("kept"), needing("lost"), needing("never"))
	w := newFakeAgent(t, 1)

	got := w.start(w.View()).RulesLeftEmpty(v, tagged("kept", "lost"), tagged("kept"))
	if want := []string{"lost"}; !slices.Equal(got, want) {
		t.Errorf("RulesLeftEmpty = %v, want %v", got, want)
	}
}
