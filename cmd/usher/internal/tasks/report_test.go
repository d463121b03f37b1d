package tasks

import (
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestNoneDueTextExplainsWhyNothingIsDue(t *testing.T) {
	paused, all := api.Task{Paused: true}, api.Task{Reason: "month end"}
	for want, tasks := range map[string][]api.Task{
		": there are no tasks": nil, ": paused": {paused, paused}, ": paused, month end": {all, all}, "": {paused, {}},
	} {
		if got := noneDueText(tasks); got != want {
			t.Errorf("noneDueText() = %q, want %q", got, want)
		}
	}
}
