package library

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func withPublishedFolders(t *testing.T, test func(t *testing.T, a, b *machine)) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		a, b := c.machine(1), c.machine(2)
		a.start(c)
		b.start(c)
		c.awaitReplicas(2)
		b.change("set/old.csv", "old")
		sleepAndSettle(3 * time.Second)
		test(t, a, b)
	})
}

func (m *machine) sweepNow() {
	r, err := m.replicaOf(m.c.library().ID())
	testkit.OK(m.c.t, err)
	r.sweepSoon()
	sleepAndSettle(3 * retryEvery)
}

func TestPuttingBackDeletedPartsSetsAsideTheirReplacements(t *testing.T) {
	withPublishedFolders(t, func(t *testing.T, a, _ *machine) {
		a.unlink("set/old.csv")
		a.write("set/new.csv", "new")
		a.write("set/engine.cache", "its own")
		a.sweepNow()
		a.wantFiles("set/old.csv", "old", "set/new.csv", "", "set/engine.cache", "its own")
		if !a.preserves("set/new.csv", "new") {
			t.Errorf("the files set aside are %q, want set/new.csv", a.aside())
		}
	})
}

func TestLocalPartOfADataSetCausesAWarningUntilItIsGone(t *testing.T) {
	withPublishedFolders(t, func(t *testing.T, a, _ *machine) {
		a.write("set/2030/new.csv", "new")
		a.write("set/engine.cache", "its own")
		a.sweepNow()
		a.wantFile("set/2030/new.csv", "new")
		a.wantReport(`"set/2030/new.csv" is not published`)
		a.unlink("set/2030/new.csv")
		sleepAndSettle(2 * retryEvery)
		a.wantReport("")
	})
}

func TestLocalFileThatATaskDeclaresCausesAWarning(t *testing.T) {
	withPublishedFolders(t, func(t *testing.T, a, _ *machine) {
		a.write("loaded/part.parquet", "earlier")
		a.sweepNow()
		a.wantReport("")
		task := fsm.Task{Name: "load", Action: fsm.ActionExec, Program: "p", Every: time.Hour, Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour}
		_, err := a.c.Apply(t.Context(), fsm.Proposal{Command: &fsm.PutWritingTask{Task: task, Writes: []string{"documents/loaded"}}})
		testkit.OK(t, err)
		a.sweepNow()
		a.wantReport(`"loaded/part.parquet" is not published`)
	})
}
