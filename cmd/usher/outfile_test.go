package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
)

// Special files such as /dev/null are not replaced. The test uses a socket.
func TestOnlyOrdinaryFilesAreReplaced(t *testing.T) {
	synctest.Test(t, testOnlyOrdinaryFilesAreReplaced)
}

func testOnlyOrdinaryFilesAreReplaced(t *testing.T) {
	f, api := agentFixture(t)
	b, _ := saved(t)
	api.on("GET /v1/snapshot", b)
	path := filepath.Join(t.TempDir(), "s")
	socketAt(t, path, nil)
	for _, line := range [][]string{
		{"snapshot", "save", "--force", path},
		{"debug", "--force", "--seconds", "1", "--output-file", path},
	} {
		code, _, err := f.do(line...)
		if code != exitFailed || !strings.Contains(err, "is not a regular file") {
			t.Errorf("%s: exit %d: %s", line[0], code, err)
		}
		if info, err := os.Lstat(path); err != nil || info.Mode()&fs.ModeSocket == 0 {
			t.Errorf("%s: it is gone: %v, %v", line[0], info, err)
		}
	}
}

func TestFullDiskErrorNamesTheFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	err := writeAtomically(path, func(f *os.File) error {
		return fmt.Errorf("write bundle: %w", &fs.PathError{Op: "write", Path: f.Name(), Err: syscall.ENOSPC})
	})
	if want := "write " + path + ": " + syscall.ENOSPC.Error(); err == nil || err.Error() != want || !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("%v, want %s", err, want)
	}
	if left, _ := os.ReadDir(filepath.Dir(path)); len(left) > 0 {
		t.Errorf("it left %v", left)
	}
}
