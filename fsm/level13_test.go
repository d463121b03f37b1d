package fsm

import (
	"path/filepath"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// TestLevel13CommandsGiveTheirRecordedResults continues from the end of the log of level 12. Level 13 is not released, so -update
// rewrites its files.
//
// For each change of a decision, send the command before toLevel, where the result must be that of level 12, and again
// after it.
func TestLevel13CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-13"))
	r.next = 1 << 48 // Start above the command IDs that level 12 has used.
	r.restore("../level-12/end.snapshot.gz")
	r.now = r.f.View().At()
	r.laterSettings(13)
	r.touches(false)
	r.tasksAndServedData(false)
	r.toLevel(13)
	r.touches(true)
	r.tasksAndServedData(true)
	r.laterSettings(13)
	r.restartOfAgent()
	r.snapshot("end.snapshot.gz")
	if testkit.Updating() {
		r.keep()
	}
	r.compare()
}
