package fsm

import (
	"path/filepath"
	"testing"
)

// TestLevel16CommandsGiveTheirRecordedResults continues from the end of the log of level 15.
func TestLevel16CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-16"))
	r.next = 1 << 57 // Start above the command IDs that level 15 has used.
	r.restore("../level-15/end.snapshot.gz")
	r.now = r.f.View().At()
	r.laterSettings(16)
	r.rounds("before")
	r.causes("before", false)
	r.leavers("before", false)
	r.interruptions("before", false)

	r.toLevel(16)

	r.retries()
	r.rounds("after")
	r.causes("after", true)
	r.leavers("after", true)
	r.endings()
	r.interruptions("after", true)
	r.laterSettings(16)
	r.seatLists()
	r.snapshot("end.snapshot.gz")
	r.keep()
	r.compare()
}
