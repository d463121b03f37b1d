package library

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

func TestComparingFolderScansFindsAddedChangedAndRemovedFiles(t *testing.T) {
	before := map[string]folder.Stat{"same": {Size: 1}, "size": {Size: 1}, "time": {Size: 1}, "mode": {Size: 1}, "gone": {Size: 1}}
	now := map[string]folder.Stat{
		"same": {Size: 1}, "size": {Size: 2}, "time": {Size: 1, Changed: 1}, "mode": {Size: 1, Executable: true}, "new": {},
	}
	if d := cmp.Diff([]string{"gone", "mode", "new", "size", "time"}, differences(before, now)); d != "" {
		t.Errorf("differences (-want +got):\n%s", d)
	}
}

func TestUndeclaredWriteIsPermanentErrorUnlessRunsOverlap(t *testing.T) {
	e := &StrayError{Paths: []string{"docs/a", "docs/b"}}
	const want = "the run changed files that are not listed in its task's writes: docs/a, docs/b; add the files to the task's writes"
	if e.Error() != want || !e.Permanent() {
		t.Errorf("Error = %q and Permanent = %t, want %q and true", e, e.Permanent(), want)
	}
	e = &StrayError{Paths: make([]string, 12), Beside: []string{"load"}}
	if e.Permanent() {
		t.Error("Permanent = true with a concurrent run, want false")
	}
}

// The agent restarts during a task run. The file that the run overwrote must be restored, and the file that it created must be set aside.
// An older file from another program must stay.
func TestRestartRevertsOnlyTheUnfinishedRunsFiles(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		_, err := m.publish("qvd/ours", "one")
		testkit.OK(t, err)
		write := func(path, text string) {
			t.Helper()
			testkit.OK(t, os.WriteFile(filepath.Join(m.dir, path), []byte(text), 0o600))
		}
		write("qvd/old", "theirs")
		testkit.OK(t, os.Chtimes(filepath.Join(m.dir, "qvd/old"), time.Unix(1, 0), time.Unix(1, 0)))
		_, err = m.beginRun(RunConfig{Writes: []string{"documents/qvd/*"}})
		testkit.OK(t, err)
		write("qvd/new", "half")
		write("qvd/ours", "half, too")
		m.stop()
		m.start(c)
		c.eventually(5*time.Minute, "restoration of the overwritten version", func() bool { return m.file("qvd/ours") == "one" })
		if got := m.file("qvd/old"); got != "theirs" {
			t.Errorf("another program's older file holds %q, want \"theirs\"", got)
		}
		s, err := m.Status(c.library().ID())
		if err != nil || len(s.Aside) != 1 || s.Aside[0].Path != "qvd/new" || m.file("qvd/new") != "" {
			t.Errorf("Status lists %+v as set aside, %v; want only qvd/new, and that gone from the folder", s.Aside, err)
		}
	})
}

func TestPublishRejectsWrongSizeAndFillsInMissingSize(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		m, other := c.machine(1), c.machine(2)
		m.start(c)
		other.start(c)
		c.awaitReplicas(2)
		id, _, err := m.Upload(c.library().ID(), strings.NewReader("one"), -1)
		testkit.OK(t, err)
		if _, err := m.publishChanges([]fsm.FileChange{{Path: "a", Content: id, Size: 4}}); !fsm.IsCode(err, fsm.CodeInvalid) {
			t.Errorf("Publish with a wrong size = %v, want CodeInvalid", err)
		}
		out, err := m.publishChanges([]fsm.FileChange{{Path: "a", Content: id}})
		if err != nil || len(out.Nodes) != 2 || out.Bytes != 3 {
			t.Errorf("Publish without a size = %+v, %v; want 3 bytes on two nodes", out, err)
		}
		c.eventually(time.Minute, "the file on both", func() bool { return other.file("a") == "one" })
	})
}
