package tasks

import (
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestGroupTextNamesTheNodeAndCountsTheOtherTasks(t *testing.T) {
	n2 := &api.Ref{Name: "n2"}
	for want, group := range map[string]*api.DirectGroup{
		"":                              nil,
		"n2":                            {Node: n2},
		"n2, with 4 other direct tasks": {Node: n2, Others: 4},
		"any eligible node, with 1 other direct task": {Others: 1},
	} {
		if got := groupText(group); got != want {
			t.Errorf("groupText(%+v) = %q, want %q", group, got, want)
		}
	}
}
