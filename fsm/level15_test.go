package fsm

import (
	"path/filepath"
	"testing"
)

// TestLevel15CommandsGiveTheirRecordedResults continues from the end of the log of level 14.
func TestLevel15CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-15"))
	r.next = 1 << 56 // Start above the command IDs that level 14 has used.
	r.restore("../level-14/end.snapshot.gz")
	r.now = r.f.View().At()
	r.laterSettings(15)
	r.failures("before")
	direct := &PutWritingTask{Task: hourlyTask(), Writes: []string{WritesDirect}}
	r.no(direct)
	r.refreshes(false)

	r.toLevel(15)

	r.failures("after")
	r.ok(direct)
	r.no(&PutWritingTask{Task: hourlyTask(), Writes: []string{WritesDirect, "saved/*"}})
	r.refreshes(true)
	r.laterSettings(15)
	r.snapshot("end.snapshot.gz")
	r.keep()
	r.compare()
}
