package folder

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// TestPutRejectsPathOnAnotherFileSystem mounts a file system in a mount namespace that only this test's thread has.
func TestPutRejectsPathOnAnotherFileSystem(t *testing.T) {
	dir := t.TempDir()
	runtime.LockOSThread() // The thread ends with the test.
	err := unix.Unshare(unix.CLONE_NEWNS)
	if err == nil {
		err = unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
	}
	if err != nil {
		t.Skipf("cannot create a mount namespace: %v", err)
	}
	b, mounted := open(t, dir), filepath.Join(dir, "mounted")
	testkit.OK(t, errors.Join(os.Mkdir(mounted, 0o700), unix.Mount("tmpfs", mounted, "tmpfs", 0, "")))
	defer unix.Unmount(mounted, unix.MNT_DETACH) //nolint:errcheck // removing the directory reports it
	left, err := b.Put(b.files([]string{"mounted/a", "one", "b", "two"}))
	const want = "mounted/a: it is not on the same file system"
	if len(left) != 1 || left[0].Path != "mounted/a" || err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("Put = %v, %v; want only mounted/a left, and the error %q", left, err, want)
	}
}
