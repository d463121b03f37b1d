package library

import (
	"context"
	"slices"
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

func TestRunPublishesDeclaredFilesThatWereAlreadyThere(t *testing.T) {
	withPublishedFolders(t, func(t *testing.T, a, b *machine) {
		a.write("set/earlier.csv", "earlier")
		a.write("undeclared.csv", "other")
		for _, refused := range []bool{true, false} {
			sleepAndSettle(time.Second)
			a.tick()
			run, err := a.beginRun(RunConfig{Writes: []string{"documents/set/*"}})
			testkit.OK(t, err)
			err = run.Publish(t.Context(), func(ctx context.Context, all []fsm.RunFiles) (fsm.Result, error) {
				if refused {
					return fsm.Result{}, context.Canceled
				}
				return a.c.Apply(ctx, fsm.Proposal{Command: &fsm.PublishFiles{Library: "documents", Publication: all[0].Publication}})
			})
			if run.Close(false); (err != nil) != refused {
				t.Fatalf("Publish = %v, want an error: %t", err, refused)
			}
			a.wantFile("set/earlier.csv", "earlier")
		}
		sleepAndSettle(3 * time.Second)
		b.wantFiles("set/earlier.csv", "earlier", "set/old.csv", "old", "undeclared.csv", "")
		if aside := slices.Concat(a.aside(), b.aside()); len(aside) > 0 {
			t.Errorf("the files set aside are %q, want none", aside)
		}
	})
}
