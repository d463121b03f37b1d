package library

import (
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

// paths returns the paths of the library's files.
func (c *cluster) paths() (all []string) {
	for row := range c.View().FilesSince(c.library().ID(), 0) {
		if _, there := row.Present(); there {
			all = append(all, row.Path)
		}
	}
	return slices.Sorted(slices.Values(all))
}

func (c *cluster) wantPaths(want ...string) {
	c.t.Helper()
	if got := c.paths(); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		c.t.Errorf("the library has %q, want %q", got, want)
	}
}

func TestWritableLibraryReplicatesNamesThatWindowsForbids(t *testing.T) {
	names := []string{"10:30.csv", "Q3: final/a", "done/10:30/a", "Inc./con", "Ma\u0308rz", "\xff", "%esc%~10%3A30.csv", "%esc%10%3A30.csv"}
	withSharedFolders(t, []string{"kept", "kept"}, func(t *testing.T, a, b *machine) {
		for _, writer := range []*machine{a, b} {
			for _, name := range names {
				writer.write(name, name+writer.dir)
			}
			sleepAndSettle(time.Minute)
			a.equals(b)
			a.wantReport("")
			b.wantReport("")
		}
		if got := a.c.paths(); len(got) != 1+len(names) {
			t.Errorf("the library has %q, want each file once", got)
		}

		for _, name := range names {
			a.unlink(name)
		}
		sleepAndSettle(time.Minute)
		a.equals(b)
	})
}

func TestEscapingLeavesIgnoredNamesAndChangesOfCaseAlone(t *testing.T) {
	withSharedFolders(t, []string{"d/report", "text"}, func(_ *testing.T, a, _ *machine) {
		a.c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Ignore: []string{"*:Zone.Identifier"}})
		a.write("a:Zone.Identifier", "local")
		a.write("d/a:Zone.Identifier", "local")
		a.move("d/report", "d/Report")
		sleepAndSettle(time.Minute)
		a.c.wantPaths("d/Report")
		a.wantReport("")
	})
}

func TestNamesThatLookEscapedStayApartFromEscapedOnes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newClusterAt(t, 2, fsm.FeatureLevel)
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		a, b := c.machine(1), c.machine(2)
		a.start(c)
		b.start(c)
		c.awaitReplicas(2)

		files := []string{"%esc%10%3A30", "top", "%esc%a%3A/b", "below", "d/%esc%10%3A30", "nested", "%esc%~plain", "plain"}
		for pair := range slices.Chunk(files, 2) {
			a.write(pair[0], pair[1])
		}
		a.write("10:30", "waits")
		a.write("d/10:30/a", "waits too")
		sleepAndSettle(time.Minute)
		stored := []string{"%esc%10%3A30", "%esc%a%3A/b", "d/%esc%%25esc%2510%253%4130", "%esc%~plain"}
		c.wantPaths(append(stored, "%esc%~10%3A30", "d/%esc%10%3A30/a")...)
		for _, m := range []*machine{a, b} {
			m.wantFiles(append(files, "10:30", "waits", "d/10:30/a", "waits too")...)
			m.wantReport("")
		}

		// The escaped files are no strangers in a library that is no longer writable.
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModePublish, Copies: 2, Least: 1})
		sleepAndSettle(time.Minute)
		run := a.beginProgram("documents/10:30")
		a.write("10:30", "changed")
		_, err := a.endProgram(run, true, false)
		testkit.OK(t, err)
		sleepAndSettle(time.Minute)
		b.wantFiles("10:30", "changed")
	})
}
