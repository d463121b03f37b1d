package migrate

import (
	"os"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/clustertest"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/qliksense"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/tasklist"
)

func planChain(t *testing.T, existing []api.Task) ([]tasklist.Change, []tasklist.Left) {
	t.Helper()
	var export qliksense.Export
	file, err := os.ReadFile("testdata/chain.json")
	if err == nil {
		err = export.Add(file)
	}
	testkit.OK(t, err)
	return tasklist.Convert(export.Tasks(commandtest.Now()), tasklist.Cluster{Tasks: existing, Engine: "sense", Now: commandtest.Now()})
}

// The cluster tests of the qliksense driver run the tasks in testdata/chain.yaml.
func TestQlikSenseTaskChainConvertsToTheExpectedTaskFile(t *testing.T) {
	file := taskspec.File{Tasks: map[string]api.TaskSpec{}}
	changes, _ := planChain(t, nil)
	for _, ch := range changes {
		file.Tasks[ch.Name] = ch.TaskSpec
	}
	text, err := file.YAML()
	testkit.OK(t, err)
	commandtest.Golden(t, "chain.yaml", string(text))
}

func TestInterruptedImportStillCreatesTasksPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := clustertest.New(t, 1).Node(1).API()
		stored := func() []api.Task {
			list, err := client.Tasks(t.Context())
			testkit.OK(t, err)
			return list.Items
		}
		want, _ := planChain(t, nil)
		interrupted := want[0]
		interrupted.Triggers = []string{tasklist.NoTrigger}
		_, err := client.PutTask(t.Context(), interrupted.Name, interrupted.TaskSpec)
		testkit.OK(t, err)
		changes, _ := planChain(t, stored())
		for _, ch := range changes {
			testkit.OK(t, createPaused(t.Context(), client, ch))
		}
		for _, ch := range want {
			if got, err := client.Task(t.Context(), ch.Name); err != nil || !got.Paused || !slices.Equal(got.Triggers, ch.Triggers) {
				t.Errorf("Task() = %+v, %v; want a paused task with the triggers %q", got, err, ch.Triggers)
			}
		}
		if again, left := planChain(t, stored()); len(again) != 0 || len(left) != 3 || len(stored()) != 3 {
			t.Errorf("a second import plans %+v and lists %+v, want only the three triggers to disable", again, left)
		}
	})
}
