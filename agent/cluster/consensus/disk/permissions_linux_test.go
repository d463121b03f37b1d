package disk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"github.com/rs/zerolog"
	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestPermissionErrorIsNotReportedAsDamage(t *testing.T) {
	obeyModes(t)
	for _, name := range []string{"stable.db", filepath.Join("wal", metadb.FileName)} {
		dir := written(t)
		testkit.OK(t, os.Chmod(filepath.Join(dir, name), 0))
		_, err := Open(dir, zerolog.Nop())
		var d *DamageError
		if !errors.Is(err, fs.ErrPermission) || errors.As(err, &d) || !strings.Contains(err.Error(), name) {
			t.Errorf("Open with unreadable %s = %v, want ErrPermission that names the file, and no DamageError", name, err)
		}
	}
}

// obeyModes drops root's capability to ignore file permissions. Capabilities are per thread, and this thread ends with the test.
func obeyModes(t *testing.T) {
	t.Helper()
	runtime.LockOSThread()
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var caps [2]unix.CapUserData
	testkit.OK(t, unix.Capget(&head, &caps[0]))
	caps[0].Effective &^= 1<<unix.CAP_DAC_OVERRIDE | 1<<unix.CAP_DAC_READ_SEARCH
	testkit.OK(t, unix.Capset(&head, &caps[0]))
}

// An unreadable directory cannot be opened and therefore cannot be synced, which simulates Windows.
func TestLogWorksWithoutDirectorySync(t *testing.T) {
	obeyModes(t)
	t.Cleanup(durable.LikeWindows())
	fresh := filepath.Join(t.TempDir(), "fresh")
	testkit.OK(t, os.Mkdir(fresh, 0o300))
	testkit.OK(t, makeMeta(fresh))
	testkit.OK(t, os.Chmod(fresh, 0o700))

	dir := filepath.Join(t.TempDir(), "raft")
	s := reopened(t, dir)
	files := filepath.Join(dir, walDirName)
	testkit.OK(t, os.Chmod(files, 0o300))
	defer os.Chmod(files, 0o700)
	for i := uint64(1); i <= lastEntry; i += perBatch {
		testkit.OK(t, s.Logs.StoreLogs(entries(i, perBatch, 1)))
	}
	first := filepath.Join(files, segment.FileName(types.SegmentInfo{BaseIndex: 1, ID: 0}))
	_, err := os.Stat(first)
	testkit.OK(t, err)
	testkit.OK(t, s.Logs.DeleteRange(1, lastEntry/2))
	if first, err := s.Logs.FirstIndex(); err != nil || first != lastEntry/2+1 {
		t.Errorf("FirstIndex() = %d, %v, want the entry after the deleted ones", first, err)
	}
	testkit.OK(t, s.Close())
	if _, err := os.Stat(first); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat of the first segment = %v, want ErrNotExist", err)
	}
}
