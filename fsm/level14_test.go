package fsm

import (
	"path/filepath"
	"testing"
)

// TestLevel14CommandsGiveTheirRecordedResults continues from the end of the log of level 13.
func TestLevel14CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-14"))
	r.next = 1 << 52 // Start above the command IDs that level 13 has used.
	r.restore("../level-13/end.snapshot.gz")
	r.now = r.f.View().At()
	r.laterSettings(14)
	r.reaches(false)
	r.firstAppsEngine(false)
	r.harmlessChanges(false)
	r.replacedEngines(false)
	r.steadyRuns("before")
	r.sharedEngines(false)
	r.localRoles(false)
	r.toLevel(14)
	r.reaches(true)
	r.firstAppsEngine(true)
	r.harmlessChanges(true)
	r.replacedEngines(true)
	r.steadyRuns("after")
	r.sharedEngines(true)
	r.localRoles(true)
	r.laterSettings(14)
	r.snapshot("end.snapshot.gz")
	r.compare()
}
