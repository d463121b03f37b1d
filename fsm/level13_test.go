package fsm

import (
	"path/filepath"
	"testing"
)

// TestLevel13CommandsGiveTheirRecordedResults continues from the end of the log of level 12.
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
	r.compare()
}
