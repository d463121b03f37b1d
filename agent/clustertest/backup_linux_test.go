package clustertest

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/archive"
)

// TestLoweringSnapshotRetentionFreesAFullDisk checks that old backups are pruned even if no new snapshot fits.
func TestLoweringSnapshotRetentionFreesAFullDisk(t *testing.T) {
	t.Parallel()
	for name, pattern := range map[string]string{"snapshots": "*.usher-snapshot", "libraries": "libraries/documents/*/manifest.json"} {
		t.Run(name, func(t *testing.T) {
			dir := oneMiBDisk(t)
			synctest.Test(t, func(t *testing.T) {
				c := New(t, 1, func(n *Node) { n.Config.SnapshotDir = dir })
				n := c.Node(1)
				id := n.ID().Short()
				for year, size := range map[string]int{"1998": 1 << 20, "1999": 0} {
					path := filepath.Join(dir, strings.Replace(pattern, "*", id+"-"+year+"0101T000000Z", 1))
					testkit.OK(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, make([]byte, size), 0o600)))
				}
				c.withLibrary("documents")
				set(t, n, "snapshot.interval", "1m")
				expectNew := func(want int) {
					t.Helper()
					time.Sleep(200 * time.Second) // let several backups become due; their names have the fake clock's year, 2000
					if got, err := filepath.Glob(filepath.Join(dir, id+"-2000*")); err != nil || len(got) != want {
						t.Fatalf("the new snapshots are %q (%v), want %d", got, err, want)
					}
				}
				expectNew(0)
				set(t, n, "snapshot.keep", "1")
				expectNew(1)
			})
		})
	}
}

// TestUnfinishedBackupIsRemovedFromAFullDisk checks that snapshots resume after a crash has left a library backup that fills the disk.
func TestUnfinishedBackupIsRemovedFromAFullDisk(t *testing.T) {
	t.Parallel()
	dir := oneMiBDisk(t)
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.SnapshotDir = dir })
		n := c.Node(1)
		part := filepath.Join(dir, "libraries", "documents", n.ID().Short()+"-19990101T000000Z.part")
		testkit.OK(t, errors.Join(os.MkdirAll(part, 0o700), os.WriteFile(filepath.Join(part, "large"), make([]byte, 1<<20), 0o600)))
		c.withLibrary("documents")
		set(t, n, "snapshot.interval", "1m")
		time.Sleep(200 * time.Second) // let several backups become due
		if got, err := filepath.Glob(filepath.Join(dir, "*.usher-snapshot")); err != nil || len(got) == 0 {
			t.Errorf("no snapshot was saved (%v), want at least one", err)
		}
	})
}

func TestNoBackupIsSavedWhileItsDiskIsUnmounted(t *testing.T) {
	t.Parallel()
	disk := oneMiBDisk(t)
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.SnapshotDir = filepath.Join(disk, "usher") })
		n := c.Node(1)
		set(t, n, "snapshot.interval", "1m")
		expect := func(when string, saves bool) {
			t.Helper()
			time.Sleep(90 * time.Second) // let the next backup become due
			files, _ := filepath.Glob(filepath.Join(disk, "usher", "*"))
			st, err := n.API().Status(t.Context())
			if err != nil || len(files) > 0 != saves || strings.Contains(strings.Join(st.Warnings, "\n"), disk+" is not mounted") == saves {
				t.Errorf("%s: files %q, warnings %q (%v); want files: %v, and otherwise a warning", when, files, st.Warnings, err, saves)
			}
		}
		expect("mounted", true)
		n.Crash()
		testkit.OK(t, unix.Unmount(disk, unix.MNT_DETACH))
		n.Start()
		n.WaitReady()
		expect("after a start without the disk", false)
		testkit.OK(t, unix.Mount("tmpfs", disk, "tmpfs", 0, "size=1m"))
		expect("with another disk", true)
	})
}

// oneMiBDisk mounts a small file system and returns its directory. It skips the test if that is not permitted.
func oneMiBDisk(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Skipf("mounting a small file system needs root: %v", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }) // If this fails, so does the removal of dir.
	return dir
}

func TestBackupNamesFilesWithUnpublishedChangesOnAnotherNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, func(n *Node) { n.Config.SnapshotDir = t.TempDir() })
		n := c.Node(1)
		c.succeeds(n.API().PutLibrary(t.Context(), "data", api.LibrarySpec{Mode: "folder"}))
		time.Sleep(10 * time.Second)
		dir := filepath.Join(c.Node(2).Config.Library.Dir, "data")
		for _, name := range []string{"closed.csv", "rows.duckdb", "rows.duckdb.wal"} {
			testkit.OK(t, os.WriteFile(filepath.Join(dir, name), []byte("checksumDUCK and some rows"), 0o600))
		}
		open, err := os.OpenFile(filepath.Join(dir, "rows.duckdb"), os.O_RDWR, 0)
		testkit.OK(t, err)
		defer open.Close()
		time.Sleep(30 * time.Second)
		paths, err := n.API().UnpublishedFiles(t.Context(), "data")
		if err != nil || !slices.Equal(paths.Items, []string{"rows.duckdb"}) || len(paths.Missing) > 0 {
			t.Errorf("UnpublishedFiles = %+v, %v; want only the database", paths, err)
		}
		set(t, n, "snapshot.interval", "1m")
		time.Sleep(130 * time.Second)
		saved, _ := filepath.Glob(filepath.Join(n.Config.SnapshotDir, "libraries/data/*Z"))
		backup, err := archive.Open(saved[len(saved)-1])
		if testkit.OK(t, err); !slices.Equal(backup.Unpublished, []string{"rows.duckdb"}) {
			t.Errorf("the manifest lists %q as unpublished, want the database", backup.Unpublished)
		}
	})
}
