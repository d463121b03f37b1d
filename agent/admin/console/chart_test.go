package console

import (
	"slices"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestMiniNeedsValues(t *testing.T) {
	for name, c := range map[string]struct {
		known, sessions int
		drawn           bool
	}{
		"new node":         {0, 0, false},
		"ten minutes":      {1, 8, false},
		"one too few":      {minSparklineValues - 1, 8, false},
		"enough":           {minSparklineValues, 8, true},
		"a day of nothing": {144, 0, false},
		"a day":            {144, 8, true},
	} {
		t.Run(name, func(t *testing.T) {
			values := slices.Concat(slices.Repeat([]int{api.Unknown}, 144-c.known), slices.Repeat([]int{c.sessions}, c.known))
			if got := sparkline(values) != ""; got != c.drawn {
				t.Errorf("drawn: %t, want %t", got, c.drawn)
			}
		})
	}
}
