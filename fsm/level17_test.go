package fsm

import (
	"path/filepath"
	"testing"
)

// TestLevel17CommandsGiveTheirRecordedResults continues from the end of the log of level 16. Level 17 is not released, so -update
// rewrites its files.
//
// For each change of a decision, send the command before toLevel, where the result must be that of level 16, and again after it.
func TestLevel17CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-17"))
	r.next = 1 << 58 // Start above the command IDs that level 16 has used.
	r.restore("../level-16/end.snapshot.gz")
	r.now = r.f.View().At()
	r.laterSettings(17)
	r.order("before", false)
	r.anyHost(false)
	r.holders("before", false)
	checkAttempts := r.formerDefaults()

	r.toLevel(17)

	checkAttempts()
	r.order("after", true)
	r.anyHost(true)
	r.holders("after", true)
	r.laterSettings(17)
	r.snapshot("end.snapshot.gz")
	r.keep()
	r.compare()
}
