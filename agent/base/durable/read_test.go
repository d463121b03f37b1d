package durable

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestReadFileStopsAtItsLimit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	testkit.OK(t, os.WriteFile(path, []byte("four"), 0o600))
	if b, err := ReadFile(path, 4); err != nil || string(b) != "four" {
		t.Errorf("ReadFile with a limit of 4 = %q, %v; want the whole file", b, err)
	}
	if b, err := ReadFile(path, 3); err == nil || !strings.Contains(err.Error(), "larger than 3 bytes") {
		t.Errorf("ReadFile with a limit of 3 = %q, %v; want an error that names the limit", b, err)
	}
}
