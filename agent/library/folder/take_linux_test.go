package folder

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/content"
)

// wouldWait reports whether opening a file for writing has to wait for a lease.
func (b *testFolder) wouldWait(path string) bool {
	file, err := os.OpenFile(filepath.Join(b.dir, path), os.O_RDWR|syscall.O_NONBLOCK, 0)
	if err == nil {
		file.Close()
	}
	return errors.Is(err, syscall.EWOULDBLOCK)
}

func TestCopyingBusyFileDelaysWritersForALimitedTime(t *testing.T) {
	for _, c := range []struct {
		takes time.Duration
		waits bool
	}{{maxLease - time.Second, true}, {maxLease + time.Second, false}} {
		synctest.Test(t, func(t *testing.T) {
			b := open(t, t.TempDir())
			b.writeDirectly("a.db", "one")
			writer, err := os.OpenFile(filepath.Join(b.dir, "a.db"), os.O_RDWR, 0)
			testkit.OK(t, err)
			time.AfterFunc(100*time.Millisecond, func() { writer.Close() })
			b.share("a.db") // This takes steps too, which are not part of the copy.
			var during, after bool
			b.cfg.step = func() {
				time.Sleep(c.takes)
				during, b.cfg.step = b.wouldWait("a.db"), func() {}
			}
			file, err := b.TakeBusy(t.Context(), "a.db", func(content.ID) { after = b.wouldWait("a.db") })
			if err != nil || during != c.waits || file.Closed != c.waits || after {
				t.Errorf("a copy of %v: %v; a writer waits at its end: %t, closed: %t, want %t; it waits for the sync: %t",
					c.takes, err, during, file.Closed, c.waits, after)
			}
		})
	}
}

// A program opens a database for writing after PutShared has found it closed. The new version must wait, because the program would
// otherwise write its journal next to a database that it does not belong to.
func TestDatabaseOpenedDuringPutIsNotReplaced(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a.db", "one")
	next := b.files([]string{"a.db", "two"})
	b.cfg.step = func() {
		writer, err := os.OpenFile(filepath.Join(b.dir, "a.db"), os.O_RDWR, 0)
		testkit.OK(t, err)
		t.Cleanup(func() { writer.Close() })
		b.cfg.step = func() {}
	}
	left, err := b.PutShared(next, 1)
	if got, _ := b.root.ReadFile("a.db"); err != nil || len(left) != 1 || !left[0].Waits || string(got) != "one" {
		t.Errorf("PutShared: left %+v, %v, and the file is %q; want it to wait and stay \"one\"", left, err, got)
	}
}

func TestTakenFileGetsTheGroupAccessOfReceivedFiles(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("received.csv", "one")
	b.writeDirectly("staged/a.csv", "two")
	modeOf := func(path string) os.FileMode {
		info, err := os.Stat(filepath.Join(b.dir, path))
		testkit.OK(t, err)
		return info.Mode() & (os.ModeSetgid | 0o070)
	}
	group := modeOf("received.csv")
	if group == 0 {
		t.Skip("by hand: the umask excludes the group")
	}
	testkit.OK(t, os.Chmod(filepath.Join(b.dir, "staged/a.csv"), 0o600))
	testkit.OK(t, os.Chmod(filepath.Join(b.dir, "staged"), os.ModeSetgid|0o700))
	_, err := b.Take(t.Context(), "staged/a.csv", func(content.ID) {})
	testkit.OK(t, err)
	if file, dir := modeOf("staged/a.csv"), modeOf("staged"); file != group || dir != os.ModeSetgid|group|0o010 {
		t.Errorf("the group's modes are %s and, for the directory, %s; want %s, and for the directory also search and setgid", file, dir, group)
	}
}
