package logs

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestOpenLogViewerOnlyDelaysRotation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "usher.log")
	writeDigits(t, path, "012")
	viewer, err := os.Open(path)
	testkit.OK(t, err)
	during := writeDigits(t, path, "3456789abc")
	_ = viewer.Close()
	if after := writeDigits(t, path, "d"); during != "23456789abc 01" || after != "d 23456789abc 01" {
		t.Errorf("the files contain %q with a viewer and %q afterward, want \"23456789abc 01\" and \"d 23456789abc 01\"", during, after)
	}
}
