package disk

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestSnapshotThatFillsDiskFreesItsSpace(t *testing.T) {
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=4m"); err != nil {
		t.Skipf("mounting a small file system needs root: %v", err)
	}
	defer func() { testkit.OK(t, unix.Unmount(dir, unix.MNT_DETACH)) }()
	s := reopened(t, dir)
	defer s.Close()
	write := func(index uint64, size int) (raft.SnapshotSink, error) {
		sink, err := s.Snapshots.Create(1, index, 1, raft.Configuration{}, 1, nil)
		testkit.OK(t, err)
		_, err = sink.Write(make([]byte, size))
		return sink, err
	}

	large, err := write(1, 8<<20)
	if err = errors.Join(err, large.Cancel()); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("an 8 MiB snapshot on a 4 MiB disk = %v, want ENOSPC", err)
	}
	small, err := write(2, 2<<20)
	testkit.OK(t, errors.Join(err, small.Close()))
	testkit.OK(t, s.Logs.StoreLogs(entries(3, 1, 1)))
	// Keep the snapshot reachable, so that a finalizer cannot be what frees its space.
	runtime.KeepAlive(large)

	left, err := os.ReadDir(filepath.Join(dir, snapshotsDir))
	if err != nil || len(left) != 1 || left[0].Name() != small.ID() {
		t.Errorf("the snapshots are %v (%v), want only %s", left, err, small.ID())
	}
}
